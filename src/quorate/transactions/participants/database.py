"""The common base of the PostgreSQL, MariaDB and MySQL participants.

Each branch keeps its session until it ends. Queries that belong to no branch use pooled sessions.

Recovery connects with the participant's settings, so a connection of the application is refused unless all of the
following are true:

- The connection goes to the server that is configured for the participant, and that server is not a standby.
- The participant's TLS settings are at least as strict as the connection's. Quorate cannot read those of mysqlclient.
- The participant's database user has permission to commit and roll back the connection's prepared branches. On
  PostgreSQL, this user must be either the connection's user or a superuser. A branch may switch roles with
  ``SET LOCAL ROLE``.

If a database is unreachable at startup, Quorate only logs a warning.

A branch is read-only if it is enlisted with ``read_only=True``, or if its connection has psycopg's ``read_only`` or
SQLAlchemy's ``postgresql_readonly``. It is rolled back after the other participants have committed. Because it is not
prepared, it can also read PostgreSQL's foreign tables.

After a direct commit or rollback on PostgreSQL, the server refuses the application's later writes. Quorate cannot
prevent those writes behind PgBouncer, on PostgreSQL 13, or if the application sets psycopg's ``read_only`` to
``False``. It then reports them as perhaps committed with a ``HeuristicOutcomeError``, unless a still later statement
has failed.

A connection that is closed or lost cannot show how its branch ended. The transaction ends with ``AbortedError`` only if
the server refuses direct commits, or Quorate has seen every statement. Otherwise it ends with a
``HeuristicOutcomeError`` that says "perhaps committed".

On the coordinator's PostgreSQL connections, ``with connection:`` leaves the commit to the transaction. If Quorate finds
a PostgreSQL connection in another transaction when the block ends, it closes that connection.

MariaDB and MySQL refuse a direct commit or rollback, and the transaction can go on. Django, SQLAlchemy and the
coordinator's PostgreSQL connections refuse ``commit()`` themselves. Otherwise, PostgreSQL refuses a direct commit only
at ``read committed``, and rolls the branch back. After that, or after a direct rollback, the transaction ends with
``AbortedError``.

With mysqlclient, one ``ping(True)`` lets every later statement reconnect too. On the coordinator's connections,
``ping`` never reconnects.
"""

from abc import abstractmethod
from functools import partial
from typing import Any, Protocol

from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.sql.session import BROKEN, FAILED, IDLE, OPEN, Protection, Session, StatementResult
from quorate.transactions.connections import leave_to_parent
from quorate.transactions.errors import BranchEndedError, ConfigurationError, ConnectionBrokenError, ParticipantError
from quorate.transactions.gtid import check_name
from quorate.transactions.participants.pool import Pool
from quorate.transactions.protocol.flow import RUNNING, Flow
from quorate.transactions.protocol.participant import Branch, MarkedParticipant

LOCK_TIMEOUT = 2 * SECOND
"""The time for which a statement on Quorate's own tables waits for a lock."""
OVERTAKEN = "its time was up, and the decision log no longer accepts its commit"
ISOLATION = ("read uncommitted", "read committed", "repeatable read", "serializable")
_DEMANDS = {
    Protection.ENCRYPTION: "requires TLS",
    Protection.CERTIFICATE: "verifies the server's certificate",
    Protection.HOST_NAME: "verifies the server's host name",
}


class BranchOptions:
    """The options with which a branch begins.

    Args:
        isolation: One of ``ISOLATION``, or "" for the connection's level.
        read_only: If true, the server rejects writes, and the branch is not prepared.

    Raises:
        UsageError: The isolation level is unknown.
    """

    def __init__(self, isolation: str = "", read_only: bool = False) -> None:
        self.isolation = isolation.lower().replace("_", " ")
        self.read_only = read_only
        if isolation and self.isolation not in ISOLATION:
            raise UsageError(f"isolation is {isolation!r}, expected one of {', '.join(ISOLATION)}")
        level = [f"isolation level {self.isolation}"] if isolation else []
        self.sql = ", ".join([*level, "read only"] if read_only else level)
        """The options in the syntax of both databases, or "" if none is set."""

    def check_none(self) -> None:
        """Raise UsageError if an option is set. SQLAlchemy's connections use its own settings."""
        if self.sql:
            raise UsageError(
                "isolation and read_only are not for SQLAlchemy, which has settings of its own, such as "
                "execution_options(isolation_level=…, postgresql_readonly=True)"
            )


DEFAULT_OPTIONS = BranchOptions()


class ActiveBranch:
    """A branch whose session is in this process. ``read_only`` is true if it was declared read-only."""

    def __init__(self, session: Session, read_only: bool) -> None:
        self.session = session
        self.read_only = read_only


class Setup(Protocol):
    """Checks whether a server can take part."""

    def check_server(self) -> Flow[Any]:
        """Check the server. Raises ConfigurationError."""

    def forked(self) -> None: ...


class FrameworkSettings(Protocol):
    """The settings of a framework from which a participant was made."""

    def location(self) -> object:
        """Return a value that changes when the settings name another database."""

    def apply(self, coordinator: Any) -> object:
        """Point the participant at the current database for a coordinator that is opening. Return the location."""

    @property
    def is_temporary(self) -> bool:
        """True while a test runner has replaced the database."""


class DatabaseParticipant[AnyBranch: "ActiveBranch"](MarkedParticipant):
    """A SQL database as a participant.

    Args:
        name: The participant's name.
        pool: The sessions for recovery and checks.
        database: The database's name on its server, or "" if it is unknown.
    """

    kind: str
    """The kind of server, as in ``Session.kind``."""
    identifies: str
    """The SQL query that ``identity`` runs."""
    tells_time: str
    """The SQL query that ``clock`` runs."""
    unknown_for_now = False
    """True if an UNKNOWN outcome is temporary: it resolves when a connection ends or the server restarts."""
    max_open = 0
    """The maximum number of connections that a coordinator opens for transactions.

    With 0, applications must enlist their own connections.
    """
    settings: FrameworkSettings | None = None
    """The framework's settings that the participant follows, if any."""
    _setup: Setup

    def __init__(self, name: str, pool: Pool, database: str) -> None:
        self.name = check_name(name)
        self.pool = pool
        self.database = database
        self.warnings: list[str] = []
        """Warnings about the server. The coordinator takes them from this list and logs them."""
        self._begun: dict[str, AnyBranch] = {}
        self._protection: Protection | None = None

    @property
    def is_temporary(self) -> bool:
        return self.settings is not None and self.settings.is_temporary

    def connect(self) -> Session:
        """Open a session for a blocking transaction. Raises ConnectionBrokenError."""
        raise NotImplementedError

    async def aconnect(self) -> Session:
        """Open a session for an asyncio transaction. Raises ConnectionBrokenError."""
        raise NotImplementedError

    def identity(self, session: Session | None = None) -> Flow[str]:
        """Return a string that identifies the server and database of ``session``, or of this participant."""
        if session is None:
            result = yield from self._execute_pooled(self.identifies, "identity")
        else:
            result = yield from self._execute(session, self.identifies, "identity")
        return " ".join([str(value) for value in result.rows[0]])

    def clock(self) -> Flow[float]:
        """Return the server's time, in seconds since the Unix epoch."""
        result = yield from self._execute_pooled(self.tells_time, "clock")
        return float(result.rows[0][0])

    def check_server(self) -> Flow[None]:
        """Check that the server can take part. Raises ConfigurationError."""
        yield from self._setup.check_server()

    def check_protection(self, session: Session) -> Flow[None]:
        """Raise ConfigurationError if a connection of the application demands more of TLS than ours do.

        SQLAlchemy's ``engine.url`` lacks the settings in ``connect_args``, so they are easily left out.
        """
        demanded = Protection.NONE if session.state() == BROKEN else session.protection
        if demanded in (Protection.NONE, Protection.LOCAL):
            return
        if self._protection is None:
            self._protection = yield from self.pool.use(_protection_of)
        if self._protection < demanded:
            raise ConfigurationError(
                f"{self.name}: the connection {_DEMANDS[demanded]}, but the participant's own connections do not; "
                "give the participant the same TLS settings, including those in SQLAlchemy's connect_args"
            )

    def check_durability(self) -> Flow[None]:
        """Check that the server flushes each commit, as the decision log needs. Raises ConfigurationError."""
        yield from ()

    @abstractmethod
    def begin_on(
        self, branch: Branch, session: Session, seconds: float, modes: BranchOptions = DEFAULT_OPTIONS
    ) -> Flow[None]:
        """Start the branch on an idle session.

        Statements wait at most ``seconds`` for locks, because no server can detect a deadlock across two databases.
        """

    @abstractmethod
    def stray_end(self, branch: Branch) -> BranchEndedError | None:
        """Return an error if the application may have committed work on the branch's connection, without a request.

        It takes the place of the checks of ``rollback`` if the connection is lost, or is about to be closed.
        """

    def session_of(self, branch: Branch) -> Session | None:
        begun = self._begun.get(branch.gtid.text)
        return None if begun is None else begun.session

    def holds(self, branch: Branch) -> bool:
        return branch.gtid.text in self._begun

    def reads(self, branch: Branch) -> bool:
        """Return True if the branch was declared read-only."""
        return self._begun[branch.gtid.text].read_only

    def execute_in(self, branch: Branch, statement: str) -> Flow[StatementResult]:
        """Execute a statement in an active branch, between those of the application. Raises ParticipantError."""
        session = self.session_of(branch)
        if session is None or session.state() not in (OPEN, FAILED) or session.has_unread_rows:
            raise ParticipantError(f"{self.name}: the connection is busy or lost")
        return (yield from self._execute(session, statement, "savepoint"))

    # ---- Sessions

    def _execute(self, session: Session, statement: str, what: str) -> Flow[StatementResult]:
        result: StatementResult = yield from RUNNING.get().call(
            f"{self.name}: {what}", partial(session.execute, statement), session.blocks, session.disconnect
        )
        return result

    def _execute_pooled(self, statement: str, what: str) -> Flow[StatementResult]:
        """Execute a statement on a pooled session, outside any branch."""
        return (yield from self.pool.use(lambda session: self._execute(session, statement, what)))

    def _release(self, branch: Branch) -> None:
        begun = self._begun.pop(branch.gtid.text, None)
        if begun is not None:
            begun.session.detach()

    def _drop(self, branch: Branch) -> None:
        begun = self._begun.pop(branch.gtid.text, None)
        if begun is not None:
            begun.session.disconnect()
            begun.session.detach()

    def forked(self) -> None:
        """Leave the open branches and their sessions to the parent. See ``runtime.process.fork``."""
        leave_to_parent(begun.session for begun in self._begun.values())
        self._begun = {}
        self._setup.forked()
        self.pool.forked()

    def open(self, asynchronous: bool) -> None:
        self.pool.reopen()

    def close(self) -> None:
        self.pool.close()


def _protection_of(session: Session) -> Flow[Protection]:
    yield from ()
    return session.protection


def check_idle(session: Session, name: str) -> None:
    """Raise ConnectionBrokenError or UsageError unless a branch can begin on the session.

    ``name`` identifies the server in the error message.
    """
    state = session.state()
    if state == BROKEN:
        raise ConnectionBrokenError(f"{name}: the connection is lost or closed")
    if state != IDLE:
        raise UsageError(
            f"{name}: the connection is in a transaction already; commit or roll back before it is enlisted"
        )
