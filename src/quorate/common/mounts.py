"""Finds out whether a container's folder is on a volume, and so outlives the container."""

import re
from collections.abc import Callable

TABLE = "/proc/self/mountinfo"
_ANONYMOUS = re.compile(r"/volumes/[0-9a-f]{64}(/_data)?$")
"""The source of a volume that the engine has created for an image's ``VOLUME``. The next container gets a new one."""


def is_on_volume(path: str, read: Callable[[str], bytes], exists: Callable[[str], bool]) -> bool:
    """Return whether the absolute ``path``, or a parent other than ``/``, is a mount point that the user has chosen.

    Unlike ``os.path.ismount``, this also detects a bind mount from the same file system.
    """
    lines = read(TABLE).decode("latin-1").split("\n") if exists(TABLE) else []
    mounts = [fields[3:5] for line in lines if len(fields := line.split(" ")) > 4]
    return any(f"{path}/".startswith(f"{point}/") and not _ANONYMOUS.search(source) for source, point in mounts)
