"""Tests Quorate's data manager with the tests of Zope's ``transaction`` and against each clause of ``IDataManager``.

The upstream tests run from the installed package. Their sample data managers are replaced by ones that store their
values in real PostgreSQL and MariaDB participants.
"""

# fixtures are imported

import contextlib
import importlib
import logging
import subprocess
import sys
import time
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import psycopg
import pytest
import sqlalchemy
import transaction
from sqlalchemy.orm import Session
from tests.support.bank import START, TRANSACTION_TIMEOUT, Bank, until
from tests.support.clusters import running_cluster
from tests.support.decisions import stored_records
from transaction.interfaces import IRetryDataManager, ISavepointDataManager, TransactionFailedError
from transaction.tests import savepointsample, test__manager, test_savepoint
from zope.interface.verify import verifyObject
from zope.sqlalchemy import register

from quorate.errors import UsageError
from quorate.transactions import AbortedError, Branch, Coordinator, InDoubtError, Participant
from quorate.transactions import sync as blocking
from quorate.transactions.gtid import parse
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.zope import DataManager, join

STEPS = ("tpc_begin", "commit", "tpc_vote", "tpc_finish")
BEFORE, AFTER, LAST = "a", "z", "\U0010ffffz"
"""Sort keys: an early one, a late one like zope.sqlalchemy's, and one that is meant to sort after Quorate's."""


@pytest.fixture
def coordinator(bank: Bank, decisions: Path) -> Iterator[blocking.Coordinator]:
    with blocking.Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as made:
        yield made
    transaction.abort()


def move(dm: DataManager, account: int = 1, amount: int = 7) -> None:
    """Transfer money from PostgreSQL to MariaDB."""
    dm.enlist("orders").execute("update accounts set balance = balance - %s where id = %s", (amount, account))
    with dm.enlist("stock").cursor() as cursor:
        cursor.execute("update accounts set balance = balance + %s where id = %s", (amount, account))


def prepared(bank: Bank) -> int:
    """Return the number of prepared branches, without InnoDB's duplicate entries for detached ones."""
    return len([name for name in bank.prepared() if not name.startswith("trx ")])


def recover(coordinator: blocking.Coordinator, bank: Bank) -> None:
    """Sweep until nothing is prepared."""

    def swept() -> bool:
        coordinator.sweep()
        return not bank.prepared()

    until(swept, "recovery")


class RecordingDataManager:
    """A data manager that records its calls and fails at the step ``fails``. It calls the hook ``at`` at each step."""

    def __init__(self, key: str, fails: str = "", error: Exception | None = None) -> None:
        self.transaction_manager = transaction.manager
        self.key = key
        self.fails = fails
        self.error = error or RuntimeError("not this time")
        self.calls: list[str] = []
        self.at: Callable[[str], None] = lambda step: None

    def sortKey(self) -> str:  # noqa: N802
        return self.key

    def _step(self, name: str) -> None:
        self.calls.append(name)
        self.at(name)
        if name == self.fails:
            raise self.error

    def tpc_begin(self, _: Any) -> None:
        self._step("tpc_begin")

    def commit(self, _: Any) -> None:
        self._step("commit")

    def tpc_vote(self, _: Any) -> None:
        self._step("tpc_vote")

    def tpc_finish(self, _: Any) -> None:
        self._step("tpc_finish")

    def tpc_abort(self, _: Any) -> None:
        self._step("tpc_abort")

    def abort(self, _: Any) -> None:
        self._step("abort")

    @property
    def finished(self) -> bool:
        return "tpc_finish" in self.calls and self.fails != "tpc_finish"


# ---- The upstream tests


class Values:
    """A mapping like the upstream samples that stores each value in both PostgreSQL and MariaDB."""

    coordinator: blocking.Coordinator
    number = 0

    def __init__(self) -> None:
        self.transaction_manager = transaction.manager
        Values.number += 1
        self.owner = Values.number

    def __setitem__(self, name: str, value: str) -> None:
        dm = join(self.coordinator)
        row = (self.owner, name, value)
        dm.enlist("orders").execute("insert into bag values (%s, %s, %s)", row)
        with dm.enlist("stock").cursor() as cursor:
            cursor.execute("insert into bag values (%s, %s, %s)", row)

    def __getitem__(self, name: str) -> str:
        dm = join(self.coordinator)
        found = dm.enlist("orders").execute("select v from bag where o = %s and k = %s", (self.owner, name)).fetchall()
        with dm.enlist("stock").cursor() as cursor:
            cursor.execute("select v from bag where o = %s and k = %s", (self.owner, name))
            assert list(cursor.fetchall()) == found
        if not found:
            raise KeyError(name)
        return str(found[0][0])

    def __contains__(self, name: str) -> bool:
        try:
            self[name]
        except KeyError:
            return False
        return True


@pytest.fixture
def bag(bank: Bank, coordinator: blocking.Coordinator) -> None:
    for run in (bank.pg_run, bank.my_run):
        run("drop table if exists bag")
        run("create table bag (o int, k varchar(20), v varchar(20))")
    Values.coordinator = coordinator


def cases(of: type[unittest.TestCase]) -> list[str]:
    # typeshed has it as a Sequence
    return unittest.defaultTestLoader.getTestCaseNames(of)  # type: ignore[return-value]


def run_case(of: type[unittest.TestCase], name: str) -> None:
    result = unittest.TestResult()
    of(name).run(result)
    assert result.testsRun == 1
    assert not result.errors + result.failures, (result.errors + result.failures)[0][1]


@pytest.mark.parametrize("name", cases(test_savepoint.SavepointTests))
def test_upstream_savepoint_tests(name: str, bag: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(savepointsample, "SampleSavepointDataManager", Values)
    run_case(test_savepoint.SavepointTests, name)


FAILURES = [name for name in cases(test__manager.TransactionManagerTests) if "_jar" in name or name.endswith("_normal")]


def jars(coordinator: blocking.Coordinator, ours: int) -> tuple[type, list[Any]]:
    """Return a subclass of the upstream ``BasicJar`` and the list of its instances.

    Instance number ``ours`` forwards each call to Quorate's data manager, unless it is configured to fail at that call.
    """

    theirs: Any = test__manager.BasicJar
    made: list[Any] = []

    class Jar(theirs):  # type: ignore[misc]  # no type stubs
        def __init__(self, errors: Any = (), tracing: int = 0) -> None:
            super().__init__(errors, tracing)
            self.dm = None
            if len(made) == ours:
                self.dm = DataManager(coordinator, None, None, None)
                move(self.dm)
            made.append(self)

        def sortKey(self) -> str:  # noqa: N802
            return str(self.dm.sortKey() if self.dm is not None else super().sortKey())

    def forwarding(step: str) -> Callable[..., None]:
        def method(self: Any, txn: Any) -> None:
            getattr(theirs, step)(self, txn)
            if self.dm is not None:
                getattr(self.dm, step)(txn)

        return method

    for step in (*STEPS, "tpc_abort", "abort"):
        setattr(Jar, step, forwarding(step))
    return Jar, made


IN_THE_ORDER_OF_JOINING = ("test_commit_w_broken_jar_commit", 1)
"""This case expects data managers with equal keys to be called in joining order, but Quorate's is always last."""


@pytest.mark.parametrize(
    ("name", "ours"), [(name, ours) for name in FAILURES for ours in (0, 1) if (name, ours) != IN_THE_ORDER_OF_JOINING]
)
def test_upstream_failure_tests(
    name: str,
    ours: int,
    bank: Bank,
    coordinator: blocking.Coordinator,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    jar, made = jars(coordinator, ours)
    monkeypatch.setattr(test__manager, "BasicJar", jar)
    run_case(test__manager.TransactionManagerTests, name)
    if len(made) <= ours:
        return
    finished = [found.ctpc_finish for found in made]
    assert len(set(finished)) == 1
    if "tpc_abort" in made[ours].errors or "abort" in made[ours].errors:
        # The jar failed in its abort before forwarding it, so the connections are still in the transaction.
        made[ours].dm.abort(None)
    bank.check(moved=7 * finished[0])


def test_all_upstream_failure_tests_are_selected() -> None:
    assert len(FAILURES) == 9


# ---- The IDataManager contract


def test_data_manager_provides_its_interfaces(coordinator: blocking.Coordinator) -> None:
    dm = join(coordinator)
    assert verifyObject(ISavepointDataManager, dm)
    assert verifyObject(IRetryDataManager, dm)
    assert dm.transaction_manager is transaction.manager
    assert isinstance(dm.sortKey(), str)


def test_commit_commits_in_both_databases(bank: Bank, coordinator: blocking.Coordinator) -> None:
    with transaction.manager:
        move(join(coordinator))
    bank.check(moved=7)


def test_hooks_run_after_all_data_managers_finish(bank: Bank, coordinator: blocking.Coordinator) -> None:
    peer, seen = RecordingDataManager("~last"), []
    transaction.get().join(peer)
    dm = join(coordinator)
    move(dm)
    dm.on_commit(lambda: seen.append((dm.state, peer.finished)))
    transaction.commit()
    assert seen == [("committed", True)]
    aborted = join(coordinator)
    aborted.on_commit(lambda: seen.append(("aborted", False)))
    transaction.abort()
    assert len(seen) == 1
    bank.check(moved=7)


def test_abort_discards_changes_and_leaves_the_transaction(bank: Bank, coordinator: blocking.Coordinator) -> None:
    dm = join(coordinator)
    move(dm)
    transaction.abort()
    assert dm.state == "aborted"
    bank.check(moved=0)
    # "if there are new changes, the data manager must rejoin the transaction"
    again = join(coordinator)
    assert again is not dm
    move(again)
    transaction.commit()
    bank.check(moved=7)


def test_data_manager_rejoins_after_abort_by_savepoint(bank: Bank, coordinator: blocking.Coordinator) -> None:
    """ "It may also be called when rolling back a savepoint made before the data manager joined the transaction." """
    before = transaction.savepoint()
    first = join(coordinator)
    move(first)
    before.rollback()
    second = join(coordinator)
    assert second is not first
    move(second, amount=3)
    transaction.commit()
    bank.check(moved=3)


def test_join_returns_one_data_manager_per_transaction(coordinator: blocking.Coordinator) -> None:
    first = join(coordinator)
    assert join(coordinator) is first
    assert join(coordinator, transaction.get()) is first
    mine = transaction.TransactionManager()
    other = join(coordinator, mine)
    assert other is not first
    assert other.transaction_manager is mine
    mine.abort()


def test_participants_prepare_before_other_data_managers_vote(bank: Bank, coordinator: blocking.Coordinator) -> None:
    peer = RecordingDataManager(BEFORE)
    seen: dict[str, int] = {}

    def count(step: str) -> None:
        seen[step] = prepared(bank)

    peer.at = count
    transaction.get().join(peer)
    move(join(coordinator))
    transaction.commit()
    assert seen == {"tpc_begin": 0, "commit": 0, "tpc_vote": 2, "tpc_finish": 2}
    assert peer.finished
    bank.check(moved=7)


def test_decision_is_the_last_vote(coordinator: blocking.Coordinator) -> None:
    decided: list[tuple[str, int]] = []
    peer = [RecordingDataManager(BEFORE), RecordingDataManager(AFTER), RecordingDataManager("~sqlalchemy:1")]
    for one in peer:
        one.at = lambda step: decided.append((step, len(stored_records(coordinator))))
        transaction.get().join(one)
    move(join(coordinator))
    transaction.commit()
    assert [count for step, count in decided if step == "tpc_vote"] == [0, 0, 0]
    assert [count for step, count in decided if step == "tpc_finish"] == [1, 1, 1]


@pytest.mark.parametrize("key", [BEFORE, AFTER, "~sqlalchemy:1"])
@pytest.mark.parametrize("step", STEPS[:3])
def test_failure_of_another_data_manager_aborts(
    key: str, step: str, bank: Bank, coordinator: blocking.Coordinator
) -> None:
    peer = RecordingDataManager(key, step)
    transaction.get().join(peer)
    dm = join(coordinator)
    move(dm)
    with pytest.raises(RuntimeError, match="not this time"):
        transaction.commit()
    assert dm.state == "aborted"
    assert not peer.finished
    transaction.abort()
    bank.check(moved=0)
    assert all(record.decision.value == "abort" and record.settled for record in stored_records(coordinator))


def test_failed_tpc_finish_of_another_data_manager_keeps_the_decision(
    bank: Bank,
    coordinator: blocking.Coordinator,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The transaction is already decided, so it still commits in both databases, and the failure is logged."""
    transaction.get().join(RecordingDataManager(BEFORE, "tpc_finish"))
    dm = join(coordinator)
    move(dm)
    with caplog.at_level(logging.ERROR, "quorate.transactions"), pytest.raises(RuntimeError, match="not this time"):
        transaction.commit()
    assert dm.state == "committed"
    assert f"{dm.gtid} is committed, and another data manager" in caplog.text
    transaction.abort()
    bank.check(moved=7)


@pytest.mark.parametrize("key", [BEFORE, AFTER, "~sqlalchemy:1"])
def test_failed_prepare_aborts_before_other_data_managers_vote(
    key: str, bank: Bank, coordinator: blocking.Coordinator
) -> None:
    """This includes data managers that commit when they vote."""
    peer = RecordingDataManager(key)
    transaction.get().join(peer)
    dm = join(coordinator)
    move(dm)
    with contextlib.suppress(psycopg.Error):
        dm.enlist("orders").execute("select 1 / 0")
    with pytest.raises(AbortedError, match="a statement failed"):
        transaction.commit()
    assert "tpc_vote" not in peer.calls
    transaction.abort()
    bank.check(moved=0)


@pytest.mark.parametrize("key", [BEFORE, AFTER])
def test_earlier_abort_by_recovery_fails_the_vote(
    key: str,
    bank: Bank,
    coordinator: blocking.Coordinator,
) -> None:
    def recovery_is_faster(step: str) -> None:
        if step == "tpc_vote":
            gtid = parse(dm.gtid)
            assert gtid is not None
            coordinator.engine.log.decide(
                DecisionRecord(gtid, Decision.ABORT, [], time.time(), "recovery", "its time is up")
            )

    peer = RecordingDataManager(key)
    peer.at = recovery_is_faster
    transaction.get().join(peer)
    dm = join(coordinator)
    move(dm)
    with pytest.raises(AbortedError, match="aborted by recovery"):
        transaction.commit()
    assert "tpc_finish" not in peer.calls
    transaction.abort()
    bank.check(moved=0)


class Clock:
    """A replacement for the ``time`` module whose wall clock is ``ahead`` seconds fast."""

    monotonic = staticmethod(time.monotonic)

    def __init__(self) -> None:
        self.ahead = 0.0

    def time(self) -> float:
        return time.time() + self.ahead


def test_expired_deadline_fails_the_vote(
    bank: Bank, coordinator: blocking.Coordinator, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()
    monkeypatch.setattr("quorate.transactions.executors.blocking.time", clock)
    peer = RecordingDataManager(BEFORE)
    transaction.get().join(peer)
    dm = join(coordinator, timeout=60.0)
    move(dm)

    def at(step: str) -> None:
        if step == "tpc_vote":
            clock.ahead = 60.0

    peer.at = at
    with pytest.raises(AbortedError, match="before it was decided"):
        transaction.commit()
    assert "tpc_finish" not in peer.calls
    transaction.abort()
    bank.check(moved=0)


def test_in_doubt_transaction_leaves_branches_prepared(
    bank: Bank,
    coordinator: blocking.Coordinator,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The decision is written, but the log's response is lost.

    The other data managers abort, Quorate's branches stay prepared, and recovery finds the decision.
    """
    original = coordinator.engine.log.decide

    def lose_response(*arguments: Any) -> Any:
        original(*arguments)
        raise OSError("no response")

    monkeypatch.setattr("quorate.transactions.protocol.commit.DECISION_TIMEOUT", 0)
    monkeypatch.setattr(coordinator.engine.log, "decide", lose_response)
    dm = join(coordinator, timeout=5.0)
    transaction.get().join(RecordingDataManager(BEFORE))
    move(dm)
    with pytest.raises(InDoubtError):
        transaction.commit()
    transaction.abort()
    assert dm.state == "in doubt"
    assert not dm.should_retry(AbortedError(dm.gtid, "anything"))
    assert prepared(bank) == 2
    monkeypatch.setattr(coordinator.engine.log, "decide", original)
    recover(coordinator, bank)
    bank.check(moved=7)


def test_tpc_finish_does_not_fail_and_recovery_completes_the_commit(
    bank: Bank,
    coordinator: blocking.Coordinator,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """MariaDB crashes between the decision and ``tpc_finish``."""
    monkeypatch.setattr("quorate.transactions.protocol.commit.APPLY_TIMEOUT", 0)
    peer = RecordingDataManager(BEFORE)
    peer.at = lambda step: bank.mariadb.kill() if step == "tpc_finish" else None
    transaction.get().join(peer)
    dm = join(coordinator, timeout=5.0)
    move(dm)
    try:
        transaction.commit()
    finally:
        bank.mariadb.start()
    assert peer.finished
    assert dm.state == "committed"
    recover(coordinator, bank)
    bank.check(moved=7)


def test_acknowledge_at_the_decision(bank: Bank, decisions: Path) -> None:
    with blocking.Coordinator(
        decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, acknowledge="decided"
    ) as made:
        with transaction.manager:
            move(join(made))
        until(lambda: not bank.prepared(), "both branches commit")
        bank.check(moved=7)


def test_single_participant_commits_in_one_phase(bank: Bank, coordinator: blocking.Coordinator) -> None:
    with transaction.manager:
        dm = join(coordinator)
        dm.enlist("orders").execute("update accounts set balance = balance + 1 where id = 1")
    assert dm.state == "committed"
    assert stored_records(coordinator) == []
    assert bank.pg_run("select balance from accounts where id = 1") == [(START + 1,)]


def test_single_participant_prepares_when_other_data_managers_join(
    bank: Bank, coordinator: blocking.Coordinator
) -> None:
    peer = RecordingDataManager(BEFORE, "tpc_vote")
    peer.at = lambda step: seen.append(prepared(bank)) if step == "tpc_vote" else None
    seen: list[int] = []
    transaction.get().join(peer)
    join(coordinator).enlist("orders").execute("update accounts set balance = balance + 1 where id = 1")
    with pytest.raises(RuntimeError):
        transaction.commit()
    transaction.abort()
    assert seen == [1]
    assert bank.pg_run("select balance from accounts where id = 1") == [(START,)]


def test_data_manager_sorts_last() -> None:
    assert max(["~sqlalchemy:99", "zzz", "\U0010fffe", "\uffff"]) < DataManager.sortKey(mock.Mock(gtid="q"))


def test_doomed_transaction_aborts(bank: Bank, coordinator: blocking.Coordinator) -> None:
    move(join(coordinator))
    transaction.doom()
    with pytest.raises(transaction.interfaces.DoomedTransaction):
        transaction.commit()
    transaction.abort()
    bank.check(moved=0)


# ---- Savepoints


def test_savepoints_cover_both_databases(bank: Bank, coordinator: blocking.Coordinator) -> None:
    with transaction.manager:
        dm = join(coordinator)
        move(dm, 1, 5)
        first = transaction.savepoint()
        move(dm, 2, 50)
        second = transaction.savepoint()
        move(dm, 3, 500)
        second.rollback()
        move(dm, 3, 1)
        second.rollback()
        first.rollback()
        assert not second.valid
        move(dm, 4, 2)
    bank.check(moved=7)


def test_participant_enlisted_after_the_savepoint_is_rolled_back(bank: Bank, coordinator: blocking.Coordinator) -> None:
    with transaction.manager:
        dm = join(coordinator)
        dm.enlist("orders").execute("update accounts set balance = balance - 7 where id = 1")
        before = transaction.savepoint()
        with dm.enlist("stock").cursor() as cursor:
            cursor.execute("update accounts set balance = balance + 1000 where id = 1")
        before.rollback()
        with dm.enlist("stock").cursor() as cursor:
            cursor.execute("update accounts set balance = balance + 7 where id = 1")
    bank.check(moved=7)


def test_savepoint_rollback_recovers_from_a_failed_statement(bank: Bank, coordinator: blocking.Coordinator) -> None:
    with transaction.manager:
        dm = join(coordinator)
        move(dm)
        before = transaction.savepoint()
        with pytest.raises(psycopg.Error):
            dm.enlist("orders").execute("select 1 / 0")
        before.rollback()
    bank.check(moved=7)


class MinimalParticipant(Participant):
    """A minimal participant."""

    name = "plain"

    def __init__(self) -> None:
        self.calls: list[str] = []

    def prepare(self, branch: Branch) -> None:
        self.calls.append("prepare")

    def commit(self, branch: Branch) -> None:
        self.calls.append("commit")

    def rollback(self, branch: Branch) -> None:
        self.calls.append("rollback")

    def recover(self) -> None:
        self.calls.append("recover")

    fence = outcome = prepare


def test_participant_without_savepoint_support(coordinator: blocking.Coordinator) -> None:
    coordinator.engine.register(MinimalParticipant())
    dm = join(coordinator)
    dm.enlist("plain")
    optimistic = transaction.savepoint(optimistic=True)
    with pytest.raises(TypeError, match="Savepoints unsupported"):
        optimistic.rollback()
    transaction.abort()
    join(coordinator).enlist("plain")
    with pytest.raises(TypeError, match="Savepoints unsupported"):
        transaction.savepoint()
    with pytest.raises(TransactionFailedError):
        transaction.commit()
    transaction.abort()


def test_savepoint_rollback_covers_store_keys(bank: Bank) -> None:
    with running_cluster(kv=1) as cluster:
        address = cluster.kv.hosts
        with blocking.Coordinator(address, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as made:
            with transaction.manager:
                dm = join(made)
                move(dm)
                dm.kv.put("a", b"1")
                before = transaction.savepoint()
                dm.kv.put("a", b"2")
                dm.kv.put("b", b"2")
                before.rollback()
            assert dm.kv._client.get("b") is None
            found = dm.kv._client.get("a")
            assert found is not None
            assert found.value == b"1"
            with transaction.manager:
                before = transaction.savepoint()
                dm = join(made)
                before = transaction.savepoint()
                dm.kv.put("b", b"3")
                before.rollback()
            assert dm.kv._client.get("b") is None
    bank.check(moved=7)


# ---- Retries


def test_serialization_failure_is_retried(bank: Bank, coordinator: blocking.Coordinator) -> None:
    """The failure occurs when PostgreSQL prepares."""
    tries = 0
    for attempt in transaction.manager.attempts(3):
        with attempt:
            tries += 1
            dm = join(coordinator)
            connection = bank.pg()
            connection.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
            dm.enlist(connection, "orders")
            ((sum_,),) = connection.execute("select sum(balance)::bigint from accounts where id < 3").fetchall()
            connection.execute("update accounts set balance = balance - 7 where id = 1")
            if tries == 1:
                with bank.pg() as other:
                    other.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
                    with other.transaction():
                        other.execute("select sum(balance) from accounts where id < 3").fetchall()
                        other.execute("update accounts set balance = balance + 0 where id = 2")
            with dm.enlist("stock").cursor() as cursor:
                cursor.execute("update accounts set balance = balance + 7 where id = 1")
            assert sum_ == 2 * START
    assert tries == 2
    connection.close()
    bank.check(moved=7)


def test_mariadb_lock_wait_timeout_is_retried(bank: Bank, coordinator: blocking.Coordinator) -> None:
    blocker = bank.my()
    blocker.begin()
    with blocker.cursor() as cursor:
        cursor.execute("update accounts set balance = balance + 0 where id = 1")
    tries = 0
    for attempt in transaction.manager.attempts(3):
        with attempt:
            tries += 1
            if tries == 2:
                blocker.rollback()
            move(join(coordinator, timeout=1.4 if tries == 1 else 60.0))
    assert tries == 2
    blocker.close()
    bank.check(moved=7)


def test_non_conflict_error_is_not_retried(coordinator: blocking.Coordinator) -> None:
    tries = 0

    def work() -> None:
        nonlocal tries
        tries += 1
        join(coordinator).enlist("orders").execute("select 1 / 0")

    with pytest.raises(psycopg.errors.DivisionByZero):
        transaction.manager.run(work, 3)
    assert tries == 1


def test_possibly_committed_transaction_is_not_retried(bank: Bank, coordinator: blocking.Coordinator) -> None:
    """A conflict in another data manager after the decision must not cause a second commit."""
    conflict = psycopg.errors.SerializationFailure("too late")
    transaction.get().join(RecordingDataManager(BEFORE, "tpc_finish", conflict))
    dm = join(coordinator)
    move(dm)
    with pytest.raises(psycopg.errors.SerializationFailure):
        transaction.commit()
    assert not dm.should_retry(conflict)
    transaction.abort()
    bank.check(moved=7)


# ---- Usage errors


def test_second_coordinator_cannot_join(bank: Bank, coordinator: blocking.Coordinator, tmp_path: Path) -> None:
    join(coordinator)
    with (
        blocking.Coordinator(
            tmp_path / "others", bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT
        ) as other,
        pytest.raises(UsageError, match="another coordinator's data manager"),
    ):
        join(other)


def test_async_coordinator_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"is not a Coordinator of quorate\.transactions\.sync"):
        join(Coordinator(tmp_path / "decisions"))  # type: ignore[arg-type]  # deliberately wrong


def test_enlist_after_completion_is_rejected(coordinator: blocking.Coordinator) -> None:
    dm = join(coordinator)
    transaction.commit()
    with pytest.raises(UsageError, match="it accepts no further operations"):
        dm.enlist("orders")


def test_import_works_without_zope() -> None:
    program = (
        "import sys\nfor name in ('transaction', 'zope', 'zope.interface'): sys.modules[name] = None\n"
        "import quorate.transactions, quorate.transactions.sync"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_zope_package_is_not_shadowed() -> None:
    assert importlib.import_module("zope.interface").__name__ == "zope.interface"
    assert DataManager.__module__ == "quorate.transactions.zope"


# ---- Pitfall 4: one lost response breaks atomicity with transaction and zope.sqlalchemy


class LostResponseError(Exception):
    pass


def zope_sqlalchemy_transfer(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> tuple[int, int]:
    """Update two PostgreSQL databases through two-phase zope.sqlalchemy, and return the resulting balances.

    The first COMMIT PREPARED succeeds, but its response is lost.
    """
    manager = transaction.TransactionManager()
    engines = [sqlalchemy.create_engine(bank.postgres.url.removesuffix("postgres") + name) for name in ("one", "two")]
    lost = 0
    for engine in engines:
        original = engine.dialect.do_commit_twophase

        def losing(*arguments: Any, original: Any = original, **named: Any) -> None:
            nonlocal lost
            original(*arguments, **named)
            lost += 1
            if lost == 1:
                raise LostResponseError

        engine.dialect.do_commit_twophase = losing  # type: ignore[method-assign]  # fault injection
    sessions = [Session(engine, twophase=True) for engine in engines]
    for session in sessions:
        register(session, transaction_manager=manager)
        session.execute(sqlalchemy.text("update accounts set balance = balance + 7"))
        from zope.sqlalchemy import mark_changed

        mark_changed(session)
    with pytest.raises(LostResponseError):
        manager.commit()
    manager.abort()
    found = []
    for engine in engines:
        with engine.connect() as connection:
            found.append(int(connection.execute(sqlalchemy.text("select balance from accounts")).scalar_one()))
            for gid in connection.execute(
                sqlalchemy.text("select gid from pg_prepared_xacts where database = current_database()")
            ):
                found[-1] = -1
                connection.execution_options(isolation_level="AUTOCOMMIT").exec_driver_sql(
                    f"rollback prepared '{gid[0]}'"
                )
        engine.dispose()
    return found[0], found[1]


def test_lost_response_breaks_atomicity_of_zope_sqlalchemy_but_not_quorate(
    bank: Bank,
    coordinator: blocking.Coordinator,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The test first shows the pitfall: one database commits and the other rolls back."""
    try:
        for name in ("one", "two"):
            bank.pg_run(f"create database {name}")
            with psycopg.connect(bank.postgres.conninfo.replace("dbname=postgres", f"dbname={name}")) as connection:
                connection.execute("create table accounts (balance int)")
                connection.execute("insert into accounts values (0)")
        assert sorted(zope_sqlalchemy_transfer(bank, monkeypatch)) == [0, 7]
    finally:
        for name in ("one", "two"):
            bank.pg_run(f"drop database if exists {name} with (force)")
    # Quorate stays atomic, whichever branch loses its response.
    for number, lost in enumerate(("orders: commit prepared", "stock: xa commit")):
        times = 0

        def losing(when: str, point: str, lost: str = lost) -> None:
            nonlocal times
            if (when, point) == ("after", lost):
                times += 1
                if times == 1:
                    raise OSError("the response is lost")

        monkeypatch.setattr(coordinator.executor, "watch", losing)
        with transaction.manager:
            move(join(coordinator))
        assert times >= 1
        bank.check(moved=7 * (number + 1))
