"""Tests for ListOffsets, OffsetForLeaderEpoch and DescribeProducers."""

from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, produce
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, ErrorCode

pytestmark = pytest.mark.slow

START = 1_700_000_000_000


@pytest.fixture
def client() -> Client:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    for _ in range(3):
        produce(client, "t", batch("a", "b"))
    return client


def offset(client: Client, timestamp: int, version: int = 11, topic: str = "t", **more: Any) -> tuple[int, int, int]:
    partitions = [{"partition_index": 0, "timestamp": timestamp, **more}]
    response = client.request(
        Api.LIST_OFFSETS, version, replica_id=-1, isolation_level=0, topics=[{"name": topic, "partitions": partitions}]
    )
    (row,) = response["topics"][0]["partitions"]
    return row["error_code"], row["offset"], row["timestamp"]


@pytest.mark.parametrize(
    ("timestamp", "found"),
    [
        (-1, (0, 6, -1)),
        (-2, (0, 0, -1)),
        (-3, (0, 1, START + 1)),
        (-4, (0, 0, -1)),
        (-5, (0, -1, -1)),
        (-6, (0, -1, -1)),
        (START, (0, 0, START)),
        (START + 1, (0, 1, START + 1)),
        (START + 2, (0, -1, -1)),
        (0, (0, 0, START)),
    ],
)
def test_special_and_ordinary_timestamps(client: Client, timestamp: int, found: tuple[int, int, int]) -> None:
    assert offset(client, timestamp) == found


def test_unknown_topic_or_epoch_gets_an_error(client: Client) -> None:
    assert offset(client, -1, topic="no")[0] == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert offset(client, -1, current_leader_epoch=7)[0] == ErrorCode.UNKNOWN_LEADER_EPOCH


def test_duplicate_partition_is_rejected(client: Client) -> None:
    row = {"partition_index": 0, "timestamp": -1}
    response = client.request(Api.LIST_OFFSETS, 5, replica_id=-1, topics=[{"name": "t", "partitions": [row, row]}])
    assert {row["error_code"] for row in response["topics"][0]["partitions"]} == {ErrorCode.INVALID_REQUEST}


def test_offset_for_leader_epoch_returns_the_end_offset(client: Client) -> None:
    rows = [{"partition": 0, "leader_epoch": 0}, {"partition": 1, "leader_epoch": 0}]
    response = client.request(
        Api.OFFSET_FOR_LEADER_EPOCH, 4, replica_id=-1, topics=[{"topic": "t", "partitions": rows}]
    )
    found = [(row["error_code"], row["leader_epoch"], row["end_offset"]) for row in response["topics"][0]["partitions"]]
    assert found == [(0, 0, 6), (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, -1, -1)]


def test_active_producers_are_described(client: Client) -> None:
    produce(client, "t", batch("x", "y", producer_id=5, producer_epoch=0, base_sequence=0))
    response = client.request(Api.DESCRIBE_PRODUCERS, 0, topics=[{"name": "t", "partition_indexes": [0]}])
    (producer,) = response["topics"][0]["partitions"][0]["active_producers"]
    assert (producer["producer_id"], producer["last_sequence"], producer["current_txn_start_offset"]) == (5, 1, -1)
