"""Shows an SQL statement with its values and its result.

Literals and parameters are first replaced with numbered placeholders. The remaining text is simple enough to find the
column of each value, which decides whether it is masked, and to shorten the lists of columns that an ORM writes.
"""

import re
from collections.abc import Sequence
from typing import Final

from quorate.explore.common import payloads
from quorate.explore.reports.values import Formatter
from quorate.explore.secrets import is_secret_name
from quorate.explore.services.sql_text import PLACEHOLDER, result_rows, split_values
from quorate.faults.capture import Execution
from quorate.faults.protocols.sql import analyze

_COLUMN_OR_PLACEHOLDER: Final = re.compile(
    r"\b(?P<column>[a-z_]\w*)(?:::\w+)?\)? ?(?:[=<>!]+| (?:NOT )?(?:IN|I?LIKE|IS)\b)"
    r"|\$(?P<index>\d+)|\b(?:WHERE|AND|OR|LIMIT|CASE|END)\b",
    re.IGNORECASE,
)
_INSERT: Final = re.compile(r"(\b(?:INSERT|REPLACE) [^(=]+)\(([^()]+)\)( ?VALUES? ?\()?", re.IGNORECASE)
_COLUMN_LIST: Final = re.compile(r"\b(SELECT|SET|RETURNING) (.+?)(?= FROM | WHERE | RETURNING |;|$)", re.IGNORECASE)
_UNQUOTED: Final = re.compile(r"-?\d+(\.\d+)?|true|false|NULL|''|\?")


def describe(service: str, execution: Execution, formatter: Formatter) -> tuple[str, str]:
    """Return the statement and its result. Raises ValueError if its text was not captured completely."""
    text, values = split_values(service, execution)
    sql = execution.statement.sql.decode(errors="replace")
    if service == "mysql":
        from quorate.faults.protocols import mysql_sql  # Imported late, because it needs sqlglot.

        script = mysql_sql.analyze(sql)
    else:
        script = analyze(sql)
    tables = [table for statement in script.statements for table in statement.tables]
    table = tables[0] if tables else ""
    if len(tables) == 1 and "excluded." not in text.lower():
        text = re.sub(rf"(?<![\w.]){re.escape(table)}\.", "", text)
    columns = _compared_columns(text) | _inserted_columns(text)
    shown = [formatter.value(f"{table}.{columns.get(index, '')}", value) for index, value in enumerate(values)]
    literals = [value if _UNQUOTED.fullmatch(value) else f"'{value}'" for value in shown]
    statement = PLACEHOLDER.sub(lambda found: literals[int(found[1])], _abridged(text, formatter))
    return statement, _result(result_rows(service, execution), execution.tag, table, formatter)


def _compared_columns(text: str) -> dict[int, str]:
    """Return for each placeholder the column to which it is assigned, or with which it is compared."""
    columns, column, depth = {}, "", 0
    for found in _COLUMN_OR_PLACEHOLDER.finditer(text):
        depth += {"CASE": 1, "END": -1}.get(found[0].upper(), 0)
        if found["index"]:
            columns[int(found["index"])] = column
        # In "password = CASE WHEN id = …", attribute all values inside the CASE to the secret column.
        elif not (depth > 0 and is_secret_name(column)):
            column = found["column"] or ""
    return columns


def _inserted_columns(text: str) -> dict[int, str]:
    columns: dict[int, str] = {}
    for insert in _INSERT.finditer(text):
        names, rest = _split(insert[2])[0], text[insert.end() :]
        if not insert[3]:
            # If INSERT … SELECT names a secret column, treat all values as secret, because any of them may go there.
            for name in filter(is_secret_name, names):
                columns |= {int(index): name for index in PLACEHOLDER.findall(rest)}
            continue
        while rest:
            items, rest = _split(rest)
            for name, item in zip(names, items, strict=False):
                columns |= {int(index): name for index in PLACEHOLDER.findall(item)}
            rest = rest.partition("(")[2] if re.match(r"\) ?, ?\(", rest) else ""
    return columns


def _split(text: str) -> tuple[list[str], str]:
    """Return the items of a list, and the rest of the text from the parenthesis that closes the list."""
    items: list[str] = []
    start = depth = 0
    for at, character in enumerate(text):
        depth += (character in "([") - (character in ")]")
        if depth < 0:
            return [*items, text[start:at].strip()], text[at:]
        if character == "," and not depth:
            items.append(text[start:at].strip())
            start = at + 1
    return [*items, text[start:].strip()], ""


def _abridged(text: str, formatter: Formatter) -> str:
    def abridge(found: re.Match[str]) -> str:
        items, rest = _split(found[2])
        names = [re.split("[ =]", item)[0] for item in items]
        return f"{found[1]} {formatter.abridged(names, items)}{rest}"

    insert = _INSERT.match(text)
    if insert and insert[3]:
        names, (items, rest) = _split(insert[2])[0], _split(text[insert.end() :])
        text = f"{insert[1]}({formatter.abridged(names, names)}){insert[3]}{formatter.abridged(names, items)}{rest}"
    return _COLUMN_LIST.sub(abridge, text)


def _result(decoded: Sequence[Sequence[tuple[str, str | bytes]]], tag: bytes, table: str, formatter: Formatter) -> str:
    rows = []
    for row in decoded:
        fields: dict[str, str] = {}
        for name, value in row:
            # Number a column name that a join repeats. Remove the table's name, which SQLAlchemy adds as a prefix.
            unique = f"{len(fields)}.{name}" if name in fields else name.removeprefix(f"{table}_")
            fields |= payloads.fields(unique, value)
        rows.append(formatter.fields(fields, table))
    count = tag.rpartition(b" ")[2]
    if not count.isdigit() or 0 < int(count) == len(rows):
        return " | ".join(rows)
    total = "1 row" if int(count) == 1 else f"{int(count) or 'no'} rows"
    return f"{' | '.join(rows)} | … ({total})" if rows else total
