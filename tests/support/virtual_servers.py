"""Three servers with the key-value store and the registry, and one ZooKeeper server, in virtual time."""

from functools import partial
from random import Random
from typing import Any

from tests.support.virtual_consul import MEMBERS, VirtualConsul

from quorate.consul import registry_endpoints, store_endpoints
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.http.router import Endpoint
from quorate.consul.kv.backend import KvBackend
from quorate.consul.kv.settings import ConsulSettings
from quorate.consul.query.prepared_queries import QueryEndpoints
from quorate.consul.session.invalidation import SessionInvalidator
from quorate.consul.snapshot.endpoint import SnapshotEndpoint
from quorate.net.backlog import Backlog
from quorate.net.http.server import HttpServer
from quorate.registry.registry import Registry
from quorate.simulation.engine.disk.device import VirtualDisk
from quorate.simulation.engine.disk.files import VirtualFiles
from quorate.simulation.engine.machine import SimulatedEnvironment
from quorate.simulation.engine.scheduler import MILLISECOND, SECOND, RandomStream
from quorate.simulation.zookeeper.member import CLIENT_PORT, address_of, member_config
from quorate.zookeeper.persistence.store import Store, StoreSettings
from quorate.zookeeper.server.member import ZooKeeperMember

ZOOKEEPER = 9
HTTP = 8500
_OPTIONS = {
    "tick": SECOND,
    "init_limit": 5,
    "sync_limit": 2,
    "snap_count": 10_000,
    "preallocate": 4096,
    "commit_log": 9,
}


class VirtualServers(VirtualConsul):
    """A ``VirtualConsul`` whose members also run the registry."""

    def __init__(self, **options: Any) -> None:
        self.registries: dict[int, Registry] = {}
        self.stores: dict[int, KvBackend] = {}
        self.catalogs: dict[int, CatalogBackend] = {}
        super().__init__(**options)
        self.ensemble = self.world.machine("zookeeper", address_of(ZOOKEEPER), "zookeeper")
        env = self.ensemble.start(Random(1))
        self.ensemble.enter(env, self._start_ensemble, env)
        self.until(
            lambda: all(len(one.members.alive) == len(MEMBERS) for one in self.registries.values()), "all join", 30
        )

    def _start_ensemble(self, env: SimulatedEnvironment) -> None:
        disk = VirtualDisk(
            self.world.scheduler, RandomStream(1, "disk"), VirtualFiles(RandomStream(1, "files")), MILLISECOND
        )
        disk.open(partial(self.ensemble.enter, env))
        store = Store(disk, disk, env, StoreSettings(preallocate=4096))
        config = member_config(_OPTIONS, ZOOKEEPER, [ZOOKEEPER], [ZOOKEEPER])
        ZooKeeperMember(env, config, store, lambda word, argument, secure: None, self.world.report_violation).start()

    def _endpoints(self, sid: int, backend: KvBackend) -> dict[str, Endpoint]:
        env, address = backend.env, f"{self.world.machines[sid].address}:{HTTP}"
        registry = self.registries[sid] = Registry(env, [(address_of(ZOOKEEPER), CLIENT_PORT)], f"node-{sid}", address)
        env.listen("", HTTP, HttpServer(env, registry.health.witnesses.route).accept)
        catalog = CatalogBackend(env, registry, address, Backlog(env))
        SessionInvalidator(env, backend, registry)
        self.stores[sid], self.catalogs[sid] = backend, catalog
        snapshots = SnapshotEndpoint(backend, catalog)
        registry.start()
        endpoints = {
            **registry_endpoints.endpoints(catalog, QueryEndpoints(catalog)),
            **store_endpoints.endpoints(backend, ConsulSettings(), catalog),
        }
        return snapshots.holding_writes(endpoints) | snapshots.endpoints

    def cut_off_ensemble(self, sid: int) -> None:
        """Partition the member from the ensemble until the network is healed."""
        self.world.network.block(self.world.machines[sid], self.ensemble)
        self.world.network.block(self.ensemble, self.world.machines[sid])

    def put(self, target: str, body: object = None, sid: int = 1, node: str = "") -> Any:
        """Send a PUT request, which must succeed, and return its JSON or None."""
        exchange = self.request(sid, "PUT", f"/v1/{target}", body, node)
        assert exchange.response is not None
        assert exchange.status == 200, exchange.response.body
        return exchange.json if exchange.response.body else None

    def get(self, target: str, sid: int = 1) -> Any:
        """Return the JSON of a GET request."""
        return self.request(sid, "GET", f"/v1/{target}").json
