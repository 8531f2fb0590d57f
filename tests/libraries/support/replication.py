"""A database behind one address, and the ways to replace it: by a replica, or by an earlier state of itself."""

import os
import shutil
import signal
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psycopg
import pymysql
from tests.libraries.support.bank import until
from tests.libraries.support.dropping_proxy import DroppingProxy
from tests.support.databases import INSTALLED, MariaDB, MySQL, Postgres, Server, XaServer
from tests.support.limits import TIMEOUT_S

from quorate import transactions

SYNCHRONOUS, ASYNCHRONOUS, POINT_IN_TIME, SNAPSHOT, RESTART = "sync", "async", "point in time", "snapshot", "restart"
LOSSY = (ASYNCHRONOUS, POINT_IN_TIME, SNAPSHOT)


def query(server: Server, statement: str) -> list[tuple[Any, ...]]:
    """Execute a statement on a new connection, and return its rows."""
    if isinstance(server, XaServer):
        return server.query(statement)
    assert isinstance(server, Postgres)
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


class BaseBackup(Postgres):
    """A copy of ``primary``, which runs as a primary itself unless it gets a signal file."""

    def __init__(self, folder: Path, primary: Postgres, settings: Mapping[str, str] | None = None) -> None:
        self._primary = primary
        super().__init__(folder, settings)

    def create(self) -> None:
        source = ["-d", self._primary.conninfo, "-c", "fast", "--no-sync"]
        self.run([self.program("pg_basebackup"), *source, "-D", str(self.folder / "data")])


class Replicated(ABC):
    """A server that ``fail_over`` replaces in the way that ``mode`` names. ``stack`` stops the processes."""

    def __init__(self, stack: ExitStack, folder: Path, mode: str, server: Server) -> None:
        self.mode = mode
        self._stack = stack
        self._folder = folder
        self.server = stack.enter_context(server)
        """The current primary."""
        self.address = stack.enter_context(DroppingProxy(("127.0.0.1", server.port)))
        self._successor = server
        self._beats = 0
        self.query("create table beats (id int primary key)")

    def query(self, statement: str) -> list[tuple[Any, ...]]:
        return query(self.server, statement)

    def catch_up(self) -> None:
        self._beats += 1
        self.query(f"insert into beats values ({self._beats})")

        def has_arrived() -> bool:
            tables = "select 1 from information_schema.tables where table_name = 'beats'"
            beat = f"select 1 from beats where id = {self._beats}"
            return bool(query(self._successor, tables) and query(self._successor, beat))

        until(has_arrived, "the replica has caught up", TIMEOUT_S, 0.05)

    def fail_over(self) -> None:
        self._replace()
        self.server = self._successor
        self.address.target = ("127.0.0.1", self.server.port)

    @abstractmethod
    def participant(self, name: str) -> Any: ...

    @abstractmethod
    def cut(self) -> None:
        """Keep all further writes from the successor."""

    @abstractmethod
    def interrupt(self, session: int) -> None:
        """Wait until the session waits for the synchronous replica, and interrupt it."""

    @abstractmethod
    def cancel_waits(self) -> list[int]:
        """Cancel the statements that wait for the synchronous replica, and return their sessions."""

    @abstractmethod
    def _replace(self) -> None: ...


class ReplicatedPostgres(Replicated):
    """PostgreSQL. With a standby, the participant's user has no privileges, so it cannot read the timeline history."""

    server: Postgres

    def __init__(self, stack: ExitStack, folder: Path, mode: str) -> None:
        super().__init__(stack, folder, mode, Postgres(folder / "primary", {"wal_keep_size": "256MB"}))
        self.query("create user app; alter default privileges grant all on tables to app")
        self.query("create schema quorate authorization app")
        user = "app" if mode in (SYNCHRONOUS, ASYNCHRONOUS) else "postgres"
        self.conninfo = f"host=127.0.0.1 port={self.address.port} user={user} dbname=postgres"
        if mode == POINT_IN_TIME:
            settings = {
                "restore_command": f"cp {self.server.folder}/data/pg_wal/%f %p",
                "recovery_target_name": "cut",
                "recovery_target_action": "promote",
            }
            self._successor = BaseBackup(folder / "backup", self.server, settings)
            (self._successor.folder / "data/recovery.signal").touch()
        elif mode in (SYNCHRONOUS, ASYNCHRONOUS):
            self._link = stack.enter_context(DroppingProxy(("127.0.0.1", self.server.port)))
            settings = {"primary_conninfo": f"host=127.0.0.1 port={self._link.port} user=postgres"}
            self._successor = BaseBackup(folder / "standby", self.server, settings)
            (self._successor.folder / "data/standby.signal").touch()
            stack.enter_context(self._successor)
        if mode == SYNCHRONOUS:
            self.query("alter system set synchronous_standby_names = '*'")
            self.query("select pg_reload_conf()")
            state = "select sync_state from pg_stat_replication"
            until(lambda: self.query(state) == [("sync",)], "the standby is synchronous", TIMEOUT_S)
            # The checkpointer activates the setting, after it has read it.
            self.query("checkpoint")

    @property
    def standby(self) -> Postgres:
        assert isinstance(self._successor, Postgres)
        return self._successor

    def participant(self, name: str) -> Any:
        return transactions.Postgres(name, self.conninfo)

    def cut(self) -> None:
        if self.mode == POINT_IN_TIME:
            self.query("select pg_create_restore_point('cut')")
        elif self.mode == SNAPSHOT:
            self._successor = BaseBackup(self._folder / "snapshot", self.server)
        else:
            self.catch_up()
            self._stack.enter_context(self._link.down())

    def cancel_wait(self, session: int) -> bool:
        """Cancel the session's wait for the standby. Return False if it is not waiting."""
        cancel = f"select pg_cancel_backend(pid) from pg_stat_activity where pid = {session} and wait_event = 'SyncRep'"
        return bool(self.query(cancel))

    def cancel_waits(self) -> list[int]:
        waiting = self.query("select pid from pg_stat_activity where wait_event = 'SyncRep'")
        return [session for (session,) in waiting if self.cancel_wait(session)]

    def interrupt(self, session: int) -> None:
        until(lambda: self.cancel_wait(session), "the session waits for the standby")

    def _replace(self) -> None:
        self.server.kill()
        if self.mode in (SYNCHRONOUS, ASYNCHRONOUS):
            query(self._successor, "select pg_promote(false)")
        else:
            self._stack.enter_context(self._successor)
        recovering = "select pg_is_in_recovery()"
        until(lambda: query(self._successor, recovering) == [(False,)], "the server is promoted", TIMEOUT_S, 0.05)
        # Other clients use the lost xids again, and write beyond the lost WAL.
        with psycopg.connect(self.standby.conninfo, autocommit=True) as connection:
            connection.execute("set synchronous_commit = off")
            for _ in range(200):
                connection.execute("select pg_logical_emit_message(true, 'other', repeat('x', 1000))")


class ReplicatedXa(Replicated):
    """MariaDB or MySQL. A restore to a point in time replays the binary log on a new server."""

    server: XaServer
    _successor: XaServer

    def __init__(self, stack: ExitStack, folder: Path, mode: str, kind: type[MariaDB | MySQL]) -> None:
        self._mysql = kind is MySQL
        self._source, self._replica = ("source", "replica") if self._mysql else ("master", "slave")
        settings = {"log-bin": "bin", "relay-log": "relay", "sync-binlog": "1"}
        source = kind(folder / "source", {**settings, "server-id": "1"})
        if isinstance(source, MySQL):
            settings["plugin-dir"] = str(INSTALLED / source.version / "lib/plugin")
            settings["plugin-load"] = "semisync_source.so;semisync_replica.so"
            source.settings |= settings
        super().__init__(stack, folder, mode, source)
        if mode in (SNAPSHOT, RESTART):
            return
        self._successor = stack.enter_context(
            kind(folder / "replica", {**settings, "server-id": "2", "read-only": "ON"})
        )
        options = {"host": "'127.0.0.1'", "port": source.port, "user": "'tester'", "ssl": 0}
        change = ", ".join(f"{self._source}_{name} = {value}" for name, value in options.items())
        self._successor.query(f"change {'replication source' if self._mysql else 'master'} to {change}")
        if mode == SYNCHRONOUS:
            self._successor.query(f"set global rpl_semi_sync_{self._replica}_enabled = 1")
            for setting in ("timeout = 1000000000", "wait_point = 'AFTER_SYNC'", "enabled = 1"):
                self.query(f"set global rpl_semi_sync_{self._source}_{setting}")
        if mode != POINT_IN_TIME:
            self._successor.query("start replica")
            self.catch_up()

    def participant(self, name: str) -> Any:
        return self.server.participant(name, port=self.address.port, ssl_disabled=True)

    def cut(self) -> None:
        if self.mode == POINT_IN_TIME:
            ((self._file, self._offset, *_),) = self.query(f"show {'binary log' if self._mysql else 'master'} status")
        elif self.mode == SNAPSHOT:
            assert self.server.process is not None
            os.kill(self.server.process.pid, signal.SIGSTOP)
            self.server.run(["cp", "-a", "data", "snapshot"])
            os.kill(self.server.process.pid, signal.SIGCONT)
        else:
            self.catch_up()
            self._successor.query("stop replica io_thread")

    def interrupt(self, session: int) -> None:
        waits = f"select 1 from information_schema.processlist where id = {session} and state like '%semi-sync ACK%'"
        until(lambda: self.query(waits), "the session waits for the replica")
        self.query(f"kill {session}")

    def cancel_waits(self) -> list[int]:
        waiting = self.query("select id from information_schema.processlist where state like '%semi-sync ACK%'")
        for (session,) in waiting:
            # The session may have ended meanwhile.
            with suppress(pymysql.OperationalError):
                self.query(f"kill query {session}")
        return [session for (session,) in waiting]

    def _replica_status(self) -> dict[str, Any]:
        with self._successor.connect() as connection, connection.cursor() as cursor:
            cursor.execute("show replica status")
            names = [column[0].lower().replace(self._source, "source") for column in cursor.description]
            return dict(zip(names, cursor.fetchone(), strict=True))

    def _has_applied(self, offset: int = 0) -> bool:
        status = self._replica_status()
        assert not status["last_sql_error"]
        if offset:
            return bool(status["relay_source_log_file"] == self._file and status["exec_source_log_pos"] >= offset)
        return "has read all relay log" in status[f"{self._replica}_sql_running_state"]

    def _replace(self) -> None:
        if self.mode == POINT_IN_TIME:
            position = f"{self._source}_log_file = '{self._file}', {self._source}_log_pos = {self._offset}"
            self._successor.query(f"start replica until {position}")
            until(lambda: self._has_applied(self._offset), "the binary log is replayed", TIMEOUT_S, 0.05)
        self.server.kill()
        if self.mode == SNAPSHOT:
            shutil.rmtree(self.server.folder / "data")
            (self.server.folder / "snapshot").rename(self.server.folder / "data")
        if self._successor is self.server:
            self.server.start()
            return
        if self.mode != POINT_IN_TIME:
            self._successor.query("stop replica io_thread")
            until(self._has_applied, "the relay log is applied", TIMEOUT_S, 0.05)
        for statement in ("stop replica", "reset replica all", "set global read_only = 0"):
            self._successor.query(statement)
