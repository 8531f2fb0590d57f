"""One run of the registry: clients use any member under faults; then all members must agree.

The invariants are in ``world``, ``heartbeats``, ``clients``, ``collisions``, ``restores``, ``curator`` and ``eureka``.
Those of the store are checked too. In the end, all members have the same catalog, and every blocking query has returned
the last change.
"""

from functools import partial
from typing import Any, Final

from lab.simulation.engine import run
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.result import Result
from lab.simulation.registry import options as swarm
from lab.simulation.registry.clients import Clients
from lab.simulation.registry.collisions import CollidingClients
from lab.simulation.registry.curator import Curator
from lab.simulation.registry.eureka import EurekaClients
from lab.simulation.registry.faults import Nemesis
from lab.simulation.registry.heartbeats import Heartbeats
from lab.simulation.registry.restores import Restores
from lab.simulation.registry.world import World
from quorate.common.net.http.message import Response
from quorate.common.time_units import MILLISECOND, SECOND

_POLL_INTERVAL: Final = 250 * MILLISECOND
_CONVERGENCE: Final = 40 * SECOND
_WATCHED: Final = ("health/service/job", "catalog/service/n0", "catalog/services")


class BlockingReader:
    """Repeats a blocking query, on one member after another. ``body`` is its last result."""

    def __init__(self, world: World, target: str) -> None:
        self.target = f"GET /v1/{target}"
        self.body = b""
        self._world = world
        self._index = self._turn = 0

    def start(self) -> None:
        """Send the next query. It waits for longer than a run takes."""
        self._turn += 1
        sid = self._world.servers[self._turn % len(self._world.servers)]
        self._world.request(sid, f"{self.target}?index={self._index}&wait=10m", None, self._responded)

    def _responded(self, response: Response | None) -> None:
        if response is not None and response.status == 200:
            self.body, self._index = response.body, int(dict(response.headers)["X-Consul-Index"])
        self._world.scheduler.after(_POLL_INTERVAL, self.start)


class Run(run.Run[World]):
    """One run of the registry simulation."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        world = self.world
        self.logged = world.logged
        self._heartbeats = Heartbeats(world)
        self._clients = CollidingClients(world) if options["collisions"] else Clients(world)
        self._restores = Restores(world) if options["restores"] else None
        self._curator = Curator(world) if options["curator"] else None
        self._eureka = EurekaClients(world) if options["eureka"] else None
        self._workloads = self._heartbeats, self._clients, self._restores, self._curator, self._eureka
        self._readers = [BlockingReader(world, target) for target in _WATCHED]
        self._fresh: dict[BlockingReader, tuple[int, bytes]] = {}
        """For each reader, an index of the catalog, and the result of a query that was sent then and did not block."""
        self._nemesis = Nemesis(world, self._curator)
        world.observers += filter(None, (self._heartbeats, self._restores, self._curator, self._eureka))

    def execute(self) -> Result:
        world = self.world
        for sid in world.servers:
            world.start(sid)
        for part in (*self._workloads, *self._readers, self._nemesis):
            if part is not None:
                part.start()
        self.run_until(self.options["duration"])
        if not world.failure:
            self._recover()
        if not world.failure:
            world.compare_states(world.servers)
            # A restore takes the other clients' state back too.
            (self._restores or self._clients).check()
        machines = [*[world.machines[sid] for sid in world.servers], *world.client_machines]
        return self.result(self._nemesis.schedule, world.requests, [machine.name for machine in machines])

    def _recover(self) -> None:
        world = self.world
        healed = world.scheduler.now
        world.trace.note(healed, kinds.PHASE, "", text="faults end, all are up")
        self._nemesis.stop(world.servers)
        for workload in self._workloads:
            if workload is not None:
                workload.active = False
        self.wait_until(lambda: not self._difference(), _CONVERGENCE, _POLL_INTERVAL, self._difference)
        self.recovery = world.scheduler.now - healed

    def _difference(self) -> str:
        """Describe the first difference from the expected final state, or return "" if there is none."""
        world = self.world
        leader, registries = world.process(world.leader()), world.registries()
        if leader is None or len(registries) < len(world.servers):
            return "there is no leader, or a member is down"
        if self._clients.in_flight.total() or (self._restores is not None and self._restores.in_flight):
            return "a request gets no response"
        catalog = leader.registry.catalog
        if len(catalog.members) < len(world.servers):
            return f"only {sorted(catalog.members)} are listed as alive"
        for sid, registry in registries.items():
            if (registry.catalog.all(), registry.catalog.nodes()) != (catalog.all(), catalog.nodes()):
                return f"members {sid} and {leader.sid} have different catalogs"
        if difference := self._heartbeats.difference(leader):
            return difference
        if self._curator is not None and (difference := self._curator.difference(catalog)):
            return difference
        if self._eureka is not None and (difference := self._eureka.difference(catalog)):
            return difference
        for reader in self._readers:
            world.request(leader.sid, reader.target, None, partial(self._read, reader, catalog.index))
        late = [one.target for one in self._readers if (catalog.index, one.body) != self._fresh.get(one)]
        return f"a blocking query has not returned the last change: {late[0]}" if late else ""

    def _read(self, reader: BlockingReader, index: int, response: Response | None) -> None:
        if response is not None and response.status == 200:
            self._fresh[reader] = index, response.body


SIMULATION = run.ProtocolSimulation(Run, swarm)
