"""The connection on which a relay or an operator reads and changes the outbox.

Each statement commits by itself, so a frozen process holds no row lock. On PostgreSQL the session has no state, so a
pooler may share it.
"""

import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from itertools import accumulate
from math import inf
from typing import Any, ClassVar, Final

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError
from quorate.outbox.core.messages import LongPoll, Page, Read, Row, Survey, SurveyResult
from quorate.outbox.database import TIMEOUT, Database
from quorate.outbox.dialects import POSTGRESQL
from quorate.sql.versions import why_newer

_PAGE_BYTES: Final = 4 << 20
_SCAN_MAX: Final = 1_000_000
"""The largest range of sequence numbers that one query scans. Scanning a huge backlog at once would always time out."""
_SERVER_TIMEOUT: Final = 25 * SECOND
"""The server's timeout. It is shorter than the client's, so that a responsive server reports the cause itself."""
_KEY_COLUMNS: Final = ("aggregatetype", "aggregateid")
_SIZE: Final = "coalesce(octet_length(payload), 0) + coalesce(octet_length(headers), 0)"
_LONG_POLL: Final = """do $$
declare
    timeout interval := current_setting('quorate.timeout');
    began timestamptz;
begin
    loop
        began := clock_timestamp();
        exit when began not between statement_timestamp() and statement_timestamp() + timeout;
        perform from quorate_outbox where sequence_number > cast(current_setting('quorate.after') as bigint)
            order by sequence_number limit 1;
        exit when found;
        perform pg_sleep_for(least(greatest('2 ms', 4 * (clock_timestamp() - began)), timeout));
    end loop;
end $$"""
"""Polls for new events inside PostgreSQL, which takes about a tenth of the CPU time of polling with queries.

After a slow check, the loop pauses for longer. The arguments are passed as transaction-local settings, because
pg_stat_statements would otherwise keep a separate entry for each combination of values.
"""


class DatabaseError(QuorateError):
    """The outbox's database cannot be reached, or has rejected a statement."""


class Table(ABC):
    """An open connection, for one thread. The constructor and all methods except ``close`` raise DatabaseError."""

    INSERT_TIME: ClassVar[int]
    """The longest time for which a transaction can have a sequence number before ``survey`` lists it."""
    _SOURCE: ClassVar[str]
    """An SQL expression that identifies the server and the table, so that the relay notices if either is replaced."""
    _DELETE: ClassVar[str]
    _LIST_MAX: ClassVar[int]
    """The number of events that one statement changes."""

    def __init__(self, database: Database) -> None:
        self.dialect, self._error = database.dialect, database.error
        with self._translating():
            self._connection = database.connect()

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
        """Return a statement's rows. Decode their text columns with the function ``text``."""
        with self._translating(), self._run(sql, parameters) as cursor:
            return list(cursor.fetchall())

    def execute(self, sql: str, *parameters: object) -> int:
        """Return the number of rows that a statement has matched."""
        with self._translating(), self._run(sql, parameters) as cursor:
            return int(cursor.rowcount)

    @abstractmethod
    def _run(self, sql: str, parameters: Sequence[object]) -> Any:
        """Run a statement, and return its cursor."""

    @abstractmethod
    def _name_in(self, column: str, names: Sequence[str]) -> tuple[str, object]:
        """Return an SQL condition and its parameter. It holds if the column exactly matches one of ``names``."""

    @abstractmethod
    def _among(self, events: Sequence[Row]) -> tuple[str, object, object]:
        """Return the condition for these events. The ids must match too, because a restored database reuses numbers."""

    @abstractmethod
    def _writers(self, after: int, until: int) -> frozenset[str]:
        """Return names for the transactions that may still commit one of these numbers."""

    @cached_property
    def _can_long_poll(self) -> bool:
        """True if the relay may use PL/pgSQL. MySQL runs loops only in stored programs."""
        if self.dialect is not POSTGRESQL or "gevent" in sys.modules:  # psycopg's wait may block the other greenlets.
            return False
        sql = (
            "select 1 from pg_language where lanname = 'plpgsql' and has_language_privilege(oid, 'usage') "
            "and has_function_privilege('pg_sleep(float8)', 'execute') "
            "and has_function_privilege('pg_sleep_for(interval)', 'execute')"
        )
        return bool(self.query(sql))

    # ---- The commands of the relay's core

    def read(self, read: Read) -> Page:
        while (read.path or read.excluded) and (end := read.after + _SCAN_MAX) < min(read.horizon, read.until or inf):
            page = self._read(read._replace(until=end))
            if page.events:
                return page._replace(more=True)
            [(following,)] = self.query(
                f"select min(sequence_number) from quorate_outbox where sequence_number > {end}"
            )
            read = read._replace(after=min(read.horizon, following - 1) if following else read.horizon)
        return self._read(read)

    def _read(self, read: Read) -> Page:
        """Read small events in one query. For large ones, the first query only finds out how many fit into a page."""
        size_max = _PAGE_BYTES // read.limit
        page = self._select(read, f"case when {_SIZE} <= {size_max} then {{}} end")
        if all(event.size <= size_max for event in page.events):
            return page
        fitting = sum(total <= _PAGE_BYTES for total in accumulate(event.size for event in page.events))
        return self._select(read._replace(limit=max(fitting, 1)), "{}")

    def _select(self, read: Read, content: str) -> Page:
        """Read a page. ``content`` is a template for the columns that can be large."""
        conditions, parameters = [f"sequence_number > {read.after}"], []
        if read.until is not None:
            conditions.append(f"sequence_number <= {read.until}")
        for column, name in zip(_KEY_COLUMNS, read.path, strict=False):
            condition, parameter = self._name_in(column, [name])
            conditions.append(condition)
            parameters.append(parameter)
        if read.excluded:
            condition, parameter = self._name_in(_KEY_COLUMNS[len(read.path)], read.excluded)
            conditions.append(f"not ({condition})")
            parameters.append(parameter)
        rows = self.query(
            f"select (select {self._SOURCE}), sequence_number, concat(id), aggregatetype, aggregateid, {_SIZE}, type, "
            f"{content.format('payload')}, traceparent, tracestate, {content.format('headers')}, error "
            f"from quorate_outbox where {' and '.join(conditions)} order by sequence_number limit {read.limit}",
            *parameters,
        )
        if not rows:
            return Page([], False, None, self._can_long_poll)
        events = [
            Row(number, text(event_id), (text(topic), text(key)), size, text(kind), payload, *map(text, rest))
            for _, number, event_id, topic, key, size, kind, payload, *rest in rows
        ]
        return Page(events, len(events) == read.limit, text(rows[0][0]))

    def long_poll(self, poll: LongPoll) -> None:
        arguments = "select set_config('quorate.after', %s, true), set_config('quorate.timeout', %s, true)"
        # Read-only mode tells a proxy, such as the one in `quorate explore`, that the block writes nothing.
        sql = f"set transaction read only; {arguments}; {_LONG_POLL}"
        self.execute(sql, str(poll.after), f"{poll.timeout // MILLISECOND} ms")

    def survey(self, survey: Survey) -> SurveyResult:
        writers = self._writers(survey.after, survey.until) if survey.until > survey.after else frozenset()
        [(last, source)] = self.query(
            f"select max(sequence_number), {self._SOURCE} from quorate_outbox where sequence_number > {survey.last}"
        )
        return SurveyResult(writers, last or 0, text(source))

    def delete(self, events: Sequence[Row]) -> None:
        self._change(events, self._DELETE)

    def record_error(self, events: Sequence[Row], error: str) -> None:
        self._change(events, "update quorate_outbox set error = %s", error)

    def _change(self, events: Sequence[Row], statement: str, *values: object) -> None:
        for start in range(0, len(events), self._LIST_MAX):
            condition, *parameters = self._among(events[start : start + self._LIST_MAX])
            self.execute(f"{statement} where {condition}", *values, *parameters)

    def take_lease(self, holder: str, seconds: float) -> bool:
        """Take or renew the lease, unless another relay holds it."""
        end, is_free = self.dialect.after(seconds), f"(holder = %s or expires_at <= {self.dialect.now})"
        update = f"update quorate_outbox_lease set holder = %s, expires_at = {end} where id = 1 and {is_free}"
        insert = self.dialect.insert_new.format(f"quorate_outbox_lease values (1, %s, {end})")
        return bool(self.execute(update, holder, holder) or self.execute(insert, holder))

    def release_lease(self, holder: str) -> None:
        sql = f"update quorate_outbox_lease set holder = '', expires_at = {self.dialect.now} where holder = %s"
        self.execute(sql, holder)


class _PostgresTable(Table):
    INSERT_TIME = 0
    _SOURCE = "concat(extract(epoch from pg_postmaster_start_time()), '/', pg_relation_filenode('quorate_outbox'))"
    _DELETE = "delete from quorate_outbox"
    _LIST_MAX = 5000

    def __init__(self, database: Database) -> None:
        super().__init__(database)
        wait = self._connection.wait
        self._connection.wait = lambda steps, *rest, **named: wait(_with_deadline(steps), *rest, **named)
        settings = [
            # Serializable reads of the outbox would cause serialization failures in the application.
            "transaction_isolation = 'read committed'",
            # Raise an error if a row security policy would hide events, or keep them from being deleted.
            "row_security = off",
            # Disconnect a frozen relay. While the server cannot send to it, the query's snapshot holds up vacuum and
            # migrations.
            f"tcp_user_timeout = {_SERVER_TIMEOUT // MILLISECOND}",
            # Limit each statement, because a backend that waits for a lock does not notice that its client has left.
            f"statement_timeout = {_SERVER_TIMEOUT // MILLISECOND}",
            # An outbox grows and shrinks faster than its statistics change, so the only safe query plan is one that
            # uses the primary key.
            "enable_sort = off",
            "enable_seqscan = off",
            "jit = off",
        ]
        self._preamble = "".join(f"set local {setting};" for setting in settings)

    def _run(self, sql: str, parameters: Sequence[object]) -> Any:
        """Send the settings and the statement in one message, which is one transaction."""
        from psycopg import ClientCursor

        cursor = ClientCursor(self._connection).execute(self._preamble + sql, parameters or None)
        while cursor.nextset():
            pass
        return cursor

    def _name_in(self, column: str, names: Sequence[str]) -> tuple[str, object]:
        if len(names) == 1:
            return f"{column} = %s", names[0]
        # The subquery becomes a hash table. PostgreSQL 14 would search a list linearly.
        return f"{column} in (select unnest(cast(%s as text[])))", list(names)

    def _among(self, events: Sequence[Row]) -> tuple[str, object, object]:
        # Send each list as one string, because psycopg takes longer to adapt a thousand values than the server takes to
        # use them.
        numbers, ids = ",".join(str(event.number) for event in events), ",".join(event.id for event in events)
        return "sequence_number = any(%s) and id = any(%s)", f"{{{numbers}}}", f"{{{ids}}}"

    def _writers(self, after: int, until: int) -> frozenset[str]:
        """Return the transactions that hold a write lock on the table.

        An insert takes that lock before it gets a sequence number, and holds it until its transaction ends. This is
        also true for a prepared transaction.
        """
        rows = self.query(
            "select virtualtransaction from pg_locks where relation = cast('quorate_outbox' as regclass) "
            "and database = (select oid from pg_database where datname = current_database()) "
            "and mode = 'RowExclusiveLock'"
        )
        return frozenset(name for (name,) in rows)


class _MysqlTable(Table):
    INSERT_TIME = 5 * SECOND
    _SOURCE = "concat_ws('/', @@hostname, @@port, @@server_id)"
    # Force the index, because a scan of the table would wait for the rows of open transactions.
    _DELETE = "delete quorate_outbox from quorate_outbox force index (primary)"
    # MariaDB turns a list of 1,000 values into a subquery, and then scans the table.
    _LIST_MAX = 500

    def __init__(self, database: Database) -> None:
        super().__init__(database)
        # Refuse a read-only server. For PostgreSQL, libpq's target_session_attrs does this.
        if self.query("select @@read_only")[0][0] not in (0, b"OFF"):
            self.close()
            raise DatabaseError("the outbox's database: the server is read-only, expected the primary")

    def _run(self, sql: str, parameters: Sequence[object]) -> Any:
        cursor = self._connection.cursor()
        cursor.execute(sql, parameters or None)
        return cursor

    def _name_in(self, column: str, names: Sequence[str]) -> tuple[str, object]:
        # Compare in hexadecimal, because a comparison of texts would ignore trailing spaces.
        return f"hex({column}) in %s", [name.encode(errors="surrogateescape").hex().upper() for name in names]

    def _among(self, events: Sequence[Row]) -> tuple[str, object, object]:
        return "sequence_number in %s and id in %s", [one.number for one in events], [one.id for one in events]

    def _writers(self, after: int, until: int) -> frozenset[str]:
        """Detect open writers by comparing a dirty read with a committed read. Listing them would need a privilege."""
        sql = (
            "select count(*), bit_xor(sequence_number) from quorate_outbox "
            f"where sequence_number > {after} and sequence_number <= {until}"
        )
        self.execute("set session transaction isolation level read uncommitted")
        uncommitted = self.query(sql)
        self.execute("set session transaction isolation level read committed")
        return frozenset() if uncommitted == self.query(sql) else frozenset({"any"})


def table_type(database: Database) -> type[Table]:
    return _PostgresTable if database.dialect is POSTGRESQL else _MysqlTable


def open_table(database: Database) -> Table:
    """Connect. Raises DatabaseError."""
    table = table_type(database)(database)
    try:
        if why := why_newer(table.query(database.dialect.versions)):
            raise DatabaseError(f"the outbox's database: {why}")
    except BaseException:
        table.close()
        raise
    return table


def text(value: Any, errors: str = "surrogateescape") -> Any:
    """Decode a text column from MySQL, which the driver returns as bytes.

    MariaDB can store invalid UTF-8 (surrogates). If the driver decoded it, one such row would fail the query for all
    keys.
    """
    return value.decode(errors=errors) if isinstance(value, bytes) else value


def _with_deadline(steps: Generator[Any, Any, Any]) -> Generator[Any, Any, Any]:
    """Add a timeout to a psycopg operation, because TCP cannot detect a frozen server.

    psycopg resumes the generator ten times a second, so the deadline is checked even if no data arrives.
    """
    deadline, ready = time.monotonic() + TIMEOUT / SECOND, None
    try:
        while time.monotonic() < deadline:
            ready = yield steps.send(ready)
    except StopIteration as end:
        return end.value
    raise TimeoutError(f"no response within {TIMEOUT / SECOND:g} s")
