"""The files of a project."""

import codecs
import configparser
import os
import re
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath
from typing import Final, TypeVar

from quorate.errors import ConfigError

_NOT_SOURCE: Final = ("node_modules", "target", "build", "dist", "vendor", "venv", "site-packages", "__pycache__")
_FILES_MAX: Final = 50_000
_SIZE_MAX: Final = 4 << 20
_STRING: Final = r""""(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'"""
_BLOCK: Final = r"/\*(?s:.*?)(?:\*/|\Z)"
_COMMENTS: Final = {
    (".py",): rf"""(^[ \t]*(?:"{{3}}(?s:.*?)"{{3}}|'{{3}}(?s:.*?)'{{3}})|#.*)|"{{3}}(?s:.*?)"{{3}}|{_STRING}""",
    (".sql",): rf"(--.*|{_BLOCK})|{_STRING}",
    (".java", ".kt", ".kts", ".gradle", ".go", ".js", ".ts", ".prisma"): (rf"(//(?!go:).*|{_BLOCK})|{_STRING}|`[^`]*`"),
}
"""For each language, a pattern whose group is a comment or a docstring. It also matches strings, to pass over them."""
_INVALID: Final = (
    *(ConfigError, configparser.Error, SyntaxError, ValueError, RecursionError),
    *(LookupError, TypeError, AttributeError),  # The syntax is right, but a value has an unexpected type.
)

_Content = TypeVar("_Content")


class Project:
    """A folder. All paths are relative to it, and those nearest to the top come first."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._unread: dict[str, str] = {}
        found: list[PurePosixPath] = []
        for parent, folders, names in os.walk(folder, onerror=self._skip_folder):
            if len(found) > _FILES_MAX:
                self.skip("The other files", f"the project has more than {_FILES_MAX}")
                folders.clear()
            skipped = () if re.search(r"/src/main/(java|kotlin)/", f"{parent}/") else _NOT_SOURCE
            folders[:] = sorted(name for name in folders if not (name.startswith(".") or name in skipped))
            found += [PurePosixPath(os.path.relpath(parent, folder), name) for name in names]
        self._files = sorted(found, key=lambda path: (len(path.parts), path))

    @property
    def notes(self) -> list[str]:
        """A sentence for each file that was needed, but could not be read."""
        return [f"{name} could not be read, so check what it would change: {why}" for name, why in self._unread.items()]

    def skip(self, name: str | PurePosixPath, reason: str) -> None:
        self._unread.setdefault(str(name), reason)

    def _skip_folder(self, error: OSError) -> None:
        self.skip(os.path.relpath(error.filename, self.folder), str(error.strerror))

    def files(self, *patterns: str) -> list[PurePosixPath]:
        """Return the files whose names match one of these shell patterns."""
        found = []
        for path in self._files:
            if any(fnmatchcase(path.name, pattern) for pattern in patterns):
                if re.search("[\ud800-\udfff]", str(path)):
                    self.skip(os.fsencode(path).decode(errors="backslashreplace"), "its name is not in UTF-8")
                else:
                    found.append(path)
        return found

    def has(self, path: str | PurePosixPath) -> bool:
        return os.path.exists(self.folder / path)

    def text(self, path: PurePosixPath) -> str:
        """Return the beginning of a file. If it cannot be read, that is noted, and the text is empty."""
        if not os.path.isfile(self.folder / path):  # Opening a named pipe would block.
            self.skip(path, "it is not a regular file")
            return ""
        try:
            with (self.folder / path).open("rb") as file:
                content = file.read(_SIZE_MAX)
        except OSError as error:
            self.skip(path, str(error.strerror))
            return ""
        is_utf_16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))  # Windows PowerShell writes that.
        return content.decode("utf-16" if is_utf_16 else "utf-8-sig", "replace").replace("\r\n", "\n")

    def code(self, path: PurePosixPath) -> str:
        """Return the text of a source file without its comments."""
        pattern = next((pattern for suffixes, pattern in _COMMENTS.items() if path.suffix in suffixes), None)
        text = self.text(path)
        return re.sub(pattern, lambda found: "" if found[1] else found[0], text, flags=re.M) if pattern else text

    def parse(self, path: PurePosixPath, parser: Callable[[str], _Content]) -> _Content | None:
        """Return what ``parser`` makes of a file. If the file is invalid, that is noted, and the result is None."""
        try:
            return parser(self.text(path) if path.suffix == ".py" else self.code(path))  # Python has a real parser.
        except _INVALID as error:
            self.skip(path, str(error))
            return None

    def search(
        self, pattern: str, *names: str, in_tests: bool = False
    ) -> Iterator[tuple[PurePosixPath, re.Match[str]]]:
        """Yield the matches of a regular expression in the application's code, or else in that of its tests."""
        expression = re.compile(pattern, re.MULTILINE)
        for path in self.files(*names):
            if is_test(path) == in_tests and expression.search(self.text(path)):  # Removing comments is slower.
                for found in expression.finditer(self.code(path)):
                    yield path, found


def is_test(path: PurePosixPath) -> bool:
    """Return whether a file belongs to tests or examples. The packages below Java's src/main may have any name."""
    parts = re.split(r"(?:^|/)src/main/", str(path))[0].split("/")
    return any(re.search(r"(^|[_.-])(tests?|spec|e2e)($|[_.-])|^examples$|[_.-]example\b", part) for part in parts)
