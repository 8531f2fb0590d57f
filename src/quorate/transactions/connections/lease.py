"""Watches the application's statements on a pooled connection."""

from collections.abc import Callable

from quorate.errors import UsageError
from quorate.sql import current


class Lease:
    """The use of a pooled connection by one transaction after another.

    Attributes:
        is_changed: True if a statement may have left state in the server session that affects the next transaction.
    """

    def __init__(self) -> None:
        self.is_changed = False
        self._is_active: Callable[[], bool] | None = None
        """None for a connection that has never been lent, such as those of recovery."""
        self._block: current.Distributed | None = None

    def begin(self, is_active: Callable[[], bool]) -> None:
        """Lend the connection to the running code, for as long as ``is_active`` returns True."""
        self._is_active, self._block = is_active, current.distributed()

    def end(self) -> None:
        """Refuse all statements until the next ``begin``."""
        self._is_active, self._block = lambda: False, None

    def check(self) -> None:
        """Raise UsageError if the running code's transaction has ended, as that of a task that has outlived its block.

        The statement would otherwise commit by itself, or with the next transaction that uses the connection.
        """
        if self._is_active is None:
            return
        block = current.distributed()
        is_left_behind = block is not self._block and block is not None and not block.is_active()
        if is_left_behind or not self._is_active():
            raise UsageError(
                "the statement is refused, because its transaction has ended; use the connection only inside the "
                "block, and let tasks end there, as asyncio.TaskGroup does"
            )


def may_select_into(statement: bytes) -> bool:
    """Return True if the statement may store its result in a variable or a temporary table."""
    return b"into" in statement.lower().partition(b"select")[2]
