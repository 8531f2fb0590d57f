"""The network layer: the socket server, request dispatch, SASL, quotas and the purgatory."""
