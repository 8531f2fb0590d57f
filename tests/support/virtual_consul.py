"""A key-value cluster with Consul's API in virtual time. It runs the real code, and hours pass in milliseconds."""

import json
from collections.abc import Callable
from types import TracebackType
from typing import Any, Self
from urllib.parse import parse_qsl

from lab.simulation.paxos.options import complete
from lab.simulation.paxos.world import World
from quorate.common.environment import Environment
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.acl.resolver import AclResolver
from quorate.servers.consul.api import ConsulApi
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.http.parameters import NODE_HEADER
from quorate.servers.consul.http.router import Endpoint, Router
from quorate.servers.consul.kv.backend import KvBackend
from quorate.servers.consul.kv.settings import ConsulSettings
from quorate.servers.kv.server.forwarder import Forwarder
from quorate.servers.kv.server.server import KvServer
from quorate.servers.registry.registry import Registry

CLIENTS = 7002
HTTP = 8500
MEMBERS = (1, 2, 3)
OPTIONS = {
    "members": len(MEMBERS),
    "accept_quorum": 0,
    # Infrequent heartbeats keep the tests fast.
    "heartbeat": 300 * MILLISECOND,
    "election_timeout": 1000 * MILLISECOND,
    "lease": 0,
    "drift_ppm": 0,
    "history": 10_000,
    "delay": MILLISECOND // 4,
    "disk_latency": MILLISECOND,
}


class Exchange:
    """A request in flight. When it completes, ``response`` is set and ``at`` is the time in seconds."""

    def __init__(self) -> None:
        self.response: Response | None = None
        self.at = 0.0

    @property
    def status(self) -> int:
        return 0 if self.response is None else self.response.status

    @property
    def index(self) -> int:
        assert self.response is not None, "the request has not completed"
        return int(dict(self.response.headers)["X-Consul-Index"])

    @property
    def json(self) -> Any:
        assert self.response is not None, "the request has not completed"
        return json.loads(self.response.body)


class VirtualConsul:
    """A simulated cluster of three members.

    Args:
        seed: the seed of the simulation.
        others: returns additional endpoints for each member.
        access: returns each member's ACLs.
        join: whether the members enter the catalog, which is the first write of a cluster.
        options: simulation options that extend or override OPTIONS.
    """

    def __init__(
        self,
        seed: int = 1,
        others: Callable[[Environment], dict[str, Endpoint]] = lambda env: {},
        access: Callable[[], AclResolver] = AclResolver,
        join: bool = True,
        **options: int,
    ) -> None:
        self._others = others
        self._access = access
        self._join = join
        self.world = World(seed, complete(seed, OPTIONS | options), keep_trace=False)
        self.routers: dict[int, Router] = {}
        self.registries: dict[int, Registry] = {}
        self.stores: dict[int, KvBackend] = {}
        self.catalogs: dict[int, CatalogBackend] = {}
        for sid in MEMBERS:
            self.start(sid)
        self.until(lambda: self.world.leader() != 0, "a leader is elected")
        registries = self.registries.values()
        if join:
            self.until(lambda: all(len(one.members.alive) == len(MEMBERS) for one in registries), "all join", 30)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None:
            assert not self.world.failure, self.world.failure

    def start(self, sid: int) -> None:
        self.world.start(sid)
        self.world.enter(sid, self._serve, sid)

    def _serve(self, sid: int) -> None:
        """Set up, inside the member's process, what ``node.consul.registry`` adds to the Paxos host."""
        incarnation = self.world.incarnations[sid]
        host = incarnation.host
        assert host is not None
        env = incarnation.env
        clients = {member: f"{self.world.machines[member].address}:{CLIENTS}" for member in MEMBERS}
        members = [{"id": member, "client": address, "peer": f"peer-{member}"} for member, address in clients.items()]
        server = KvServer(env, lambda: {"id": sid, "members": members})
        service = self.world.service(sid)
        assert service is not None
        server.service = service
        env.listen("", CLIENTS, server.accept)
        backend = KvBackend(env, server, Forwarder(env, service, lambda: clients))
        api = ConsulApi(backend, ConsulSettings(), self._catalog(sid, backend), self._access())
        api.endpoints |= self._others(env)
        self.routers[sid] = api.router

    def _catalog(self, sid: int, store: KvBackend) -> CatalogBackend:
        env, host = store.env, self.world.incarnations[sid].host
        assert host is not None
        addresses = {one: f"{self.world.machines[one].address}:{HTTP}" for one in MEMBERS}

        def reachable() -> dict[str, str]:
            return {f"node-{one}": addresses[one] for one in MEMBERS if one == sid or host.linked(one)}

        registry = self.registries[sid] = Registry(env, store.service, store.forwarder, f"node-{sid}", reachable)
        self.stores[sid], self.catalogs[sid] = store, CatalogBackend(env, registry, Backlog(env))
        if self._join:
            registry.start()
        return self.catalogs[sid]

    def cut_off(self, sid: int) -> None:
        """Partition the member from the others until the network is healed."""
        machines = self.world.machines
        for other in MEMBERS:
            if other != sid:
                self.world.network.block(machines[sid], machines[other])
                self.world.network.block(machines[other], machines[sid])

    # ---- Time

    @property
    def now(self) -> float:
        return self.world.scheduler.now / SECOND

    def until(self, condition: Callable[[], bool], what: str, seconds: float = 100_000.0) -> None:
        end = self.now + seconds
        while not condition():
            assert self.world.scheduler.step(), f"{what}: no events are left"
            assert self.now < end, f"{what}: not within {seconds:g} s"

    def advance(self, seconds: float) -> None:
        self.sleep_until(self.now + seconds)

    def sleep_until(self, when: float) -> None:
        awake: list[bool] = []
        self.world.scheduler.at(int(when * SECOND), awake.append, True)
        self.until(lambda: bool(awake), "the time passes")

    # ---- Requests

    def send(self, sid: int, method: str, target: str, body: object = None, node: str = "") -> Exchange:
        """Send a request to member ``sid``. The response arrives as virtual time advances.

        With ``node``, the request is one that this node's agent forwards.
        """
        headers = {NODE_HEADER: node} if node else {}
        path, _, query = target.partition("?")
        body = b"" if body is None else body.encode() if isinstance(body, str) else body
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        request = Request(method, path, parse_qsl(query, keep_blank_values=True), headers, data, ("10.0.1.1", 1))
        exchange = Exchange()

        def on_response(response: Response) -> None:
            exchange.response = response
            exchange.at = self.now

        def dispatch() -> None:
            found = self.routers[sid](request)
            if isinstance(found, Pending):
                found.attach(on_response)
            else:
                on_response(found)

        self.world.enter(sid, dispatch)
        return exchange

    def request(self, sid: int, method: str, target: str, body: object = None, node: str = "") -> Exchange:
        exchange = self.send(sid, method, target, body, node)
        self.until(lambda: exchange.response is not None, f"{method} {target} completes")
        return exchange

    def session(self, sid: int, **fields: object) -> str:
        return str(self.request(sid, "PUT", "/v1/session/create", {"Node": f"node-{sid}", **fields}).json["ID"])
