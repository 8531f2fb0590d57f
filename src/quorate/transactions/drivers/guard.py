"""What a connection refuses while it takes part in a transaction: to end it by itself.

One participant would keep its half, and the others would roll theirs back. MariaDB's server refuses that within XA, in words of its own; PostgreSQL's does not.
So the driver's methods that end a transaction are replaced on that one connection, and statements for PostgreSQL are looked at before they are sent. What
gets past this all the same is noticed at the vote (``PostgresParticipant``).
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Any

from quorate.errors import UsageError

MYSQL_ENDINGS = ("commit", "rollback", "begin")
"""Methods of PyMySQL's connections and their kin. Statements that do the same are refused by the server."""
_WORDS = ("commit", "rollback", "abort", "end", "begin", "start", "prepare")
_QUOTED = re.compile(
    r"""\b[eE]'(?:[^'\\]|\\.|'')*' | '[^']*' | "[^"]*" | (\$\w*\$).*?\1 | --[^\n]* | /\*.*?\*/""",
    re.DOTALL | re.VERBOSE,
)
_BODY = re.compile(r"\bbegin\s+atomic\b", re.IGNORECASE)
"""Of a function: its statements end none."""
_ENDS = re.compile(
    r"(?: \s | --[^\n]*\n | /\*.*?\*/ )*+ (?P<words> commit | end | abort | begin | start\s+transaction | prepare\s+transaction "
    r"| rollback (?! \s+ (?:(?:work|transaction)\s+)? to\b) ) \b",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)


_READ_MAX = 4000
"""Longer texts are not looked through for what they call."""
_ROWS = re.compile(r"\s*(?:select|insert|update|delete|merge|with|values)\b", re.IGNORECASE)
_CALLS = re.compile(r"\binto\s+[\w.\"]+\s*\(|(\w+)\"?\s*\(", re.IGNORECASE)
_HARMLESS = frozenset((
    "abs", "all", "and", "any", "array", "as", "avg", "by", "cast", "ceil", "coalesce", "conflict", "count", "date_trunc", "distinct", "exists",
    "extract", "filter", "floor", "from", "greatest", "in", "interval", "join", "least", "length", "lower", "max", "min", "mod", "not", "now",
    "nullif", "numeric", "on", "or", "over", "returning", "round", "row", "select", "substr", "substring", "sum", "then", "trim", "union", "upper",
    "using", "values", "varchar", "when", "where",
))  # fmt: skip
"""Words that may come before a parenthesis."""


def ending(text: str) -> str:
    """The first of PostgreSQL's statements in the text that begins or ends a transaction; "" if none does. Savepoints are no transactions."""
    text = text.rstrip("; \t\r\n")
    if ";" in text:
        lower = text.lower()
        # most texts are read no further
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
    """Whether the statement can hardly leave anything in the session that others notice, such as an advisory lock: it reads or writes rows, and calls nothing but what is
    known. A trigger may do more."""
    return len(text) <= _READ_MAX and _is_plain(text)


@lru_cache(512)
def _is_plain(text: str) -> bool:
    if _ROWS.match(text) is None or ";" in text:
        return False
    return all(call.lower() in _HARMLESS for call in _CALLS.findall(text) if call)


class GuardedMethod:
    """Stands where a method of the connection's was."""

    __slots__ = ("_what", "plain", "why")

    def __init__(self, what: str, why: str) -> None:
        self._what = what
        self.why = why
        self.plain = True
        """All statements since then were; see ``is_plain``."""

    def __call__(self, *_: Any, **__: Any) -> Any:
        raise guard_error(self._what, self.why)


def guard_error(what: str, why: str) -> UsageError:
    return UsageError(f"{what} was refused: {why}")


def refuse(connection: Any, methods: Iterable[str], why: str) -> None:
    """From now on these methods of the connection raise UsageError. ``why``: a sentence."""
    for method in methods:
        vars(connection)[method] = GuardedMethod(f"{method}()", why)


def allow(connection: Any, methods: Iterable[str]) -> None:
    """They work again."""
    for method in methods:
        if isinstance(vars(connection).get(method), GuardedMethod):
            del vars(connection)[method]
