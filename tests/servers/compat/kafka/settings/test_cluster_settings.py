"""The settings for listeners, sockets, replication and metadata take effect in real processes."""

import socket
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from tests.servers.compat.kafka.settings.topologies import separate_in_ci
from tests.servers.integration.kafka.raw_requests import (
    Topic,
    alter_config,
    configure,
    find_coordinator,
    heartbeat,
    is_served,
    now_ms,
    send_request,
)
from tests.support.kafka import OURS, Cluster, Node
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.raw_batches import framed, record
from tests.support.sockets import buffer_sizes, listeners

from quorate.servers.kafka.metadata.image import BROKER, GROUP
from quorate.servers.kafka.protocol import Api, ErrorCode, read_header
from quorate.servers.kafka.protocol.batches import Record, build
from quorate.servers.kafka.protocol.replica_fetch import read_request

pytestmark = separate_in_ci

UNREACHABLE = "localhost:1"
"""The advertised address of the client listeners. Replication works only if it uses another listener."""
SETTINGS = {
    "config.providers": "file",
    "config.providers.file.class": "org.apache.kafka.common.config.provider.FileConfigProvider",
    "controller.listener.names": "QUORUM",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,INSIDE:PLAINTEXT,LIMITED:PLAINTEXT,QUORUM:PLAINTEXT",
    "inter.broker.listener.name": "INSIDE",
    "listener.name.limited.max.connections": "1",
    "max.connections.per.ip": "1",
    "max.connections.per.ip.overrides": "localhost:1000",
    "auto.create.topics.enable": "false",
    "broker.session.timeout.ms": "120000",  # No broker is fenced if the machine stalls.
    "default.replication.factor": "2",
    "offsets.topic.replication.factor": "2",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.replication.factor": "2",
    "transaction.state.log.num.partitions": "1",
    "metadata.log.max.record.bytes.between.snapshots": "1000",
    "producer.id.expiration.ms": "1",
    "producer.id.expiration.check.interval.ms": "100",
    "replica.fetch.wait.max.ms": "321",
    "replica.fetch.min.bytes": "2",
    "replica.fetch.max.bytes": "2000000",
    "replica.fetch.response.max.bytes": "3000000",
    "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    "replica.socket.receive.buffer.bytes": "70000",
    "socket.listen.backlog.size": "77",
    "socket.receive.buffer.bytes": "80000",
    "socket.send.buffer.bytes": "90000",
    "log.initial.task.delay.ms": "0",
    "quorate.log.scrub.interval.ms": "200",
    "quorate.produce.validation": "headers",
}


class Pair(Cluster):
    """Two brokers. Broker 2 advertises ``trap`` to broker 1, so that a test sees the requests of a follower."""

    def __init__(self, folder: Path, controllers: int, trap: socket.socket) -> None:
        super().__init__(OURS, folder, 2, SETTINGS, controllers=controllers)
        self.trap = trap
        self.voters = self.controllers or self.nodes
        self.ports = {
            node: dict(zip(("INSIDE", "LIMITED", "metrics"), free_ports(3), strict=True)) for node in self.nodes
        }
        racks = folder / "racks.properties"
        racks.write_text("1=rack1\n2=rack2\n")
        for node in self.controllers:
            configure(node, {"listeners": f"QUORUM://{node.host}:{node.controller_port}"})
        for node, ports in self.ports.items():
            bound = {"PLAINTEXT": node.port, "INSIDE": ports["INSIDE"], "LIMITED": ports["LIMITED"]}
            if node in self.voters:
                bound["QUORUM"] = node.controller_port
            inside = trap.getsockname()[1] if node.number == 2 else ports["INSIDE"]
            own = {
                "listeners": ",".join(f"{name}://{node.host}:{port}" for name, port in bound.items()),
                "advertised.listeners": f"PLAINTEXT://{UNREACHABLE},INSIDE://{node.host}:{inside}",
                "broker.rack": f"${{file:{racks}:{node.number}}}",
                "quorate.metrics.address": f"{node.host}:{ports['metrics']}",
            }
            configure(node, own)


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory, controllers: int) -> Iterator[Pair]:
    with socket.create_server(("127.0.0.1", free_ports(1)[0])) as trap:
        trap.settimeout(TIMEOUT_S)
        cluster = Pair(tmp_path_factory.mktemp("pair"), controllers, trap)
        with cluster:
            yield cluster


@pytest.fixture
def node(pair: Pair) -> Node:
    return pair.node(1)


def test_no_setting_is_reported_as_ineffective(pair: Pair) -> None:
    for node in (*pair.controllers, *pair.nodes):
        assert not [line for line in node.log().splitlines() if node.config.name in line and "no effect" in line]


@pytest.mark.setting("node.id", "process.roles", "listeners", "advertised.listeners", "broker.rack", "config.providers")
@pytest.mark.setting("controller.listener.names", "controller.quorum.voters", "listener.security.protocol.map")
def test_nodes_have_their_roles_and_addresses(pair: Pair, node: Node) -> None:
    brokers = send_request(node, "Metadata", 9, topics=[])["brokers"]
    found = {row["node_id"]: (f"{row['host']}:{row['port']}", row["rack"]) for row in brokers}
    assert found == {1: (UNREACHABLE, "rack1"), 2: (UNREACHABLE, "rack2")}
    with Wire(node.host, pair.voters[0].controller_port) as wire:
        voters = wire.request("DescribeCluster", 1, endpoint_type=2)["brokers"]
    assert {row["broker_id"]: row["port"] for row in voters} == {
        each.number: each.controller_port for each in pair.voters
    }


@pytest.mark.setting("inter.broker.listener.name", "replica.selector.class")
def test_replication_uses_its_listener_and_consumers_read_from_their_rack(node: Node) -> None:
    topic = Topic(node, "near").create({"min.insync.replicas": 2}, replicas=[1, 2])
    wait_until(lambda: topic.produce() == 0, TIMEOUT_S, "both replicas have a record")
    wait_until(lambda: topic.fetch(rack_id="rack2")["preferred_read_replica"] == 2, TIMEOUT_S, "a redirect")


@pytest.mark.setting("replica.fetch.wait.max.ms", "replica.fetch.min.bytes", "replica.fetch.max.bytes")
@pytest.mark.setting("replica.fetch.response.max.bytes", "replica.socket.receive.buffer.bytes")
def test_follower_fetches_with_its_settings(pair: Pair) -> None:
    Topic(pair.node(2), "trapped").create(replicas=[2, 1])

    def is_configured() -> bool:
        """Examine the next connection. The follower may have given an earlier one up."""
        with suppress(ConnectionError), pair.trap.accept()[0] as connection, connection.makefile("rb") as stream:
            frame = stream.read(int.from_bytes(stream.read(4)))
            if not frame.startswith(Api.FETCH.to_bytes(2)):
                return False
            request = read_request(frame, read_header(frame)[1])
            assert (request.max_wait_ms, request.min_bytes, request.max_bytes) == (321, 2, 3_000_000)
            assert {row[-1] for _, rows in request.topics for row in rows} == {2_000_000}
            return 70_000 in dict(buffer_sizes(f"dport = :{pair.trap.getsockname()[1]}"))
        return False

    wait_until(is_configured, TIMEOUT_S, "the follower's socket has its buffer size")


@pytest.mark.setting("socket.listen.backlog.size", "socket.receive.buffer.bytes", "socket.send.buffer.bytes")
def test_sockets_have_their_sizes(pair: Pair, node: Node) -> None:
    for port in (node.port, pair.voters[0].controller_port):
        with socket.create_connection((node.host, port), TIMEOUT_S) as connection:
            assert is_served(connection)
            assert buffer_sizes(f"sport = :{port}") == {(80_000, 90_000)}
        assert listeners(port) == {node.host: 77}


@pytest.mark.setting("max.connections.per.ip", "max.connections.per.ip.overrides")
def test_connection_limits_by_host_name_and_by_listener(pair: Pair, node: Node) -> None:
    with ExitStack() as stack:

        def two(port: int, source: str) -> list[bool]:
            address = (node.host, port)
            return [
                is_served(stack.enter_context(socket.create_connection(address, TIMEOUT_S, (source, 0))))
                for _ in range(2)
            ]

        assert two(node.port, "127.0.0.1") == [True, True]
        assert two(node.port, "127.0.0.2") == [True, False]
        assert two(pair.ports[node]["LIMITED"], "127.0.0.1") == [True, False]


@pytest.mark.setting("auto.create.topics.enable")
def test_unknown_topic_is_not_created(node: Node) -> None:
    assert not Topic(node, "unknown").partitions()
    Topic(node, "unknown").create()


@pytest.mark.setting("default.replication.factor", "offsets.topic.replication.factor")
@pytest.mark.setting("transaction.state.log.replication.factor")
def test_topics_get_their_replication_factors(node: Node) -> None:
    topics = [{"name": "default", "num_partitions": 1, "replication_factor": -1}]
    assert (
        send_request(node, "CreateTopics", 5, topics=topics, timeout_ms=60_000)["topics"][0]["replication_factor"] == 2
    )
    for key_type, name in enumerate(("__consumer_offsets", "__transaction_state")):
        find_coordinator(node, "key", key_type)
        assert [len(partition["replica_nodes"]) for partition in Topic(node, name).partitions()] == [2]


@pytest.mark.setting("producer.id.expiration.ms", "producer.id.expiration.check.interval.ms")
def test_idle_producer_expires(node: Node) -> None:
    topic = Topic(node, "expiring").create()
    batch = build([Record(b"k", b"v", now_ms())], producer_id=7, producer_epoch=0, base_sequence=0)
    assert topic.send(batch)["error_code"] == 0
    wait_until(lambda: not topic.producers(), TIMEOUT_S, "the producer expires")


@pytest.mark.setting("metadata.log.dir", "metadata.log.max.record.bytes.between.snapshots")
def test_controllers_write_snapshots_to_their_directory(pair: Pair, node: Node) -> None:
    assert alter_config(node, GROUP, "large", {"errors.deadletterqueue.topic.name": "x" * 30_000}) == 0
    for voter in pair.voters:
        wait_until(lambda: any(voter.folder.glob("metadata/**/snapshot-*")), TIMEOUT_S, "a snapshot")  # noqa: B023


@pytest.mark.setting("quorate.metrics.address", "quorate.log.scrub.interval.ms")
def test_metrics_show_repeated_scrubber_passes(pair: Pair, node: Node) -> None:
    def passes() -> float:
        with urllib.request.urlopen(
            f"http://{node.host}:{pair.ports[node]['metrics']}/metrics", timeout=TIMEOUT_S
        ) as response:
            lines = response.read().decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith("quorate_kafka_scrubber_passes_total"))

    wait_until(lambda: passes() >= 3, TIMEOUT_S, "a third pass")


@pytest.mark.setting("quorate.produce.validation")
def test_records_are_not_validated(node: Node) -> None:
    assert Topic(node, "trusted").create().send(bytes(framed(record(0), 2, now_ms())))["error_code"] == 0


def test_dynamic_setting_without_effect_is_logged_or_refused(pair: Pair, node: Node) -> None:
    assert alter_config(node, BROKER, "", {"num.io.threads": 9}) == 0
    wait_until(lambda: all("num.io.threads has no effect" in each.log() for each in pair.nodes), TIMEOUT_S, "warnings")
    for name in ("listeners", "listener.name.inside.ssl.keystore.location", "sasl.enabled.mechanisms"):
        assert alter_config(node, BROKER, "1", {name: "PLAINTEXT://:1"}) == ErrorCode.INVALID_REQUEST


@pytest.mark.setting("security.inter.broker.protocol", "group.coordinator.rebalance.protocols")
@pytest.mark.setting("internal.metadata.log.segment.bytes")
def test_cluster_with_other_protocols_and_small_metadata_segments(tmp_path: Path, controllers: int) -> None:
    settings = {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "security.inter.broker.protocol": "SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
            'org.apache.kafka.common.security.plain.PlainLoginModule required username="a" password="b" user_a="b";'
        ),
        "broker.session.timeout.ms": "120000",
        "group.coordinator.rebalance.protocols": "classic",
        "offsets.topic.num.partitions": "1",
        "internal.metadata.log.segment.bytes": "4096",
    }
    cluster = Cluster(OURS, tmp_path, 2, settings, controllers=controllers)
    for node, port in zip(cluster.nodes, free_ports(2), strict=True):
        bound = f"PLAINTEXT://{node.address},SASL_PLAINTEXT://{node.host}:{port}"
        quorum = "" if controllers else f",CONTROLLER://{node.host}:{node.controller_port}"
        configure(node, {"listeners": bound + quorum, "advertised.listeners": bound.replace(node.address, UNREACHABLE)})
    with cluster:
        node = cluster.node(1)
        topic = Topic(node, "replicated").create({"min.insync.replicas": 2}, replicas=[1, 2])
        wait_until(lambda: topic.produce() == 0, TIMEOUT_S, "both replicas have a record")

        assert heartbeat(node, "group", "member")["error_code"] == ErrorCode.UNSUPPORTED_VERSION

        voter = (cluster.controllers or cluster.nodes)[0]
        before = set(voter.folder.glob("metadata/**/journal/*"))
        for letter in "abc":
            assert alter_config(node, GROUP, "large", {"errors.deadletterqueue.topic.name": letter * 5000}) == 0
        wait_until(lambda: bool(set(voter.folder.glob("metadata/**/journal/*")) - before), TIMEOUT_S, "a new segment")
