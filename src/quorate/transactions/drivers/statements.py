"""Tells which statements may leave state in their server session, so that a pool knows what to clean up."""

import re
from functools import lru_cache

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
_MYSQL_ROWS = re.compile(
    rb"(?:[\s(]|/\*[^!*]*\*/)*(?:select|insert|update|delete|replace|with|show|savepoint|release|rollback)\b",
    re.IGNORECASE,
)
_MYSQL_STATE = re.compile(rb":=|;\s*(?:set|use|create|prepare|call|handler)\b", re.IGNORECASE)


def is_plain(text: str) -> bool:
    """Return True if the statement is unlikely to leave session state that affects others, such as an advisory lock.

    Such a statement reads or writes rows and calls only known functions. A trigger may still do more.
    """
    return len(text) <= _READ_MAX and _is_plain(text)


@lru_cache(512)
def _is_plain(text: str) -> bool:
    if _ROWS.match(text) is None or ";" in text or _may_select_into(text.encode(errors="replace")):
        return False
    return all(call.lower() in _HARMLESS for call in _CALLS.findall(text) if call)


def changes_mysql_session(statement: str | bytes) -> bool:
    """Return True if a statement of MariaDB or MySQL may change more than rows and locks.

    The text includes the values, so a value can cause a false alarm. A trigger or a stored function is not noticed.
    """
    text = statement.encode(errors="replace") if isinstance(statement, str) else statement
    return _MYSQL_ROWS.match(text) is None or _MYSQL_STATE.search(text) is not None or _may_select_into(text)


def _may_select_into(text: bytes) -> bool:
    """Return True if the statement may store its result in a variable or a temporary table."""
    return b"into" in text.lower().partition(b"select")[2]
