"""The resource usage of a process, as a value. ``runtime.process.usage`` reads it from the operating system."""

from typing import NamedTuple


class ProcessUsage(NamedTuple):
    """A snapshot of resource usage. A value that the operating system does not provide is -1."""

    resident_bytes: int
    virtual_bytes: int
    cpu_seconds: float
    started: float
    """The start time, in seconds since the Unix epoch."""
    open_files: int
    max_files: int
    read_bytes: int = -1
    """Bytes read from disk since the process started."""
    written_bytes: int = -1
    """Bytes written to disk since the process started."""
