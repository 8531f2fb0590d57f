"""Client agents, three servers and a ZooKeeper server for the bridge, in virtual time and on a virtual network."""

import json
from collections.abc import Callable
from copy import copy
from functools import partial
from random import Random
from typing import Any, Self
from urllib.parse import parse_qsl
from uuid import NAMESPACE_DNS, uuid5

from tests.support.tokens import put_tokens
from tests.support.virtual_consul import OPTIONS, Exchange

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.machine import Machine
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos.options import complete
from lab.simulation.paxos.world import World
from lab.simulation.zookeeper.member import CLIENT_PORT, member_config
from quorate.common.environment import Environment
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.net.http.server import HttpServer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consensus.paxos import host as paxos
from quorate.servers.consensus.paxos.host import HostSettings
from quorate.servers.consensus.paxos.members import PEER, PaxosMember
from quorate.servers.consensus.state_machine import LogReplica
from quorate.servers.consul.acl.resolver import ACLS_DISABLED, AclResolver
from quorate.servers.consul.agent.agent import LocalAgent
from quorate.servers.consul.agent.journal import FOLDER, Journal
from quorate.servers.consul.api import ConsulApi
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.kv.backend import KvBackend
from quorate.servers.consul.kv.settings import ConsulSettings
from quorate.servers.consul.rpc.authentication import with_key
from quorate.servers.consul.rpc.protocol import PREFIX
from quorate.servers.kv.server.forwarder import Forwarder
from quorate.servers.kv.server.server import KvServer
from quorate.servers.kv.server.service import KvService
from quorate.servers.registry.curator.bridge import CuratorBridge
from quorate.servers.registry.registry import Registry
from quorate.servers.zookeeper.persistence.store import Store, StoreSettings
from quorate.servers.zookeeper.server.member import ZooKeeperMember

PORT = 8301
_PAXOS, _FORWARDING = 8300, 7002
_ZOOKEEPER = {
    "tick": SECOND,
    "init_limit": 5,
    "sync_limit": 2,
    "snap_count": 10_000,
    "preallocate": 4096,
    "commit_log": 9,
}


class VirtualWorld:
    """The clock and the network."""

    def __init__(self) -> None:
        self.world = World(1, complete(1, OPTIONS), keep_trace=False)
        self.network = self.world.network
        self.random = Random(1)
        self.names: dict[str, list[str]] = {}
        """The IP addresses by host name."""

    @property
    def now(self) -> float:
        return self.world.scheduler.now / SECOND

    def until(self, condition: Callable[[], object], seconds: float = 30.0) -> float:
        """Run until ``condition`` holds, which it must within ``seconds``. Return the time that it took."""
        start = self.now
        while not condition():
            assert self.world.scheduler.step(), "no events are left"
            self.check()
            assert self.now < start + seconds, f"not within {seconds:g} s"
        return self.now - start

    def check(self) -> None:
        """Raise the first exception that a process has raised."""
        if self.world.failure:
            raise AssertionError(self.world.failure) from self.world.error

    def advance(self, seconds: float) -> None:
        awake: list[bool] = []
        self.world.scheduler.after(int(seconds * SECOND), awake.append, True)
        self.until(lambda: awake, seconds + 1)

    def partition(self, one: Host, *others: Host) -> None:
        """Block all traffic between ``one`` and the others, until ``network.heal``."""
        for other in others:
            self.network.block(one.machine, other.machine)
            self.network.block(other.machine, one.machine)


class Host:
    """A machine that runs one process."""

    route: Callable[[Request], Response | Pending]

    def __init__(self, world: VirtualWorld, name: str, address: str) -> None:
        self.world, self.name, self.address = world, name, address
        self.machine: Machine = world.world.machine(name, address, "host")
        self.disk = self.new_disk()

    def new_disk(self) -> VirtualDisk:
        files = VirtualFiles(RandomStream(1, "files"))
        return VirtualDisk(self.world.world.scheduler, RandomStream(1, "disk"), files, MILLISECOND)

    def start(self) -> None:
        self.env = self.machine.start(Random(self.world.random.random()))
        self.disk.open(partial(self.machine.enter, self.env))
        self.run(self._start)

    def _start(self) -> None:
        raise NotImplementedError

    def run(self, call: Callable[[], None]) -> None:
        self.machine.enter(self.env, call)
        self.world.check()

    def kill(self, powered: bool = True) -> None:
        self.machine.end(powered)
        self.disk.crash(power_lost=False)

    def hang(self, seconds: float) -> None:
        self.machine.pause(int((self.world.now + seconds) * SECOND))

    def send(self, method: str, target: str, body: object = None, token: str = "") -> Call:
        """Start a request to this host's HTTP API."""
        path, _, query = target.partition("?")
        data = body if isinstance(body, bytes) else b"" if body is None else json.dumps(body).encode()
        headers = {"x-consul-token": token} if token else {}
        request = Request(method, path, parse_qsl(query, keep_blank_values=True), headers, data, ("127.0.0.1", 1))
        call = Call()

        def respond(response: Response) -> None:
            call.response, call.at = response, self.world.now

        def dispatch() -> None:
            found = self.route(request)
            if isinstance(found, Pending):
                call.cancel = found.cancel
                found.attach(respond)
            else:
                respond(found)

        self.run(dispatch)
        return call

    def request(self, method: str, target: str, body: object = None, token: str = "") -> Exchange:
        call = self.send(method, target, body, token)
        self.world.until(lambda: call.response)
        return call

    def get(self, target: str, token: str = "") -> Any:
        return self._expect_success("GET", target, None, token).json

    def put(self, target: str, body: object = None, token: str = "") -> None:
        self._expect_success("PUT", target, body, token)

    def _expect_success(self, method: str, target: str, body: object, token: str) -> Exchange:
        call = self.request(method, target, body, token)
        assert call.response is not None
        assert call.status == 200, call.response.body
        return call


class Call(Exchange):
    cancel: Callable[[], None]


class Ensemble(Host):
    def _start(self) -> None:
        store = Store(self.disk, self.disk, self.env, StoreSettings(preallocate=4096))
        config = member_config(_ZOOKEEPER, 9, [9], [9])
        failed = self.world.world.report_violation
        self.member = ZooKeeperMember(self.env, config, store, lambda word, argument, secure: None, failed)
        self.member.start()


class Server(Host):
    """A member of the store and the registry, with an agent port. ``requests`` lists what has reached its API."""

    def __init__(self, cluster: Cluster, sid: int) -> None:
        super().__init__(cluster.world, f"s{cluster.number}{sid}", f"10.{cluster.number}.0.{sid}")
        self.cluster, self.sid = cluster, sid
        self.requests: list[Request] = []

    def _start(self) -> None:
        env, cluster, servers = self.env, self.cluster, self.cluster.servers
        keyed, clients = with_key(env, cluster.key), {one.sid: f"{one.address}:{_FORWARDING}" for one in servers}
        members = [PaxosMember(one.sid, {PEER: f"{one.address}:{_PAXOS}"}) for one in servers]
        settings = HostSettings(
            self.sid,
            members,
            ("", _PAXOS),
            heartbeat=200 * MILLISECOND,
            election_timeout=600 * MILLISECOND,
            preallocate=0,
        )
        server = KvServer(
            env, lambda: {"id": self.sid, "members": [{"id": one.sid, **one.addresses} for one in members]}
        )

        def service(env: Environment, replica: LogReplica) -> KvService:
            self.service = KvService(env, replica, 10_000, server.flush)
            return self.service

        host = paxos.Host(env, self.disk, self.disk, settings, service, self.world.world.report_violation)
        server.service = self.service
        env.listen("", _FORWARDING, server.accept)
        store = KvBackend(env, server, Forwarder(env, self.service, lambda: clients))

        def reachable() -> dict[str, str]:
            return {one.name: f"{one.address}:{PORT}" for one in servers if one is self or host.linked(one.sid)}

        self.registry = Registry(env, self.service, store.forwarder, self.name, reachable)
        catalog = CatalogBackend(env, self.registry, Backlog(env))
        api = ConsulApi(store, ConsulSettings(), catalog, copy(cluster.access))
        self.agents = api.agents
        if cluster.ensemble is not None:
            self.bridge = CuratorBridge(self.registry, [(cluster.ensemble.address, CLIENT_PORT)], "/services")

        def route(request: Request) -> Response | Pending:
            self.requests.append(request)
            return api.router(request)

        def agent_port(request: Request) -> Response | Pending:
            return self.agents.route(request) if request.path.startswith(PREFIX) else route(request)

        self.route = route
        self.http = HttpServer(env, agent_port, max_body=api.router.max_body, on_oversize=api.router.larger)
        keyed.listen("", PORT, self.http.accept)
        host.start()
        self.registry.start()


class Agent(Host):
    """A client agent. ``exit_status`` is set when it asks to end its process."""

    def __init__(self, world: VirtualWorld, config: AgentConfig) -> None:
        super().__init__(world, f"{config.node_name}@{config.advertise_addr}", config.advertise_addr)
        self.config = config
        self.exit_status: int | None = None
        self.disk.make_folder(FOLDER)

    def _start(self) -> None:
        env = self.env
        journal = Journal(env, self.disk)
        self.agent = LocalAgent(
            env, self.config, ([], []), journal, lambda *_: env, None, {}, env, self._end, resolve=self._resolve
        )
        self.route, self.link = self.agent.route, self.agent.link
        self.agent.start()

    def _resolve(self, name: str, done: Callable[[list[str]], None]) -> None:
        self.env.call_soon(partial(done, self.world.names.get(name, [])))

    def _end(self, status: int) -> None:
        self.exit_status = status


class Cluster:
    """The servers, whose addresses are 10.<number>.0.1 to 3."""

    def __init__(
        self,
        world: VirtualWorld | None = None,
        number: int = 1,
        *,
        key: bytes = b"",
        access: AclResolver = ACLS_DISABLED,
        bridge: bool = False,
    ) -> None:
        self.world = world or VirtualWorld()
        self.number, self.key, self.access = number, key, access
        self.ensemble = Ensemble(self.world, f"zookeeper-{number}", f"10.{number}.0.9") if bridge else None
        self.servers = [Server(self, sid) for sid in (1, 2, 3)]
        self._agents = 0
        if self.ensemble is not None:
            self.ensemble.start()
        self.start()

    def start(self) -> None:
        for server in self.servers:
            server.start()
        self.world.until(lambda: all(one.registry.barrier.passed for one in self.servers))
        self.world.until(lambda: all(len(one.registry.members.alive) == 3 for one in self.servers))

    def kill(self) -> None:
        for server in self.servers:
            server.kill()

    @property
    def leader(self) -> Server:
        return next(one for one in self.servers if one.service.leading and one.machine.environment is not None)

    def agent(self, name: str, *, joins: bool = True, **settings: Any) -> Agent:
        """Start an agent that knows the first server. With ``joins``, wait until it is in the catalog."""
        self._agents += 1
        address = f"10.{self.number}.1.{self._agents}"
        defaults = {"retry_join": ((self.servers[0].address, PORT),), "encrypt": self.key}
        config = AgentConfig(name, str(uuid5(NAMESPACE_DNS, address)), advertise_addr=address)
        settings = defaults | settings
        agent = Agent(self.world, config._replace(**settings))
        agent.start()
        if joins:
            self.world.until(lambda: agent.link.pool.healthy)
        return agent

    def add_tokens(self, rules: dict[str, str]) -> Self:
        """Create a token for each secret in ``rules``."""
        errors: list[str | None] = []
        self.leader.run(lambda: self.leader.registry.transact(partial(put_tokens, rules), errors.append))
        self.world.until(lambda: bool(errors))
        assert errors == [None]
        return self

    def server_of(self, agent: Agent) -> Server:
        current = agent.link.pool.current
        assert current is not None
        return next(one for one in self.servers if current.address == f"{one.address}:{PORT}")

    def others(self, server: Server) -> list[Server]:
        return [one for one in self.servers if one is not server]
