"""Lets a consumer apply each event once, by recording its id in the transaction that applies it.

An event is recorded as ``TOPIC/UUID``, because a service may pass the id of one event on to an event in another topic.
A row with only the UUID, as earlier versions wrote it, stands for that id in all topics until it expires.

PostgreSQL uses snapshot isolation at levels above ``read committed``, and so does MariaDB with
``innodb_snapshot_isolation``. If two consumers then process the same event, ``Inbox.record`` can raise a serialization
failure, and the transaction must be retried.
"""

import time
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final
from uuid import UUID

from quorate.outbox.connections import join_transaction
from quorate.outbox.dialects import MYSQL, POSTGRESQL, SQLITE, checked_name, dialect_of
from quorate.runtime.coroutines import run_blocking
from quorate.sql.adapter import Adapter

RETENTION: Final = timedelta(days=14)
_RETENTION_MAX: Final = timedelta(days=36_500)
"""The longest retention. A much longer one would give dates outside the range that the databases support."""
_PURGE_ROWS: Final = 200
_PURGES_PER_RETENTION: Final = 10_000
"""With the default retention, old ids are removed about every two minutes."""


class Inbox:
    """The ids of the events that one consumer has applied. It holds no connection, and threads may share it.

    Args:
        consumer: The name under which the ids are stored, of 1 to 255 characters. All instances of a consumer must use
            the same name, such as their ``group.id``, and different consumers must use different names.
        retention: How long an id is kept. An event that arrives again after this time is applied again.

    Raises:
        ValueError: The name is empty or too long, or the retention is not positive.

    Examples:
        >>> inbox = outbox.Inbox("shipping")
        >>> with connection:
        ...     inbox.record(connection, "order-17"), inbox.record(connection, "order-17")
        (True, False)
    """

    def __init__(self, consumer: str, *, retention: timedelta = RETENTION) -> None:
        self._consumer = checked_name("consumer", consumer)
        self._expiry = Expiry(consumer, retention)

    def record(self, connection: Any, message: Any) -> bool:
        """Record a message's id in the connection's transaction, and return whether it is new.

        Apply the message in the same transaction if the result is True, and commit its offset only after that
        transaction. If another transaction is recording the same id, this call waits for its outcome. Now and then,
        the call also deletes up to 200 ids that are older than the retention.

        Args:
            connection: A connection or session, as for ``add``.
            message: A message of confluent-kafka, kafka-python or aiokafka. Its id is its topic and the UUID in its
                header ``id``, or else its topic, partition, offset and timestamp. A ``str`` or ``UUID`` is itself the
                id.

        Raises:
            NoTransactionError: The connection is in autocommit mode, and no transaction is open.
            TypeError: The connection or the message has an unsupported type.
            ValueError: The message is an error of confluent-kafka, or an id of the wrong length.
        """
        return run_blocking(self._record(connection, message, is_async=False))

    async def arecord(self, connection: Any, message: Any) -> bool:
        """Record a message's id on a connection or session for asyncio. See ``Inbox.record``."""
        return await self._record(connection, message, is_async=True)

    async def _record(self, connection: Any, message: Any, *, is_async: bool) -> bool:
        message_id = row_id = id_of(message)
        if not isinstance(message, str | UUID):
            row_id = row_id_of(message.topic() if callable(message.topic) else message.topic, message_id)
        adapter = await join_transaction(connection, is_async=is_async)
        if not await _insert_new(adapter, self._consumer, row_id):
            return False
        if row_id != message_id and await has_row(adapter, self._consumer, message_id):
            return False
        await self._expiry.purge_if_due(adapter)
        return True


def row_id_of(topic: str, event_id: str) -> str:
    """Return the id of an event's row in the inbox. An id that is not a UUID already contains the topic."""
    return event_id if "/" in event_id else f"{topic}/{event_id}"


async def has_row(adapter: Adapter, consumer: str, row_id: str) -> bool:
    """Return whether the inbox has a row, without changing what the transaction's later statements see."""
    row = "from quorate_inbox where consumer = %s and id = %s"
    if dialect_of(adapter.vendor) is not MYSQL:
        return bool(await adapter.fetch(f"select 1 {row}", consumer, row_id))
    # In InnoDB, a plain read would take the snapshot before the handler has its locks, and a locking read would block
    # inserts into the gap. An insert does neither.
    if not await _insert_new(adapter, consumer, row_id):
        return True
    await adapter.execute(f"delete {row}", consumer, row_id)
    return False


async def _insert_new(adapter: Adapter, consumer: str, row_id: str) -> bool:
    sql = dialect_of(adapter.vendor).insert_new.format("quorate_inbox (consumer, id) values (%s, %s)")
    return bool(await adapter.execute(sql, consumer, row_id))


class Expiry:
    """Deletes the old ids of one consumer, a few at a time. Raises ValueError if the retention is not positive."""

    def __init__(self, consumer: str, retention: timedelta) -> None:
        if retention <= timedelta(0):
            raise ValueError(f"retention is {retention}, expected a positive time")
        self._consumer = consumer
        self._retention = min(retention, _RETENTION_MAX).total_seconds()
        self._next_purge = time.monotonic()

    async def purge_if_due(self, adapter: Adapter) -> None:
        """Delete old ids in the adapter's transaction, without waiting for a lock."""
        if time.monotonic() < self._next_purge:
            return
        dialect = dialect_of(adapter.vendor)
        old = f"from quorate_inbox where consumer = %s and received_at < {dialect.after(-self._retention)}"
        oldest = f"{old} order by received_at limit {_PURGE_ROWS}"
        if dialect is POSTGRESQL:
            ids = f"array(select id {oldest} for update skip locked)"
            sql = f"delete from quorate_inbox where consumer = %s and id = any({ids})"
            count = await adapter.execute(sql, self._consumer, self._consumer)
        elif dialect is SQLITE:
            count = await adapter.execute(f"delete {old}", self._consumer)
        else:
            # The cast avoids bytes, which some versions of aiomysql cannot send back.
            rows = await adapter.fetch(f"select cast(id as char) as id {oldest}", self._consumer)
            count = len(rows)
            # Lock one row at a time, and stop at the first locked row. Otherwise InnoDB would block inserts into the
            # gaps around the rows of a multi-row statement, and into the gap after each skipped row.
            for row in rows:
                key = (self._consumer, row["id"])
                if not await adapter.fetch(f"select 1 {old} and id = %s for update skip locked", *key):
                    break
                await adapter.execute("delete from quorate_inbox where consumer = %s and id = %s", *key)
        if count < _PURGE_ROWS:
            self._next_purge = time.monotonic() + self._retention / _PURGES_PER_RETENTION


def id_of(message: Any) -> str:
    """Return the id of a message's event."""
    if isinstance(message, str | UUID):
        return checked_name("the id", str(message))
    fields = ("headers", "topic", "partition", "offset", "timestamp")
    if not all(hasattr(message, field) for field in fields):
        raise TypeError(f"the message is of type {type(message).__name__}, expected a consumer's message, str or UUID")
    headers, topic, partition, offset, timestamp = (getattr(message, field) for field in fields)
    if callable(headers):
        if message.error():
            raise ValueError(f"the message is the error {message.error().name()}, expected a record")
        headers, topic, partition, offset, timestamp = headers(), topic(), partition(), offset(), timestamp()[1]
    # Use the header "id" only if it is a UUID. Other producers may put values there that are not unique.
    with suppress(ValueError):
        return str(UUID((dict(headers or ()).get("id") or b"").decode()))
    # Include the timestamp, because a recreated topic reuses its offsets, but not its timestamps.
    return f"{topic}/{partition}/{offset}/{timestamp}"
