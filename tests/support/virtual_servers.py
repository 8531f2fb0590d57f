"""Three servers with the key-value store and the registry, in virtual time."""

from typing import Any

from tests.support.virtual_consul import MEMBERS, VirtualConsul

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.kv.backend import KvBackend
from quorate.net.backlog import Backlog
from quorate.registry.registry import Registry

HTTP = 8500


class VirtualServers(VirtualConsul):
    """A ``VirtualConsul`` whose members also run the registry."""

    def __init__(self, **options: Any) -> None:
        self.registries: dict[int, Registry] = {}
        self.stores: dict[int, KvBackend] = {}
        self.catalogs: dict[int, CatalogBackend] = {}
        super().__init__(**options)
        self.until(
            lambda: all(len(one.members.alive) == len(MEMBERS) for one in self.registries.values()), "all join", 30
        )

    def _catalog(self, sid: int, store: KvBackend) -> CatalogBackend:
        env, host = store.env, self.world.incarnations[sid].host
        assert host is not None
        addresses = {one: f"{self.world.machines[one].address}:{HTTP}" for one in MEMBERS}

        def reachable() -> dict[str, str]:
            return {f"node-{one}": addresses[one] for one in MEMBERS if one == sid or host.linked(one)}

        registry = self.registries[sid] = Registry(env, store.service, store.forwarder, f"node-{sid}", reachable)
        self.stores[sid], self.catalogs[sid] = store, CatalogBackend(env, registry, Backlog(env))
        registry.start()
        return self.catalogs[sid]

    @property
    def leader(self) -> int:
        """The leader of the store."""
        self.until(lambda: self.world.leader() != 0, "a leader is elected")
        return self.world.leader()

    @property
    def followers(self) -> list[int]:
        return [sid for sid in MEMBERS if sid != self.leader]

    def restart(self, sid: int) -> None:
        self.world.kill(sid, powered=True, reason="the test restarts it")
        self.start(sid)

    def put(self, target: str, body: object = None, sid: int = 1, node: str = "") -> Any:
        """Send a PUT request, which must succeed, and return its JSON or None."""
        exchange = self.request(sid, "PUT", f"/v1/{target}", body, node)
        assert exchange.response is not None
        assert exchange.status == 200, exchange.response.body
        return exchange.json if exchange.response.body else None

    def get(self, target: str, sid: int = 1) -> Any:
        """Return the JSON of a GET request."""
        return self.request(sid, "GET", f"/v1/{target}").json
