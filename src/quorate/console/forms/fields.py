"""Converts between the inputs of a form and stored bytes, without changing any byte.

A browser turns every line break of a text area into CR LF, and cannot hold NUL or invalid UTF-8. So a value is edited
in a format: ``text`` with LF, ``crlf`` with CR LF, or ``hex`` for everything else.
"""

import re
from typing import Final

from quorate.console.language import _
from quorate.console.query import Query
from quorate.errors import UsageError

_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f]")
_LINE_BREAK: Final = re.compile(r"\r\n?|\n")
_LINE_BREAKS: Final = {"text": "\n", "crlf": "\r\n"}
_HEX_LINE: Final = 16


def editable(data: bytes) -> tuple[str, str]:
    """Return the format and the text in which a browser can edit ``data``."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        text = "\0"
    if not _CONTROL.search(text):
        return "text", text
    if text.count("\n") == text.count("\r\n") and not _CONTROL.search(text.replace("\r\n", "")):
        return "crlf", text
    return "hex", "\n".join(data[at : at + _HEX_LINE].hex(" ") for at in range(0, len(data), _HEX_LINE))


def data_of(form: Query, name: str) -> bytes:
    """Return the bytes of the input ``name``, whose format is in ``NAME_format``. Raises UsageError."""
    text, format = form.required(name), form.required(f"{name}_format")
    if format in _LINE_BREAKS:
        return _LINE_BREAK.sub(_LINE_BREAKS[format], text).encode(errors="surrogateescape")
    if format != "hex":
        raise UsageError(
            _("the {name} has the format {text!r}, expected text, crlf or hex", name=_(name), text=format[:40])
        )
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise UsageError(
            _("the {name} is not hexadecimal, expected pairs of digits such as 00 ff", name=_(name))
        ) from None


def pairs_of(form: Query, name: str) -> list[tuple[str, str]]:
    """Return the lines ``NAME=VALUE`` of an input. Raises UsageError."""
    pairs = []
    for number, line in enumerate(_LINE_BREAK.split(form.text(name)), 1):
        key, equals, value = line.partition("=")
        if key.strip() and equals:
            pairs.append((key.strip(), value))
        elif line.strip():
            raise UsageError(
                _(
                    "line {number} of the {name} is {text!r}, expected NAME=VALUE",
                    number=number,
                    name=_(name),
                    text=line[:40],
                )
            )
    return pairs
