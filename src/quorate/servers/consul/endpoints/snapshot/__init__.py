"""``/v1/snapshot``: saves and restores the keys, sessions, catalog, prepared queries and ACLs."""
