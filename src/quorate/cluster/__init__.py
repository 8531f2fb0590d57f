"""A local cluster of all services (``quorate up``): its supervisor, data directory and status probes."""
