"""The coordinator's own connections to PostgreSQL, with psycopg."""

import asyncio
import re
import threading
from collections.abc import Mapping
from contextlib import nullcontext
from functools import lru_cache
from typing import Any

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from quorate.errors import UsageError
from quorate.sql.psycopg import PsycopgRequest, PsycopgSession, broken
from quorate.sql.session import BROKEN, IDLE, StatementResult, may_end_transaction
from quorate.transactions.connections.lease import Lease, Lendable, may_select_into
from quorate.transactions.errors import ConnectionBrokenError
from quorate.transactions.protocol.flow import Flow, call

_RESET = (
    "close all; set session authorization default; reset role; reset all; unlisten *; select "
    "pg_advisory_unlock_all(); discard temp; discard sequences; "
    "select name from pg_prepared_statements where from_sql and name not like 'quorate%'"
)
"""The equivalent of DISCARD ALL, except that it keeps the statements that the driver has prepared and still uses.

The query lists the application's prepared statements, so that they can be deallocated.
"""
_RESET_SETTINGS = "reset role; reset all; "
"""Resets the settings, which even a trigger may have changed. It is sent together with the next statement."""
_READ_MAX = 4000
"""Longer statements are not scanned for function calls."""
_ROWS = re.compile(r"\s*(?:select|insert|update|delete|merge|with|values)\b", re.IGNORECASE)
_CALLS = re.compile(r"\binto\s+[\w.\"]+\s*\(|(\w+)\"?\s*\(", re.IGNORECASE)
_HARMLESS = frozenset((
    "abs", "all", "and", "any", "array", "as", "avg", "by", "cast", "ceil", "coalesce", "conflict", "count",
    "date_trunc", "distinct", "exists", "extract", "filter", "floor", "from", "greatest", "in", "interval", "join",
    "least", "length", "lower", "max", "min", "mod", "not", "now", "nullif", "numeric", "on", "or", "over", "returning",
    "round", "row", "select", "substr", "substring", "sum", "then", "trim", "union", "upper", "using", "values",
    "varchar", "when", "where",
))  # fmt: skip
"""The keywords and functions that may precede a parenthesis in a plain statement."""


class _PooledConnection(Lendable):
    """A mixin for blocking and asynchronous connections. psycopg sends every request from ``wait``."""

    pgconn: pq.abc.PGconn

    @property
    def closed(self) -> bool:
        """Whether the connection is closed or back in the pool. psycopg then skips ``close`` and other cleanups."""
        return self.has_expired or self.pgconn.status == pq.ConnStatus.BAD

    def cancel(self) -> None:
        self._note_cancel()
        super().cancel()  # type: ignore[misc]  # the next class in the MRO has it

    def cancel_safe(self, **options: Any) -> Any:
        self._note_cancel()
        return super().cancel_safe(**options)  # type: ignore[misc]  # see cancel

    def _note_cancel(self) -> None:
        if self.lease is not None:
            self.lease.has_failed = True

    def _refuse_commit(self) -> None:
        """Raise UsageError in a transaction, because the server refuses a commit only at READ COMMITTED."""
        if self.lease is not None:
            self.lease.check()
            raise UsageError(
                "this connection must not commit by itself, because it takes part in a distributed transaction; it "
                "is committed at the end of that transaction's block"
            )

    def _note_end(self) -> None:
        if self.lease is not None:
            self.lease.may_have_sent_end = True

    def _note_close(self) -> None:
        """Note whether the transaction has ended, because a closed connection no longer shows that."""
        if self.closed or self.lease is None:
            return
        status = self.pgconn.transaction_status
        if status == pq.TransactionStatus.IDLE:
            self._note_end()
        elif status != pq.TransactionStatus.ACTIVE and not self.lease.requests:
            # A commit of the branch would have turned this setting off (see ``PostgresBranch.may_have_committed``).
            self.lease.may_have_sent_end &= self.pgconn.parameter_status(b"default_transaction_read_only") != b"on"


class _Connection(_PooledConnection, psycopg.Connection[Any]):
    def wait(self, *arguments: Any, **options: Any) -> Any:
        with self.lease or nullcontext():
            return super().wait(*arguments, **options)

    def __exit__(self, exc_type: object, exc_val: object, exc_tb: object) -> None:
        """Leave the commit to the transaction. After an exception, abort it by closing the connection."""
        if exc_type is not None:
            self.close()

    def commit(self) -> None:
        self._refuse_commit()
        super().commit()

    def rollback(self) -> None:
        if not self.has_expired:
            self._note_end()
            super().rollback()

    def close(self) -> None:
        self._note_close()
        super().close()


class _AsyncConnection(_PooledConnection, psycopg.AsyncConnection[Any]):
    async def wait(self, *arguments: Any, **options: Any) -> Any:
        with self.lease or nullcontext():
            return await super().wait(*arguments, **options)

    async def __aexit__(self, exc_type: object, exc_val: object, exc_tb: object) -> None:
        """Leave the commit to the transaction. After an exception, abort it by closing the connection."""
        if exc_type is not None:
            await self.close()

    async def commit(self) -> None:
        self._refuse_commit()
        await super().commit()

    async def rollback(self) -> None:
        if not self.has_expired:
            self._note_end()
            await super().rollback()

    async def close(self) -> None:
        self._note_close()
        await super().close()


class PooledPsycopgSession(PsycopgSession):
    """A ``pool.PooledSession`` for a blocking or an asynchronous connection."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self.lease = Lease(lambda: False)
        connection.cursor_factory = _watched_class(connection.cursor_factory)
        self._lent = connection
        """The latest transaction's object for the connection."""
        self._prepare_threshold = connection.prepare_threshold
        self._resetting: PsycopgRequest | None = None
        """The reset request whose response has not been read yet."""
        self._prefix = ""
        """The SQL to send before the next statement."""

    def lend(self, lease: Lease) -> Any:
        """Return a copy, so that the transaction's settings, adapters and open blocks end with it."""
        lock = asyncio.Lock() if isinstance(self.connection, _AsyncConnection) else threading.Lock()
        self.lease, self._lent = lease, self.connection.lent(lease, {**vars(self.connection), "lock": lock})
        return self._lent

    @property
    def _has_unwatched_cursors(self) -> bool:
        return self._lent.cursor_factory is not self.connection.cursor_factory

    def may_have_sent_end(self) -> bool:
        return self.lease.may_have_sent_end or self._has_unwatched_cursors

    def state(self) -> str:
        if self.lease.requests:
            return BROKEN  # Another thread may be about to send its statement.
        if self._resetting is None or self._is_disconnected or self.connection.closed:
            return super().state()
        return IDLE

    def execute(self, statement: str) -> Any:
        resetting, prefix, self._resetting, self._prefix = self._resetting, self._prefix, None, ""
        if resetting is not None:
            return self._execute_after(resetting, statement)
        return super().execute(prefix + statement)

    def _execute_after(self, resetting: PsycopgRequest, statement: str) -> Flow[StatementResult]:
        rows = (yield from call("reset the session", lambda: resetting)).rows
        if names := [row[0].replace('"', '""') for row in rows if row[0]]:
            yield from call("deallocate", self.execute, "; ".join(f'deallocate "{name}"' for name in names))
        result: StatementResult = yield from call("execute after the reset", self.execute, statement)
        return result

    def reset(self) -> None:
        connection = self.connection
        if self.lease.has_failed:
            # psycopg's list of prepared statements may be wrong now, and a cancel request may still be on its way.
            raise ConnectionBrokenError("a statement has failed on the connection")
        connection.prepare_threshold = self._prepare_threshold  # All copies share the prepared statements.
        if self.lease.is_changed or self._has_unwatched_cursors:
            self._resetting = self._request = PsycopgRequest(connection, _RESET)
        else:
            self._prefix = _RESET_SETTINGS


class _WatchedCursor:
    """A mixin for the cursors of pooled connections, blocking or async. It notes when they need a full reset."""

    def execute(self, query: Any, *arguments: Any, **options: Any) -> Any:
        _note(self, query)
        return super().execute(query, *arguments, **options)  # type: ignore[misc]  # the next class in the MRO has it

    def executemany(self, query: Any, *arguments: Any, **options: Any) -> Any:
        _note(self, query)
        return super().executemany(query, *arguments, **options)  # type: ignore[misc]  # see execute

    def stream(self, query: Any, *arguments: Any, **options: Any) -> Any:
        _note(self, query)
        return super().stream(query, *arguments, **options)  # type: ignore[misc]  # see execute

    def copy(self, statement: Any, *arguments: Any, **options: Any) -> Any:
        _note(self, statement)
        return super().copy(statement, *arguments, **options)  # type: ignore[misc]  # see execute


@lru_cache
def _watched_class(factory: Any) -> Any:
    return type(factory.__name__, (_WatchedCursor, factory), {"__module__": factory.__module__})


def _note(cursor: Any, query: Any) -> None:
    is_plain = isinstance(query, str) and len(query) <= _READ_MAX and _is_plain(query)
    # The application may have given the cursor's class to a connection of its own.
    if not is_plain and isinstance(cursor.connection, Lendable) and cursor.connection.lease:
        cursor.connection.lease.is_changed = True
        cursor.connection.lease.may_have_sent_end |= may_end_transaction(query)


@lru_cache(512)
def _is_plain(text: str) -> bool:
    """Return True if the statement is unlikely to leave session state that affects others, such as an advisory lock.

    Such a statement reads or writes rows and calls only known functions. A trigger may still do more.
    """
    if _ROWS.match(text) is None or ";" in text or may_select_into(text.encode(errors="replace")):
        return False
    return all(name.lower() in _HARMLESS for name in _CALLS.findall(text) if name)


def connect(conninfo: str, seconds: float, **options: Any) -> PooledPsycopgSession:
    """Open a session in autocommit mode. Raises ConnectionBrokenError."""
    try:
        return PooledPsycopgSession(_Connection.connect(conninfo, **_arguments(seconds, options)))
    except psycopg.Error as error:
        raise broken(error) from error


async def aconnect(conninfo: str, seconds: float, **options: Any) -> PooledPsycopgSession:
    """Do the same as ``connect``, for asyncio."""
    try:
        return PooledPsycopgSession(await _AsyncConnection.connect(conninfo, **_arguments(seconds, options)))
    except psycopg.Error as error:
        raise broken(error) from error


def _arguments(seconds: float, options: Mapping[str, Any]) -> dict[str, Any]:
    return {"autocommit": True, "connect_timeout": round(seconds), **options}


def settings_of(conninfo: str) -> dict[str, str]:
    """Return the connection settings, including libpq's defaults from the environment.

    The settings in a service file are not included, because only libpq reads that file. Raises psycopg.Error.
    """
    defaults = {option.keyword.decode(): option.val.decode() for option in pq.Conninfo.get_defaults() if option.val}
    return defaults | {key: str(value) for key, value in conninfo_to_dict(conninfo).items()}


def conninfo_of(parameters: Mapping[str, Any]) -> str:
    """Return a connection string with those arguments of ``psycopg.connect`` that libpq knows."""
    known = {option.keyword.decode() for option in pq.Conninfo.get_defaults()}
    return make_conninfo(**{key: value for key, value in parameters.items() if key in known})


def to_writable(conninfo: str) -> str:
    """Return a connection string that selects the writable host if it names several. Raises psycopg.Error."""
    settings = settings_of(conninfo)
    several = any("," in settings.get(key, "") for key in ("host", "hostaddr"))
    if several and settings.get("target_session_attrs", "any") == "any":
        return make_conninfo(conninfo, target_session_attrs="read-write")
    return conninfo
