"""The network layer: the socket server, request dispatch, SASL, quotas, the purgatory, and a client for other nodes."""
