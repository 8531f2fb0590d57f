"""Tests of processes that fork after creating a coordinator: gunicorn with ``--preload``, Celery, multiprocessing."""

import asyncio
import os
import signal

import psycopg
import pymysql
import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.support.processes import in_a_child

from quorate.errors import UsageError
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"


def transfer(coordinator: Coordinator) -> None:
    with coordinator.transaction() as tx:
        tx.enlist("orders").execute(PG_OUT)
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute(MY_IN)


def test_coordinator_works_in_a_forked_process(bank: Bank, log_store: str) -> None:
    """The parent has an open transaction during the fork, and the child does not affect it."""
    with Coordinator(log_store, bank.participants(), sweep_every=0.1, timeout=TRANSACTION_TIMEOUT) as coordinator:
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
                until(lambda: coordinator.metrics.last_sweep > 0, "the child runs its own sweep")
                coordinator.close()

            in_a_child(child)
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute("update accounts set balance = balance + 7 where id = 2")
        transfer(coordinator)
    bank.check(moved=35)


def test_branches_end_with_the_parent_while_its_child_lives(bank: Bank, log_store: str) -> None:
    """The child's copies of the sockets must not keep the connections and their locks alive after the parent dies."""
    stay, end = os.pipe()
    parent = os.fork()
    if not parent:
        coordinator = Coordinator(log_store, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT)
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
        bank.assert_no_locks()
    except psycopg.errors.LockNotAvailable, pymysql.OperationalError:
        return True
    return False


def test_async_coordinator_created_before_fork_works_in_both_processes(bank: Bank, log_store: str) -> None:
    coordinator = AsyncCoordinator(log_store, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT)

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
