"""Tests of a connection's state after an abandoned statement, a failure, or the end of its transaction.

A connection with an unread response must never be reused: it would return that response for the next statement.
"""

import asyncio
import contextlib
from collections.abc import Iterator

import asyncpg
import pymysql
import pytest
from psycopg.rows import dict_row
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.support.deadlines import SLACK, Clock, coordinator_clock
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.sql.drivers import session_for
from quorate.transactions import AbortedError, Postgres
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.errors import ConnectionBrokenError, ParticipantError
from quorate.transactions.gtid import parse
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"
LONG_LOCK_WAIT = "set session innodb_lock_wait_timeout = 300"
"""The coordinator sets this timeout to the transaction's, so the server could otherwise respond just before it."""


def test_session_with_an_unread_response_is_broken(bank: Bank) -> None:
    with contextlib.closing(bank.pg()) as connection:
        session = session_for(connection)
        request = session.execute("select 1")
        assert session.state() == "broken"
        while not request.advance():
            """Poll until the response arrives."""
        assert [str(value) for (value,) in request.result().rows] == ["1"]
        assert session.state() == "idle"


@pytest.mark.parametrize(
    ("statement", "hung_up"), [("commit", True), ("select pg_sleep(60)", True), ("select pg_sleep(60)", False)]
)
def test_asyncpg_close_during_a_statement_is_not_a_response(bank: Bank, statement: str, hung_up: bool) -> None:
    """asyncpg then returns None, which is not a command tag, or raises its own error. The statement may have run."""

    async def main() -> None:
        connection = await asyncpg.connect(bank.postgres.url.replace("postgresql+psycopg", "postgresql"))
        session = session_for(connection)
        server_process = connection.get_server_pid()
        await session.execute("begin")
        # Make the commit slow.
        await session.execute(
            "create temporary table slow (id int); "
            "create function pg_temp.sleeps() returns trigger language plpgsql as 'begin perform pg_sleep(60); "
            "return null; end'; "
            "create constraint trigger slow after insert on slow deferrable initially deferred for each row execute "
            "function pg_temp.sleeps(); "
            "insert into slow values (1)"
        )
        pending = asyncio.ensure_future(session.execute(statement))
        await asyncio.sleep(0)
        # SQLAlchemy closes the connection of a cancelled task in this way.
        if hung_up:
            session.disconnect()
        closing = asyncio.ensure_future(connection.close())
        with pytest.raises(ParticipantError) as raised:
            await pending
        # asyncpg also sends a cancel request, and sometimes receives the resulting error.
        assert isinstance(raised.value, ConnectionBrokenError) or raised.value.code == "57014"
        await asyncio.wait({closing})
        assert session.state() == "broken"
        # The backend would notice the disconnect only after its sleep.
        bank.pg_run(f"select pg_terminate_backend({server_process})")

    asyncio.run(main())


def test_connections_use_the_configured_options(bank: Bank, decisions: MemoryLog) -> None:
    postgres = Postgres("orders", bank.postgres.conninfo, row_factory=dict_row, prepare_threshold=None)
    # a dict of several types
    mariadb = bank.mariadb.participant("stock", cursorclass=pymysql.cursors.DictCursor)
    with (
        Coordinator(decisions, [postgres, mariadb], sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        coordinator.transaction() as tx,
    ):
        connection = tx.enlist("orders")
        assert connection.prepare_threshold is None
        assert connection.execute("select 1 as one").fetchone() == {"one": 1}
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute("select 1 as one")
            assert cursor.fetchone() == {"one": 1}

    async def main() -> None:
        postgres = Postgres("orders", bank.postgres.conninfo, row_factory=dict_row)
        async with (
            AsyncCoordinator(decisions, [postgres], sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
            coordinator.transaction() as tx,
        ):
            cursor = await (await tx.enlist("orders")).execute("select 1 as one")
            assert await cursor.fetchone() == {"one": 1}

    asyncio.run(main())


class PrepareBlocker:
    """Inserts a branch's witness row without committing, which blocks the prepare until the coordinator gives up."""

    def __init__(self, bank: Bank, clock: Clock) -> None:
        self._clock = clock
        self._gtid = ""
        self._connection = bank.my()
        self._connection.autocommit(False)

    def insert(self, gtid: str) -> None:
        self._gtid = gtid
        found = parse(gtid)
        assert found is not None
        with self._connection.cursor() as cursor:
            cursor.execute(
                f"insert into quorate_txn values ({round(found.deadline * 1000)}, X'{gtid.encode().hex()}', 'stock', 1)"
            )

    def watch(self, when: str, point: str) -> None:
        if (when, point) == ("after", "log: write the enrollment's register"):  # the last step before the prepare
            self._clock.leave(self._gtid, 2.0)
        if (when, point) == ("before", "stock: rollback"):
            self._connection.rollback()

    def close(self) -> None:
        self._connection.close()


@pytest.fixture
def blocker(bank: Bank) -> Iterator[PrepareBlocker]:
    with coordinator_clock() as clock, contextlib.closing(PrepareBlocker(bank, clock)) as made:
        yield made


def test_timed_out_connection_returns_no_stale_response(
    bank: Bank, decisions: MemoryLog, blocker: PrepareBlocker
) -> None:
    with Coordinator(
        decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=blocker.watch
    ) as coordinator:
        connection = bank.my()
        tx = coordinator.transaction(timeout=SLACK)
        tx.enlist("orders").execute(PG_OUT)
        with tx.enlist(connection, resource="stock").cursor() as cursor:
            cursor.execute(MY_IN)
            cursor.execute(LONG_LOCK_WAIT)
        blocker.insert(tx.gtid)
        with pytest.raises(AbortedError, match="no response in time"):
            tx.commit()
        with contextlib.suppress(pymysql.Error, OSError), connection.cursor() as cursor:
            cursor.execute("select 42")
            assert cursor.fetchall() == ((42,),)
        with contextlib.suppress(pymysql.Error):
            connection.close()


def test_timed_out_async_connection_returns_no_stale_response(
    bank: Bank, decisions: MemoryLog, blocker: PrepareBlocker
) -> None:
    asyncio.run(_check_timed_out_async_connection(bank, decisions, blocker))


async def _check_timed_out_async_connection(bank: Bank, decisions: MemoryLog, blocker: PrepareBlocker) -> None:
    import aiomysql  # type: ignore[import-untyped]  # no type stubs

    parameters = dict(bank.mariadb.parameters)
    parameters["db"] = parameters.pop("database")
    async with AsyncCoordinator(
        decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=blocker.watch
    ) as coordinator:
        connection = await aiomysql.connect(**parameters, autocommit=True)
        tx = coordinator.transaction(timeout=SLACK)
        await (await tx.enlist("orders")).execute(PG_OUT)
        async with (await tx.enlist(connection, resource="stock")).cursor() as cursor:
            await cursor.execute(MY_IN)
            await cursor.execute(LONG_LOCK_WAIT)
        await asyncio.to_thread(blocker.insert, tx.gtid)
        with pytest.raises(AbortedError, match="no response in time"):
            await tx.commit()
        with contextlib.suppress(pymysql.Error, OSError, RuntimeError):
            async with connection.cursor() as cursor:
                await cursor.execute("select 42")
                assert await cursor.fetchall() == ((42,),)
        connection.close()
