"""The requests that wait for a replica, on whole nodes in virtual time."""

from collections.abc import Callable

import pytest
from tests.servers.unit.kafka.client_requests import batch, begin_produce, produce, produce_result
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    create_filled_topic,
    delete_topic,
    log_of,
    start_cluster,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.log.partition import LogAppendInfo
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError

IDEMPOTENT = batch("x", producer_id=7, producer_epoch=0, base_sequence=0)


def with_a_silent_follower() -> Nodes:
    """Return a cluster in which broker 1 leads ``t``, and its in-sync follower no longer fetches."""
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [1, 2])
    broker = nodes.nodes[2].broker
    assert broker is not None
    broker.fetchers.stop()
    return nodes


def test_retried_batch_is_acknowledged_only_when_the_first_one_would_be() -> None:
    client = Client(with_a_silent_follower(), 1)
    for _ in range(2):
        assert produce(client, "t", IDEMPOTENT, timeout_ms=100)["error_code"] == ErrorCode.REQUEST_TIMED_OUT
    row = produce(client, "t", IDEMPOTENT, acks=1, timeout_ms=100)
    assert (row["error_code"], row["base_offset"]) == (0, len(RECORDS))
    assert log_of(client.nodes, 1).end_offset == len(RECORDS) + 1


def test_waiting_requests_fail_when_their_topic_is_deleted() -> None:
    nodes = with_a_silent_follower()
    write = begin_produce(Client(nodes, 1), "t", batch("x"))
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 2}]}]
    deletion = Client(nodes, 1).begin(Api.DELETE_RECORDS, 2, topics=topics, timeout_ms=5000)
    nodes.advance(0.1)
    assert (write(), deletion()) == (None, None)
    delete_topic(nodes)
    nodes.advance(0.1)
    response = deletion()
    assert response is not None
    assert response["topics"][0]["partitions"][0]["error_code"] == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert produce_result(write())["error_code"] == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize(
    ("end", "error"),
    [
        (delete_topic, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (lambda nodes: nodes.stop(1), ErrorCode.NOT_LEADER_OR_FOLLOWER),
    ],
    ids=["deleted", "stopped"],
)
def test_delayed_append_does_not_reach_a_log_that_is_no_longer_served(
    end: Callable[[Nodes], None], error: ErrorCode
) -> None:
    nodes = start_cluster(1)
    create_filled_topic(nodes, [1])
    broker = nodes.nodes[1].broker
    assert broker is not None
    replica = broker.replicas.get("t", 0)
    end(nodes)
    results: list[LogAppendInfo | KafkaError] = []
    replica.append(batch("late"), 0, 0, results.append)
    assert [each.code for each in results if isinstance(each, KafkaError)] == [error]
    assert replica.log.end_offset == len(RECORDS)


def test_isr_changes_are_counted() -> None:
    nodes = start_cluster(1, brokers=1, replica_lag_time_max_ms=1000)
    create_filled_topic(nodes, [1, 2])
    broker, follower = nodes.nodes[1].broker, nodes.nodes[2].broker
    assert broker is not None
    assert follower is not None
    replicas = broker.replicas
    follower.fetchers.stop()
    assert produce(Client(nodes, 1), "t", batch("x"))["error_code"] == 0
    nodes.advance(0.1)
    assert (replicas.isr_shrinks, replicas.isr_expands, replicas.isr_failures) == (1, 0, 0)
