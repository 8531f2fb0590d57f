"""Hashable forms of a history's values for model states, and a short text form for messages.

The lists, maps and sets of JSON and EDN are not hashable, so ``freeze`` converts them. It keeps ``true`` and ``1``
distinct, although Python considers them equal.
"""

from typing import Any, Final

from quorate.errors import UsageError

MAX_DEPTH: Final = 64
"""The limit on the nesting of values."""
_SHOWN = 60


class Marker:
    """A named value that is equal only to itself."""

    def __init__(self, text: str) -> None:
        self.text = text

    def __repr__(self) -> str:
        return self.text


TRUE: Final = Marker("true")
FALSE: Final = Marker("false")
ANY: Final = Marker("anything")
"""A state about which nothing is known yet."""


_MAP: Final = Marker("map")
"""The first item of a frozen map. The entries follow, sorted by the ``repr`` of their keys."""


def freeze(value: Any, depth: int = 0) -> Any:
    """Return a hashable equivalent of ``value``. Raise UsageError if it is nested too deeply."""
    if value is None or value.__class__ is int or value.__class__ is str:
        return value
    if depth > MAX_DEPTH:
        raise UsageError(f"a value nests deeper than {MAX_DEPTH}")
    if isinstance(value, bool):
        return TRUE if value else FALSE
    if isinstance(value, list | tuple):
        return tuple(freeze(item, depth + 1) for item in value)
    if isinstance(value, dict):
        entries = ((freeze(key, depth + 1), freeze(item, depth + 1)) for key, item in value.items())
        return (_MAP, *sorted(entries, key=lambda entry: repr(entry[0])))
    if isinstance(value, set | frozenset):
        return frozenset(freeze(item, depth + 1) for item in value)
    return value


def show(value: Any, limit: int = _SHOWN) -> str:
    """Return a deterministic single line of at most ``limit`` characters."""
    text = _show(value)
    return text if len(text) <= limit else text[: limit - 1] + "…"


def _show(value: Any) -> str:
    if value is None:
        return "nothing"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, tuple) and value and value[0] is _MAP:
        return "{" + ", ".join(f"{_show(key)}: {_show(item)}" for key, item in value[1:]) + "}"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_show(key)}: {_show(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(_show, value)) + "]"
    if isinstance(value, set | frozenset):
        return "#{" + ", ".join(sorted(map(_show, value))) + "}"
    return repr(value)
