"""Each member also runs a Eureka server with its bridge. Instances register, move between the servers, and leave.

Availability: a server accepts every registration, heartbeat and cancellation, whatever the state of the others, and
then lists what it has accepted.

Convergence: after the faults, every server and the catalog have the newest data of exactly the live instances. An
instance that has left is gone within three leases: two on the server that had missed its end, and one on a server that
has copied it from there.
"""

from collections.abc import Iterable
from typing import Any, Final

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.registry.world import MemberProcess, World
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Response
from quorate.common.net.http.server import HttpServer
from quorate.common.time_units import SECOND
from quorate.servers.eureka.bridge import CatalogBridge
from quorate.servers.eureka.endpoints import PREFIX
from quorate.servers.eureka.instance_info import DATA_CENTER_CLASS
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.eureka.settings import EurekaSettings, Peer
from quorate.servers.eureka.timings import PEER_TIMEOUT
from quorate.servers.registry.registry import Registry
from quorate.servers.registry.state.catalog import Catalog

PORT: Final = 8761
_APP: Final = "SHOP"
_INSTANCES: Final = 3
_RENEWAL_S: Final = 1
_SETTINGS: Final = EurekaSettings(eviction_interval=SECOND // 4, self_preservation=False, renewal_threshold=0)
"""Each round evicts all expired leases, so that the checker has a bound."""


def start_server(registry: Registry, hosts: Iterable[str], settings: EurekaSettings) -> EurekaServer:
    """Start a Eureka server in the process of ``registry``. ``hosts`` are those of all servers, including this one."""
    env = registry.env
    server = EurekaServer(env, settings, Backlog(env))
    CatalogBridge(server, registry)
    env.listen("", PORT, HttpServer(env, server.route).accept)
    server.peers.update({Peer(host, PORT, PREFIX): env for host in hosts})
    server.start(lambda: registry.loaded)
    return server


def registration(app: str, id_: str, **fields: object) -> dict[str, Any]:
    """Return the body of a registration, with these further fields."""
    center = {"@class": DATA_CENTER_CLASS, "name": "MyOwn"}
    required = {"instanceId": id_, "app": app, "hostName": "host", "ipAddr": "10.2.0.1", "dataCenterInfo": center}
    return {"instance": required | fields}


class _Client:
    """One instance. Each change of its data raises ``version``, which is both its port and its dirty timestamp."""

    def __init__(self, number: int, sid: int) -> None:
        self.id = f"shop-{number}"
        self.sid = sid
        self.version = 1


class EurekaClients:
    """The workload and its checker. Once ``active`` is False, the instances only send heartbeats."""

    def __init__(self, world: World) -> None:
        self.active = True
        self._world = world
        self._stream = RandomStream(world.seed, "eureka")
        self._lease: int = world.options["ttl"]
        self._servers: dict[int, EurekaServer] = {}
        self._live = [_Client(number, self._stream.choice(world.servers)) for number in range(_INSTANCES)]
        self._count = _INSTANCES
        self._gone_by = 0
        """The time by which no server has an instance that has left. It is 0 during the faults."""

    def started(self, process: MemberProcess) -> None:
        """Add a Eureka server to a member."""
        hosts = [self._world.machines[sid].address for sid in self._world.servers]
        process.eureka = self._servers[process.sid] = start_server(process.registry, hosts, _SETTINGS)

    def start(self) -> None:
        """Start the instances."""
        for slot in range(_INSTANCES):
            self._world.scheduler.after(self._stream.between(0, SECOND), self._next, slot)

    def _next(self, slot: int) -> None:
        world, stream, client = self._world, self._stream, self._live[slot]
        world.scheduler.after(_RENEWAL_S * SECOND, self._next, slot)
        if world.process(client.sid) is None or (self.active and stream.chance(0.2)):
            client.sid = stream.choice(world.servers)
        step = stream.choice(("change", "cancel", "die", *["renew"] * 7)) if self.active else "renew"
        if step == "renew":
            self._send(client, f"PUT {PREFIX}apps/{_APP}/{client.id}?lastDirtyTimestamp={client.version}")
        elif step == "change":
            client.version += 1
            self._register(client)
        else:
            if step == "cancel":
                self._send(client, f"DELETE {PREFIX}apps/{_APP}/{client.id}")
            self._live[slot] = _Client(self._count, client.sid)
            self._count += 1

    def _register(self, client: _Client) -> None:
        lease = {"renewalIntervalInSecs": _RENEWAL_S, "durationInSecs": self._lease // SECOND}
        fields = {"port": {"$": client.version}, "lastDirtyTimestamp": client.version, "leaseInfo": lease}
        self._send(client, f"POST {PREFIX}apps/{_APP}", registration(_APP, client.id, **fields))

    def _send(self, client: _Client, line: str, body: object = None) -> None:
        world, sid, version, method = self._world, client.sid, client.version, line.partition(" ")[0]

        def responded(response: Response | None) -> None:
            if response is None or (process := world.process(sid)) is None:
                return
            if response.status not in (200, 204, 404):
                world.report_violation(f"availability: `{line}` got status {response.status} from server {sid}")
            elif response.status == 204:
                known = self._servers[sid].leases.instances.get((_APP, client.id))
                if client in self._live and (known is None or known.port < version):
                    world.report_violation(f"consistency: server {sid} lacks the registration of {client.id}")
                has_leader = process.registry.service.leader
                world.probe("registered with a leader" if has_leader else "registered without a leader")
            elif (method, response.status) == ("PUT", 404) and client in self._live:
                self._register(client)

        world.request(sid, line, body, responded)

    def difference(self, catalog: Catalog) -> str:
        """Describe how a server or the catalog differs from the final state, or return "". The faults have ended."""
        now = self._world.scheduler.now
        # A server that has just restarted holds its clients' requests, and a request to a peer may still be in flight.
        self._gone_by = self._gone_by or now + PEER_TIMEOUT + 3 * self._lease + 2 * _SETTINGS.eviction_interval
        live = {client.id: client.version for client in self._live}
        for sid, server in self._servers.items():
            known = {instance.id: instance.port for instance in server.leases.instances.values()}
            if now > self._gone_by and (left := known.keys() - live.keys()):
                self._world.report_violation(f"lateness: server {sid} still has {min(left)}, which has left")
            if known != live:
                return f"Eureka server {sid} has {known}, expected {live}"
        copies = {instance.id: instance.port for instance in catalog.instances(_APP.lower())}
        return "" if copies == live else f"the catalog has Eureka's instances {copies}, expected {live}"
