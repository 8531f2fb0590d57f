"""The registry's nodes on virtual machines, and the readers that watch their catalogs.

A node reports every catalog change to the checker at once.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final, Protocol

from quorate.net.http.message import Pending, Request, Response
from quorate.net.http.server import HttpServer
from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.records import Instance, Key
from quorate.registry.health.links import unpack_messages
from quorate.registry.health.witnesses import HEARTBEATS
from quorate.registry.registry import Registry
from quorate.simulation.engine import trace as kinds
from quorate.simulation.engine.machine import SimulatedEnvironment
from quorate.simulation.zookeeper.member import CLIENT_PORT, address_of
from quorate.simulation.zookeeper.world import World

PORT: Final = 8500


class BlockingReader:
    """Repeats a blocking query forever. At the end of a run it must have seen the final state."""

    def __init__(self, env: SimulatedEnvironment, catalog: Catalog, service: str | None) -> None:
        self.seen: tuple[Instance, ...] = ()
        self.index = 0
        self._env = env
        self._catalog = catalog
        self._service = service
        self._poll()

    def _poll(self) -> None:
        catalog, service = self._catalog, self._service
        index = catalog.index if service is None else catalog.index_of(service)
        if index > self.index:
            self.index = index
            self.seen = self.state()
        catalog.watch(service, self.index, lambda: self._env.call_soon(self._poll))

    def state(self) -> tuple[Instance, ...]:
        """Return the current result of the query."""
        if self._service is not None:
            return self._catalog.instances(self._service)
        return tuple(sorted(self._catalog.all().values(), key=lambda instance: instance.key))


class NodeObserver(Protocol):
    """The checker that receives what each node sees."""

    @property
    def nodes(self) -> Sequence["RegistryNode"]:
        """All nodes of the registry."""

    def heartbeat_forwarded(self, node: int, key: Key) -> None:
        """Called when a node receives an instance's heartbeat from another node."""

    def instance_changed(self, node: int, key: Key, before: Instance | None, after: Instance | None) -> None:
        """Called when a node's catalog changes."""


class RegistryNode:
    """One node of the registry, across all its incarnations."""

    def __init__(self, world: World, number: int, observer: NodeObserver) -> None:
        self.number = number
        self._world = world
        self._observer = observer
        self.machine = world.client_machine(100 + number)
        self._starts = 0
        self.registry: Registry | None = None
        """The running registry, or None while the node is down."""
        self.readers: list[BlockingReader] = []
        self.at_fault = 0
        """The last time that the node was down, paused, partitioned or without its session; or the end of its
        partition.
        """
        self._joined: int | None = None

    def start(self) -> None:
        if self.registry is not None:
            return
        world = self._world
        self._starts += 1
        env = self.machine.start(Random(f"{world.seed}/node {self.number}/{self._starts}"))
        self.machine.enter(env, self._begin, env)

    def _begin(self, env: SimulatedEnvironment) -> None:
        options = self._world.options
        servers = [(address_of(sid), CLIENT_PORT) for sid in self._world.members]
        curator = "/services" if options["curator"] else ""
        address = self.machine.address
        registry = Registry(env, servers, f"node-{self.number}", f"{address}:{PORT}", curator=curator)
        env.listen(address, PORT, HttpServer(env, self._route).accept)
        registry.catalog.listeners.append(self._changed)
        self.readers = [BlockingReader(env, registry.catalog, service) for service in ("web", "db", None)]
        registry.start()
        self.registry = registry

    def _route(self, request: Request) -> Response | Pending:
        assert self.registry is not None
        for heartbeat in unpack_messages(request.body) if request.path == HEARTBEATS else ():
            self._observer.heartbeat_forwarded(self.number, heartbeat.key)
        return self.registry.health.witnesses.route(request)

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        self._observer.instance_changed(self.number, key, before, after)

    def poll(self) -> None:
        """Update ``at_fault``."""
        now, registry = self._world.scheduler.now, self.registry
        before, self._joined = self._joined, registry.health.witnesses.joined if registry is not None else None
        others = [node.registry for node in self._observer.nodes if node.registry is not None and node.registry.loaded]
        listed = all(f"node-{self.number}" in other.members.alive for other in others)
        if not listed or before is None or before != self._joined or now < self.machine.paused_until:
            self.at_fault = max(self.at_fault, now)

    def kill(self) -> None:
        if self.registry is not None:
            self.registry = None
            self.readers = []
            world = self._world
            world.trace.note(world.scheduler.now, kinds.CRASH, self.machine.name, "", "killed")
            self.machine.end(True)

    def run_in_process(self, call: Callable[[Registry], None]) -> None:
        """Run ``call`` in the node's process, if it is running."""
        registry, env = self.registry, self.machine.environment
        if registry is not None and env is not None:
            self.machine.enter(env, call, registry)
