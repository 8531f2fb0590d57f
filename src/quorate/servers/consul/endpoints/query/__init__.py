"""Consul's prepared queries (``/v1/query``)."""
