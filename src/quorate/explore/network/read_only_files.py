"""Protects files from filtered processes, in place of a read-only mount and of an overlay."""

import errno
import logging
import os
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import Final

from quorate.explore.network.seccomp import SystemCall, Trap, refusal

log = logging.getLogger(__name__)

_WRITES: Final = os.O_WRONLY | os.O_RDWR | os.O_TRUNC
_PATH_MAX: Final = 4096


class ReadOnlyFiles:
    """The traps that keep processes from overwriting, truncating, renaming or deleting files. Close it after use.

    Args:
        read_only: The files that cannot change at all.
        project_files: Lists a project's files. A process may append to them, because a server may refuse to start if it
            cannot open its log. It may also create files, which ``close`` deletes.
    """

    def __init__(
        self, read_only: Collection[Path], project_files: Callable[[], Collection[Path]] | None = None
    ) -> None:
        self._project_files = project_files
        self._read_only = {os.path.realpath(file) for file in read_only}
        self._files = self._read_only | self._list_project()
        parents = map(Path, set(map(os.path.dirname, self._files)))
        self._folders = {str(folder) for parent in parents for folder in (parent, *parent.parents)}
        self._reported: set[str] = set()
        self._created: set[str] = set()

    def _list_project(self) -> set[str]:
        return {str(file) for file in self._project_files()} if self._project_files else set()

    def traps(self) -> dict[str, Trap]:
        if not self._read_only and not self._project_files:
            return {}
        return {
            "open": Trap(partial(self._open, 0), 1, _WRITES),
            "openat": Trap(partial(self._open, 1), 2, _WRITES),
            "creat": Trap(self._overwrite),
            "truncate": Trap(self._overwrite),
            "unlink": Trap(partial(self._remove, [0], False)),
            "unlinkat": Trap(partial(self._remove, [1], True)),
            "rename": Trap(partial(self._remove, [0, 1], False)),
            "renameat": Trap(partial(self._remove, [1, 3], True)),
            "renameat2": Trap(partial(self._remove, [1, 3], True)),
        }

    def _open(self, index: int, call: SystemCall) -> None:
        flags = call.integer(index + 1) & (os.O_APPEND | os.O_TRUNC | os.O_RDWR)
        self._overwrite(call, index, appends=flags == os.O_APPEND)

    def _overwrite(self, call: SystemCall, index: int = 0, *, appends: bool = False) -> None:
        path = _path(call, index, has_folder=index > 0)
        # In this process, a name such as /dev/stdout would lead to the search's own file.
        if not path.startswith(("/dev/std", "/dev/fd/", "/proc/")):
            self._check(real := os.path.realpath(path), self._read_only if appends else self._files)
            if self._project_files and not os.path.lexists(real):
                self._created.add(real)

    def _remove(self, indexes: list[int], has_folder: bool, call: SystemCall) -> None:
        paths = []
        for index in indexes:
            folder, name = os.path.split(_path(call, index, has_folder=has_folder).rstrip("/"))
            paths.append(os.path.join(os.path.realpath(folder), name))  # The call does not follow a link at the end.
            self._check(paths[-1], self._files, self._folders)
        # A file that is moved here from an unprotected place may be the user's, so ``close`` must keep it.
        (self._created.add if paths[0] in self._created else self._created.discard)(paths[-1])

    def _check(self, path: str, *protected: Collection[str]) -> None:
        if any(path in paths for paths in protected):
            raise self._refusal(path)

    def _refusal(self, path: str) -> OSError:
        if path not in self._reported:
            self._reported.add(path)
            log.warning("quorate: a change of %s was refused. List it in ignore if its data does not matter", path)
        return refusal(errno.EROFS)

    def close(self) -> None:
        for path in self._created & self._list_project():
            Path(path).unlink(missing_ok=True)


def _path(call: SystemCall, index: int, *, has_folder: bool) -> str:
    name = call.read(call.arguments[index], _PATH_MAX).partition(b"\0")[0]
    return call.path(name, call.integer(index - 1) if has_folder else -1)
