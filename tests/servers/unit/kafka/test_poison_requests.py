"""Tests that no request can store data that a node cannot read or apply later."""

import math

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, one_node, produce, set_quota
from tests.servers.unit.kafka.controller.metadata_bench import Metadata, registration
from tests.support.kafka_nodes import CONTROLLER_PORT, PORT, Client, Nodes

from quorate.servers.consensus.paxos.snapshots import PIECE_MAX
from quorate.servers.kafka.controller import brokers, configs, quotas_and_credentials, reassignment
from quorate.servers.kafka.metadata.image import BROKER, TOPIC
from quorate.servers.kafka.metadata.snapshot import restore, snapshot
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.batches import CONTROL
from quorate.servers.kafka.quorum.member import ControllerMember


def change(type_: int, resource: str, name: str, value: str, operation: int = configs.SET) -> Message:
    row = {"name": name, "config_operation": operation, "value": value}
    return {"resources": [{"resource_type": type_, "resource_name": resource, "configs": [row]}]}


@pytest.mark.parametrize("topic", ["__consumer_offsets", "__transaction_state"])
def test_clients_cannot_write_to_internal_topics(topic: str) -> None:
    _, client = one_node(topic)
    assert produce(client, topic, batch("a"))["error_code"] == ErrorCode.INVALID_TOPIC_EXCEPTION


def test_unused_attribute_does_not_skip_validation() -> None:
    _, client = one_node("t")
    assert produce(client, "t", batch("a", attributes=-0x8000 | CONTROL))["error_code"] == ErrorCode.INVALID_RECORD


@pytest.mark.parametrize(
    ("port", "error"), [(PORT, ErrorCode.INVALID_REQUEST), (CONTROLLER_PORT, ErrorCode.INVALID_CONFIG)]
)
@pytest.mark.parametrize(
    ("name", "value"),
    [("log.flush.interval.ms", "-1"), ("log.roll.ms", "0"), ("message.max.bytes", "10MB"), ("log.roll.hours", "one")],
)
def test_default_for_topics_must_be_valid_for_topics(port: int, error: ErrorCode, name: str, value: str) -> None:
    """A broker refuses an invalid value before it forwards the request. The controller checks it as well."""
    nodes, client = one_node("t")
    response = Client(nodes, 1, port).request(Api.INCREMENTAL_ALTER_CONFIGS, 1, **change(BROKER, "", name, value))
    assert response["responses"][0]["error_code"] == error
    create(client, "u")


def test_negative_retention_hours_means_unlimited() -> None:
    nodes = Nodes(log_retention_hours=-1)
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    assert produce(client, "t", batch("a"))["error_code"] == 0
    request = {"resource_type": TOPIC, "resource_name": "t", "configuration_keys": ["retention.ms"]}
    assert client.request(Api.DESCRIBE_CONFIGS, 4, resources=[request])["results"][0]["configs"][0]["value"] == "-1"


def test_list_config_cannot_exceed_the_string_length_limit() -> None:
    cluster = Metadata()
    cluster.create("t")
    for broker, expected in ((1, 0), (2, ErrorCode.INVALID_CONFIG)):
        value = f"{'0' * 20_000}:{broker}"
        request = change(TOPIC, "t", "leader.replication.throttled.replicas", value, configs.APPEND)
        assert cluster.execute(configs.alter_incrementally, request)["responses"][0]["error_code"] == expected


def test_snapshot_with_large_records_can_be_read() -> None:
    image = Metadata().image
    image.scram["alice", 1] = (bytes(PIECE_MAX), b"", b"", 4096)
    pieces = list(snapshot(image))
    assert max(map(len, pieces)) <= PIECE_MAX
    assert restore(b"".join(pieces), image.cluster_id).scram == image.scram


def test_duplicate_partition_in_a_reassignment_is_rejected() -> None:
    cluster = Metadata()
    cluster.create("t", [1, 2])
    rows = [{"partition_index": 0, "replicas": replicas} for replicas in ([2, 3], [1])]
    request = {"allow_replication_factor_change": True, "topics": [{"name": "t", "partitions": rows}]}
    (response,) = cluster.execute(reassignment.alter, request)["responses"]
    assert set(cluster.partition().adding) <= set(cluster.partition().replicas)
    assert [row["error_code"] for row in response["partitions"]] == [ErrorCode.INVALID_REQUEST] * 2


def test_registration_with_an_unknown_protocol_is_rejected() -> None:
    listener = {"name": "X", "host": "h", "port": 1, "security_protocol": 4}
    with pytest.raises(KafkaError, match="security protocol 4"):
        Metadata().execute(brokers.register, registration(9, listeners=[listener]))


@pytest.mark.parametrize("value", [math.nan, math.inf, 1e-300])
def test_byte_rate_must_be_an_integer(value: float) -> None:
    entry = {
        "entity": [{"entity_type": "user", "entity_name": None}],
        "ops": [{"key": "producer_byte_rate", "value": value, "remove": False}],
    }
    (response,) = Metadata().execute(quotas_and_credentials.alter_quotas, {"entries": [entry]})["entries"]
    assert response["error_code"] == ErrorCode.INVALID_REQUEST


def test_last_name_counts_if_a_quota_entity_repeats_a_type() -> None:
    entry = {"entity": [{"entity_type": "user", "entity_name": name} for name in ("a", None)], "ops": []}
    (response,) = Metadata().execute(quotas_and_credentials.alter_quotas, {"entries": [entry]})["entries"]
    assert (response["error_code"], response["entity"]) == (ErrorCode.NONE, entry["entity"][1:])


def test_very_long_throttle_time_fits_the_response() -> None:
    _, client = one_node("t")
    set_quota(client, "producer_byte_rate", 1, client_id="test")
    assert produce(client, "t", batch("x" * 2_200_000))["error_code"] == ErrorCode.MESSAGE_TOO_LARGE


def test_configs_from_a_snapshot_reach_the_logs() -> None:
    """A broker that was disconnected for a long time must not delete records under the old retention."""
    nodes, _ = one_node("t")
    node = nodes.nodes[1]
    assert isinstance(node.metadata, ControllerMember)
    assert node.broker is not None
    service = node.metadata.service
    restorer = service.restorer()
    restorer.image = service.image.copy()
    restorer.image.configs[TOPIC, "t"] = {"retention.ms": "-1"}
    service.adopt(restorer)
    service.flush()
    assert node.broker.replicas.get("t", 0).log.settings.retention_ms == -1
