"""Sends events with confluent-kafka, as the records that Debezium's outbox event router would send.

A *series* is a run of consecutive events with the same key. Kafka must never store one of them without all earlier
ones. Even an idempotent producer does not guarantee that, because it continues with the next batch if a batch is
refused or times out. A series is therefore sent in steps, and each step waits until the previous one is acknowledged:

1. The first event goes through a plain producer. A topic or partition that fails gets no further than this.
2. The second goes through a gapless producer. The partition then knows that producer's sequence numbers. Before that,
   Apache Kafka accepts any sequence number, so it could store a later batch after rejecting the first (KAFKA-15591).
3. All others follow at once. The broker rejects a gap in the sequence numbers, and the producer never skips a record:
   it has no timeout, and stops for good at an error (librdkafka's ``enable.gapless.guarantee``). It is then replaced.

A short series is sent one event at a time.

A delivery report counts as an acknowledgment only if it contains an offset. If a later batch succeeds, librdkafka also
reports an earlier batch as delivered, but without an offset.
"""

import json
import logging
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.common.extras import importing
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.outbox.core.messages import Failure, Route, Row, Series, SeriesOutcome

log = logging.getLogger(__name__)
# Hide the warning that librdkafka logs at each start, because the user has not chosen this setting and cannot change
# it.
log.addFilter(lambda record: "enable.gapless.guarantee is experimental" not in record.getMessage())

_DEFAULTS: Final = {
    "client.id": "quorate-outbox",
    "message.timeout.ms": 30_000,
    # Partition like Java's producer, so that a key stays in its partition if Kafka Connect replaces the relay.
    "partitioner": "murmur2_random",
    "topic.metadata.propagation.max.ms": 5000,
    # Refresh often, because a producer remembers that a topic is missing or forbidden until the next refresh.
    "topic.metadata.refresh.interval.ms": 3000,
    "metadata.max.age.ms": 900_000,
}
_PLAIN: Final = {"enable.idempotence": False}
"""Idempotence is off, because after an error an idempotent producer stops all partitions until all responses arrive."""
_GAPLESS: Final = {"enable.idempotence": True, "enable.gapless.guarantee": True, "message.timeout.ms": 0}
_ROUTES: Final[dict[Route, dict[str, int]]] = {
    Route.SHARED: {},
    # With few requests in flight, records wait in the producer and form larger batches, instead of queuing at a slow
    # broker as many small requests.
    Route.QUARANTINE: {"max.in.flight": 5},
    Route.UNBATCHED: {"batch.num.messages": 1},
}
_RESERVED: Final = (
    "acks", "default.topic.config", "delivery.report.only.error", "enable.gapless.guarantee",
    "message.send.max.retries", "queuing.strategy", "request.required.acks", "retries", "transactional.id",
)  # fmt: skip
"""The settings that users may not change, because events could be lost, reordered or never acknowledged."""
_TIMEOUT_NAMES: Final = ("message.timeout.ms", "delivery.timeout.ms")
_ERRORS_OF_A_BATCH: Final = (
    "INVALID_RECORD", "MSG_SIZE_TOO_LARGE", "POLICY_VIOLATION", "RECORD_LIST_TOO_LARGE", "_GAPLESS_GUARANTEE",
    "_INVALID_DIFFERENT_RECORD",
)  # fmt: skip
_SHORT_SERIES: Final = 3
_FLUSH: Final = 2 * MILLISECOND
"""How long ``poll`` waits for one producer. It is short, because the other producers are not served meanwhile."""
_PRODUCERS_MAX: Final = 32
"""The limit on the number of producers, because each uses a thread per broker.

Beyond this limit, quarantined topics (those that were recently slow or failed) share producers.
"""
_IDLE_MAX: Final = 60 * SECOND
_PURGE_TIMEOUT: Final = 1 * SECOND


class _Kind(NamedTuple):
    route: Route
    gapless: bool
    topic: str | None = None


@dataclass(slots=True, eq=False)
class _Channel:
    """A producer, and the transfers that wait for it, the oldest first."""

    producer: Any
    used_at: float
    transfers: dict[_Transfer, None] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class _Transfer:
    """A series in flight."""

    series: Series
    channel: _Channel | None = None
    """The channel of the latest step."""
    sent: int = 0
    sent_at: float = 0.0
    acknowledged: int = 0
    failure: Failure | None = None
    """The reason why the first unacknowledged event failed. Later delivery reports are ignored."""


class Publisher:
    """The relay's producers, for one thread. Raises UsageError if a setting is invalid."""

    def __init__(self, settings: Mapping[str, Any], topic_prefix: str) -> None:
        with importing("outbox", "the outbox's relay"):
            import confluent_kafka
        self._library: Any = confluent_kafka
        self._prefix = topic_prefix
        self._settings = _checked(settings)
        self._may_pipeline = str(settings.get("enable.idempotence")).lower() not in ("false", "f", "0")
        self._channels: dict[_Kind, _Channel] = {}
        self._ready: list[_Transfer] = []
        """The transfers whose step has ended."""
        try:
            for gapless in {False, self._may_pipeline}:
                self._open(_Kind(Route.SHARED, gapless))
        except confluent_kafka.KafkaException as error:
            self.close()
            raise UsageError(f"the producer's settings are invalid: {error.args[0].str()}") from None
        self._timeout = int(self._settings["message.timeout.ms"]) * MILLISECOND / SECOND

    def close(self) -> None:
        for kind in list(self._channels):
            self._discard(kind, Failure("the relay has stopped"))

    @property
    def idle(self) -> bool:
        return not (self._ready or any(channel.transfers for channel in self._channels.values()))

    def send(self, batch: Iterable[Series]) -> None:
        for series in batch:
            self._send_step(_Transfer(series))

    def poll(self) -> list[SeriesOutcome]:
        """Wait for a few milliseconds, unless nothing is in flight. This also runs callbacks, such as ``oauth_cb``."""
        waiting = [channel for channel in self._channels.values() if channel.transfers]
        latest = max(waiting, key=lambda channel: channel.used_at, default=None)
        for kind, channel in list(self._channels.items()):
            self._flush(kind, _FLUSH / SECOND if channel is latest else 0)
        ready, self._ready = self._ready, []
        outcomes = []
        for transfer in ready:
            if transfer.failure or transfer.acknowledged == len(transfer.series.events):
                outcomes.append(SeriesOutcome(transfer.series.events, transfer.acknowledged, transfer.failure))
            else:
                self._send_step(transfer)
        return outcomes

    def _open(self, kind: _Kind) -> _Channel:
        if kind.route is Route.SHARED or (kind not in self._channels and len(self._channels) >= _PRODUCERS_MAX):
            kind = kind._replace(topic=None)
        if kind not in self._channels:
            settings = self._settings | (_GAPLESS if kind.gapless else _PLAIN) | _ROUTES[kind.route]
            self._channels[kind] = _Channel(self._library.Producer(settings), time.monotonic())
        return self._channels[kind]

    def _flush(self, kind: _Kind, seconds: float) -> None:
        channel, now = self._channels[kind], time.monotonic()
        try:
            channel.producer.flush(seconds)
        except self._library.KafkaException as error:
            self._discard(kind, _failure(error.args[0]))
            return
        if oldest := next(iter(channel.transfers), None):
            if kind.gapless and 0 < self._timeout < now - oldest.sent_at:
                self._discard(kind, Failure(f"no response within {self._timeout:g} s"))
        elif kind.route is not Route.SHARED and now - channel.used_at > _IDLE_MAX / SECOND:
            self._discard(kind, Failure("the producer was idle"))

    def _discard(self, kind: _Kind, failure: Failure) -> None:
        """Drop a producer, and fail the series that wait for it."""
        channel = self._channels.pop(kind)
        # Break the reference cycle through pending delivery callbacks, which the garbage collector cannot see.
        producer, channel.producer = channel.producer, None
        with suppress(self._library.KafkaException):
            producer.poll(0)
        for transfer in list(channel.transfers):
            self._end_step(channel, transfer, failure)
        with suppress(self._library.KafkaException):
            producer.purge()
            producer.flush(_PURGE_TIMEOUT / SECOND)

    def _send_step(self, transfer: _Transfer) -> None:
        events, first = transfer.series.events, transfer.sent
        gapless = self._may_pipeline and len(events) > _SHORT_SERIES and first > 0
        try:
            channel = self._open(_Kind(transfer.series.route, gapless, events[0].key[0]))
            end = len(events) if gapless and transfer.channel is channel else first + 1
            for index in range(first, end):
                event = events[index]
                channel.producer.produce(
                    self._prefix + event.key[0],
                    event.payload,
                    _encoded(event.key[1]),
                    headers=[(name, _encoded(value)) for name, value in headers_of(event).items()],
                    on_delivery=partial(self._on_report, channel, transfer, index),
                )
                transfer.sent += 1
        except (BufferError, ValueError, self._library.KafkaException) as error:
            # If some events were sent, this is not a failure yet. The next step starts with the event that raised.
            if transfer.sent == first:
                is_kafka_error = isinstance(error, self._library.KafkaException)
                transfer.failure = Failure(_failure(error.args[0]).text if is_kafka_error else str(error))
                self._ready.append(transfer)
                return
        transfer.channel = channel
        transfer.sent_at = channel.used_at = time.monotonic()
        channel.transfers[transfer] = None

    def _on_report(self, channel: _Channel, transfer: _Transfer, index: int, error: Any, message: Any) -> None:
        if transfer.failure:
            return
        if error is not None:
            self._end_step(channel, transfer, _failure(error))
        elif (offset := message.offset()) is None or offset < 0 or index != transfer.acknowledged:
            self._end_step(channel, transfer, Failure("the producer has reported no offset"))
        else:
            transfer.acknowledged += 1
            if transfer.acknowledged == transfer.sent:
                self._end_step(channel, transfer, None)

    def _end_step(self, channel: _Channel, transfer: _Transfer, failure: Failure | None) -> None:
        transfer.failure = failure
        del channel.transfers[transfer]
        self._ready.append(transfer)


def _checked(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings with the defaults. Raises UsageError."""
    chosen = {**_DEFAULTS, "logger": log}
    for name, value in settings.items():
        short = name.removeprefix("topic.")
        if short in _RESERVED and not (name.endswith("acks") and value in ("all", "-1", -1)):
            raise UsageError(f"the relay does not allow the producer's setting {name}")
        if short == "partitioner" and value == "random":
            raise UsageError("the relay does not allow the random partitioner, expected one that follows the key")
        chosen[_TIMEOUT_NAMES[0] if short in _TIMEOUT_NAMES else name] = value
    if not chosen.get("bootstrap.servers"):
        raise UsageError("the relay needs Kafka's address, in the producer's setting bootstrap.servers")
    return chosen


def _failure(error: Any) -> Failure:
    return Failure(f"{error.name()}: {error.str()}", error.name() in _ERRORS_OF_A_BATCH)


def _encoded(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def headers_of(event: Row) -> dict[str, str]:
    """Return the record's headers. Raises ValueError if the column is invalid, for example after a manual INSERT."""
    headers = {"id": event.id, "type": event.type, "traceparent": event.traceparent, "tracestate": event.tracestate}
    if event.headers is not None:
        further = None
        with suppress(ValueError, RecursionError):
            further = json.loads(event.headers)
        if not isinstance(further, dict) or not all(isinstance(value, str) for value in further.values()):
            raise ValueError("the column headers is invalid, expected a JSON object whose values are strings")
        headers |= {name: value for name, value in further.items() if headers.get(name) is None}
    return {name: value for name, value in headers.items() if value is not None}
