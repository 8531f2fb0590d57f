"""The standard output of commands, as text or JSON. Stored data is untrusted, and must not control a terminal.

All commands follow the rules in docs/reference/command-line.md#output-and-json.
"""

import argparse
import json
import sys
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from quorate.common.text_table import UNPRINTABLE, printable, table


def add_argument(parser: argparse._ActionsContainer) -> None:
    """Add ``--json``."""
    parser.add_argument("--json", action="store_true", help="print JSON, one object per line")


def print_json(value: Mapping[str, Any], indent: int | None = None) -> None:
    """Print a JSON object, on one line unless it is indented."""
    # In another encoding, JSON's own escapes must stand for the characters that it lacks.
    text = json.dumps(value, ensure_ascii=(sys.stdout.encoding or "utf-8").lower() != "utf-8", indent=indent)
    sys.stdout.write(
        UNPRINTABLE.sub(lambda found: "\n" if found[0] == "\n" else f"\\u{ord(found[0]):04x}", text) + "\n"
    )


def print_line(*cells: object) -> None:
    """Print one line of escaped cells, separated by tabs."""
    sys.stdout.write("\t".join(printable(cell if isinstance(cell, bytes) else str(cell)) for cell in cells) + "\n")


def print_text(text: str) -> None:
    """Print escaped lines, each of which ends with a newline."""
    sys.stdout.write(printable(text, keep="\n"))


def print_failure(text: str | None) -> int:
    """Print a message of several lines on standard error, unless it is None, and return the exit status."""
    if text is not None:
        sys.stderr.write("quorate: " + printable(text, keep="\n") + "\n")
    return int(text is not None)


def print_result(arguments: argparse.Namespace, text: object, value: Mapping[str, Any]) -> None:
    """Print ``value`` with ``--json``, and otherwise ``text``, unless it is None."""
    if arguments.json:
        print_json(value)
    elif text is not None:
        print_line(text)


def print_table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print a table. None is shown as "-", and the items of a list are separated by commas."""

    def cell(value: object) -> str:
        text = ",".join(map(str, value)) if isinstance(value, list) else "" if value is None else str(value)
        return text or "-"

    sys.stdout.write(table([header, *([cell(value) for value in row] for row in rows)]))


def print_rows(as_json: bool, header: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print a table, or each row as a JSON object whose keys are the column names."""
    if not as_json:
        print_table(header, rows)
        return
    for row in rows:
        print_json(dict(zip(header, row, strict=True)))


def print_value(data: bytes, end: bytes = b"") -> None:
    """Print a stored value and ``end`` unchanged. A terminal gets the value escaped, and a final newline."""
    if sys.stdout.isatty():
        sys.stdout.write(printable(data, keep="\n\t") + "\n")
    else:
        sys.stdout.buffer.write(data + end)


def or_null(data: bytes | None) -> bytes:
    """Return a key or value as Kafka's console consumer prints it."""
    return b"null" if data is None else data


def bytes_fields(name: str, data: bytes | None) -> dict[str, str | None]:
    """Return the JSON field ``name`` with the data as text. If it is not UTF-8, ``name_base64`` has the exact bytes."""
    try:
        return {name: None if data is None else data.decode()}
    except UnicodeDecodeError as error:
        raw = error.object
        return {name: raw.decode("utf-8", "backslashreplace"), f"{name}_base64": b64encode(raw).decode()}


def bytes_of(fields: Mapping[str, Any], name: str) -> bytes | None:
    """Return the data that ``bytes_fields`` has encoded. Raises ValueError."""
    exact = f"{name}_base64" in fields
    value = fields[f"{name}_base64"] if exact else fields.get(name)
    if value is None:
        return None
    if not isinstance(value, str):
        raise ValueError(f"{name} is not a string")
    return b64decode(value, validate=True) if exact else value.encode()


def milliseconds(seconds: float) -> int:
    """Convert a Unix time from seconds to whole milliseconds, the unit in JSON output."""
    return round(seconds * 1000)


def format_time(milliseconds: int) -> str:
    """Return a Unix time in ISO 8601 (UTC), or as a number if it is negative or after the year 9999."""
    try:
        moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=milliseconds)
    except OverflowError:
        return str(milliseconds)
    return str(milliseconds) if milliseconds < 0 else moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
