"""TILT: after a pause of this process, or of the whole machine, everything looks as if it had not answered for long.

A sentinel that wakes up so must not start a failover. It watches for 30 seconds without acting, and says of no master that it is down.
Every timer tells the time here before it does anything else; a clock of its own makes sure that there is a timer ten times a second.
"""

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.sentinel.config.debug_parameters import DebugParameters
from quorate.sentinel.monitor.events import WARNING, Events

CHECK_INTERVAL = 100 * MILLISECOND


class Tilt:
    def __init__(self, env: Environment, parameters: DebugParameters, events: Events) -> None:
        self._env = env
        self._parameters = parameters
        self._events = events
        self._timer: Timer | None = None
        self._last = 0
        self.active = False
        self.at = 0
        """When it began."""
        self.total = 0
        """How often it began."""

    def start(self) -> None:
        self._last = self._env.now()
        self._on_timer()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _on_timer(self) -> None:
        self.beat()
        env = self._env
        self._timer = env.call_at(env.now() + CHECK_INTERVAL, self._on_timer)

    def beat(self) -> bool:
        """Whether this sentinel may act now."""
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
