"""Tests for Produce: rejected requests, the guarantee of each ``acks`` value, and timeouts."""

from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import (
    batch,
    begin_produce,
    create,
    fetch,
    leader_of,
    produce,
    produce_result,
    values,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, ErrorCode


def one_node() -> tuple[Nodes, Client]:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    return nodes, client


@pytest.mark.parametrize(
    ("topic", "options", "code"),
    [
        ("no", {}, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ("t", {"partition": 1}, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ("t", {"acks": 2}, ErrorCode.INVALID_REQUIRED_ACKS),
    ],
)
def test_invalid_produce_is_rejected(topic: str, options: dict[str, Any], code: ErrorCode) -> None:
    _, client = one_node()
    assert produce(client, topic, batch("a"), **options)["error_code"] == code


def test_corrupt_batch_is_rejected_and_not_written() -> None:
    _, client = one_node()
    data = bytearray(batch("a"))
    data[-1] ^= 1
    assert produce(client, "t", bytes(data))["error_code"] == ErrorCode.CORRUPT_MESSAGE
    assert produce(client, "t", batch("b"))["base_offset"] == 0


def test_acks_0_gets_no_response_and_an_error_closes_the_connection() -> None:
    nodes, client = one_node()
    silent = begin_produce(client, "t", batch("a"), acks=0)
    assert produce(client, "t", batch("b"))["base_offset"] == 1
    assert silent() is None
    begin_produce(client, "no", batch("a"), acks=0)
    nodes.until(lambda: bool(client.close_reason), 1)


def test_repeated_batch_is_appended_once() -> None:
    _, client = one_node()
    first = batch("a", "b", producer_id=7, producer_epoch=0, base_sequence=0)
    second = batch("c", producer_id=7, producer_epoch=0, base_sequence=2)
    for data, offset in ((first, 0), (first, 0), (second, 2), (first, 0), (second, 2)):
        row = produce(client, "t", data)
        assert (row["error_code"], row["base_offset"]) == (0, offset)
    assert values(fetch(client, "t", 0)["records"]) == ["a", "b", "c"]
    gap = batch("x", producer_id=7, producer_epoch=0, base_sequence=5)
    assert produce(client, "t", gap)["error_code"] == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_non_leader_returns_the_current_leader() -> None:
    nodes = Nodes(3)
    nodes.serve()
    create(Client(nodes, 1), "t", replication_factor=1)
    leader = leader_of(nodes, "t")
    nodes.advance(1)
    client = Client(nodes, leader % 3 + 1)
    rows = [{"name": "t", "partition_data": [{"index": 0, "records": batch("a")}]}]
    response = client.request(Api.PRODUCE, 10, acks=1, timeout_ms=1000, topic_data=rows)
    row = produce_result(response)
    assert row["error_code"] == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert row["current_leader"]["leader_id"] == leader
    assert [(node["node_id"], node["host"]) for node in response["node_endpoints"]] == [(leader, nodes.address(leader))]


def test_acks_all_waits_for_all_replicas_or_times_out() -> None:
    nodes = Nodes(3, default_replication_factor=3, min_insync_replicas=2)
    nodes.serve()
    create(Client(nodes, 1), "t")
    leader = leader_of(nodes, "t")
    client = Client(nodes, leader)
    assert produce(client, "t", batch("a"))["error_code"] == 0
    for node in nodes.nodes.values():
        assert node.broker is not None
        assert node.broker.replicas.all["t", 0].log.end_offset == 1
    for number, machine in nodes.machines.items():
        if number != leader:
            machine.pause(nodes.scheduler.now + 2_000_000_000)
    begun = nodes.scheduler.now
    row = produce(client, "t", batch("b"), timeout_ms=500)
    assert (row["error_code"], row["base_offset"]) == (ErrorCode.REQUEST_TIMED_OUT, 1)
    assert nodes.scheduler.now - begun >= 500_000_000
    assert fetch(client, "t", 0)["high_watermark"] == 1
    nodes.advance(5)
    assert values(fetch(Client(nodes, leader_of(nodes, "t")), "t", 0)["records"]) == ["a", "b"]


def test_acks_all_is_rejected_below_min_isr() -> None:
    nodes = Nodes(3, default_replication_factor=3, min_insync_replicas=2)
    nodes.serve()
    create(Client(nodes, 1), "t")
    leader = leader_of(nodes, "t")
    nodes.advance(1)
    alter = {"name": "min.insync.replicas", "config_operation": 0, "value": "3"}
    resource = {"resource_type": 2, "resource_name": "t", "configs": [alter]}
    client = Client(nodes, leader)
    response = client.request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=[resource])
    assert response["responses"][0]["error_code"] == 0
    nodes.kill(leader % 3 + 1)
    state = nodes.nodes[leader].metadata.image.topics["t"].partitions
    nodes.until(lambda: len(state[0].isr) == 2)
    nodes.until(lambda: nodes.nodes[leader].metadata.leader != leader % 3 + 1)
    leader = leader_of(nodes, "t")
    client = Client(nodes, leader)
    assert produce(client, "t", batch("a"))["error_code"] == ErrorCode.NOT_ENOUGH_REPLICAS
    assert produce(client, "t", batch("a"), acks=1)["error_code"] == 0


def test_clean_shutdown_moves_the_leader_first_and_loses_nothing() -> None:
    nodes = Nodes(3, default_replication_factor=3, min_insync_replicas=2)
    nodes.serve()
    create(Client(nodes, 1), "t")
    for number in range(6):
        leader = leader_of(nodes, "t")
        assert produce(Client(nodes, leader), "t", batch(f"{number}"))["error_code"] == 0
        begun = nodes.scheduler.now
        nodes.stop(leader)
        assert nodes.scheduler.now - begun < 1_000_000_000
        assert leader_of(nodes, "t") not in (leader, -1)
        nodes.start(leader)
        nodes.serve()
        partitions = nodes.nodes[leader].metadata.image.topics
        nodes.until(lambda: "t" in partitions and len(partitions["t"].partitions[0].isr) == 3)  # noqa: B023
    assert values(fetch(Client(nodes, leader_of(nodes, "t")), "t", 0)["records"]) == [*"012345"]
