"""The last phase of a run, which checks that the health checks tell the truth.

It damages a healthy deployment for good, lets it settle, and kills the master. A failover must follow if and only if
the sentinels have said that one is possible.
"""

from typing import Final

from lab.simulation.engine import run
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.sentinel import options as swarm
from lab.simulation.sentinel.acl import User
from lab.simulation.sentinel.persistence import OPEN_USERS
from lab.simulation.sentinel.world import MASTER, World
from quorate.common.time_units import MILLISECOND, SECOND

_POLL: Final = 20 * MILLISECOND
_SETTLING: Final = 7 * SECOND
"""The time in which new sentinels form their group and find the state of the servers, beyond any timeouts."""
_FAILOVER: Final = 2 * SECOND
"""The time for which the check waits for a failover that must not happen, beyond any timeouts."""


class HealthCheck:
    """Compares what the sentinels say with what they do."""

    def __init__(self, phase: run.Run[World]) -> None:
        self._run = phase
        self._world = phase.world
        self._stream = RandomStream(phase.world.seed, "health")

    def execute(self, damage: int) -> None:
        """Run the phase with one of the kinds of damage in ``options``."""
        world, wait_until, timeout = self._world, self._run.wait_until, self._world.recovery_timeout()
        wait_until(lambda: not any(self._reasons()), timeout, _POLL, lambda: f"a false alarm: {self._reasons()}")
        self._damage(damage if world.options["strict"] else min(damage, swarm.SENTINELS_DIE))
        self._run_for(_SETTLING)
        reasons = self._reasons()
        if any(reasons) != all(reasons):
            world.report_violation(f"health: the sentinels disagree on whether a failover is possible: {reasons}")
        for sid in world.servers:
            if (server := world.server(sid)) and server.master is None:
                world.kill(sid, powered=True)
        if not all(reasons):
            world.probe("a failover is reported as possible")
            wait_until(self._replaced, timeout, _POLL, lambda: "no failover follows, although it was reported possible")
            return
        world.probe("a failover is reported as impossible")
        self._run_for(_FAILOVER)
        if self._replaced():
            world.report_violation(f"health: a failover follows, although it was reported impossible: {reasons}")
        elif not all(self._reasons()):
            world.report_violation(f"health: there is no master, and not all sentinels say so: {self._reasons()}")

    def _run_for(self, duration: int) -> None:
        end = self._world.scheduler.now + duration + 3 * self._world.options["down_after"]
        self._run.wait_until(lambda: self._world.scheduler.now >= end, end, 10 * _POLL, str)

    def _reasons(self) -> list[str]:
        """Return each running sentinel's reason why no failover is possible, which is empty if it has none."""
        monitors = filter(None, map(self._world.monitor, self._world.sentinels))
        blockers = [monitor.health(monitor.masters[MASTER]).blocker for monitor in monitors]
        return ["" if blocker is None else blocker.reason for blocker in blockers]

    def _replaced(self) -> bool:
        """Return whether all running sentinels name one running master."""
        monitors = filter(None, map(self._world.monitor, self._world.sentinels))
        named = {monitor.masters[MASTER].current.ip for monitor in monitors}
        return any(named == {host} and one.master is None for host, one in self._world.running_servers().items())

    def _some(self, sids: list[int]) -> list[int]:
        """Return a random subset that is not empty."""
        return [sid for sid in sids if self._stream.chance(0.5)] or [self._stream.choice(sids)]

    def _damage(self, damage: int) -> None:
        world = self._world
        replicas = self._some([sid for sid in world.servers if sid != world.leader()])
        if damage == swarm.REPLICAS_DIE:
            stopped = replicas
        elif damage == swarm.SENTINELS_DIE:
            survivor = self._stream.choice(world.sentinels)
            stopped = self._some([sid for sid in world.sentinels if sid != survivor])
        else:
            stopped = {swarm.STATE_LOST: [*world.sentinels], swarm.ALL_RESTART: [*world.servers]}.get(damage, replicas)
        for sid in stopped:
            world.kill(sid, powered=self._stream.chance(0.5))
        if damage in (swarm.REPLICAS_DIE, swarm.SENTINELS_DIE):
            return
        for sid in stopped:
            if damage == swarm.STATE_LOST:
                world.disks[sid].wipe()
                world.invariants.wiped(sid)
            elif damage == swarm.WRONG_USERS:
                world.redis_disks[sid].users[b"default"] = User(OPEN_USERS["default"])
        for sid in stopped:
            world.start(sid)
