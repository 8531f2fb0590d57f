"""The server processes. Each package wires a service's core to real disks and ports, as its configuration says."""

from quorate import builds as builds  # This selects the compiled code, so it precedes the imports of the servers.
