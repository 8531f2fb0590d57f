"""Real sockets and name resolution, behind the interface of ``common.environment``."""
