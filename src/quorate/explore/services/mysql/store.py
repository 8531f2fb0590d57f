"""The tables and the definitions in a MySQL or MariaDB server.

Unlike PostgreSQL, these servers cannot switch triggers off for a session. So a restore locks the tables that it
rewrites, drops their triggers, and creates them again.

A restore then waits until InnoDB has purged the deleted rows, because their records would take the place of gap locks.
"""

import asyncio
import json
import re
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import chain
from typing import Final, TypeVar
from urllib.parse import unquote, urlsplit

from quorate.common.extras import importing
from quorate.explore.common.data import FIRST_NEW_ID, DataEntry, joined
from quorate.explore.common.footprints import Catalog
from quorate.explore.services.large_table import BASELINE, LargeTable, LargeTables, baseline_of
from quorate.explore.services.schema import Schema
from quorate.explore.services.store import DECISION_LOG, Contents, SqlStore, StoreBusyError, StoreError
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.request import Request

with importing("mysql", "Searching an application on MySQL or MariaDB"):
    import pymysql
    from pymysql.constants import ER

from quorate.explore.services.mysql import tables
from quorate.explore.services.mysql.catalog import Definitions
from quorate.explore.services.mysql.change_log import ChangeLog, is_large
from quorate.explore.services.mysql.connection import SESSION, Connection
from quorate.explore.services.mysql.tables import MySqlTable, quoted

_Result = TypeVar("_Result")

_DETACHED: Final = "SELECT 1 FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id = 0"
"""Lists the transactions that have no connection."""
_IN_MEMORY: Final = (
    "SELECT table_name FROM information_schema.TABLES WHERE engine = 'MEMORY' AND table_type = 'BASE TABLE'"
)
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


class MySqlStore(SqlStore):
    """The tables in all databases of a server. With ``only_named``, only the database in the URL is read.

    Otherwise, the store needs an administrator's privileges.
    """

    def __init__(self, url: str, *, only_named: bool = False) -> None:
        super().__init__()
        self._connection = Connection(url, is_admin=not only_named)
        self._execute = self._connection.execute
        self._lock = threading.Lock()
        """Protects the connection, which the thread of a cancelled call may still be using."""
        self._definitions = Definitions(self._connection, unquote(urlsplit(url).path[1:]), only_named=only_named)
        self._large = LargeTables()
        self._measured: set[MySqlTable] = set()
        """The tables that ``take_baselines`` has found small or large."""
        self._variables: Mapping[str, str] = {}
        """The global variables at the latest ``keep_schema``."""
        self._assigned: set[str] = set()
        """The words of the statements that have set a global variable since the latest ``read_schema``."""

    def observe(self, request: Request) -> None:
        for statement in request.statements if isinstance(request, SqlRequest) else ():
            words = {name.lower() for name in statement.names} if statement.command == "SET" else set()
            if words & {"global", "persist"}:
                self._assigned |= words

    async def keep_schema(self) -> None:
        await super().keep_schema()
        self._variables = await self._read_variables()

    async def read_schema(self) -> list[DataEntry]:
        assigned, self._assigned = self._assigned & self._variables.keys(), set()
        present = await self._read_variables() if assigned else {}
        for name in assigned:
            if present.get(name) != self._variables[name]:
                self._gaps[f"variable {name}"] = f"The runs after SET GLOBAL {name}, which the search cannot undo."
        return await super().read_schema()

    async def _read_variables(self) -> dict[str, str]:
        return dict(await self._run("read", partial(self._execute, "SHOW GLOBAL VARIABLES")))

    async def volatile_settings(self) -> object:
        variables = {name: value for name, value in (await self._read_variables()).items() if "gtid" not in name}
        return variables, await self._run("read", partial(self._execute, _IN_MEMORY))

    async def catalog(self) -> Catalog:
        return await self._run("read", lambda: self._definitions.catalog)

    async def schema(self) -> Schema:
        return await self._run("read", lambda: self._definitions.schema)

    async def execute(self, statements: Iterable[str]) -> None:
        def execute_all() -> None:
            self._roll_back_prepared()
            for statement in statements:
                self._execute(statement)

        await self._run("restore", execute_all)

    async def advance_sequences(self) -> None:
        await self._run("restore", self._advance_sequences)

    async def clear_decision_log(self) -> None:
        def clear() -> None:
            query = f"SELECT table_schema, table_name FROM information_schema.tables WHERE table_name IN {DECISION_LOG}"
            for schema, name in self._execute(query):
                self._execute(f"DELETE FROM {quoted(schema)}.{quoted(name)}")

        await self._run("restore", clear)

    async def take_baselines(self) -> None:
        await self._run("save", self._take_baselines)

    async def save(self) -> Contents:
        return await self._run("save", self._save)

    async def restore(self, contents: Contents) -> None:
        await self._run("restore", partial(self._restore, contents))

    async def read(self) -> Sequence[DataEntry]:
        return await self._run("read", self._read)

    async def close(self) -> None:
        def disconnect() -> None:
            with self._lock:
                self._definitions.forget()
                self._connection.close()

        await asyncio.to_thread(disconnect)

    async def _run(self, verb: str, work: Callable[[], _Result]) -> _Result:
        def locked() -> _Result:
            with self._lock:
                self._definitions.refresh()
                return work()

        try:
            return await asyncio.to_thread(locked)
        except pymysql.Error as error:
            if error.args[0] in (ER.LOCK_WAIT_TIMEOUT, ER.LOCK_DEADLOCK):
                raise StoreBusyError(f"cannot {verb} the data in MySQL: the application holds a lock") from error
            if error.args[0] == ER.DUP_ENTRY:
                raise StoreBusyError(f"cannot {verb} the data in MySQL: the application is writing") from error
            raise StoreError(f"cannot {verb} the data in MySQL: {error.args[-1]}") from error

    # ---- Saving and reading, in the thread

    def _save(self) -> Contents:
        small, large = self._catch_up()
        contents = {table.resource: tables.dump(table, rows) for table, rows in small.items() if rows}
        for table, tracked in large.items():
            contents |= tracked.save(table.resource)
        return contents

    def _read(self) -> Sequence[DataEntry]:
        small, large = self._catch_up()
        entries = [tables.entry(table, row) for table, rows in small.items() for row in rows]
        return joined([entries, *(tracked.entries(partial(_parse, table)) for table, tracked in large.items())])

    @property
    def _tables(self) -> list[MySqlTable]:
        return [table for table in self._definitions.tables if table.has_data]

    def _log(self, table: MySqlTable) -> ChangeLog:
        return ChangeLog(self._connection, table, self._definitions.cascade_sources(table))

    def _log_version(self, log: ChangeLog) -> object:
        """Return a value that changes if the log may have missed a write, or None if it lacks a trigger."""
        is_installed = log.triggers.keys() <= self._definitions.own_triggers
        return self._definitions.unlogged_writes if is_installed else None

    def _install_log(self, table: MySqlTable) -> ChangeLog:
        log = self._log(table)
        log.uninstall(self._definitions.own_triggers)
        log.install()
        self._definitions.refresh()
        return log

    def _take_baselines(self) -> None:
        for table in [table for table in self._tables if table not in self._measured]:
            self._large.current.pop(table.resource, None)
            if is_large(self._connection, table):
                try:
                    log = self._install_log(table)
                except pymysql.OperationalError as error:
                    if error.args[0] != ER.LOCK_WAIT_TIMEOUT:
                        raise
                    continue  # An open transaction has used the table. It is read whole until the next attempt.
                tracked = LargeTable.of_scan(log.scan(), table.layout)
                tracked.version = self._log_version(log)
                self._large.add(table.resource, tracked)
            self._measured.add(table)

    def _catch_up(self) -> tuple[Mapping[MySqlTable, tuple[str, ...]], Mapping[MySqlTable, LargeTable]]:
        """Return the rows of the small tables, and the large tables after noting their changes."""
        large = {}
        for table in self._tables:
            tracked = self._large.current.get(table.resource)
            if tracked and tracked.baseline.layout == table.layout:
                large[table] = tracked
        small = tuple(table for table in self._tables if table not in large)
        if not large:
            return self._rows(small), large
        logs = {table: self._log(table) for table in large}
        self._execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")  # All tables are then read at one moment.
        self._execute("BEGIN")
        try:
            numbers = {table: log.catch_up(large[table], self._log_version(log)) for table, log in logs.items()}
            rows = self._rows(small)
        finally:
            self._execute("COMMIT")
        for table, log in logs.items():
            log.remove(numbers[table])
        return rows, large

    def _rows(self, small: tuple[MySqlTable, ...]) -> Mapping[MySqlTable, tuple[str, ...]]:
        """Return the rows of each table. One statement reads them all, so they are from one moment."""
        rows: list[list[str]] = [[] for _ in small]
        for index, row in self._execute(tables.select_all(small)) if small else ():
            if row is None:
                raise StoreError(f"cannot read {small[index].resource}: a row is too large for max_allowed_packet")
            rows[index].append(row)
        return {table: tuple(sorted(found)) for table, found in zip(small, rows, strict=True)}

    # ---- Restoring, in the thread

    def _advance_sequences(self) -> None:
        _, large = self._catch_up()
        for number, table in enumerate(self._definitions.tables):
            first = FIRST_NEW_ID + number % 1000 * 100_000
            has_wide_counter = any(each.is_auto_increment and each.type in ("int", "bigint") for each in table.columns)
            if table.type == "SEQUENCE":
                self._execute(f"SELECT SETVAL({table.identifier}, {first})")
            elif table.imitates_sequence:
                self._execute(f"UPDATE {table.identifier} SET next_val = GREATEST(next_val, {first})")
            elif table.has_data and has_wide_counter:
                self._execute(f"ALTER TABLE {table.identifier} AUTO_INCREMENT = {first}")
        self._definitions.refresh()
        for table, tracked in large.items():  # These ALTER TABLE statements have changed no row.
            tracked.version = self._log_version(self._log(table))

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
        for table in self._tables:
            if table.resource not in self.spared_tables:
                self._load_baseline(table, contents)
        small, large = self._catch_up()
        statements: dict[MySqlTable, Iterable[str]] = {}
        for table, rows in small.items():
            content = contents.get(table.resource, b"")
            if table.resource not in self.spared_tables and tables.dump(table, rows) != content:
                statements[table] = tables.reload(table, content)
                if table.type == "SYSTEM VERSIONED":
                    subject = f"history of {table.resource}"
                    self._gaps[subject] = f"The {subject}, which the search neither compares nor restores."
        rewritten = {}
        for table, tracked in large.items():
            if table.resource not in self.spared_tables and (writes := tracked.writes_for(contents[table.resource])):
                statements[table], rewritten[tracked] = self._log(table).rewrite(writes), writes
        if statements:
            purge_number = self._write(statements)
            for tracked, writes in rewritten.items():
                tracked.note(writes, [(key, row) for key, some in writes.items() for row in some])
            if purge_number is not None:
                self._wait_for_purge(purge_number)

    def _load_baseline(self, table: MySqlTable, contents: Contents) -> None:
        """Make a table large just if it is large in ``contents``, with the same baseline."""
        name = table.resource
        if name + BASELINE not in contents:
            self._large.current.pop(name, None)
        elif baseline_of(contents[name + BASELINE]).layout != table.layout:
            raise StoreError(f"cannot restore the data in MySQL: the columns of {name} have changed")
        elif baseline := self._large.needs_loading(name, contents):
            self._large.current.pop(name, None)
            self._log(table).uninstall(self._definitions.own_triggers)
            self._definitions.refresh()
            rows = (json.loads(row) for _, row in baseline)
            self._write({table: chain(tables.reload(table, b""), tables.inserts(table, rows))})
            self._install_log(table)
            self._large.loaded(name, baseline)
        elif self._log_version(self._log(table)) is None:  # The application has replaced a table.
            self._install_log(table)
            self._large.current[name].version = None

    def _write(self, statements: Mapping[MySqlTable, Iterable[str]]) -> int | None:
        """Run each table's statements in one transaction, without its triggers.

        Return a number for the commit if it has deleted a row of InnoDB. The purge never reaches other commits.
        """
        has_deleted = False
        with ExitStack() as undo:
            self._execute("SET autocommit = 0")  # Avoid BEGIN, which would release the locks on the tables.
            undo.callback(self._execute, "SET autocommit = 1")
            self._drop_triggers(statements, undo)
            undo.callback(self._execute, "ROLLBACK")
            for table, some in statements.items():
                for statement in some:
                    count = self._connection.write(statement)
                    has_deleted |= count > 0 and table.engine == "InnoDB" and statement.startswith("DELETE")
            commit_number = int(self._purge_status()["next"])
            self._execute("COMMIT")
        self._definitions.skip_own_changes()
        return commit_number if has_deleted else None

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

    def _drop_triggers(self, written: Collection[MySqlTable], undo: ExitStack) -> None:
        names = [trigger for table in written for trigger in self._definitions.restore_triggers(table)]
        if self._definitions.own_triggers.issuperset(names):
            return
        # The search's own triggers go too, because MariaDB may refuse them their log while tables are locked.
        triggers = [(quoted(schema), quoted(name)) for schema, name in names]
        definitions = [self._execute(f"SHOW CREATE TRIGGER {schema}.{name}")[0] for schema, name in triggers]
        self._execute("LOCK TABLES " + ", ".join(f"{table.identifier} WRITE" for table in written))
        undo.callback(self._execute, "UNLOCK TABLES")
        # Triggers fire in the order of their creation, and ``undo`` works backwards.
        for (schema, name), (_, mode, statement, *_) in reversed([*zip(triggers, definitions, strict=True)]):
            self._execute(f"DROP TRIGGER {schema}.{name}")
            undo.callback(self._create_trigger, schema, mode, statement)

    def _create_trigger(self, schema: str, mode: str, statement: str) -> None:
        for step in (f"USE {schema}", f"SET sql_mode = '{mode}'", statement, SESSION):
            self._execute(step)


def _parse(table: MySqlTable, row: str) -> list[DataEntry]:
    return [tables.entry_of_texts(table, json.loads(row))]
