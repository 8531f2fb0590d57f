"""The rows of all tables in a MySQL or MariaDB server.

Unlike PostgreSQL, these servers cannot switch triggers off for a session. So a restore locks the tables that it
rewrites, drops their triggers, and creates them again.
"""

import asyncio
import json
import re
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import unquote, urlsplit

from quorate.common.extras import importing
from quorate.explore.common import payloads
from quorate.explore.common.data import FIRST_NEW_ID, DataEntry, EntryKind
from quorate.explore.common.footprints import Catalog, ForeignKey
from quorate.explore.services.store import DECISION_LOG, Contents, SqlStore, StoreBusyError, StoreError

with importing("mysql", "Searching an application on MySQL or MariaDB"):
    import pymysql
    from pymysql.constants import ER
    from pymysql.converters import escape_string

_Result = TypeVar("_Result")

_SESSION: Final = """
    SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', time_zone = '+00:00', foreign_key_checks = 0,
        sql_safe_updates = 0, lock_wait_timeout = 2, innodb_lock_wait_timeout = 2, wait_timeout = 86400
"""
_DETACHED: Final = "SELECT 1 FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id = 0"
"""Lists the transactions that have no connection."""
_DETACHED_INTERVAL: Final = 0.15
"""The seconds between two readings of ``_DETACHED``. InnoDB repeats its last result if it is read within 0.1 s."""
_DETACHED_WAIT: Final = 5.0
"""The seconds for which a prepared transaction may still belong to a connection whose client has ended."""
_PURGE: Final = re.compile(
    r"Trx id counter (?P<next>\d+)\nPurge done for trx's n:o < (?P<done>\d+) .*state: (?P<state>.*)"
)
_PURGE_INTERVAL: Final = 0.005
_PURGE_WAIT: Final = 5.0
"""The seconds after which only an open snapshot can still delay the purge. It usually takes less than 0.1 s."""
_INNODB: Final = (
    "SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema {} AND engine = 'InnoDB'"
)
_OWN_SCHEMAS: Final = "NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')"
_SCHEMA_CHANGES: Final = """
    SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_create_table', 'Com_alter_table', 'Com_rename_table',
        'Com_drop_table', 'Com_drop_db')
"""
"""Counts the statements that have changed a table's definition. That is much faster than reading the definitions."""
_TABLES: Final = f"""
    SELECT table_schema, table_name, table_type FROM information_schema.tables
    WHERE table_schema {{}} AND table_name NOT IN {DECISION_LOG}
"""
"""Lists the application's tables."""
_COLUMNS: Final = """
    SELECT table_schema, table_name, column_name, data_type, column_key = 'PRI',
        coalesce(generation_expression, '') <> '', extra LIKE '%auto_increment%'
    FROM information_schema.columns WHERE table_schema {} ORDER BY ordinal_position
"""
_TRIGGERS: Final = """
    SELECT trigger_name FROM information_schema.triggers
    WHERE event_object_schema = '{}' AND event_object_table = '{}' AND event_manipulation <> 'UPDATE'
    ORDER BY action_order
"""
_READERS: Final = """
    SELECT table_name FROM information_schema.views WHERE table_schema {0}
    UNION ALL SELECT routine_name FROM information_schema.routines WHERE routine_schema {0}
"""
_WRITERS: Final = """
    SELECT table_name FROM information_schema.views WHERE table_schema {0}
    UNION ALL SELECT event_object_table FROM information_schema.triggers WHERE event_object_schema {0}
"""
_FOREIGN_KEYS: Final = """
    SELECT rules.table_name, rules.referenced_table_name, delete_rule NOT IN ('RESTRICT', 'NO ACTION'),
        IF(update_rule IN ('RESTRICT', 'NO ACTION'), NULL, lower(referenced_column_name))
    FROM information_schema.referential_constraints AS rules
        JOIN information_schema.key_column_usage USING (constraint_schema, constraint_name)
    WHERE constraint_schema {} AND referenced_column_name IS NOT NULL
"""
"""Lists each column of each foreign key."""
_UNIQUE: Final = """
    SELECT table_name, column_name FROM information_schema.columns WHERE table_schema {} AND column_key = 'UNI'
"""
_NONTRANSACTIONAL: Final = """
    SELECT table_name FROM information_schema.tables
    WHERE table_schema {} AND engine IN ('MyISAM', 'MRG_MyISAM', 'Aria', 'MEMORY', 'CSV')
"""
_BINARY_TYPES: Final = ("binary", "blob", "bit", "vector", "geometry", "point", "linestring", "polygon", "collection")
"""The endings of the types whose values are not text."""
_STATEMENT_BYTES: Final = 1 << 20
_UUID_BYTES: Final = 16


def _quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


class _Column(NamedTuple):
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
        value = _quoted(self.name) + (" + 0e0" if self.type == "float" else "")
        encoded = f"CAST({value} AS BINARY)" if self.is_binary else f"CONVERT({value} USING utf8mb4)"
        return f"IFNULL(HEX({encoded}), '-')"

    def decode(self, value: bytes) -> object:
        if self.type == "bit":
            return int.from_bytes(value)
        is_uuid = self.type.endswith("binary") and len(value) == _UUID_BYTES
        return value.hex() if is_uuid else value

    def literal(self, saved: str | None) -> str:
        if saved is None:
            return "NULL"
        return f"X'{saved.encode(errors='surrogateescape').hex()}'" if self.is_binary else f"'{escape_string(saved)}'"


class _Table(NamedTuple):
    schema: str
    name: str
    resource: str
    type: str
    columns: tuple[_Column, ...]

    @property
    def identifier(self) -> str:
        return f"{_quoted(self.schema)}.{_quoted(self.name)}"

    @property
    def imitates_sequence(self) -> bool:
        """Whether this is the table that Hibernate uses in place of a sequence, which MySQL lacks."""
        return [column.name for column in self.columns] == ["next_val"]

    @property
    def has_data(self) -> bool:
        return self.type in ("BASE TABLE", "SYSTEM VERSIONED") and not self.imitates_sequence


def _values(row: str) -> list[bytes | None]:
    return [None if value == "-" else bytes.fromhex(value) for value in row.split(",")]


@lru_cache(maxsize=1 << 16)
def _entry(table: _Table, row: str) -> DataEntry:
    """Parse a row. The result is cached, because most rows are the same in every run."""
    fields = {}
    for column, value in zip(table.columns, _values(row), strict=True):
        fields.update(payloads.fields(column.name, None if value is None else column.decode(value)))
    primary_key = tuple(column.name for column in table.columns if column.is_key)
    return DataEntry(EntryKind.ROW, table.resource, fields, primary_key)


@lru_cache(maxsize=1 << 10)
def _dump(table: _Table, rows: tuple[str, ...]) -> bytes:
    """Return a table's content as JSON. The column names are included, so it still loads after a column is added."""
    texts = [
        [None if value is None else value.decode(errors="surrogateescape") for value in _values(row)] for row in rows
    ]
    return json.dumps([[column.name for column in table.columns], *texts]).encode() if rows else b""


def _inserts(table: _Table, content: bytes) -> Iterator[str]:
    """Yield the statements that load a result of ``_dump``."""
    names, *rows = json.loads(content) if content else [[]]
    columns = {names.index(each.name): each for each in table.columns if each.name in names and not each.is_generated}
    start = f"INSERT INTO {table.identifier} ({', '.join(_quoted(each.name) for each in columns.values())}) VALUES "
    values = ""
    for row in rows:
        values += f"({', '.join(column.literal(row[index]) for index, column in columns.items())}),"
        if len(values) > _STATEMENT_BYTES or row is rows[-1]:
            yield start + values.removesuffix(",")
            values = ""


@lru_cache
def _select_all(tables: tuple[_Table, ...]) -> str:
    return " UNION ALL ".join(
        f"SELECT {index}, CONCAT_WS(',', {', '.join(one.expression for one in table.columns)}) FROM {table.identifier}"
        for index, table in enumerate(tables)
    )


class MySqlStore(SqlStore):
    """The tables in all databases of a server. With ``only_named``, only the database in the URL is used.

    ``restore`` needs an administrator's privileges.
    """

    def __init__(self, url: str, *, only_named: bool = False) -> None:
        super().__init__()
        self._url = urlsplit(url)
        self._database = unquote(self._url.path[1:])
        self._schemas = f"= '{escape_string(self._database)}'" if only_named else _OWN_SCHEMAS
        self._connection: pymysql.Connection[Any] | None = None
        self._lock = threading.Lock()
        """Protects the connection, which the thread of a cancelled call may still be using."""
        self._schema_changes: object = None
        self._known_tables: list[_Table] = []
        self._innodb_tables: set[tuple[str, ...]] = set()

    async def catalog(self) -> Catalog:
        return await self._run("read", self._catalog)

    async def advance_sequences(self) -> None:
        await self._run("restore", self._advance_sequences)

    async def clear_decision_log(self) -> None:
        def clear() -> None:
            tables = (
                f"SELECT table_schema, table_name FROM information_schema.tables WHERE table_name IN {DECISION_LOG}"
            )
            for schema, name in self._execute(tables):
                self._execute(f"DELETE FROM {_quoted(schema)}.{_quoted(name)}")

        await self._run("restore", clear)

    async def save(self) -> Contents:
        tables = await self._run("save", self._rows)
        return {table.resource: _dump(table, rows) for table, rows in tables.items() if rows}

    async def restore(self, contents: Contents) -> None:
        await self._run("restore", partial(self._restore, contents))

    async def read(self) -> list[DataEntry]:
        tables = await self._run("read", self._rows)
        return [_entry(table, row) for table, rows in tables.items() for row in rows]

    async def close(self) -> None:
        await self._run("close", self._disconnect)

    async def _run(self, verb: str, work: Callable[[], _Result]) -> _Result:
        def locked() -> _Result:
            with self._lock:
                return work()

        try:
            return await asyncio.to_thread(locked)
        except pymysql.Error as error:
            if error.args[0] in (ER.LOCK_WAIT_TIMEOUT, ER.LOCK_DEADLOCK):
                raise StoreBusyError(f"cannot {verb} the data in MySQL: the application holds a lock") from error
            if error.args[0] == ER.DUP_ENTRY:
                raise StoreBusyError(f"cannot {verb} the data in MySQL: the application is writing") from error
            raise StoreError(f"cannot {verb} the data in MySQL: {error.args[-1]}") from error

    # ---- In the thread

    def _execute(self, statement: str) -> Sequence[tuple[Any, ...]]:
        if self._connection is None:
            url = self._url
            self._connection = pymysql.connect(
                host=url.hostname,
                port=url.port or 3306,
                user=unquote(url.username or ""),
                password=unquote(url.password or "").encode(),
                ssl_disabled=True,
                autocommit=True,
                init_command=_SESSION,
            )
            self._execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
        with self._connection.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def _disconnect(self) -> None:
        connection, self._connection, self._schema_changes = self._connection, None, None
        if connection is not None:
            connection.close()

    def _list(self, query: str) -> Sequence[tuple[Any, ...]]:
        return self._execute(query.format(self._schemas))

    def _catalog(self) -> Catalog:
        return Catalog(
            indirect_readers=frozenset(name for (name,) in self._list(_READERS)),
            indirect_writers=frozenset(name for (name,) in self._list(_WRITERS)),
            foreign_keys=tuple(
                ForeignKey(child, parent, bool(cascades), frozenset([followed] if followed else ()))
                for child, parent, cascades, followed in self._list(_FOREIGN_KEYS)
            ),
            nontransactional=frozenset(name for (name,) in self._list(_NONTRANSACTIONAL)),
            columns=frozenset(" ".join(row[1:4]) for row in self._list(_COLUMNS)),
            unique=frozenset((table, name) for table, name in self._list(_UNIQUE)),
        )

    def _tables(self) -> list[_Table]:
        changes = self._execute(_SCHEMA_CHANGES)
        if changes != self._schema_changes:
            columns: dict[tuple[str, str], list[_Column]] = {}
            for schema, name, *column in self._list(_COLUMNS):
                columns.setdefault((schema, name), []).append(_Column(*column))
            self._known_tables = [
                _Table(
                    schema,
                    name,
                    name if schema == self._database else f"{schema}.{name}",
                    kind,
                    (*columns[schema, name],),
                )
                for schema, name, kind in sorted(self._list(_TABLES))
                if (schema, name) in columns
            ]
            self._innodb_tables = set(self._list(_INNODB))
            self._schema_changes = changes
        return self._known_tables

    def _rows(self) -> Mapping[_Table, tuple[str, ...]]:
        """Return the rows of each table. One statement reads them all, so they are from one moment."""
        tables = tuple(table for table in self._tables() if table.has_data)
        rows: list[list[str]] = [[] for _ in tables]
        for index, row in self._execute(_select_all(tables)) if tables else ():
            if row is None:
                raise StoreError(f"cannot read {tables[index].resource}: a row is too large for max_allowed_packet")
            rows[index].append(row)
        return {table: tuple(sorted(found)) for table, found in zip(tables, rows, strict=True)}

    def _advance_sequences(self) -> None:
        for number, table in enumerate(self._tables()):
            first = FIRST_NEW_ID + number % 1000 * 100_000
            has_wide_counter = any(each.is_auto_increment and each.type in ("int", "bigint") for each in table.columns)
            if table.type == "SEQUENCE":
                self._execute(f"SELECT SETVAL({table.identifier}, {first})")
            elif table.imitates_sequence:
                self._execute(f"UPDATE {table.identifier} SET next_val = GREATEST(next_val, {first})")
            elif table.has_data and has_wide_counter:
                self._execute(f"ALTER TABLE {table.identifier} AUTO_INCREMENT = {first}")

    def _roll_back_prepared(self) -> None:
        """End the prepared transactions. They outlive their process, and their locks would block the next runs."""
        # MariaDB refuses the rollback while the connection exists, and never frees the locks if it is closing.
        deadline = time.monotonic() + _DETACHED_WAIT
        while (prepared := self._execute("XA RECOVER")) and time.monotonic() < deadline:
            time.sleep(_DETACHED_INTERVAL)
            if len(self._execute(_DETACHED)) >= len(prepared):
                break
        for format_id, length, _, data in prepared:
            xid = data.encode() if isinstance(data, str) else data
            # The rollback fails if the transaction has already ended, or still belongs to a running process.
            with suppress(pymysql.OperationalError):
                self._execute(f"XA ROLLBACK X'{xid[:length].hex()}', X'{xid[length:].hex()}', {format_id}")

    def _restore(self, contents: Contents) -> None:
        self._roll_back_prepared()
        present = self._rows()
        changed = [
            table
            for table, rows in present.items()
            if _dump(table, rows) != contents.get(table.resource, b"") and table.resource not in self.spared_tables
        ]
        if not changed:
            return
        with ExitStack() as undo:
            self._execute("SET autocommit = 0")  # Avoid BEGIN, which would release the locks on the tables.
            undo.callback(self._execute, "SET autocommit = 1")
            self._drop_triggers(changed, undo)
            undo.callback(self._execute, "ROLLBACK")
            for table in changed:
                self._execute(f"DELETE FROM {table.identifier}")
                for statement in _inserts(table, contents.get(table.resource, b"")):
                    self._execute(statement)
            commit_number = int(self._purge_status()["next"])
            self._execute("COMMIT")
        if any(present[table] and (table.schema, table.name) in self._innodb_tables for table in changed):
            self._wait_for_purge(commit_number)

    def _purge_status(self) -> re.Match[str]:
        status = _PURGE.search(self._execute("SHOW ENGINE INNODB STATUS")[0][2])
        if status is None:
            raise StoreError("cannot restore the data in MySQL: SHOW ENGINE INNODB STATUS does not show the purge")
        return status

    def _wait_for_purge(self, commit_number: int) -> None:
        """Wait until InnoDB has removed the deleted records from its indexes.

        Until then, a query locks such a record instead of the gap, which hides the deadlocks of gap locks.
        """
        deadline = time.monotonic() + _PURGE_WAIT
        while time.monotonic() < deadline:
            status = self._purge_status()
            if int(status["done"]) > commit_number and "idle" in status["state"]:
                return
            time.sleep(_PURGE_INTERVAL)
        raise StoreBusyError("cannot restore the data in MySQL: the application keeps a transaction open")

    def _drop_triggers(self, tables: Collection[_Table], undo: ExitStack) -> None:
        triggers = [
            (_quoted(table.schema), _quoted(name))
            for table in tables
            for (name,) in self._execute(_TRIGGERS.format(escape_string(table.schema), escape_string(table.name)))
        ]
        definitions = [self._execute(f"SHOW CREATE TRIGGER {schema}.{name}")[0] for schema, name in triggers]
        if triggers:
            self._execute("LOCK TABLES " + ", ".join(f"{table.identifier} WRITE" for table in tables))
            undo.callback(self._execute, "UNLOCK TABLES")
        # Triggers fire in the order of their creation, and ``undo`` works backwards.
        for (schema, name), (_, mode, statement, *_) in reversed([*zip(triggers, definitions, strict=True)]):
            self._execute(f"DROP TRIGGER {schema}.{name}")
            undo.callback(self._create_trigger, schema, mode, statement)

    def _create_trigger(self, schema: str, mode: str, statement: str) -> None:
        for step in (f"USE {schema}", f"SET sql_mode = '{mode}'", statement, _SESSION):
            self._execute(step)
