"""Tests for adding and removing controllers while the cluster runs."""

from tests.support.kafka_nodes import CONTROLLER_PORT, PORT, Client, Nodes

from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.disk import Write
from quorate.consensus.paxos.host import JOINING
from quorate.kafka.config.server import Listener, ServerConfig
from quorate.kafka.controller.metadata_fetch import TOPIC
from quorate.kafka.log.meta_properties import MetaProperties, pack_meta_properties
from quorate.kafka.protocol import Api, ErrorCode, Message, pack
from quorate.kafka.protocol.batches import CONTROL, Record, build
from quorate.kafka.quorum import kraft_import, member

CLUSTER = "4L6g3nShT-eMCtK--X86sw"


class GrowingCluster(Nodes):
    """A cluster with the initial voters 1 to 3. The other nodes join automatically."""

    def __init__(self) -> None:
        super().__init__(5, offsets_topic_replication_factor=3)

    def config(self, node: int) -> ServerConfig:
        host = self.address(node)
        voters = {number: (self.address(number), CONTROLLER_PORT) for number in (1, 2, 3)}
        joins = node > 3 or node in self.joining
        return ServerConfig(
            node,
            listeners=[Listener("PLAINTEXT", host, PORT, advertised=(host, PORT))],
            controller_listeners=[Listener("CONTROLLER", host, CONTROLLER_PORT)],
            voters={-number: address for number, address in voters.items()} if joins else voters,
            log_dirs=["data"],
            values={**self.values, "controller.quorum.auto.join.enable": joins},
        )

    joining: frozenset[int] = frozenset()

    def start(self, node: int) -> None:
        if (node, "data") not in self._files:
            files = self._files[node, "data"] = VirtualFiles(RandomStream(self.seed, f"files {node} data"), "data")
            identity = MetaProperties(node, CLUSTER, bytes([node]) * 16)
            files.execute(Write("meta.properties", 0, [pack_meta_properties(identity, 0)]))
        if node <= 3 or len(self.nodes) >= 2:
            super().start(node)


def voters(nodes: Nodes, node: int) -> dict[int, Message]:
    client = Client(nodes, node)
    topics = [{"topic_name": TOPIC, "partitions": [{"partition_index": 0}]}]
    response = client.request(Api.DESCRIBE_QUORUM, 2, topics=topics)
    return {row["replica_id"]: row for row in response["topics"][0]["partitions"][0]["current_voters"]}


def remove(nodes: Nodes, through: int, node: int, directory: bytes = bytes(16)) -> Message:
    client = Client(nodes, through)
    return client.request(Api.REMOVE_RAFT_VOTER, 0, cluster_id=CLUSTER, voter_id=node, voter_directory_id=directory)


def test_new_controller_joins_the_quorum() -> None:
    nodes = GrowingCluster()
    nodes.serve()
    assert set(voters(nodes, 1)) == {1, 2, 3, 4, 5}
    assert voters(nodes, 4)[4]["replica_directory_id"] == bytes([4]) * 16
    # Node 4 is still a voter after a restart, and the quorum survives the loss of two initial voters.
    nodes.kill(4)
    nodes.start(4)
    nodes.serve()
    nodes.kill(1)
    nodes.kill(2)
    nodes.advance(2)
    assert nodes.nodes[5].metadata.leader in (3, 4, 5)


def test_controller_is_removed_from_the_quorum() -> None:
    nodes = GrowingCluster()
    nodes.serve()
    assert remove(nodes, 1, 9)["error_code"] == ErrorCode.VOTER_NOT_FOUND
    assert remove(nodes, 1, 4)["error_code"] == ErrorCode.VOTER_NOT_FOUND
    # The broker on that node would no longer receive metadata.
    other = next(node for node in (1, 2, 3) if node != nodes.nodes[1].metadata.leader)
    assert remove(nodes, 1, other)["error_code"] == ErrorCode.INVALID_REQUEST
    nodes.kill(4)
    nodes.advance(1)
    assert remove(nodes, 1, 4, bytes([4]) * 16)["error_code"] == 0
    assert set(voters(nodes, 1)) == {1, 2, 3, 5}
    # Its configuration still enables auto-join.
    nodes.start(4)
    nodes.advance(5)
    assert set(voters(nodes, 1)) == {1, 2, 3, 4, 5}


def test_controller_with_a_lost_disk_replaces_its_old_voter() -> None:
    nodes = GrowingCluster()
    nodes.serve()
    nodes.kill(2)
    nodes.advance(1)
    for key in [key for key in nodes._files if key[0] == 2]:
        del nodes._files[key]
    nodes.joining = frozenset((2,))
    nodes.start(2)
    nodes.serve()
    assert set(voters(nodes, 2)) == {1, 2, 3, 4, 5}
    assert voters(nodes, 1)[2]["replica_directory_id"] == bytes([2]) * 16


class DedicatedControllers(GrowingCluster):
    """A cluster in which nodes 1 to 4 are dedicated controllers and node 5 is a broker."""

    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        if node == 5:
            return ServerConfig(
                node, listeners=config.listeners, voters=config.voters, log_dirs=["data"], values=self.values
            )
        return ServerConfig(
            node,
            controller_listeners=config.controller_listeners,
            voters=config.voters,
            log_dirs=["data"],
            values=config.values,
        )


def test_active_controller_can_be_removed() -> None:
    nodes = DedicatedControllers()
    nodes.serve()
    nodes.advance(1)  # Node 4 joins.
    leader = nodes.nodes[5].metadata.leader
    directory = voters(nodes, 5)[leader]["replica_directory_id"]
    assert remove(nodes, 5, leader, directory)["error_code"] == 0
    assert set(voters(nodes, 5)) == {1, 2, 3, 4} - {leader}
    nodes.kill(leader)
    nodes.until(lambda: nodes.nodes[5].metadata.leader not in (-1, leader))


class MovingCluster(GrowingCluster):
    """Nodes 1 to 3 are a static quorum on ``port``, and take frequent snapshots. The others start only on ``grow``."""

    port = CONTROLLER_PORT
    grow = False

    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        host = self.address(node)
        config.voters = {number: (address, self.port) for number, (address, _) in config.voters.items()}
        values = {**config.values, "metadata.log.max.record.bytes.between.snapshots": 1}
        if node <= 3:
            values["controller.quorum.voters"] = [f"{n}@{at}:{port}" for n, (at, port) in config.voters.items()]
        return ServerConfig(
            node,
            listeners=config.listeners,
            controller_listeners=[Listener("CONTROLLER", host, self.port)],
            voters=config.voters,
            log_dirs=["data"],
            values=values,
        )

    def start(self, node: int) -> None:
        if node <= 3 or self.grow:
            super().start(node)


def test_controller_joins_after_the_ports_have_changed() -> None:
    nodes = MovingCluster()
    nodes.serve()
    nodes.advance(5)
    for node in (1, 2, 3):
        nodes.kill(node)
    nodes.port += 1
    nodes.grow = True
    for node in (1, 2, 3, 4, 5):
        nodes.start(node)
    nodes.serve()
    # A new member has only the stored addresses.
    nodes.kill(4)
    nodes.start(4)
    nodes.serve()
    assert set(voters(nodes, 4)) == {1, 2, 3, 4, 5}


def test_rejoined_standalone_controller_does_not_begin_another_cluster() -> None:
    """``kafka-storage format --standalone`` has named controller 1 as the only voter."""
    nodes = GrowingCluster()
    nodes.serve()
    nodes.kill(1)
    nodes.joining = frozenset({1})
    endpoint = {"name": "CONTROLLER", "host": nodes.address(1), "port": CONTROLLER_PORT}
    voter = {"voter_id": 1, "voter_directory_id": bytes([1]) * 16, "endpoints": [endpoint]}
    record = Record(bytes([0, 0, 0, 6]), pack("VotersRecord", 0, {"voters": [voter]})[2:])
    checkpoint = Write(f"{0:020}-{0:010}.checkpoint", 0, [bytes(build([record], attributes=CONTROL))])
    nodes.files(1, f"data/{kraft_import.FOLDER}").execute(checkpoint)
    nodes.mount(1, {}, f"data/{member.FOLDER}")
    nodes.files(1, f"data/{member.FOLDER}").execute(Write(JOINING, 0, [b""]))
    for _ in range(2):
        nodes.start(1)
        nodes.advance(3)
        assert not nodes.stopped
        assert nodes.nodes[1].metadata.image.offset == nodes.nodes[2].metadata.image.offset
        nodes.kill(1)
