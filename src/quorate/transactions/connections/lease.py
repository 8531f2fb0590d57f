"""Watches the application's statements on a pooled connection."""

from collections.abc import Callable

from quorate.errors import UsageError


class Lease:
    """The use of a pooled connection by one transaction after another.

    Attributes:
        is_changed: True if a statement may have left state in the server session that affects the next transaction.
        is_lent: True from ``begin`` until ``end``, and so also while the transaction is being ended.
    """

    def __init__(self) -> None:
        self.is_changed = False
        self.is_lent = False
        self._is_active: Callable[[], bool] = lambda: True

    def begin(self, is_active: Callable[[], bool]) -> None:
        """Lend the connection for as long as ``is_active`` returns True."""
        self.is_lent, self._is_active = True, is_active

    def end(self) -> None:
        """Refuse all statements until the next ``begin``."""
        self.is_lent, self._is_active = False, lambda: False

    def check(self) -> None:
        """Raise UsageError if the connection's transaction has ended, because a statement would commit by itself."""
        if not self._is_active():
            raise UsageError(
                "the statement is refused, because its transaction has ended; use the connection only inside the "
                "block, and let tasks end there, as asyncio.TaskGroup does"
            )


def may_select_into(statement: bytes) -> bool:
    """Return True if the statement may store its result in a variable or a temporary table."""
    return b"into" in statement.lower().partition(b"select")[2]
