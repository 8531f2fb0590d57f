"""The state of a PostgreSQL database: its tables, materialized views, large objects, definitions and notifications."""

import re
from collections import ChainMap
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, NamedTuple

from quorate.common.extras import importing
from quorate.explore.common.data import FIRST_NEW_ID, DataEntry, joined
from quorate.explore.common.footprints import Catalog, ForeignKey
from quorate.explore.services.large_table import BASELINE, LargeTable, LargeTables, baseline_of
from quorate.explore.services.schema import Schema, SchemaObject
from quorate.explore.services.store import DECISION_LOG, Contents, SqlStore, StoreBusyError, StoreError
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.request import Request

with importing("postgres", "Searching an application on PostgreSQL"):
    import psycopg
    from psycopg.conninfo import make_conninfo
    from psycopg.sql import SQL, Identifier

from quorate.explore.services.postgres import catalog, change_log, tables
from quorate.explore.services.postgres.notifications import Listener
from quorate.explore.services.postgres.tables import Attribute, Cursor, Relation

_SESSION: Final = "SET lock_timeout = '2s'; SET statement_timeout = 0; SET jit = off"
_ALTER_SYSTEM: Final = re.compile(r"\balter\s+system\b", re.IGNORECASE)
_ADVANCE_SEQUENCES: Final = """
    SELECT setval(seqrelid, least(%(first)s + mod(row_number() OVER () - 1, 1000) * 100000, seqmax), false)
    FROM pg_sequence
    WHERE seqincrement > 0 AND seqmax > %(first)s AND coalesce(pg_sequence_last_value(seqrelid), seqstart) < %(first)s
"""


class _Version(NamedTuple):
    """A small table's data in two forms: ``content`` to restore it, and ``rows`` to check whether it has changed."""

    content: bytes
    rows: list[str]


_EMPTY: Final = _Version(b"", [])


class PostgresStore(SqlStore):
    """One database. ``save`` and ``restore`` need a superuser's privileges."""

    def __init__(self, url: str) -> None:
        super().__init__()
        self._url = url
        self._connection: psycopg.AsyncConnection[tuple[Any, ...]] | None = None
        self._others: dict[str, PostgresStore] = {}
        self._listener = Listener(url)
        self._unreadable: Mapping[str, str] = {}
        self._catalog_version = ""
        self._listed: Sequence[Relation] = ()
        self._schema: Schema | None = None
        self._known: dict[str, _Version] = {}
        """For each small table, the version that was last saved or restored."""
        self._large = LargeTables()
        self._measured: set[tuple[int, str]] = set()
        """The OID and the layout of each table that ``take_baselines`` has found small or large."""
        self._reordered: set[str] = set()
        self._first_saved: Contents | None = None

    async def other_databases(self) -> Mapping[str, SqlStore]:
        async with self._cursor("read") as cursor:
            names = [name for (name,) in await _rows(cursor, catalog.OTHER_DATABASES)]
        for name in names - self._others.keys():
            self._others[name] = PostgresStore(make_conninfo(self._url, dbname=name))
        return {name: self._others[name] for name in names}

    async def catalog(self) -> Catalog:
        async with self._cursor("read") as cursor:
            self._listener.learn_notifiers(await _rows(cursor, catalog.NOTIFIERS))
            self._unreadable = dict(await _rows(cursor, catalog.UNREADABLE))
            objects = await _rows(cursor, catalog.INDIRECT)
            return Catalog(
                indirect_readers=frozenset(name for name, reads, _ in objects if reads),
                indirect_writers=frozenset(name for name, _, writes in objects if writes),
                foreign_keys=tuple(
                    ForeignKey(child, parent, cascades, frozenset(followed))
                    for child, parent, cascades, followed in await _rows(cursor, catalog.FOREIGN_KEYS)
                ),
                columns=frozenset(column for (column,) in await _rows(cursor, catalog.COLUMNS)),
                unique=frozenset(await _rows(cursor, catalog.UNIQUE)),
            )

    async def schema(self) -> Schema:
        async with self._cursor("read") as cursor:
            await self._tables(cursor)
            if self._schema is None:
                self._schema = {name: SchemaObject(*rest) for name, *rest in await _rows(cursor, catalog.SCHEMA)}
            return self._schema

    async def execute(self, statements: Iterable[str]) -> None:
        await self._roll_back_prepared()
        async with self._transaction("restore") as cursor:
            for statement in statements:
                await cursor.execute(statement.encode())

    async def advance_sequences(self) -> None:
        async with self._cursor("save") as cursor:
            await cursor.execute(_ADVANCE_SEQUENCES, {"first": FIRST_NEW_ID})

    async def clear_decision_log(self) -> None:
        async with self._cursor("restore") as cursor:
            await cursor.execute(f"SELECT schemaname, tablename FROM pg_tables WHERE tablename IN {DECISION_LOG}")
            for schema, name in await cursor.fetchall():
                await cursor.execute(SQL("DELETE FROM {}").format(Identifier(schema, name)))

    def observe(self, request: Request) -> None:
        if isinstance(request, SqlRequest):
            self._listener.observe(request)
            if _ALTER_SYSTEM.search(request.statement):
                self._gaps["ALTER SYSTEM"] = "The runs after ALTER SYSTEM, which the search cannot undo."
            written = [name for names in request.names.values() for name in names] if request.write else []
            for name in self._unreadable.keys() & written:
                subject = self._unreadable[name]
                self._gaps[subject] = f"The writes to {subject}, which the search cannot compare."
        for other in self._others.values():
            other.observe(request)

    def take_messages(self) -> list[DataEntry]:
        return [message for store in (self, *self._others.values()) for message in store._listener.take()]

    @property
    def gaps(self) -> Mapping[str, str]:
        return ChainMap(self._gaps, self._listener.gaps, *(dict(other.gaps) for other in self._others.values()))

    @property
    def reordered_tables(self) -> Collection[str]:
        others = [f"{name}.{table}" for name, other in self._others.items() for table in other.reordered_tables]
        return [*self._reordered, *others]

    # ---- Saving and reading

    async def save(self) -> Contents:
        contents = {}
        async with self._transaction("save") as cursor:
            small, large = await self._catch_up(cursor)
            for table, rows in (await tables.read(cursor, small)).items():
                name = table.resource
                if rows and rows != self._known.get(name, _EMPTY).rows:
                    self._known[name] = _Version(await tables.dump(cursor, table), rows)
                if rows or not table.is_ordinary:
                    contents[name] = self._known[name].content if rows else b""
        for table, tracked in large.items():
            contents |= tracked.save(table.resource)
        if self._first_saved is None:
            self._first_saved = contents
        return contents

    async def read(self) -> Sequence[DataEntry]:
        async with self._transaction("read") as cursor:
            small, large = await self._catch_up(cursor)
            entries = []
            for table, rows in (await tables.read(cursor, small)).items():
                resource, primary_key = table.resource, table.primary_key
                entries += [tables.entry(resource, primary_key, row) for row in sorted(rows)]
            return joined([entries, *[await _entries(cursor, table, tracked) for table, tracked in large.items()]])

    async def _tables(self, cursor: Cursor) -> Sequence[Relation]:
        [(version,)] = await _rows(cursor, catalog.VERSION)
        if version != self._catalog_version:
            listed = [Relation(*row) for row in await _rows(cursor, catalog.TABLES)]
            self._listed = [each._replace(columns=tuple(Attribute(*one) for one in each.columns)) for each in listed]
            self._catalog_version, self._schema = version, None
        return self._listed

    async def take_baselines(self) -> None:
        async with self._cursor("save") as cursor:
            await self._listener.request_copies(cursor)
            new = [table for table in await self._tables(cursor) if (table.oid, table.layout) not in self._measured]
        for table in new:
            with suppress(StoreBusyError):  # The table is then read whole until the next attempt.
                async with self._cursor("save") as cursor, cursor.connection.transaction():
                    self._large.current.pop(table.resource, None)
                    if await change_log.is_large(cursor, table):
                        await change_log.install(cursor, table)
                        tracked = LargeTable.of_scan(await change_log.scan(cursor, table), table.layout)
                        tracked.version = await self._log_version(cursor, table)
                        self._large.add(table.resource, tracked)
                self._measured.add((table.oid, table.layout))

    async def _log_version(self, cursor: Cursor, table: Relation) -> str | None:
        return next(each.log_version for each in await self._tables(cursor) if each.oid == table.oid)

    async def _catch_up(self, cursor: Cursor) -> tuple[list[Relation], dict[Relation, LargeTable]]:
        """Return the small tables and the large ones, after noting the changes of the large ones."""
        small, large = [], {}
        for table in await self._tables(cursor):
            tracked = self._large.current.get(table.resource)
            if tracked and tracked.baseline.layout == table.layout:
                large[table] = tracked
            else:
                small.append(table)
                if tracked:
                    tracked.version = None
        has_log = any(table.log_version and not table.is_view for table in self._listed)
        written = await change_log.take_keys(cursor) if has_log else {}
        for table, tracked in large.items():
            if tracked.version is None or tracked.version != table.log_version:
                tracked.note_all(await change_log.scan(cursor, table))
                tracked.version = table.log_version
            elif table.oid in written:
                tracked.note(written[table.oid], await change_log.fetch(cursor, table, written[table.oid]))
        return small, large

    # ---- Restoring

    async def _roll_back_prepared(self) -> None:
        """End the prepared transactions. They outlive their process, and their locks would block the next runs."""
        async with self._cursor("restore") as cursor:
            for (name,) in await _rows(cursor, "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"):
                # The application's own recovery may have ended the transaction, or may be ending it.
                with suppress(psycopg.errors.UndefinedObject, psycopg.errors.ObjectNotInPrerequisiteState):
                    await cursor.execute(SQL("ROLLBACK PREPARED {}").format(name))

    async def restore(self, contents: Contents) -> None:
        await self._roll_back_prepared()
        contents = self._with_first_views(contents)
        await self._load_baselines(contents)
        async with self._transaction("restore") as cursor:
            small, large = await self._catch_up(cursor)
            await self._restore_small(cursor, [each for each in small if self._is_restored(each)], contents)
            for table, tracked in large.items():
                writes = tracked.writes_for(contents[table.resource]) if self._is_restored(table) else {}
                if writes:
                    self._reordered.add(table.resource)
                    async with tables.writable(cursor, table):
                        await change_log.delete(cursor, table, writes)
                        await change_log.insert(cursor, table, (row for rows in writes.values() for row in rows))
                        await change_log.add_keys(cursor, table, writes)

    def _is_restored(self, table: Relation) -> bool:
        return table.resource not in self.spared_tables

    def _with_first_views(self, contents: Contents) -> Contents:
        """Add the views and the large objects of the first ``save``, which an older recording lacks."""
        special = {table.resource for table in self._listed if not table.is_ordinary} - contents.keys()
        first = self._first_saved or {}
        return {**contents, **{name: first[name] for name in first if name.removesuffix(BASELINE) in special}}

    async def _load_baselines(self, contents: Contents) -> None:
        """Make exactly those tables large that are large in ``contents``, with the same baselines."""
        async with self._cursor("restore") as cursor:
            restored = list(filter(self._is_restored, await self._tables(cursor)))
        for table in restored:
            name = table.resource
            tracked, baseline = self._large.current.get(name), self._large.needs_loading(name, contents)
            if name + BASELINE not in contents:
                self._large.current.pop(name, None)
            elif baseline_of(contents[name + BASELINE]).layout != table.layout:
                raise StoreError(f"cannot restore the data in PostgreSQL: the columns of {name} have changed")
            elif baseline:
                async with self._transaction("restore") as cursor:
                    self._large.current.pop(name, None)
                    async with tables.writable(cursor, table._replace(has_replica_hooks=True)):
                        await tables.clear(cursor, table)
                        await change_log.insert(cursor, table, (row for _, row in baseline))
                    await change_log.install(cursor, table)
                self._large.loaded(name, baseline)
                self._reordered.add(name)
            elif tracked and table.log_version is None:  # The application has replaced the table or its triggers.
                async with self._transaction("restore") as cursor:
                    await change_log.install(cursor, table)

    async def _restore_small(self, cursor: Cursor, small: Sequence[Relation], contents: Contents) -> None:
        """Load each changed table whole, even if an UPDATE has only moved a row."""
        unknown = []
        for table, rows in (await tables.read(cursor, small)).items():
            content, known = contents.get(table.resource, b""), self._known.get(table.resource, _EMPTY)
            if table.resource in self._reordered and sorted(rows) == sorted(known.rows):
                rows = known.rows  # Another load would only shuffle the rows again.
            if _Version(content, rows) not in (known, _EMPTY):
                await tables.load(cursor, table, content)
                if table.resource not in self._reordered and await tables.is_out_of_order(cursor, table, content):
                    self._reordered.add(table.resource)
                if content and content != known.content:
                    unknown.append(table.oid)
        if unknown:
            loaded = [table for table in await self._tables(cursor) if table.oid in unknown]
            for table, rows in (await tables.read(cursor, loaded)).items():
                self._known[table.resource] = _Version(contents[table.resource], rows)

    # ---- The connection

    async def close(self) -> None:
        self._listener.close()
        for other in self._others.values():
            await other.close()
        if self._connection:
            await self._connection.close()

    @asynccontextmanager
    async def _transaction(self, verb: str) -> AsyncIterator[Cursor]:
        async with self._cursor(verb) as cursor, cursor.connection.transaction():
            if verb == "restore":
                # The role "replica" turns off triggers and foreign key checks, so tables can be restored in any order.
                await cursor.execute("SET LOCAL session_replication_role = replica")
            else:
                await cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            yield cursor

    @asynccontextmanager
    async def _cursor(self, verb: str) -> AsyncIterator[Cursor]:
        try:
            if self._connection is None or self._connection.closed:
                # Clear ``hostaddr``. Otherwise PGHOSTADDR would take precedence over the URL, and ``restore`` would
                # delete another server's rows.
                self._connection = await psycopg.AsyncConnection.connect(self._url, autocommit=True, hostaddr="")
                await self._connection.execute(_SESSION)
            async with self._connection.cursor() as cursor:
                yield cursor
        except (psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected) as error:
            raise StoreBusyError(f"cannot {verb} the data in PostgreSQL: the application holds a lock") from error
        except psycopg.errors.UniqueViolation as error:
            raise StoreBusyError(f"cannot {verb} the data in PostgreSQL: the application is writing") from error
        except psycopg.Error as error:
            raise StoreError(f"cannot {verb} the data in PostgreSQL: {error}") from error


async def _rows(cursor: Cursor, query: str) -> list[Any]:
    await cursor.execute(query.encode())
    return await cursor.fetchall()


async def _entries(cursor: Cursor, table: Relation, tracked: LargeTable) -> Sequence[DataEntry]:
    as_json = await change_log.as_json(cursor, table, tracked.rows_to_parse())
    return tracked.entries(lambda row: [tables.entry(table.resource, table.primary_key, as_json[row])])
