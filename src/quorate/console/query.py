"""The URLs of views: their parameters, and the page of a list that they select."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, TypeVar
from urllib.parse import urlencode

from quorate.console.language import _
from quorate.errors import UsageError

T = TypeVar("T")

ROOT: Final = "/ui/"
"""The path prefix of all views. Consul's users expect this one."""
PAGE_SIZE: Final = 50
HEX: Final = ".hex"
"""The suffix of a parameter whose value is in hexadecimal. Keys may be any bytes, but a URL must be UTF-8."""


def url(path: str, /, **parameters: object) -> str:
    """Return the URL of a view. Names are parameters and not path segments, so that browsers never normalize them."""
    query = urlencode(
        [_encoded(name, str(value)) for name, value in parameters.items() if value is not None], safe="/:,"
    )
    return f"{ROOT}{path}?{query}" if query else ROOT + path


def _encoded(name: str, value: str) -> tuple[str, str]:
    try:
        value.encode()
    except UnicodeEncodeError:
        return name + HEX, value.encode(errors="surrogateescape").hex()
    return name, value


def _decoded(name: str, value: str) -> tuple[str, str]:
    if name.endswith(HEX):
        with suppress(ValueError):
            return name.removesuffix(HEX), bytes.fromhex(value).decode(errors="surrogateescape")
    return name, value


@dataclass(frozen=True)
class ListPage[T]:
    """The rows of page ``number``, counted from 1, of a list with ``total`` rows."""

    rows: Sequence[T]
    number: int
    total: int
    size: int = PAGE_SIZE

    @property
    def first(self) -> int:
        return (self.number - 1) * self.size


class Query:
    """The path of a view below ``ROOT``, and the parameters of the request."""

    def __init__(self, path: str, parameters: Iterable[tuple[str, str]]) -> None:
        self.path = path
        self._parameters = dict(_decoded(*pair) for pair in parameters)
        self.done = self._parameters.pop("done", "")
        """The outcome of the form that has led to this page. Links and refreshes do not repeat it."""
        self.token = self._parameters.pop("token", "")
        """The token with which a browser has requested this page. No page contains it."""

    def here(self, /, **changes: object) -> str:
        """Return this URL with some parameters changed. None removes one."""
        return url(self.path, **{**self._parameters, **changes})

    def text(self, name: str) -> str:
        """Return a parameter, or "" if it is missing."""
        return self._parameters.get(name, "")

    def required(self, name: str) -> str:
        """Return a parameter. Raises UsageError if it is missing."""
        if name not in self._parameters:
            raise UsageError(_("the request lacks the parameter {name!r}", name=name))
        return self._parameters[name]

    def number(self, name: str) -> int | None:
        """Return a numeric parameter, or None if it is missing. Raises UsageError."""
        text = self.text(name)
        return natural(name, text) if text else None

    def time(self, name: str) -> int | None:
        """Return a time in Unix milliseconds, or None if it is missing. The default zone is UTC. Raises UsageError."""
        if not (text := self.text(name)):
            return None
        try:
            at = datetime.fromisoformat(text)
            return max(round(at.replace(tzinfo=at.tzinfo or UTC).timestamp() * 1000), 0)
        except ValueError, OverflowError:
            raise UsageError(
                _("{name} is {text!r}, expected one such as 2026-01-31T12:00:00", name=name, text=text[:40])
            ) from None

    def page(self, rows: Sequence[T], name_of: Callable[[T], str] | None = None) -> ListPage[T]:
        """Return the part of ``rows`` that the parameter ``page`` selects.

        With ``name_of``, keep only the rows whose name contains the parameter ``q``.
        """
        if name_of is not None and (search_text := self.text("q").casefold()):
            rows = [row for row in rows if search_text in name_of(row).casefold()]
        number = max(1, min(self.number("page") or 1, -(-len(rows) // PAGE_SIZE)))
        return ListPage(rows[(number - 1) * PAGE_SIZE : number * PAGE_SIZE], number, len(rows))


def natural(name: str, text: str) -> int:
    """Parse the value of the parameter ``name``. Raises UsageError."""
    if not (text.isascii() and text.isdigit() and len(text) <= 18):
        raise UsageError(
            _("{name} is {text!r}, expected a number from 0 up, with at most 18 digits", name=name, text=text[:40])
        )
    return int(text)
