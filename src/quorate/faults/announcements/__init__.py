"""Replaces the addresses that servers announce with the proxy's, so that no client goes past the proxy."""
