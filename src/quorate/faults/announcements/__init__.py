"""Replaces the addresses that servers announce with those of the proxy, so that clients cannot bypass it."""
