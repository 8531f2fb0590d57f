"""The interface through which two-phase commit controls the transaction of a connection.

An ``Adapter`` works inside the driver's transactions. A session goes around them: it sends statements such as COMMIT
PREPARED as they are, reports the server's command tags, and can break a connection that does not respond.
"""

import re
import socket
import ssl
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import IntEnum
from itertools import groupby
from typing import Any, Protocol
from weakref import WeakValueDictionary

from quorate.errors import QuorateError

IDLE, OPEN, FAILED, BROKEN = "idle", "open", "failed", "broken"
"""The states of a session: outside a transaction, in one, in one that can only be rolled back, and disconnected."""
POSTGRES, MYSQL = "PostgreSQL", "MariaDB or MySQL"
"""The kinds of servers, by their protocol and drivers."""
REPLICATION_WAIT = "SyncRepWaitForLSN"
"""The function of PostgreSQL that warns if a timeout or a cancel request ends the wait for a synchronous standby.

PostgreSQL then reports success, although the standby has not confirmed the commit. So a session that sees this warning
closes its connection and raises ConnectionBrokenError.
"""
attached: WeakValueDictionary[int, Session] = WeakValueDictionary()
"""The sessions that have a branch, by the ``id`` of the driver's connection."""
UNCONFIRMED = "the wait for the synchronous standby was cancelled"
_ENDING = re.compile(r"\s*(?:--|/\*|commit|end|abort|prepare|rollback(?!\s+to\b))", re.IGNORECASE)


class Protection(IntEnum):
    """The levels of TLS that a connection can demand, from the weakest to the strongest."""

    NONE = 0
    ENCRYPTION = 1
    CERTIFICATE = 2
    HOST_NAME = 3
    LOCAL = 4
    """The connection uses a Unix socket."""

    @classmethod
    def of(cls, context: object) -> Protection:
        """Return the protection of a connection that requires TLS with this ``SSLContext``, if it is one."""
        if not isinstance(context, ssl.SSLContext):
            return cls.NONE
        if context.verify_mode == ssl.CERT_NONE:
            return cls.ENCRYPTION
        return cls.HOST_NAME if context.check_hostname else cls.CERTIFICATE


class ParticipantError(QuorateError):
    """An error of a participant.

    Attributes:
        code: The SQLSTATE or the server's error number, or "" if there is none.
    """

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class SqlError(ParticipantError):
    """The server rejected a statement."""


class ConnectionBrokenError(ParticipantError):
    """The connection broke, so the last request may or may not have been applied."""


class Script(str):
    """Several statements for MySQL. A session sends them in one packet if its connection allows that."""

    statements: Sequence[str]

    def __new__(cls, statements: Sequence[str]) -> Script:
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


class Request(Protocol):
    """A statement in flight. Several can be pending on different connections without a thread for each."""

    def fileno(self) -> int: ...

    def advance(self) -> bool:
        """Read the available data when the descriptor is readable. Return True if the response is complete."""

    def result(self) -> StatementResult:
        """Return the result. Raises SqlError or ConnectionBrokenError."""


class Session(ABC):
    """A database connection. ``connection`` is the driver's object."""

    kind: str
    """The kind of server: POSTGRES or MYSQL."""
    blocks = False
    """True if ``execute`` blocks its thread."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.is_own = False
        """True if a coordinator has opened the session for its transactions, and resets it after each one."""
        self.is_watched = False
        """True if a framework reports the application's statements to ``note_statement``."""
        self._has_noted_end = False
        self._is_attached = False
        self._is_disconnected = False

    @abstractmethod
    def execute(self, statement: str) -> Any:
        """Return a ``Request``, an awaitable or a ``StatementResult``. The errors are those of ``Request.result``."""

    @abstractmethod
    def state(self) -> str:
        """Return IDLE, OPEN, FAILED or BROKEN, without a request."""

    @property
    @abstractmethod
    def backend(self) -> int:
        """The number that the server gave to the connection at its login."""

    def attach(self) -> None:
        """Note that a branch begins on the connection."""
        attached[id(self.connection)] = self
        self._is_attached = True

    def detach(self) -> None:
        """Note that the branch no longer uses the connection."""
        attached.pop(id(self.connection), None)
        self._is_attached = False

    @property
    def protection(self) -> Protection:
        """The protection that the connection's settings demand. It is NONE if the driver does not reveal them."""
        return Protection.NONE

    @property
    def has_unread_rows(self) -> bool:
        """True if the application is still reading a result, although ``state`` does not show that."""
        return False

    def note_statement(self, statement: object) -> None:
        """Note a statement that the application is about to send."""
        self._has_noted_end |= may_end_transaction(statement)

    def may_have_sent_end(self) -> bool:
        """Return False only if the application is known to have sent nothing that ends the transaction."""
        return not self.is_watched or self._has_noted_end

    def may_have_reconnected(self, backend: int) -> bool:
        """Return False only if the driver is known to have kept the server session with this number."""
        return self.backend != backend

    def fileno(self) -> int:
        """Return the socket's descriptor, or -1 if it is closed or the driver does not reveal it."""
        return -1

    def disconnect(self) -> None:
        """Break the connection, even if a statement is in flight. It may be called from any thread."""
        self._is_disconnected = True
        shut_down(self.fileno())

    def close(self) -> None:
        self.disconnect()


class PostgresSession(Session):
    """A connection to PostgreSQL."""

    kind = POSTGRES
    returns_all_rows: bool
    """True if ``execute`` returns rows even if the request has several statements."""
    was_busy = False
    """True if a request was refused because the application had a statement in flight, which ``state`` did not show."""

    @abstractmethod
    def begin_options(self) -> str:
        """Return the options with which the driver would begin a transaction, such as " read only"."""

    @abstractmethod
    def reported(self, setting: str) -> str | None:
        """Return the value that the server has last reported for a setting, or None."""


def may_end_transaction(statement: object) -> bool:
    """Return False only for a single statement that cannot end a transaction block of PostgreSQL.

    Functions and procedures cannot end such a block, so the first word is enough.
    """
    return not isinstance(statement, str) or _ENDING.match(statement) is not None or ";" in statement.rstrip("; \n")


def shut_down(descriptor: int) -> None:
    """Shut down a socket that a driver owns, which wakes up any thread or task that waits on it."""
    with suppress(OSError, ValueError), socket.socket(fileno=socket.dup(descriptor)) as duplicate:
        duplicate.shutdown(socket.SHUT_RDWR)
