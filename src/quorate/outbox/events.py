"""Adds events to the caller's transaction."""

import base64
import json
import re
import sys
from collections.abc import Callable, Coroutine, Mapping
from datetime import date, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID, uuid4

from quorate.outbox import connections
from quorate.outbox.connections import Statement, Steps
from quorate.outbox.dialects import MYSQL, Dialect, checked_name

TOPIC_PART: Final = re.compile(r"[A-Za-z0-9._-]*")
_RESERVED_HEADERS: Final = ("id", "type", "outbox.headers")
_TRACE_HEADERS: Final = ("traceparent", "tracestate")
_TRACE_HEADER: Final = re.compile(r"[\t -~]{0,32768}")
"""W3C Trace Context allows only these characters. MySQL may truncate a much longer value."""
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
    """Add an event to the connection's transaction. A relay publishes it at least once if that commits.

    Events with the same ``aggregate_type`` and ``aggregate_id`` keep their order, provided that the earlier one was
    added in the same transaction or had been committed. So change or lock the aggregate's row before this call.

    If SQLAlchemy's ``with`` block ends without a commit, a rollback or an exception, it raises
    ``UncommittedEventError``. Any other such close logs an error, except with asyncpg, psycopg2 and sqlite3.

    Args:
        connection: A connection of psycopg 3 or 2, PyMySQL, sqlite3 or Django, or a session or connection of
            SQLAlchemy. A session is flushed first.
        aggregate_type: The end of the topic's name, such as ``order`` for ``outbox.event.order``.
        aggregate_id: The record's key, of 1 to 255 characters.
        event_type: The record's header ``type``, of 1 to 255 characters.
        payload: The record's value. Bytes are sent unchanged, a ``str`` as UTF-8, None as a null value, and all else
            as JSON. There, a UUID or a ``Decimal`` becomes a string, as does a date or a time, in ISO 8601.
        headers: Further headers of the record. OpenTelemetry's current span, if any, supplies ``traceparent`` and
            ``tracestate``, unless you pass one of them.

    Returns:
        The event's id, which is the record's header ``id``.

    Raises:
        NoTransactionError: No transaction is open, and the connection is psycopg2's or in autocommit mode.
        TypeError: The connection is of another kind, a header is no ``str``, or the payload has no JSON encoding.
        ValueError: A name is empty or too long, a text has no UTF-8 encoding, ``aggregate_type`` cannot be part
            of a topic's name, or a header is named ``id``, ``type`` or ``outbox.headers``.
    """
    insertion = _insertion(aggregate_type, aggregate_id, event_type, payload, headers)
    connections.refuse_unguarded_begin(connection)
    event_id = connections.run(connection, insertion)
    connections.expect_commit(connection)
    return event_id


def add_async(
    connection: Any,
    aggregate_type: str,
    aggregate_id: str | int | UUID,
    event_type: str,
    payload: object,
    *,
    headers: Mapping[str, str] | None = None,
) -> Coroutine[Any, Any, UUID]:
    """Add an event with psycopg 3, asyncpg, aiomysql or SQLAlchemy's asyncio API. Otherwise it is like ``add``.

    If the call is not awaited, the commit raises ``UsageError``, and commits nothing.

    Args:
        connection: The connection or session of the transaction.
        aggregate_type: The end of the topic's name.
        aggregate_id: The record's key.
        event_type: The record's header ``type``.
        payload: The record's value.
        headers: Further headers of the record.
    """
    insertion = _insertion(aggregate_type, aggregate_id, event_type, payload, headers)
    return connections.run_async(connection, insertion, adds_event=True)


def _insertion(
    aggregate_type: str, aggregate_id: object, event_type: str, payload: object, headers: object
) -> Callable[[Dialect], Steps[UUID]]:
    if not TOPIC_PART.fullmatch(checked_name("aggregate_type", aggregate_type)):
        raise ValueError(f"aggregate_type is {aggregate_type!r}, expected only ASCII letters, digits, '.', '_' and '-'")
    row = (
        aggregate_type,
        checked_name("aggregate_id", str(aggregate_id) if isinstance(aggregate_id, int | UUID) else aggregate_id),
        checked_name("event_type", event_type),
        *_header_columns({} if headers is None else headers),
    )
    for text in row:
        (text or "").encode()  # Not every driver refuses a surrogate.
    value = _encode_payload(payload)

    def insert(dialect: Dialect) -> Steps[UUID]:
        event_id = uuid4()
        if dialect is MYSQL and value is not None:
            # aiomysql cannot send bytes. See findings/aiomysql_bytes_parameter.sh.
            yield Statement(_INSERT.format("from_base64(%s)"), (str(event_id), *row, base64.b64encode(value).decode()))
        else:
            yield Statement(_INSERT.format("%s"), (str(event_id), *row, value))
        return event_id

    return insert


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
        return str(value)  # Most parsers would round a number to a float.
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
        if "\0" in name:  # librdkafka would end the name there.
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
