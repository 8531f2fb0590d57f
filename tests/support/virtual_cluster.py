"""The servers of ``quorate consul agent -server`` in virtual time: ``ServerComponent`` with its store, unchanged."""

import json
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qsl

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from lab.simulation.engine.network import Network, NetworkConditions
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from lab.simulation.engine.trace import Trace
from quorate.common.delegating_environment import DelegatingEnvironment
from quorate.common.disk import Sync, Write
from quorate.common.names import no_dns
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.node.consul.server import ServerComponent
from quorate.runtime.disk.file_disk import SyncStatistics
from quorate.servers.consul import config as configuration
from quorate.servers.consul.server.state import State

TOKEN = "4fbd9d59-2e6c-4b8e-9a55-0c7d5e1f2a3b"
"""The management token."""
_DATA_DIR = "/virtual"


class _Disk(VirtualDisk):
    """A virtual disk with the further methods of a ``FileDisk``."""

    syncs = SyncStatistics()

    def lock(self) -> None:
        """Do nothing: a machine has one process."""

    def close(self) -> None:
        """Execute the queued operations."""
        queued = [*self._remaining, *[one for submission in self._waiting for one in submission.operations]]
        for path in self._to_sync:
            self.files.sync(path)
        for operation in queued:
            self.files.execute(operation)
        self._forget_process()


class _Process(DelegatingEnvironment):
    """A simulated environment with what ``ServerComponent`` uses of a real process."""

    loop = None

    resolve = staticmethod(no_dns)

    def __init__(self, env: SimulatedEnvironment, end: Callable[[int], None]) -> None:
        super().__init__(env)
        self.advancing: list[object] = []
        self.cache_resets: list[object] = []
        self.advanced: list[object] = []
        self.end = end

    def report_role(self, role: str) -> None:
        """Do nothing: there is no service manager."""


class Server:
    """One server on a machine that can crash and lose its disk. ``component`` is None while it is down."""

    def __init__(self, cluster: VirtualCluster, number: int, flags: Sequence[str]) -> None:
        self.name = f"s{number}"
        self.component: ServerComponent | None = None
        self.may_exit = False
        self.state_disk: VirtualDisk
        """The disk of ``state.json``."""
        self.folders: dict[str, VirtualFiles] = {}
        self._cluster = cluster
        self._stream = RandomStream(cluster.seed, self.name)
        self._disks: list[_Disk] = []
        self.machine = Machine(self.name, f"10.0.0.{number}", cluster.scheduler, cluster.network, self._stream, cluster)
        acl = f'acl {{ enabled = true, tokens {{ initial_management = "{TOKEN}" }} }}'
        argv = ["-server", f"-node={self.name}", f"-bind={self.machine.address}", f"-data-dir={_DATA_DIR}", *flags]
        self.config = configuration.load([*argv, "-hcl", acl])._replace(node_id=self.name)

    @property
    def state(self) -> State:
        return State("") if self.component is None else self.component._membership.state

    @property
    def healthy(self) -> bool:
        return self.component is not None and self.component.healthy

    @property
    def is_changing(self) -> bool:
        """Whether this server is adding or removing one."""
        return (
            self.component is not None and self.component._autopilot is not None and self.component._autopilot._changing
        )

    def start(self) -> None:
        if not self.machine.alive:
            env = self.machine.start(Random(self._cluster.random.random()))
            self.machine.enter(env, self._begin, env)

    def _begin(self, env: SimulatedEnvironment) -> None:
        def open_disk(folder: str) -> Any:
            files = self.folders.setdefault(folder, VirtualFiles(self._stream))
            disk = _Disk(self._cluster.scheduler, self._stream, files, 2 * MILLISECOND)
            disk.open(partial(self.machine.enter, env))
            self._disks.append(disk)
            return disk

        def exit_(status: int) -> None:
            assert self.may_exit, f"{self.name} has failed"
            self._exit_soon(env)

        process: Any = _Process(env, exit_)
        tls: Any = SimpleNamespace(internal=process, servers=process)
        self.component = ServerComponent(
            process, self.config, tls, Backlog(process), lambda synced: synced(), open_disk
        )
        self.component.agent_registered()
        self.state_disk = self._disks[0]

    def _exit_soon(self, env: SimulatedEnvironment) -> None:
        self._cluster.scheduler.after(0, lambda: self.crash(power_lost=False) if env.alive else None)

    def crash(self, power_lost: bool = True) -> None:
        self.machine.end(powered=not power_lost)
        self.component = None
        while self._disks:
            self._disks.pop().crash()
        for files in self.folders.values() if power_lost else ():
            files.lose_power()

    def wipe(self) -> None:
        """Crash, and lose all data."""
        self.crash()
        self.folders.clear()

    def write_peers(self, servers: Sequence[Server]) -> None:
        """Write ``raft/peers.json``."""
        peers = [{"id": one.name, "address": f"{one.machine.address}:8300", "non_voter": False} for one in servers]
        files = self.folders.setdefault(f"{_DATA_DIR}/raft", VirtualFiles(self._stream))
        for operation in (Write("peers.json", 0, [json.dumps(peers).encode()]), Sync("peers.json"), Sync("")):
            files.execute(operation)

    @property
    def has_peers_file(self) -> bool:
        return self.folders[f"{_DATA_DIR}/raft"].exists("peers.json")

    def leave(self) -> None:
        """Do what ``consul leave`` does."""
        env = self.machine.environment
        if self.component is not None and env is not None:
            self.machine.enter(env, self.component.leave, partial(self._exit_soon, env))

    def send(
        self,
        method: str,
        target: str,
        body: object = None,
        done: Callable[[Response], None] = lambda _: None,
        token: str = TOKEN,
    ) -> None:
        """Send a request. ``done`` is never called if the server is down or crashes."""
        component, env = self.component, self.machine.environment
        if component is None or env is None:
            return
        path, _, query = target.partition("?")
        arguments = parse_qsl(query, keep_blank_values=True)
        data = b"" if body is None else json.dumps(body).encode()
        request = Request(method, f"/v1/{path}", arguments, {"x-consul-token": token}, data, ("10.0.1.1", 1))

        def dispatch() -> None:
            result = component.route(request)
            if isinstance(result, Pending):
                result.attach(done)
            else:
                done(result)

        self.machine.enter(env, dispatch)

    def begin(self, method: str, target: str, body: object = None, token: str = TOKEN) -> list[Response]:
        """Send a request, and return the list to which its response is added."""
        responses: list[Response] = []
        self.send(method, target, body, responses.append, token)
        return responses

    def call(self, method: str, target: str, body: object = None, token: str = TOKEN) -> Response:
        """Send a request once, and wait for the response."""
        responses = self.begin(method, target, body, token)
        assert self._cluster.run(30, partial(bool, responses))
        return responses[0]

    def succeed(self, method: str, target: str, body: object = None) -> Any:
        """Repeat a request until it succeeds, and return its JSON."""
        for _ in range(60):
            responses = self.begin(method, target, body)
            if self._cluster.run(15, partial(bool, responses)) and responses[0].status == 200:
                return json.loads(responses[0].body or "null")
            self._cluster.run(0.5)
        raise AssertionError(f"{self.name}: {method} {target} keeps failing: {[one.body for one in responses]}")


class VirtualCluster:
    """Servers that all name one another in ``retry_join``. The first ``founders`` are started and form a cluster."""

    def __init__(self, seed: int, founders: int, spares: int, *, wait: bool = True) -> None:
        self.seed, self.random = seed, Random(seed)
        self.scheduler = Scheduler()
        conditions = NetworkConditions(2 * MILLISECOND, 0.0, 0.0)
        self.network = Network(self.scheduler, RandomStream(seed, "network"), conditions, Trace(False))
        numbers = range(1, founders + spares + 1)
        joins = [f"-retry-join=10.0.0.{number}" for number in numbers]
        self.servers = [Server(self, number, joins) for number in numbers]
        self.written: set[str] = set()
        """The names of the keys, nodes and policies whose creation was acknowledged."""
        self._numbers = count()
        for server in self.servers[:founders]:
            plain, server.config = server.config, server.config._replace(bootstrap_expect=founders)
            server.start()
            server.config = plain
        if wait:
            self.await_voters(self.servers[:founders])

    def run(self, seconds: float, until: Callable[[], bool] = bool) -> bool:
        """Let time pass, and return whether ``until`` has ended that early."""
        passed: list[bool] = []
        self.scheduler.after(int(seconds * SECOND), passed.append, True)
        while not passed and not until():
            self.scheduler.step()
        return not passed

    def await_voters(self, voters: Sequence[Server], among: Sequence[Server] = ()) -> None:
        """Wait until each server of ``among``, or else each voter, is healthy and lists exactly ``voters``."""
        expected = sorted(server.name for server in voters)

        def is_ready(server: Server) -> bool:
            state = server.state
            return server.healthy and state.served and sorted(one.name for one in state.contacts) == expected

        for _ in range(1200):
            if all(map(is_ready, among or voters)):
                return
            self.run(0.1)
        states = [(one.name, one.healthy, [each.name for each in one.state.contacts]) for one in self.servers]
        raise AssertionError(f"the voters do not become {expected}: {states}")

    def leader(self) -> Server:
        """Return the store's leader."""
        return next(
            one for one in self.servers if one.component is not None and one.component.stats()["leader"] == "true"
        )

    def split(self, *sides: Sequence[Server]) -> None:
        """Drop all traffic between different sides until the network is healed."""
        for side in sides:
            for source in side:
                for target in [one for other in sides if other is not side for one in other]:
                    self.network.block(source.machine, target.machine)

    def write(self, server: Server) -> None:
        """Start to create a key, a node and a policy."""
        key, node, policy = (f"{kind}{next(self._numbers)}" for kind in ("key", "node", "policy"))

        def responded(name: str, response: Response) -> None:
            if response.status == 200:
                self.written.add(name)

        server.send("PUT", f"kv/{key}", 1, partial(responded, key))
        server.send("PUT", "catalog/register", {"Node": node, "Address": "10.0.1.1"}, partial(responded, node))
        server.send("PUT", "acl/policy", {"Name": policy}, partial(responded, policy))

    def assert_nothing_is_lost(self, servers: Sequence[Server]) -> None:
        self.run(1)
        for server in servers:
            expected = set(self.written)
            found = {*server.succeed("GET", "kv/?keys")}
            found |= {node["Node"] for node in server.succeed("GET", "catalog/nodes?consistent")}
            found |= {policy["Name"] for policy in server.succeed("GET", "acl/policies?consistent")}
            assert not expected - found, f"{server.name} has lost acknowledged writes"

    def crashed(self, machine: Machine) -> None:
        raise AssertionError("no machine crashes by itself")

    def failed(self, machine: Machine, error: Exception) -> None:
        raise error

    def stepped(self, machine: Machine) -> None:
        """Do nothing."""
