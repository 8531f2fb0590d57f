"""A connection pool with a limit on the number of open connections.

A PostgreSQL connection on which a statement has failed is closed after its transaction, so the next one has to connect.
"""

from collections.abc import Callable
from inspect import iscoroutinefunction
from typing import Any, Protocol, TypeVar, cast

from quorate.sql import session as sessions
from quorate.sql.session import Session
from quorate.transactions.connections import leave_to_parent
from quorate.transactions.connections.lease import Lease
from quorate.transactions.errors import ConnectionBrokenError, StepTimeoutError
from quorate.transactions.executors.semaphore import Semaphore
from quorate.transactions.protocol.flow import Flow, call

RECOVERY_MAX = 4
"""The number of connections for recovery, checks and queries. Each is borrowed for one statement."""
Value = TypeVar("Value")


class PooledSession(Protocol):
    """The additional interface of a session that the pool lends to applications."""

    lease: Lease
    """The lease of the latest transaction."""

    def lend(self, lease: Lease) -> Any:
        """Return a transaction's own object for the connection."""

    def reset(self) -> None:
        """Restore the server session to its initial state before the next statement.

        Locks that others may wait for are released immediately. If the session cannot be reset, this call raises
        ConnectionBrokenError, or the next statement fails.
        """


class Pool:
    """A pool of sessions.

    Args:
        name: The participant's name.
        connect: Returns a new session, or raises ParticipantError. It may block or be a coroutine function.
        capacity: The maximum number of sessions in use. Further flows wait in order.
        limit: The name of the setting that determines ``capacity``, for error messages.
        resets: True if applications use the sessions, and may leave settings, locks and temporary tables behind.
    """

    def __init__(
        self, name: str, connect: Callable[[], Any], capacity: int = RECOVERY_MAX, limit: str = "", resets: bool = False
    ) -> None:
        self.name = name
        self.capacity = capacity
        self._connect = connect
        self._blocks = not iscoroutinefunction(connect)
        self._limit = limit
        self._resets = resets
        self._open = Semaphore(capacity)
        self._idle: list[Session] = []
        self._closed = False

    def take(self) -> Flow[tuple[Session, bool]]:
        """Borrow a session, which the caller must return with ``give_back``.

        The second result is True if the session was idle in the pool, in which case the server may have closed it.
        """
        try:
            yield from self._open.acquire(f"{self.name}: wait for a connection")
        except StepTimeoutError as error:
            message = f"all {self._open.capacity} connections are in use" + (f" ({self._limit})" if self._limit else "")
            raise StepTimeoutError(f"{message}, and none became free in time") from error
        try:
            while self._idle:
                session = self._kept()
                if session is not None:
                    return session, True
            return (yield from self._new()), False
        except BaseException:
            self._open.release()
            raise

    def use(self, work: Callable[[Session], Flow[Value]]) -> Flow[Value]:
        """Run ``work`` on a session. If an idle session turns out to be broken, retry on another one."""
        while True:
            session, kept = yield from self.take()
            try:
                return (yield from work(session))
            except ConnectionBrokenError:
                session.disconnect()
                if not kept:
                    raise
            finally:
                self.give_back(session)

    def _kept(self) -> Session | None:
        """Pop an idle session. Return None if there is none or it is unusable."""
        try:
            session = self._idle.pop()
        except IndexError:
            # Another thread took the last one.
            return None
        if session.state() == sessions.IDLE:
            return session
        session.disconnect()
        return None

    def _new(self) -> Flow[Session]:
        if self._closed:
            raise ConnectionBrokenError(f"{self.name} is closed")
        abandoned = False

        def connect() -> Any:
            created = self._connect()
            if abandoned:
                # The flow has already timed out.
                created.close()
            return created

        try:
            created: Session = yield from call(f"{self.name}: connect", connect, blocks=self._blocks)
        except BaseException:
            abandoned = True
            raise
        if self._resets:
            created.is_own = True
        return created

    def give_back(self, session: Session) -> None:
        if self._resets:
            cast(PooledSession, session).lease.end()
        if session.state() != sessions.IDLE:
            session.disconnect()
        elif self._closed:
            session.close()
        else:
            try:
                if self._resets:
                    cast(PooledSession, session).reset()
                self._idle.append(session)
            except ConnectionBrokenError:
                session.disconnect()
        self._open.release()

    def forked(self) -> None:
        """Leave the idle sessions to the parent process after a fork. See ``runtime.process.fork``."""
        leave_to_parent(self._idle)
        self._idle = []
        self._open.forked()

    def reopen(self) -> None:
        self._closed = False

    def close(self) -> None:
        self._closed = True
        while self._idle:
            self._idle.pop().close()
