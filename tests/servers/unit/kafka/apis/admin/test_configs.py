"""Tests for DescribeConfigs, AlterConfigs, IncrementalAlterConfigs and ListConfigResources.

The expected responses are those of Kafka 4.4 (shared reference kafka-4.4, section 2).
"""

import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from tests.servers.unit.kafka.network.fake_client import Client
from tests.support.clock import Clock

from quorate.servers.kafka.apis.admin.alter_configs import AlterConfigsApis
from quorate.servers.kafka.apis.admin.describe_configs import DescribeConfigsApis
from quorate.servers.kafka.config import groups
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.metadata.image import (
    BROKER,
    BROKER_LOGGER,
    CLIENT_METRICS,
    GROUP,
    TOPIC,
    BrokerRegistration,
    MetadataImage,
    TopicImage,
)
from quorate.servers.kafka.metadata.interfaces import ResponseCallback
from quorate.servers.kafka.network.dispatch import Dispatcher
from quorate.servers.kafka.network.socket_server import SocketServer
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message, decode_response, encode_request

pytestmark = pytest.mark.slow

SET, DELETE, APPEND = 0, 1, 2
TOPIC_SET, BROKER_SET, CLUSTER_SET, FILE, DEFAULT = 1, 2, 3, 4, 5


class Controllers:
    """A fake controller channel that records every request, and accepts it unless ``error`` is set."""

    def __init__(self) -> None:
        self.moved: Callable[[], None] = lambda: None
        self.requests: list[tuple[Api, Message]] = []
        self.error: KafkaError | None = None

    def request(
        self, api: Api, message: Message, callback: ResponseCallback, timeout: int, client: object = None
    ) -> None:
        self.requests.append((api, message))
        rows = [
            {"resource_type": row["resource_type"], "resource_name": row["resource_name"], "error_message": None}
            for row in message["resources"]
        ]
        callback(self.error or {"responses": rows})


class Bench:
    def __init__(self, **values: Any) -> None:
        self.image = image = MetadataImage("cluster")
        image.topics["orders"] = TopicImage("orders", b"o" * 16, [])
        broker = image.brokers[1] = BrokerRegistration(1, 7, b"i" * 16, {}, None, (), {})
        broker.fenced = False
        image.configs[BROKER, ""] = {"min.insync.replicas": "1"}
        config = ServerConfig(
            1,
            listeners=[Listener("PLAINTEXT", "", 9092)],
            voters={1: ("one", 9093)},
            log_dirs=["/data"],
            values={name.replace("_", "."): value for name, value in values.items()},
        )
        self.controllers = Controllers()
        dispatcher = Dispatcher(1, image, {})
        dispatcher.add(DescribeConfigsApis(config, image).handlers())
        dispatcher.add(AlterConfigsApis(config, image, self.controllers).handlers())
        self.client = Client(SocketServer(Clock(), config, dispatcher.run))

    def request(self, api: Api, version: int, **message: Any) -> Message:
        self.client.handler.received(encode_request(api, version, 7, None, message))
        return decode_response(api, version, self.client.take_sent()[4:])[1]

    def describe(self, type_: int, name: str, *keys: str) -> Message:
        resource = {"resource_type": type_, "resource_name": name, "configuration_keys": keys or None}
        (result,) = self.request(Api.DESCRIBE_CONFIGS, 4, resources=[resource], include_synonyms=True)["results"]
        return dict(result)

    def entry(self, type_: int, name: str, key: str) -> Message:
        (row,) = self.describe(type_, name, key)["configs"]
        return dict(row)

    def alter(
        self, type_: int, name: str, *changes: tuple[str, int, str | None], validate_only: bool = False
    ) -> tuple[int, Any]:
        rows = [{"name": key, "config_operation": operation, "value": value} for key, operation, value in changes]
        resource = {"resource_type": type_, "resource_name": name, "configs": rows}
        response = self.request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=[resource], validate_only=validate_only)
        (result,) = response["responses"]
        return result["error_code"], result["error_message"]


def sources(row: Message) -> list[tuple[str, str, int]]:
    return [(each["name"], each["value"], each["source"]) for each in row["synonyms"]]


def test_topic_has_37_configs() -> None:
    result = Bench().describe(TOPIC, "orders")
    assert len(result["configs"]) == 37
    # These configs have no broker setting with a value of its own as a synonym.
    assert {row["name"] for row in result["configs"] if not row["synonyms"]} >= {
        "retention.ms",
        "segment.ms",
        "segment.jitter.ms",
        "flush.ms",
        "leader.replication.throttled.replicas",
        "follower.replication.throttled.replicas",
        "remote.storage.enable",
        "remote.log.copy.disable",
        "remote.log.delete.on.disable",
        "errors.deadletterqueue.group.enable",
    }


def test_resources_of_one_request_get_the_same_results_as_alone() -> None:
    bench = Bench()
    for name, policy in ("a", "compact"), ("b", "compact"), ("c", "delete"), ("1", ""):
        bench.image.topics[name] = TopicImage(name, name.encode() * 16, [])
        if policy:
            bench.image.configs[TOPIC, name] = {"cleanup.policy": policy}
    named = [(TOPIC, name) for name in (*bench.image.topics, "missing")] + [(GROUP, "a"), (BROKER, "1"), (BROKER, "")]
    asked = [(type_, name, keys) for type_, name in named for keys in ((), ("cleanup.policy",))]
    resources = [
        {"resource_type": type_, "resource_name": name, "configuration_keys": keys or None}
        for type_, name, keys in asked
    ]
    results = bench.request(Api.DESCRIBE_CONFIGS, 4, resources=resources, include_synonyms=True)["results"]
    assert results == [bench.describe(type_, name, *keys) for type_, name, keys in asked]


def test_topic_config_reports_its_source_and_synonyms() -> None:
    bench = Bench(log_retention_hours=24, compression_type="zstd")
    row = bench.entry(TOPIC, "orders", "min.insync.replicas")
    assert (row["value"], row["config_source"]) == ("1", CLUSTER_SET)
    assert sources(row) == [("min.insync.replicas", "1", CLUSTER_SET), ("min.insync.replicas", "1", DEFAULT)]
    assert bench.entry(TOPIC, "orders", "retention.ms")["value"] == "86400000"
    row = bench.entry(TOPIC, "orders", "compression.type")
    assert (row["value"], row["config_source"]) == ("zstd", FILE)
    bench.image.configs[TOPIC, "orders"] = {"compression.type": "lz4"}
    row = bench.entry(TOPIC, "orders", "compression.type")
    assert (row["value"], row["config_source"], row["read_only"]) == ("lz4", TOPIC_SET, False)
    assert sources(row) == [
        ("compression.type", "lz4", TOPIC_SET),
        ("compression.type", "zstd", FILE),
        ("compression.type", "producer", DEFAULT),
    ]


def test_broker_configs_are_described() -> None:
    bench = Bench(num_partitions=3)
    bench.image.configs[BROKER, "1"] = {"max.connections": "9", "nobody.knows": "x"}
    rows = {row["name"]: row for row in bench.describe(BROKER, "1")["configs"]}
    assert (rows["num.partitions"]["value"], rows["num.partitions"]["config_source"]) == ("3", FILE)
    assert rows["num.partitions"]["read_only"]
    assert len(rows) == 350 + 1
    assert (rows["max.connections"]["value"], rows["max.connections"]["config_source"]) == ("9", BROKER_SET)
    assert not rows["max.connections"]["read_only"]
    assert rows["listeners"]["value"] == "PLAINTEXT://:9092"
    assert (rows["nobody.knows"]["value"], rows["nobody.knows"]["is_sensitive"]) == (None, True)
    (row,) = bench.describe(BROKER, "")["configs"]
    assert (row["name"], row["config_source"]) == ("min.insync.replicas", CLUSTER_SET)


@pytest.mark.parametrize(
    ("type_", "name", "code", "text"),
    [
        (TOPIC, "nope", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ""),
        (BROKER, "2", ErrorCode.INVALID_REQUEST, "Unexpected broker id, expected 1 or empty string, but received 2"),
        (BROKER_LOGGER, "", ErrorCode.INVALID_REQUEST, "Broker id must not be empty"),
        (BROKER, "²", ErrorCode.INVALID_REQUEST, "Broker id must be an integer, but it is: ²"),
        (CLIENT_METRICS, "", ErrorCode.INVALID_REQUEST, "Client metrics subscription name must not be empty"),
    ],
)
def test_invalid_resource_cannot_be_described(type_: int, name: str, code: int, text: str) -> None:
    result = Bench().describe(type_, name)
    assert (result["error_code"], result["error_message"], result["configs"]) == (code, text, [])


def test_config_resources_are_listed() -> None:
    bench = Bench()
    bench.image.configs[CLIENT_METRICS, "slow"] = {"interval.ms": "100"}
    rows = bench.request(Api.LIST_CONFIG_RESOURCES, 1)["config_resources"]
    assert [(row["resource_type"], row["resource_name"]) for row in rows] == [
        (TOPIC, "orders"),
        (BROKER, "1"),
        (BROKER_LOGGER, "1"),
        (CLIENT_METRICS, "slow"),
    ]
    assert [row["resource_name"] for row in bench.request(Api.LIST_CONFIG_RESOURCES, 0)["config_resources"]] == ["slow"]
    assert (
        bench.request(Api.LIST_CONFIG_RESOURCES, 1, resource_types=[9])["error_code"] == ErrorCode.UNSUPPORTED_VERSION
    )


def test_changes_are_forwarded_to_the_controller() -> None:
    bench = Bench()
    assert bench.alter(TOPIC, "orders", ("retention.ms", SET, "5"), validate_only=True) == (0, None)
    assert bench.alter(BROKER, "", ("log.cleanup.policy", APPEND, "compact")) == (0, None)
    assert [message["validate_only"] for _, message in bench.controllers.requests] == [True, False]
    bench.controllers.error = KafkaError(ErrorCode.REQUEST_TIMED_OUT, "late")
    assert bench.alter(TOPIC, "orders", ("retention.ms", SET, "5")) == (ErrorCode.REQUEST_TIMED_OUT, "late")


@pytest.mark.parametrize(
    ("name", "change", "code", "text"),
    [
        ("", ("num.partitions", SET, "2"), 42, "Cannot update these configs dynamically: [num.partitions]"),
        (
            "",
            ("listeners", SET, "A://:1"),
            42,
            "Cannot update these configs at default cluster level, broker id must be specified: [listeners]",
        ),
        (
            "1",
            ("message.max.bytes", SET, "many"),
            42,
            "Invalid value many for configuration message.max.bytes: Not a number of type INT",
        ),
        ("2", ("message.max.bytes", SET, "2"), 42, "Unexpected broker id, expected 1, but received 2"),
        (
            "1",
            ("message.max.bytes", APPEND, "2"),
            40,
            "Config value append is not allowed for config key: message.max.bytes",
        ),
        ("1", ("message.max.bytes", SET, None), 42, "Null value not supported for : message.max.bytes"),
        ("1", ("message.max.bytes", 9, "1"), 42, "Unknown operations type 9"),
    ],
)
def test_broker_rejects_invalid_change_without_forwarding(
    name: str, change: tuple[str, int, str | None], code: int, text: str
) -> None:
    bench = Bench()
    assert bench.alter(BROKER, name, change) == (code, text)
    assert bench.controllers.requests == []


def test_rejected_resource_does_not_affect_the_others() -> None:
    bench = Bench()
    change = {"name": "message.max.bytes", "value": "5"}
    fixed = {"name": "num.partitions", "value": "5"}
    resources = [
        {"resource_type": BROKER, "resource_name": "1", "configs": [fixed]},
        {"resource_type": BROKER, "resource_name": "", "configs": [change]},
        {"resource_type": TOPIC, "resource_name": "twice", "configs": []},
        {"resource_type": TOPIC, "resource_name": "twice", "configs": []},
    ]
    response = bench.request(Api.ALTER_CONFIGS, 2, resources=resources)
    assert [(row["resource_name"], row["error_code"]) for row in response["responses"]] == [
        ("1", 42),
        ("", 0),
        ("twice", 42),
        ("twice", 42),
    ]
    ((_, forwarded),) = bench.controllers.requests
    assert [row["resource_name"] for row in forwarded["resources"]] == [""]


@pytest.fixture
def logger() -> Iterator[logging.Logger]:
    found = logging.getLogger("quorate.servers.kafka.apis.admin.test")
    yield found
    found.setLevel(logging.NOTSET)


def test_logger_levels_are_altered_atomically(logger: logging.Logger) -> None:
    bench = Bench()
    assert bench.alter(BROKER_LOGGER, "1", (logger.name, SET, "FATAL"), validate_only=True) == (0, None)
    assert logger.level == logging.NOTSET
    assert bench.alter(BROKER_LOGGER, "1", (logger.name, SET, "FATAL")) == (0, None)
    assert bench.entry(BROKER_LOGGER, "1", logger.name)["value"] == "FATAL"
    code, text = bench.alter(BROKER_LOGGER, "1", (logger.name, DELETE, None), ("nobody", SET, "INFO"))
    assert (code, text) == (40, "Logger nobody does not exist!")
    assert logger.level == logging.CRITICAL, "a request must change all levels or none"
    assert bench.alter(BROKER_LOGGER, "1", (logger.name, DELETE, None)) == (0, None)
    assert logger.level == logging.NOTSET
    assert bench.controllers.requests == []


@pytest.mark.parametrize(
    ("name", "value", "why"),
    [
        ("consumer.session.timeout.ms", "1000", "must be in the range 45000 to 60000 inclusive."),
        ("streams.num.standby.replicas", "99", "must be less than or equal to 2"),
    ],
)
def test_group_configs_are_checked_against_broker_limits(name: str, value: str, why: str) -> None:
    config = ServerConfig(1, voters={}, log_dirs=["/data"])
    groups.check_group({"consumer.session.timeout.ms": "50000"}, config.get)
    with pytest.raises(KafkaError, match=f"{name} {why}"):
        groups.check_group({name: value}, config.get)
    with pytest.raises(KafkaError, match="Unknown group config name: nope"):
        groups.check_group({"nope": "1"}, config.get)


@pytest.mark.parametrize("settings", [{"interval.ms": "1"}, {"nope": "1"}, {"match": "client_id=["}, {"match": "a"}])
def test_invalid_client_metrics_configs_are_rejected(settings: dict[str, str]) -> None:
    groups.check_client_metrics({"interval.ms": "1000", "match": "client_id=b.*,client_source_port=1", "metrics": ""})
    with pytest.raises(KafkaError):
        groups.check_client_metrics(settings)


def test_group_has_21_configs() -> None:
    bench = Bench()
    bench.image.configs[GROUP, "g"] = {"consumer.session.timeout.ms": "50000"}
    rows = {row["name"]: row for row in bench.describe(GROUP, "g")["configs"]}
    assert len(rows) == 21
    assert sources(rows["consumer.session.timeout.ms"]) == [
        ("consumer.session.timeout.ms", "50000", 8),
        ("group.consumer.session.timeout.ms", "45000", DEFAULT),
    ]
    assert len(bench.describe(CLIENT_METRICS, "m")["configs"]) == 3
