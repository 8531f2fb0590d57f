"""The conformance harnesses of the SQL databases. All traffic goes through a proxy that can drop a response."""

import contextlib
import inspect
from typing import Any

import psycopg
import pymysql
from tests.libraries.support.bank import until
from tests.libraries.support.dropping_proxy import DroppingProxy
from tests.support.databases import Postgres, XaServer

from lab.checkers.conformance import RULES, Harness
from quorate import transactions
from quorate.transactions import Branch
from quorate.transactions.protocol.flow import Flow, call

SECONDS = 30.0
RESTARTS = [rule.name for rule in RULES if "restart" in inspect.getsource(rule.check)]
"""The rules that restart the server. They are slow and do not depend on the event loop, so the async runs skip them."""


class DatabaseHarness(Harness):
    server: Any
    lost: dict[str, bytes]
    """For each method, the bytes that identify its decisive request."""

    def __init__(self, server: Any) -> None:
        self.server = server
        self.made: list[Any] = []
        self.sessions: list[Any] = []
        self.foreign_connections: list[Any] = []

    def open(self) -> None:
        self.proxy = DroppingProxy(("127.0.0.1", self.server.port))
        self.run("drop table if exists bag")
        self.run(self.table)

    def close(self) -> Flow[None]:
        for session in self.sessions:
            session.disconnect()
            yield from call("close", session.close)
        for connection in self.foreign_connections:
            connection.close()
        for participant in self.made:
            participant.pool.close()
        self.proxy.__exit__(None, None, None)
        self.end_all()
        self.run("drop table bag")

    table = "create table bag (k varchar(99))"

    def run(self, statement: str) -> list[tuple[Any, ...]]:
        """Run a statement directly, bypassing the proxy."""
        raise NotImplementedError

    def end_all(self) -> None:
        """End all open and prepared transactions."""
        raise NotImplementedError

    def make(self, name: str) -> Any:
        raise NotImplementedError

    def participant(self, name: str) -> Any:
        made = self.make(name)
        self.made.append(made)
        return made

    def begun(self, participant: Any, branch: Branch) -> Flow[Any]:
        session = participant.session_of(branch)
        if session is None:
            connect = participant.aconnect if self.asynchronous else participant.connect
            session = yield from call("connect", connect)
            self.sessions.append(session)
            yield from participant.begin_on(branch, session, SECONDS)
        return session.connection

    def execute(self, connection: Any, statement: str) -> Any:
        if not self.asynchronous:
            with connection.cursor() as cursor:
                cursor.execute(statement)
            return None

        async def executed() -> None:
            async with connection.cursor() as cursor:
                await cursor.execute(statement)

        return executed()

    def work(self, participant: Any, branch: Branch, key: str) -> Flow[None]:
        connection = yield from self.begun(participant, branch)
        yield from call("work", self.execute, connection, f"insert into bag values ('{key}')")

    def read(self, participant: Any, branch: Branch) -> Flow[None]:
        connection = yield from self.begun(participant, branch)
        yield from call("read", self.execute, connection, "select * from bag")

    def seen(self, key: str) -> int:
        return len(self.run(f"select k from bag where k = '{key}'"))

    def restart(self) -> None:
        self.server.kill()
        self.server.start()

    def leave(self, participant: Any, branch: Branch) -> None:
        participant.session_of(branch).disconnect()

    def lose_response(self, participant: Any, method: str) -> Any:
        return self.proxy.losing(self.lost[method])

    def down(self) -> Any:
        return self.proxy.down()


class PostgresHarness(DatabaseHarness):
    server: Postgres
    # constant
    lost = {"prepare": b"prepare transaction", "commit": b"commit prepared", "commit_one_phase": b"commit\0"}  # noqa: RUF012

    def run(self, statement: str) -> list[tuple[Any, ...]]:
        with psycopg.connect(self.server.conninfo, autocommit=True) as connection:
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []

    def make(self, name: str) -> Any:
        return transactions.Postgres(
            name, self.server.conninfo.replace(f"port={self.server.port}", f"port={self.proxy.port}")
        )

    def end_all(self) -> None:
        others = "from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()"
        self.run(f"select pg_terminate_backend(pid) {others}")
        until(lambda: not self.run(f"select pid {others}"), "all sessions have ended")
        for (gid,) in self.run("select gid from pg_prepared_xacts"):
            quoted = gid.replace("'", "''")
            self.run(f"rollback prepared '{quoted}'")

    def spoil(self, participant: Any, branch: Branch) -> Flow[None]:
        connection = yield from self.begun(participant, branch)
        with contextlib.suppress(psycopg.Error):
            yield from call("spoil", self.execute, connection, "select 1 / 0")

    def foreign(self) -> str:
        with psycopg.connect(self.server.conninfo) as connection:
            connection.execute("insert into bag values ('foreign')")
            connection.execute("prepare transaction 'somebody else''s'")
        return "somebody else's"


class XaHarness(DatabaseHarness):
    server: XaServer
    # constant
    lost = {"prepare": b"xa prepare", "commit": b"xa commit", "commit_one_phase": b"xa commit"}  # noqa: RUF012
    table = "create table bag (k varchar(99)) engine = InnoDB"

    def connect(self) -> Any:
        return self.server.connect()

    def run(self, statement: str) -> list[tuple[Any, ...]]:
        with contextlib.closing(self.connect()) as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def make(self, name: str) -> Any:
        # The proxy must see the statements.
        return self.server.participant(name, port=self.proxy.port, ssl_disabled=True)

    def end_all(self) -> None:
        others = "from information_schema.processlist where user = 'tester' and id <> connection_id()"
        for (number,) in self.run(f"select id {others}"):
            with contextlib.suppress(pymysql.Error):
                self.run(f"kill {number}")
        until(lambda: not self.run(f"select id {others}"), "all sessions have ended")
        self.server.roll_back_prepared()

    def spoil(self, participant: Any, branch: Branch) -> Flow[None]:
        """Kill the connection, because MariaDB can still commit a branch after other errors."""
        connection = yield from self.begun(participant, branch)
        number = connection.thread_id()
        self.run(f"kill {number}")
        until(
            lambda: not self.run(f"select id from information_schema.processlist where id = {number}"),
            "the session has ended",
        )

    def foreign(self) -> str:
        connection = self.connect()
        self.foreign_connections.append(connection)
        with connection.cursor() as cursor:
            for statement in (
                "xa start 'somebody'",
                "insert into bag values ('foreign')",
                "xa end 'somebody'",
                "xa prepare 'somebody'",
            ):
                cursor.execute(statement)
        return "somebody/"
