"""Real files and fsync, behind the interface of ``common.disk``."""
