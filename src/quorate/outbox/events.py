"""Adds events to the caller's transaction."""

import json
import re
from collections.abc import Callable
from typing import Any, Final
from uuid import UUID, uuid4

from quorate.outbox import connections
from quorate.outbox.connections import Statement, Steps
from quorate.outbox.dialects import Dialect, checked_name

TOPIC_PART: Final = re.compile(r"[A-Za-z0-9._-]*")
_INSERT: Final = (
    "insert into quorate_outbox (id, aggregatetype, aggregateid, type, payload) values (%s, %s, %s, %s, %s)"
)


def add(connection: Any, aggregate_type: str, aggregate_id: str | int | UUID, event_type: str, payload: object) -> UUID:
    """Add an event to the connection's transaction. A relay publishes it at least once if that commits.

    Events with the same ``aggregate_type`` and ``aggregate_id`` keep their order, provided that the earlier one was
    added in the same transaction or had been committed. So change or lock the aggregate's row before this call.

    Args:
        connection: A connection of psycopg 3 or 2, PyMySQL or Django, or a session or connection of SQLAlchemy.
            A session is flushed first.
        aggregate_type: The end of the topic's name, such as ``order`` for ``outbox.event.order``.
        aggregate_id: The record's key, of 1 to 255 characters.
        event_type: The record's header ``type``, of 1 to 255 characters.
        payload: The record's value. A ``str`` is sent as UTF-8, None as a null value, and all else as JSON.

    Returns:
        The event's id, which is the record's header ``id``.

    Raises:
        NoTransactionError: The connection is in autocommit mode, and no transaction is open.
        TypeError: The connection is of another kind, or the payload cannot be encoded as JSON.
        ValueError: A name is empty or too long, a text has no UTF-8 encoding, or ``aggregate_type`` cannot be part
            of a topic's name.
    """
    return connections.run(connection, _insertion(aggregate_type, aggregate_id, event_type, payload))


async def add_async(
    connection: Any, aggregate_type: str, aggregate_id: str | int | UUID, event_type: str, payload: object
) -> UUID:
    """Add an event with psycopg 3, asyncpg, aiomysql or SQLAlchemy's asyncio API. Otherwise it is like ``add``.

    Args:
        connection: The connection or session of the transaction.
        aggregate_type: The end of the topic's name.
        aggregate_id: The record's key.
        event_type: The record's header ``type``.
        payload: The record's value.
    """
    return await connections.run_async(connection, _insertion(aggregate_type, aggregate_id, event_type, payload))


def _insertion(
    aggregate_type: str, aggregate_id: object, event_type: str, payload: object
) -> Callable[[Dialect], Steps[UUID]]:
    if not TOPIC_PART.fullmatch(checked_name("aggregate_type", aggregate_type)):
        raise ValueError(f"aggregate_type is {aggregate_type!r}, expected only ASCII letters, digits, '.', '_' and '-'")
    row = (
        aggregate_type,
        checked_name("aggregate_id", str(aggregate_id) if isinstance(aggregate_id, int | UUID) else aggregate_id),
        checked_name("event_type", event_type),
        payload if payload is None or isinstance(payload, str) else json.dumps(payload, allow_nan=False),
    )
    for text in row:
        (text or "").encode()  # Not every driver refuses a surrogate.

    def insert(_: Dialect) -> Steps[UUID]:
        yield Statement(_INSERT, (str(event_id := uuid4()), *row))
        return event_id

    return insert
