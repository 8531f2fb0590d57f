"""Tests with PgBouncer in front of PostgreSQL, for both the application's and recovery's connections."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
from tests.libraries.faults.transactions.test_timeouts import stopped
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.support.outboxes import Database
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.clusters import running_cluster
from tests.support.databases import PgBouncer, Postgres, why_no_pgbouncer

from quorate import outbox, transactions
from quorate.transactions import AbortedError
from quorate.transactions.errors import ParticipantError
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.protocol.flow import call
from quorate.transactions.sync import Coordinator

WORKERS = 4
EACH = 8


@pytest.fixture(params=["session", "transaction"])
def pooled(request: pytest.FixtureRequest, bank: Bank, tmp_path: Path) -> Iterator[list[Any]]:
    """Yield the bank's participants, with PostgreSQL behind PgBouncer."""
    if reason := why_no_pgbouncer():
        pytest.skip(reason)
    with PgBouncer(tmp_path / "pgbouncer", bank.postgres, request.param) as bouncer:
        yield behind(bouncer, bank)


def behind(bouncer: PgBouncer, bank: Bank) -> list[Any]:
    _, stock = bank.participants()
    # Prepared statements belong to a server session, and PgBouncer shares sessions among clients.
    return [transactions.Postgres("orders", bouncer.conninfo, prepare_threshold=None), stock]


def run(participant: Any, method: str, *arguments: Any) -> Any:
    return BlockingExecutor().run(call(method, getattr(participant, method), *arguments))


def test_concurrent_transfers(pooled: list[Any], bank: Bank, decisions: MemoryLog) -> None:
    with Coordinator(decisions, pooled, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:

        def work(number: int) -> None:
            for _ in range(EACH):
                with coordinator.transaction() as tx:
                    tx.enlist("orders").execute(f"update accounts set balance = balance - 1 where id = {number}")
                    with tx.enlist("stock").cursor() as cursor:
                        cursor.execute(f"update accounts set balance = balance + 1 where id = {number}")

        threads = [threading.Thread(target=work, args=(number,)) for number in range(1, WORKERS + 1)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        with coordinator.transaction() as tx:
            # Also run a transaction with a single participant, and one with a participant that only reads.
            tx.enlist("orders").execute("update accounts set balance = balance where id = 1")
        with coordinator.transaction() as tx:
            tx.enlist("orders").execute("select 1")
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute("update accounts set balance = balance where id = 1")
    bank.check(moved=WORKERS * EACH)


def test_recovery_ends_prepared_branches_and_fences_active_ones(
    pooled: list[Any], bank: Bank, decisions: MemoryLog
) -> None:
    orders, _ = pooled
    with Coordinator(decisions, pooled, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        tx = coordinator.transaction(timeout=60.0)
        tx.enlist("orders").execute("update accounts set balance = balance - 7 where id = 1")
        (enlisted,) = tx._txn.branches
        run(orders, "prepare", enlisted.branch)
        (listed,) = run(orders, "recover")
        assert listed.branch.token.split()[0] == enlisted.branch.token.split()[0]
        run(orders, "fence", enlisted.branch)
        run(orders, "rollback", enlisted.branch)
        assert run(orders, "outcome", enlisted.branch) is transactions.Outcome.ABORTED
        orders.let_go(enlisted.branch)

        tx = coordinator.transaction(timeout=60.0)
        tx.enlist("orders").execute("update accounts set balance = balance - 7 where id = 1")
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute("update accounts set balance = balance + 7 where id = 1")
        (enlisted,) = [enlisted for enlisted in tx._txn.branches if enlisted.name == "orders"]
        run(orders, "fence", enlisted.branch)
        with pytest.raises(AbortedError):
            tx.commit()
    bank.check(moved=0)


def test_statement_pooling_is_rejected(bank: Bank, decisions: MemoryLog, tmp_path: Path) -> None:
    """PgBouncer itself rejects the transaction, before any work is done."""
    if reason := why_no_pgbouncer():
        pytest.skip(reason)
    with (
        PgBouncer(tmp_path / "pgbouncer", bank.postgres, "statement") as bouncer,
        Coordinator(decisions, behind(bouncer, bank), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
    ):
        tx = coordinator.transaction()
        with pytest.raises((ParticipantError, psycopg.Error), match="transaction blocks not allowed"):
            tx.enlist("orders")
        tx.rollback()
    bank.check(moved=0)


@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_second_phase_bypasses_a_full_pooler(bank: Bank, decisions: MemoryLog, tmp_path: Path, ending: str) -> None:
    """The pooler's only server connection waits for the prepared branch's row."""
    if reason := why_no_pgbouncer():
        pytest.skip(reason)
    with PgBouncer(tmp_path / "pgbouncer", bank.postgres, "transaction", {"default_pool_size": "1"}) as bouncer:
        orders = transactions.Postgres(
            "orders", bouncer.conninfo, direct=bank.postgres.conninfo, prepare_threshold=None
        )
        with (
            Coordinator(decisions, [orders, bank.participants()[1]], sweep_every=None) as coordinator,
            ThreadPoolExecutor(1) as threads,
            psycopg.connect(bouncer.conninfo, autocommit=True) as other,
        ):
            tx = coordinator.transaction(TRANSACTION_TIMEOUT)
            tx.enlist("orders").execute("update accounts set balance = balance - 7 where id = 1")
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute("update accounts set balance = balance + 7 where id = 1")
            tx.prepare()
            update = "set local lock_timeout = '90s'; update accounts set balance = balance where id = 1"
            waiter = threads.submit(other.execute, update)
            until(lambda: bank.pg_run("select 1 from pg_locks where not granted"), "the other transaction waits")
            getattr(tx, ending)()
            waiter.result(TRANSACTION_TIMEOUT)
    bank.check(moved=7 if ending == "commit" else 0)


def test_second_phase_leaves_a_direct_address_that_hangs(bank: Bank, decisions: MemoryLog, tmp_path: Path) -> None:
    """A second PgBouncer is the direct address here, because it can be stopped without the server."""
    if reason := why_no_pgbouncer():
        pytest.skip(reason)
    steps: list[tuple[str, str]] = []
    with PgBouncer(tmp_path / "pgbouncer", bank.postgres, "session") as direct:
        assert direct.process is not None
        participants = [
            transactions.Postgres("orders", bank.postgres.conninfo, direct=direct.conninfo),
            bank.participants()[1],
        ]
        with Coordinator(decisions, participants, sweep_every=None, watch=lambda *step: steps.append(step)) as both:
            tx = both.transaction(TRANSACTION_TIMEOUT)
            tx.enlist("orders").execute("update accounts set balance = balance - 7 where id = 1")
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute("update accounts set balance = balance + 7 where id = 1")
            with stopped(direct.process.pid):
                tx.commit()
    assert steps.count(("before", "orders: commit")) == 1
    bank.check(moved=7)


def test_direct_address_must_lead_to_the_same_database(bank: Bank, decisions: MemoryLog, tmp_path: Path) -> None:
    with Postgres(tmp_path / "other") as other:
        for direct, message in (
            (other.conninfo, "another server"),
            (f"{bank.postgres.conninfo} dbname=template1", "recovery's to template1"),
        ):
            orders = transactions.Postgres("orders", bank.postgres.conninfo, direct=direct)
            with closing(Coordinator(decisions, [orders], sweep_every=None)) as coordinator:
                with pytest.raises(transactions.ConfigurationError, match=f"{message}.*address in direct"):
                    run(orders, "check_server")
                with pytest.raises(transactions.ConfigurationError, match=message):
                    coordinator.transaction(TRANSACTION_TIMEOUT).enlist(orders)


def test_relay_leaves_nothing_in_shared_sessions(bank: Bank, tmp_path: Path) -> None:
    if reason := why_no_pgbouncer():
        pytest.skip(reason)
    with (
        Database(bank.postgres).tables() as database,
        PgBouncer(tmp_path / "pgbouncer", bank.postgres, "transaction", {"default_pool_size": "1"}) as bouncer,
        running_cluster(kafka=1) as cluster,
        outbox.Relay(bouncer.conninfo, cluster.kafka.hosts),
        psycopg.connect(bouncer.conninfo, prepare_threshold=None) as connection,
    ):
        for _ in range(3):
            outbox.add(connection, "order", 1, "changed", None)
            connection.commit()
            until(lambda: not database.payloads(), "the relay has published the event")
        assert len(cluster.kafka.records("outbox.event.order")) >= 3
        assert (
            connection.execute(
                "select name from pg_settings where name like 'enable%' and source = 'session'"
            ).fetchall()
            == []
        )
