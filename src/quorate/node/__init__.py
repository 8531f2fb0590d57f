"""The server processes. Each module wires a service's core to real disks and ports, according to its configuration."""
