"""Checks that a PostgreSQL server and a connection to it can take part in transactions.

Each connection is checked once, before any work.

The needs of recovery are checked here too, because otherwise a problem would appear only after the first crash.
Recovery must connect to the same database of the same server. It must also be allowed to end what the connection's user
prepares, which PostgreSQL allows only to that user and to superusers (see PREPARE TRANSACTION and COMMIT PREPARED).

PgBouncer's transaction pooling works: everything up to PREPARE TRANSACTION is one transaction, and each later statement
is a transaction of its own. Statement pooling does not work, and PgBouncer itself reports the error.
"""

import weakref
from collections.abc import Callable
from typing import Any

from quorate.sql.session import Session, StatementResult
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.executors.semaphore import Semaphore, Slots
from quorate.transactions.participants.postgres_history import SYSTEM
from quorate.transactions.protocol.flow import Flow

INCARNATION = "pg_stat_get_bgwriter_stat_reset_time()::text"
"""A SQL expression whose value changes with every crash, because a crash resets the statistics.

A clean restart keeps it. ``pg_postmaster_start_time`` would not do: it stays the same when a backend dies and
PostgreSQL runs crash recovery.
"""
SERVER = "(date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint::text"
"""Identifies a running server. It is a number, because the text of a timestamp depends on the session's time zone."""
_SERVER_INFO = (
    "select current_setting('max_prepared_transactions')::int, pg_is_in_recovery(), "
    "current_setting('server_version_num')::int, "
    "current_database()::text, current_user::text, (select rolsuper from pg_roles where rolname = current_user), "
    f"{SERVER}, {INCARNATION}, pg_backend_pid(), {SYSTEM}"
)
_YES = (True, "t")


_slots: weakref.WeakValueDictionary[str, Slots] = weakref.WeakValueDictionary()
"""The slots for prepared transactions. They are kept per server, because all databases of a server share them."""


def _slots_of(server: str, capacity: int) -> Slots:
    created = Slots(server, capacity)
    return _slots.setdefault(server, created)


class ServerInfo:
    """The properties of a server and of one connection to it."""

    def __init__(
        self, server: str, incarnation: str, database: str, user: str, superuser: bool, backend: int, system: str
    ) -> None:
        self.server = server
        """The server's start time, to the microsecond, which serves to identify the server."""
        self.incarnation = incarnation
        self.system = system
        self.database = database
        self.user = user
        self.superuser = superuser
        self.backend = backend
        """The process id of the backend that responded."""


class PostgresSetup:
    """The setup checks of one PostgreSQL participant.

    ``execute`` runs a statement on a given session, and ``execute_pooled`` on one of recovery's sessions.
    """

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
        self._system = ""
        """The system identifier that was last seen. ``forget`` does not clear it."""
        self._checking = Semaphore(1)
        """Lets concurrent first transactions share one check of the server."""
        self._seen: weakref.WeakKeyDictionary[Any, ServerInfo] = weakref.WeakKeyDictionary()
        self.prepares = True
        """False if the database holds the decision log, so that its branches are never prepared."""
        self.slots: Slots | None = None
        """The server's slots, or None until the server has been checked."""

    def forked(self) -> None:
        """Reset the state in a forked child. See ``runtime.process.fork``."""
        self._checking.forked()
        if self.slots is not None:
            self.slots.forked()

    def incarnation(self, session: Session) -> str:
        """Return the server's ``INCARNATION`` from the time when this connection was checked.

        The value is valid for as long as the connection works, because no connection survives a crash.
        """
        seen = self._seen.get(session.connection)
        return "" if seen is None else seen.incarnation

    def system(self, session: Session) -> str:
        """Return the system identifier of the connection's server."""
        seen = self._seen.get(session.connection)
        return self._system if seen is None else seen.system

    def user(self, session: Session) -> str:
        """Return the role that the connection had when it was checked, or "" if the checks have been discarded."""
        seen = self._seen.get(session.connection)
        return "" if seen is None else seen.user

    def is_direct(self, session: Session) -> bool:
        """Return True if the connection has no pooler. A pooler such as PgBouncer reports a process id of its own."""
        seen = self._seen.get(session.connection)
        return seen is not None and seen.backend == session.backend

    def forget(self) -> None:
        """Discard the results of all checks, because the server has changed."""
        self._recovery = None
        self._seen.clear()

    def check(self, session: Session) -> Flow[None]:
        """Check a connection and its server. Raises ConfigurationError."""
        if session.connection in self._seen:
            return
        found = self._server_info((yield from self._execute(session, _SERVER_INFO, "check")))
        recovery = yield from self.check_server(found.server)
        if found.server != recovery.server:
            raise ConfigurationError(
                f"{self._name}: the connection is to another server than recovery's, which would not find what is "
                "prepared on it"
            )
        if found.database != recovery.database:
            raise ConfigurationError(
                f"{self._name}: the connection is to the database {found.database}, and recovery's to "
                f"{recovery.database}, "
                "but PostgreSQL can end a prepared transaction only from its own database"
            )
        if found.user != recovery.user and not recovery.superuser:
            raise ConfigurationError(
                f"{self._name}: the connection's user is {found.user}, and recovery's is {recovery.user}: PostgreSQL "
                f"lets only {found.user} or a superuser "
                "end what it prepared; let recovery connect as one of them"
            )
        self._seen[session.connection] = found

    def check_server(self, server: str = "") -> Flow[ServerInfo]:
        """Check the server through recovery's connection. Raises ConfigurationError.

        The result is cached. The check runs again if ``server`` (a ``ServerInfo.server``) names a different server.
        """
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
        ((slots, standby, version, database, user, superuser, server, incarnation, backend, system),) = result.rows
        if int(version) < 130000:
            raise ConfigurationError(
                f"{self._name}: PostgreSQL {int(version) // 10000} is older than 13, the first version with "
                "pg_xact_status"
            )
        if standby in _YES:
            raise ConfigurationError(f"{self._name}: the server is a standby, which cannot prepare transactions")
        if int(slots) == 0 and self.prepares:
            raise ConfigurationError(
                f"{self._name}: max_prepared_transactions is 0, so PostgreSQL refuses to prepare transactions; "
                "set it to the number of connections or more and restart the server"
            )
        self._system = str(system)
        self.slots = _slots_of(str(server), int(slots))
        return ServerInfo(
            str(server), str(incarnation), str(database), str(user), superuser in _YES, int(backend), str(system)
        )
