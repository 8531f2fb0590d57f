"""A consumed record, and its form in the table of dead letters."""

import json
import logging
import sys
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import asdict, dataclass
from typing import Any, Final

from quorate.outbox.inbox import id_of

log = logging.getLogger(__name__)

_FOLDED_HEADERS: Final = "outbox.headers"
"""Debezium sends the outbox's column ``headers`` as this one header."""


@dataclass(frozen=True, kw_only=True)
class Event:
    """A record for a consumer's handler. Invalid UTF-8 in its strings is decoded with ``surrogateescape``.

    Attributes:
        id: The UUID in the header ``id``, or else ``topic/partition/offset/timestamp``.
        key: The record's key, which is the aggregate's id.
        value: The payload.
        headers: The last value of each header, unless it is null.
        topic: The record's topic.
        partition: The record's partition.
        offset: The record's offset.
    """

    id: str
    key: str | None
    value: bytes | None
    headers: Mapping[str, str]
    topic: str
    partition: int
    offset: int

    @property
    def type(self) -> str | None:
        """The header ``type``."""
        return self.headers.get("type")

    def json(self) -> Any:
        """Return the payload, parsed as JSON, or None for a null payload. Raises ValueError."""
        return None if self.value is None else json.loads(self.value)

    def __str__(self) -> str:
        return f"event {self.id} ({self.topic}, partition {self.partition}, offset {self.offset})"


def from_message(message: Any) -> Event:
    """Convert a message of confluent-kafka."""
    try:
        message.headers()
    except SystemError, ValueError:
        # Drop unreadable headers. Otherwise this one record would stop the consumer again after each restart.
        log.warning("ignoring unreadable headers at %s/%s/%s", message.topic(), message.partition(), message.offset())
        message.set_headers([])
    headers = {name: _text(value) for name, value in dict(message.headers() or ()).items() if value is not None}
    return Event(
        id=id_of(message),
        key=None if message.key() is None else _text(message.key()),
        value=message.value(),
        headers=_unfolded(headers),
        topic=message.topic(),
        partition=message.partition(),
        offset=message.offset(),
    )


def to_json(event: Event) -> str:
    """Encode an event without loss, in ASCII, which a database of any encoding can store."""
    return json.dumps(asdict(event), default=_text)


def from_json(text: str | bytes) -> Event:
    fields = json.loads(text)
    if fields["value"] is not None:
        fields["value"] = fields["value"].encode(errors="surrogateescape")
    return Event(**fields)


def span(event: Event, group: str) -> AbstractContextManager[object]:
    """Continue the event's trace, if the application has imported OpenTelemetry."""
    if "opentelemetry.trace" not in sys.modules:
        return nullcontext()
    from opentelemetry import trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    return trace.get_tracer("quorate.outbox").start_as_current_span(
        f"process {event.topic}",
        TraceContextTextMapPropagator().extract(event.headers),
        trace.SpanKind.CONSUMER,
        {
            "messaging.system": "kafka",
            "messaging.consumer.group.name": group,
            "messaging.destination.name": event.topic,
            "messaging.message.id": event.id,
        },
    )


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _unfolded(headers: dict[str, str]) -> dict[str, str]:
    with suppress(KeyError, ValueError, RecursionError):
        folded = json.loads(headers[_FOLDED_HEADERS])
        if isinstance(folded, dict) and all(isinstance(value, str) for value in folded.values()):
            return folded | {name: value for name, value in headers.items() if name != _FOLDED_HEADERS}
    return headers
