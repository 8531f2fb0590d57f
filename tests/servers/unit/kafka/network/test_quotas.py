"""Tests for client quotas: a client that exceeds its byte rate gets a throttle time, and the broker enforces it."""

import pytest
from tests.servers.unit.kafka.client_requests import batch, begin_produce, create, fetch, produce, set_quota, values
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api

pytestmark = pytest.mark.slow


def one_node() -> tuple[Nodes, Client]:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    return nodes, client


def test_producer_throttle_time_matches_kafka() -> None:
    """For 100 KB at 1024 B/s, Kafka 4.4 returned 87,762 ms, and 185,450 ms to a second client with the same id."""
    nodes, client = one_node()
    set_quota(client, "producer_byte_rate", 1024, client_id="test")
    throttle_times = []
    for one in (client, Client(nodes, 1)):
        response = begin_produce(one, "t", batch("x" * 100_000))
        nodes.until(lambda: response() is not None, 1)  # noqa: B023
        throttle_times.append((response() or {})["throttle_time_ms"])
    assert 87_600 < throttle_times[0] < 88_000
    assert 185_200 < throttle_times[1] < 186_000
    begun = nodes.scheduler.now
    nodes.advance(80)
    response = client.begin(Api.METADATA, 1, topics=[])
    nodes.until(lambda: response() is not None)
    assert nodes.scheduler.now - begun > 87e9


def test_throttled_consumer_gets_no_records() -> None:
    nodes, client = one_node()
    for _ in range(3):
        produce(client, "t", batch("x" * 30_000))
    set_quota(client, "consumer_byte_rate", 4000, user=None)
    assert len(values(fetch(client, "t", 0, max_bytes=10)["records"])) == 1
    wanted = {"partition": 0, "fetch_offset": 1, "partition_max_bytes": 10}
    topics = [{"topic": "t", "partitions": [wanted]}]
    response = client.request(Api.FETCH, 11, max_wait_ms=0, min_bytes=1, max_bytes=10, session_epoch=-1, topics=topics)
    assert response["responses"] == []
    assert 4_900 < response["throttle_time_ms"] < 5_100
    nodes.advance(11)
    assert len(values(fetch(client, "t", 1, max_bytes=10)["records"])) == 1


def test_most_specific_quota_applies() -> None:
    nodes, client = one_node()
    set_quota(client, "producer_byte_rate", 10, client_id=None)
    set_quota(client, "producer_byte_rate", 1e9, client_id="test")
    response = begin_produce(client, "t", batch("x" * 1000))
    nodes.until(lambda: response() is not None)
    assert (response() or {})["throttle_time_ms"] == 0
    set_quota(client, "producer_byte_rate", 10, user="ANONYMOUS")
    response = begin_produce(client, "t", batch("x" * 1000))
    nodes.until(lambda: response() is not None)
    assert (response() or {})["throttle_time_ms"] > 0
