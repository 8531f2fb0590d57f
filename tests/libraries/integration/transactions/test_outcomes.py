"""Each row of the table of outcomes in docs/fix/transactions.md, with the data that it leaves."""

import asyncio
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import Session
from tests.libraries.integration.transactions.test_sqlalchemy_usage import Account, url_of
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate import optimistic, transactions
from quorate.transactions import AbortedError, HeuristicOutcomeError, InDoubtError, NotYetAppliedError
from quorate.transactions.protocol import commit
from quorate.transactions.sync import Coordinator, Transaction

pytestmark = pytest.mark.slow

OUT = "update accounts set balance = balance - 7 where id = 1"
IN = "update accounts set balance = balance + 7 where id = 1"
OPTIONS: dict[str, Any] = {"sweep_every": None, "timeout": TRANSACTION_TIMEOUT}


@pytest.fixture
def coordinator(bank: Bank, decisions: MemoryLog) -> Iterator[Coordinator]:
    with Coordinator(decisions, bank.participants(), **OPTIONS) as made:
        yield made


def transfer(tx: Transaction) -> None:
    tx.enlist("orders").execute(OUT)
    tx.enlist("stock").cursor().execute(IN)


def test_error_in_a_callback_is_only_logged(bank: Bank, coordinator: Coordinator) -> None:
    with coordinator.transaction() as tx:
        transfer(tx)
        tx.on_commit(lambda: 1 / 0)
    bank.check(moved=7)


def test_error_of_a_statement_rolls_back(bank: Bank, coordinator: Coordinator) -> None:
    """This is also the error of a lock timeout, but the transaction still has time."""

    def work() -> None:
        with coordinator.transaction() as tx:
            tx.enlist("stock").cursor().execute(IN)
            tx.enlist("orders").execute("select from accounts for update nowait")

    with bank.pg() as holder, holder.transaction():
        holder.execute("select from accounts for update")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            work()
    bank.check(moved=0)


@pytest.mark.parametrize("driver", ["psycopg", "pymysql"])
@pytest.mark.parametrize("way", ["driver", "flush"])
def test_timeout_behind_a_lock_is_an_abort(bank: Bank, coordinator: Coordinator, driver: str, way: str) -> None:
    engine = create_engine(url_of(bank, driver))

    def work(timeout: float) -> None:
        with coordinator.transaction(timeout) as tx:
            if way == "driver":
                tx.enlist("orders" if driver == "psycopg" else "stock").cursor().execute("delete from accounts")
            else:
                tx.enlist(session).delete(account)

    with engine.connect() as holder, Session(engine, expire_on_commit=False) as session:
        account = session.get_one(Account, 1)
        session.commit()
        holder.execute(text("select * from accounts for update"))
        # On a busy machine, the time can be up before the statement is sent.
        for timeout in (0.3, 3, 30):
            with pytest.raises(AbortedError) as raised:
                work(timeout)
            if "waited for a lock" in str(raised.value):
                break
        assert "lock" in str(raised.value.__cause__).lower()
    engine.dispose()
    bank.check(moved=0)


def test_error_in_a_listener_says_that_the_transaction_has_committed(bank: Bank, coordinator: Coordinator) -> None:
    engine = create_engine(bank.postgres.url)

    def work() -> None:
        with Session(engine) as session, coordinator.transaction() as tx:
            event.listen(session, "after_commit", lambda _: 1 / 0)
            tx.enlist(session).execute(text(OUT))
            tx.enlist("stock").cursor().execute(IN)

    with pytest.raises(optimistic.AfterCommitError) as raised:
        work()
    assert isinstance(raised.value.__cause__, ZeroDivisionError)
    engine.dispose()
    bank.check(moved=7)


@pytest.mark.parametrize(
    ("step", "fault", "error", "state", "moved"),
    [
        (("before", "stock: prepare"), ConnectionError, AbortedError, "aborted", 0),
        (("before", "stock: commit"), ConnectionError, NotYetAppliedError, "committed", 7),
        (("after", "log: decide"), ConnectionError, InDoubtError, "in doubt", 7),
        (("after", "log: decide"), KeyboardInterrupt, KeyboardInterrupt, "in doubt", 7),
    ],
)
def test_failure_during_the_commit(
    bank: Bank,
    coordinator: Coordinator,
    monkeypatch: pytest.MonkeyPatch,
    *,
    step: tuple[str, str],
    fault: type[BaseException],
    error: type[BaseException],
    state: str,
    moved: int,
) -> None:
    def watch(*point: str) -> None:
        if point == step:
            raise fault

    with monkeypatch.context() as patch:
        patch.setattr(coordinator.executor, "watch", watch)
        patch.setattr(commit, "RETRY_BACKOFF", 1 << 60)  # Give up after the first attempt.
        with pytest.raises(error) as raised, coordinator.transaction() as tx:
            transfer(tx)
    assert (raised.type, tx.state) == (error, state)
    while coordinator.sweep().in_doubt:
        """MariaDB notices the closed connection a moment later."""
    bank.check(moved=moved)


def test_manual_rollback_is_a_heuristic_outcome(bank: Bank, decisions: MemoryLog) -> None:
    def watch(*point: str) -> None:
        if point == ("after", "log: decide"):
            bank.pg_run(f"rollback prepared '{tx.gtid}/orders'")

    with (
        Coordinator(decisions, bank.participants(), watch=watch, **OPTIONS) as coordinator,
        pytest.raises(HeuristicOutcomeError, match="orders"),
        coordinator.transaction() as tx,
    ):
        transfer(tx)
    orders, stock = bank.sums()
    assert stock - orders == 7


@pytest.mark.parametrize("when", ["in the block", "in the commit"])
def test_state_tells_whether_a_cancelled_transaction_may_commit(bank: Bank, decisions: MemoryLog, when: str) -> None:
    async def main() -> None:
        def watch(*point: str) -> None:
            if point == ("before", "log: decide"):
                task.cancel()

        async def work() -> None:
            async with tx:
                await (await tx.enlist("orders")).execute(OUT)
                await (await tx.enlist("stock")).query(IN)
                if when == "in the block":
                    task.cancel()
                    await asyncio.Event().wait()

        async with transactions.Coordinator(decisions, bank.participants(), watch=watch, **OPTIONS) as coordinator:
            tx = coordinator.transaction()
            task = asyncio.create_task(work())
            with pytest.raises(asyncio.CancelledError):
                await task
            assert (tx.state == "aborted") == (when == "in the block")

    asyncio.run(main())
    bank.check(moved=0 if when == "in the block" else 7)
