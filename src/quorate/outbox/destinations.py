"""Routes a relay's events to Kafka or to the application's function.

An outbox has one lease, so one relay has to serve both. A task goes only to the function, even if there is none: in
Kafka, it would be acknowledged and deleted, but never run.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.outbox.caller import Caller, PendingEvent
from quorate.outbox.core.messages import Series, SeriesOutcome
from quorate.outbox.publisher import Publisher
from quorate.outbox.tasks import AGGREGATE_TYPE

_POLL: Final = 2 * MILLISECOND


class Destinations:
    """The destinations of one relay, for one thread. Raises UsageError if a setting of Kafka's producer is invalid."""

    def __init__(
        self, kafka: Mapping[str, Any] | None, topic_prefix: str, send: Callable[[PendingEvent], object] | None
    ) -> None:
        self._prefix = topic_prefix
        self._publisher = None if kafka is None else Publisher(kafka, topic_prefix)
        self._caller = Caller(send or _refuse_task)

    def close(self) -> None:
        self._caller.close()
        if self._publisher is not None:
            self._publisher.close()

    @property
    def idle(self) -> bool:
        return self._caller.idle and (self._publisher is None or self._publisher.idle)

    def send(self, batch: Sequence[Series]) -> None:
        self._caller.send(series for series in batch if not self._is_for_kafka(series.events[0].key[0]))
        if self._publisher is not None:
            self._publisher.send([series for series in batch if self._is_for_kafka(series.events[0].key[0])])

    def poll(self) -> list[SeriesOutcome]:
        """Wait for a few milliseconds, unless nothing is in flight."""
        outcomes = [] if self._publisher is None else self._publisher.poll()
        return outcomes + self._caller.poll(0 if outcomes else _POLL / SECOND)

    def describe(self, aggregate_type: str, reason: str) -> str:
        """Return the message for an event that is stuck."""
        if self._is_for_kafka(aggregate_type):
            return f"Kafka has not acknowledged an event for {self._prefix}{aggregate_type}: {reason}"
        return f"an event of {aggregate_type} has not been sent: {reason}"

    def _is_for_kafka(self, aggregate_type: str) -> bool:
        return self._publisher is not None and aggregate_type != AGGREGATE_TYPE


def _refuse_task(_: PendingEvent) -> None:
    raise UsageError("the relay cannot send tasks, expected --celery, --django-tasks or the argument send")
