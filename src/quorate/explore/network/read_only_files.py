"""Keeps filtered processes from changing, renaming or deleting some files, as a read-only mount would."""

import errno
import logging
import os
from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import Final

from quorate.explore.network.seccomp import SystemCall, Trap, refusal

log = logging.getLogger(__name__)

_WRITES: Final = os.O_WRONLY | os.O_RDWR | os.O_TRUNC
_PATH_MAX: Final = 4096


class ReadOnlyFiles:
    """The traps that protect ``files``. Each refused change is reported once."""

    def __init__(self, files: Collection[Path]) -> None:
        self._files = {os.path.realpath(file) for file in files}
        self._folders = {str(folder) for file in self._files for folder in Path(file).parents}
        self._reported: set[str] = set()

    def traps(self) -> dict[str, Trap]:
        if not self._files:
            return {}
        return {
            "open": Trap(partial(self._write, 0), 1, _WRITES),
            "openat": Trap(partial(self._write, 1), 2, _WRITES),
            "creat": Trap(partial(self._write, 0)),
            "truncate": Trap(partial(self._write, 0)),
            "unlink": Trap(partial(self._remove, [0], False)),
            "unlinkat": Trap(partial(self._remove, [1], True)),
            "rename": Trap(partial(self._remove, [0, 1], False)),
            "renameat": Trap(partial(self._remove, [1, 3], True)),
            "renameat2": Trap(partial(self._remove, [1, 3], True)),
        }

    def _write(self, index: int, call: SystemCall) -> None:
        path = _path(call, index, has_folder=index > 0)
        # In this process, a name such as /dev/stdout would lead to the search's own file.
        if not path.startswith(("/dev/std", "/dev/fd/", "/proc/")) and (real := os.path.realpath(path)) in self._files:
            raise self._refusal(real)

    def _remove(self, indexes: list[int], has_folder: bool, call: SystemCall) -> None:
        for index in indexes:
            folder, name = os.path.split(_path(call, index, has_folder=has_folder).rstrip("/"))
            real = os.path.join(os.path.realpath(folder), name)  # The call does not follow a link at the end.
            if real in self._files or real in self._folders:
                raise self._refusal(real)

    def _refusal(self, path: str) -> OSError:
        if path not in self._reported:
            self._reported.add(path)
            log.warning("quorate: a change of %s was refused. List it in ignore if its data does not matter", path)
        return refusal(errno.EROFS)


def _path(call: SystemCall, index: int, *, has_folder: bool) -> str:
    name = call.read(call.arguments[index], _PATH_MAX).partition(b"\0")[0]
    return call.path(name, call.integer(index - 1) if has_folder else -1)
