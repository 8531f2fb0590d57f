"""The drain loop of a process.

Events update the process's cores immediately. When all ready events of the event loop are handled, one drain executes
the cores' output.
"""

import logging
from collections.abc import Callable, Iterable

from quorate.common.disk import Done
from quorate.common.environment import Environment, Timer
from quorate.common.mypyc import mypyc_attr
from quorate.errors import StorageError
from quorate.servers.consensus.contract import NEVER

log = logging.getLogger(__name__)


@mypyc_attr(allow_interpreted_subclasses=True)
class Driver:
    """The base class of the drivers. ``failed(reason)`` is called once when this member must stop."""

    def __init__(self, env: Environment, failed: Callable[[str], None]) -> None:
        self.env = env
        self._failed = failed
        self._stopped = False
        self._scheduled = False
        self._timer: Timer | None = None
        self._timer_at = NEVER
        """The time at which the timer expires, or NEVER if there is no timer."""

    def _carry_out(self) -> None:
        """Drain the cores and execute their output."""

    def _deadlines(self) -> Iterable[int]:
        """Return the cores' deadlines. ``_tick`` is called at the earliest one that is not NEVER."""
        return ()

    def _tick(self, now: int) -> None:
        """Pass the current time to the cores."""

    def schedule(self) -> None:
        """Schedule a drain after the events that are ready now."""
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
        """Stop after an unexpected exception. A committed entry may be half applied, so the state must not be used."""
        log.exception("internal error; stopping this member")
        self.failed("an internal error")

    def _arm(self) -> None:
        """Set the timer for the earliest deadline.

        A later deadline needs no change: it is checked when the timer fires.
        """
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
        """Return a write callback that calls ``then`` on success.

        On failure the member stops and acknowledges nothing.
        """

        def done(error: StorageError | None) -> None:
            if error is not None:
                self.failed(f"the disk failed; no further writes are acknowledged: {error}")
            elif not self._stopped:
                then()

        return done
