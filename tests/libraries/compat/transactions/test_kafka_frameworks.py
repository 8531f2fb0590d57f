"""Kafka events beside the rows of SQLAlchemy and Django, on a real PostgreSQL and a real broker."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from tests.libraries.compat.transactions.kafka_shop import Shop
from tests.support import snippets
from tests.support.limits import TIMEOUT_S

from quorate.transactions import Coordinator as AsyncCoordinator
from quorate.transactions.sync import Coordinator


@pytest.fixture
def coordinator(shop: Shop) -> Iterator[Coordinator]:
    with Coordinator.from_file(shop.file, sweep_every=None) as made:
        yield made


@pytest.fixture
def engine(shop: Shop) -> Iterator[Engine]:
    made = create_engine(shop.url("psycopg"))
    yield made
    made.dispose()


def insert(shop: Shop, item: str) -> Any:
    return text(f"insert into {shop.name} values ('{item}')")


def test_first_documentation_example(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(shop.file.parent)
    shop.sql(f"alter table {shop.name} add amount int")
    program = snippets.snippet("fix/transactions-participants.md", "kafka1:9092").replace("orders", shop.name)
    program = program.replace("host=db1 dbname=shop user=app", shop.postgres.conninfo)
    program = program.replace("kafka1:9092,kafka2:9092", shop.cluster.bootstrap)
    exec(program.replace("transaction()", f"transaction({TIMEOUT_S})"), {})
    assert (shop.rows(), shop.events()) == (["apples"], ['{"amount": 3}'])


def test_an_orm_object_and_an_event_commit_together(shop: Shop, coordinator: Coordinator, engine: Engine) -> None:
    class Base(DeclarativeBase):
        """The registry of the model."""

    class Order(Base):
        __tablename__ = shop.name
        item: Mapped[str] = mapped_column(primary_key=True)

    with Session(engine) as session, coordinator.transaction() as tx:
        tx.enlist(session).add(Order(item="apples"))
        tx.enlist("events").send(shop.name, b"apples")
    assert shop.rows() == shop.events() == ["apples"]


def test_session_savepoints_keep_rows_and_events_equal(shop: Shop, coordinator: Coordinator, engine: Engine) -> None:
    def order(item: str) -> None:
        tx.enlist("events").send(shop.name, item)
        session.execute(insert(shop, item))

    with Session(engine) as session, coordinator.transaction() as tx:
        tx.enlist(session)
        with suppress(KeyError), session.begin_nested():
            order("enlisted after the savepoint")
            raise KeyError
        order("a")
        with pytest.raises(IntegrityError), session.begin_nested():
            order("a")
        with suppress(KeyError), session.begin_nested():
            tx.enlist("events").send(shop.name, "no statement, so no SAVEPOINT")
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
        async with (
            AsyncCoordinator.from_file(shop.file, sweep_every=None) as coordinator,
            AsyncSession(engine) as session,
            coordinator.transaction() as tx,
        ):
            await work(await tx.enlist(session), await tx.enlist("events"), "a")
        await engine.dispose()

    asyncio.run(main())
    assert (shop.rows(), shop.events()) == (["a"], ["a"])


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
