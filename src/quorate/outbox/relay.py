"""Moves committed events from the outbox to Kafka (decision 53).

Two rules give all guarantees, however many relays run and whenever one of them stops or wakes up:

1. An event is deleted only after Kafka has acknowledged it.
2. A relay sends an event only after Kafka has acknowledged all earlier events of that key that it has read.

So no event is lost, and the first copies of a key's events are in order. The lease only makes duplicates rare.
"""

import logging
import math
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
from quorate.outbox.publisher import Publisher
from quorate.outbox.table import BATCH_EVENTS, DatabaseError, Event, Table, parse_url

log = logging.getLogger(__name__)

TOPIC_PREFIX: Final = "outbox.event."
"""The default of Debezium's event router."""
_LEASE: Final = 5 * SECOND
_RETRY_PAUSE: Final = 1 * SECOND
_STALL: Final = 60 * SECOND
_STOP_TIMEOUT: Final = 10 * SECOND
_SHORTEST_POLL: Final = 2 * MILLISECOND
_LINGER: Final = 10 * MILLISECOND
"""The pause between rounds while events keep arriving. A round costs the database much more than an event does."""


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
        self._new_publisher = partial(Publisher, settings, topic_prefix, self._stopping.is_set)
        self._poll_interval = poll_interval
        self._running: ExitStack | None = None
        self._name, self._renew_at = "", 0.0
        self._error, self._database_failed, self._active_at = "", False, math.inf

    @property
    def error(self) -> str:
        """The reason why the last attempt to publish has failed or has stalled for a minute, or ""."""
        stalled = time.monotonic() - self._active_at > self._poll_interval + _STALL / SECOND
        if stalled and not (self._error or self._stopping.is_set()):
            return "the database or Kafka has not responded for a minute"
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
        if self._name:
            raise UsageError("this relay has been started before; create a new one")
        publisher = self._new_publisher()
        self._name = f"{socket.gethostname()[:200]}:{os.getpid()}:{uuid4().hex[:8]}"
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
            while publisher or not self._stopping.wait(_RETRY_PAUSE / SECOND):
                try:
                    # An error can leave the producer or the connection unusable, so both are replaced.
                    with closing(publisher or self._new_publisher()) as current:
                        publisher = None
                        with closing(Table(self._database)) as table:
                            self._relay(table, current, stop.fileno())
                except Exception as error:
                    if self._stopping.is_set():
                        break
                    if str(error) != self._error:
                        log.error("cannot publish events: %s", error, exc_info=not isinstance(error, QuorateError))
                    self._error, self._database_failed = str(error) or repr(error), isinstance(error, DatabaseError)

    def _relay(self, table: Table, publisher: Publisher, stop: int) -> None:
        """Publish until the relay is stopped. Raises QuorateError."""
        idle_since, busy = time.monotonic(), False
        try:
            while not self._stopping.is_set():
                self._active_at = time.monotonic()
                events = table.oldest()
                if not events:
                    self._recovered()
                    publisher.poll()
                    if table.asleep:
                        table.wait(self._poll_interval, stop)
                    elif not table.fall_asleep():
                        pause = max((time.monotonic() - idle_since) / 4, _SHORTEST_POLL / SECOND)
                        table.wait(min(pause, self._poll_interval), stop)
                    busy = False
                    continue
                if busy:
                    table.stay_awake()
                if self._holds_lease(table):
                    self._publish(table, publisher, events)
                    if busy and len(events) < BATCH_EVENTS:
                        self._stopping.wait(_LINGER / SECOND)
                elif table.take_lease(self._name, _LEASE / SECOND):
                    log.debug("%s has taken the lease", self._name)  # It reads again, without the other's events.
                else:
                    if self._database_failed:  # A standby cannot tell whether Kafka works again.
                        self._recovered()
                    table.stay_awake()
                    publisher.poll()
                    self._stopping.wait(min(self._poll_interval, _RETRY_PAUSE / SECOND))
                idle_since, busy = time.monotonic(), True
        finally:
            # Another relay may be able to reach Kafka.
            self._renew_at = 0.0
            with suppress(DatabaseError):
                table.renew_lease(self._name, 0)

    def _holds_lease(self, table: Table) -> bool:
        """Return whether no other relay has taken the lease, as far as a process that can freeze is able to tell."""
        now = self._active_at = time.monotonic()
        if now >= self._renew_at and table.renew_lease(self._name, _LEASE / SECOND):
            self._renew_at = now + _LEASE / SECOND / 2
        return now < self._renew_at

    def _publish(self, table: Table, publisher: Publisher, events: Sequence[Event]) -> None:
        """Send the first event of each key, then the second, and so on. Raises QuorateError."""
        queues: dict[tuple[str, str], list[Event]] = {}
        for event in reversed(events):
            queues.setdefault((event.aggregate_type, event.aggregate_id), []).append(event)
        published: list[Event] = []
        problem = ""
        while queues and not (problem or self._stopping.is_set()) and self._holds_lease(table):
            receipt = publisher.publish(sorted(queue.pop() for queue in queues.values()))
            published += receipt.published
            problem = receipt.problem
            for event, error in receipt.refused.items():
                table.refuse(event, error)
                del queues[event.aggregate_type, event.aggregate_id]
                log.error("Kafka has refused the event %s: %s; see `quorate outbox status`", event.id, error)
            queues = {key: queue for key, queue in queues.items() if queue}
        table.delete(published)
        if problem:
            raise QuorateError(f"Kafka has not acknowledged an event for {problem}")
        self._recovered()

    def _recovered(self) -> None:
        if self._error:
            log.info("the relay works again")
            self._error = ""
