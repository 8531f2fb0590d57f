"""``transactional`` with ``def`` path operations, on uvicorn, and the mixes of blocking and asyncio code."""

import asyncio
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Annotated, Any

import aiomysql  # type: ignore[import-untyped]  # aiomysql has no type hints
import asyncpg
import httpx
import psycopg
import pytest
import uvicorn
from anyio.to_thread import current_default_thread_limiter
from fastapi import Depends, FastAPI, HTTPException
from fastapi.testclient import TestClient
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.processes import ROOT

from quorate.errors import UsageError
from quorate.transactions import aio
from quorate.transactions.fastapi import transactional
from quorate.transactions.sync import Coordinator, Transaction

pytestmark = pytest.mark.slow

WITHDRAW = "update accounts set balance = balance - 7 where id = 1"
DEPOSIT = "update accounts set balance = balance + 7 where id = 1"


@contextmanager
def served(app: FastAPI) -> Iterator[httpx.Client]:
    server = uvicorn.Server(uvicorn.Config(app, log_config=None))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            until(lambda: server.started, "uvicorn has started")
            # uvicorn closes a connection after an exception, so none is used twice.
            with httpx.Client(base_url=url, timeout=None, verify=False, headers={"Connection": "close"}) as client:
                yield client
        finally:
            server.should_exit = True
            thread.join()


def in_process(app: FastAPI) -> httpx.AsyncClient:
    """Return a client that runs the application in the caller's task, and raises its exceptions."""
    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop")


@pytest.fixture
def coordinator(bank: Bank, decisions: MemoryLog) -> Iterator[Coordinator]:
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as made:
        yield made


def transfer(tx: Transaction) -> None:
    tx.enlist("orders").execute(WITHDRAW)
    tx.enlist("stock").cursor().execute(DEPOSIT)


def test_tutorial_with_more_requests_than_threads(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    """All requests need one row, and there are more of them than threads and connections together."""
    bank.my_run("create table capes (amount int) engine = InnoDB")
    bank.my_run("insert into capes values (70)")
    monkeypatch.setenv("HEROES_URL", bank.postgres.url)
    monkeypatch.setenv("STOCK_URL", bank.mariadb.url)
    names: dict[str, Any] = {"XaDatabase": type(bank.participants()[1])}
    code = (ROOT / "examples/transactions/with_fastapi.py").read_text().replace("MariaDB(", "XaDatabase(")
    exec(code.replace('space="heroes"', f'space="heroes", timeout={TRANSACTION_TIMEOUT}'), names)
    try:
        with served(names["app"]) as client, ThreadPoolExecutor(80) as threads:
            responses = list(threads.map(lambda n: client.post("/heroes/", json={"name": str(n)}), range(80)))
        assert sorted(response.status_code for response in responses) == [200] * 70 + [409] * 10
        created = {(one.json()["id"], one.json()["name"]) for one in responses if one.status_code == 200}
        assert set(bank.pg_run("select id, name from hero")) == created
        assert bank.my_run("select amount from capes") == [(0,)]
        bank.my_run("update capes set amount = 2")
        for _ in range(2):  # The lifespan starts the coordinator again, as it does for each of a user's tests.
            with TestClient(names["app"]) as restarted:
                assert restarted.post("/heroes/", json={"name": "Deadpond"}).status_code == 200
    finally:
        names["engine"].dispose()
        bank.pg_run("drop table hero")
        bank.my_run("drop table capes")


def test_status_follows_the_outcome(bank: Bank, coordinator: Coordinator) -> None:
    app, engine = FastAPI(), create_engine(bank.postgres.url)
    entered, disconnected = threading.Event(), threading.Event()

    def get_session() -> Iterator[Session]:
        with Session(engine) as session:
            # As a dependency does that looks up the user.
            session.execute(text("select count(*) from accounts"))
            yield session

    @app.post("/{fault}")
    def post(
        fault: str,
        session: Annotated[Session, Depends(get_session)],
        tx: Annotated[Transaction, transactional(coordinator)],
    ) -> int | None:
        tx.enlist(session).execute(text(WITHDRAW))
        tx.enlist("stock").cursor().execute(DEPOSIT)
        if fault == "client":
            entered.set()
            assert disconnected.wait(TRANSACTION_TIMEOUT)
        actions: dict[str, Any] = {
            "exception": lambda: 1 // 0,
            "commit": session.commit,
            "close": session.close,
            "response": lambda: "not a number",
            "vote": lambda: session.execute(text("notify orders")).close(),
            "disconnect": lambda: session.execute(text("select pg_terminate_backend(pg_backend_pid())")),
        }
        if fault == "conflict":
            raise HTTPException(409)
        return actions[fault]() if fault in actions else None

    failures = {
        "conflict": 409, "exception": 500, "commit": 500, "response": 500, "close": 503, "vote": 503, "disconnect": 503,
    }  # fmt: skip
    with served(app) as client:
        assert {fault: client.post(f"/{fault}").status_code for fault in failures} == failures
        bank.check(moved=0)
        assert client.post("/none").status_code == 200
        bank.check(moved=7)
        with socket.create_connection((client.base_url.host, client.base_url.port)) as impatient:
            impatient.sendall(b"POST /client HTTP/1.1\r\nHost: shop\r\n\r\n")
            assert entered.wait(TRANSACTION_TIMEOUT)
        disconnected.set()
    bank.check(moved=14)
    engine.dispose()


def test_request_that_waits_too_long_for_a_thread_gets_503(bank: Bank, coordinator: Coordinator) -> None:
    app, entered, refused = FastAPI(), threading.Event(), threading.Event()
    one, other = transactional(coordinator), transactional(coordinator)

    @app.post("/nested", dependencies=[one, other])
    def nested() -> None:
        """The second transaction joins the first, and does not wait for the first one's thread."""

    @app.post("/slow")
    def slow(tx: Annotated[Transaction, one]) -> None:
        transfer(tx)
        entered.set()
        refused.wait()

    @app.post("/late", dependencies=[transactional(coordinator, 0.01)])
    def late() -> None:
        raise AssertionError

    async def main() -> None:
        current_default_thread_limiter().total_tokens = 1
        async with in_process(app) as client:
            assert (await client.post("/nested")).status_code == 200
            first = asyncio.create_task(client.post("/slow"))
            try:
                assert await asyncio.to_thread(entered.wait, TRANSACTION_TIMEOUT)
                assert (await asyncio.wait_for(client.post("/late"), TRANSACTION_TIMEOUT)).status_code == 503
            finally:
                refused.set()
            assert (await first).status_code == 200

    asyncio.run(main())
    bank.check(moved=7)


@pytest.mark.parametrize("during", ["function", "abandoned function", "commit"])
def test_cancelled_request_is_atomic(
    bank: Bank, coordinator: Coordinator, during: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A request is cancelled while its thread works. The coordinator's connections are in autocommit mode."""
    app, entered, cancelled, ended = FastAPI(), threading.Event(), threading.Event(), threading.Event()

    is_abandoned = during == "abandoned function"

    async def abandoning(*call: Any, **arguments: Any) -> Any:
        """Let the thread outlive its request, as anyio did before 4.17."""
        return await asyncio.to_thread(*call, **arguments)

    if is_abandoned:
        monkeypatch.setattr("fastapi.routing.run_in_threadpool", abandoning)

    def pause(*_: object) -> None:
        entered.set()
        assert cancelled.wait(TRANSACTION_TIMEOUT)

    def get_resource() -> Iterator[None]:
        try:
            yield
        finally:
            ended_first.append(ended.is_set())

    @app.post("/", dependencies=[Depends(get_resource)])
    def post(tx: Annotated[Transaction, transactional(coordinator)]) -> None:
        if during == "commit":
            transfer(tx)
            tx.on_commit(pause)
            tx.on_commit(ended.set)
            return
        try:
            connection = tx.enlist("orders")
            tx.enlist("stock").cursor().execute(DEPOSIT)
            pause()
            connection.execute(WITHDRAW)
        finally:
            ended.set()

    async def main() -> None:
        async with in_process(app) as client:
            request = asyncio.create_task(client.post("/"))
            assert await asyncio.to_thread(entered.wait, TRANSACTION_TIMEOUT)
            request.cancel()
            await asyncio.wait([request], timeout=None if is_abandoned else 0.05)
            cancelled.set()
            await asyncio.wait([request])
            assert request.cancelled()
            assert await asyncio.to_thread(ended.wait, TRANSACTION_TIMEOUT)

    ended_first: list[bool] = []
    asyncio.run(main())
    # A server releases the locks of a closed connection a little later.
    bank.pg_run("select * from accounts for update")
    bank.my_run("select * from accounts for update")
    assert ended_first == [not is_abandoned]
    bank.check(moved=7 if during == "commit" else 0)


def test_block_and_its_savepoints_span_the_threads_of_a_request(bank: Bank, coordinator: Coordinator) -> None:
    app, engine = FastAPI(), create_engine(bank.postgres.url)

    @app.post("/")
    def post(tx: Annotated[Transaction, transactional(coordinator)]) -> None:
        with pytest.raises(UsageError, match="is not enlisted"), engine.begin() as beside:
            beside.execute(text(WITHDRAW))
        with tx.enlist(engine).begin_nested() as savepoint:
            transfer(tx)
            savepoint.rollback()
        with coordinator.transaction() as inner:
            transfer(inner)

    with served(app) as client:
        assert client.post("/").status_code == 200
    engine.dispose()
    bank.check(moved=7)


def test_coordinator_of_the_other_kind_is_refused(bank: Bank, coordinator: Coordinator) -> None:
    asynchronous = aio.Coordinator(MemoryLog(), bank.participants(), sweep_every=None, space="other")
    app, ran = FastAPI(), []
    async_tx = transactional(asynchronous, TRANSACTION_TIMEOUT)

    @app.post("/def", dependencies=[async_tx])
    def blocking() -> None:
        ran.append("def")

    @app.post("/async", dependencies=[transactional(coordinator)])
    async def on_the_loop() -> None:
        ran.append("async def")

    def enlisting(tx: Annotated[aio.Transaction, async_tx]) -> None:
        _ = tx.enlist("orders")

    @app.post("/dependency", dependencies=[Depends(enlisting)])
    async def after_a_thread() -> None:
        pass

    @app.post("/forgotten")
    async def forgotten(tx: Annotated[aio.Transaction, async_tx]) -> None:
        await (await tx.enlist("orders")).execute(WITHDRAW)
        _ = tx.enlist(AsyncSession())

    async def main() -> None:
        async with asynchronous, in_process(app) as client:
            for path, message in {
                "/def": r"blocking is a def function.*quorate\.transactions\.sync\.Coordinator",
                "/async": r"on_the_loop is an async def function.*quorate\.transactions\.Coordinator",
                "/dependency": r"tx\.enlist\(\) at .* was not awaited",
                "/forgotten": r"tx\.enlist\(\) at .* was not awaited",
            }.items():
                with pytest.raises(UsageError, match=message):
                    await client.post(path)

    asyncio.run(main())
    assert ran == []
    bank.check(moved=0)


def test_session_does_not_commit_alone_after_a_forgotten_await(bank: Bank, decisions: MemoryLog) -> None:
    async def main() -> None:
        engine = create_async_engine(bank.postgres.url)
        async with (
            aio.Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator,
            AsyncSession(engine) as session,
        ):
            with pytest.raises(UsageError, match=r"is not enlisted.*await"):  # noqa: PT012
                async with coordinator.transaction(TRANSACTION_TIMEOUT) as tx:
                    forgotten = tx.enlist(session)
                    await session.execute(text(WITHDRAW))
            await session.commit()
            forgotten.close()
        await engine.dispose()

    asyncio.run(main())
    bank.check(moved=0)


def test_connection_of_the_other_kind(bank: Bank, coordinator: Coordinator) -> None:
    engine, async_engine = create_engine(bank.postgres.url), create_async_engine(bank.postgres.url)
    parameters = dict(bank.mariadb.parameters)

    async def main() -> None:
        connections: list[Any] = [
            await psycopg.AsyncConnection.connect(bank.postgres.conninfo),
            await asyncpg.connect(bank.postgres.url.replace("+psycopg", "")),
            await aiomysql.connect(db=parameters.pop("database"), **parameters),
        ]
        with coordinator.transaction() as blocking:
            for what in (*connections, async_engine, AsyncSession(async_engine), async_sessionmaker(async_engine)):
                with pytest.raises(UsageError, match=r"asynchronous \w+ needs quorate\.transactions\.Coordinator"):
                    blocking.enlist(what)
        await connections[0].close()
        await connections[1].close()
        await connections[2].ensure_closed()
        async with (
            aio.Coordinator(MemoryLog(), bank.participants(), sweep_every=None, space="other") as asynchronous,
            asynchronous.transaction(TRANSACTION_TIMEOUT) as tx,
        ):
            for what in (engine, Session(engine), sessionmaker(engine)):
                with pytest.raises(UsageError, match=r"blocking \w+ needs quorate\.transactions\.sync\.Coordinator"):
                    await tx.enlist(what)
            (await tx.enlist(pg)).execute(WITHDRAW)
            (await tx.enlist(my)).cursor().execute(DEPOSIT)

    with bank.pg() as pg, bank.my() as my:
        asyncio.run(main())
    bank.check(moved=7)


def test_block_that_a_def_dependency_would_hide_is_refused(bank: Bank, coordinator: Coordinator) -> None:
    app = FastAPI()

    def own_transaction() -> Iterator[Transaction]:
        with coordinator.transaction() as tx:
            yield tx

    def pay() -> None:
        with coordinator.transaction() as tx:
            transfer(tx)

    def pay_first() -> Iterator[None]:
        pay()
        yield

    def pay_last() -> Iterator[None]:
        yield
        with coordinator.transaction() as tx:
            transfer(tx)

    app.post("/cleanup", dependencies=[Depends(pay_last)])(pay)
    app.post("/decorated")(contextmanager(own_transaction)()(pay))
    app.post("/hidden", dependencies=[Depends(own_transaction, scope="function")])(pay)
    app.post("/closed", dependencies=[Depends(pay_first)])(pay)

    async def request() -> None:
        async with in_process(app) as client:
            with pytest.raises(UsageError, match="FastAPI hides"):
                await client.post("/hidden")
            for path in "/closed", "/cleanup", "/decorated":
                assert (await client.post(path)).status_code == 200

    asyncio.run(request())
    bank.check(moved=35)
