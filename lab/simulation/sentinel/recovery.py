"""The operator of a strict deployment, who runs SENTINEL RECOVER only if no safe failover is possible."""

from typing import Final

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.sentinel import redis
from lab.simulation.sentinel.world import MASTER, World
from quorate.common.time_units import MILLISECOND, SECOND

_PERIOD: Final = 250 * MILLISECOND


class Operator:
    """Watches the true state of the servers. In every other state, the sentinels must recover by themselves."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._stream = RandomStream(world.seed, "operator")
        self._acts_at = 0
        self._active = True

    def start(self) -> None:
        self._world.scheduler.after(_PERIOD, self._poll)

    def stop(self) -> None:
        self._active = False

    def _first_master_lacks_data(self) -> bool:
        """Return whether another server has accepted writes before the first set was formed."""
        world = self._world
        return world.strict.agreed.master is None and any(world.redis_disks[sid].data for sid in world.servers[1:])

    def _poll(self) -> None:
        if not self._active:
            return
        world, stream, now = self._world, self._stream, self._world.scheduler.now
        world.strict.check_links()
        hosts = sorted(world.running_servers())
        if not hosts or not (world.strict.needs_recovery() or self._first_master_lacks_data()):
            self._acts_at = 0
        elif now >= self._acts_at:
            if self._acts_at:
                world.send(
                    stream.choice(world.sentinels), "SENTINEL", "RECOVER", MASTER, stream.choice(hosts), redis.PORT
                )
            # The delay gives the sentinels time for a failover that they should refuse.
            self._acts_at = now + stream.between(0, 2 * world.options["down_after"] + SECOND)
        self.start()
