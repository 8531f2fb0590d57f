"""Three servers and some client agents. Each is a member of the world, so all member faults apply to it.

As in ``quorate consul agent -server``, a server is one process with a store member, a Zab member, a registry member and
an agent. The list of servers is fixed, and each protocol has its own port.
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol
from urllib.parse import parse_qsl
from uuid import UUID

from quorate.consul import registry_endpoints, store_endpoints
from quorate.consul.acl.resolver import ACLS_DISABLED
from quorate.consul.api import create_router
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.config import AgentConfig
from quorate.consul.kv.backend import KvBackend
from quorate.consul.kv.settings import ConsulSettings
from quorate.consul.link.interfaces import Upstream
from quorate.consul.link.protocol import HEARTBEAT, PREFIX
from quorate.consul.link.server_endpoints import AgentEndpoints
from quorate.consul.local.agent import LocalAgent
from quorate.consul.local.journal import FOLDER, Journal
from quorate.consul.query.prepared_queries import QueryEndpoints
from quorate.consul.session.invalidation import SessionInvalidator
from quorate.kv.server.forwarder import Forwarder
from quorate.kv.server.server import KvServer
from quorate.net.backlog import Backlog
from quorate.net.http.message import Pending, Request, Response
from quorate.net.http.server import HttpServer
from quorate.registry.health.links import unpack_messages
from quorate.registry.health.witnesses import HEARTBEATS, PATHS
from quorate.registry.registry import Registry
from quorate.simulation.agents.trace_format import store_formatters
from quorate.simulation.engine.disk.device import VirtualDisk
from quorate.simulation.engine.disk.files import VirtualFiles
from quorate.simulation.engine.disk.volumes import WatermarkedVolumes
from quorate.simulation.engine.machine import Machine, SimulatedEnvironment
from quorate.simulation.engine.scheduler import SECOND, RandomStream
from quorate.simulation.engine.trace_format import http_formatters
from quorate.simulation.paxos import world as store
from quorate.simulation.zookeeper.member import CLIENT_PORT, address_of, member_config
from quorate.simulation.zookeeper.trace_format import FORMATTERS
from quorate.zookeeper.persistence.store import Store, StoreSettings
from quorate.zookeeper.server.member import ZooKeeperMember

_AGENT_PORT: Final = 8301
_FORWARDING_PORT: Final = 7002
_FIRST_CLIENT: Final = 11
_KEEPALIVE: Final = 90 * SECOND
"""TCP keepalive closes a silent connection to a machine that has lost power after this time."""

Responded = Callable[[Response | None], None]
"""Receives the response, or None if the agent's process was not running or has ended."""


class Observer(Protocol):
    """A checker that follows the processes."""

    def started(self, process: "Process") -> None:
        """Called inside a process that has recovered, before it handles any event."""


class Process(store.HostIncarnation):
    """One process of an agent. On a client, ``host`` and ``registry`` stay None."""

    world: "World"
    agent: LocalAgent

    def __init__(self, world: "World", sid: int, env: SimulatedEnvironment) -> None:
        super().__init__(world, sid, env)
        self.registry: Registry | None = None
        self.serving = False
        """Whether the agent accepts requests."""
        self.started_at = world.scheduler.now
        self.requests: dict[int, Responded] = {}
        """The unanswered requests of the host's applications."""

    def begin(self) -> None:
        world, env, sid = self.world, self.env, self.sid
        server = self._start_server() if sid in world.servers else None
        seeds = world.servers[: 1 + sid % len(world.servers)]
        config = AgentConfig(
            world.machines[sid].name,
            str(UUID(int=sid)),
            advertise_addr=address_of(sid),
            server=server is not None,
            retry_join=tuple((address_of(seed), _AGENT_PORT) for seed in seeds),
        )
        journal = Journal(env, world.disks[sid].disks[-1], self._stop)
        self.agent = LocalAgent(
            env, config, ([], []), journal, lambda *_: env, None, {}, env, lambda status: self._stop(f"exit {status}")
        )
        for observer in world.observers:
            observer.started(self)
        self.agent.start(server)
        self.serving = True

    def _stop(self, reason: str) -> None:
        self.world.stopped(self, reason)

    def _start_server(self) -> Upstream:
        """Start the three members, and return the handler of the agent port."""
        super().begin()
        world, env, sid = self.world, self.env, self.sid
        disk = world.disks[sid].disks[-2]
        config = member_config(world.options, sid, world.servers, world.servers)
        log = Store(disk, disk, env, StoreSettings(preallocate=config.preallocate, snap_count=config.snap_count))
        ZooKeeperMember(env, config, log, lambda word, argument, secure: None, self._stop).start()

        name, address = world.machines[sid].name, f"{address_of(sid)}:{_AGENT_PORT}"
        ensemble = [(address_of(one), CLIENT_PORT) for one in ((sid,) if world.options["embedded"] else world.servers)]
        registry = self.registry = Registry(env, ensemble, name, address)
        catalog = CatalogBackend(env, registry, address, Backlog(env))
        agents, keys = AgentEndpoints(catalog, ACLS_DISABLED), self._serve_store()
        SessionInvalidator(env, keys, registry)
        consul = create_router(
            env,
            ACLS_DISABLED,
            store=store_endpoints.endpoints(keys, ConsulSettings(), catalog),
            registry=registry_endpoints.endpoints(catalog, QueryEndpoints(catalog)) | agents.endpoints(),
        )

        def route(request: Request) -> Response | Pending:
            world.note_heartbeats(request)
            if request.path in PATHS:
                return registry.health.witnesses.route(request)
            return agents.route(request, agent_port=True) if request.path.startswith(PREFIX) else consul(request)

        env.listen("", _AGENT_PORT, HttpServer(env, route).accept)
        registry.start()
        return route

    def _serve_store(self) -> KvBackend:
        env, sid = self.env, self.sid
        addresses = {one: f"{address_of(one)}:{_FORWARDING_PORT}" for one in self.world.servers}
        members = [{"id": one, "client": address} for one, address in addresses.items()]
        server, shard = KvServer(env, lambda: {"id": sid, "members": members}), self.world.service(sid, 1)
        assert shard is not None
        server.serve([shard])
        env.listen("", _FORWARDING_PORT, server.accept)
        return KvBackend(env, server, Forwarder(env, lambda: addresses), f"node-{sid}")


class World(store.World):
    """The machines of a run. A machine's name is also the name of its node.

    Attributes:
        heard_at: By node, the last time that any server received a heartbeat, from the agent or from another server.
        delayed_until: By client and server, the time until which requests between them are delayed.
        on_chosen: Receives each command of the store once.
    """

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace)
        self.network.formatters |= {**FORMATTERS, _AGENT_PORT: http_formatters, _FORWARDING_PORT: store_formatters}
        self.servers = self.first
        self.clients = tuple(range(_FIRST_CLIENT, _FIRST_CLIENT + options["agents"]))
        self.started.update(self.clients)
        self.observers: list[Observer] = []
        self.heard_at: dict[str, int] = {}
        self.delayed_until: dict[tuple[Machine, Machine], int] = {}
        self.on_chosen: Callable[[bytes], None] = lambda command: None
        self.requests = 0
        for sid in self.servers:
            self._add_disks(sid, self.disks[sid], "ensemble", "agent")
        for sid in self.clients:
            machine = self.machine(f"a{sid}", address_of(sid), f"machine {sid}")
            stream = RandomStream(seed, f"watermark {sid}")
            self.register_member(sid, machine, WatermarkedVolumes(machine, [], [], self.scheduler, stream))
            self._add_disks(sid, self.disks[sid], "agent")
        self.sid_of = {self.machines[sid].name: sid for sid in self.member_ids}

    def _add_disks(self, sid: int, volumes: WatermarkedVolumes, *names: str) -> None:
        files, disks = list(volumes.files), list(volumes.disks)
        for name in names:
            files.append(VirtualFiles(RandomStream(self.seed, f"files {sid} {name}")))
            stream = RandomStream(self.seed, f"disk {sid} {name}")
            disks.append(VirtualDisk(self.scheduler, stream, files[-1], self.options["disk_latency"]))
        disks[-1].make_folder(FOLDER)
        stream = RandomStream(self.seed, f"watermark {sid}")
        self.disks[sid] = WatermarkedVolumes(self.machines[sid], files, disks, self.scheduler, stream)

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> Process:
        return Process(self, sid, env)

    def process(self, sid: int) -> Process | None:
        """Return the member's process if it accepts requests."""
        found = self.incarnations.get(sid)
        return found if isinstance(found, Process) and found.serving else None

    def registries(self) -> dict[int, Registry]:
        """Return the registry members of the running servers."""
        return {sid: one.registry for sid in self.servers if (one := self.process(sid)) and one.registry is not None}

    def kill(self, sid: int, powered: bool, reason: str = "killed") -> None:
        process = self.incarnations.get(sid)
        for end in self.network.ends if not powered else ():
            if end.other.machine is self.machines[sid]:
                self.scheduler.after(_KEEPALIVE, end.sever, "connection timed out")
        super().kill(sid, powered, reason)
        if isinstance(process, Process):
            for responded in process.requests.values():
                self.scheduler.after(0, responded, None)

    def applied(self, sid: int, group: int, index: int, payload: bytes) -> None:
        if index not in self.chosen[group]:
            self.on_chosen(payload)
        super().applied(sid, group, index, payload)

    def note_heartbeats(self, request: Request) -> None:
        """Update ``heard_at`` for a request that a server has received."""
        if request.path == HEARTBEAT:
            self.heard_at[json.loads(request.body)["member"][0]] = self.scheduler.now
        elif request.path == HEARTBEATS:
            self.heard_at |= {message.key.node: self.scheduler.now for message in unpack_messages(request.body)}

    def request(
        self, sid: int, line: str, body: object, responded: Responded, received: Callable[[], None] = lambda: None
    ) -> None:
        """Send an application's request to the agent of its host.

        Args:
            sid: The host.
            line: The method and the target, as in "GET /v1/kv/a?raw".
            body: A JSON value, or None.
            responded: Is called once, outside the agent's process.
            received: Is called just before the agent handles the request.
        """
        process = self.process(sid)
        if process is None:
            self.scheduler.after(0, responded, None)
            return
        self.requests = number = self.requests + 1
        process.requests[number] = responded
        method, _, target = line.partition(" ")
        path, _, query = target.partition("?")
        data = b"" if body is None else json.dumps(body).encode()
        request = Request(method, path, parse_qsl(query, keep_blank_values=True), {}, data, ("127.0.0.1", 1))

        def respond(response: Response) -> None:
            self.scheduler.after(0, process.requests.pop(number), response)

        def handle() -> None:
            if not process.serving:
                return
            received()
            result = process.agent.route(request)
            if isinstance(result, Pending):
                result.attach(respond)
            else:
                respond(result)

        self.scheduler.after(0, partial(self.machines[sid].enter, process.env, handle))
