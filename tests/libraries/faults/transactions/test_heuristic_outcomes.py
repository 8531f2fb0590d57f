"""Tests of heuristic outcomes and outcome queries on real databases.

A branch that an operator ends against the decision must be detected, reported and recorded.
"""

import time
from collections.abc import Callable
from typing import Any, cast

import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.common.time_units import SECOND
from quorate.transactions import AbortedError, HeuristicOutcomeError, InDoubtError, Outcome
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import new
from quorate.transactions.participants.postgres import WHOLE_NUMBER, gid
from quorate.transactions.protocol import commit as protocol
from quorate.transactions.protocol.flow import call
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.sync import Coordinator, Transaction

PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"


def transfer(tx: Transaction) -> None:
    tx.enlist("orders").execute(PG_OUT)
    with tx.enlist("stock").cursor() as cursor:
        cursor.execute(MY_IN)


def run(participant: Any, method: str, *arguments: Any) -> Any:
    return BlockingExecutor().run(call(method, getattr(participant, method), *arguments))


def prepared(coordinator: Coordinator) -> Transaction:
    """Return a transaction whose coordinator crashed between the votes and the decision."""
    tx = coordinator.transaction(timeout=60.0)
    transfer(tx)
    run(coordinator.engine.enrollments, "extend", tx._txn.gtid)
    for enlisted in tx._txn.branches:
        run(enlisted.participant, "prepare", enlisted.branch)
        enlisted.participant.let_go(enlisted.branch)
    return tx


def at_point(when: str, point: str, inject: Callable[[], None]) -> Callable[[str, str], None]:
    injected: list[str] = []

    def watch(at: str, reached: str) -> None:
        if (at, reached) == (when, point) and not injected:
            injected.append(point)
            inject()

    return watch


@pytest.mark.parametrize(("statement", "outcome"), [("rollback", "rolled back"), ("commit", None)])
def test_postgres_branch_ended_manually_between_decision_and_commit(
    bank: Bank, decisions: MemoryLog, statement: str, outcome: str | None
) -> None:
    tx: Transaction

    def end_manually() -> None:
        (enlisted,) = [enlisted for enlisted in tx._txn.branches if enlisted.name == "orders"]
        bank.pg_run(f"{statement} prepared '{gid(enlisted.branch)}'")

    watch = at_point("before", "orders: commit", end_manually)
    with Coordinator(
        decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
    ) as coordinator:
        tx = coordinator.transaction()
        transfer(tx)
        if outcome is None:
            tx.commit()
        else:
            with pytest.raises(HeuristicOutcomeError, match=f"decided to commit, but orders {outcome}") as raised:
                tx.commit()
            assert raised.value.recorded
            (record,) = coordinator.engine.log.records()
            assert record.heuristic == {"orders": outcome}
        assert tx.state == "committed"
    assert bank.prepared() == []


def test_postgres_branch_committed_manually_during_abort(bank: Bank, decisions: MemoryLog) -> None:
    """The transaction aborts because the other participant votes no."""
    tx: Transaction

    def end_manually() -> None:
        (enlisted,) = [enlisted for enlisted in tx._txn.branches if enlisted.name == "orders"]
        bank.pg_run(f"commit prepared '{gid(enlisted.branch)}'")

    watch = at_point("before", "orders: rollback", end_manually)
    with Coordinator(
        decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
    ) as coordinator:
        tx = coordinator.transaction()
        transfer(tx)
        (enlisted,) = [enlisted for enlisted in tx._txn.branches if enlisted.name == "stock"]
        run(enlisted.participant, "fence", enlisted.branch)
        with pytest.raises(HeuristicOutcomeError, match="decided to abort, but orders committed"):
            tx.commit()
        assert tx.state == "aborted"
        (record,) = coordinator.engine.log.records()
        assert (record.decision, record.heuristic) == (Decision.ABORT, {"orders": "committed"})
        coordinator.sweep()
        assert coordinator.engine.log.records()[0].heuristic == {"orders": "committed"}


@pytest.mark.parametrize("who", ["orders", "stock"])
def test_recovery_aborts_remaining_branch_after_manual_commit(bank: Bank, decisions: MemoryLog, who: str) -> None:
    """MariaDB's witness row shows the manual commit.

    PostgreSQL could show it by transaction ID, but that ID was never stored. As documented, the record omits it.
    """
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        tx = prepared(coordinator)
        branches = {enlisted.name: enlisted.branch for enlisted in tx._txn.branches}
        if who == "orders":
            bank.pg_run(f"commit prepared '{gid(branches['orders'])}'")
        else:
            run(coordinator.engine.participants["stock"], "commit", branches["stock"])
        gtid = tx._txn.gtid
        # Write the abort that recovery would write after the timeout, instead of waiting a minute.
        coordinator.engine.log.decide(
            DecisionRecord(gtid, Decision.ABORT, [], time.time(), "recovery", "its time is up")
        )
        report = coordinator.sweep()
        other = "stock" if who == "orders" else "orders"
        assert report.aborted == [(tx.gtid, other)]
        record = coordinator.engine.log.read(gtid)
        assert record is not None
        assert record.branch(other) is not None
    assert bank.prepared() == []


def test_outcome_of_a_recovered_postgres_branch_can_be_queried(bank: Bank) -> None:
    """The token that recovery lists, the full 64-bit transaction ID, is enough to query the outcome later."""
    (orders, stock) = bank.participants()
    branch = Branch(new("facts", time.time(), 5.0, 77), "orders")
    session = orders.connect()
    BlockingExecutor().run(orders.begin_on(branch, session, 5.0))
    session.connection.execute(PG_OUT)
    run(orders, "prepare", branch)
    (listed,) = run(orders, "recover")
    assert listed.branch.token.split()[0] == branch.token.split()[0]
    bank.pg_run(f"commit prepared '{gid(branch)}'")
    assert run(orders, "outcome", listed.branch) is Outcome.COMMITTED
    assert run(orders, "outcome", Branch(branch.gtid, "orders")) is Outcome.UNKNOWN
    orders.let_go(branch)
    for one in (orders, stock):
        one.pool.close()


def test_locked_witness_row_does_not_block_cleanup(bank: Bank) -> None:
    (_, stock) = bank.participants()
    branch = Branch(new("facts", time.time() - 30.0, 5.0, 78), "stock")
    session = stock.connect()
    BlockingExecutor().run(stock.begin_on(branch, session, 5.0))
    with session.connection.cursor() as cursor:
        cursor.execute(MY_IN)
    run(stock, "prepare", branch)
    run(stock, "tidy", time.time(), "facts")
    assert run(stock, "outcome", branch) is Outcome.PREPARED
    run(stock, "commit", branch)
    assert run(stock, "outcome", branch) is Outcome.COMMITTED
    run(stock, "tidy", branch.gtid.deadline, "facts")
    assert run(stock, "outcome", branch) is Outcome.COMMITTED, "the row must stay until the horizon passes it"
    run(stock, "tidy", branch.gtid.deadline + 0.001, "facts")
    assert run(stock, "outcome", branch) is Outcome.ABORTED, "the witness row must be deleted"
    stock.let_go(branch)
    stock.pool.close()


@pytest.mark.parametrize("isolation", ["repeatable-read", "serializable"])
def test_unresolved_branch_does_not_block_other_transactions(bank: Bank, decisions: MemoryLog, isolation: str) -> None:
    """The branch's witness row is locked, and is either first in the table or among the rows to be cleaned up."""
    bank.my_run("drop table if exists quorate_txn")
    bank.my_run("set global innodb_lock_wait_timeout = 1")
    bank.my_run(f"set global transaction isolation level {isolation.replace('-', ' ')}")
    (_, stock) = bank.participants()
    held = Branch(new("others", time.time() - 3000.0, 5.0, 81), "stock")
    old = [Branch(new("facts", time.time() - 2000.0 + number, 5.0, 81), "stock") for number in range(3)]
    try:
        for branch in [held, *old]:
            session = stock.connect()
            BlockingExecutor().run(stock.begin_on(branch, session, 5.0))
            run(stock, "prepare", branch)
            if branch is not held:
                run(stock, "commit", branch)
        # Use a new coordinator.
        with (
            Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
            coordinator.transaction() as tx,
        ):
            transfer(tx)
        # Another session locks one of the rows.
        with bank.my() as connection, connection.cursor() as cursor:
            cursor.execute("begin")
            cursor.execute(
                "select * from quorate_txn where until = %s for update", (round(old[1].gtid.deadline * 1000),)
            )
            run(stock, "tidy", old[2].gtid.deadline + 0.001, "facts")
            outcomes = [run(stock, "outcome", branch) for branch in [held, *old]]
            assert outcomes == [Outcome.PREPARED, Outcome.ABORTED, Outcome.COMMITTED, Outcome.ABORTED]
            cursor.execute("rollback")
        run(stock, "tidy", old[2].gtid.deadline + 0.001, "facts")
        assert run(stock, "outcome", old[1]) is Outcome.ABORTED, "the witness row must be deleted"
        run(stock, "rollback", held)
    finally:
        stock.let_go(held)
        stock.pool.close()
        bank.my_run("set global innodb_lock_wait_timeout = default")
        bank.my_run("set global transaction isolation level repeatable read")
    bank.check(moved=7)


def test_failed_cleanup_leaves_no_stale_snapshot(bank: Bank) -> None:
    """A MariaDB error does not show that a transaction is open, so later queries could read from its old snapshot."""
    bank.my_run("drop table if exists quorate_txn")
    (_, stock), (_, other) = bank.participants(), bank.participants()
    run(stock, "tidy", time.time(), "facts")
    for random in range(3):
        branch = Branch(new("facts", time.time(), 5.0, random), "stock")
        session = other.connect()
        BlockingExecutor().run(other.begin_on(branch, session, 5.0))
        run(other, "prepare", branch)
        run(other, "commit", branch)
        session.close()
        assert run(stock, "outcome", branch) is Outcome.COMMITTED
    for one in (stock, other):
        one.pool.close()


def test_one_phase_witness_row_expires_by_the_server_clock(bank: Bank) -> None:
    """A sweeper whose clock is a day ahead does not delete a row that a coordinator is about to query."""
    (_, stock) = bank.participants()
    branch = Branch(new("facts", time.time(), 5.0, 79), "stock")
    session = stock.connect()
    BlockingExecutor().run(stock.begin_on(branch, session, 5.0))
    with session.connection.cursor() as cursor:
        cursor.execute(MY_IN)
    run(stock, "commit_one_phase", branch)
    run(stock, "tidy", time.time() + 86400.0, "facts")
    assert run(stock, "outcome", branch) is Outcome.COMMITTED
    stock.pool.close()


def test_flush_status_does_not_make_a_writer_read_only(bank: Bank, decisions: MemoryLog) -> None:
    """FLUSH STATUS between two transactions resets the counters that show whether a connection wrote rows.

    A branch that is mistaken for read-only would commit when it votes, regardless of the other votes.
    """
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        connection = bank.my()
        with coordinator.transaction() as tx:
            tx.enlist("orders").execute(PG_OUT)
            with tx.enlist(connection, resource="stock").cursor() as cursor:
                cursor.execute("update accounts set balance = balance + 1")
                cursor.execute("update accounts set balance = balance - 1")
                cursor.execute(MY_IN)
        with connection.cursor() as cursor:
            cursor.execute("flush status")
        tx = coordinator.transaction()
        tx.enlist("orders").execute(PG_OUT)
        with tx.enlist(connection, resource="stock").cursor() as cursor:
            cursor.execute(MY_IN)
        (enlisted,) = [enlisted for enlisted in tx._txn.branches if enlisted.name == "orders"]
        run(enlisted.participant, "fence", enlisted.branch)
        with pytest.raises(AbortedError):
            tx.commit()
        connection.close()
    bank.check(moved=7)


def test_connection_lost_before_one_phase_commit_aborts_immediately(bank: Bank, decisions: MemoryLog) -> None:
    """The commit was never sent to PostgreSQL, so the outcome is not in doubt."""
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        tx = coordinator.transaction(timeout=60.0)
        tx.enlist("orders").execute(PG_OUT)
        (enlisted,) = tx._txn.branches
        cast(Any, enlisted.participant).session_of(enlisted.branch).disconnect()
        started = time.time()
        with pytest.raises(AbortedError, match="lost or closed before the vote"):
            tx.commit()
        assert tx._txn.gtid.deadline > started
    bank.check(moved=0)


@pytest.mark.parametrize(
    ("others", "expected", "forgotten"),
    [
        ("commit", InDoubtError, False),
        ("commit", InDoubtError, True),
        ("rollback", AbortedError, False),
        (None, AbortedError, False),
    ],
    ids=["commits", "commits, with the server check reset", "rolls back", "none"],
)
def test_transaction_id_reused_after_a_crash_does_not_give_a_wrong_outcome(
    bank: Bank,
    decisions: MemoryLog,
    monkeypatch: pytest.MonkeyPatch,
    others: str | None,
    expected: type[Exception],
    forgotten: bool,
) -> None:
    """PostgreSQL crashes during a one-phase commit, loses the whole transaction, and reuses its ID."""
    # Keep the WAL writer from flushing the transaction.
    bank.pg_run("alter system set wal_writer_delay = '10s'")
    bank.pg_run("select pg_reload_conf()")
    seen: list[bool] = []

    def crashes() -> None:
        (enlisted,) = tx._txn.branches
        number = int(enlisted.branch.token.split()[0])
        bank.postgres.kill()
        bank.postgres.start()
        with bank.pg() as connection:
            ((following,),) = connection.execute("select pg_snapshot_xmax(pg_current_snapshot())::text::bigint")
            seen.append(following <= number)
            while others is not None and following <= number:
                connection.execute("begin")
                ((following,),) = connection.execute("select pg_current_xact_id()::text::bigint + 1")
                connection.execute(others.encode())
        # Only a doubt lasts until the time limit.
        left = 0.5 if seen[-1] and expected is InDoubtError else TRANSACTION_TIMEOUT
        monkeypatch.setattr(protocol, "DECISION_TIMEOUT", round((time.time() + left - tx._txn.gtid.deadline) * SECOND))

    try:
        # Repeat, because a checkpoint may still flush it.
        while True not in seen:
            assert len(seen) < 5
            watch = at_point("before", "orders: commit", crashes)
            with Coordinator(
                decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
            ) as coordinator:
                tx = coordinator.transaction()
                tx.enlist("orders").execute(PG_OUT)
                if forgotten:
                    cast(Any, tx._txn.branches[0].participant)._setup.forget()
                with pytest.raises((expected, AbortedError)) as found:
                    tx.commit()
                assert isinstance(found.value, expected if seen[-1] else AbortedError)
    finally:
        bank.pg_run("alter system reset wal_writer_delay")
        bank.pg_run("select pg_reload_conf()")
    bank.check(moved=0)


@pytest.mark.parametrize(
    ("listed", "near", "whole"),
    [
        (100, 101, 100),
        (105, 101, 105),
        (4294967290, (1 << 32) + 5, 4294967290),
        (2, (1 << 32) - 3, (1 << 32) + 2),
        (7, (5 << 32) + 9, (5 << 32) + 7),
    ],
)
def test_prepared_transaction_id_is_extended_to_64_bits(bank: Bank, listed: int, near: int, whole: int) -> None:
    """The cases include a transaction that was prepared after the snapshot, and wraparound of the lower 32 bits."""
    statement = f"select {WHOLE_NUMBER} from (select {listed}::bigint as transaction, {near}::bigint as x) s"
    assert bank.pg_run(statement) == [(whole,)]
