"""Prevents an enlisted connection from ending the transaction by itself.

Otherwise one participant could commit its part, while the others roll back their parts. MariaDB and MySQL reject such
statements within XA, but PostgreSQL does not. So the driver's methods that end a transaction are replaced on that one
connection, and statements for PostgreSQL are inspected before they are sent. Anything that still gets through is
detected at prepare time (``PostgresParticipant``).
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from quorate.errors import UsageError

MYSQL_ENDINGS = ("commit", "rollback", "begin", "change_user", "connect", "_connect")
"""The guarded methods of PyMySQL and similar drivers. The server rejects the equivalent statements.

The last three methods replace the session, so later statements would run outside the transaction. ``ping`` reconnects
through ``connect`` or ``_connect``.
"""
_WORDS = ("commit", "rollback", "abort", "end", "begin", "start", "prepare")
_QUOTED = re.compile(
    r"""\b[eE]'(?:[^'\\]|\\.|'')*' | '[^']*' | "[^"]*" | (\$\w*\$).*?\1 | --[^\n]* | /\*.*?\*/""",
    re.DOTALL | re.VERBOSE,
)
_BODY = re.compile(r"\bbegin\s+atomic\b", re.IGNORECASE)
"""Matches the start of a function body, whose statements do not end a transaction."""
_ENDS = re.compile(
    r"(?> (?: \s | --[^\n]*\n | /\*.*?\*/ )* ) (?P<words> commit | end | abort | begin | start\s+transaction | "
    r"prepare\s+transaction "
    r"| rollback (?! \s+ (?:(?:work|transaction)\s+)? to\b) ) \b",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)


_READ_MAX = 4000
"""Longer statements are not scanned for function calls."""
_ROWS = re.compile(r"\s*(?:select|insert|update|delete|merge|with|values)\b", re.IGNORECASE)
_CALLS = re.compile(r"\binto\s+[\w.\"]+\s*\(|(\w+)\"?\s*\(", re.IGNORECASE)
_HARMLESS = frozenset((
    "abs", "all", "and", "any", "array", "as", "avg", "by", "cast", "ceil", "coalesce", "conflict", "count",
    "date_trunc", "distinct", "exists", "extract", "filter", "floor", "from", "greatest", "in", "interval", "join",
    "least", "length", "lower", "max", "min", "mod", "not", "now", "nullif", "numeric", "on", "or", "over", "returning",
    "round", "row", "select", "substr", "substring", "sum", "then", "trim", "union", "upper", "using", "values",
    "varchar", "when", "where",
))  # fmt: skip
"""The keywords and functions that may precede a parenthesis in a plain statement."""


def ending(text: str) -> str:
    """Return the keywords of the first PostgreSQL statement that begins or ends a transaction, or "".

    Savepoint statements do not count.
    """
    text = text.rstrip("; \t\r\n")
    if ";" in text:
        lower = text.lower()
        # This is the fast path for most statements.
        if not any(word in lower for word in _WORDS):
            return ""
        text = _QUOTED.sub(" ", text)
        if _BODY.search(text) is not None:
            return ""
    for statement in text.split(";"):
        found = _ENDS.match(statement)
        if found is not None:
            return " ".join(found["words"].split()).upper()
    return ""


def is_plain(text: str) -> bool:
    """Return True if the statement is unlikely to leave session state that affects others, such as an advisory lock.

    Such a statement reads or writes rows and calls only known functions. A trigger may still do more.
    """
    return len(text) <= _READ_MAX and _is_plain(text)


@lru_cache(512)
def _is_plain(text: str) -> bool:
    if _ROWS.match(text) is None or ";" in text:
        return False
    return all(call.lower() in _HARMLESS for call in _CALLS.findall(text) if call)


class GuardedMethod:
    """Replaces a method of a connection, and raises UsageError when it is called."""

    def __init__(self, what: str, why: str) -> None:
        self._what = what
        self.why = why
        self.plain = True
        """True if all statements since the method was replaced were plain (see ``is_plain``)."""

    def __call__(self, *_: Any, **__: Any) -> Any:
        raise guard_error(self._what, self.why)


def guard_error(what: str, why: str) -> UsageError:
    return UsageError(f"{what} was refused: {why}")


def refuse(connection: Any, methods: Iterable[str], why: str) -> None:
    """Make these methods of the connection raise UsageError, with the reason ``why``."""
    for method in methods:
        vars(connection)[method] = GuardedMethod(f"{method}()", why)


def allow(connection: Any, methods: Iterable[str]) -> None:
    """Restore the methods that ``refuse`` replaced."""
    for method in methods:
        if isinstance(vars(connection).get(method), GuardedMethod):
            del vars(connection)[method]
