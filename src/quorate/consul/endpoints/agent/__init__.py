"""``/v1/agent``: the services, checks and status of one node, at its agent or at a server."""
