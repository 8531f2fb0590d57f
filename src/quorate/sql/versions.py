"""Recognizes the tables that a later Quorate has migrated.

A table has version 1, unless its comment is ``quorate-format N``.
"""

import re
from collections.abc import Iterable
from typing import Any, Final

_VERSIONED: Final = re.compile(r"(\S+) quorate-format (\d+)")


def comments_in_postgres(*tables: str) -> str:
    """Return the query for ``why_newer``. A table's name may have a schema."""
    found = ", ".join(f"to_regclass('{table}')" for table in tables)
    return f"select concat(relname, ' ', obj_description(oid, 'pg_class')) from pg_class where oid in ({found})"


def comments_in_mysql(*tables: str, schema: str = "DATABASE()") -> str:
    """Return the query for ``why_newer``. ``schema`` is an SQL expression."""
    names = ", ".join(f"'{table}'" for table in tables)
    return (
        "SELECT CONCAT(TABLE_NAME, ' ', TABLE_COMMENT) FROM information_schema.TABLES "
        f"WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME IN ({names})"
    )


def why_newer(rows: Iterable[Iterable[Any]]) -> str:
    """Return a message if a table has a later version, or else ""."""
    for (comment,) in rows:
        found = _VERSIONED.match(comment.decode(errors="replace") if isinstance(comment, bytes) else str(comment))
        if found and int(found[2]) > 1:
            return f"the table {found[1]} has format version {found[2]}, expected 1; upgrade Quorate to use it"
    return ""
