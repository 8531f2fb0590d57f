"""Waits until a member's copy of the store is current, so that an election only delays clients' requests."""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND, SECOND

HOLD_TIMEOUT: Final = 7 * SECOND
"""The time that a request waits for a leader (Consul's ``rpc_hold_timeout``)."""
RETRY_DELAY: Final = 50 * MILLISECOND
"""The delay between two attempts while there is no leader."""

_Callback = Callable[[bool], None]


class ReadBarrier:
    """Repeats the store's ``read`` while there is no leader. All waiting requests share the attempts.

    Attributes:
        passed: True once the copy has been current.
        cut_off: The callbacks of requests that wait for a change. Each is called to tell its request that no change can
            arrive. ``close`` calls all callbacks. If this dict maps a callback to True, it is also called when the
            member has had no leader for ``HOLD_TIMEOUT``.
    """

    def __init__(self, env: Environment, read: Callable[[_Callback, int], None]) -> None:
        self.passed = False
        self.cut_off: dict[Callable[[], None], bool] = {}
        self._env = env
        self._read = read
        self._held: list[tuple[int, _Callback]] = []

    def wait(self, callback: _Callback, staleness: int = 0) -> None:
        """Call ``callback(True)`` when the copy is at most ``staleness`` ns old.

        If there is no leader for ``HOLD_TIMEOUT``, call ``callback(False)`` instead.
        """
        self._read(partial(self._finish, 0, callback), staleness)

    def refresh(self, callback: _Callback) -> None:
        """Like ``wait``, but if there is no leader, accept a copy that was current at some earlier time."""
        self._read(lambda fresh: self._finish(0, callback, fresh or self.passed), 0)

    def leader_lost(self) -> None:
        """Report that the member no longer knows a leader."""
        if self.cut_off:
            self.wait(self._notify)

    def _notify(self, fresh: bool) -> None:
        for callback, needs_leader in () if fresh else list(self.cut_off.items()):
            if needs_leader:
                callback()

    def close(self) -> None:
        """Report that the copy will never change again."""
        for callback in list(self.cut_off):
            callback()

    def _finish(self, deadline: int, callback: _Callback, fresh: bool) -> None:
        if fresh:
            self.passed = True
            callback(True)
            return
        # The timeout starts when the first attempt finds no leader, because a busy member may notice that late.
        now = self._env.now()
        if 0 < deadline <= now:
            callback(False)
            return
        if not self._held:
            self._env.call_at(now + RETRY_DELAY, self._retry)
        self._held.append((deadline or now + HOLD_TIMEOUT, callback))

    def _retry(self) -> None:
        held, self._held = self._held, []
        self._read(partial(self._release, held), 0)

    def _release(self, held: list[tuple[int, _Callback]], fresh: bool) -> None:
        now = self._env.now()
        for deadline, callback in held:
            if fresh or deadline <= now:
                # Use a separate callback, so that an exception fails only its own request.
                self._env.call_soon(partial(self._finish, deadline, callback, fresh))
            else:
                self._finish(deadline, callback, False)
