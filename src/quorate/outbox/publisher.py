"""Sends events with confluent-kafka, as the records that Debezium's outbox event router would send."""

import logging
import time
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from quorate.common.extras import importing
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.outbox.table import Event

log = logging.getLogger(__name__)

_DEFAULTS: Final = {
    "client.id": "quorate-outbox",
    "enable.idempotence": True,
    "message.timeout.ms": 30_000,
    # As Java's producer, so that a key stays in its partition when Kafka Connect replaces the relay.
    "partitioner": "murmur2_random",
    # The events of a missing topic occupy the window for this long.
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
RETRY_PAUSE: Final = 1 * SECOND
_METADATA_TIMEOUT: Final = 1 * SECOND


@dataclass(slots=True)
class _Queue:
    """The events of one key. The other fields describe the first, which is in flight unless ``retry_at`` is set."""

    events: deque[Event]
    sent_at: float
    error: Any = None
    retry_at: float | None = None


class Publisher:
    """The relay's window of events, and its producers, for one thread. Raises UsageError if a setting is invalid."""

    def __init__(self, settings: Mapping[str, Any], topic_prefix: str) -> None:
        with importing("outbox", "the outbox's relay"):
            from confluent_kafka import KafkaError, KafkaException, Producer
        for name, value in settings.items():
            if name.removeprefix("topic.") in _RESERVED and not (name.endswith("acks") and value in ("all", "-1", -1)):
                raise UsageError(f"the relay does not allow the producer's setting {name}")
        if not settings.get("bootstrap.servers"):
            raise UsageError("the relay needs Kafka's address, in the producer's setting bootstrap.servers")
        chosen = {**_DEFAULTS, "logger": log, **settings}
        if "delivery.timeout.ms" in chosen:
            del chosen["message.timeout.ms"]  # The two names are aliases.
        try:
            self._producers = [Producer(chosen)]
        except KafkaException as error:
            raise UsageError(f"the producer's settings are invalid: {error.args[0].str()}") from None
        self._new_unbatched_producer = partial(Producer, {**chosen, "batch.num.messages": 1})
        self._exception, self._error, self._prefix = KafkaException, KafkaError, topic_prefix
        self._queues: dict[tuple[str, str], _Queue] = {}
        self._results: dict[Event, str] = {}

    def close(self) -> None:
        self.drop_unsent()
        for producer in self._producers:
            producer.purge()
            producer.flush(0)

    def window(self) -> list[Event]:
        return [event for queue in self._queues.values() for event in queue.events]

    def longest_wait(self) -> float:
        """Return the seconds for which the oldest event that was sent has waited for Kafka, or 0 without events."""
        return time.monotonic() - min(queue.sent_at for queue in self._queues.values()) if self._queues else 0.0

    def problem(self, seconds: float) -> str:
        """Describe an event that has had a retriable error, or has waited for ``seconds``. Otherwise return ""."""
        limit = time.monotonic() - seconds
        for (aggregate_type, _), queue in self._queues.items():
            if (failed := queue.error is not None and not _is_permanent(queue.error)) or queue.sent_at <= limit:
                reason = queue.error.str() if failed else f"no result within {seconds:g} s"
                return f"Kafka has not acknowledged an event for {self._prefix}{aggregate_type}: {reason}"
        return ""

    def send(self, events: Iterable[Event]) -> None:
        """Add events to the window, in order."""
        now = time.monotonic()
        for event in events:
            if queue := self._queues.get(key := (event.aggregate_type, event.aggregate_id)):
                queue.events.append(event)
            else:
                queue = self._queues[key] = _Queue(deque([event]), now)
                self._produce(queue, self._producers[0])

    def drop_unsent(self) -> None:
        """Keep only the events that are in flight."""
        self._queues = {key: queue for key, queue in self._queues.items() if queue.retry_at is None}
        for queue in self._queues.values():
            queue.events = deque([queue.events[0]])

    def flush(self, seconds: float) -> dict[Event, str]:
        """Publish until the window is empty or the time has passed. This also runs callbacks, such as ``oauth_cb``.

        Return the events that have left the window: with "" if Kafka has acknowledged them, or else with its error.
        """
        now = time.monotonic()
        self._retry([queue for queue in self._queues.values() if queue.retry_at is not None and queue.retry_at <= now])
        for producer in self._producers:
            producer.flush(seconds / len(self._producers))
        if self._queues:
            time.sleep(max(now + seconds - time.monotonic(), 0))
        results, self._results = self._results, {}
        return results

    def _retry(self, due: list[_Queue]) -> None:
        """Send events again, in such a way that the same permanent error proves that Kafka refuses them."""
        for name in {queue.events[0].aggregate_type for queue in due if queue.error.name() in _ERRORS_OF_A_TOPIC}:
            try:  # The producer may remember an error that an operator has since resolved.
                self._producers[0].list_topics(self._prefix + name, _METADATA_TIMEOUT / SECOND)
            except self._exception as error:
                for queue in [queue for queue in due if queue.events[0].aggregate_type == name]:
                    queue.error = error.args[0]
        for queue in due:
            # Kafka refuses a whole batch, so only an event that fails alone is to blame.
            alone = queue.error.name() in _ERRORS_OF_A_RECORD
            if alone and len(self._producers) == 1:
                self._producers.append(self._new_unbatched_producer())
            self._produce(queue, self._producers[alone])

    def _produce(self, queue: _Queue, producer: Any) -> None:
        event, report, queue.retry_at = queue.events[0], partial(self._report, queue), None
        topic, headers = self._prefix + event.aggregate_type, [("id", event.id), ("type", event.type)]
        try:
            producer.produce(topic, event.payload, event.aggregate_id, headers=headers, on_delivery=report)
        except BufferError:
            report(self._error(self._error._QUEUE_FULL))
        except ValueError as error:
            report(self._error(self._error._INVALID_ARG, str(error)))
        except self._exception as error:
            report(error.args[0])

    def _report(self, queue: _Queue, error: Any, _: object = None) -> None:
        now, event = time.monotonic(), queue.events[0]
        if error is None:
            self._results[queue.events.popleft()] = ""
            queue.sent_at, queue.error = now, None
        elif _is_permanent(error) and queue.error is not None and queue.error.code() == error.code():
            self._results[event] = f"{error.name()}: {error.str()}"
            queue.events.clear()
        else:
            queue.error, queue.retry_at = error, now if _is_permanent(error) else now + RETRY_PAUSE / SECOND
            return
        if queue.events:
            self._produce(queue, self._producers[0])
        else:
            del self._queues[event.aggregate_type, event.aggregate_id]


def _is_permanent(error: Any) -> bool:
    return error.name() in (*_ERRORS_OF_A_TOPIC, *_ERRORS_OF_A_RECORD)
