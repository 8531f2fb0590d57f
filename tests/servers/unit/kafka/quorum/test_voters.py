"""Tests for adding, removing and moving controllers while the cluster runs, in virtual time."""

from collections.abc import Iterable, Sequence

import pytest
from tests.servers.unit.kafka.client_requests import create
from tests.support.kafka_nodes import CLUSTER_ID, CONTROLLER_PORT, PORT, Client, Nodes

from quorate.servers.kafka.config.listeners import BOOTSTRAP_SERVERS, VOTERS
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.controller.metadata_fetch import TOPIC
from quorate.servers.kafka.metadata.checkpoint import Voter
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.quorum.host import AUTO_JOIN
from quorate.servers.kafka.quorum.voter_changes import agreed_list
from quorate.servers.kafka.storage_format import FormatPlan

THREE, FIVE = (1, 2, 3), (1, 2, 3, 4, 5)
BROKER = 9
"""The node that is only a broker."""
COPY = 10
"""The machine ``COPY + N`` runs a copy of node N."""


def directory(node: int) -> bytes:
    return bytes([node]) * 16


class Edited(Nodes):
    """A cluster in which each node has its own file. It begins with ``founders`` and the topic ``kept``."""

    def __init__(self, founders: Sequence[int], *, dynamic: bool = False, snapshots: bool = False) -> None:
        self._configs: dict[int, ServerConfig] = {}
        super().__init__(COPY + 3, offsets_topic_replication_factor=1)
        self.dynamic = dynamic
        self.ports = dict.fromkeys(self.machines, CONTROLLER_PORT)
        if snapshots:
            self.values["metadata.log.max.record.bytes.between.snapshots"] = 1
        initial = {node: Voter(self.address(node), CONTROLLER_PORT, directory(node)) for node in founders if dynamic}
        for node in founders:
            self.edit(node, founders)
            self.format(node, FormatPlan(CLUSTER_ID, voters=initial))
            self.start(node)
        self.serve()
        create(Client(self, founders[0]), "kept", replication_factor=1)
        self.advance(0.5)

    def config(self, node: int) -> ServerConfig:
        return self._configs[node]

    def start(self, node: int) -> None:
        if node in self._configs:
            super().start(node)

    def edit(self, node: int, listed: Iterable[int], *, auto_join: bool = False) -> None:
        host = self.address(node)
        sign = -1 if self.dynamic else 1
        voters = {sign * (each % COPY): (self.address(each), self.ports[each]) for each in listed}
        self._configs[node] = ServerConfig(
            node % COPY,
            listeners=[Listener("PLAINTEXT", host, PORT, advertised=(host, PORT))],
            controller_listeners=[Listener("CONTROLLER", host, self.ports[node])] if node != BROKER else (),
            voters=voters,
            log_dirs=["data"],
            values={**self.values, BOOTSTRAP_SERVERS if self.dynamic else VOTERS: [*voters], AUTO_JOIN: auto_join},
            file=f"{node}.properties",
        )

    def run(self, nodes: Iterable[int], listed: Sequence[int], *, auto_join: bool = False) -> None:
        """Start or restart these nodes together with this list, and let the cluster react."""
        for node in nodes:
            if node in self.nodes:
                self.kill(node)
            self.edit(node, listed, auto_join=auto_join)
            self.start(node)
        self.advance(3)

    def voters(self, node: int = 1) -> tuple[int, ...]:
        return tuple(row["replica_id"] for row in self.describe(node)["current_voters"])

    def describe(self, node: int = 1) -> Message:
        topics = [{"topic_name": TOPIC, "partitions": [{"partition_index": 0}]}]
        found: Message = Client(self, node).request(Api.DESCRIBE_QUORUM, 2, topics=topics)["topics"][0]["partitions"][0]
        return found

    def pending(self, node: int) -> str:
        return " ".join(self.nodes[node].metadata.health().cluster_problems)

    def assert_settles(self, voters: tuple[int, ...]) -> None:
        """Assert that all running nodes serve the old topic and a new one, with these voters and no pending change."""
        self.until(lambda: not any(node.problem or self.pending(number) for number, node in self.nodes.items()))
        through, name = next(iter(self.nodes)), f"new{self.scheduler.now}"
        create(Client(self, through), name, replication_factor=1)
        self.until(lambda: all({"kept", name} <= node.metadata.image.topics.keys() for node in self.nodes.values()))
        assert (self.voters(through), self.stopped) == (voters, {})

    def add(self, node: int, id_: bytes) -> int:
        listeners = [{"name": "CONTROLLER", "host": self.address(node), "port": self.ports[node]}]
        fields = {"voter_id": node, "voter_directory_id": id_, "listeners": listeners, "timeout_ms": 5000}
        return int(Client(self, 1).request(Api.ADD_RAFT_VOTER, 0, cluster_id=CLUSTER_ID, **fields)["error_code"])

    def remove(self, node: int, id_: bytes) -> int:
        fields = {"cluster_id": CLUSTER_ID, "voter_id": node, "voter_directory_id": id_}
        return int(Client(self, 1).request(Api.REMOVE_RAFT_VOTER, 0, **fields)["error_code"])


# ---- static quorums


@pytest.mark.parametrize(
    ("lists", "agreed"),
    [
        ({1: FIVE, 2: FIVE, 3: THREE, 4: FIVE, 5: FIVE}, None),
        ({1: FIVE, 2: FIVE, 4: FIVE}, FIVE),
        ({1: FIVE, 4: FIVE, 5: FIVE}, None),
        ({1: (1, 2), 2: (1, 2), 3: THREE}, (1, 2)),
        ({1: (1,), 2: THREE, 3: THREE}, None),
        ({1: (1, 2), 2: (), 3: ()}, None),
    ],
    ids=["rolling", "one-down", "minority", "dropped", "most-dropped", "dynamic"],
)
def test_list_needs_the_voters_that_it_keeps(lists: dict[int, tuple[int, ...]], agreed: tuple[int, ...] | None) -> None:
    found = agreed_list(THREE, {node: frozenset(listed) for node, listed in lists.items()})
    assert found == (agreed and frozenset(agreed))


@pytest.mark.slow
@pytest.mark.parametrize("snapshots", [False, True], ids=["young", "snapshots"])
@pytest.mark.parametrize("order", [[(2, 3), (1,)], [(1,), (2,), (3,)], [(3, 2, 1)]], ids=["new", "old", "all"])
def test_one_voter_grows_to_three(order: list[tuple[int, ...]], snapshots: bool) -> None:
    nodes = Edited([1], snapshots=snapshots)
    for step in order:
        nodes.run(step, THREE)
        if step == (2, 3):
            assert {2, 3} <= nodes.ready
            assert "Give the controllers 1 the same list" in nodes.pending(2)
            nodes.kill(1)
            nodes.advance(10)
            assert nodes.nodes[2].problem
    nodes.assert_settles(THREE)
    nodes.kill(1)
    nodes.assert_settles(THREE)


@pytest.mark.slow
def test_rolling_restarts_grow_and_shrink_without_flapping(caplog: pytest.LogCaptureFixture) -> None:
    nodes = Edited(THREE, snapshots=True)
    caplog.set_level("INFO", "quorate.servers.kafka.quorum.voter_changes")
    for node in (4, 5, 1, 2):
        nodes.run([node], FIVE)
        assert nodes.voters() == THREE
        assert "but the voters are still 1, 2, 3" in caplog.text
    nodes.run([3], FIVE)
    nodes.assert_settles(FIVE)
    for node in (3, 4, 5):
        nodes.run([node], (3, 4, 5))
    nodes.kill(1)
    nodes.kill(2)
    nodes.assert_settles((3, 4, 5))
    assert caplog.text.count(" the voters are 3, 4, 5") == 1
    assert sum(message.startswith("the voters are") for message in caplog.messages) <= 5  # One is a hand-over.


@pytest.mark.slow
def test_dead_voter_is_swapped() -> None:
    nodes = Edited(THREE)
    nodes.kill(3)
    for node in (4, 1, 2):
        nodes.run([node], (1, 2, 4))
    nodes.assert_settles((1, 2, 4))


def test_two_halves_with_their_own_lists_change_nothing() -> None:
    left, right = frozenset((1, 2)), frozenset((3, 4))
    assert agreed_list(left | right, {1: left, 2: left, 3: right, 4: right}) is None


def test_old_file_of_one_node_does_not_drop_the_other_voters() -> None:
    nodes = Edited(THREE)
    nodes.run([1], [1])
    assert nodes.voters() == THREE
    assert "drops most of them" in nodes.pending(1)
    nodes.kill(1)
    nodes.assert_settles(THREE)


def test_shrinking_to_one_needs_the_others_or_force() -> None:
    nodes = Edited((1, 2))
    nodes.kill(2)
    nodes.run([1], [1])
    assert 1 not in nodes.ready
    assert "`quorate member force 1.properties`" in nodes.pending(1)
    nodes.run([2], (1, 2))
    nodes.kill(2)
    nodes.assert_settles((1,))


def test_static_quorum_is_changed_only_by_files() -> None:
    nodes = Edited(THREE)
    assert {row["replica_directory_id"] for row in nodes.describe()["current_voters"]} == {bytes(16)}
    assert nodes.add(4, directory(4)) == nodes.remove(3, bytes(16)) == ErrorCode.UNSUPPORTED_VERSION


@pytest.mark.slow
def test_quorum_becomes_dynamic_and_static_again() -> None:
    nodes = Edited(THREE)
    nodes.dynamic = True
    for node in (4, 1, 2):
        nodes.run([node], THREE, auto_join=True)
        assert "the quorum is still static" in nodes.pending(node)
    assert nodes.voters() == THREE
    nodes.run([3], THREE)
    nodes.assert_settles((1, 2, 3, 4))
    nodes.dynamic = False
    for node in THREE:
        nodes.run([node], THREE)
    nodes.kill(4)
    nodes.assert_settles(THREE)


# ---- dynamic quorums


@pytest.mark.slow
def test_observer_serves_and_is_added_and_removed() -> None:
    nodes = Edited(THREE, dynamic=True)
    assert [row["replica_directory_id"] for row in nodes.describe()["current_voters"]] == [*map(directory, THREE)]
    nodes.run([4], [2])
    assert 4 in nodes.ready
    assert "only an observer" in nodes.pending(4)
    [observer] = nodes.describe()["observers"]
    assert nodes.add(4, observer["replica_directory_id"]) == ErrorCode.NONE
    assert nodes.add(4, observer["replica_directory_id"]) == ErrorCode.DUPLICATE_VOTER
    nodes.assert_settles((1, 2, 3, 4))
    leader = nodes.nodes[1].metadata.leader
    assert nodes.remove(leader, bytes(16)) == nodes.remove(8, directory(8)) == ErrorCode.VOTER_NOT_FOUND
    assert nodes.remove(leader, directory(leader)) == ErrorCode.NONE
    assert leader not in nodes.voters(leader)
    for _ in range(100):
        nodes.advance(0.01)
        assert not nodes.nodes[leader].metadata.problem


@pytest.mark.slow
def test_controllers_auto_join_a_standalone_one() -> None:
    nodes = Edited([1], dynamic=True, snapshots=True)
    nodes.run([2, 3], [1], auto_join=True)
    nodes.assert_settles(THREE)
    nodes.kill(1)
    nodes.run([2], [1])
    nodes.assert_settles(THREE)


def test_controller_without_initial_voters_founds_nothing() -> None:
    nodes = Edited([1], dynamic=True)
    nodes.kill(1)
    nodes.run([2, 3], [2, 3], auto_join=True)
    nodes.advance(10)
    assert not nodes.ready


@pytest.mark.slow
@pytest.mark.parametrize("dynamic", [False, True], ids=["static", "dynamic"])
def test_replaced_disks_are_admitted(dynamic: bool) -> None:
    nodes = Edited(THREE, dynamic=dynamic, snapshots=True)
    for node in THREE:
        nodes.kill(node)
        nodes.mount(node, {})
        nodes.run([node], THREE)
        nodes.assert_settles(THREE)
    assert directory(1) not in {row["replica_directory_id"] for row in nodes.describe()["current_voters"]}


@pytest.mark.parametrize("dynamic", [False, True], ids=["static", "dynamic"])
def test_only_a_static_quorum_recovers_from_the_loss_of_most_disks(dynamic: bool) -> None:
    nodes = Edited(THREE, dynamic=dynamic)
    for node in (2, 3):
        nodes.kill(node)
        nodes.mount(node, {})
    nodes.run([2, 3], THREE)
    if dynamic:
        nodes.advance(10)
        assert nodes.ready <= {1}
        assert "`quorate member force 1.properties`" in nodes.nodes[1].problem
    else:
        nodes.assert_settles(THREE)


# ---- addresses


@pytest.mark.slow
@pytest.mark.parametrize("dynamic", [False, True], ids=["static", "dynamic"])
@pytest.mark.parametrize("steps", [[(1,), (2,), (3,)], [THREE]], ids=["rolling", "together"])
def test_controllers_move_and_the_broker_follows(steps: list[tuple[int, ...]], dynamic: bool) -> None:
    nodes = Edited(THREE, dynamic=dynamic)
    nodes.run([BROKER], THREE)
    for step in steps:
        nodes.ports |= dict.fromkeys(step, CONTROLLER_PORT + 1)
        # A broker cannot follow if no address that it knows is left.
        nodes.run([*step, BROKER] if step == THREE else step, THREE)
        nodes.assert_settles(THREE)
    for node in THREE:
        nodes.run([node], THREE)
        nodes.assert_settles(THREE)


@pytest.mark.parametrize("dynamic", [False, True], ids=["static", "dynamic"])
@pytest.mark.parametrize("copied", [(1,), (1, 2)], ids=["one", "two"])
def test_copy_does_not_mix_with_the_original(copied: tuple[int, ...], dynamic: bool) -> None:
    nodes = Edited(THREE, dynamic=dynamic)
    for node in THREE:
        nodes.kill(node)
        nodes.mount(COPY + node, nodes.copy_volume(node))
    # The original's first node stays down, so the others would take its copy for it.
    nodes.run([2, 3], THREE)
    copies = [COPY + node for node in copied]
    nodes.run(copies, copies)
    nodes.advance(5)
    create(Client(nodes, 2), "original", replication_factor=1)
    if len(copies) > 1:
        nodes.until(lambda: not nodes.nodes[COPY + 1].quorum_problem)
        create(Client(nodes, COPY + 1), "copy", replication_factor=1)
    nodes.advance(3)
    assert not nodes.stopped
    for node, running in nodes.nodes.items():
        assert ("original" if node > COPY else "copy") not in running.metadata.image.topics
