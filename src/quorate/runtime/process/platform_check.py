"""The check for the operating system features that servers and commands need. docs/operations.md has the reasons."""

import os
import sys
from importlib.util import find_spec

from quorate.errors import UsageError

REQUIRED = ("eventfd", "fdatasync", "pipe2", "pread", "pwrite", "pwritev", "sched_getaffinity", "statvfs")
"""Functions of ``os`` that depend on the build and have no fallback. Every Linux C library since 2009 has them."""


def require_linux() -> None:
    """Raise UsageError on systems other than Linux, or if this Python build lacks a required function."""
    if sys.platform != "linux":
        raise UsageError(
            f"this system is {sys.platform}, but Quorate needs Linux: use a container or a virtual machine"
        )
    missing = [f"os.{name}" for name in REQUIRED if not hasattr(os, name)] + (
        [] if find_spec("_ctypes") else ["ctypes"]
    )
    if missing:
        raise UsageError(f"{sys.executable} was built without {', '.join(missing)}: use another build of Python")
