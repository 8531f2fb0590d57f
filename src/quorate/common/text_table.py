"""Plain-text tables for terminal output, and the escaping that makes stored data safe to print."""

import os
import re
from collections.abc import Sequence
from typing import Final, TextIO
from unicodedata import east_asian_width

UNPRINTABLE: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, characters that break lines or reorder text, and surrogates, which cannot be encoded."""


def printable(text: str | bytes, keep: str = "") -> str:
    """Return ``text`` with backslash escapes for bytes that are not UTF-8, and for ``UNPRINTABLE`` except ``keep``."""
    if isinstance(text, bytes):
        text = text.decode("utf-8", "backslashreplace")
    return UNPRINTABLE.sub(lambda found: found[0] if found[0] in keep else ascii(found[0])[1:-1], text)


def table(rows: Sequence[Sequence[str]]) -> str:
    """Format ``rows`` as ``aligned`` does. The first row is the header, which is printed in capitals."""
    return aligned([[heading.upper() for heading in rows[0]], *rows[1:]])


def aligned(rows: Sequence[Sequence[str]]) -> str:
    """Format ``rows`` as aligned, printable lines that each end with a newline."""
    rows = [[printable(cell) for cell in row] for row in rows]
    widths = [max(display_width(row[column]) for row in rows) for column in range(len(rows[0]))]
    padded = [[pad(cell, width) for cell, width in zip(row, widths, strict=True)] for row in rows]
    return "".join("  ".join(row).rstrip() + "\n" for row in padded)


def pad(text: str, columns: int) -> str:
    """Append spaces to a text until it takes this many columns in a terminal."""
    return text + " " * (columns - display_width(text))


def display_width(text: str) -> int:
    """Return the columns that ``text`` takes in a terminal. A Chinese character takes two."""
    return len(text) if text.isascii() else sum(1 + (east_asian_width(character) in "WF") for character in text)


def has_colors(stream: TextIO) -> bool:
    """Return whether a stream is a terminal whose user has not turned colours off."""
    return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
