"""A row with a version column, through a driver or SQLAlchemy Core."""

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from threading import get_ident
from typing import Any, TypeAlias

from quorate.errors import UsageError
from quorate.optimistic.core import Apply, Resource, Steps, Versioned
from quorate.optimistic.drivers import Driver, driver_of, run_in_greenlet
from quorate.optimistic.errors import ConflictError, MissingValueError
from quorate.optimistic.transactions import ended_early, version_text
from quorate.runtime.sql_drivers import kind_of

Columns: TypeAlias = dict[str, Any]

_BEGAN = "cast(date_part('epoch', transaction_timestamp()) * 1000000 as bigint)"
"""Identifies a transaction on a connection to PostgreSQL."""

_threads: dict[int, int] = {}
"""The thread that is using each connection, by the connection's ``id``."""


class Row(Resource[Columns]):
    """A row in PostgreSQL, MySQL, MariaDB or SQLite. The value is a dict, and ``change`` returns the columns to set.

    Args:
        connection: A connection of psycopg, psycopg2, asyncpg, PyMySQL, aiomysql, sqlite3 or SQLAlchemy, or an engine.
            Threads and tasks may share only an engine. sqlite3's ``autocommit=False`` is always in a transaction, so
            it cannot be used.
        table: The table's name, or ``schema.table``.
        key: The columns and values that identify the row.
        version_column: An integer column, which every writer must increase.
    """

    def __init__(
        self, connection: Any, table: str, key: Mapping[str, object], *, version_column: str = "version"
    ) -> None:
        if not key or not hasattr(key, "keys"):
            raise UsageError(f"the key for {table} is {key!r}, expected columns with values, such as {{'id': 7}}")
        self._table, self._key, self._version_column = table, dict(key), version_column
        self._in_greenlet = hasattr(connection, "sync_engine")
        if self._in_greenlet:
            connection = getattr(connection, "sync_connection", connection.sync_engine)
        self._connection = connection
        self._is_engine = hasattr(connection, "raw_connection")
        kind = "" if self._is_engine else kind_of(connection)
        self.is_async = self._in_greenlet or kind.startswith(("aiomysql.", "asyncpg.", "psycopg.Async"))

    def __str__(self) -> str:
        return f"the row {self._key} of {self._table}"

    def read(self) -> Steps[Versioned[Columns]]:
        with self._connect() as connection:
            driver = driver_of(connection)
            return (yield from driver.reading(self._select(driver)))

    def attempt(self, apply: Apply[Columns]) -> Steps[Versioned[Columns]]:
        with self._connect() as connection:
            driver = driver_of(connection)
            return (yield from driver.writing(self, self._update(driver, apply)))

    async def run_async(self, steps: Steps[Versioned[Columns]]) -> Versioned[Columns]:
        return await (run_in_greenlet(steps) if self._in_greenlet else super().run_async(steps))

    def _connect(self) -> AbstractContextManager[Any]:
        return self._connection.connect() if self._is_engine else _in_one_thread(self._connection)

    def _select(self, driver: Driver, columns: str = "*") -> Steps[Versioned[Columns]]:
        where = _equations(driver, self._key, " and ")
        sql = f"select {columns} from {self._quoted_table(driver)} where {where} limit 2"
        found = yield from driver.execute(sql, list(self._key.values()))
        if not found.rows:
            raise MissingValueError(f"{self} does not exist")
        self._refuse_several(found.matched)
        row = found.rows[0]
        if self._version_column not in row:
            raise UsageError(
                f"{self._table} has no column {self._version_column}; pass version_column, or run: "
                f"alter table {self._table} add {self._version_column} bigint not null default 1"
            )
        version = row[self._version_column]
        if not isinstance(version, int | None):
            raise UsageError(f"the version of {self} is of type {type(version).__name__}, expected an integer")
        return Versioned(row, version_text(self, version))

    def _update(self, driver: Driver, apply: Apply[Columns]) -> Steps[Versioned[Columns]]:
        if driver.dialect == "postgresql":
            # The write itself compares the transaction, which saves the two round trips of ``unbroken``.
            row, version = yield from self._select(driver, f"*, {_BEGAN} as quorate_began")
            began = row.pop("quorate_began")
            changes = yield from _applied(apply, row, version)
        else:
            row, version = yield from self._select(driver)
            began = None
            changes = yield from driver.unbroken(self, _applied(apply, row, version))
        if not isinstance(changes, Mapping):
            raise UsageError(f"change returned {type(changes).__name__} for {self}, expected a dict of columns to set")
        # The whole row may come back, and PostgreSQL refuses to set an identity column even to its own value.
        columns = {name: value for name, value in changes.items() if (name, value) not in self._key.items()}
        columns[self._version_column] = new_version = row[self._version_column] + 1
        condition = {**self._key, self._version_column: row[self._version_column]}
        assignments, where = _equations(driver, columns, ", "), _equations(driver, condition, " and ")
        sql = f"update {self._quoted_table(driver)} set {assignments} where {where}"
        parameters = [*columns.values(), *condition.values()]
        if began is not None:
            sql += f" and {_BEGAN} = %s"
            parameters.append(began)
        written = yield from driver.execute(sql, parameters)
        if not written.matched:
            if began is not None and (yield from driver.execute(f"select 1 where {_BEGAN} <> %s", [began])).matched:
                raise ended_early(self)
            raise ConflictError(f"{self} no longer has the version {version}")
        self._refuse_several(written.matched)
        return Versioned(row | columns, str(new_version))

    def _quoted_table(self, driver: Driver) -> str:
        return ".".join(map(driver.quoted, self._table.split(".")))

    def _refuse_several(self, rows: int) -> None:
        if rows > 1:
            raise UsageError(f"{self._key} matches several rows of {self._table}, expected a unique key")


def _applied(apply: Apply[Columns], row: Columns, version: str) -> Steps[object]:
    return (yield apply(Versioned(dict(row), version)))


def _equations(driver: Driver, columns: Columns, separator: str) -> str:
    return separator.join([f"{driver.quoted(name)} = %s" for name in columns])


@contextmanager
def _in_one_thread(connection: object) -> Iterator[Any]:
    """Refuse a second thread, whose rollback would discard the write of the first. psycopg itself allows one."""
    key, thread = id(connection), get_ident()
    is_nested = _threads.get(key) == thread
    if _threads.setdefault(key, thread) != thread:
        raise UsageError("another thread is using the connection, expected a connection for each thread, or an engine")
    try:
        yield connection
    finally:
        if not is_nested:
            del _threads[key]
