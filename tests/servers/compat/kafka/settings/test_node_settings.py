"""Settings of brokers and controllers have the same effect as in Apache Kafka, also when they change at run time.

The broker and the controller have different values, which shows whose value counts.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest
from tests.servers.integration.kafka.raw_requests import (
    Topic,
    alter_config,
    configure,
    heartbeat,
    init_producer,
    is_served,
    join,
    now_ms,
    send_request,
    when_loaded,
)
from tests.support.kafka import APACHE, OURS, Cluster, Node, why_no_apache
from tests.support.kafka_wire import Fields
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.servers.kafka.metadata.image import BROKER, GROUP
from quorate.servers.kafka.protocol import ErrorCode
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL, Record, build

pytestmark = pytest.mark.parametrize(
    ("kind", "controllers"),
    [
        (OURS, 0),
        (OURS, 1),
        pytest.param(
            APACHE, 1, marks=[pytest.mark.soak, pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())]
        ),
    ],
    scope="module",
)

NO_TIMEOUT = (1 << 31) - 1
CONTROLLER_SETTINGS = {
    "num.partitions": 2,
    "default.replication.factor": 2,
    "group.consumer.min.heartbeat.interval.ms": 1000,
    "group.consumer.max.heartbeat.interval.ms": 40_000,
    "group.consumer.min.session.timeout.ms": 30_000,
    "group.consumer.max.session.timeout.ms": 90_000,
    "group.consumer.min.assignment.interval.ms": 500,
    "group.consumer.max.assignment.interval.ms": 20_000,
}
BROKER_SETTINGS = {
    "num.partitions": 3,
    "default.replication.factor": 1,
    "group.consumer.assignors": "org.apache.kafka.coordinator.group.assignor.RangeAssignor",
    "group.min.session.timeout.ms": 20_000,
    "max.connections.per.ip.overrides": "127.0.0.2:1",
    "max.request.partition.size.limit": 2,
    "offsets.topic.num.partitions": 2,
    "producer.id.expiration.check.interval.ms": 100,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 100,
    "transaction.max.timeout.ms": NO_TIMEOUT,
    "transaction.state.log.min.isr": 1,
    "transaction.state.log.num.partitions": 1,
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, kind: str, controllers: int) -> Iterator[Node]:
    cluster = Cluster(kind, tmp_path_factory.mktemp(kind), controllers=controllers)
    configure((cluster.controllers or cluster.nodes)[0], CONTROLLER_SETTINGS)
    configure(cluster.nodes[0], BROKER_SETTINGS)
    with cluster:
        yield cluster.nodes[0]


@contextmanager
def changed(node: Node, name: str, value: object, resource: str = "") -> Iterator[None]:
    """Change a setting at run time for one broker, or for all if ``resource`` is empty."""
    assert alter_config(node, BROKER, resource, {name: value}) == 0
    try:
        yield
    finally:
        assert alter_config(node, BROKER, resource, {name: None}) == 0


def create(node: Node, name: str, partitions: int, replicas: int) -> Fields:
    topics = [{"name": name, "num_partitions": partitions, "replication_factor": replicas}]
    result: Fields = send_request(node, "CreateTopics", 5, topics=topics, timeout_ms=60_000)["topics"][0]
    return result


@pytest.mark.setting("num.partitions")
def test_create_topics_uses_the_controllers_defaults(node: Node, controllers: int) -> None:
    assert create(node, "explicit", -1, 1)["num_partitions"] == (2 if controllers else 3)
    too_many = ErrorCode.INVALID_REPLICATION_FACTOR
    assert create(node, "replicated", 1, -1)["error_code"] == (too_many if controllers else 0)


@pytest.mark.setting("num.partitions")
def test_automatic_creation_uses_the_brokers_defaults(node: Node) -> None:
    topic = Topic(node, "automatic")
    wait_until(lambda: bool(topic.partitions()), TIMEOUT_S, "the topic exists")
    assert [partition["replica_nodes"] for partition in topic.partitions()] == [[1]] * 3


@pytest.mark.setting("max.request.partition.size.limit")
def test_partitions_are_described_in_pages(node: Node) -> None:
    assert create(node, "paged", 3, 1)["error_code"] == 0
    wait_until(lambda: bool(Topic(node, "paged").partitions()), TIMEOUT_S, "the broker knows the topic")
    page = send_request(node, "DescribeTopicPartitions", 0, topics=[{"name": "paged"}], response_partition_limit=100)
    assert len(page["topics"][0]["partitions"]) == 2


@pytest.mark.setting("group.min.session.timeout.ms", "offsets.topic.num.partitions")
def test_classic_session_timeout_has_a_minimum(node: Node) -> None:
    assert [join(node, "classic", ms) for ms in (19_999, 20_000)] == [ErrorCode.INVALID_SESSION_TIMEOUT, 0]
    assert len(Topic(node, "__consumer_offsets").partitions()) == 2


@pytest.mark.setting("group.consumer.assignors")
def test_only_the_listed_assignors_can_be_chosen(node: Node) -> None:
    codes = [heartbeat(node, "assigned", name, server_assignor=name)["error_code"] for name in ("uniform", "range")]
    assert codes == [ErrorCode.UNSUPPORTED_ASSIGNOR, 0]


@pytest.mark.parametrize(
    ("name", "valid", "invalid"),
    [
        pytest.param(name, valid, invalid, marks=pytest.mark.setting(f"group.consumer.{bound}.{name}"))
        for bound, name, valid, invalid in [
            ("min", "heartbeat.interval.ms", 1000, 999),
            ("max", "heartbeat.interval.ms", 40_000, 40_001),
            ("min", "session.timeout.ms", 30_000, 29_999),
            ("max", "session.timeout.ms", 90_000, 90_001),
            ("min", "assignment.interval.ms", 500, 499),
            ("max", "assignment.interval.ms", 20_000, 20_001),
        ]
    ],
)
def test_controller_limits_group_configs(node: Node, name: str, valid: int, invalid: int) -> None:
    codes = [alter_config(node, GROUP, f"limit-{valid}", {f"consumer.{name}": value}) for value in (valid, invalid)]
    assert codes == [0, ErrorCode.INVALID_CONFIG]


def test_group_heartbeat_must_be_shorter_than_its_session(node: Node) -> None:
    configs = {"consumer.heartbeat.interval.ms": 35_000, "consumer.session.timeout.ms": 35_000}
    assert alter_config(node, GROUP, "contradictory", configs) == ErrorCode.INVALID_CONFIG


@pytest.mark.setting("consumer.heartbeat.interval.ms")
def test_broker_caps_group_configs_to_its_own_limits(node: Node, controllers: int) -> None:
    assert alter_config(node, GROUP, "slow", {"consumer.heartbeat.interval.ms": 20_000}) == 0
    expected = 15_000 if controllers else 20_000
    wait_until(lambda: heartbeat(node, "slow", "member")["heartbeat_interval_ms"] == expected, TIMEOUT_S, "a change")


@pytest.mark.setting("producer.id.expiration.ms", "producer.id.expiration.check.interval.ms")
def test_producer_expiration_changes_at_run_time(node: Node) -> None:
    topic = Topic(node, "expiring").create()
    batch = build([Record(b"k", b"v", now_ms())], producer_id=7, producer_epoch=0, base_sequence=0)
    assert topic.send(batch)["error_code"] == 0
    with changed(node, "producer.id.expiration.ms", 1):
        wait_until(lambda: not topic.producers(), TIMEOUT_S, "the producer expires")


@pytest.mark.setting("transaction.partition.verification.enable")
def test_transaction_verification_changes_at_run_time(node: Node) -> None:
    topic = Topic(node, "unverified").create()
    producer = init_producer(node, "unannounced")
    identity = {"producer_id": producer["producer_id"], "producer_epoch": producer["producer_epoch"]}
    batch = build([Record(b"k", b"v", now_ms())], attributes=TRANSACTIONAL, base_sequence=0, **identity)

    def send() -> int:
        return int(topic.send(batch, transactional_id="unannounced")["error_code"])

    wait_until(lambda: send() == ErrorCode.INVALID_TXN_STATE, TIMEOUT_S, "the batch is refused")
    with changed(node, "transaction.partition.verification.enable", "false"):
        wait_until(lambda: send() == 0, TIMEOUT_S, "the batch is accepted")


@pytest.mark.setting("transaction.max.timeout.ms")
def test_transaction_with_the_largest_timeout_stays_open(node: Node) -> None:
    Topic(node, "prepared").create()

    def begin(name: str, timeout_ms: int) -> Fields:
        producer = init_producer(node, name, timeout_ms)
        identity = {"transactional_id": name} | {key: producer[key] for key in ("producer_id", "producer_epoch")}
        row = {**identity, "topics": [{"name": "prepared", "partitions": [0]}]}
        fields = {f"v3_and_below_{key}": value for key, value in row.items()}

        def added() -> bool:
            [topic] = send_request(node, "AddPartitionsToTxn", 3, **fields)["results_by_topic_v3_and_below"]
            return not topic["results_by_partition"][0]["partition_error_code"]

        wait_until(added, TIMEOUT_S, "the transaction begins")
        return identity

    def described(name: str) -> Fields:
        return dict(send_request(node, "DescribeTransactions", 0, transactional_ids=[name])["transaction_states"][0])

    prepared = begin("prepared", NO_TIMEOUT)
    begin("brief", 1)
    wait_until(lambda: described("brief")["transaction_state"] == "CompleteAbort", TIMEOUT_S, "the other one times out")
    found = described("prepared")
    assert (found["transaction_state"], found["transaction_timeout_ms"]) == ("Ongoing", NO_TIMEOUT)
    assert when_loaded(lambda: send_request(node, "EndTxn", 5, committed=True, **prepared)["error_code"]) == 0


@pytest.mark.setting("max.connections.per.ip.overrides")
def test_one_address_has_its_own_connection_limit(node: Node) -> None:
    with ExitStack() as stack:

        def connect(source: str) -> bool:
            connection = socket.create_connection((node.host, node.port), TIMEOUT_S, (source, 0))
            return is_served(stack.enter_context(connection))

        assert [connect(source) for source in ("127.0.0.2", "127.0.0.2", "127.0.0.3", "127.0.0.3")] == [
            True,
            False,
            True,
            True,
        ]


@pytest.mark.parametrize("resource", ["", "1"], ids=["cluster", "broker"])
def test_connection_limit_changes_at_run_time(node: Node, resource: str) -> None:
    def served() -> bool:
        with socket.create_connection((node.host, node.port), TIMEOUT_S, ("127.0.0.4", 0)) as connection:
            return is_served(connection)

    with changed(node, "max.connections.per.ip.overrides", "127.0.0.2:1,127.0.0.4:0", resource):
        wait_until(lambda: not served(), TIMEOUT_S, "the address is refused")
    wait_until(served, TIMEOUT_S, "the address is served again")


@pytest.mark.parametrize("configs", [{"max.connections.per.ip.overrides": "127.0.0.4"}, {"max.connections": "many"}])
def test_invalid_connection_limit_is_refused(node: Node, configs: dict[str, str]) -> None:
    assert alter_config(node, BROKER, "1", configs) == ErrorCode.INVALID_REQUEST
