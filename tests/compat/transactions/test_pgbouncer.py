"""Tests with PgBouncer in front of PostgreSQL, for both the application's and recovery's connections."""

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from tests.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.support.databases import PgBouncer, why_no_pgbouncer

from quorate import transactions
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


def test_concurrent_transfers(pooled: list[Any], bank: Bank, decisions: Path) -> None:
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


def test_recovery_ends_prepared_branches_and_fences_active_ones(pooled: list[Any], bank: Bank, decisions: Path) -> None:
    orders, _ = pooled
    with Coordinator(decisions, pooled, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        tx = coordinator.transaction(timeout=60.0)
        tx.enlist("orders").execute("update accounts set balance = balance - 7 where id = 1")
        (part,) = tx._txn.parts
        run(orders, "prepare", part.branch)
        (listed,) = run(orders, "recover")
        assert listed.branch.token.split()[0] == part.branch.token.split()[0]
        run(orders, "fence", part.branch)
        run(orders, "rollback", part.branch)
        assert run(orders, "outcome", part.branch) is transactions.Outcome.ABORTED
        orders.let_go(part.branch)

        tx = coordinator.transaction(timeout=60.0)
        tx.enlist("orders").execute("update accounts set balance = balance - 7 where id = 1")
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute("update accounts set balance = balance + 7 where id = 1")
        (part,) = [part for part in tx._txn.parts if part.name == "orders"]
        run(orders, "fence", part.branch)
        with pytest.raises(AbortedError):
            tx.commit()
    bank.check(moved=0)


def test_statement_pooling_is_rejected(bank: Bank, decisions: Path, tmp_path: Path) -> None:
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
