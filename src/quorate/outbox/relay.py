"""Moves committed events from the outbox to Kafka (decision 53).

Two rules give all guarantees, however many relays run and whenever one of them stops or wakes up:

1. An event is deleted only after Kafka has acknowledged it.
2. A relay sends an event only after Kafka has acknowledged all earlier events of that key that it has read.

So no event is lost, and the first copies of a key's events are in order. The events that a relay has read and Kafka has
not acknowledged form its window. Only a full window holds up all keys.

The lease only makes duplicates rare. A relay publishes unless another one holds it, and a relay cannot hold it while
one of its events has waited for five seconds. So only a relay that works, or has just worked, can stop another.
"""

import logging
import os
import socket
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Any, Final, Self
from uuid import uuid4

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError, UsageError
from quorate.outbox.events import TOPIC_PART
from quorate.outbox.publisher import RETRY_PAUSE, Publisher
from quorate.outbox.table import BATCH_EVENTS, DatabaseError, Event, Table, parse_url

log = logging.getLogger(__name__)

TOPIC_PREFIX: Final = "outbox.event."
"""The default of Debezium's event router."""
_WINDOW_EVENTS: Final = 10_000
_WINDOW_BYTES: Final = 32 << 20
"""The default of ``buffer.memory`` in Java's producer."""
_LEASE: Final = 5 * SECOND
_STOP_TIMEOUT: Final = 10 * SECOND
_SHORTEST_POLL: Final = 2 * MILLISECOND
_LONGEST_FLUSH: Final = 200 * MILLISECOND
_LINGER: Final = 10 * MILLISECOND
"""The pause between queries while events keep arriving. A statement costs the database much more than an event does."""


class Relay:
    """Publishes the outbox's events from a thread, between ``start`` and ``stop`` or inside a ``with`` block.

    Any number of relays may run for one outbox. One of them publishes, and another takes over about five seconds after
    it has failed. A relay logs the errors of the database and of Kafka, and tries again each second.

    Args:
        database: A URL such as ``postgresql://user@host/shop`` or ``mysql://user@host/shop``, or a connection string
            of libpq. The relay opens one connection of its own, with psycopg 3 or PyMySQL.
        kafka: The bootstrap servers, or the settings of a confluent-kafka producer.
        topic_prefix: The start of each topic's name. The event's aggregate type follows it.
        poll_interval: The longest time between two queries of an empty outbox, in seconds.

    Raises:
        UsageError: An argument is invalid, or the database's driver or confluent-kafka is not installed.
    """

    def __init__(
        self,
        database: str,
        kafka: str | Mapping[str, Any],
        *,
        topic_prefix: str = TOPIC_PREFIX,
        poll_interval: float = 0.5,
    ) -> None:
        if not TOPIC_PART.fullmatch(topic_prefix):
            raise UsageError(f"the topic prefix is {topic_prefix!r}, expected ASCII letters, digits, '.', '_' and '-'")
        if not 0 < poll_interval <= 3600:
            raise UsageError(f"the poll interval is {poll_interval:g} s, expected more than 0 and at most 3600 s")
        self._database = parse_url(database)
        self._stopping = threading.Event()
        settings = {"bootstrap.servers": kafka} if isinstance(kafka, str) else dict(kafka)
        self._new_publisher = partial(Publisher, settings, topic_prefix)
        self._poll_interval = poll_interval
        self._running: ExitStack | None = None
        self._name, self._renew_at = "", 0.0
        self._error = ""

    @property
    def error(self) -> str:
        """The reason why the relay cannot publish, or why an event has waited for Kafka for five seconds, or ""."""
        return self._error

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Start the thread, without waiting for the database or Kafka. A relay starts once, and after any fork.

        Raises:
            UsageError: A setting of the producer is invalid, or the relay has been started before.
        """
        if self._running is not None:
            raise UsageError("this relay has been started before; create a new one")
        publisher = self._new_publisher()
        stop, signal = socket.socketpair()
        thread = threading.Thread(target=self._run, args=(publisher, stop), name="quorate-outbox", daemon=True)
        thread.start()
        self._running = ExitStack()
        self._running.callback(thread.join, _STOP_TIMEOUT / SECOND)
        self._running.callback(signal.close)

    def stop(self) -> None:
        """Stop publishing, and wait up to ten seconds for the thread. The remaining events stay in the outbox."""
        if self._running is not None:
            self._stopping.set()
            self._running.close()

    def _run(self, publisher: Publisher | None, stop: socket.socket) -> None:
        with stop:
            while publisher or not self._stopping.wait(RETRY_PAUSE / SECOND):
                try:
                    # An error can leave the producer or the connection unusable, so both are replaced.
                    with closing(publisher or self._new_publisher()) as current:
                        publisher = None
                        with closing(Table(self._database)) as table:
                            table.check_deletion()
                            self._relay(table, current, stop.fileno())
                except Exception as error:
                    if not self._stopping.is_set():
                        self._set_error(str(error) or repr(error), error)

    def _relay(self, table: Table, publisher: Publisher, stop: int) -> None:
        """Publish until the relay is stopped. Raises DatabaseError, or KafkaException if the producer is unusable."""
        # The new window hides how long events have waited, so it must not renew the lease of the last one.
        self._name = f"{socket.gethostname()[:200]}:{os.getpid()}:{uuid4().hex[:8]}"
        read_at, busy = time.monotonic(), False
        try:
            while not self._stopping.is_set():
                window = publisher.window()
                full = len(window) + BATCH_EVENTS > _WINDOW_EVENTS or sum(one.size for one in window) >= _WINDOW_BYTES
                events = [] if full else table.oldest(window)
                backoff = 0.0 if events else (time.monotonic() - read_at) / 4
                if not (events or window):
                    self._set_error("")
                    publisher.flush(0)
                    if table.asleep:
                        table.wait(self._poll_interval, stop)
                    elif not table.fall_asleep():
                        table.wait(min(max(backoff, _SHORTEST_POLL / SECOND), self._poll_interval), stop)
                    busy = False
                    continue
                if busy:
                    table.stay_awake()
                if self._may_publish(table, _LEASE / SECOND - publisher.longest_wait()):
                    # A query reads past the whole window, so a larger window makes the queries rarer.
                    longest, share = _LONGEST_FLUSH / SECOND, len(window) / _WINDOW_EVENTS
                    seconds = min(max(_LINGER / SECOND, backoff, longest * share), longest)
                    self._publish(table, publisher, events, seconds)
                    if busy and len(events) < BATCH_EVENTS and not publisher.longest_wait():
                        self._stopping.wait(_LINGER / SECOND)
                else:
                    publisher.drop_unsent()
                    self._publish(table, publisher, [], 0)
                    self._set_error(publisher.problem(_LEASE / SECOND))
                    table.stay_awake()
                    self._stopping.wait(min(self._poll_interval, RETRY_PAUSE / SECOND))
                read_at, busy = time.monotonic() if events else read_at, True
            publisher.drop_unsent()
            self._publish(table, publisher, [], _LONGEST_FLUSH / SECOND)
        finally:
            self._renew_at = 0.0
            with suppress(DatabaseError):
                table.take_lease(self._name, 0)

    def _may_publish(self, table: Table, seconds: float) -> bool:
        """Return whether no other relay holds the lease, and if so, hold it for ``seconds``, which may be negative."""
        if (now := time.monotonic()) >= self._renew_at:
            if not table.take_lease(self._name, seconds):
                return False
            self._renew_at = now + seconds / 2
        return True

    def _publish(self, table: Table, publisher: Publisher, events: Sequence[Event], seconds: float) -> None:
        publisher.send(events)
        results = publisher.flush(seconds)
        table.delete([event for event, error in results.items() if not error])
        for event, error in results.items():
            if error:
                table.refuse(event, error)
                log.error("Kafka has refused the event %s: %s; see `quorate outbox status`", event.id, error)
        if (problem := publisher.problem(_LEASE / SECOND)) or results:
            self._set_error(problem)

    def _set_error(self, text: str, cause: Exception | None = None) -> None:
        if text and text != self._error:
            log.error("cannot publish events: %s", text, exc_info=None if isinstance(cause, QuorateError) else cause)
        elif self._error and not text:
            log.info("the relay works again")
        self._error = text
