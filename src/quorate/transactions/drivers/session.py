"""What the adapters of databases need of a connection, whichever driver it is of (``drivers``)."""

from collections.abc import Sequence
from typing import Any, Protocol

from quorate.errors import UsageError
from quorate.transactions.errors import ParticipantError

IDLE, OPEN, FAILED, BROKEN = "idle", "open", "failed", "broken"
"""States of a session: outside of a transaction; in one; in one that can only be rolled back; without a connection."""


POSTGRES, MARIADB = "PostgreSQL", "MariaDB"
"""Kinds of servers."""

ISOLATION = ("read uncommitted", "read committed", "repeatable read", "serializable")


class BranchOptions:
    """How a branch is begun. ``isolation``: one of ISOLATION, "" for the connection's own. ``read_only``: the program says that it only reads: the server refuses
    writes, and the branch is not prepared. Raises UsageError."""

    __slots__ = ("isolation", "read_only")

    def __init__(self, isolation: str = "", read_only: bool = False) -> None:
        self.isolation = isolation.lower().replace("_", " ")
        self.read_only = read_only
        if isolation and self.isolation not in ISOLATION:
            raise UsageError(f"isolation is {isolation!r}, expected one of {', '.join(ISOLATION)}")

    def check_none(self) -> None:
        """Raises UsageError if something was chosen: what a framework's connections are begun with is set there."""
        if str(self):
            raise UsageError(
                "isolation and read_only are for drivers' connections; Django and SQLAlchemy have settings of their own, such as "
                "execution_options(isolation_level=…, postgresql_readonly=True)"
            )

    def __str__(self) -> str:
        """As both databases spell them."""
        modes = [f"isolation level {self.isolation}"] if self.isolation else []
        return ", ".join([*modes, "read only"] if self.read_only else modes)


DEFAULT_OPTIONS = BranchOptions()


def guard_message(participant: str, gtid: str) -> str:
    """The sentence that a program reads when it tries to end the branch on the connection itself."""
    return (
        f"the connection takes part in transaction {gtid} as {participant!r}, and is committed or rolled back with the others when that transaction ends; "
        "a savepoint undoes a part of the work"
    )


class StatementResult:
    """``tag``: the server's word for the last statement, such as ``COMMIT PREPARED``; "" where it says none. ``rows``: of every statement
    that gave some."""

    __slots__ = ("rows", "tag")

    def __init__(self, tag: str, rows: Sequence[Sequence[Any]] = ()) -> None:
        self.tag = tag
        self.rows = rows


class SqlError(ParticipantError):
    """The server refused a statement; ``code``: SQLSTATE of PostgreSQL, number of MariaDB."""


class Request(Protocol):
    """A statement that was sent: several can be under way on several connections without a thread for each."""

    def fileno(self) -> int: ...

    def advance(self) -> bool:
        """Take what has come (called when the descriptor can be read). Whether the answer is whole."""

    def result(self) -> StatementResult:
        """Raises SqlError, ConnectionBroken."""


class Session(Protocol):
    """``execute`` answers with a Request, or with an awaitable or an Answer; errors as ``Request.result`` raises them."""

    kind: str
    """Of server."""
    connection: Any
    """The driver's."""
    blocks: bool
    """``execute`` keeps its thread waiting."""

    def execute(self, statement: str) -> Any: ...

    def state(self) -> str: ...

    def attach(self, why: str) -> None:
        """From now on transactions are begun and ended by statements of ours. The driver's own ways to end one raise UsageError, which says ``why``."""

    def detach(self) -> None:
        """Give the connection back as it was."""

    def disconnect(self) -> None:
        """Break the connection, whoever may be waiting on it; from any thread."""

    def fileno(self) -> int:
        """Of the connection's socket, -1 if it is closed."""

    def close(self) -> Any: ...


class ActiveBranch:
    """A branch whose session is here. ``read_only``: it was declared so."""

    __slots__ = ("read_only", "session")

    def __init__(self, session: Session, read_only: bool) -> None:
        self.session = session
        self.read_only = read_only


class OwnSession(Session, Protocol):
    """One that a coordinator opens and keeps."""

    is_own: bool
    """Set by its pool: ``reset`` is called after each transaction."""

    def reset(self) -> None:
        """Have the server's session as it was when it was opened before the next statement, which fails with ConnectionBroken if that cannot be. Locks that others may wait
        for are let go of at once. Raises ConnectionBroken."""
