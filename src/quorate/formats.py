"""Refuses the files that a later Quorate has written in a newer format.

Such a file is not damaged, so it must never be repaired, replaced or ignored. A file without a version has version 1.
A later version of a JSON object has the key ``version``. A later version of any other file that has no field for its
version begins with the line ``quorate-format N``. See docs/internals/storage.md#stored-formats.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.errors import NewerFormatError

_FIRST_LINE: Final = re.compile(rb"quorate-format ([0-9]{1,9})\r?\n")
_FIRST_LINE_BYTES: Final = 32


def check_version(path: str, found: object, supported: int = 1) -> None:
    """Raise NewerFormatError if ``found`` is a later version. Any other value is left to the caller."""
    if isinstance(found, int) and found > supported:
        raise NewerFormatError(path, found, supported)


def check_object(path: str, record: object) -> None:
    """Raise NewerFormatError if a file's decoded JSON has a version after 1."""
    if isinstance(record, dict):
        check_version(path, record.get("version"))


def check_first_line(path: str, content: bytes) -> None:
    """Raise NewerFormatError if a file's first line names a version after 1."""
    if line := _FIRST_LINE.match(content):
        check_version(path, int(line[1]))


def check_files(paths: Iterable[Path]) -> None:
    """Apply ``check_first_line`` to files. A missing or unreadable one is left to the code that uses it."""
    for path in paths:
        with suppress(OSError), path.open("rb") as file:
            check_first_line(str(path), file.read(_FIRST_LINE_BYTES))
