"""A queue that spreads a coordinator's background work over the turns of the event loop."""

from collections import deque
from collections.abc import Callable

from quorate.common.environment import Environment


class TurnQueue:
    """Runs one callback per turn. The shards of a coordinator share it, because they all have work at the same time."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._callbacks: deque[Callable[[], None]] = deque()

    def add(self, callback: Callable[[], None]) -> None:
        """Run ``callback`` in a later turn, after those that were added before it."""
        self._callbacks.append(callback)
        if len(self._callbacks) == 1:
            self._env.call_soon(self._run)

    def _run(self) -> None:
        callback = self._callbacks.popleft()
        if self._callbacks:
            self._env.call_soon(self._run)
        callback()
