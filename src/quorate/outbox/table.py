"""The connection on which a relay or an operator reads and changes the outbox.

Each statement commits by itself, so a frozen process holds no row lock.
"""

import re
import selectors
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property, partial
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, unquote, unquote_to_bytes, urlsplit

from quorate.common.extras import importing
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError, UsageError
from quorate.outbox.dialects import CHANNEL, LOCK_CLASS, MYSQL, POSTGRESQL, Dialect

BATCH_EVENTS: Final = 500
_BATCH_BYTES: Final = 8 << 20
_SMALL_PAYLOAD: Final = _BATCH_BYTES // BATCH_EVENTS
_SERVER_TIMEOUT: Final = 25 * SECOND
"""It is shorter than the client's, so that a server that works names the cause."""
_TIMEOUT: Final = 30 * SECOND
_LIBPQ_DEFAULTS: Final = {
    "client_encoding": "utf8",
    "connect_timeout": 10,
    "fallback_application_name": "quorate outbox",
    "target_session_attrs": "read-write",
}
_MYSQL_OPTIONS: Final = ("charset", "ssl_ca", "ssl_cert", "ssl_key", "unix_socket")
_SLEEP_LOCK: Final = f"{LOCK_CLASS}, 'quorate_outbox'::regclass::oid::integer"
BLOCKED: Final = (
    "exists (select 1 from quorate_outbox r "
    "where r.refused = true and r.aggregatetype = e.aggregatetype and r.aggregateid = e.aggregateid)"
)
"""The condition that Kafka has refused an event with the key of the event ``e``."""


class DatabaseError(QuorateError):
    """The outbox's database cannot be reached, or has rejected a statement."""


class Event(NamedTuple):
    """A row of the outbox."""

    sequence_number: int
    id: str
    aggregate_type: str
    aggregate_id: str
    type: str
    payload: str | None
    size: int


class Database(NamedTuple):
    """A parsed URL."""

    dialect: Dialect
    connect: Callable[[], Any]
    error: type[Exception]


def parse_url(url: str) -> Database:
    """Parse a URL, or a connection string of libpq. Raises UsageError, whose message has no password."""
    url = re.sub(r"\A(\w+)\+\w+://", r"\1://", url)
    if re.match(r"\w+://[^@]*[@/?#].*@", url):
        # The driver would take a part of the password for the host or port, and show it in its error.
        raise UsageError("the database's URL is ambiguous, expected %40, %2F, %3F and %23 for @, /, ? and # in a value")
    if url.startswith(("mysql://", "mariadb://")):
        return _mysql(url)
    if not re.match(r"postgres(ql)?://|\s*\w+\s*=", url):
        raise UsageError("the database's URL is invalid, expected postgresql://…, mysql://… or mariadb://…")
    with importing("postgres", "the outbox's relay"):
        import psycopg
    try:
        settings = {**_LIBPQ_DEFAULTS, **psycopg.conninfo.conninfo_to_dict(url)}
    except psycopg.Error:
        raise UsageError("the database's URL is invalid, expected postgresql://user:password@host/database") from None
    conninfo = psycopg.conninfo.make_conninfo("", **settings)  # type: ignore[arg-type]
    # A prepared statement would keep a plan for an almost empty table, and fails behind some poolers.
    return Database(
        POSTGRESQL, partial(psycopg.connect, conninfo, autocommit=True, prepare_threshold=None), psycopg.Error
    )


def _mysql(url: str) -> Database:
    with importing("mysql", "the outbox's relay"):
        import pymysql
    try:
        parts = urlsplit(url)
        port = parts.port or 3306
    except ValueError:
        raise UsageError("the database's URL is invalid, expected mysql://user:password@host/database") from None
    options: dict[str, Any] = dict(parse_qsl(parts.query, keep_blank_values=True))
    if unknown := sorted(set(options) - set(_MYSQL_OPTIONS)):
        raise UsageError(f"the database's URL has the option {unknown[0]}, expected {', '.join(_MYSQL_OPTIONS)}")
    if tls := {name for name in options if name.startswith("ssl_")}:
        if not options.get("ssl_ca") or ("ssl_key" in tls and not options.get("ssl_cert")):
            raise UsageError("the database's URL has incomplete TLS options, expected ssl_ca, and ssl_cert for ssl_key")
        options |= {"ssl_verify_cert": True, "ssl_verify_identity": True}
    connect = partial(
        pymysql.connect,
        host=parts.hostname,
        port=port,
        user=unquote(parts.username or "") or None,
        password=unquote_to_bytes(parts.password or ""),
        database=unquote(parts.path[1:]) or None,
        autocommit=True,
        client_flag=pymysql.constants.CLIENT.FOUND_ROWS,  # As in PostgreSQL, an update counts the unchanged rows too.
        use_unicode=False,
        read_timeout=_TIMEOUT // SECOND,
        write_timeout=_TIMEOUT // SECOND,
        # At a higher level, the relay's statements would lock the gaps into which the application inserts.
        init_command="set session transaction isolation level read committed",
        **{**options, "charset": "utf8mb4"},
    )
    return Database(MYSQL, connect, pymysql.Error)


def _decoded(value: object) -> object:
    """Replace the surrogates that MariaDB's text can contain. A decoding error would stop all keys."""
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def _with_deadline(steps: Generator[Any, Any, Any]) -> Generator[Any, Any, Any]:
    """Limit an operation of psycopg, which resumes it ten times a second. TCP cannot detect a frozen server."""
    deadline, ready = time.monotonic() + _TIMEOUT / SECOND, None
    try:
        while time.monotonic() < deadline:
            ready = yield steps.send(ready)
    except StopIteration as end:
        return end.value
    raise TimeoutError(f"no response within {_TIMEOUT / SECOND:g} s")


class Table:
    """An open connection, for one thread. The constructor and all methods except ``close`` raise DatabaseError."""

    def __init__(self, database: Database) -> None:
        self.dialect, self._error = database.dialect, database.error
        self._listening = self._notified = self._asleep = False
        with self._translating():
            self._connection = database.connect()
        if self.dialect is POSTGRESQL:
            wait = self._connection.wait
            self._connection.wait = lambda steps, *rest, **named: wait(_with_deadline(steps), *rest, **named)
        if self._owns_session:
            # Serializable reads of the outbox would cause serialization failures in the application.
            self.execute("set default_transaction_isolation = 'read committed'")
            # A policy that hides events, or keeps them from being deleted, becomes an error.
            self.execute("set row_security = off")
            # While the server cannot send to a frozen relay, its snapshot holds up vacuum and migrations.
            self.execute(f"set tcp_user_timeout = {_SERVER_TIMEOUT // MILLISECOND}")
            # A backend that waits for a lock does not notice that its client has left.
            self.execute(f"set statement_timeout = {_SERVER_TIMEOUT // MILLISECOND}")

    def close(self) -> None:
        self._connection.close()

    @contextmanager
    def _translating(self) -> Iterator[None]:
        try:
            yield
        except (self._error, OSError) as error:
            reason = str(error).partition("\n")[0]
            is_missing = getattr(error, "sqlstate", None) in ("42P01", "42S02")
            hint = "; create the tables with `quorate outbox ddl`" if is_missing else ""
            raise DatabaseError(f"the outbox's database: {reason}{hint}") from error

    def query(self, sql: str, *parameters: object) -> list[Any]:
        """Return a statement's rows."""
        with self._translating(), self._connection.cursor() as cursor:
            cursor.execute(sql, parameters or None)
            rows: list[Any] = cursor.fetchall()
        return [tuple(map(_decoded, row)) for row in rows] if self.dialect is MYSQL else rows

    def execute(self, sql: str, *parameters: object) -> int:
        """Return the number of rows that a statement has matched."""
        with self._translating(), self._connection.cursor() as cursor:
            cursor.execute(sql, parameters or None)
            return int(cursor.rowcount)

    # ---- Events

    def oldest(self, held: Sequence[Event] = ()) -> list[Event]:
        """Return the committed events with the lowest sequence numbers, except ``held`` and those of blocked keys.

        There is no position to resume from, because a transaction can commit a lower number at any time.
        """
        ids = [self._list([event.id for event in held])] if held else []  # A restored database reuses numbers.
        rows = self.query(
            "select sequence_number, id, aggregatetype, aggregateid, type, octet_length(payload), "
            f"case when octet_length(payload) <= {_SMALL_PAYLOAD} then payload end "
            f"from quorate_outbox e where {f'id not in {self.dialect.ids} and' if held else ''} "
            f"{self.dialect.negation.format(BLOCKED)} order by sequence_number limit {BATCH_EVENTS}",
            *ids,
        )
        events, total = [], 0
        for number, event_id, aggregate_type, aggregate_id, event_type, size, payload in rows:
            events.append(Event(number, str(event_id), aggregate_type, aggregate_id, event_type, payload, size or 0))
            if (total := total + events[-1].size) >= _BATCH_BYTES:
                break
        if not (large := [event for event in events if event.size > _SMALL_PAYLOAD]):
            return events
        found = dict(self.query(*self._among("select sequence_number, payload from quorate_outbox", large)))
        # Another relay has published those that are missing.
        events = [event for event in events if event.size <= _SMALL_PAYLOAD or event.sequence_number in found]
        return [event._replace(payload=found.get(event.sequence_number, event.payload)) for event in events]

    def delete(self, events: Sequence[Event]) -> None:
        if events:
            self.execute(*self._among(self.dialect.delete.format("quorate_outbox"), events))

    def check_deletion(self) -> None:
        """Fail now without the privilege to delete. Otherwise the same events would be sent again and again."""
        self.execute("delete from quorate_outbox where false")

    def _among(self, statement: str, events: Sequence[Event]) -> tuple[str, object, object]:
        """Limit a statement to these events. The ids must match too, because a restored database reuses numbers."""
        numbers, ids = [event.sequence_number for event in events], [event.id for event in events]
        among = "= any(%s)" if self.dialect is POSTGRESQL else "in %s"
        return f"{statement} where sequence_number {among} and id {among}", self._list(numbers), self._list(ids)

    def _list(self, values: Sequence[object]) -> object:
        """Return one parameter. psycopg takes longer to adapt a thousand values than the server takes to use them."""
        return "{" + ",".join(map(str, values)) + "}" if self.dialect is POSTGRESQL else values

    def refuse(self, event: Event, error: str) -> None:
        sql = "update quorate_outbox set refused = true, error = %s where sequence_number = %s and id = %s"
        self.execute(sql, error, event.sequence_number, event.id)

    # ---- The lease

    def take_lease(self, holder: str, seconds: float) -> bool:
        """Take or renew the lease, unless another relay holds it."""
        end, is_free = self.dialect.after(seconds), f"(holder = %s or expires_at <= {self.dialect.now})"
        update = f"update quorate_outbox_lease set holder = %s, expires_at = {end} where id = 1 and {is_free}"
        insert = self.dialect.insert_new.format(f"quorate_outbox_lease values (1, %s, {end})")
        return bool(self.execute(update, holder, holder) or self.execute(insert, holder))

    # ---- Notifications, which only PostgreSQL has. The trigger in ``dialects`` is the other half.

    @property
    def asleep(self) -> bool:
        """True if each transaction that adds an event sends a notification."""
        return self._asleep

    @cached_property
    def _owns_session(self) -> bool:
        """False behind a pooler, which makes up the process id. A lock or LISTEN would stay in a shared session."""
        sql = "select pg_backend_pid()"
        return self.dialect is POSTGRESQL and self.query(sql) == [(self._connection.info.backend_pid,)]

    def fall_asleep(self) -> bool:
        """Request notifications. That fails while a transaction is open that has added an event without one."""
        if self._owns_session:
            if not self._listening:
                self._connection.add_notify_handler(self._notify)
                self.execute(f"listen {CHANNEL}")
                self._listening = True
            self._asleep = self.query(f"select pg_try_advisory_lock({_SLEEP_LOCK})")[0][0]
        return self._asleep

    def stay_awake(self) -> None:
        """Spare the application the notifications."""
        if self._asleep:
            self.query(f"select pg_advisory_unlock({_SLEEP_LOCK})")
            self._asleep = False

    def _notify(self, _: object) -> None:
        self._notified = True

    def wait(self, seconds: float, stop: int) -> None:
        """Wait until a notification arrives, the descriptor ``stop`` is readable, or the time has passed."""
        notified, self._notified = self._notified, False
        if not notified:
            with self._translating(), selectors.PollSelector() as selector:
                selector.register(stop, selectors.EVENT_READ)
                if self._listening:
                    selector.register(self._connection.fileno(), selectors.EVENT_READ)
                selector.select(seconds)
