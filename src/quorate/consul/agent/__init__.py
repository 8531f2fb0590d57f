"""Consul's ``/v1/agent``, ``/v1/event`` and ``/v1/status`` endpoints."""
