"""Servers form exactly one cluster, whatever the order of starts, crashes and lost disks. Time is virtual."""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random

import pytest

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from lab.simulation.engine.network import Network, NetworkConditions
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from lab.simulation.engine.trace import Trace
from quorate.common.environment import BaseHandler, Connection
from quorate.common.net.http.message import Request, Response
from quorate.common.net.http.server import HttpServer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import CorruptionError
from quorate.servers.consul.server import state as records
from quorate.servers.consul.server.multiplexer import Channel, Multiplexer, Route
from quorate.servers.consul.server.server_membership import ServerMembership
from quorate.servers.consul.server.state import Contact, State, Status, Voters

SERVER_PORT, AGENT_PORT = 8300, 8301
ALL = -1
"""Joins a name that has the addresses of all servers, the newest first."""


class Server:
    """The discovery and the membership of one server, on a machine and a disk that can fail."""

    def __init__(self, world: World, number: int, expect: int, joins: Sequence[int], datacenter: str) -> None:
        self.name, self.expect, self.datacenter = f"s{number}", expect, datacenter
        self.membership: ServerMembership | None = None
        self.on_change: Callable[[], None] = lambda: None
        self._world = world
        self._joins = [("consul" if other == ALL else f"10.0.0.{other}", AGENT_PORT) for other in joins]
        stream = RandomStream(world.seed, self.name)
        self.machine = Machine(self.name, f"10.0.0.{number}", world.scheduler, world.network, stream, world)
        self.disk = VirtualDisk(world.scheduler, stream, VirtualFiles(stream), 5 * MILLISECOND)

    @property
    def state(self) -> State:
        return State("") if self.membership is None else self.membership.state

    def start(self) -> None:
        if not self.machine.alive:
            env = self.machine.start(Random(self._world.random.random()))
            self.disk.open(partial(self.machine.enter, env))
            self.machine.enter(env, self._begin, env)

    def _begin(self, env: SimulatedEnvironment) -> None:
        multiplexer = Multiplexer(env)
        address = f"{self.machine.address}:{SERVER_PORT}"

        def describe(state: State) -> Status:
            return Status(Contact(state.id, self.name, "", address, ""), self.datacenter, self.expect, state)

        def resolve(name: str, done: Callable[[list[str]], None]) -> None:
            env.call_soon(partial(done, [server.machine.address for server in reversed(self._world.servers)]))

        env.listen("", SERVER_PORT, multiplexer.accept)
        env.listen("", AGENT_PORT, HttpServer(env, lambda request: Response(200, address.encode())).accept)
        stored = records.load(self.disk, "server")
        self.membership = ServerMembership(
            env, multiplexer, self.disk, "", stored, describe, self._changed, pytest.fail, resolve
        )
        self.membership.start(self._joins)

    def _changed(self) -> None:
        if self.state.cluster:
            self._world.clusters[self.state.cluster] = self.state.founders
        self.on_change()

    def crash(self, wipe: bool = False) -> None:
        self.machine.end(powered=False)
        self.disk.crash(power_lost=True)
        self.membership = None
        if wipe:
            self.disk.files.wipe()


class World:
    def __init__(self, seed: int = 1) -> None:
        self.seed, self.random = seed, Random(seed)
        self.scheduler = Scheduler()
        conditions = NetworkConditions(2 * MILLISECOND, 0.2, 0.0)
        self.network = Network(self.scheduler, RandomStream(seed, "network"), conditions, Trace(False))
        self.servers: list[Server] = []
        self.clusters: dict[str, Voters] = {}
        """The founders of each cluster that a server has ever been in."""

    def add(self, expect: int, *joins: int, datacenter: str = "dc1") -> Server:
        """Add a server that starts within 50 ms. ``joins`` are the numbers of servers, from 1."""
        server = Server(self, len(self.servers) + 1, expect, joins, datacenter)
        self.servers.append(server)
        self.scheduler.after(self.random.randrange(50 * MILLISECOND), server.start)
        return server

    def run(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        end = self.scheduler.now + seconds * SECOND
        while self.scheduler.now < end and not until():
            assert self.scheduler.step()
        return until()

    def assert_one_cluster(self, seconds: float = 120) -> Voters:
        assert self.run(seconds, lambda: all(server.state.cluster for server in self.servers))
        (founders,) = self.clusters.values()
        return founders

    def crashed(self, machine: Machine) -> None:
        raise AssertionError("no machine crashes by itself")

    def failed(self, machine: Machine, error: Exception) -> None:
        raise error

    def stepped(self, machine: Machine) -> None:
        """Do nothing."""


TOPOLOGIES: dict[str, Callable[[int, int], Sequence[int]]] = {
    "star": lambda number, count: [1],
    "ring": lambda number, count: [number % count + 1],
    "all": lambda number, count: range(1, count + 1),
}


def race(seed: int, topology: str, count: int) -> None:
    """Start ``count`` servers that expect three, and crash some of them when their state changes."""
    world = World(seed)
    crashes = [True] * world.random.randrange(4)

    def watch(server: Server, seen: set[tuple[str, int]]) -> None:
        if (version := (server.state.id, server.state.version)) not in seen and server.state.version:
            seen.add(version)
            if crashes and world.random.random() < 0.5:
                victim = world.random.choice(world.servers)
                world.scheduler.after(world.random.randrange(12 * MILLISECOND), victim.crash)
                world.scheduler.after(world.random.choice([20, 300, 15_000]) * MILLISECOND, victim.start)
                crashes.pop()

    for number in range(1, count + 1):
        server = world.add(3, *TOPOLOGIES[topology](number, count))
        server.on_change = partial(watch, server, set())
    founders = world.assert_one_cluster()
    ids = {server.state.id for server in world.servers}
    assert len(founders) >= 3
    assert {voter.id for voter in founders} <= ids


CASES = [("star", 3), ("ring", 3), ("ring", 5), ("all", 4), ("star", 6)]


@pytest.mark.slow
@pytest.mark.parametrize(("topology", "count"), CASES)
def test_servers_that_start_together_form_one_cluster(topology: str, count: int) -> None:
    for seed in range(2):
        race(seed, topology, count)


@pytest.mark.soak
@pytest.mark.parametrize(("topology", "count"), CASES)
def test_servers_that_start_together_form_one_cluster_for_many_seeds(topology: str, count: int) -> None:
    for seed in range(2, 100):
        race(seed, topology, count)


def test_servers_without_bootstrap_expect_count_but_do_not_bootstrap() -> None:
    world = World()
    for _ in range(3):
        world.add(0, 1)
    assert not world.run(5, lambda: bool(world.clusters))
    world.add(4, 3)
    assert len(world.assert_one_cluster()) == 4


def test_different_values_of_bootstrap_expect_form_no_cluster(caplog: pytest.LogCaptureFixture) -> None:
    world = World()
    for expect in (3, 3, 5):
        world.add(expect, 1)
    assert not world.run(5, lambda: bool(world.clusters))
    assert "s1 has 3, s2 has 3, s3 has 5; expected the same bootstrap_expect" in caplog.text


def test_a_server_of_another_datacenter_neither_counts_nor_delays(caplog: pytest.LogCaptureFixture) -> None:
    world = World()
    world.add(2, 2)
    foreign = world.add(2, 1, datacenter="dc2")
    assert not world.run(5, lambda: bool(world.clusters))
    assert "it is in datacenter 'dc2', expected 'dc1'" in caplog.text
    world.add(2, 1)
    world.servers.remove(foreign)
    assert len(world.assert_one_cluster(10)) == 2
    assert not foreign.state.cluster


def test_emptied_servers_join_as_new_ones() -> None:
    world = World()
    servers = [world.add(3, 1) for _ in range(3)]
    founders = world.assert_one_cluster()
    for server in servers[:2]:
        server.crash(wipe=True)
        server.start()
    assert world.assert_one_cluster() == founders
    for server in servers[:2]:
        assert server.state.voter(server.state.id) is None
        assert server.state.store_id not in [voter.store_id for voter in founders]


def test_the_bootstrap_survives_a_coordinator_that_loses_its_disk() -> None:
    world = World()
    servers = [world.add(3, 1, 2) for _ in range(3)]
    assert world.run(10, lambda: sum(server.state.proposal is not None for server in servers) > 1)
    proposal = next(server.state.proposal for server in servers if server.state.proposal)
    coordinator = next(server for server in servers if server.state.id == proposal.founders[0].id)
    coordinator.crash(wipe=True)
    coordinator.start()
    assert {voter.id for voter in world.assert_one_cluster()} == {server.state.id for server in servers}


def test_a_server_learns_the_new_address_of_another() -> None:
    world = World()
    first, second = world.add(2), world.add(2, 1)
    world.assert_one_cluster()
    id_ = second.state.id
    second.crash()
    world.add(2).disk = second.disk
    assert world.run(10, lambda: [one.address for one in first.state.contacts if one.id == id_] == ["10.0.0.3:8300"])


@pytest.mark.parametrize("damage", ["file", "directory"])
def test_a_server_with_a_part_of_its_data_does_not_start(damage: str) -> None:
    world = World()
    server = world.add(1)
    world.assert_one_cluster()
    if damage == "file":
        server.disk.files.file(records.FILE).write(0, b"[")
    else:
        server.disk.files.discard(f"{server.state.id}/{records.STORE}")
    with pytest.raises(CorruptionError, match="joins the others as a new one"):
        records.load(server.disk, "server")


@pytest.mark.parametrize("address", ["a\0b:1", "a\nb:1", "\ufffd:1"])
def test_a_poll_from_an_invalid_address_adds_no_server(address: str) -> None:
    world = World()
    server = world.add(2)
    world.run(1)
    assert server.membership is not None
    discovery = server.membership.discovery
    request = Request("POST", "/status", [], {}, f"{address} dc1/1 x".encode(), ("10.0.1.1", 1))
    discovery.routes["/status"](request)
    assert not discovery.peers


@pytest.mark.parametrize(("name", "expected"), [("own", [b"hello"]), ("other", [])])
def test_a_connection_reaches_only_the_listener_that_it_names(name: str, expected: list[bytes]) -> None:
    world = World()
    machine = Server(world, 1, 0, (), "dc1").machine
    env = machine.start(Random(1))
    multiplexer = Multiplexer(env)
    channels = multiplexer.environment(lambda host, port: Route(f"10.0.0.1:{SERVER_PORT}", port, host))
    received: list[bytes] = []
    closed: list[str] = []

    class End(BaseHandler):
        def __init__(self, greeting: bytes = b"") -> None:
            self._greeting = greeting

        def connected(self, connection: Connection) -> None:
            if self._greeting:
                connection.write(self._greeting)
                connection.close()

        def received(self, data: bytes) -> None:
            received[:] = [b"".join([*received, data])]

        def closed(self, reason: str) -> None:
            closed.append(reason)

    env.listen("", SERVER_PORT, multiplexer.accept)
    channels.listen("own", Channel.PAXOS, End)
    machine.enter(env, channels.connect, name, Channel.PAXOS, End(b"hello"), 1 * SECOND)
    while world.scheduler.step():
        """Deliver everything."""
    assert received == expected
    assert closed


@pytest.mark.parametrize("expect", [1, 3])
def test_new_servers_join_the_cluster_at_any_address_of_a_name(expect: int) -> None:
    world = World()
    world.add(1)
    founders = world.assert_one_cluster()
    for _ in range(3):
        world.add(expect, ALL)
    assert world.assert_one_cluster() == founders
