"""The consumer's loop, blocking and for asyncio.

The loop never sleeps after a failure. It pauses that partition and goes on polling, so it stays in its group, and
serves the other partitions. After a few attempts, the event becomes a dead letter, which holds up only its key.

For the next 30 seconds, an event that fails becomes a dead letter after one attempt. After a conflict or a deadlock,
the transaction is retried immediately. The other partitions wait meanwhile, and three seconds of conflicts count as one
failed attempt.
"""

import asyncio
import logging
import re
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, ClassVar, Final

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.outbox.consumer.event import Event, from_message
from quorate.outbox.consumer.processor import HandlerError, Processor, describe
from quorate.outbox.consumer.replays import Replays
from quorate.outbox.consumer.subscription import Partition, Subscription, checked_settings, partition_of
from quorate.outbox.consumer.transactions import Transactions
from quorate.outbox.dialects import checked_name
from quorate.outbox.inbox import RETENTION, Expiry
from quorate.runtime.coroutines import run_blocking

log = logging.getLogger(__name__)

_POLL_TIMEOUT: Final = 100 * MILLISECOND
_PAUSE_MAX: Final = 30 * SECOND
_OUTAGE: Final = 30 * SECOND
"""For this long after an event has used up its attempts, another one gets only one, so that an outage of something that
many keys need does not hold up the partition for each of them."""
_STUCK_AFTER: Final = 60 * SECOND
_TOPIC: Final = re.compile(r"[A-Za-z0-9._-]{1,249}")

_Call = Callable[..., Awaitable[Any]]
"""A function that calls a blocking method of the subscription, in another thread if necessary."""


@dataclass
class _Delivery:
    """The first unfinished message of a partition."""

    message: Any
    pause: int
    failures: int = 0
    retry_at: int = 0
    error: str = ""
    final_failure: HandlerError | None = None
    """Once this is set, the handler is not called again, even if the dead letter cannot be stored at once."""


class _Loop:
    _is_async: ClassVar[bool]

    def __init__(
        self,
        database: Any,
        kafka: str | Mapping[str, Any],
        *,
        group: str,
        topics: Sequence[str],
        handler: Callable[[Any, Event], object],
        attempts: int | None = 3,
        retry_pause: float = 0.5,
        retention: timedelta = RETENTION,
        coordinator: Any = None,
    ) -> None:
        if isinstance(topics, str) or not topics or not all(map(_TOPIC.fullmatch, topics)):
            raise ValueError(f"topics is {topics!r}, expected a list of topic names")
        if attempts is not None and attempts < 1:
            raise ValueError(f"attempts is {attempts}, expected at least 1, or None")
        if not MILLISECOND <= retry_pause * SECOND <= _PAUSE_MAX:
            raise ValueError(f"retry_pause is {retry_pause}, expected 0.001 to {_PAUSE_MAX // SECOND} seconds")
        self._group, self._topics = checked_name("group", group), list(topics)
        self._attempts, self._first_pause = attempts, round(retry_pause * SECOND)
        self._settings = checked_settings(kafka, group)
        transactions = Transactions(database, self._is_async, coordinator)
        self._processor = Processor(transactions, group, Expiry(group, retention), handler, self._is_async)
        # Keep the failure counts across rebalances. Otherwise a handler that exceeds max.poll.interval.ms would be
        # retried forever.
        self._deliveries: dict[Partition, _Delivery] = {}
        self._polled_at: int | None = None
        self._replays = Replays(self._processor, self._topics)
        self._outage_ends = 0
        self._error = self._replay_error = ""
        self._is_stopping = False

    @property
    def error(self) -> str:
        """The reason why events are not being processed, or "".

        Any thread may read it, for example in a health check.
        """
        if (polled_at := self._polled_at) is None:
            return "the consumer is not running"
        if (elapsed := time.monotonic_ns() - polled_at) > _STUCK_AFTER:
            return f"the handler or the database has not responded for {elapsed // SECOND} s"
        return self._error

    @property
    def dead_letters(self) -> int:
        """The number of the group's dead letters. A running consumer counts them every five seconds."""
        return self._replays.count

    def stop(self) -> None:
        """Make ``run`` return after the current event. It does not wait, and any thread or handler may call it."""
        self._is_stopping = True

    async def _consume(self, call: _Call) -> None:
        if self._polled_at is not None:
            raise UsageError("the consumer is already running, expected one consumer for each thread or task")
        subscription = Subscription(self._settings, self._topics)
        try:
            while not self._is_stopping:
                self._polled_at = time.monotonic_ns()
                await self._turn(subscription, call)
        finally:
            self._polled_at = None
            try:
                await call(subscription.close)
            finally:
                await self._processor.close()

    async def _turn(self, subscription: Subscription, call: _Call) -> None:
        """Handle at most one replay, one new message and one retry, so that no kind starves the others."""
        if time.monotonic_ns() >= self._replays.due_at:
            await self._replay()
        due_at = min([self._replays.due_at, *(one.retry_at for one in self._waiting(subscription))])
        timeout = max(0, min(due_at - time.monotonic_ns(), _POLL_TIMEOUT))
        if (message := await call(subscription.poll, timeout / SECOND)) is not None:
            await self._attempt(self._delivery_of(message), subscription, call)
        if (waiting := self._waiting(subscription)) and waiting[0].retry_at <= time.monotonic_ns():
            await self._attempt(waiting[0], subscription, call)
        if waiting := self._waiting(subscription):
            self._error = waiting[0].error
        else:
            self._error = self._replay_error if subscription.is_connected else "the group's coordinator is unreachable"

    def _waiting(self, subscription: Subscription) -> list[_Delivery]:
        return sorted((self._deliveries[partition] for partition in subscription.paused), key=lambda one: one.retry_at)

    def _delivery_of(self, message: Any) -> _Delivery:
        delivery, earlier = _Delivery(message, self._first_pause), self._deliveries.get(partition_of(message))
        if earlier and earlier.message.offset() == message.offset():
            delivery.pause, delivery.failures = earlier.pause, earlier.failures
            delivery.final_failure = earlier.final_failure
        return delivery

    async def _attempt(self, delivery: _Delivery, subscription: Subscription, call: _Call) -> None:
        if self._is_stopping:
            return
        event = from_message(delivery.message)
        try:
            await self._process(event, delivery)
        except TypeError, UsageError:
            raise
        except Exception as error:
            culprit = "handler" if isinstance(error, HandlerError) else "database"
            is_first, delivery.error = not delivery.error, f"the {culprit} has failed on {event}: {describe(error)}"
            log.warning(
                "%s: retry in %g s: %s", self._group, delivery.pause / SECOND, delivery.error, exc_info=is_first
            )
            delivery.retry_at = time.monotonic_ns() + delivery.pause
            delivery.pause = min(2 * delivery.pause, _PAUSE_MAX)
            self._deliveries[partition_of(delivery.message)] = delivery
            await call(subscription.pause, delivery.message)
        else:
            self._deliveries.pop(partition_of(delivery.message), None)
            subscription.finish(delivery.message)
            if partition_of(delivery.message) in subscription.paused:
                await call(subscription.resume, partition_of(delivery.message))

    async def _process(self, event: Event, delivery: _Delivery) -> None:
        """Apply an event, or store it as a dead letter after its last attempt."""
        if delivery.final_failure is None:
            try:
                await self._processor.apply_in_order(event)
                return
            except HandlerError as error:
                delivery.failures += 1
                if not error.is_final:
                    now = time.monotonic_ns()
                    if self._attempts is None or (delivery.failures < self._attempts and now >= self._outage_ends):
                        raise
                    self._outage_ends = now + _OUTAGE
                delivery.final_failure = error
        await self._processor.store_dead_letter(event, delivery.final_failure)

    async def _replay(self) -> None:
        self._replay_error = ""
        try:
            await self._replays.step()
        except TypeError, UsageError:
            raise
        except Exception as error:
            self._replay_error = f"the database has failed: {describe(error)}"
            log.warning("%s: %s", self._group, self._replay_error)


class Consumer(_Loop):
    """Calls a handler for each event, in a transaction with the inbox, and moves the offset after the commit.

    A function that opens the connection must not use a pool. With Django, the handler runs inside an ``atomic`` block.
    If a handler commits on another connection through Quorate, Django or SQLAlchemy, and then fails, its event becomes
    a dead letter at once, and is not retried.

    While the database is unavailable, attempts do not count, and the partition waits. If another event has used up its
    attempts in the last 30 seconds, an event gets only one, so that an outage does not hold up the partition for each
    key. If there are very many dead letters, each is retried less often.

    The consumer also works under gevent, and continues OpenTelemetry's trace of the request that added the event.

    Args:
        database: A URL, a function that opens a connection of psycopg 3 or PyMySQL, SQLAlchemy's ``Engine`` or
            ``sessionmaker``, or Django's ``connection``.
        kafka: The bootstrap servers, or librdkafka's settings.
        group: The consumer group, which is also the name in the inbox and in the dead letters.
        topics: The names of the topics. They need not exist yet.
        handler: A function that takes the transaction's connection or session, and an ``Event``. If it raises an
            exception, the event is retried.
        attempts: The number of handler failures for which the whole partition waits, or None for no limit. The event
            then becomes a dead letter, which is retried about every ten seconds, and holds up only its key. A failure
            counts only if the database then commits a write on a fresh connection.
        retry_pause: The seconds before the first retry. The pause doubles, up to 30 seconds.
        retention: How long the inbox keeps an id.
        coordinator: A started ``transactions.sync.Coordinator``, to handle each event in a two-phase commit. The
            handler then gets the transaction, and ``database`` is the name of the participant with the inbox.

    Raises:
        TypeError: The database or the handler has an unsupported type.
        UsageError: The URL is invalid, or a setting could lose events.
        ValueError: Another argument is out of range.

    Examples:
        >>> def restock(database, event):
        ...     database.execute("update stock set units = units + 1 where item = %s", [event.json()["item"]])
        ...     print("restocked", event.json()["item"])
        ...     consumer.stop()  # A real consumer keeps running.
        >>> cluster.kafka.create_topic("returns")
        >>> sent = cluster.kafka.produce("returns", b'{"item": "apples"}')
        >>> consumer = outbox.Consumer(
        ...     postgres_url, cluster.kafka.hosts, group="returns", topics=["returns"], handler=restock
        ... )
        >>> consumer.run()
        restocked apples
    """

    _is_async = False

    def run(self) -> None:
        """Consume events until ``stop`` is called.

        In the main thread, SIGTERM calls ``stop``, unless the application has installed its own signal handler.

        Raises:
            TypeError: The connection or the handler's result has an unsupported type.
            UsageError: A setting is invalid, or the connection cannot begin a transaction of its own.
            confluent_kafka.KafkaException: Kafka has fenced this member, or has sent an unreadable batch.
        """
        thread = _gevent_thread()

        async def call(method: Callable[..., Any], *arguments: object) -> Any:
            return method(*arguments) if thread is None else thread.submit(method, *arguments).result()

        with thread or nullcontext(), _SIGTERM.calling(self.stop, ends_process=False):
            run_blocking(self._consume(call))


def _gevent_thread() -> Any:
    """Under gevent, return an executor with a native thread, because a wait in librdkafka would block all greenlets."""
    if "gevent" not in sys.modules:
        return None
    import gevent.monkey
    import gevent.threadpool

    has_greenlets = gevent.monkey.is_module_patched("socket") or isinstance(gevent.getcurrent(), gevent.Greenlet)
    return gevent.threadpool.ThreadPoolExecutor(1) if has_greenlets else None


class AsyncConsumer(_Loop):
    """A ``Consumer`` for asyncio. It handles one event at a time, and calls Kafka in a thread of its own.

    Args:
        database: A URL, a function that opens a connection of psycopg 3, asyncpg or aiomysql, or SQLAlchemy's
            ``AsyncEngine`` or ``async_sessionmaker``.
        kafka: The bootstrap servers, or librdkafka's settings.
        group: The consumer group.
        topics: The names of the topics.
        handler: A coroutine function that takes the transaction's connection or session, and an ``Event``.
        attempts: The number of handler failures after which an event becomes a dead letter, or None for no limit.
        retry_pause: The seconds before the first retry.
        retention: How long the inbox keeps an id.
        coordinator: A started ``transactions.Coordinator``, as for ``Consumer``.

    Examples:
        >>> async def restock(database, event):
        ...     await database.execute("update stock set units = units + 1 where item = %s", [event.json()["item"]])
        ...     print("restocked", event.json()["item"])
        ...     consumer.stop()  # A real consumer keeps running.
        >>> cluster.kafka.create_topic("deliveries")
        >>> sent = cluster.kafka.produce("deliveries", b'{"item": "apples"}')
        >>> consumer = outbox.AsyncConsumer(
        ...     postgres_url, cluster.kafka.hosts, group="deliveries", topics=["deliveries"], handler=restock
        ... )
        >>> await consumer.run()
        restocked apples
    """

    _is_async = True

    async def run(self) -> None:
        """Consume until ``stop``, or until a cancellation, which rolls the current event back. See ``Consumer.run``.

        If the application has installed no signal handler, SIGTERM still ends the process, but only after the main
        thread's consumers have stopped.
        """
        thread, task = ThreadPoolExecutor(1, "quorate-consumer"), asyncio.current_task()

        async def call(method: Callable[..., Any], *arguments: object) -> Any:
            # The shield lets the subscription close, even after a second cancellation.
            result = await asyncio.shield(asyncio.wrap_future(thread.submit(method, *arguments)))
            # Raise CancelledError again if the handler or a driver has replaced it with another exception.
            if task and task.cancelling():
                raise asyncio.CancelledError
            return result

        try:
            # SIGTERM must end the process here, because the application's other tasks would otherwise keep running.
            with _SIGTERM.calling(self.stop, ends_process=True):
                await self._consume(call)
        finally:
            thread.shutdown(wait=False)


class _Sigterm:
    """Stops the main thread's consumers at the first SIGTERM, unless the application handles that signal."""

    def __init__(self) -> None:
        self._stops: list[Callable[[], None]] = []
        self._is_received = False

    @contextmanager
    def calling(self, stop: Callable[[], None], *, ends_process: bool) -> Iterator[None]:
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        if not self._stops:
            self._is_received = False
            if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
                signal.signal(signal.SIGTERM, self._handle)
        self._stops.append(stop)
        if self._is_received:
            stop()
        try:
            yield
        finally:
            self._stops.remove(stop)
            if not self._stops and signal.getsignal(signal.SIGTERM) == self._handle:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if ends_process and self._is_received and not self._stops:
            signal.raise_signal(signal.SIGTERM)

    def _handle(self, number: int, _: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        self._is_received = True
        for stop in self._stops:
            stop()


_SIGTERM: Final = _Sigterm()
