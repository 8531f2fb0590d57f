"""A database reports an error for a request that has taken effect. See also the simulator's fault ``late_errors``."""

import asyncio
from collections.abc import Iterator
from contextlib import closing, nullcontext
from typing import Any

import asyncpg
import pymysql
import pytest
from tests.libraries.integration.transactions.test_database_log import IN, OUT, coordinator_in, move, run
from tests.libraries.support.bank import START, TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.support.decisions import drop_database_logs, stored_records
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate import transactions
from quorate.errors import QuorateError, UsageError
from quorate.sql.session import SqlError
from quorate.transactions.errors import AbortedError
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.sync import Coordinator

CANCELLED = f"set log_min_duration_statement = 0; {OUT}"
"""PostgreSQL notices a cancel request that arrives during a commit when it logs the statement's duration."""


@pytest.fixture(autouse=True)
def _new_log(bank: Bank) -> Iterator[None]:
    yield
    drop_database_logs(bank)


@pytest.fixture
def cancelling(bank: Bank) -> Bank:
    """The bank, with a trigger that sends a cancel request at the last moment before a commit or a prepare."""
    bank.pg_run(
        "create or replace function cancel() returns trigger language plpgsql as "
        "'begin return case when pg_cancel_backend(pg_backend_pid()) then new end; end'; "
        "create constraint trigger cancel after update on accounts deferrable initially deferred "
        "for each row execute function cancel()"
    )
    return bank


@pytest.mark.slow
def test_the_server_commits_and_reports_the_cancellation(cancelling: Bank) -> None:
    """The other tests prove nothing without this behaviour."""
    with cancelling.pg() as pg:
        pg.execute(f"begin; {CANCELLED}".encode())
        with pytest.raises(Exception, match="canceling statement"):
            pg.execute("commit")
    assert cancelling.balances()[0][0] == START - 7


@pytest.mark.parametrize("alone", [False, True], ids=["with the decision", "in one phase"])
def test_cancelled_commit_is_reported_as_committed(cancelling: Bank, alone: bool) -> None:
    import sqlalchemy
    from sqlalchemy.orm import Session

    bank = cancelling

    async def with_asyncio() -> None:
        own: Any = await asyncpg.connect(host="127.0.0.1", port=bank.postgres.port, user="postgres")
        async with coordinator_in(bank, "orders", transactions.Coordinator) as coordinator:
            for pg in ("orders", own):
                async with coordinator.transaction() as tx:
                    await (await tx.enlist(pg)).execute(CANCELLED)
                    if not alone:
                        async with (await tx.enlist("stock")).cursor() as cursor:
                            await cursor.execute(IN)
        assert await own.fetchval("select 1")
        await own.close()

    with coordinator_in(bank, "orders") as coordinator:
        with bank.pg() as pg:
            with coordinator.transaction() as tx:
                run(tx.enlist(pg), CANCELLED)
                if not alone:
                    run(tx.enlist("stock"), IN)
            run(pg, "select 1")
        engines = [sqlalchemy.create_engine(server.url) for server in (bank.postgres, bank.mariadb)]
        with Session() as session, coordinator.transaction() as tx:
            tx.enlist(session)
            for engine, statement in zip(engines, (CANCELLED,) if alone else (CANCELLED, IN), strict=False):
                session.execute(sqlalchemy.text(statement), bind_arguments={"bind": engine})
        for engine in engines:
            engine.dispose()
    asyncio.run(with_asyncio())
    assert (bank.balances()[0], bank.prepared()) == ((START - 28, START + (0 if alone else 28)), [])


def test_cancelled_prepare_is_rolled_back(cancelling: Bank) -> None:
    with coordinator_in(cancelling, "stock") as coordinator, cancelling.pg() as pg:
        tx = coordinator.transaction()
        run(tx.enlist(pg), CANCELLED)
        run(tx.enlist("stock"), IN)
        with pytest.raises(AbortedError, match="orders: canceling statement"):
            tx.commit()
        run(pg, "select 1")
    cancelling.check(moved=0)


@pytest.mark.slow
@pytest.mark.parametrize("alone", [False, True], ids=["with the decision", "in one phase"])
def test_serialization_failure_is_an_abort_and_keeps_the_connections(bank: Bank, alone: bool) -> None:
    skew = "update accounts set balance = balance where id = {} and (select sum(balance) from accounts) > 0"
    with coordinator_in(bank, "orders") as coordinator, bank.pg() as pg, bank.pg() as other, closing(bank.my()) as my:
        tx = coordinator.transaction()
        run(tx.enlist(pg, isolation="serializable"), skew.format(1))
        if not alone:
            run(tx.enlist(my), IN)
        run(other, f"begin isolation level serializable; {skew.format(2)}; commit")
        with pytest.raises(AbortedError, match="orders: could not serialize") as raised:
            tx.commit()
        assert getattr(raised.value.__cause__, "code", "") == "40001"
        records = [(record.decision, record.settled) for record in stored_records(coordinator)]
        assert records == ([] if alone else [(Decision.ABORT, True)])
        with coordinator.transaction() as tx:
            run(tx.enlist(pg), OUT)
            run(tx.enlist(my), IN)
    bank.check(moved=7)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "home", "commits"),
    [
        ("begin", "orders", False),
        ("prepare", "orders", False),
        ("xa commit", "orders", True),
        ("commit with the decision", "stock", True),
        ("commit one phase", "", True),
    ],
)
def test_xa_error_after_its_effect(
    bank: Bank, step: str, home: str, commits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server executes the request. Its response is replaced by an error that sounds like a refusal."""
    with coordinator_in(bank, home or "orders") as coordinator, closing(bank.my()) as my:
        database = coordinator.engine.participants["stock"]
        execute, pending = database._execute, [step]

        def failing(session: Any, statement: str, what: str) -> Any:
            result = yield from execute(session, statement, what)
            if what in pending:
                pending.clear()
                raise SqlError("deadlock found (1213)", "1213")
            return result

        monkeypatch.setattr(database, "_execute", failing)
        with nullcontext() if commits else pytest.raises(QuorateError, match="1213"), coordinator.transaction() as tx:
            run(tx.enlist(my), IN)
            if home:
                run(tx.enlist("orders"), OUT)
        assert not pending
        if step == "begin":
            with pytest.raises(pymysql.Error):
                run(my, "select 'this must not run in the branch'")
    assert bank.balances()[0] == (START - 7 * (commits and bool(home)), START + 7 * commits)
    assert not bank.prepared()


@pytest.mark.slow
def test_rollback_leaves_a_prepared_transaction_that_was_committed_by_hand(bank: Bank) -> None:
    with Coordinator(MemoryLog(), bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        tx = coordinator.transaction()
        move(tx)
        tx.prepare()
        branches = [enlisted.branch for enlisted in tx._txn.branches]
        coordinator.engine.log.decide(DecisionRecord(tx._txn.gtid, Decision.COMMIT, branches, 0.0, "an operator"))
        with pytest.raises(UsageError, match="an operator has committed it by hand"):
            tx.rollback()
        assert tx.state == "committed"
        until(lambda: not coordinator.sweep().in_doubt, "recovery commits")
    bank.check(moved=7)
