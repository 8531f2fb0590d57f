"""Whether a connection to PostgreSQL, and the server behind it, can take part: looked at once for each connection, before any work is done on it.

What recovery needs is looked at here, too, for it is not needed before the first crash: that it may end what the connection's user prepares (PostgreSQL lets only that
user do so, and superusers: PREPARE TRANSACTION, COMMIT PREPARED), and that it looks at the same database of the same server.

PgBouncer's transaction pooling does no harm: everything up to PREPARE TRANSACTION is one transaction, and so is what comes after it. Its statement pooling does not
work, and says so itself.
"""

import weakref
from collections.abc import Callable
from typing import Any

from quorate.transactions.drivers.session import Session, StatementResult
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.executors.semaphore import Semaphore
from quorate.transactions.protocol.flow import Flow

INCARNATION = "pg_stat_get_bgwriter_stat_reset_time()::text"
"""Another one after every crash, for statistics are lost with whatever else was not on disk. An orderly restart loses neither, and the death of a backend, after which
PostgreSQL recovers as from a crash, leaves ``pg_postmaster_start_time`` as it was."""
_SERVER_INFO = (
    "select current_setting('max_prepared_transactions')::int, pg_is_in_recovery(), current_setting('server_version_num')::int, "
    "current_database()::text, current_user::text, (select rolsuper from pg_roles where rolname = current_user), "
    f"pg_postmaster_start_time()::text, {INCARNATION}, pg_backend_pid()"
)
_YES = (True, "t")


class Slots(Semaphore):
    """A server's, for prepared transactions of this process. ``server``: as ``ServerInfo.server``."""

    def __init__(self, server: str, most: int) -> None:
        super().__init__(most)
        self.server = server


_slots: "weakref.WeakValueDictionary[str, Slots]" = weakref.WeakValueDictionary()
"""By server: all its databases share them."""


def _slots_of(server: str, most: int) -> Slots:
    made = Slots(server, most)
    return _slots.setdefault(server, made)


class ServerInfo:
    __slots__ = ("backend", "database", "incarnation", "server", "superuser", "user")

    def __init__(self, server: str, incarnation: str, database: str, user: str, superuser: bool, backend: int) -> None:
        self.server = server
        """When it was started, to the microsecond."""
        self.incarnation = incarnation
        self.database = database
        self.user = user
        self.superuser = superuser
        self.backend = backend
        """The process that answered."""


class PostgresSetup:
    """``execute``: a statement on a session; ``execute_pooled``: on one of recovery's."""

    def __init__(
        self,
        name: str,
        execute: Callable[[Session, str, str], Flow[StatementResult]],
        execute_pooled: Callable[[str, str], Flow[StatementResult]],
    ) -> None:
        self._name = name
        self._execute = execute
        self._execute_pooled = execute_pooled
        self._recovery: ServerInfo | None = None
        self._checking = Semaphore(1)
        """Many first transactions at the same time need one look at the server."""
        self._seen: weakref.WeakKeyDictionary[Any, ServerInfo] = weakref.WeakKeyDictionary()
        self.slots: Slots | None = None
        """None until the server is known."""

    def forked(self) -> None:
        """See ``runtime.process.fork``."""
        self._checking.forked()
        if self.slots is not None:
            self.slots.forked()

    def incarnation(self, session: Session) -> str:
        """Of the server, as it was when the session's connection was checked: no connection outlives a crash."""
        seen = self._seen.get(session.connection)
        return "" if seen is None else seen.incarnation

    def is_direct(self, session: Any) -> bool:
        """Whether the server's process was the one that the connection was told of when it was opened. A pooler such as PgBouncer tells a number of its own."""
        seen = self._seen.get(session.connection)
        return seen is not None and seen.backend == session.backend

    def forget(self) -> None:
        """The server is not what it was."""
        self._recovery = None
        self._seen.clear()

    def check(self, session: Session) -> Flow[None]:
        """Raises ConfigurationError."""
        if session.connection in self._seen:
            return
        found = self._server_info((yield from self._execute(session, _SERVER_INFO, "check")))
        recovery = yield from self.check_server(found.server)
        if found.server != recovery.server:
            raise ConfigurationError(
                f"{self._name}: the connection is to another server than recovery's, which would not find what is prepared on it"
            )
        if found.database != recovery.database:
            raise ConfigurationError(
                f"{self._name}: the connection is to the database {found.database}, and recovery's to {recovery.database}, "
                "from where PostgreSQL lets nobody end what is prepared in another"
            )
        if found.user != recovery.user and not recovery.superuser:
            raise ConfigurationError(
                f"{self._name}: the connection's user is {found.user}, and recovery's is {recovery.user}: PostgreSQL lets only {found.user} or a superuser "
                "end what it prepared; let recovery connect as one of them"
            )
        self._seen[session.connection] = found

    def check_server(self, server: str = "") -> Flow[ServerInfo]:
        """By recovery's connection. ``server``: as ``ServerInfo.server``, looked at again if it is another one than before. Raises ConfigurationError."""
        known = self._recovery
        if known is not None and server in ("", known.server):
            return known
        yield from self._checking.acquire(f"{self._name}: check, by another transaction")
        try:
            if self._recovery is None or self._recovery is known:
                self._recovery = self._server_info((yield from self._execute_pooled(_SERVER_INFO, "check recovery")))
            return self._recovery
        finally:
            self._checking.release()

    def _server_info(self, result: StatementResult) -> ServerInfo:
        ((slots, standby, version, database, user, superuser, server, incarnation, backend),) = result.rows
        if int(version) < 130000:
            raise ConfigurationError(
                f"{self._name}: PostgreSQL {int(version) // 10000} is older than 13, which tells no outcomes in the way that is needed"
            )
        if standby in _YES:
            raise ConfigurationError(f"{self._name}: the server is a standby, which cannot prepare transactions")
        if int(slots) == 0:
            raise ConfigurationError(
                f"{self._name}: max_prepared_transactions is 0, so PostgreSQL refuses to prepare transactions; "
                "set it to the number of connections or more and restart the server"
            )
        self.slots = _slots_of(str(server), int(slots))
        return ServerInfo(str(server), str(incarnation), str(database), str(user), superuser in _YES, int(backend))
