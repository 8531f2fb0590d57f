"""The upper bound on epochs received from other sentinels.

Epochs only grow, and every sentinel saves the highest one. A fixed limit would leave no room for an election after an
epoch at the limit. The bound therefore follows the clock, and grows faster than legitimate epochs do.
"""

from logging import getLogger

from quorate.common.environment import Environment
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.events import WARNING, Events
from quorate.servers.sentinel.monitor.instances import Master
from quorate.servers.sentinel.monitor.persistence import Persistence
from quorate.servers.sentinel.timings import REPORT_INTERVAL

log = getLogger(__name__)

_PER_MILLISECOND = 1000
"""The growth of the bound: five times the largest ``election.EPOCH_LEAP`` per ``election.FORCED_VOTE_TIMEOUT``."""
_BOUND_MIN = 1 << 32
"""The headroom for legitimate epochs on a host whose clock was never set."""


def highest_epoch(wall_ms: int) -> int:
    """Return the highest valid epoch at ``wall_ms`` (milliseconds since 1970)."""
    return _BOUND_MIN + max(wall_ms, 0) * _PER_MILLISECOND


class Epochs:
    """Validates and adopts the epochs that other sentinels send."""

    def __init__(self, env: Environment, config: SentinelConfig, persistence: Persistence, events: Events) -> None:
        self._env = env
        self._config = config
        self._persistence = persistence
        self._events = events
        self._warned_at: dict[str, int] = {}

    def check(self, epoch: int, kind: str, source: str) -> bool:
        """Return whether ``epoch`` is within the bound. If not, log a warning, at most once a minute per ``kind``."""
        highest = highest_epoch(self._env.wall_ms())
        if epoch <= highest:
            return True
        now = self._env.now()
        if kind not in self._warned_at or now - self._warned_at[kind] >= REPORT_INTERVAL:
            self._warned_at[kind] = now
            log.warning(
                "invalid epoch %d in the %s of %.100r, expected at most %d by this host's clock "
                "(see docs/servers/runbook.md#sentinel-an-invalid-epoch-or-two-groups)",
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
