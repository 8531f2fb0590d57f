"""Tests of the two-phase commit pitfalls of PostgreSQL, MariaDB and their drivers, and of Quorate's defenses.

A pitfall is first shown with the driver alone, so that the passing test of the defense is meaningful.
"""

import contextlib
import os
import threading
import time
from collections.abc import Callable
from typing import Any, cast

import psycopg
import pymysql
import pytest
from tests.libraries.support.bank import ACCOUNTS, START, TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.support.bank_fixtures import only_mariadb
from tests.libraries.support.decisions import stored_records
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.transactions import AbortedError, Outcome
from quorate.transactions.errors import ConnectionBrokenError
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import new
from quorate.transactions.participants.xa import xid
from quorate.transactions.protocol.flow import call, sleep
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.sync import Coordinator, Transaction

PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"


def run(participant: Any, method: str, *arguments: Any) -> Any:
    return BlockingExecutor().run(call(method, getattr(participant, method), *arguments))


def aborted(coordinator: Coordinator, work: Callable[[Transaction], object]) -> str:
    """Run ``work`` in a transaction that must abort, and return the error message."""
    tx = coordinator.transaction()
    with pytest.raises(AbortedError) as raised, tx:
        work(tx)
    assert tx.state == "aborted"
    return str(raised.value)


def transfer(tx: Transaction) -> tuple[Any, Any]:
    """Update an account in each database and return the two connections."""
    pg = tx.enlist("orders")
    pg.execute(PG_OUT)
    my = tx.enlist("stock")
    with my.cursor() as cursor:
        cursor.execute(MY_IN)
    return pg, my


# ---- 1: PostgreSQL acknowledges a failed prepare


def test_postgres_acknowledges_a_prepare_that_it_rolled_back(bank: Bank) -> None:
    """The pitfall: psycopg's own two-phase commit continues after the failed prepare."""
    with contextlib.closing(bank.pg()) as connection:
        connection.autocommit = False
        connection.tpc_begin("trap")
        connection.execute(PG_OUT.encode())
        with contextlib.suppress(psycopg.Error):
            connection.execute("select 1 / 0")
        connection.tpc_prepare()
        assert bank.prepared() == []
        with pytest.raises(psycopg.errors.UndefinedObject):
            connection.tpc_commit()


def test_failed_transaction_votes_no(bank: Bank, decisions: MemoryLog) -> None:
    def fails(tx: Transaction) -> None:
        pg, _ = transfer(tx)
        with contextlib.suppress(psycopg.Error):
            pg.execute("select 1 / 0")

    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        assert "orders: a statement failed" in aborted(coordinator, fails)
    bank.check(moved=0)


def test_vote_is_read_from_the_command_tag(bank: Bank, decisions: MemoryLog) -> None:
    """The transaction fails between the last state check and the prepare. Only the command tag shows the failure."""

    def fails_late(tx: Transaction) -> None:
        tx.enlist("orders", isolation="serializable")  # At this level, no other statement precedes the prepare.
        transfer(tx)
        begun = cast(Any, coordinator.engine.participants["orders"])._begun[tx.gtid]
        session, begun.user = begun.session, ""  # Nor does the statement that restores the role.
        # Check the state in a separate request before the prepare, as with asyncpg.
        session.returns_all_rows = False
        original = session.execute

        def fails_first(statement: str) -> Any:
            if statement.startswith("prepare"):
                session.connection.pgconn.exec_(b"select 1 / 0")
            return original(statement)

        session.execute = fails_first

    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        assert "returned 'ROLLBACK' where 'PREPARE TRANSACTION' was expected" in aborted(coordinator, fails_late)
    bank.check(moved=0)


# ---- 2 and 3: MariaDB acknowledges a commit and loses it; XAER_NOTA


def test_mariadb_commit_during_owner_disconnect_is_not_lost(bank: Bank, decisions: MemoryLog) -> None:
    """Recovery commits branches as fast as it can while their connections close. None is lost or left prepared.

    The pitfall (6 of 1,200 commits lost when XA COMMIT is simply retried) is too rare to show here.
    ``test_recovery_waits_for_the_owner`` shows that Quorate waits.
    """
    (_, stock) = bank.participants()
    for _ in range(20):
        branch = Branch(new("facts", time.time(), 5.0, int.from_bytes(os.urandom(10))), "stock")
        session = stock.connect()
        BlockingExecutor().run(stock.begin_on(branch, session, 5.0))
        with session.connection.cursor() as cursor:
            cursor.execute(MY_IN)
        run(stock, "prepare", branch)
        stock.let_go(branch)
        run(stock, "commit", branch)
        session.connection._force_close()
        assert run(stock, "outcome", branch) is Outcome.COMMITTED
    ((found,),) = bank.my_run("select balance from accounts where id = 1")
    assert found == START + 20 * 7
    assert bank.prepared() == []
    stock.pool.close()


@only_mariadb
def test_unknown_xid_does_not_mean_finished(bank: Bank) -> None:
    """The pitfall: while its owner is connected, a prepared branch is listed, but other sessions get XAER_NOTA."""
    (_, stock) = bank.participants()
    (_, elsewhere) = bank.participants()
    branch = Branch(new("facts", time.time(), 5.0, 1), "stock")
    session = stock.connect()
    BlockingExecutor().run(stock.begin_on(branch, session, 5.0))
    with session.connection.cursor() as cursor:
        cursor.execute(MY_IN)
    run(stock, "prepare", branch)
    with pytest.raises(pymysql.err.OperationalError, match="1397"):
        bank.my_run(f"xa commit {xid(branch)}")
    assert run(elsewhere, "outcome", branch) is Outcome.PREPARED
    (listed,) = run(elsewhere, "recover")
    assert listed.live
    run(elsewhere, "commit", branch)
    assert run(elsewhere, "outcome", branch) is Outcome.COMMITTED
    assert not session.connection.open or not _alive(session.connection)
    bank_total = bank.my_run("select balance from accounts where id = 1")
    assert bank_total == [(START + 7,)]
    stock.let_go(branch)
    stock.pool.close()
    elsewhere.pool.close()


def _alive(connection: Any) -> bool:
    try:
        connection.ping(reconnect=False)
    except pymysql.Error, OSError:
        return False
    return True


def test_recovery_waits_for_the_owner(bank: Bank) -> None:
    """XA COMMIT is sent only after the owning session has been killed and has ended."""
    (_, stock) = bank.participants()
    (_, elsewhere) = bank.participants()
    branch = Branch(new("facts", time.time(), 5.0, 2), "stock")
    session = stock.connect()
    BlockingExecutor().run(stock.begin_on(branch, session, 5.0))
    with session.connection.cursor() as cursor:
        cursor.execute(MY_IN)
    run(stock, "prepare", branch)
    points: list[str] = []
    BlockingExecutor(lambda when, point: points.append(point) if when == "after" else None).run(
        elsewhere.commit(branch)
    )
    steps = [point.removeprefix("stock: ") for point in points if "connect" not in point]
    assert steps[:2] == ["owner", "kill the owner"]
    assert steps[2] == "owner"
    assert steps[-2:] == ["xa commit elsewhere", "witness"]
    stock.let_go(branch)
    for participant in (stock, elsewhere):
        participant.pool.close()


def test_recovery_looks_up_many_owners_in_one_query(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.transactions.participants.xa.OWNERS_PER_QUERY", 3)
    (_, stock) = bank.participants()
    branches = [Branch(new("facts", time.time(), TRANSACTION_TIMEOUT, number), "stock") for number in range(1, 6)]
    for branch in branches:
        BlockingExecutor().run(stock.begin_on(branch, stock.connect(), TRANSACTION_TIMEOUT))
        with stock.session_of(branch).connection.cursor() as cursor:
            cursor.execute("update accounts set balance = 0 where id = %s", [branches.index(branch) + 1])
        run(stock, "prepare", branch)
    (_, elsewhere) = bank.participants()
    for branch in branches[:2]:
        run(elsewhere, "fence", branch)

    steps: list[tuple[str, str]] = []
    listed = BlockingExecutor(lambda when, point: steps.append((when, point))).run(elsewhere.recover())
    for branch in branches:
        run(elsewhere, "rollback", branch)
        stock.let_go(branch)
    for participant in (stock, elsewhere):
        participant.pool.close()
    assert {one.branch.gtid: one.live for one in listed} == {one.gtid: one in branches[2:] for one in branches}
    assert steps.count(("after", "stock: owner")) == 2


# ---- 4: one lost response breaks atomicity


@pytest.mark.parametrize(
    "lost", ["orders: commit prepared", "stock: xa commit", "orders: prepare transaction", "stock: prepare"]
)
@pytest.mark.parametrize("when", ["before", "after"])
def test_lost_response_does_not_break_atomicity(bank: Bank, decisions: MemoryLog, lost: str, when: str) -> None:
    """The connection breaks just before the server receives the statement, or just after it executes it."""
    broken: list[str] = []
    tx: Transaction

    def watch(at: str, point: str) -> None:
        if point == lost and at == when and not broken:
            broken.append(point)
            participant = coordinator.engine.participants[lost.partition(":")[0]]
            (branch,) = [enlisted.branch for enlisted in tx._txn.branches if enlisted.participant is participant]
            cast(Any, participant).session_of(branch).disconnect()
            if when == "after":
                raise ConnectionBrokenError("the response is lost")

    with Coordinator(
        decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
    ) as coordinator:
        committed = True
        try:
            with coordinator.transaction() as tx:
                transfer(tx)
        except AbortedError:
            committed = False
        assert broken
        assert committed == ("commit" in lost)
        coordinator.sweep()
    bank.check(moved=7 if committed else 0)


# ---- 7: when the prepare can be skipped


def test_branch_without_writes_is_still_prepared(bank: Bank, decisions: MemoryLog) -> None:
    """The branch has no transaction ID, but PostgreSQL does not show whether it has remote effects or needed locks."""
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            connection = tx.enlist("orders")
            connection.execute("select * from accounts")
            assert connection.execute("select pg_current_xact_id_if_assigned()").fetchall() == [(None,)]
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute("select * from accounts")
        (record,) = stored_records(coordinator)
        assert {branch.participant for branch in record.branches} == {"orders", "stock"}
    bank.check(moved=0)


def test_single_writer_needs_no_decision(bank: Bank, decisions: MemoryLog) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            tx.enlist("orders").execute(PG_OUT)
        with coordinator.transaction() as tx, tx.enlist("stock").cursor() as cursor:
            cursor.execute(MY_IN)
        assert stored_records(coordinator) == []
    bank.check(moved=7)


# ---- 8: outcomes can be queried


def test_outcomes_can_be_queried_after_completion(bank: Bank, decisions: MemoryLog) -> None:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            transfer(tx)
        (record,) = stored_records(coordinator)
        for branch in record.branches:
            assert run(coordinator.engine.participants[branch.participant], "outcome", branch) is Outcome.COMMITTED
        tx = coordinator.transaction()
        transfer(tx)
        branches = [enlisted.branch for enlisted in tx._txn.branches]
        for enlisted in tx._txn.branches:
            run(enlisted.participant, "prepare", enlisted.branch)
            assert run(enlisted.participant, "outcome", enlisted.branch) is Outcome.PREPARED
        tx.rollback()
        for branch in branches:
            assert run(coordinator.engine.participants[branch.participant], "outcome", branch) is Outcome.ABORTED
    bank.check(moved=7)


def test_fenced_branch_cannot_be_prepared(bank: Bank, decisions: MemoryLog) -> None:
    """A slow prepare arrives after recovery has checked the participant."""
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        others = {participant.name: participant for participant in bank.participants()}

        def fenced(name: str) -> Callable[[Transaction], None]:
            def work(tx: Transaction) -> None:
                transfer(tx)
                (branch,) = [enlisted.branch for enlisted in tx._txn.branches if enlisted.name == name]
                run(others[name], "fence", branch)

            return work

        def fenced_by_witness_row(tx: Transaction) -> None:
            """Simulate recovery that finds no session to terminate and inserts the witness row."""
            transfer(tx)
            (branch,) = [enlisted.branch for enlisted in tx._txn.branches if enlisted.name == "stock"]
            deadline = int(branch.gtid.deadline * 1000)
            bank.my_run(
                f"insert into quorate_txn values ({deadline}, X'{branch.gtid.text.encode().hex()}', 'stock', 1)"
            )

        for name in ("orders", "stock"):
            aborted(coordinator, fenced(name))
            assert bank.prepared() == []
        assert "recovery has fenced" in aborted(coordinator, fenced_by_witness_row)
        for participant in others.values():
            participant.pool.close()
    bank.check(moved=0)


def test_recovery_waits_for_a_busy_prepared_branch(bank: Bank, decisions: MemoryLog) -> None:
    """The branch is listed as prepared but "is busy" until its session releases it.

    That is normally brief. Here it lasts as long as the session waits for a synchronous standby.
    """
    attempts: list[str] = []

    def watch(when: str, point: str) -> None:
        if (when, point) == ("before", "orders: rollback prepared"):
            attempts.append(point)
            if len(attempts) == 2:
                setting("reset synchronous_standby_names", "")

    def setting(how: str, value: str) -> None:
        bank.pg_run(f"alter system {how}")
        bank.pg_run("select pg_reload_conf()")
        until(lambda: bank.pg_run("show synchronous_standby_names") == [(value,)], "the setting is reloaded")

    with Coordinator(
        decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
    ) as coordinator:
        gtid = coordinator.engine.new_gtid(30)
        coordinator.engine.log.decide(DecisionRecord(gtid, Decision.ABORT, [], time.time(), "the test", "it says so"))
        setting("set synchronous_standby_names = 'nobody'", "nobody")
        # Sessions wait for a standby only after the checkpointer has read the setting too.
        bank.pg_run("checkpoint")
        statements = ["begin", PG_OUT, f"prepare transaction '{gtid.text}/orders'"]
        with bank.pg() as preparing:
            thread = threading.Thread(target=lambda: [preparing.execute(one.encode()) for one in statements])
            thread.start()
            try:
                until(lambda: bank.prepared() == [f"{gtid.text}/orders"], "the branch is prepared")
                report = coordinator.sweep()
            finally:
                setting("reset synchronous_standby_names", "")
                thread.join()
    assert report.aborted == [(gtid.text, "orders")]
    assert report.unreachable == {}
    assert len(attempts) >= 2
    bank.check(moved=0)


# ---- 9: atomic, but not isolated


def test_only_non_locking_readers_see_a_partial_commit(bank: Bank, decisions: MemoryLog) -> None:
    """Between the two commits, a plain reader sees only one. A locking reader has to wait for both."""
    seen: list[tuple[int, int]] = []
    blocked: list[bool] = []

    def watch(when: str, point: str) -> None:
        if when == "after" and point == "orders: commit" and not seen:
            seen.append(bank.sums())
            with bank.my() as connection, connection.cursor() as cursor:
                cursor.execute("begin")
                try:
                    cursor.execute("select * from accounts where id = 1 for update nowait")
                    blocked.append(False)
                except pymysql.err.OperationalError:
                    blocked.append(True)

    participants = bank.participants()
    # Commit one branch after the other, so that there is a window between them.
    with Coordinator(
        decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
    ) as coordinator:
        original = participants[1].commit

        def second(branch: Branch) -> Any:
            while not seen:
                yield from sleep(0.005)
            return (yield from original(branch))

        participants[1].commit = second
        with coordinator.transaction() as tx:
            transfer(tx)
    ((pg, my),) = seen
    assert pg + my == 2 * ACCOUNTS * START - 7
    assert blocked == [True]
    bank.check(moved=7)


def test_fence_creates_the_witness_table(bank: Bank) -> None:
    """Recovery can reach a database before any transaction has used it."""
    bank.my_run("drop table if exists quorate_txn")
    (_, stock) = bank.participants()
    run(stock, "fence", Branch(new("facts", time.time(), 5.0, 9), "stock"))
    assert bank.my_run("select count(*) from quorate_txn") == [(1,)]
    stock.close()


def test_fence_terminates_only_the_session_of_its_branch(bank: Bank) -> None:
    """The fence finds the session by the lock that it holds for the branch."""
    (orders, _) = bank.participants()
    (elsewhere, _) = bank.participants()
    sessions = []
    branches = []
    for number in range(2):
        branch = Branch(new("facts", time.time(), 5.0, 10 + number), "orders")
        session = orders.connect()
        BlockingExecutor().run(orders.begin_on(branch, session, 5.0))
        sessions.append(session)
        branches.append(branch)
    run(elsewhere, "fence", branches[0])
    with pytest.raises(psycopg.OperationalError):
        sessions[0].connection.execute("select 1")
    assert sessions[1].connection.execute("select 1").fetchall() == [(1,)]
    run(orders, "rollback", branches[1])
    orders.let_go(branches[0])
    for participant in (orders, elsewhere):
        participant.pool.close()
