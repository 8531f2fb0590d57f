"""The option ``curator``: a ZooKeeper server, a Curator client, and the bridge on every member.

In the end, the catalog has the client's instances, and the other healthy instances have znodes.
"""

import json
from contextlib import suppress
from random import Random
from typing import Final

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.disk.volumes import Volumes
from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.registry.world import MemberProcess, World
from lab.simulation.zookeeper.member import CLIENT_PORT, member_config
from lab.simulation.zookeeper.trace_format import FORMATTERS
from quorate.clients.zookeeper import Client, UnsentError, requests
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.registry.curator.bridge import CuratorBridge
from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.records import CRITICAL, is_imported
from quorate.servers.zookeeper.persistence.store import Store, StoreSettings
from quorate.servers.zookeeper.server.member import ZooKeeperMember

_BASE: Final = "/services"
_SERVER: Final = {
    "tick": 500 * MILLISECOND,
    "init_limit": 10,
    "sync_limit": 5,
    "snap_count": 100_000,
    "preallocate": 0,
    "commit_log": 500,
}


class Curator:
    """The two machines, the client's workload, and the checker."""

    def __init__(self, world: World) -> None:
        self.active = True
        self.server_machine, self.client_machine = world.client_machine(1), world.client_machine(2)
        self._world = world
        self._stream = stream = RandomStream(world.seed, "curator")
        self._ensemble = [(self.server_machine.address, CLIENT_PORT)]
        files = VirtualFiles(RandomStream(world.seed, "ensemble files"))
        disk = VirtualDisk(world.scheduler, stream, files, world.options["disk_latency"])
        self._volumes = Volumes(self.server_machine, [files], [disk])
        self._server: ZooKeeperMember | None = None
        world.network.formatters |= FORMATTERS

    def start(self) -> None:
        """Start the server and the client."""
        self.start_server()
        env = self.client_machine.start(Random(f"{self._world.seed}/curator"))
        client = Client(env, self._ensemble, lambda event: None, timeout_ms=4_000)
        self.client_machine.enter(env, client.start)
        self._change(env, client)

    def started(self, process: MemberProcess) -> None:
        """Add the bridge to a member."""
        CuratorBridge(process.registry, self._ensemble, _BASE)

    def start_server(self) -> None:
        """Start the ZooKeeper server unless it is running."""
        if not self.server_machine.alive:
            env = self.server_machine.start(Random(f"{self._world.seed}/ensemble {self._world.scheduler.now}"))
            self._volumes.open(env)
            self.server_machine.enter(env, self._begin, env)

    def _begin(self, env: SimulatedEnvironment) -> None:
        disk, config = self._volumes.disks[0], member_config(_SERVER, 1, (1,), (1,))
        log = Store(disk, disk, env, StoreSettings(preallocate=config.preallocate, snap_count=config.snap_count))
        self._server = ZooKeeperMember(env, config, log, lambda *_: None, self._world.report_violation)
        self._server.start()

    def kill_server(self, powered: bool) -> None:
        """Kill the ZooKeeper server. If ``powered`` is False, its machine loses power too."""
        if self.server_machine.alive:
            self._server = None
            self.server_machine.end(powered)
            self._volumes.crash(power_lost=not powered)

    def _change(self, env: SimulatedEnvironment, client: Client) -> None:
        """Register or deregister an instance, beside the published ones. Each request may fail."""
        if not self.active:
            return
        stream, id_ = self._stream, f"curator-{self._stream.between(1, 3)}"
        path, fields = f"{_BASE}/web/{id_}", {"id": id_, "address": "10.1.0.9", "port": stream.between(1, 9999)}
        batch = [requests.delete(path)]
        if stream.chance(0.7):
            batch += [requests.create(parent, container=True) for parent in (_BASE, f"{_BASE}/web")]
            batch.append(requests.create(path, json.dumps(fields).encode(), ephemeral=True))

        def send() -> None:
            with suppress(UnsentError):
                for request in batch:
                    client.send(request, lambda reply: None)

        self.client_machine.enter(env, send)
        self._world.scheduler.after(stream.around(SECOND), self._change, env, client)

    def difference(self, catalog: Catalog) -> str:
        """Describe how the znodes differ from the catalog, or return ""."""
        if self._server is None:
            return "the ZooKeeper server is down"
        shown = {
            path: (json.loads(node.data or b"")["port"], bool(node.owner))
            for path, node in self._server.server.tree.nodes.items()
            if path.startswith(f"{_BASE}/") and path.count("/") == 3
        }
        expected = {
            f"{_BASE}/{one.service}/{one.unique_id}": (one.port, is_imported(one))
            for one in catalog.all().values()
            if CRITICAL not in (one.health, catalog.node_of(one).health)
        }
        if shown != expected:
            return f"the znodes and the catalog differ in {sorted(shown.items() ^ expected.items())}"
        if any(imported for _, imported in shown.values()):
            self._world.probe("znode imported")
        return ""
