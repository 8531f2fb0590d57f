"""The files of a project."""

import os
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath
from typing import Final

_NOT_SOURCE: Final = ("node_modules", "target", "build", "dist", "vendor", "venv", "site-packages", "__pycache__")
_FILES_MAX: Final = 50_000
_SIZE_MAX: Final = 4 << 20


class Project:
    """A folder. All paths are relative to it, and those nearest to the top come first."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        found: list[PurePosixPath] = []
        for parent, folders, names in os.walk(folder):
            is_full = len(found) > _FILES_MAX
            folders[:] = [name for name in folders if not (is_full or name.startswith(".") or name in _NOT_SOURCE)]
            found += [PurePosixPath(os.path.relpath(parent, folder), name) for name in names]
        self._files = sorted(found, key=lambda path: (len(path.parts), path))

    def files(self, *patterns: str) -> list[PurePosixPath]:
        """Return the files whose names match one of these shell patterns."""
        return [path for path in self._files if any(fnmatchcase(path.name, pattern) for pattern in patterns)]

    def has(self, path: str | PurePosixPath) -> bool:
        return (self.folder / path).exists()

    def text(self, *paths: str | PurePosixPath) -> str:
        """Return the contents of some files. Those that cannot be read are left out."""
        texts = []
        for path in paths:
            try:
                with (self.folder / path).open(encoding="utf-8-sig", errors="replace") as file:
                    texts.append(file.read(_SIZE_MAX))
            except OSError:
                continue
        return "\n".join(texts)

    def search(
        self, pattern: str, *names: str, in_tests: bool = False
    ) -> Iterator[tuple[PurePosixPath, re.Match[str]]]:
        """Yield the matches of a regular expression in the application's files, or else in those of its tests."""
        for path in self.files(*names):
            if is_test(path) == in_tests:
                for found in re.finditer(pattern, self.text(path), re.MULTILINE):
                    yield path, found


def is_test(path: PurePosixPath) -> bool:
    return any(re.search(r"(^|[_.-])(tests?|spec|e2e|examples?)($|[_.-])", part) for part in path.parts)
