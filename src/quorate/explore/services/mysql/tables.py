"""The SQL that reads and writes the rows of a table. A row is the list of its values in hexadecimal.

This module does no I/O.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from pymysql.converters import escape_string

from quorate.explore.common import payloads
from quorate.explore.common.data import DataEntry, EntryKind

_BINARY_TYPES: Final = ("binary", "blob", "bit", "vector", "geometry", "point", "linestring", "polygon", "collection")
"""The endings of the types whose values are not text."""
_STATEMENT_BYTES: Final = 1 << 20
_UUID_BYTES: Final = 16


def quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


class MySqlColumn(NamedTuple):
    """A column. ``type`` has no length or other details."""

    name: str
    type: str
    is_key: bool
    is_generated: bool
    is_auto_increment: bool

    @property
    def is_binary(self) -> bool:
        return self.type.endswith(_BINARY_TYPES)

    @property
    def expression(self) -> str:
        """The SQL expression that reads the column as hexadecimal, or as a hyphen for NULL.

        A FLOAT is converted to DOUBLE first, because its text would have only six digits.
        """
        value = quoted(self.name) + (" + 0e0" if self.type == "float" else "")
        encoded = f"CAST({value} AS BINARY)" if self.is_binary else f"CONVERT({value} USING utf8mb4)"
        return f"IF({quoted(self.name)} IS NULL, '-', HEX({encoded}))"

    def decode(self, value: bytes) -> object:
        if self.type == "bit":
            return int.from_bytes(value)
        is_uuid = self.type.endswith("binary") and len(value) == _UUID_BYTES
        return value.hex() if is_uuid else value

    def literal(self, saved: str | None) -> str:
        if saved is None:
            return "NULL"
        return f"X'{saved.encode(errors='surrogateescape').hex()}'" if self.is_binary else f"'{escape_string(saved)}'"


class MySqlTable(NamedTuple):
    """A table, a view or a sequence."""

    schema: str
    name: str
    resource: str
    type: str
    engine: str | None
    columns: tuple[MySqlColumn, ...]

    @property
    def identifier(self) -> str:
        return f"{quoted(self.schema)}.{quoted(self.name)}"

    @property
    def imitates_sequence(self) -> bool:
        """Whether this is the table that Hibernate uses in place of a sequence, which MySQL lacks."""
        return [column.name for column in self.columns] == ["next_val"]

    @property
    def has_data(self) -> bool:
        return self.type in ("BASE TABLE", "SYSTEM VERSIONED") and not self.imitates_sequence

    @property
    def primary_key(self) -> tuple[MySqlColumn, ...]:
        return tuple(column for column in self.columns if column.is_key)

    @property
    def layout(self) -> str:
        return json.dumps(self.columns)


def row_expression(columns: Iterable[MySqlColumn]) -> str:
    """Return the expression that reads these columns. It is NULL if the result exceeds max_allowed_packet."""
    return "CONCAT({})".format(", ',', ".join(column.expression for column in columns))


@lru_cache
def select_all(tables: tuple[MySqlTable, ...]) -> str:
    return " UNION ALL ".join(
        f"SELECT {index}, {row_expression(table.columns)} FROM {table.identifier}" for index, table in enumerate(tables)
    )


def _values(row: str) -> list[bytes | None]:
    return [None if value == "-" else bytes.fromhex(value) for value in row.split(",")]


def texts(row: str) -> list[str | None]:
    return [None if value is None else value.decode(errors="surrogateescape") for value in _values(row)]


@lru_cache(maxsize=1 << 16)
def entry(table: MySqlTable, row: str) -> DataEntry:
    """Parse a row. The result is cached, because most rows are the same in every run."""
    return _entry(table, _values(row))


def entry_of_texts(table: MySqlTable, row: Iterable[str | None]) -> DataEntry:
    return _entry(table, [None if text is None else text.encode(errors="surrogateescape") for text in row])


def _entry(table: MySqlTable, values: Sequence[bytes | None]) -> DataEntry:
    fields = {}
    for column, value in zip(table.columns, values, strict=True):
        fields.update(payloads.fields(column.name, None if value is None else column.decode(value)))
    return DataEntry(EntryKind.ROW, table.resource, fields, tuple(column.name for column in table.primary_key))


@lru_cache(maxsize=1 << 10)
def dump(table: MySqlTable, rows: tuple[str, ...]) -> bytes:
    """Return a table's content as JSON. The column names are included, so it still loads after a column is added."""
    return json.dumps([[column.name for column in table.columns], *map(texts, rows)]).encode() if rows else b""


def reload(table: MySqlTable, content: bytes) -> Iterator[str]:
    """Yield the statements that replace all rows with a result of ``dump``."""
    names, *rows = json.loads(content) if content else [[]]
    yield f"DELETE FROM {table.identifier}"
    yield from inserts(table, rows, names)


def inserts(table: MySqlTable, rows: Iterable[Sequence[str | None]], names: Sequence[str] = ()) -> Iterator[str]:
    """Yield the statements that insert results of ``texts``, which are for these columns or else for all."""
    names = names or [column.name for column in table.columns]
    columns = {names.index(each.name): each for each in table.columns if each.name in names and not each.is_generated}
    start = f"INSERT INTO {table.identifier} ({', '.join(quoted(each.name) for each in columns.values())}) VALUES "
    values = ""
    for row in rows:
        values += f"({', '.join(column.literal(row[index]) for index, column in columns.items())}),"
        if len(values) > _STATEMENT_BYTES:
            yield start + values.removesuffix(",")
            values = ""
    if values:
        yield start + values.removesuffix(",")
