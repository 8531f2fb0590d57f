"""The interface that the database participants need from a connection, for any driver."""

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, Protocol

from quorate.errors import UsageError
from quorate.transactions.errors import ConnectionBrokenError, ParticipantError

IDLE, OPEN, FAILED, BROKEN = "idle", "open", "failed", "broken"
"""The states of a session: outside a transaction, in one, in one that can only be rolled back, and disconnected."""


POSTGRES, MYSQL = "PostgreSQL", "MariaDB or MySQL"
"""The kinds of servers, by their protocol and drivers."""

REPLICATION_WAIT = "SyncRepWaitForLSN"
"""The function of PostgreSQL that warns if a timeout or a cancel request ends the wait for a synchronous standby.

PostgreSQL then reports success, although the standby has not confirmed the commit. So a session that sees this warning
closes its connection and raises ConnectionBrokenError.
"""
UNCONFIRMED = "the wait for the synchronous standby was cancelled"

ISOLATION = ("read uncommitted", "read committed", "repeatable read", "serializable")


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

    def check_none(self) -> None:
        """Raise UsageError if an option is set. SQLAlchemy's connections use its own settings."""
        if str(self):
            raise UsageError(
                "isolation and read_only are not for SQLAlchemy, which has settings of its own, such as "
                "execution_options(isolation_level=…, postgresql_readonly=True)"
            )

    def __str__(self) -> str:
        """Return the options in the SQL syntax of both databases."""
        modes = [f"isolation level {self.isolation}"] if self.isolation else []
        return ", ".join([*modes, "read only"] if self.read_only else modes)


DEFAULT_OPTIONS = BranchOptions()


class Script(str):
    """Several statements for MySQL. A session sends them in one packet if its connection allows that."""

    statements: Sequence[str]

    def __new__(cls, statements: Sequence[str]) -> "Script":
        script = super().__new__(cls, "; ".join(statements))
        script.statements = statements
        return script

    def separately(self) -> Iterator[str]:
        """Yield the statements, with each run of DO statements merged into one, which saves round trips."""
        for evaluates, run in groupby(self.statements, lambda statement: statement.startswith("DO ")):
            if evaluates:
                yield "DO " + ", ".join(statement.removeprefix("DO ") for statement in run)
            else:
                yield from run


class StatementResult:
    """The result of a statement.

    Attributes:
        tag: The command tag of the last statement, such as ``COMMIT PREPARED``, or "" if the server sends none.
        rows: The rows of all statements that returned any.
    """

    def __init__(self, tag: str, rows: Sequence[Sequence[Any]] = ()) -> None:
        self.tag = tag
        self.rows = rows


class SqlError(ParticipantError):
    """The server rejected a statement. ``code`` is PostgreSQL's SQLSTATE or MySQL's error number."""


class Request(Protocol):
    """A statement in flight. Several can be pending on different connections without a thread for each."""

    def fileno(self) -> int: ...

    def advance(self) -> bool:
        """Read the available data when the descriptor is readable. Return True if the response is complete."""

    def result(self) -> StatementResult:
        """Return the result. Raises SqlError or ConnectionBrokenError."""


class Session(Protocol):
    """A database connection.

    ``execute`` returns a ``Request``, an awaitable or a ``StatementResult``. Its errors are those of
    ``Request.result``.
    """

    kind: str
    """The kind of server: POSTGRES or MYSQL."""
    connection: Any
    """The driver's connection."""
    blocks: bool
    """True if ``execute`` blocks its thread."""
    is_own: bool
    """True if a coordinator has opened the session for its transactions. Its pool then resets it after each one."""

    def execute(self, statement: str) -> Any: ...

    def state(self) -> str: ...

    @property
    def backend(self) -> int:
        """The number that the server gave to the connection at its login."""

    def attach(self) -> None:
        """Note that a branch begins on the connection."""

    def detach(self) -> None:
        """Note that the branch no longer uses the connection."""

    def disconnect(self) -> None:
        """Break the connection, even if a statement is in flight. It may be called from any thread."""

    def fileno(self) -> int:
        """Return the socket's descriptor, or -1 if it is closed or the driver does not reveal it."""

    def close(self) -> Any: ...


class PostgresSession(Session, Protocol):
    """A connection to PostgreSQL."""

    returns_all_rows: bool
    """True if ``execute`` returns rows even if the request has several statements."""

    @property
    def begin_options(self) -> str:
        """The options with which the driver would begin a transaction, such as " isolation level serializable"."""

    def reported(self, setting: str) -> str | None:
        """Return the value that the server has last reported for a setting, or None."""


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


class ActiveBranch:
    """A branch whose session is in this process. ``read_only`` is true if it was declared read-only."""

    def __init__(self, session: Session, read_only: bool) -> None:
        self.session = session
        self.read_only = read_only


class OwnSession(Session, Protocol):
    """A session that a coordinator opens and pools."""

    def reset(self) -> None:
        """Restore the server session to its initial state before the next statement.

        Locks that others may wait for are released immediately. If the session cannot be reset, this call or the next
        statement raises ConnectionBrokenError.
        """
