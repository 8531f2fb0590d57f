"""The operating system that servers and commands need. docs/operations.md says why."""

import sys

from quorate.errors import UsageError


def require_linux() -> None:
    """Raises UsageError on any other system."""
    if sys.platform != "linux":
        raise UsageError(
            f"this system is {sys.platform}, but Quorate needs Linux: use a container or a virtual machine"
        )
