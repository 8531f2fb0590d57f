"""Processes that are forked off from one that has a coordinator: gunicorn's workers with ``--preload``, Celery's, multiprocessing's."""

import asyncio
import os
import signal
from pathlib import Path

import psycopg
import pymysql
import pytest
from tests.support.bank import Bank, until
from tests.support.processes import in_a_child

from quorate.errors import UsageError
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.sync import Coordinator

PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"


def transfer(coordinator: Coordinator) -> None:
    with coordinator.transaction() as tx:
        tx.enlist("orders").execute(PG_OUT)
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute(MY_IN)


def test_a_coordinator_works_in_a_forked_process(bank: Bank, decisions: Path) -> None:
    """While a transaction of the parent's is open: nothing of the child's gets into it."""
    with Coordinator(decisions, bank.participants(), sweep_every=0.1) as coordinator:
        transfer(coordinator)
        with coordinator.transaction(timeout=30) as tx:
            tx.enlist("orders").execute("update accounts set balance = balance - 7 where id = 2")

            def child() -> None:
                transfer(coordinator)
                transfer(coordinator)
                assert coordinator.metrics.begun_total == 2
                with pytest.raises(UsageError, match="begun by the process that this one was forked from"):
                    tx.commit()
                with pytest.raises(SystemExit), tx:
                    raise SystemExit
                until(lambda: coordinator.metrics.last_sweep > 0, "it sweeps as its parent does")
                coordinator.close()

            in_a_child(child)
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute("update accounts set balance = balance + 7 where id = 2")
        transfer(coordinator)
    bank.check(moved=35)


def test_branches_end_with_the_process_that_began_them_though_its_child_lives(bank: Bank, decisions: Path) -> None:
    """The child's copies of the sockets would keep the connections, and with them the locks, after the parent's death."""
    stay, end = os.pipe()
    parent = os.fork()
    if not parent:
        coordinator = Coordinator(decisions, bank.participants(), sweep_every=None)
        tx = coordinator.transaction(timeout=30)
        tx.enlist("orders").execute(PG_OUT)
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute(MY_IN)
        if not os.fork():
            os.read(stay, 1)
            os._exit(0)
        os.kill(os.getpid(), signal.SIGKILL)
    _, status = os.waitpid(parent, 0)
    try:
        assert os.WTERMSIG(status) == signal.SIGKILL
        until(lambda: not locked(bank), "no row is locked")
    finally:
        os.write(end, b"!")
        os.close(stay)
        os.close(end)
    bank.check(moved=0)


def locked(bank: Bank) -> bool:
    try:
        bank.no_locks()
    except (psycopg.errors.LockNotAvailable, pymysql.OperationalError):
        return True
    return False


def test_an_asynchronous_coordinator_that_was_made_before_the_fork_serves_both(bank: Bank, decisions: Path) -> None:
    coordinator = AsyncCoordinator(decisions, bank.participants(), sweep_every=None)

    async def move() -> None:
        async with coordinator.transaction() as tx:
            await (await tx.enlist("orders")).execute(PG_OUT)
            async with (await tx.enlist("stock")).cursor() as cursor:
                await cursor.execute(MY_IN)

    async def child() -> None:
        async with coordinator:
            await move()

    async def parent() -> None:
        async with coordinator:
            await move()
            in_a_child(lambda: asyncio.run(child()))
            await move()

    asyncio.run(parent())
    bank.check(moved=21)
