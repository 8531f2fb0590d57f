"""The server processes. Each package wires a service's core to real disks and ports, as its configuration says."""
