"""The current step of one master's failover, and the timer of that step."""

from collections.abc import Callable

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.instances import (
    FORCE_FAILOVER,
    NO_FAILOVER,
    Master,
    Promotion,
    Reconf,
    SwitchoverMode,
)
from quorate.servers.sentinel.monitor.tilt import Tilt


class FailoverState:
    """The only writer of ``Master.failover_state``. Each state has at most one timer, which ends with the state."""

    def __init__(self, master: Master, env: Environment, tilt: Tilt) -> None:
        self.master = master
        self._env = env
        self._tilt = tilt
        self.timer: Timer | None = None

    def enter(self, state: str) -> None:
        """Change to ``state``, one of the failover states in ``instances``."""
        self.master.failover_state = state
        self.master.failover_state_changed_at = self._env.now()
        self.cancel_step()

    def step_at(self, when: int, action: Callable[[], None]) -> None:
        """Call ``action`` at ``when``, unless the failover advances first. TILT mode postpones the call."""
        self.cancel_step()

        def fire() -> None:
            self.timer = None
            if self._tilt.beat():
                action()
            else:
                self.step_at(self._env.now() + SECOND, action)

        self.timer = self._env.call_at(when, fire)

    def cancel_step(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None

    def timed_out(self) -> bool:
        """Return whether the current state has lasted longer than failover-timeout."""
        age = self._env.now() - self.master.failover_state_changed_at
        return age > self.master.config.failover_timeout_ms * MILLISECOND

    def clear(self) -> None:
        """Return to ``NO_FAILOVER``, and clear the failover progress of the master and its replicas."""
        master = self.master
        self.enter(NO_FAILOVER)
        master.flags &= ~FORCE_FAILOVER
        master.requesting_votes = False
        master.promotion = Promotion.PENDING
        master.switchover_mode = SwitchoverMode.BEST_EFFORT
        master.handover = master.promoted = None
        for replica in master.replicas.values():
            replica.reconf = Reconf.NONE
