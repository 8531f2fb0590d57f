"""A dynamic broker setting takes effect, causes a warning or is refused. Contradictory settings are refused."""

from typing import Any

import pytest
from tests.support.kafka_nodes import Client, Nodes

from quorate.errors import ConfigError
from quorate.servers.kafka.config import definitions
from quorate.servers.kafka.config.dynamic import DynamicBrokerConfig, needs_restart
from quorate.servers.kafka.config.parser import parse
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.config.supported import SUPPORTED_SETTINGS
from quorate.servers.kafka.metadata.image import BROKER, CLIENT_METRICS, GROUP, MetadataDelta, MetadataImage
from quorate.servers.kafka.protocol import Api, ErrorCode

pytestmark = pytest.mark.slow

FILE = """process.roles=broker,controller
node.id=1
controller.quorum.voters=1@a:9093
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
"""
STORE = "listener.name.plaintext.ssl.keystore.location"


def apply(dynamic: DynamicBrokerConfig, cluster: dict[str, str], own: dict[str, str]) -> None:
    image, delta = MetadataImage("cluster"), MetadataDelta()
    image.configs = {(BROKER, ""): cluster, (BROKER, "1"): own, (BROKER, "2"): {"max.connections": "2"}}
    delta.is_snapshot = True
    dynamic.metadata_changed(image, delta)


def alter(client: Client, type_: int, resource: str, name: str, value: str) -> int:
    rows = [{"resource_type": type_, "resource_name": resource, "configs": [{"name": name, "value": value}]}]
    return int(client.request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=rows)["responses"][0]["error_code"])


def test_own_value_precedes_the_clusters_and_the_files(caplog: pytest.LogCaptureFixture) -> None:
    dynamic = DynamicBrokerConfig(parse(f"{FILE}max.connections=7", "server.properties", "host"))
    seen: list[int] = []
    dynamic.on_change(lambda: seen.append(dynamic.get("max.connections")))
    for cluster, own in [("8", "9"), ("8", ""), ("", ""), ("8", ""), ("many", "")]:
        apply(dynamic, *({"max.connections": text} if text else {} for text in (cluster, own)))
    assert seen == [9, 8, 7, 8, 7]
    assert len(caplog.messages) == 1
    assert "max.connections is ignored" in caplog.text


def test_each_supported_dynamic_setting_has_a_reader() -> None:
    """Each of these needs a reader in ``Broker._reconfigure``, and a test of its change."""
    topic_defaults = {name for key in definitions.topic().values() for name, _ in key.synonyms}
    dynamic = {name for name, key in definitions.broker().items() if key.update and name in SUPPORTED_SETTINGS}
    assert {name for name in dynamic - topic_defaults if not needs_restart(name)} == {
        "group.consumer.assignment.interval.ms",  # ``GroupSettings`` reads it at each use.
        "log.cleaner.backoff.ms",
        "log.cleaner.dedupe.buffer.size",
        "log.cleaner.io.buffer.load.factor",
        "max.connections",
        "max.connections.per.ip",
        "max.connections.per.ip.overrides",
        "producer.id.expiration.ms",
        "transaction.partition.verification.enable",
    }


def test_stored_settings_without_effect_are_logged_once_without_their_values(caplog: pytest.LogCaptureFixture) -> None:
    """Apache Kafka may have stored security settings before a takeover."""
    dynamic = DynamicBrokerConfig(parse(FILE, "server.properties", "host"))
    own = {"num.io.threads": "9", "num.network.threads": "3", "unknown": "secret", "ssl.key.password": "secret"}
    apply(dynamic, {}, own)
    apply(dynamic, {"max.connections": "5"}, own)
    assert [message.split()[3] for message in caplog.messages] == ["num.io.threads", "unknown", "ssl.key.password"]
    assert "secret" not in caplog.text


@pytest.mark.parametrize(
    ("listener", "known"), [("plaintext", True), ("controller", True), ("PLAINTEXT", False), ("other", False)]
)
def test_limit_of_an_unknown_listener_is_logged(caplog: pytest.LogCaptureFixture, listener: str, known: bool) -> None:
    dynamic = DynamicBrokerConfig(parse(FILE, "server.properties", "host"))
    apply(dynamic, {}, {f"listener.name.{listener}.max.connections": "5"})
    assert ("no such listener, expected one of plaintext, controller" in caplog.text) != known


class Configured(Nodes):
    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        config.security = parse(f"{FILE}ssl.keystore.location=/keys", "server.properties", "host").security
        return config


@pytest.fixture
def client() -> Client:
    nodes = Configured()
    nodes.serve()
    return Client(nodes, 1)


def test_changes_that_need_a_restart_or_lock_everybody_out_are_refused(client: Client) -> None:
    assert alter(client, BROKER, "1", STORE, "/keys") == 0, "this is how Kafka is told to reload the file"
    assert alter(client, BROKER, "1", STORE, "/other") == ErrorCode.INVALID_REQUEST
    assert alter(client, BROKER, "1", "ssl.client.auth", "required") == ErrorCode.INVALID_REQUEST
    assert alter(client, BROKER, "", "max.connections.per.ip", "0") == ErrorCode.INVALID_REQUEST


@pytest.mark.parametrize(
    "name", ["max.connections", "max.connections.per.ip", "listener.name.plaintext.max.connections"]
)
def test_lower_limit_refuses_new_connections_only(client: Client, name: str) -> None:
    assert alter(client, BROKER, "1", name, "1") == 0
    second = Client(client.nodes, 1)
    client.nodes.advance(0.1)
    assert second.close_reason
    resources = [{"resource_type": BROKER, "resource_name": "1", "configuration_keys": [name]}]
    assert client.request(Api.DESCRIBE_CONFIGS, 4, resources=resources)["results"][0]["configs"][0]["value"] == "1"
    assert alter(client, BROKER, "1", name, "2") == 0
    assert Client(client.nodes, 1).request(Api.API_VERSIONS, 0)["error_code"] == 0


def test_other_resources_without_effect_are_logged(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    assert alter(client, GROUP, "g", "consumer.session.timeout.ms", "50000") == 0
    assert alter(client, GROUP, "g", "share.delivery.count.limit", "3") == 0
    assert alter(client, CLIENT_METRICS, "all", "interval.ms", "1000") == 0
    for key in ("producer_byte_rate", "request_percentage"):
        entry: dict[str, Any] = {
            "entity": [{"entity_type": "user", "entity_name": "a"}],
            "ops": [{"key": key, "value": 10.0}],
        }
        client.request(Api.ALTER_CLIENT_QUOTAS, 1, entries=[entry])
    group, metrics, quota = (message for message in caplog.messages if "no effect" in message)
    assert "share.delivery.count.limit" in group
    assert "subscription all" in metrics
    assert "request_percentage" in quota


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("replica.lag.time.max.ms=400", "replica.fetch.wait.max.ms is 500, expected at most replica.lag.time.max.ms"),
        ("replica.fetch.wait.max.ms=40000", "expected at most replica.socket.timeout.ms"),
        ("group.consumer.session.timeout.ms=5000", "expected less than group.consumer.session.timeout.ms"),
        ("max.connections.per.ip=0", "can be 0 only if max.connections.per.ip.overrides is set"),
        ("max.connections.per.ip.overrides=10.0.0.1", "expected HOST:COUNT"),
        ("listener.name.plaintext.max.connections=-1", "must be at least 0"),
        ("group.consumer.assignors=com.example.Assignor", "expected uniform, range or both"),
        ("group.consumer.migration.policy=sideways", "must be one of"),
    ],
)
def test_invalid_file_is_refused_with_the_line(line: str, message: str) -> None:
    with pytest.raises(ConfigError, match=f"^server.properties:6: .*{message}"):
        parse(FILE + line, "server.properties", "host")


def test_custom_replica_selector_is_reported() -> None:
    [warning] = parse(f"{FILE}replica.selector.class=com.example.Selector", "server.properties", "host").warnings
    assert warning.startswith("server.properties:6: replica.selector.class: a custom class has no effect")
