"""``/v1/agent``: the services and checks of an agent's own node."""
