"""Parsing of command-line durations: a number with the unit s, m or h."""

import re
from typing import Final

from quorate.errors import UsageError

_UNITS: Final = {"": 1.0, "s": 1.0, "m": 60.0, "h": 3600.0}
_DURATION: Final = re.compile(r"(\d{1,9}(?:\.\d{1,9})?)([smh]?)", re.ASCII)


def seconds(option: str, text: str) -> float:
    """Return the duration in seconds, or 0 for "". Raises UsageError, naming ``option``, if it is invalid or zero."""
    if not text:
        return 0.0
    match = _DURATION.fullmatch(text)
    found = float(match[1]) * _UNITS[match[2]] if match else 0.0
    if not found:
        raise UsageError(f"{option} {text!r} is not a duration, expected a number with s, m or h such as 5m")
    return found
