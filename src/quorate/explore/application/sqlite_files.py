"""Keeps the search away from a project's SQLite files, which it can neither restore nor compare.

Many applications fall back to such a file, and it may hold the developer's own data. The existing files are read-only
for the commands. With ``--host-network``, the search stops when one of them changes.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from quorate.explore.application.apps import ApplicationError

_HEADER: Final = b"SQLite format 3\0"
_PAGE_MIN: Final = 512
_OF_TOOLS: Final = (".git", "node_modules", "site-packages", ".*_cache", ".coverage*", ".testmondata")
"""The folders and files that hold no data of the application."""
_FILES_MAX: Final = 200_000
ADVICE: Final = "Select PostgreSQL or MySQL under [env], or list the file in ignore if its data does not matter"


def project_root(folder: Path) -> Path:
    """Return the top of the Git repository around a scenario's folder, or else that folder."""
    folder = folder.resolve()
    return next((each for each in (folder, *folder.parents[:-1]) if (each / ".git").exists()), folder)


def project_files(root: Path, ignore: Sequence[str], is_wanted: Callable[[str], bool]) -> Iterator[str]:
    """Yield the relative paths of a project's files, without those of tools and those that match ``ignore``."""
    count = 0
    for parent, folders, names in os.walk(root):
        count += len(names)
        folders[:] = [name for name in folders if count < _FILES_MAX and not _matches(name, _OF_TOOLS)]
        for name in names:
            path = os.path.join(parent, name)
            if not is_wanted(path) or _matches(name, [*_OF_TOOLS, *ignore]):
                continue
            if not _matches(relative := os.path.relpath(path, root), ignore):
                yield relative


class SqliteFiles:
    """The SQLite files that a project has now, except those that match ``ignore``. Paths are relative to ``root``."""

    def __init__(self, root: Path, ignore: Sequence[str]) -> None:
        self.root = root
        self._ignore = ignore
        self.paths = sorted(self._find(root))
        self._versions = {path: self._version(path) for path in self.paths}

    @property
    def with_logs(self) -> list[Path]:
        """The files, and their write-ahead logs, which may have the latest commits."""
        paths = [self.root / f"{path}{suffix}" for path in self.paths for suffix in ("", "-wal")]
        return [path for path in paths if path.exists()]

    def _find(self, view: Path) -> Iterator[str]:
        return project_files(view, self._ignore, _is_sqlite)

    def _version(self, path: str) -> list[tuple[int, int]]:
        statuses = []
        for name in path, f"{path}-wal":
            with suppress(OSError):
                statuses.append((self.root / name).stat())
        return [(status.st_size, status.st_mtime_ns) for status in statuses if status.st_size]

    def require_unchanged(self) -> None:
        """Raise ApplicationError if one of the files has changed."""
        for path, version in self._versions.items():
            if self._version(path) != version:
                raise ApplicationError(f"the SQLite file {path} has changed, so the search has stopped. {ADVICE}")

    def require_no_others(self, view: Path) -> None:
        """Raise ApplicationError if there is a new file in ``view``, which shows the project as the apps see it."""
        if new := set(self._find(view)).difference(self.paths):
            raise ApplicationError(f"the application may keep data in the new SQLite file {min(new)}. {ADVICE}")


def _matches(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def _is_sqlite(path: str) -> bool:
    with suppress(OSError):
        size = os.stat(path).st_size
        if size and size % _PAGE_MIN == 0 and os.path.isfile(path):
            with open(path, "rb") as file:
                return file.read(len(_HEADER)) == _HEADER
    return False
