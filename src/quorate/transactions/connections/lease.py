"""Limits the use of a pooled connection to the transaction that has borrowed it.

A task or thread can keep a connection for longer than its transaction, as after an error in ``asyncio.gather``. So each
transaction gets its own object for the connection, which stops working when that transaction ends.
"""

from collections.abc import Callable
from typing import Any, Self

from quorate.errors import UsageError


class Lease:
    """One transaction's use of a connection. Enter it for each request, which raises UsageError if it has ended.

    Attributes:
        is_active: Returns whether the transaction accepts statements.
        requests: The number of the application's requests in flight.
        is_changed: True if a statement may have left state in the server session that affects the next transaction.
        may_have_sent_end: True if the application has sent a request that may end the transaction.
        has_failed: True if a request has raised an error, or the application has asked to cancel one.
    """

    def __init__(self, is_active: Callable[[], bool]) -> None:
        self.is_active = is_active
        self.requests = 0
        self.is_changed = False
        self.may_have_sent_end = False
        self.has_failed = False

    def end(self) -> None:
        """Drop the reference to the transaction."""
        self.is_active = lambda: False

    def check(self) -> None:
        if not self.is_active():
            raise UsageError(
                "the connection cannot be used, because its transaction has ended; use it only inside the block, and "
                "let tasks end there, as asyncio.TaskGroup does"
            )

    def __enter__(self) -> None:
        # Count before the check. The coordinator ends the transaction before it reads the count, so it either sees this
        # request, or the check refuses the request.
        self.requests += 1
        try:
            self.check()
        except BaseException:
            self.requests -= 1
            raise

    def __exit__(self, error_type: object, *_: object) -> None:
        self.has_failed |= error_type is not None
        self.requests -= 1


class Lendable:
    """A mixin for the classes of pooled connections. ``lease`` is None for the pool's own object."""

    __slots__ = ("__dict__", "lease")

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self.lease: Lease | None = None
        super().__init__(*arguments, **options)

    def lent(self, lease: Lease, attributes: dict[str, Any]) -> Self:
        """Return another object for this connection, with ``attributes`` as its ``__dict__``.

        Unlike a proxy, it is accepted wherever the driver's class is, and its cursors refer to it.
        """
        other = object.__new__(type(self))
        other.__dict__, other.lease = attributes, lease
        return other

    @property
    def has_expired(self) -> bool:
        return self.lease is not None and not self.lease.is_active()

    def __del__(self, *_: object) -> None:
        """Close the connection only with the pool's own object."""
        if self.lease is None:
            super().__del__()  # type: ignore[misc]  # each driver has it


def may_select_into(statement: bytes) -> bool:
    """Return True if the statement may store its result in a variable or a temporary table."""
    return b"into" in statement.lower().partition(b"select")[2]
