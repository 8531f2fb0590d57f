"""Separates the text of a captured SQL statement from its literals and parameters."""

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from quorate.explore.services.mysql import values as mysql_values
from quorate.explore.services.postgres import values as postgres_values
from quorate.faults.capture import CAPTURE_MAX, Execution
from quorate.faults.protocols.sql import COMMENT_OR_VALUE

PLACEHOLDER: Final = re.compile(r"(?<![\w$])\$(\d+)")


def split_values(service: str, execution: Execution) -> tuple[str, list[str | bytes]]:
    """Return the text with ``$0``, ``$1`` and so on, and their values. Raises ValueError if it was not captured."""
    if not 0 < len(execution.statement.sql) < CAPTURE_MAX:
        raise ValueError("the statement is unknown or too long")
    sql = execution.statement.sql.decode(errors="replace")
    if service == "mysql":
        from quorate.faults.protocols import mysql_sql  # Imported late, because it needs sqlglot.

        value_of = partial(_mysql_value, iter(mysql_values.parameters(execution)))
        return _without_values(sql, mysql_sql.COMMENT_OR_VALUE, value_of)
    return _without_values(sql, COMMENT_OR_VALUE, partial(_postgres_value, postgres_values.parameters(execution)))


def result_rows(service: str, execution: Execution) -> Sequence[Sequence[tuple[str, str | bytes]]]:
    """Return the first rows of the result, with the name of each column."""
    return mysql_values.rows(execution) if service == "mysql" else postgres_values.rows(execution)


def _without_values(
    sql: str, comment_or_value: re.Pattern[str], value_of: Callable[[re.Match[str]], str | bytes]
) -> tuple[str, list[str | bytes]]:
    values: list[str | bytes] = []

    def replace(found: re.Match[str]) -> str:
        if found["name"] or found["comment"]:
            return found[0].strip('"`') if found["name"] else " "
        values.append(value_of(found))
        return f"${len(values) - 1}"

    return " ".join(comment_or_value.sub(replace, sql).split()), values


def _postgres_value(parameters: Sequence[str | bytes], found: re.Match[str]) -> str | bytes:
    token = found[0]
    if PLACEHOLDER.fullmatch(token):
        index = int(token[1:]) - 1
        return parameters[index] if index < len(parameters) else "?"
    if found["tag"]:
        return token.replace(found["tag"], "")
    if "'" in token:
        return token.lstrip("Ee")[1:-1].replace("''", "'") if token.endswith("'") else "?"
    return token


def _mysql_value(parameters: Iterator[str | bytes], found: re.Match[str]) -> str | bytes:
    if found["string"]:
        return mysql_values.unquoted(found["string"])
    return next(parameters, "?") if found[0] == "?" else found[0]
