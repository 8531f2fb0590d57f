"""Finds out whether a container's folder is on a volume, and so outlives the container."""

from collections.abc import Callable

TABLE = "/proc/self/mountinfo"


def is_on_volume(path: str, read: Callable[[str], bytes], exists: Callable[[str], bool]) -> bool:
    """Return whether the absolute ``path``, or a parent other than ``/``, is a mount point.

    Unlike ``os.path.ismount``, this also detects a bind mount from the same file system.
    """
    lines = read(TABLE).decode("latin-1").split("\n") if exists(TABLE) else []
    return any(f"{path}/".startswith(f"{point}/") for line in lines for point in line.split(" ")[4:5])
