"""Tests of ``on_commit`` hooks, as the documentation shows them."""

import asyncio

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.limits import TIMEOUT_S

from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow


def test_notify_after_commit(bank: Bank, decisions: MemoryLog) -> None:
    bank.pg_run("drop table if exists orders")
    bank.pg_run("create table orders (item text, amount int)")
    bank.my_run("drop table if exists stock")
    bank.my_run("create table stock (item varchar(20) primary key, amount int not null) engine = InnoDB")
    bank.my_run("insert into stock values ('pears', 10)")
    orders, stock = bank.participants()
    with (
        bank.pg() as listener,
        bank.pg() as listeners,
        Coordinator(decisions, [orders, stock], timeout=TRANSACTION_TIMEOUT) as coordinator,
    ):
        listener.execute("listen orders")
        with coordinator.transaction() as tx:
            tx.enlist(orders).execute("insert into orders values ('pears', 2)")
            with tx.enlist(stock).cursor() as cursor:
                cursor.execute("update stock set amount = amount - 2 where item = 'pears'")
            tx.on_commit(lambda: listeners.execute("notify orders, 'pears'"))
        assert [notification.payload for notification in listener.notifies(timeout=TIMEOUT_S, stop_after=1)] == [
            "pears"
        ]
    assert bank.my_run("select amount from stock") == [(8,)]
    assert bank.pg_run("select * from orders") == [("pears", 2)]


BALANCE = text("select balance from accounts where id = 1")
PG_OUT = text("update accounts set balance = balance - 7 where id = 1")
MY_IN = "update accounts set balance = balance + 7 where id = 1"


def test_hook_can_use_the_enlisted_session(bank: Bank, decisions: MemoryLog) -> None:
    """When the hook runs, SQLAlchemy has seen the commit and the session is free."""
    seen: list[int] = []
    engine = create_engine(bank.postgres.url)
    with (
        Session(engine) as session,
        Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
    ):
        with coordinator.transaction() as tx:
            tx.enlist(session).execute(PG_OUT)
            tx.enlist("stock").cursor().execute(MY_IN)
            tx.on_commit(lambda: seen.append(session.execute(BALANCE).scalar_one()))
        session.rollback()
    engine.dispose()

    async def main() -> None:
        asynchronous = create_async_engine(bank.postgres.url)
        async with (
            AsyncSession(asynchronous) as session,
            AsyncCoordinator(
                decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT
            ) as coordinator,
        ):

            async def hook() -> None:
                seen.append((await session.execute(BALANCE)).scalar_one())

            async with coordinator.transaction() as tx:
                await (await tx.enlist(session)).execute(PG_OUT)
                async with (await tx.enlist("stock")).cursor() as cursor:
                    await cursor.execute(MY_IN)
                tx.on_commit(hook)
            await session.rollback()
        await asynchronous.dispose()

    asyncio.run(main())
    assert seen == [993, 986]
    bank.check(moved=14)
