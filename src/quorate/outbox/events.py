"""Adds events to the caller's transaction.

If you pass a SQLAlchemy session, ``add`` flushes it first. A session cannot flush inside an ``after_flush`` listener,
so pass ``session.connection()`` there.
"""

import base64
import json
import re
import sys
from collections.abc import Mapping, Sequence
from datetime import date, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID, uuid4

from quorate.outbox.connections import join_transaction
from quorate.outbox.dialects import MYSQL, checked_name, dialect_of
from quorate.runtime.coroutines import run_blocking

TOPIC_PART: Final = re.compile(r"[A-Za-z0-9._-]*")
_RESERVED_HEADERS: Final = ("id", "type", "outbox.headers")
_TRACE_HEADERS: Final = ("traceparent", "tracestate")
_TRACE_HEADER: Final = re.compile(r"[\t -~]{0,32768}")
"""Matches a valid value of a trace header.

W3C Trace Context allows only these characters. The length is limited because MySQL may truncate a much longer value.
"""
_INSERT: Final = (
    "insert into quorate_outbox (id, aggregatetype, aggregateid, type, traceparent, tracestate, headers, payload) "
    "values (%s, %s, %s, %s, %s, %s, %s, {})"
)


def add(
    connection: Any,
    aggregate_type: str,
    aggregate_id: str | int | UUID,
    event_type: str,
    payload: object,
    *,
    headers: Mapping[str, str] | None = None,
) -> UUID:
    """Add an event to the connection's transaction. A relay publishes it at least once if the transaction commits.

    Events with the same ``aggregate_type`` and ``aggregate_id`` keep their order, provided that the earlier one was
    added in the same transaction, or was committed before the later one is added. To ensure that, change or lock the
    aggregate's row before this call.

    The call is one INSERT, and never commits. Like any other INSERT, it is lost unless you commit afterwards.

    A session that can use several databases is refused, because the event could commit in one database while your
    change fails in another. This applies if you use ``binds``, Flask-SQLAlchemy's ``SQLALCHEMY_BINDS``, or your own
    ``get_bind``. Flush such a session yourself, and pass ``session.connection(bind_arguments={"mapper": Order})``.

    With another ORM, pass what runs that ORM's transaction:

    - SQLModel: the session.
    - Peewee: ``db.connection()``, inside ``atomic()``.
    - Pony: ``db.get_connection()``.
    - Tortoise, with ``aadd``: the connection from the transaction's ``acquire_connection()``.
    - Piccolo, with ``aadd``: ``transaction.connection``.

    Args:
        connection: A connection of psycopg 3 or 2, PyMySQL, sqlite3 or Django, or a session or connection of
            SQLAlchemy. A session is flushed first.
        aggregate_type: The end of the topic's name, such as ``order`` for ``outbox.event.order``.
        aggregate_id: The record's key, of 1 to 255 characters.
        event_type: The record's header ``type``, of 1 to 255 characters.
        payload: The record's value. Bytes are sent unchanged, a ``str`` as UTF-8, None as a null value, and all else
            as JSON. In JSON, a UUID or a ``Decimal`` becomes a string, and a date or a time an ISO 8601 string.
        headers: Further headers of the record. OpenTelemetry's current span, if any, supplies ``traceparent`` and
            ``tracestate``, unless you pass one of them.

    Returns:
        The event's id, which is the record's header ``id``.

    Raises:
        NoTransactionError: The connection is in autocommit mode, and no transaction is open.
        TypeError: The connection is not supported, a session can use several databases, a header is not a ``str``,
            or the payload has no JSON encoding.
        ValueError: A name is empty or too long, a text has no UTF-8 encoding, ``aggregate_type`` cannot be part
            of a topic's name, or a header is named ``id``, ``type`` or ``outbox.headers``.

    Examples:
        >>> with connection:
        ...     _ = connection.execute("update stock set units = 9 where item = 'apples'")
        ...     event_id = outbox.add(connection, "stock", "apples", "sold", {"units": 1})
    """
    columns = _text_columns(aggregate_type, aggregate_id, event_type, headers)
    return run_blocking(_insert(connection, columns, _encode_payload(payload), is_async=False))


async def aadd(
    connection: Any,
    aggregate_type: str,
    aggregate_id: str | int | UUID,
    event_type: str,
    payload: object,
    *,
    headers: Mapping[str, str] | None = None,
) -> UUID:
    """Add an event with psycopg 3, asyncpg, aiomysql or SQLAlchemy's asyncio API. Otherwise it is like ``add``.

    Args:
        connection: The connection or session of the transaction.
        aggregate_type: The end of the topic's name.
        aggregate_id: The record's key.
        event_type: The record's header ``type``.
        payload: The record's value.
        headers: Further headers of the record.

    Examples:
        >>> import psycopg
        >>> async with await psycopg.AsyncConnection.connect(postgres_url) as database:
        ...     cursor = await database.execute("update stock set units = units - 1 where item = 'apples'")
        ...     event_id = await outbox.aadd(database, "stock", "apples", "sold", {"units": 1})
    """
    columns = _text_columns(aggregate_type, aggregate_id, event_type, headers)
    return await _insert(connection, columns, _encode_payload(payload), is_async=True)


async def _insert(connection: Any, columns: Sequence[str | None], payload: bytes | None, *, is_async: bool) -> UUID:
    adapter = await join_transaction(connection, is_async=is_async)
    event_id = uuid4()
    if dialect_of(adapter.vendor) is MYSQL and payload is not None:
        # Send Base64, because aiomysql cannot send bytes. See lab/upstream/aiomysql_bytes_parameter.sh.
        encoded = base64.b64encode(payload).decode()
        await adapter.execute(_INSERT.format("from_base64(%s)"), str(event_id), *columns, encoded)
    else:
        await adapter.execute(_INSERT.format("%s"), str(event_id), *columns, payload)
    return event_id


def _text_columns(aggregate_type: str, aggregate_id: object, event_type: str, headers: object) -> Sequence[str | None]:
    if not TOPIC_PART.fullmatch(checked_name("aggregate_type", aggregate_type)):
        raise ValueError(f"aggregate_type is {aggregate_type!r}, expected only ASCII letters, digits, '.', '_' and '-'")
    row = (
        aggregate_type,
        checked_name("aggregate_id", str(aggregate_id) if isinstance(aggregate_id, int | UUID) else aggregate_id),
        checked_name("event_type", event_type),
        *_header_columns({} if headers is None else headers),
    )
    for text in row:
        (text or "").encode()  # This raises for a lone surrogate, which some drivers would accept.
    return row


def _encode_payload(payload: object) -> bytes | None:
    if payload is None:
        return None
    if isinstance(payload, bytes | bytearray | memoryview):
        return bytes(payload)
    if isinstance(payload, str):
        return payload.encode()
    return json.dumps(payload, allow_nan=False, default=_json_string).encode()


def _json_string(value: object) -> str:
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID | Decimal):
        return str(value)  # Use a string, because most parsers would round a JSON number to a float.
    raise TypeError(
        f"the payload has a value of type {type(value).__name__}, expected JSON's types, UUID, Decimal, date or time"
    )


def _header_columns(headers: object) -> tuple[str | None, str | None, str | None]:
    """Return the values of the columns ``traceparent``, ``tracestate`` and ``headers``."""
    if not isinstance(headers, Mapping):
        raise TypeError(f"headers is of type {type(headers).__name__}, expected a mapping of str to str")
    for name, value in headers.items():
        if checked_name("a header's name", name) in _RESERVED_HEADERS:
            raise ValueError(f"the header {name!r} is set by the outbox, expected another name")
        if "\0" in name:  # librdkafka would cut the name off at the null character.
            raise ValueError(f"the header {name!r} has a null character, expected another name")
        if not isinstance(value, str):
            raise TypeError(f"the header {name!r} is of type {type(value).__name__}, expected str")
        if name in _TRACE_HEADERS and not _TRACE_HEADER.fullmatch(value):
            raise ValueError(f"the header {name!r} is invalid, expected up to 32,768 printable ASCII characters")
    others = dict(headers)
    trace = {name: others.pop(name) for name in _TRACE_HEADERS if name in others} or _trace_context()
    return trace.get("traceparent"), trace.get("tracestate"), json.dumps(others, ensure_ascii=False) if others else None


def _trace_context() -> dict[str, str]:
    """Return the W3C headers of the current span. An application that traces has already imported OpenTelemetry."""
    headers: dict[str, str] = {}
    if "opentelemetry.trace" in sys.modules:
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        TraceContextTextMapPropagator().inject(headers)
    return headers
