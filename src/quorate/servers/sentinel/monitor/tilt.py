"""TILT mode (``sentinelCheckTiltCondition`` in Redis).

After the process or the machine was paused, every instance appears to have been silent for a long time. A sentinel must
not start a failover then. In TILT mode, it monitors for 30 seconds without acting, and reports no master as down.

Every timer calls ``Tilt.beat`` before it acts. A separate timer ensures at least ten calls per second.
"""

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.debug_parameters import DebugParameters
from quorate.servers.sentinel.monitor.events import WARNING, Events
from quorate.servers.sentinel.timings import TILT_CHECK_INTERVAL


class Tilt:
    """Detects pauses of the process, and tracks TILT mode."""

    def __init__(self, env: Environment, parameters: DebugParameters, events: Events) -> None:
        self._env = env
        self._parameters = parameters
        self._events = events
        self._timer: Timer | None = None
        self._last = 0
        self.active = False
        self.at = 0
        """The time at which TILT mode was last entered."""
        self.total = 0
        """The number of times that TILT mode was entered."""

    def start(self) -> None:
        self._last = self._env.now()
        self._on_timer()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _on_timer(self) -> None:
        self.beat()
        env = self._env
        self._timer = env.call_at(env.next_period(TILT_CHECK_INTERVAL), self._on_timer)

    def beat(self) -> bool:
        """Enter or leave TILT mode, based on the time since the last call. Return whether this sentinel may act."""
        now = self._env.now()
        parameters = self._parameters
        if now - self._last > parameters.tilt_trigger * MILLISECOND:
            self.active = True
            self.at = now
            self.total += 1
            self._events.emit(WARNING, "+tilt", "#tilt mode entered")
        elif self.active and now - self.at >= parameters.tilt_period * MILLISECOND:
            self.active = False
            self._events.emit(WARNING, "-tilt", "#tilt mode exited")
        self._last = now
        return not self.active
