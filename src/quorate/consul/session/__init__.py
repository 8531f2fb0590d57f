"""Consul's ``/v1/session`` endpoints."""
