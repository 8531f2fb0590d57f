"""Sends events with confluent-kafka, as the records that Debezium's outbox event router would send."""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.common.extras import importing
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.outbox.table import Event

log = logging.getLogger(__name__)

_DEFAULTS: Final = {
    "client.id": "quorate-outbox",
    "enable.idempotence": True,
    "message.timeout.ms": 30_000,
    # As Java's producer, so that a key stays in its partition when Kafka Connect replaces the relay.
    "partitioner": "murmur2_random",
    # All keys wait while the producer finds out that a topic does not exist.
    "topic.metadata.propagation.max.ms": 5000,
}
_RESERVED: Final = (
    "acks", "default.topic.config", "delivery.report.only.error", "request.required.acks", "transactional.id",
)  # fmt: skip
"""With these settings, an event could be deleted before it is safe, or could never be confirmed."""
_ERRORS_OF_A_TOPIC: Final = ("TOPIC_AUTHORIZATION_FAILED", "TOPIC_EXCEPTION", "UNKNOWN_TOPIC_OR_PART", "_UNKNOWN_TOPIC")
_ERRORS_OF_A_RECORD: Final = (
    "INVALID_RECORD", "MSG_SIZE_TOO_LARGE", "POLICY_VIOLATION", "RECORD_LIST_TOO_LARGE", "_INVALID_ARG",
)  # fmt: skip
_TICK: Final = 200 * MILLISECOND
_METADATA_TIMEOUT: Final = 5 * SECOND


class Receipt(NamedTuple):
    """The result of publishing. An event that is in neither collection must be sent again."""

    published: list[Event]
    refused: dict[Event, str]
    problem: str
    """The reason why other events were not published, or ""."""


class Publisher:
    """A producer for one thread. Raises UsageError if a setting is invalid."""

    def __init__(self, settings: Mapping[str, Any], topic_prefix: str, stopped: Callable[[], bool]) -> None:
        with importing("outbox", "the outbox's relay"):
            from confluent_kafka import KafkaException, Producer
        for name, value in settings.items():
            if name.removeprefix("topic.") in _RESERVED and not (name.endswith("acks") and value in ("all", "-1", -1)):
                raise UsageError(f"the relay does not allow the producer's setting {name}")
        if not settings.get("bootstrap.servers"):
            raise UsageError("the relay needs Kafka's address, in the producer's setting bootstrap.servers")
        chosen = {**_DEFAULTS, "logger": log, **settings}
        if "delivery.timeout.ms" in chosen:
            del chosen["message.timeout.ms"]  # The two names are aliases.
        try:
            self._producer = Producer(chosen)
        except KafkaException as error:
            raise UsageError(f"the producer's settings are invalid: {error.args[0].str()}") from None
        self._exception, self._prefix, self._stopped = KafkaException, topic_prefix, stopped

    def close(self) -> None:
        """Drop the records that have not been acknowledged."""
        self._producer.purge()
        self._producer.flush(0)

    def poll(self) -> None:
        """Pass on the producer's log lines, and let it call the user's callbacks, such as ``oauth_cb``."""
        self._producer.poll(0)

    def publish(self, events: Sequence[Event]) -> Receipt:
        """Send events with different keys, and wait for their acknowledgments."""
        errors = self._send(events)
        refused = {}
        for topic in {self._topic(event) for event, error in errors.items() if error.name() in _ERRORS_OF_A_TOPIC}:
            # The producer may remember an error that an operator has since resolved.
            try:
                self._producer.list_topics(topic, _METADATA_TIMEOUT / SECOND)
            except self._exception as error:
                errors |= {event: error.args[0] for event in errors if self._topic(event) == topic}
        for event in [event for event, error in errors.items() if _is_permanent(error)]:
            # Kafka refuses a whole batch, so only an event that fails alone is to blame.
            del errors[event]
            if (again := self._send([event]).get(event)) is not None:
                errors[event] = again
                if not _is_permanent(again):
                    break
                refused[event] = f"{again.name()}: {again.str()}"
        problems = (f"{self._topic(event)}: {error.str()}" for event, error in errors.items() if event not in refused)
        return Receipt([event for event in events if event not in errors], refused, next(problems, ""))

    def _topic(self, event: Event) -> str:
        return self._prefix + event.aggregate_type

    def _send(self, events: Sequence[Event]) -> dict[Event, Any]:
        """Return the error of each event that was not acknowledged."""
        from confluent_kafka import KafkaError

        errors: dict[Event, Any] = dict.fromkeys(events, KafkaError(KafkaError._INTR, "the relay has stopped"))

        def report(event: Event, error: Any, _: object) -> None:
            if error is None:
                del errors[event]
            else:
                errors[event] = error

        for event in events:
            headers: Any = [("id", event.id), ("type", event.type)]
            try:
                self._producer.produce(
                    self._topic(event),
                    event.payload,
                    event.aggregate_id,
                    headers=headers,
                    on_delivery=partial(report, event),
                )
            except BufferError:
                errors[event] = KafkaError(KafkaError._QUEUE_FULL)
            except ValueError as error:
                errors[event] = KafkaError(KafkaError._INVALID_ARG, str(error))
            except self._exception as error:
                errors[event] = error.args[0]
        while self._producer.flush(_TICK / SECOND) and not self._stopped():
            pass
        return dict(errors)


def _is_permanent(error: Any) -> bool:
    return error.name() in (*_ERRORS_OF_A_TOPIC, *_ERRORS_OF_A_RECORD)
