"""Shared test helpers: Quorate and original servers, raw clients and histories."""
