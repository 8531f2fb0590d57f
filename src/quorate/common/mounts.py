"""Finds out whether a container's folder is on a volume, and so outlives the container."""

import re
from collections.abc import Callable, Iterable
from typing import NamedTuple

TABLE = "/proc/self/mountinfo"
_ANONYMOUS = re.compile(r"/volumes/[0-9a-f]{64}(/_data)?$")
"""The source of a volume that the engine has created for an image's ``VOLUME``. The next container gets a new one."""


class _Mount(NamedTuple):
    """A mount point. ``is_temporary`` means that it is a container's root or an anonymous volume."""

    point: str
    is_temporary: bool


def is_on_volume(path: str, read: Callable[[str], bytes], exists: Callable[[str], bool]) -> bool:
    """Return whether the absolute ``path``, or a parent other than ``/``, is a mount point that the user has chosen.

    Unlike ``os.path.ismount``, this also detects a bind mount from the same file system.
    """
    return bool(_volumes(path, _table(read, exists)))


def missed_volumes(
    folders: Iterable[str], usual: Iterable[str], read: Callable[[str], bytes], exists: Callable[[str], bool]
) -> list[str]:
    """Return a warning for each of ``folders`` whose data would be lost with the container.

    Warnings are given only if the user has mounted a volume for one of the ``usual`` folders. An anonymous volume
    counts as temporary even if it is inside the user's volume, because it hides that part of the user's volume.
    """
    table = _table(read, exists)
    chosen = [point for path in usual for point in _volumes(path, table)]
    return [
        f"{folder} is not on the volume at {chosen[0]}, so its data will be lost when the container is removed;"
        " mount a volume at that folder"
        for folder in dict.fromkeys(folders)
        if chosen and (above := _above(folder, table)) and above[-1].is_temporary
    ]


def _table(read: Callable[[str], bytes], exists: Callable[[str], bool]) -> list[_Mount]:
    lines = read(TABLE).decode("latin-1").split("\n") if exists(TABLE) else []
    return [
        _Mount(fields[4], "overlay" in fields if fields[4] == "/" else bool(_ANONYMOUS.search(fields[3])))
        for line in lines
        if len(fields := line.split(" ")) > 4
    ]


def _above(path: str, table: list[_Mount]) -> list[_Mount]:
    """Return the mounts that contain ``path``, the innermost last."""
    found = [mount for mount in table if f"{path}/".startswith(f"{mount.point.rstrip('/')}/")]
    return sorted(found, key=lambda mount: len(mount.point))


def _volumes(path: str, table: list[_Mount]) -> list[str]:
    return [mount.point for mount in _above(path, table) if mount.point != "/" and not mount.is_temporary]
