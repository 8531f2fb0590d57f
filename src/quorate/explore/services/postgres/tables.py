"""Reads and rewrites whole tables. Materialized views, and the two catalogs of large objects, count as tables."""

import json
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import lru_cache
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Identifier

from quorate.explore.common import payloads
from quorate.explore.common.data import DataEntry, EntryKind

Cursor = psycopg.AsyncCursor[tuple[Any, ...]]

_BYTEA: Final = re.compile(r"\\x((?:[0-9a-f]{2})*)")
_UNPOPULATED: Final = b'{"(populated)": false}'
"""The content, and the only row, of a materialized view that cannot be read before its next refresh."""
_GUARDS: Final = "relkind, relhasrules, relhastriggers, relchecks"


class Attribute(NamedTuple):
    """A column. ``type`` is in SQL."""

    name: str
    type: str
    is_generated: bool
    is_key: bool


class Relation(NamedTuple):
    """A row of ``catalog.TABLES``."""

    schema: str
    name: str
    oid: int
    is_view: bool
    is_populated: bool
    columns: tuple[Attribute, ...]
    has_unchecked_rows: bool
    """Whether a constraint is NOT VALID, so that the table may refuse its own rows."""
    has_replica_hooks: bool
    """Whether one of the application's triggers or rules would fire during a restore."""
    log_version: str | None
    """Changes when rows may have changed without a trace in ``change_log``. It is None if there is no log."""

    @property
    def resource(self) -> str:
        return self.name if self.schema in ("public", "pg_catalog") else f"{self.schema}.{self.name}"

    @property
    def identifier(self) -> Identifier:
        return Identifier(self.schema, self.name)

    @property
    def is_ordinary(self) -> bool:
        return not self.is_view and self.schema != "pg_catalog"

    @property
    def stored_columns(self) -> list[str]:
        return [column.name for column in self.columns if not column.is_generated]

    @property
    def primary_key(self) -> tuple[str, ...]:
        return tuple(column.name for column in self.columns if column.is_key)

    @property
    def layout(self) -> str:
        return json.dumps(self.columns)


@lru_cache(maxsize=1 << 16)
def entry(resource: str, primary_key: tuple[str, ...], row: str) -> DataEntry:
    """Parse a row in JSON. The result is cached, because most rows are the same in every run."""
    fields = {}
    for column, value in json.loads(row, parse_float=str).items():
        binary = _BYTEA.fullmatch(value) if isinstance(value, str) else None
        fields.update(payloads.fields(column, bytes.fromhex(binary[1]) if binary else value))
    return DataEntry(EntryKind.ROW, resource, fields, primary_key)


@lru_cache
def _select_all(tables: tuple[Relation, ...]) -> bytes:
    select = SQL("SELECT {}, row_to_json(one.*)::text FROM ONLY {} one")
    selects = [
        select.format(index, table.identifier)
        if table.is_populated
        else SQL("SELECT {}, {}").format(index, _UNPOPULATED.decode())
        for index, table in enumerate(tables)
    ]
    return SQL(" UNION ALL ").join(selects).as_string().encode()


async def read(cursor: Cursor, tables: Sequence[Relation]) -> dict[Relation, list[str]]:
    """Return the rows of each table as JSON, in their order. One statement reads them all at one moment."""
    rows: list[list[str]] = [[] for _ in tables]
    if tables:
        await cursor.execute(_select_all(tuple(tables)))
        for index, row in await cursor.fetchall():
            rows[index].append(row)
    return dict(zip(tables, rows, strict=True))


async def dump(cursor: Cursor, table: Relation) -> bytes:
    """Return a line with the names of the columns, which may change, followed by the output of COPY."""
    if not table.is_populated:
        return _UNPOPULATED
    columns = SQL(", ").join(map(Identifier, table.stored_columns))
    async with cursor.copy(SQL("COPY (SELECT {} FROM ONLY {}) TO STDOUT").format(columns, table.identifier)) as copy:
        return b"".join([f"{json.dumps(table.stored_columns)}\n".encode(), *[bytes(block) async for block in copy]])


async def load(cursor: Cursor, table: Relation, content: bytes) -> None:
    """Replace all rows with a result of ``dump``, or with none."""
    async with writable(cursor, table, is_populated=content != _UNPOPULATED):
        await clear(cursor, table)
        if content not in (b"", _UNPOPULATED):
            header, _, data = content.partition(b"\n")
            columns = SQL(", ").join(map(Identifier, json.loads(header)))
            async with cursor.copy(SQL("COPY {} ({}) FROM STDIN").format(table.identifier, columns)) as copy:
                await copy.write(data)


async def is_out_of_order(cursor: Cursor, table: Relation, content: bytes) -> bool:
    """Return whether ``load`` has put rows into free space before their predecessors."""
    if content in (b"", _UNPOPULATED) or table.schema == "pg_catalog":
        return False
    present = await dump(cursor, table._replace(is_populated=True))
    return present != content and sorted(present.splitlines()) == sorted(content.splitlines())


async def clear(cursor: Cursor, table: Relation) -> None:
    # TRUNCATE would wait for every connection that has read the table and is idle in its transaction.
    await cursor.execute(SQL("DELETE FROM ONLY {}").format(table.identifier))


@asynccontextmanager
async def writable(cursor: Cursor, table: Relation, *, is_populated: bool = True) -> AsyncIterator[None]:
    """Let a table accept any saved row during the block, which must be inside a transaction.

    No statement writes to a materialized view, and the statements that remove a constraint or a trigger would wait for
    the application's idle transactions. So this edits the table's row in ``pg_class``, and puts it back before the
    commit. No other session sees the edit.
    """
    if not (table.is_view or table.has_unchecked_rows or table.has_replica_hooks):
        yield
        return
    await cursor.execute(f"SELECT {_GUARDS} FROM pg_class WHERE oid = %s", [table.oid])
    [guards] = await cursor.fetchall()
    update = f"UPDATE pg_class SET ({_GUARDS}, relispopulated) = (%s, %s, %s, %s, %s) WHERE oid = %s"
    await cursor.execute(update, ["r", False, False, 0, True, table.oid])
    yield
    await cursor.execute(update, [*guards, is_populated, table.oid])
