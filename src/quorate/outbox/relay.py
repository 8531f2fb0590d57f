"""Runs the relay's core in a thread, between a database and the destinations. ``core.dispatcher`` has the rules.

The relay polls every 5 ms while events are arriving, and otherwise every 100 ms (``--poll-interval``). It reconnects
every ten seconds, so it finds the new primary after a switchover. On PostgreSQL, it waits inside the server for up to
ten seconds after an event. Those statements show the wait event ``PgSleep``, and occupy one of a pooler's connections.

Events are delayed, but not lost, in these cases:

- A topic has 2,000 failing keys, or 32 MiB of unacknowledged events. The topic's other events then wait until some of
  the failing or unacknowledged events are published or discarded.
- One of your relays cannot reach Kafka. Each time it becomes the active relay, events wait for five seconds. Stop that
  relay.
- A topic's ``max.message.bytes`` is below 1 MB. The relay then publishes a backlog slowly, unless you set the
  producer's ``batch.size`` below that limit.
- Your Kafka cluster does not allow idempotent producers. Set ``enable.idempotence=false``. The relay then sends only
  one event per key in each round trip.
- A transaction stays open for a long time after ``add``. Until it ends, each poll has to scan all rows that were added
  after that transaction's event. Polls then take longer, so the relay polls less often.
"""

import logging
import os
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final, Self
from uuid import uuid4

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError, UsageError
from quorate.outbox.caller import PendingEvent, check_function
from quorate.outbox.core.dispatcher import Dispatcher
from quorate.outbox.core.lanes import Limits
from quorate.outbox.core.messages import Delete, LongPoll, Read, RecordError, SeriesOutcome, Survey, TakeLease, Wait
from quorate.outbox.database import parse_database
from quorate.outbox.destinations import Destinations
from quorate.outbox.events import TOPIC_PART
from quorate.outbox.table import DatabaseError, Table, open_table, table_type
from quorate.sql.addresses import DatabaseAddress

log = logging.getLogger(__name__)

TOPIC_PREFIX: Final = "outbox.event."
"""The default of Debezium's event router."""
POLL_INTERVAL: Final = 100 * MILLISECOND
_RETRY_PAUSE: Final = 1 * SECOND
_DRAIN_TIMEOUT: Final = 2 * SECOND
_STOP_TIMEOUT: Final = 10 * SECOND
_CONNECTION_LIFETIME: Final = 10 * SECOND
"""How often the relay reconnects to the database.

After a switchover, the address points to another server, but an old connection may stay open and see no new events.
"""


class Relay:
    """Publishes the outbox's events from a thread, between ``start`` and ``stop`` or inside a ``with`` block.

    Any number of relays may run for one outbox. One of them publishes, and another takes over about five seconds after
    it has failed. A relay logs the errors of the database and of Kafka, and retries each event until it is published.

    The pauses between the retries grow up to ten seconds. Give every relay of an outbox all of its destinations, and
    give the requests of ``send`` a timeout.

    On PostgreSQL, the connection's ``search_path`` selects the schema. For TLS, add
    ``?sslmode=verify-full&sslrootcert=FILE`` to a PostgreSQL URL, or ``?ssl_ca=FILE`` to a MySQL URL. An option that
    the relay cannot apply is an error.

    Args:
        database: A URL such as ``postgresql://user@host/shop`` or ``mysql://user@host/shop``, a connection string of
            libpq, SQLAlchemy's ``engine.url``, or Django's ``settings.DATABASES["default"]``. The relay opens a
            connection of its own, with psycopg 3 or PyMySQL.
        kafka: The bootstrap servers, or the settings of a confluent-kafka producer.
        send: A function that gets each task, as a ``PendingEvent``, and without ``kafka`` all other events too. An
            event is deleted when the function returns, and retried if it raises. Up to eight threads call it, each for
            another key. See ``celery_sender`` and ``django_sender``.
        topic_prefix: The start of each topic's name. The event's aggregate type follows it.
        poll_interval: The time between two queries of an idle outbox, in seconds.

    Raises:
        UsageError: An argument is invalid, or the database's driver or confluent-kafka is not installed.

    Examples:
        >>> import psycopg
        >>> cluster.kafka.create_topic("shop.order")
        >>> with psycopg.connect(postgres_url) as database:
        ...     event_id = outbox.add(database, "order", "17", "created", {"item": "apples"})
        >>> with outbox.Relay(postgres_url, cluster.kafka.hosts, topic_prefix="shop."):
        ...     print(cluster.kafka.records("shop.order", at_least=1)[0].key)
        b'17'
    """

    def __init__(
        self,
        database: DatabaseAddress,
        kafka: str | Mapping[str, Any] | None = None,
        *,
        send: Callable[[PendingEvent], object] | None = None,
        topic_prefix: str = TOPIC_PREFIX,
        poll_interval: float = POLL_INTERVAL / SECOND,
    ) -> None:
        if kafka is None and send is None:
            raise UsageError("the relay has no destination, expected kafka or send")
        if send is not None:
            check_function(send)
        if not TOPIC_PART.fullmatch(topic_prefix):
            raise UsageError(f"the topic prefix is {topic_prefix!r}, expected ASCII letters, digits, '.', '_' and '-'")
        if not 0 < poll_interval <= 3600:
            raise UsageError(f"the poll interval is {poll_interval:g} s, expected more than 0 and at most 3600 s")
        self._database = parse_database(database)
        settings = {"bootstrap.servers": kafka} if isinstance(kafka, str) else kafka
        self._open_destinations = partial(Destinations, settings and dict(settings), topic_prefix, send)
        self._poll_interval = round(poll_interval * SECOND)
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self._name = ""
        self._table: Table | None = None
        self._replacement: deque[Table] = deque()
        """At most one new connection, which the relay has not taken yet."""
        self._errors: list[str] = []

    @property
    def error(self) -> str:
        """A reason why this relay cannot publish some events, or "". For a health check, use ``Backlog.problem``."""
        return next(iter(self._errors), "")

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Start the thread, without waiting for the database or Kafka.

        A relay can be started only once. If your process forks, start the relay after the fork.

        Raises:
            UsageError: A setting of the producer is invalid, or the relay has been started before.
        """
        if self._thread is not None:
            raise UsageError("this relay has been started before; create a new one")
        destinations = self._open_destinations()
        self._name = f"{socket.gethostname()[:200]}:{os.getpid()}:{uuid4().hex[:8]}"
        self._thread = threading.Thread(target=self._run, args=(destinations,), name="quorate-outbox", daemon=True)
        self._thread.start()
        threading.Thread(target=self._reconnect, name="quorate-outbox-connect", daemon=True).start()

    def stop(self) -> None:
        """Stop publishing, and wait up to ten seconds for the thread. The remaining events stay in the outbox."""
        if self._thread is not None:
            self._stopping.set()
            self._thread.join(_STOP_TIMEOUT / SECOND)

    def _run(self, destinations: Destinations | None) -> None:
        while destinations or not self._stopping.wait(_RETRY_PAUSE / SECOND):
            try:
                with closing(destinations or self._open_destinations()) as current:
                    destinations = None
                    self._relay(current)
            except Exception as error:  # For example, a callback in the producer's settings can raise anything.
                self._report([str(error) or repr(error)], None if isinstance(error, QuorateError) else error)
            finally:
                self._disconnect()

    def _relay(self, destinations: Destinations) -> None:
        """Publish until the relay is stopped.

        Then finish the events in flight, so that they are not sent again later.
        """
        core = Dispatcher(Limits(), self._poll_interval, table_type(self._database).INSERT_TIME)
        while not self._stopping.is_set():
            try:
                self._step(core, destinations)
            except DatabaseError as error:
                core.on_database_error()
                self._disconnect()
                self._report([str(error)])
                self._stopping.wait(_RETRY_PAUSE / SECOND)
        core.stop()
        deadline = time.monotonic_ns() + _DRAIN_TIMEOUT
        with suppress(DatabaseError):
            while not core.finished and time.monotonic_ns() < deadline:
                self._step(core, destinations)
            if self._table is not None:
                self._table.release_lease(self._name)

    def _step(self, core: Dispatcher, destinations: Destinations) -> None:
        """Carry out one command. Raises DatabaseError."""
        table, now = self._connect(), time.monotonic_ns
        match command := core.next_command(now()):
            case Read():
                destinations.send(core.on_page(command, table.read(command), now()))
            case LongPoll():
                table.long_poll(command)
            case Survey():
                core.on_survey(table.survey(command), now())
            case TakeLease(duration):
                core.on_lease(command, table.take_lease(self._name, duration / SECOND), now())
            case Delete(events):
                table.delete(events)
                core.on_deleted()
            case RecordError(events, error):
                table.record_error(events, error)
            case Wait(until):
                core.on_waited(self._wait(destinations, until), now())
                self._report([destinations.describe(*problem) for problem in core.problems(now()).items()])

    def _wait(self, destinations: Destinations, until: int) -> list[SeriesOutcome]:
        while not (outcomes := destinations.poll()) and (remaining := until - time.monotonic_ns()) > 0:
            if destinations.idle:
                self._stopping.wait(remaining / SECOND)
                break
            time.sleep(0)  # Under gevent, this thread is a greenlet, and librdkafka does not yield to the others.
        return outcomes

    def _reconnect(self) -> None:
        """Periodically open a replacement connection.

        This runs in its own thread, so that the relay can keep using the old connection if connecting hangs or fails.
        """
        while not self._stopping.wait(_CONNECTION_LIFETIME / SECOND):
            if not self._replacement:
                with suppress(DatabaseError):
                    self._replacement.append(open_table(self._database))
        with suppress(IndexError):
            self._replacement.pop().close()

    def _connect(self) -> Table:
        with suppress(IndexError):
            table = self._replacement.pop()
            self._disconnect()
            self._table = table
        if self._table is None:
            self._table = open_table(self._database)
        return self._table

    def _disconnect(self) -> None:
        table, self._table = self._table, None
        if table is not None:
            table.close()

    def _report(self, errors: list[str], cause: Exception | None = None) -> None:
        for error in sorted(set(errors) - set(self._errors)):
            log.error("cannot publish events, and will try again: %s", error, exc_info=cause)
        if self._errors and not errors:
            log.info("the relay has no more errors")
        self._errors = errors
