"""The in-memory tree of znodes, with its watches, quotas and digest."""
