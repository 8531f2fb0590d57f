"""Passes events to a function of the application, in place of Kafka.

The function runs in worker threads, so that a slow call neither delays the other keys nor lets the relay's lease
expire. One thread handles a whole series, and stops at its first failure, which keeps the order of each key.
"""

import inspect
import json
import threading
import traceback
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, NamedTuple

from quorate.errors import UsageError
from quorate.outbox.core.messages import Failure, Row, Series, SeriesOutcome
from quorate.outbox.publisher import headers_of

_THREADS: Final = 8
_ERROR_MAX: Final = 2000


class PendingEvent(NamedTuple):
    """An event of the outbox, as a relay's ``send`` function gets it.

    Attributes:
        id: The event's UUID, which is the same in each duplicate.
        aggregate_type: As passed to ``add``.
        aggregate_id: As passed to ``add``.
        type: The event's type.
        payload: The encoded payload.
        headers: The headers that a Kafka record would have.
    """

    id: str
    aggregate_type: str
    aggregate_id: str
    type: str
    payload: bytes | None
    headers: Mapping[str, str]

    def json(self) -> Any:
        """Return the payload, parsed as JSON, or None for a null payload. Raises ValueError."""
        return None if self.payload is None else json.loads(self.payload)


def check_function(send: object) -> None:
    """Raise UsageError unless a ``Caller`` can call ``send``."""
    if not callable(send) or inspect.iscoroutinefunction(send):
        raise UsageError(f"send is {send!r}, expected a plain function, such as celery_sender(app)")


class Caller:
    """The worker threads of one relay. Its methods are for the relay's thread."""

    def __init__(self, function: Callable[[PendingEvent], object]) -> None:
        self._function = function
        self._waiting: SimpleQueue[Series | None] = SimpleQueue()
        self._outcomes: SimpleQueue[SeriesOutcome] = SimpleQueue()
        self._in_flight = self._threads = 0
        self._is_closed = False

    def close(self) -> None:
        """Let the threads end after their current calls."""
        self._is_closed = True
        for _ in range(self._threads):
            self._waiting.put(None)

    @property
    def idle(self) -> bool:
        return not self._in_flight

    def send(self, batch: Iterable[Series]) -> None:
        for series in batch:
            self._in_flight += 1
            self._waiting.put(series)
        while self._threads < min(self._in_flight, _THREADS):
            # Unlike an executor's threads, these do not keep the process alive if a call hangs.
            threading.Thread(target=self._work, name="quorate-outbox-send", daemon=True).start()
            self._threads += 1

    def poll(self, seconds: float) -> list[SeriesOutcome]:
        """Return the series that have ended. Wait up to ``seconds`` for the first one, unless none is in flight."""
        outcomes: list[SeriesOutcome] = []
        with suppress(Empty):
            while self._in_flight:
                outcomes.append(self._outcomes.get(timeout=0 if outcomes else seconds))
                self._in_flight -= 1
        return outcomes

    def _work(self) -> None:
        while (series := self._waiting.get()) is not None:
            sent, failure = 0, None
            for event in series.events:
                if failure := self._call(event):
                    break
                sent += 1
            self._outcomes.put(SeriesOutcome(series.events, sent, failure))

    def _call(self, row: Row) -> Failure | None:
        if self._is_closed:
            return Failure("the relay has stopped")
        try:
            payload = None if row.payload is None else bytes(row.payload)
            result = self._function(PendingEvent(row.id, *row.key, row.type, payload, headers_of(row)))
        except BaseException as error:  # Even SystemExit must end the series, or its key would wait for ever.
            text = "".join(traceback.format_exception_only(error)).strip()
            return Failure(text[:_ERROR_MAX].encode("unicode_escape").decode())
        if inspect.iscoroutine(result):
            result.close()
        if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
            return Failure(f"send has returned a {type(result).__name__}, expected it to finish before it returns")
        return None
