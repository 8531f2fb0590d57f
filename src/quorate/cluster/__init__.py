"""A local cluster of all services (``quorate up``): its supervisor, data directory and status probes."""

from quorate import builds as builds  # This selects the compiled code, so it precedes the imports of the servers.
