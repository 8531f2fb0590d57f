"""The outbox's consumers on each kind of connection. A test writes one handler, as a coroutine, for all of them."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import asyncpg
import psycopg
import pymysql

from quorate import outbox
from quorate.runtime.coroutines import resolved

POSTGRES_KINDS = [
    *("url", "async url", "psycopg", "asyncpg"),
    *("sessions psycopg", "engine psycopg2", "async sessions asyncpg", "async engine psycopg"),
]
MYSQL_KINDS = ["url mysql", "async url mysql", "pymysql", "sessions pymysql", "async sessions aiomysql"]
FAST = {
    "auto.commit.interval.ms": 20,
    "fetch.wait.max.ms": 10,
    "topic.metadata.refresh.interval.ms": 200,
}
Handler = Callable[[Any, outbox.Event], Awaitable[None]]


async def execute(connection: Any, sql: str) -> None:
    if hasattr(connection, "begin_nested"):  # SQLAlchemy
        import sqlalchemy

        await resolved(connection.execute(sqlalchemy.text(sql)))
    else:
        await resolved((getattr(connection, "execute", None) or connection.query)(sql))


def _database(kind: str, address: str) -> tuple[Any, Any]:
    """Return the consumer's first argument, and its engine if it has one."""
    if "url" in kind:
        return address, None

    # This import is expensive, and `make test` uses only URLs.
    import sqlalchemy
    from sqlalchemy import orm
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

    url, plain = sqlalchemy.make_url(address), address.replace("+psycopg", "")

    def with_open_transaction() -> Any:
        connection: Any = (
            psycopg.connect(plain, row_factory=psycopg.rows.dict_row)
            if kind == "psycopg"
            else pymysql.connect(**url.translate_connect_args(username="user"))
        )
        connection.cursor().execute("select * from quorate_inbox")
        return connection

    if kind in ("psycopg", "pymysql"):
        return with_open_transaction, None
    if kind == "asyncpg":
        return lambda: asyncpg.connect(plain), None
    url = url.set(drivername=f"{url.get_backend_name()}+{kind.rpartition(' ')[2]}")
    engine: Any = create_async_engine(url) if "async" in kind else sqlalchemy.create_engine(url)
    if "engine" in kind:
        return engine, engine
    return async_sessionmaker(engine) if "async" in kind else orm.sessionmaker(engine), engine


@contextmanager
def consuming(
    kind: str, url: str, kafka: dict[str, Any], topic: str, handler: Handler, **options: Any
) -> Iterator[outbox.Consumer | outbox.AsyncConsumer]:
    """Run a consumer in a thread. Its group has the topic's name."""
    database, engine = _database(kind, url)
    options = {"group": topic, "topics": [topic], "retry_pause": 0.01, **options}

    def blocking_handler(connection: Any, event: outbox.Event) -> None:
        with suppress(StopIteration):
            next(handler(connection, event).__await__())

    consumer = (
        outbox.AsyncConsumer(database, FAST | kafka, handler=handler, **options)
        if "async" in kind
        else outbox.Consumer(database, FAST | kafka, handler=blocking_handler, **options)
    )

    async def run() -> None:
        try:
            await resolved(consumer.run())
        finally:
            if engine:
                await resolved(engine.dispose())

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(asyncio.run, run())
        try:
            yield consumer
        finally:
            consumer.stop()
            running.result()
