"""One run of agents and servers: applications use their hosts' agents under faults; then everything must converge.

The invariants are in ``registrations``, ``liveness`` and ``locks``. Those of the store are checked too.
"""

from itertools import count
from typing import Any, Final

from lab.simulation.agents import options as swarm
from lab.simulation.agents.faults import Nemesis
from lab.simulation.agents.liveness import Liveness
from lab.simulation.agents.locks import Locks
from lab.simulation.agents.registrations import Registrations
from lab.simulation.agents.world import World
from lab.simulation.engine import run
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.result import Result
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.rpc.agent_membership import is_alive

_POLL_INTERVAL: Final = 250 * MILLISECOND
_CONVERGENCE: Final = 40 * SECOND
"""This is less than the interval of the periodic full sync, which would hide a lost update."""
_CLIENT_RECOVERY: Final = 180 * SECOND
"""A power loss can leave a request on a half-open connection, until a timeout or TCP keepalive ends it."""


class Run(run.Run[World]):
    """One run of the simulation of agents."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        world, numbers = self.world, count(1)
        self.logged = world.logged
        self._hosts = {sid: Registrations(world, sid, numbers) for sid in world.member_ids}
        self._liveness = Liveness(world)
        self._locks = Locks(world, self._liveness)
        self._nemesis = Nemesis(world, lambda sid: self._hosts[sid].leaving())
        world.observers += [*self._hosts.values(), self._liveness]

    def execute(self) -> Result:
        world = self.world
        for sid, host in self._hosts.items():
            world.start(sid)
            host.start()
        self._locks.start()
        self._poll()
        self._nemesis.start()
        self.run_until(self.options["duration"])
        if not world.failure:
            self._recover()
        return self.result(self._nemesis.schedule, world.requests, list(world.sid_of))

    def _poll(self) -> None:
        self._liveness.poll()
        self._locks.poll()
        self.world.scheduler.after(_POLL_INTERVAL, self._poll)

    def _recover(self) -> None:
        world, locks = self.world, self._locks
        healed = world.scheduler.now
        world.trace.note(healed, kinds.PHASE, "", text="faults end, all are up")
        self._nemesis.stop(tuple(self._hosts))
        locks.active = False
        locks.acquired = 0
        for host in self._hosts.values():
            host.active = False
        self.wait_until(lambda: not self._difference(), _CONVERGENCE, _POLL_INTERVAL, self._difference)
        self.recovery = world.scheduler.now - healed
        self.wait_until(lambda: not self._stuck_client(), _CLIENT_RECOVERY, _POLL_INTERVAL, self._stuck_client)

    def _stuck_client(self) -> str:
        """Describe an application that has not recovered, or return "" if there is none."""
        catalogs = [registry.catalog for registry in self.world.registries().values()]
        missed = (host.missed_change(catalog) for host in self._hosts.values() for catalog in catalogs)
        return next(filter(None, missed), "" if self._locks.acquired else "no client gets the lock")

    def _difference(self) -> str:
        """Describe the first difference from the expected final state, or return "" if there is none."""
        for registry in self.world.registries().values():
            for sid, host in self._hosts.items():
                name = self.world.machines[sid].name
                if difference := host.difference(registry.catalog):
                    return difference
                if not is_alive(registry.catalog.nodes().get(name)):
                    return f"{name} is still failed"
        return ""


SIMULATION = run.ProtocolSimulation(Run, swarm)
