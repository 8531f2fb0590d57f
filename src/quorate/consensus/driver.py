"""The drain loop of a process.

Events change the process's cores at once. When all events that the loop had ready are handled, one drain carries out
what the cores want done.
"""

import logging
from collections.abc import Callable, Iterable

from quorate.common.disk import Done
from quorate.common.environment import Environment, Timer
from quorate.common.mypyc import mypyc_attr
from quorate.consensus.contract import NEVER
from quorate.errors import StorageError

log = logging.getLogger(__name__)


@mypyc_attr(allow_interpreted_subclasses=True)
class Driver:
    """``failed(reason)`` is called, once, when this member must stop."""

    def __init__(self, env: Environment, failed: Callable[[str], None]) -> None:
        self.env = env
        self._failed = failed
        self._stopped = False
        self._scheduled = False
        self._timer: Timer | None = None
        self._timer_at = NEVER
        """When the timer is due, NEVER while there is none."""

    def _carry_out(self) -> None:
        """Drain the cores and do what they ask for."""

    def _deadlines(self) -> Iterable[int]:
        """``_tick`` must be called at the earliest of them, but for NEVER."""
        return ()

    def _tick(self, now: int) -> None:
        """Tell the cores the time."""

    def schedule(self) -> None:
        """Ask for a drain after the events at hand."""
        if not self._scheduled and not self._stopped:
            self._scheduled = True
            self.env.call_soon(self._drain)

    def failed(self, reason: str) -> None:
        if not self._stopped:
            self._stopped = True
            self._failed(reason)

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _drain(self) -> None:
        self._scheduled = False
        if self._stopped:
            return
        try:
            self._carry_out()
            self._arm()
        except Exception:
            self._internal_error()

    def _internal_error(self) -> None:
        """An exception is a bug of ours. A committed entry may be half applied: this state must never be served or built upon."""
        log.exception("a bug of ours; this member stops")
        self.failed("an internal error")

    def _arm(self) -> None:
        """One timer for the earliest deadline. A later one than armed needs nothing: the timer looks again."""
        armed = earliest = self._timer_at
        for deadline in self._deadlines():
            if deadline != NEVER and (earliest == NEVER or deadline < earliest):
                earliest = deadline
        if earliest != armed and not self._stopped:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = earliest
            self._timer = self.env.call_at(earliest, self._due)

    def _due(self) -> None:
        self._timer = None
        self._timer_at = NEVER
        self._tick(self.env.now())
        self.schedule()

    def _written(self, then: Callable[[], None]) -> Done:
        """Calls ``then`` when a write is durable. If it failed this member must never acknowledge again."""

        def done(error: StorageError | None) -> None:
            if error is not None:
                self.failed(f"the disk failed, nothing is acknowledged any more: {error}")
            elif not self._stopped:
                then()

        return done
