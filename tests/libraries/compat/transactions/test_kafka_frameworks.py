"""Kafka events beside the rows of SQLAlchemy and Django, on a real PostgreSQL and a real broker."""

import asyncio
import gc
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from tests.libraries.compat.transactions.kafka_shop import Shop
from tests.support import snippets
from tests.support.limits import TIMEOUT_S

from quorate.errors import UsageError
from quorate.transactions import AbortedError
from quorate.transactions import Coordinator as AsyncCoordinator
from quorate.transactions.sync import Coordinator


@pytest.fixture
def coordinator(shop: Shop) -> Iterator[Coordinator]:
    with Coordinator.from_file(shop.file, sweep_every=None) as made:
        yield made


@pytest.fixture
def engine(shop: Shop, coordinator: Coordinator) -> Iterator[Engine]:
    made = coordinator.bind(create_engine(shop.url("psycopg")), "orders")
    yield made
    made.dispose()


def insert(shop: Shop, item: str) -> Any:
    return text(f"insert into {shop.name} values ('{item}')")


def test_first_documentation_example(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(shop.file.parent)
    shop.sql(f"alter table {shop.name} add amount int")
    program = snippets.snippet("guides/transactions/kafka.md", "with Coordinator(").replace("orders", shop.name)
    program = program.replace("host=db1 dbname=shop user=app", shop.postgres.conninfo)
    program = program.replace("kafka1:9092,kafka2:9092", shop.cluster.bootstrap)
    exec(program.replace("transaction()", f"transaction({TIMEOUT_S})"), {})
    assert (shop.rows(), shop.events()) == (["apples"], ['{"amount": 3}'])


def test_documentation_examples_with_sessions(shop: Shop, coordinator: Coordinator, engine: Engine) -> None:
    class Base(DeclarativeBase):
        """The registry of the model."""

    class Order(Base):
        __tablename__ = shop.name
        item: Mapped[str] = mapped_column(primary_key=True)

    names = {"Session": Session, "Order": Order, "engine": engine, "coordinator": coordinator, "events": "events"}
    for mark in ("tx.enlist(session)", "coordinator.enlist(session"):
        exec(snippets.snippet("guides/transactions/kafka.md", mark).replace('"orders"', repr(shop.name)), names)
    assert shop.rows() == shop.events() == ["apples", "pears"]


def test_abandoned_session_leaves_no_branch(shop: Shop, coordinator: Coordinator, engine: Engine) -> None:
    producer = coordinator.enlist(Session(engine, twophase=True), "events")
    gc.collect()
    with pytest.raises(UsageError, match="no longer active"):
        producer.send(shop.name, "too late")


@pytest.mark.parametrize("style", ["enlisted", "bound"])
def test_session_savepoints_keep_rows_and_events_equal(
    shop: Shop, coordinator: Coordinator, engine: Engine, style: str
) -> None:
    def order(item: str) -> None:
        coordinator.enlist(session, "events").send(shop.name, item)
        session.execute(insert(shop, item))

    with Session(engine, twophase=style == "bound") as session, ExitStack() as block:
        if style == "enlisted":
            block.enter_context(coordinator.transaction()).enlist(session)
        else:
            block.enter_context(session.begin())
        with suppress(KeyError), session.begin_nested():
            order("enlisted after the savepoint")
            raise KeyError
        order("a")
        with pytest.raises(IntegrityError), session.begin_nested():
            order("a")
        with suppress(KeyError), session.begin_nested():
            coordinator.enlist(session, "events").send(shop.name, "no statement, so no SAVEPOINT")
            raise KeyError
        with session.begin_nested():
            order("b")
            with suppress(KeyError), session.begin_nested():
                with session.begin_nested():
                    order("released into a savepoint that is rolled back")
                raise KeyError
        with suppress(KeyError), session.connection().begin_nested():
            order("savepoint of the connection")
            raise KeyError
        session.begin_nested()
        order("c")
    assert shop.rows() == shop.events() == ["a", "b", "c"]


def test_bound_session_commits_events_with_or_without_rows(
    shop: Shop, coordinator: Coordinator, engine: Engine
) -> None:
    with Session(engine, twophase=True) as session:
        for rows in (True, False):
            for end in ("commit", "rollback", "close", "prepare", "refused"):
                item = f"{end} {rows}"
                if rows:
                    session.execute(insert(shop, item))
                producer = coordinator.enlist(session, "events")
                producer.send(shop.name, item)
                if end == "refused":
                    producer.send("no-such-topic", item)
                    with pytest.raises(AbortedError, match="no-such-topic"):
                        session.commit()
                else:
                    getattr(session, end)()
                if end == "prepare":
                    session.commit()
                assert not session.in_transaction()
                with pytest.raises(UsageError, match="no longer active"):
                    producer.send(shop.name, "too late")
    assert shop.rows() == ["commit True", "prepare True"]
    assert shop.events() == ["commit True", "prepare True", "commit False", "prepare False"]


def test_session_that_would_commit_by_itself_is_refused(shop: Shop, coordinator: Coordinator, engine: Engine) -> None:
    with Session(engine) as session, pytest.raises(UsageError, match="twophase=True"):
        coordinator.enlist(session, "events")
    with Session(engine, twophase=True) as session, pytest.raises(UsageError, match="only Kafka"):
        coordinator.enlist(session, "orders")
    unbound = create_engine(shop.url("psycopg"))
    with Session(unbound, twophase=True) as session:
        session.execute(insert(shop, "row first"))
        with pytest.raises(UsageError, match="not bound"):
            coordinator.enlist(session, "events")
    with Session(unbound, twophase=True) as session:
        coordinator.enlist(session, "events").send(shop.name, "event first")
        with pytest.raises(UsageError, match="not bound"):
            session.execute(insert(shop, "event first"))
    unbound.dispose()
    assert shop.rows() == shop.events() == []


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_async_sessions(shop: Shop, driver: str) -> None:
    async def work(session: AsyncSession, producer: Any, item: str) -> None:
        producer.send(shop.name, item)
        await session.execute(insert(shop, item))
        with suppress(IntegrityError):
            async with session.begin_nested():
                producer.send(shop.name, "duplicate")
                await session.execute(insert(shop, item))

    async def main() -> None:
        engine = create_async_engine(shop.url(driver))
        async with AsyncCoordinator.from_file(shop.file, sweep_every=None) as coordinator:
            async with AsyncSession(engine) as session, coordinator.transaction() as tx:
                await work(await tx.enlist(session), await tx.enlist("events"), "a")
            async with AsyncSession(coordinator.bind(engine, "orders"), twophase=True) as session:
                for item, end in (("b", session.commit), ("c", session.rollback)):
                    await work(session, await coordinator.enlist(session, "events"), item)
                    await end()
                (await coordinator.enlist(session, "events")).send(shop.name, "no row")
                await session.commit()
                await session.execute(insert(shop, "no event"))
                coordinator.enlist(session, "events")
                with pytest.raises(UsageError, match=r"coordinator\.enlist\(\) at .* was not awaited"):
                    await session.commit()
        await engine.dispose()

    asyncio.run(main())
    assert (shop.rows(), shop.events()) == (["a", "b"], ["a", "b", "no row"])


_DJANGO = """
import sys
from contextlib import suppress
from django.conf import settings
from django.db import IntegrityError, connection, transaction
from quorate.transactions import AbortedError
from quorate.transactions.sync import Coordinator

file, port, name = sys.argv[1:]
database = {"HOST": "127.0.0.1", "PORT": port, "USER": "postgres", "NAME": "postgres"}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}})

def order(item):
    tx.enlist("events").send(name, item)
    connection.cursor().execute(f"insert into {name} values (%s)", [item])

with Coordinator.from_file(file, sweep_every=None) as coordinator:
    with coordinator.transaction() as tx:
        tx.enlist(connection)
        with suppress(KeyError), transaction.atomic():
            order("enlisted after the savepoint")
            raise KeyError
        order("a")
        with transaction.atomic():
            order("b")
            with suppress(IntegrityError), transaction.atomic():
                order("a")
            with transaction.atomic():
                order("marked for rollback")
                transaction.set_rollback(True)
    with suppress(AbortedError), coordinator.transaction() as tx:
        tx.enlist(connection)
        with suppress(KeyError), transaction.atomic(savepoint=False):
            order("no savepoint")
            raise KeyError
assert "_savepoint" not in vars(transaction.get_connection())
"""


def test_django_atomic_blocks_keep_rows_and_events_equal(shop: Shop) -> None:
    """Django's settings belong to the process, so the program has its own."""
    arguments = [str(shop.file), str(shop.postgres.port), shop.name]
    subprocess.run([sys.executable, "-c", _DJANGO, *arguments], check=True, timeout=TIMEOUT_S)
    assert shop.rows() == shop.events() == ["a", "b"]
