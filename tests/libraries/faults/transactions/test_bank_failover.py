"""The bank test while a database fails over or is restored.

With synchronous replication nothing is lost. Otherwise the reported transactions are exactly the damaged ones.
"""

import asyncio
import logging
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pymysql
import pytest
from tests.libraries.support.bank import Bank, until
from tests.libraries.support.decisions import lower_keep
from tests.libraries.support.replication import (
    ASYNCHRONOUS,
    LOSSY,
    POINT_IN_TIME,
    RESTART,
    SNAPSHOT,
    SYNCHRONOUS,
    Replicated,
    ReplicatedPostgres,
    ReplicatedXa,
    query,
)
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.databases import MariaDB, MySQL, PgBouncer, why_no_mysql, why_no_pgbouncer
from tests.support.limits import TIMEOUT_S

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.errors import QuorateError
from quorate.transactions import AbortedError, HeuristicOutcomeError, InDoubtError, NotYetAppliedError, Postgres, aio
from quorate.transactions.admin.operator import Operator
from quorate.transactions.errors import StepTimeoutError
from quorate.transactions.protocol import commit, incarnations, recovery
from quorate.transactions.protocol.decision_log import all_records
from quorate.transactions.protocol.flow import with_timeout
from quorate.transactions.protocol.records import Decision
from quorate.transactions.sync import Coordinator, Transaction

TIMEOUT = 600.0
DATABASES = ("postgres", "mariadb", "mysql")


def cells(modes: tuple[str, ...], *cheap: tuple[str, str]) -> list[Any]:
    return [
        pytest.param(
            (database, mode), id=f"{database}, {mode}", marks=() if (database, mode) in cheap else pytest.mark.soak
        )
        for database in DATABASES
        for mode in modes
    ]


class Ledgers:
    """Two ledgers: ``failing`` in the replicated database, and ``stable`` in one of the other kind."""

    def __init__(self, database: Replicated, bank: Bank) -> None:
        self.database = database
        self.stable = bank.mariadb if isinstance(database, ReplicatedPostgres) else bank.postgres
        self.bank = bank
        for server in (database.server, self.stable):
            query(server, "create table ledger (gtid varchar(64) primary key, amount int)")

    def participants(self) -> list[Any]:
        postgres = isinstance(self.database, ReplicatedPostgres)
        stable = (
            self.bank.mariadb.participant("stable") if postgres else Postgres("stable", self.bank.postgres.conninfo)
        )
        return [self.database.participant("failing"), stable]

    def entries(self) -> tuple[set[str], set[str]]:
        one, other = (query(server, "select gtid from ledger") for server in (self.database.server, self.stable))
        return {gtid for (gtid,) in one}, {gtid for (gtid,) in other}


@pytest.fixture
def ledgers(request: pytest.FixtureRequest, bank: Bank, tmp_path: Path) -> Iterator[Ledgers]:
    kind, mode = request.param
    if kind == "mysql" and why_no_mysql():
        pytest.skip(why_no_mysql())
    with ExitStack() as stack:
        if kind == "postgres":
            made = Ledgers(ReplicatedPostgres(stack, tmp_path, mode), bank)
        else:
            made = Ledgers(ReplicatedXa(stack, tmp_path, mode, MySQL if kind == "mysql" else MariaDB), bank)
        yield made
    if not bank.prepared():
        query(made.stable, "drop table ledger")


def book(tx: Transaction) -> Transaction:
    for name, amount in (("failing", -7), ("stable", 7)):
        with tx.enlist(name).cursor() as cursor:
            cursor.execute(f"insert into ledger values ('{tx.gtid}', {amount})")
    return tx


def transfer(coordinator: Coordinator) -> str:
    with coordinator.transaction() as tx:
        return book(tx).gtid


def prepared(coordinator: Coordinator) -> Transaction:
    tx = book(coordinator.transaction())
    tx.prepare()
    return tx


def errors(caplog: pytest.LogCaptureFixture) -> list[Any]:
    return [line for line in caplog.records if line.levelno >= logging.ERROR]


@pytest.mark.parametrize(
    "ledgers",
    cells(
        (SYNCHRONOUS, ASYNCHRONOUS, POINT_IN_TIME, SNAPSHOT, RESTART),
        ("postgres", ASYNCHRONOUS),
        ("mariadb", SNAPSHOT),
    ),
    indirect=True,
)
def test_transactions_in_every_phase(
    ledgers: Ledgers, decisions: MemoryLog, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    database = ledgers.database
    lossy = database.mode in LOSSY
    with Coordinator(decisions, ledgers.participants(), sweep_every=None, timeout=TIMEOUT) as coordinator:
        safe = {transfer(coordinator) for _ in range(3)}
        commit_lost, rollback_lost, open_before = (prepared(coordinator) for _ in range(3))
        if lossy:
            database.cut()
        commit_lost.commit()
        rollback_lost.rollback()
        exposed = {transfer(coordinator) for _ in range(3)}
        assert not coordinator.sweep().heuristic
        exposed.add(transfer(coordinator))
        open_after, aborted_after = prepared(coordinator), prepared(coordinator)
        database.fail_over()
        open_before.commit()
        aborted_after.rollback()
        with pytest.raises(HeuristicOutcomeError) if lossy else ExitStack():
            open_after.commit()
        exposed.add(open_after.gtid)
        safe |= {commit_lost.gtid, open_before.gtid, transfer(coordinator)}
        monkeypatch.setattr(recovery, "_is_late", lambda *_: True)
        restores = [record.gtid.text for record in coordinator.sweep().restores]
        assert len(restores) == lossy
        coordinator.acknowledge(restores, "the other reports name the transactions")
        report = coordinator.sweep()
        damaged = exposed if lossy else set()
        assert ledgers.entries() == ((safe | exposed) - damaged, safe | exposed)
        assert sorted(report.unresolved) == [(gtid, "failing", "rolled back") for gtid in sorted(damaged)]
        assert {line.gtid for line in errors(caplog)} == {*damaged, *restores}
        assert (report.in_doubt, report.unknown, report.unreachable) == ([], [], {})
        assert "cannot show" not in caplog.text
        # Follow the runbook.
        engine = coordinator.engine
        operator = Operator(engine.participants, engine.log, engine.space, "operator")
        for gtid in damaged:
            database.query(f"insert into ledger values ('{gtid}', -7)")
            coordinator.executor.run(operator.acknowledge([gtid], "booked again"))
        assert not coordinator.sweep().unresolved


async def interrupted_commits(ledgers: Ledgers, decisions: MemoryLog, monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Interrupt each kind of wait for PostgreSQL's standby, with each driver. Return the committed transactions."""
    database = ledgers.database
    assert isinstance(database, ReplicatedPostgres)
    cases = []
    async with aio.Coordinator(decisions, ledgers.participants(), sweep_every=None, timeout=TIMEOUT) as coordinator:
        for expected in (NotYetAppliedError, InDoubtError, AbortedError):
            one: Any = await psycopg.AsyncConnection.connect(database.conninfo, autocommit=True)
            other = await asyncpg.connect(f"postgresql://app@127.0.0.1:{database.address.port}/postgres")
            for connection, session in ((one, one.info.backend_pid), (other, other.get_server_pid())):
                tx = coordinator.transaction()
                await tx.enlist(connection)
                await connection.execute(f"insert into ledger values ('{tx.gtid}', 0)")
                await connection.execute("set local synchronous_commit = off")
                if expected is NotYetAppliedError:
                    await tx.prepare()
                cases.append((tx, connection, session, expected))
        database.cut()
        for tx, connection, session, expected in cases:
            for name in ("DECISION_TIMEOUT", "APPLY_TIMEOUT"):
                monkeypatch.setattr(commit, name, round((time.time() + 0.5 - tx._txn.gtid.deadline) * SECOND))
            ending = asyncio.create_task(tx.prepare() if expected is AbortedError else tx.commit())
            if expected is NotYetAppliedError:
                # The coordinator's own time limit may end this wait first.
                while not ending.done():
                    await asyncio.to_thread(database.cancel_wait, session)
            else:
                await asyncio.to_thread(database.interrupt, session)
            with pytest.raises(expected) as raised:
                await ending
            assert type(raised.value) is expected
            await connection.close()
    return {tx.gtid for tx, _, _, expected in cases if expected is NotYetAppliedError}


@pytest.mark.parametrize("ledgers", cells((SYNCHRONOUS,), ("postgres", SYNCHRONOUS)), indirect=True)
def test_commit_without_the_synchronous_replica_is_neither_confirmed_nor_forgotten(
    ledgers: Ledgers, decisions: MemoryLog, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    database = ledgers.database
    with Coordinator(decisions, ledgers.participants(), sweep_every=None, timeout=TIMEOUT) as coordinator:
        engine, run = coordinator.engine, coordinator.executor.run
        committed = {transfer(coordinator)}
        coordinator.sweep()
        run(next(one for one in engine.databases if one.name == "failing").confirm())
        with monkeypatch.context() as patch:
            patch.setattr(commit, "ROLLBACK_TIMEOUT", 500 * MILLISECOND)
            if isinstance(database, ReplicatedPostgres):
                standby = Postgres("failing", database.standby.conninfo)
                with pytest.raises(QuorateError, match="is a standby"):
                    run(standby.recover())
                standby.close()
                committed |= asyncio.run(interrupted_commits(ledgers, decisions, patch))
            else:
                tx = coordinator.transaction()
                connection = tx.enlist("failing")
                connection.cursor().execute(f"insert into ledger values ('{tx.gtid}', 0)")
                database.cut()
                patch.setattr(commit, "DECISION_TIMEOUT", round((time.time() + 2 - tx._txn.gtid.deadline) * SECOND))
                interrupting = threading.Thread(target=database.interrupt, args=(connection.thread_id(),))
                interrupting.start()
                with pytest.raises(InDoubtError):
                    tx.commit()
                interrupting.join()
            patch.setattr(incarnations, "SWEEP_TIMEOUT", 500 * MILLISECOND)
            unreachable: dict[str, str] = {}
            records = run(all_records(engine.log))
            assert run(incarnations.deletable(engine.participants, engine.log, records, (), unreachable)) == []
            assert "not confirmed by its replica" in unreachable["failing"]
        database.fail_over()
        coordinator.sweep()
        assert ledgers.entries()[0] == committed
        assert not errors(caplog)


@pytest.mark.parametrize(
    "ledgers",
    [pytest.param(("postgres", SYNCHRONOUS), marks=pytest.mark.soak), ("mariadb", SYNCHRONOUS)],
    indirect=True,
)
def test_cancelled_waits_do_not_count_as_replicated(ledgers: Ledgers, decisions: MemoryLog) -> None:
    """MariaDB reports nothing after KILL QUERY, nor does PostgreSQL if its warnings are turned off."""
    database = ledgers.database
    postgres = isinstance(database, ReplicatedPostgres)
    if postgres:
        database.query("alter role app set client_min_messages = error")
    log, stable = ledgers.participants()
    with (
        Coordinator(decisions, ledgers.participants(), sweep_every=None, timeout=TIMEOUT) as outside,
        Coordinator(log, [stable], space="inside", sweep_every=None, timeout=TIMEOUT) as inside,
        ThreadPoolExecutor(3) as threads,
    ):
        transactions = [book(outside.transaction()), prepared(inside)]
        if not postgres:
            # PostgreSQL could not determine this outcome after the failover.
            transactions.append(alone := outside.transaction())
            alone.enlist("failing").cursor().execute(f"insert into ledger values ('{alone.gtid}', 0)")
        database.cut()
        commits = [threads.submit(tx.commit) for tx in transactions]
        cancelled: list[int] = []

        def has_cancelled_enough() -> bool:
            cancelled.extend(database.cancel_waits())
            return len(cancelled) >= 4 * len(commits) or all(one.done() for one in commits)

        try:
            until(has_cancelled_enough, "the coordinators wait again and again", TIMEOUT_S, 0.05)
        finally:
            database.fail_over()
        assert [type(one.exception()) for one in commits] == [AbortedError] * len(commits)
    assert ledgers.entries() == (set(), set())


@pytest.mark.parametrize("ledgers", [("mariadb", SYNCHRONOUS)], indirect=True)
def test_flush_status_does_not_hide_a_cancelled_wait(ledgers: Ledgers, decisions: MemoryLog) -> None:
    database = ledgers.database
    waiting = "select id from information_schema.processlist where state like '%semi-sync ACK%'"
    with (
        Coordinator(decisions, ledgers.participants(), sweep_every=None, timeout=TIMEOUT) as coordinator,
        ThreadPoolExecutor(1) as threads,
    ):
        tx = book(coordinator.transaction())
        database.cut()
        # This raises the count that is reset below.
        for beat in (-1, -2):
            inserting = threads.submit(database.query, f"insert into beats values ({beat})")
            until(database.cancel_waits, "the insert waits for the replica", TIMEOUT_S)
            inserting.exception()
        voting = threads.submit(tx.prepare)
        try:
            until(lambda: database.query(waiting), "the vote waits for the replica", TIMEOUT_S)
            database.query("flush local status")
            cancelled = {(session,) for session in database.cancel_waits()}
            until(lambda: voting.done() or set(database.query(waiting)) - cancelled, "the vote has ended", TIMEOUT_S)
        finally:
            database.fail_over()
        assert type(voting.exception()) is AbortedError


@pytest.mark.parametrize("ledgers", [("mariadb", SYNCHRONOUS)], indirect=True)
def test_mariadb_votes_only_with_its_replica_at_the_default_wait_point(ledgers: Ledgers, decisions: MemoryLog) -> None:
    with Coordinator(decisions, ledgers.participants(), sweep_every=None, timeout=TIMEOUT) as coordinator:
        committed = {transfer(coordinator)}
        # The connections are open already.
        ledgers.database.query("set global rpl_semi_sync_master_wait_point = default")
        tx = book(coordinator.transaction())
        enlisted = tx._txn.branches[0]
        ledgers.database.cut()
        with pytest.raises(StepTimeoutError):
            coordinator.executor.run(with_timeout(1.0, enlisted.participant.prepare(enlisted.branch)))
        ledgers.database.fail_over()
        tx.rollback()
    assert ledgers.entries() == (committed, committed)


@pytest.mark.parametrize("ledgers", [("mariadb", SYNCHRONOUS)], indirect=True)
def test_new_source_does_not_confirm_a_vote_that_it_lacks(ledgers: Ledgers, decisions: MemoryLog) -> None:
    database, source = ledgers.database, ledgers.database.server

    def fail_over(when: str, point: str) -> None:
        if (when, point) == ("before", "failing: replicate") and database.server is source:
            database.fail_over()

    database.query("set global rpl_semi_sync_master_wait_point = default")
    with Coordinator(
        decisions, ledgers.participants(), sweep_every=None, timeout=TIMEOUT, watch=fail_over
    ) as coordinator:
        tx = book(coordinator.transaction())
        database.cut()
        with pytest.raises(AbortedError, match="replaced before its replica had the branch"):
            tx.commit()
    assert ledgers.entries() == (set(), set())


@pytest.mark.parametrize("ledgers", [("postgres", SYNCHRONOUS)], indirect=True)
def test_new_primary_does_not_confirm_a_decision_that_it_lacks(ledgers: Ledgers, tmp_path: Path) -> None:
    """A connection to a pooler survives the failover, so two requests on it may reach different servers."""
    if reason := why_no_pgbouncer():
        pytest.skip(reason)
    database: Any = ledgers.database
    primary, cancelled = database.server, threading.Event()

    def fail_over(when: str, point: str) -> None:
        if (when, point) == ("before", "failing: read, durably") and database.server is primary:
            assert cancelled.wait(TIMEOUT_S)  # The primary must first answer the query that cancelled the wait.
            database.fail_over()

    with PgBouncer(tmp_path / "pgbouncer", database, "transaction") as pooler:
        log, stable = Postgres("failing", pooler.conninfo, prepare_threshold=None), ledgers.participants()[1]
        with (
            Coordinator(log, [stable], sweep_every=None, timeout=TIMEOUT, watch=fail_over) as coordinator,
            ThreadPoolExecutor(1) as threads,
        ):
            tx = prepared(coordinator)
            database.cut()
            committing = threads.submit(tx.commit)
            until(database.cancel_waits, "the commit waits for the standby", TIMEOUT_S)
            cancelled.set()
            error = committing.exception()
    assert database.server is not primary
    assert (type(error), ledgers.entries()) == (AbortedError, (set(), set()))


@pytest.mark.parametrize("ledgers", [("mariadb", RESTART)], indirect=True)
@pytest.mark.parametrize("branches", [1, pytest.param(2, marks=pytest.mark.soak)])
def test_crash_does_not_undo_a_commit_in_one_phase(
    ledgers: Ledgers, branches: int, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a binary log, MariaDB does not flush such a commit, and lists it as prepared after a crash."""
    database = ledgers.database
    database.query("set global innodb_flush_log_at_timeout = 2700")
    log, stable = ledgers.participants()
    with Coordinator(log, [stable], sweep_every=None, timeout=TIMEOUT) as coordinator:
        both = {transfer(coordinator)}
        coordinator.sweep()
        with coordinator.transaction() as tx:
            if branches == 1:
                tx.enlist("failing").cursor().execute(f"insert into ledger values ('{tx.gtid}', 0)")
            else:
                both.add(book(tx).gtid)
        database.fail_over()
        monkeypatch.setattr(recovery, "_is_late", lambda *_: True)
        report = coordinator.sweep()
    assert ledgers.entries() == (both | {tx.gtid}, both)
    assert (report.in_doubt, report.unresolved, report.unreachable, errors(caplog)) == ([], [], {}, [])


@pytest.mark.parametrize("ledgers", [("mariadb", RESTART)], indirect=True)
def test_timeout_does_not_roll_back_a_commit_that_a_crash_has_left_prepared(
    ledgers: Ledgers, decisions: MemoryLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A host that crashes closes no connection, so the server may be back before the coordinator stops waiting."""
    database = ledgers.database

    def crash(when: str, point: str) -> None:
        if (when, point) == ("after", "failing: commit one phase"):
            assert ledgers.entries()[0] == {tx.gtid}
            database.fail_over()
            raise StepTimeoutError("no response")

    monkeypatch.setattr(commit, "ROLLBACK_TIMEOUT", 2 * MINUTE)
    database.query("set global innodb_flush_log_at_timeout = 2700")
    with Coordinator(decisions, ledgers.participants(), sweep_every=None, timeout=TIMEOUT, watch=crash) as coordinator:
        tx = coordinator.transaction()
        tx.enlist("failing").cursor().execute(f"insert into ledger values ('{tx.gtid}', 0)")
        tx.commit()
        assert ledgers.entries()[0] == {tx.gtid}


@pytest.mark.parametrize("ledgers", [("mariadb", RESTART)], indirect=True)
def test_crash_does_not_bring_back_a_branch_that_recovery_has_rolled_back(
    ledgers: Ledgers, decisions: MemoryLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MariaDB does not flush XA ROLLBACK. After a long outage, the same sweep deletes the decision."""
    database = ledgers.database
    with Coordinator(decisions, ledgers.participants(), sweep_every=None, timeout=TIMEOUT) as coordinator:
        tx = prepared(coordinator)
        tx._txn.let_go()
        database.fail_over()
        database.query("set global innodb_flush_log_at_timeout = 2700")
        monkeypatch.setattr(recovery, "_is_late", lambda *_: True)
        lower_keep(coordinator, -2 * TIMEOUT)
        assert coordinator.sweep().forgotten == 1
        database.fail_over()
        report = coordinator.sweep()
    assert (report.in_doubt, report.orphaned, ledgers.entries()) == ([], {}, (set(), set()))


@pytest.mark.parametrize("ledgers", cells((SYNCHRONOUS, ASYNCHRONOUS, RESTART)), indirect=True)
def test_transfers_under_load(ledgers: Ledgers, decisions: MemoryLog, caplog: pytest.LogCaptureFixture) -> None:
    database = ledgers.database
    acknowledged: list[str] = []
    stop = threading.Event()

    def work() -> None:
        while not stop.wait(0.02):
            with suppress(QuorateError, psycopg.Error, pymysql.Error):
                acknowledged.append(transfer(coordinator))

    def progress() -> None:
        goal = len(acknowledged) + 30
        until(lambda: len(acknowledged) >= goal, "transfers commit", TIMEOUT_S)

    def is_finished() -> bool:
        report = coordinator.sweep()
        records = coordinator.executor.run(all_records(coordinator.engine.log))
        return not (report.in_doubt or report.unreachable) and all(record.done for record in records)

    with Coordinator(decisions, ledgers.participants(), sweep_every=0.3, timeout=3.0, keep=TIMEOUT) as coordinator:
        workers = [threading.Thread(target=work) for _ in range(4)]
        for worker in workers:
            worker.start()
        try:
            progress()
            if database.mode == ASYNCHRONOUS:
                database.cut()
                progress()
            database.fail_over()
            progress()
        finally:
            stop.set()
            for worker in workers:
                worker.join()
        until(is_finished, "recovery has finished", TIMEOUT_S, 0.3)
        reported = {gtid for gtid, _, _ in coordinator.sweep().unresolved}
        records = coordinator.executor.run(all_records(coordinator.engine.log))
    failing, stable = ledgers.entries()
    assert set(acknowledged) <= stable == {one.gtid.text for one in records if one.decision is Decision.COMMIT}
    assert reported == failing ^ stable == {line.gtid for line in errors(caplog)}
    assert bool(reported) == (database.mode == ASYNCHRONOUS)
