"""The rows of all tables in a PostgreSQL database."""

import json
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple

from quorate.common.extras import importing
from quorate.explore.common import payloads
from quorate.explore.common.data import FIRST_NEW_ID, DataEntry, EntryKind
from quorate.explore.common.footprints import Catalog, ForeignKey
from quorate.explore.services.store import DECISION_LOG, Contents, SqlStore, StoreBusyError, StoreError

with importing("postgres", "Searching an application on PostgreSQL"):
    import psycopg
    from psycopg.conninfo import make_conninfo
    from psycopg.sql import SQL, Identifier

_Cursor = psycopg.AsyncCursor[tuple[Any, ...]]

_OTHER_DATABASES: Final = """
    SELECT datname::text FROM pg_database
    WHERE datallowconn AND NOT datistemplate AND datname <> current_database() ORDER BY 1
"""
_COLUMNS: Final = """
    SELECT json_agg(attname ORDER BY attnum)::text FROM pg_attribute
    WHERE attrelid = format('%%I.%%I', %s::text, %s::text)::regclass
        AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
"""
_TABLES: Final = f"""
    SELECT nspname, relname, ARRAY(
        SELECT attname::text FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY(indkey)
        WHERE indrelid = class.oid AND indisprimary ORDER BY attnum
    )
    FROM pg_class class JOIN pg_namespace namespace ON namespace.oid = relnamespace
    WHERE relkind = 'r' AND nspname !~ '^pg_' AND nspname <> 'information_schema'
        AND relname NOT IN {DECISION_LOG}
    ORDER BY nspname, relname
"""
"""Lists the application's tables."""
_OBJECTS: Final = """
    SELECT relname::text, relkind = 'v' OR relispartition OR relrowsecurity,
        relhasrules OR relispartition OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = class.oid AND NOT tgisinternal)
    FROM pg_class class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v')
    UNION ALL SELECT proname::text, true, false FROM pg_proc WHERE oid >= 16384 AND prolang > 13 AND provolatile <> 'i'
"""
"""The user's relations and functions, and whether reading or writing each may reach other tables."""
_ALL_COLUMNS: Final = """
    SELECT concat_ws(' ', relname, attname, format_type(atttypid, NULL), attnotnull)
    FROM pg_attribute JOIN pg_class class ON class.oid = attrelid
    WHERE class.oid >= 16384 AND relkind = 'r' AND relpersistence <> 't' AND attnum > 0 AND NOT attisdropped
"""
_FOREIGN_KEYS: Final = """
    SELECT child.relname::text, parent.relname::text, confdeltype NOT IN ('a', 'r'), ARRAY(
        SELECT lower(attname) FROM pg_attribute
        WHERE attrelid = confrelid AND attnum = ANY(confkey) AND confupdtype NOT IN ('a', 'r')
    )
    FROM pg_constraint JOIN pg_class child ON child.oid = conrelid JOIN pg_class parent ON parent.oid = confrelid
"""
_UNIQUE: Final = """
    SELECT relname::text, attname::text
    FROM pg_index JOIN pg_class class ON class.oid = indrelid
        JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
    WHERE class.oid >= 16384 AND indisunique AND indnkeyatts = 1
"""
_ADVANCE_SEQUENCES: Final = """
    SELECT setval(seqrelid, least(%(first)s + mod(row_number() OVER () - 1, 1000) * 100000, seqmax), false)
    FROM pg_sequence
    WHERE seqincrement > 0 AND seqmax > %(first)s AND coalesce(pg_sequence_last_value(seqrelid), seqstart) < %(first)s
"""
_BYTEA: Final = re.compile(r"\\x((?:[0-9a-f]{2})*)")


class _Table(NamedTuple):
    schema: str
    name: str
    primary_key: tuple[str, ...]

    @property
    def resource(self) -> str:
        return self.name if self.schema == "public" else f"{self.schema}.{self.name}"

    @property
    def identifier(self) -> Identifier:
        return Identifier(self.schema, self.name)


class _Version(NamedTuple):
    """A table's data in two forms: ``content`` to restore it, and ``rows`` to check quickly whether it has changed."""

    content: bytes
    """A line with the names of the columns, followed by the output of COPY."""
    rows: list[str]


_EMPTY: Final = _Version(b"", [])


@lru_cache(maxsize=1 << 16)
def _entry(table: _Table, row: str) -> DataEntry:
    """Parse a row. The result is cached, because most rows are the same in every run."""
    fields = {}
    for column, value in json.loads(row, parse_float=str).items():
        binary = _BYTEA.fullmatch(value) if isinstance(value, str) else None
        fields.update(payloads.fields(column, bytes.fromhex(binary[1]) if binary else value))
    return DataEntry(EntryKind.ROW, table.resource, fields, table.primary_key)


class PostgresStore(SqlStore):
    """The tables in one database. ``restore`` needs a superuser's privileges."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._connection: psycopg.AsyncConnection[tuple[Any, ...]] | None = None
        self._known: dict[_Table, _Version] = {}
        """For each table, the version that was last saved or restored."""
        self._others: dict[str, PostgresStore] = {}

    async def other_databases(self) -> Mapping[str, SqlStore]:
        async with self._cursor("read") as cursor:
            await cursor.execute(_OTHER_DATABASES)
            names = [name for (name,) in await cursor.fetchall()]
        for name in names - self._others.keys():
            self._others[name] = PostgresStore(make_conninfo(self._url, dbname=name))
        return {name: self._others[name] for name in names}

    async def catalog(self) -> Catalog:
        async with self._cursor("read") as cursor:
            await cursor.execute(_OBJECTS)
            objects = await cursor.fetchall()
            await cursor.execute(_FOREIGN_KEYS)
            foreign_keys = [
                ForeignKey(child, parent, cascades, frozenset(followed))
                for child, parent, cascades, followed in await cursor.fetchall()
            ]
            await cursor.execute(_ALL_COLUMNS)
            columns = frozenset(column for (column,) in await cursor.fetchall())
            await cursor.execute(_UNIQUE)
            unique = frozenset((table, name) for table, name in await cursor.fetchall())
        return Catalog(
            indirect_readers=frozenset(name for name, reads, _ in objects if reads),
            indirect_writers=frozenset(name for name, _, writes in objects if writes),
            foreign_keys=tuple(foreign_keys),
            columns=columns,
            unique=unique,
        )

    async def advance_sequences(self) -> None:
        async with self._cursor("save") as cursor:
            await cursor.execute(_ADVANCE_SEQUENCES, {"first": FIRST_NEW_ID})

    async def clear_decision_log(self) -> None:
        async with self._cursor("restore") as cursor:
            await cursor.execute(f"SELECT schemaname, tablename FROM pg_tables WHERE tablename IN {DECISION_LOG}")
            for schema, name in await cursor.fetchall():
                await cursor.execute(SQL("DELETE FROM {}").format(Identifier(schema, name)))

    async def save(self) -> Contents:
        async with self._transaction("save") as cursor:
            await cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            tables = await _rows(cursor)
            for table, rows in tables.items():
                if rows and rows != self._known.get(table, _EMPTY).rows:
                    self._known[table] = _Version(await _dump(cursor, table), rows)
        return {table.resource: self._known[table].content for table, rows in tables.items() if rows}

    async def _roll_back_prepared(self) -> None:
        """End the prepared transactions. They outlive their process, and their locks would block the next runs."""
        async with self._cursor("restore") as cursor:
            await cursor.execute("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()")
            for (name,) in await cursor.fetchall():
                # The application's own recovery may have ended the transaction, or may be ending it.
                with suppress(psycopg.errors.UndefinedObject, psycopg.errors.ObjectNotInPrerequisiteState):
                    await cursor.execute(SQL("ROLLBACK PREPARED {}").format(name))

    async def restore(self, contents: Contents) -> None:
        await self._roll_back_prepared()
        async with self._transaction("restore") as cursor:
            # The role "replica" turns off triggers and foreign key checks, so tables can be restored in any order.
            await cursor.execute("SET LOCAL session_replication_role = replica")
            unknown = []
            for table, rows in (await _rows(cursor)).items():
                content, known = contents.get(table.resource, b""), self._known.get(table, _EMPTY)
                if _Version(content, rows) in (known, _EMPTY) or table.resource in self.spared_tables:
                    continue
                await _load(cursor, table, content)
                if content and content != known.content:
                    unknown.append(table)
            if unknown:
                restored = await _rows(cursor)
                self._known |= {table: _Version(contents[table.resource], restored[table]) for table in unknown}

    async def read(self) -> list[DataEntry]:
        async with self._transaction("read") as cursor:
            tables = await _rows(cursor)
        return [_entry(table, row) for table, rows in tables.items() for row in rows]

    async def close(self) -> None:
        for other in self._others.values():
            await other.close()
        if self._connection:
            await self._connection.close()

    @asynccontextmanager
    async def _transaction(self, verb: str) -> AsyncIterator[_Cursor]:
        async with self._cursor(verb) as cursor, cursor.connection.transaction():
            yield cursor

    @asynccontextmanager
    async def _cursor(self, verb: str) -> AsyncIterator[_Cursor]:
        try:
            if self._connection is None or self._connection.closed:
                # Clear ``hostaddr``. Otherwise PGHOSTADDR would take precedence over the URL, and ``restore`` would
                # delete another server's rows.
                self._connection = await psycopg.AsyncConnection.connect(self._url, autocommit=True, hostaddr="")
                await self._connection.execute("SET lock_timeout = '2s'; SET jit = off")
            async with self._connection.cursor() as cursor:
                yield cursor
        except (psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected) as error:
            raise StoreBusyError(f"cannot {verb} the data in PostgreSQL: the application holds a lock") from error
        except psycopg.errors.UniqueViolation as error:
            raise StoreBusyError(f"cannot {verb} the data in PostgreSQL: the application is writing") from error
        except psycopg.Error as error:
            raise StoreError(f"cannot {verb} the data in PostgreSQL: {error}") from error


async def _dump(cursor: _Cursor, table: _Table) -> bytes:
    """Return a table's content. The column names are included, so it still loads after a column is added."""
    await cursor.execute(_COLUMNS, (table.schema, table.name))
    [(columns,)] = await cursor.fetchall()
    async with cursor.copy(SQL("COPY {} TO STDOUT").format(table.identifier)) as copy:
        return b"".join([f"{columns}\n".encode(), *[bytes(block) async for block in copy]])


async def _load(cursor: _Cursor, table: _Table, content: bytes) -> None:
    # Use DELETE, because TRUNCATE would wait for every connection that has read the table and is idle in its
    # transaction.
    await cursor.execute(SQL("DELETE FROM ONLY {}").format(table.identifier))
    if content:
        header, _, data = content.partition(b"\n")
        columns = SQL(", ").join(map(Identifier, json.loads(header)))
        async with cursor.copy(SQL("COPY {} ({}) FROM STDIN").format(table.identifier, columns)) as copy:
            await copy.write(data)


@lru_cache
def _select_all(tables: tuple[_Table, ...]) -> str:
    select = SQL("SELECT {}, row_to_json(one.*)::text FROM ONLY {} one")
    selects = [select.format(index, table.identifier) for index, table in enumerate(tables)]
    return SQL(" UNION ALL ").join(selects).as_string()


async def _rows(cursor: _Cursor) -> dict[_Table, list[str]]:
    """Return the rows of each table as JSON. One statement reads them all, so they are from one moment."""
    await cursor.execute(_TABLES)
    tables = [_Table(schema, name, tuple(primary_key)) for schema, name, primary_key in await cursor.fetchall()]
    rows: dict[_Table, list[str]] = {table: [] for table in tables}
    if tables:
        await cursor.execute(_select_all(tuple(tables)).encode())
        for index, row in await cursor.fetchall():
            rows[tables[index]].append(row)
    return {table: sorted(found) for table, found in rows.items()}
