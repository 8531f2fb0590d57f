"""The operating system that servers and commands need. docs/operations.md says why."""

import os
import sys
from importlib.util import find_spec

from quorate.errors import UsageError

REQUIRED = ("eventfd", "fdatasync", "pipe2", "pread", "pwrite", "pwritev", "sched_getaffinity", "statvfs")
"""Functions of ``os`` that depend on the build and have no fallback. Every Linux C library since 2009 has them."""


def require_linux() -> None:
    """Raises UsageError on any other system, or if this Python was built without something that we need."""
    if sys.platform != "linux":
        raise UsageError(
            f"this system is {sys.platform}, but Quorate needs Linux: use a container or a virtual machine"
        )
    missing = [f"os.{name}" for name in REQUIRED if not hasattr(os, name)] + (
        [] if find_spec("_ctypes") else ["ctypes"]
    )
    if missing:
        raise UsageError(f"{sys.executable} was built without {', '.join(missing)}: use another build of Python")
