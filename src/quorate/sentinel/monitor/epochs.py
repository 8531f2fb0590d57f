"""The bound on epochs that other sentinels send (docs/decisions/0025).

Epochs only grow, and every sentinel saves the highest one. A fixed limit would leave no room for the election after an epoch at the limit.
So the bound follows the clock, and grows faster than honest epochs do.
"""

from logging import getLogger

from quorate.common.environment import MILLISECOND, Environment
from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor.events import WARNING, Events
from quorate.sentinel.monitor.instances import Master
from quorate.sentinel.monitor.persistence import Persistence

log = getLogger(__name__)

_PER_MILLISECOND = 1000
"""Five times the pace of the longest ``election.LEAP``, which comes after a wait of ``election.FORCED_ROUND``."""
_BOUND_MIN = 1 << 32
"""Room for honest epochs on a host whose clock was never set."""
_WARNING_INTERVAL = 60_000 * MILLISECOND


def highest_epoch(wall_ms: int) -> int:
    """The highest valid epoch at ``wall_ms``, milliseconds since 1970."""
    return _BOUND_MIN + max(wall_ms, 0) * _PER_MILLISECOND


class Epochs:
    def __init__(self, env: Environment, config: SentinelConfig, persistence: Persistence, events: Events) -> None:
        self._env = env
        self._config = config
        self._persistence = persistence
        self._events = events
        self._warned_at: dict[str, int] = {}

    def check(self, epoch: int, kind: str, source: str) -> bool:
        """Whether ``epoch`` is within the bound. If not, log a warning, at most once a minute for each ``kind`` of source."""
        highest = highest_epoch(self._env.wall_ms())
        if epoch <= highest:
            return True
        now = self._env.now()
        if kind not in self._warned_at or now - self._warned_at[kind] >= _WARNING_INTERVAL:
            self._warned_at[kind] = now
            log.warning(
                "invalid epoch %d in the %s of %.100r, expected at most %d by this host's clock (see Epochs in docs/sentinel.md)",
                epoch,
                kind,
                source,
                highest,
            )
        return False

    def adopt(self, epoch: int, master: Master) -> None:
        """Adopt the newer epoch of another sentinel. It must have passed ``check``."""
        self._config.current_epoch = epoch
        self._persistence.changed()
        self._events.emit(WARNING, "+new-epoch", str(epoch), master)
