"""The optional removal of replicas and sentinels that stay down. Redis Sentinel keeps them until SENTINEL RESET.

A replica is removed only while its master is up and does not list it. A sentinel is removed only while a majority of
all known sentinels is reachable. At most one side of a partition has that majority. The other side keeps counting all
sentinels, so it cannot elect its own leader.
"""

from logging import getLogger

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.instances import NO_FAILOVER, S_DOWN, Master, RedisReplica
from quorate.servers.sentinel.monitor.tilt import Tilt
from quorate.servers.sentinel.monitor.topology import Topology

log = getLogger(__name__)

CHECK_INTERVAL = 1 * SECOND


class Eviction:
    """Applies the ``forget-replicas-after-milliseconds`` and ``forget-sentinels-after-milliseconds`` settings."""

    def __init__(self, env: Environment, tilt: Tilt, topology: Topology) -> None:
        self._env = env
        self._tilt = tilt
        self._topology = topology
        self._timer: Timer | None = None

    def start(self) -> None:
        env = self._env
        self._timer = env.call_at(env.now() + CHECK_INTERVAL, self._evict)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _evict(self) -> None:
        if not self._tilt.active:
            for master in self._topology.masters.values():
                config = master.config
                if master.flags & S_DOWN or master.failover_state != NO_FAILOVER:
                    continue
                if config.forget_replicas_after_ms:
                    self._forget_replicas(master, config.forget_replicas_after_ms * MILLISECOND)
                if config.forget_sentinels_after_ms:
                    self._forget_sentinels(master, config.forget_sentinels_after_ms * MILLISECOND)
        self.start()

    def _forget_replicas(self, master: Master, limit: int) -> None:
        now = self._env.now()
        for replica in list(master.replicas.values()):
            if replica.flags & S_DOWN and now - replica.s_down_at >= limit and not _listed(master, replica):
                log.info("removed replica %s of %s: it has been down for too long", replica.name, master.name)
                self._topology.remove_replica(replica)

    def _forget_sentinels(self, master: Master, limit: int) -> None:
        now = self._env.now()
        known = len(master.sentinels) + 1
        gone = [sentinel for sentinel in master.sentinels.values() if sentinel.flags & S_DOWN]
        if 2 * (known - len(gone)) <= known:
            return
        for sentinel in gone:
            if now - max(sentinel.s_down_at, sentinel.hello_at) >= limit:
                log.warning("removed sentinel %s of %s: it has not responded for too long", sentinel.name, master.name)
                self._topology.remove_sentinel(sentinel)


def _listed(master: Master, replica: RedisReplica) -> bool:
    """Return whether the master's last INFO lists the replica, which would be rediscovered at once."""
    return f"ip={replica.address.ip},port={replica.address.port}," in master.info
