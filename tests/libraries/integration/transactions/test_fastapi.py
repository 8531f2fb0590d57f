"""Tests of ``quorate.transactions.fastapi``, and of the errors that a web service sees when a server is down."""

import asyncio
import socket
from collections.abc import AsyncIterator
from typing import Annotated, Any

import pytest
from fastapi import Depends, FastAPI, HTTPException
from httpx import ASGITransport, AsyncClient
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.transactions import Coordinator, InDoubtError, Kafka, NotYetAppliedError, ParticipantError, Transaction
from quorate.transactions.executors.aio import AsyncExecutor
from quorate.transactions.fastapi import transactional
from quorate.transactions.protocol import commit as protocol
from quorate.transactions.protocol.flow import with_timeout

pytestmark = pytest.mark.slow

FAULTS = {
    "none": 200,
    "not yet applied": 200,
    "exception": 409,
    "vote": 503,
    "disconnect of the session": 503,
    "disconnect of a driver": 503,
    "in doubt": 500,
}


@pytest.mark.parametrize("fault", FAULTS)
def test_status_follows_the_outcome(
    bank: Bank, decisions: MemoryLog, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = create_async_engine(bank.postgres.url.replace("psycopg", "asyncpg"))
    coordinator = Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT)
    app, apply = FastAPI(), protocol.apply

    def applies_and_raises(record: Any, *arguments: Any) -> Any:
        yield from apply(record, *arguments)
        raise InDoubtError(record.gtid.text, "unknown") if fault == "in doubt" else NotYetAppliedError("", {})

    if fault in ("in doubt", "not yet applied"):
        monkeypatch.setattr(protocol, "apply", applies_and_raises)

    async def get_session() -> AsyncIterator[AsyncSession]:
        async with AsyncSession(engine) as session:
            # As a dependency does that looks up the user.
            await session.execute(text("select count(*) from accounts"))
            yield session

    @app.post("/")
    async def transfer(
        session: Annotated[AsyncSession, Depends(get_session)], tx: Annotated[Transaction, transactional(coordinator)]
    ) -> None:
        await tx.enlist(session)
        await session.execute(text("update accounts set balance = balance - 7 where id = 1"))
        async with (await tx.enlist("stock")).cursor() as cursor:
            await cursor.execute("update accounts set balance = balance + 7 where id = 1")
            if fault == "disconnect of a driver":
                thread = cursor.connection.thread_id()
                bank.my_run(f"kill {thread}")
                until(
                    lambda: not bank.my_run(f"select 1 from information_schema.processlist where id = {thread}"), "gone"
                )
                await cursor.execute("do 1")
        if fault == "exception":
            raise HTTPException(409)
        if fault == "vote":
            await session.execute(text("notify orders"))
        if fault == "disconnect of the session":
            await session.execute(text("select pg_terminate_backend(pg_backend_pid())"))

    async def request() -> int:
        async with coordinator, AsyncClient(transport=ASGITransport(app), base_url="http://shop") as client:
            try:
                return (await client.post("/")).status_code
            finally:
                await engine.dispose()

    assert asyncio.run(request()) == FAULTS[fault]
    bank.check(moved=7 if FAULTS[fault] in (200, 500) else 0)


@pytest.mark.parametrize("listens", [False, True])
def test_kafka_that_is_down_is_named(listens: bool) -> None:
    """The participant is called directly, so that no other step can use up the time."""
    with socket.socket() as broker:
        broker.bind(("127.0.0.1", 0))
        if listens:
            broker.listen()
        address = f"127.0.0.1:{broker.getsockname()[1]}"
        events = Kafka("events", address)
        events.open(True)

        async def check() -> None:
            with pytest.raises(ParticipantError, match=f"Kafka at {address}: |{address}: Kafka is unreach"):
                await AsyncExecutor().run(with_timeout(0.2, events._client.leaders("orders", 0)))
            broker.close()

        asyncio.run(check())
        events.close()
