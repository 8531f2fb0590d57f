"""Each statement of SQLAlchemy belongs to the block around it, or is refused. ``test_django`` has Django's cases."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

import pytest
from sqlalchemy import Engine, create_engine, event, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session
from tests.libraries.support.bank import ACCOUNTS, START, TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate import optimistic, transactions
from quorate.errors import UsageError
from quorate.transactions import AbortedError, outside
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

OUT = text("update accounts set balance = balance - 7 where id = 1")
IN = "update accounts set balance = balance + 7 where id = 1"


@pytest.fixture
def coordinator(bank: Bank, decisions: MemoryLog) -> Iterator[Coordinator]:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as made:
        yield made


@pytest.fixture
def engine(bank: Bank) -> Iterator[Engine]:
    made = create_engine(bank.postgres.url)
    yield made
    made.dispose()


def test_statement_beside_the_block_is_refused(bank: Bank, coordinator: Coordinator, engine: Engine) -> None:
    with engine.connect() as earlier, coordinator.transaction() as tx:
        enlisted = tx.enlist(engine)
        with pytest.raises(UsageError, match=f"is not enlisted in transaction {tx.gtid}"):
            earlier.execute(OUT)
        with pytest.raises(UsageError, match="is not enlisted"), Session(engine) as helper, helper.begin():
            helper.execute(OUT)
        Session(enlisted).execute(OUT)
        tx.enlist("stock").cursor().execute(IN)
    bank.check(moved=7)


def test_work_outside_is_independent(bank: Bank, coordinator: Coordinator, engine: Engine) -> None:
    with suppress(LookupError), coordinator.transaction() as tx:
        enlisted = tx.enlist(engine)
        with outside():
            with optimistic.transaction(engine) as connection:
                connection.execute(OUT)
            with coordinator.transaction() as independent:
                independent.enlist("stock").cursor().execute(IN)
                with pytest.raises(UsageError, match="is not enlisted"):
                    enlisted.execute(OUT)
            with pytest.raises(UsageError, match="cannot run outside"):
                enlisted.execute(OUT)
        enlisted.execute(OUT)
        raise LookupError
    bank.check(moved=7)


def test_callbacks_may_use_any_connection(bank: Bank, coordinator: Coordinator, engine: Engine) -> None:
    def debit(*_: object) -> None:
        with engine.begin() as connection:
            connection.execute(OUT)

    with Session(engine) as session, coordinator.transaction() as tx:
        event.listen(tx.enlist(session), "after_commit", debit)
        tx.on_commit(debit)
    assert bank.sums()[0] == ACCOUNTS * START - 14


def test_only_the_end_of_the_block_ends_the_transaction(bank: Bank, coordinator: Coordinator, engine: Engine) -> None:
    with coordinator.transaction() as tx:
        connection = tx.enlist(engine)
        connection.execute(OUT)
        with pytest.raises(UsageError, match=r"tx\.commit\(\) cannot be called inside"):
            tx.commit()
        tx.enlist("stock").cursor().execute(IN)
        tx.prepare()
        with pytest.raises(UsageError, match="is prepared"):
            connection.execute(OUT)

    def ignore_the_refusal() -> None:
        with coordinator.transaction() as tx:
            tx.enlist(engine).execute(OUT)
            tx.enlist("stock")
            tx.prepare()
            with pytest.raises(UsageError, match=r"tx\.rollback\(\) cannot be called inside"):
                tx.rollback()

    with pytest.raises(AbortedError, match="was called inside its block"):
        ignore_the_refusal()
    bank.check(moved=7)


def test_task_is_refused_unless_it_was_started_outside(bank: Bank, decisions: MemoryLog) -> None:
    async def main() -> None:
        engine = create_async_engine(bank.postgres.url.replace("psycopg", "asyncpg"))

        async def debit() -> None:
            async with engine.begin() as connection:
                await connection.execute(OUT)

        async with (
            transactions.Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator,
            coordinator.transaction(TRANSACTION_TIMEOUT) as tx,
        ):
            with pytest.raises(UsageError, match="is not enlisted"):
                await asyncio.create_task(debit())
            with outside():
                independent = asyncio.create_task(debit())
            await independent
            with pytest.raises(UsageError, match="cannot be called inside"):
                await tx.commit()
            await (await tx.enlist("stock")).query(IN)
        await engine.dispose()

    asyncio.run(main())
    bank.check(moved=7)
