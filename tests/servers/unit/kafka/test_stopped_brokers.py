"""Tests for topic administration while a broker is stopped, in virtual time. Node 1 is the only controller."""

import logging
from collections.abc import Sequence

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, leader_of, produce
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    create_filled_topic,
    log_of,
    partition_state,
    read_records,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC, STATE_TOPIC
from quorate.servers.kafka.protocol import Api, ErrorCode

pytestmark = pytest.mark.slow


def started(brokers: int, log_dirs: Sequence[str] = ("data",)) -> Nodes:
    nodes = Nodes(
        brokers=brokers - 1,
        log_dirs=log_dirs,
        default_replication_factor=3,
        min_insync_replicas=2,
        offsets_topic_replication_factor=3,
        offsets_topic_num_partitions=2,
        transaction_state_log_num_partitions=2,
    )
    nodes.serve()
    return nodes


@pytest.mark.parametrize("log_dirs", [("data",), ("data", "more")], ids=len)
def test_stopped_broker_gets_replicas_and_has_lost_none(
    log_dirs: Sequence[str], caplog: pytest.LogCaptureFixture
) -> None:
    nodes = started(3, log_dirs)
    client = Client(nodes, 1)
    create(client, "grown", num_partitions=3)
    nodes.stop(3)
    create(client, "t", num_partitions=3)
    grown = [{"name": "grown", "count": 6, "assignments": None}]
    assert client.request(Api.CREATE_PARTITIONS, 3, topics=grown)["results"][0]["error_code"] == ErrorCode.NONE
    client.request(Api.METADATA, 12, topics=[{"name": "automatic"}], allow_auto_topic_creation=True)
    for key_type in (0, 1):
        response = client.request(Api.FIND_COORDINATOR, 3, key="k", key_type=key_type)
        assert response["error_code"] == ErrorCode.COORDINATOR_NOT_AVAILABLE
    topics = nodes.nodes[1].metadata.image.topics
    nodes.until(lambda: topics.keys() == {"grown", "t", "automatic", OFFSETS_TOPIC, STATE_TOPIC}, 1)

    def states() -> set[tuple[int, ...]]:
        found = [state for topic in topics.values() for state in topic.partitions]
        assert all(state.leader in state.isr and len(state.replicas) == 3 and not state.elr for state in found)
        return {tuple(sorted(state.isr)) for state in found}

    assert states() == {(1, 2)}
    nodes.advance(0.1)
    assert produce(Client(nodes, leader_of(nodes, "t")), "t", batch("x"))["error_code"] == ErrorCode.NONE
    nodes.start(3)
    nodes.until(lambda: states() == {(1, 2, 3)}, 5)
    assert (log_of(nodes, 3).end_offset, log_of(nodes, 3).incomplete) == (1, False)
    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING] == []


@pytest.mark.parametrize("replaced", [False, True], ids=["same disk", "new disk"])
def test_killed_broker_gets_replicas_and_catches_up(replaced: bool) -> None:
    nodes = started(3)
    nodes.kill(3)
    nodes.advance(1)
    create_filled_topic(nodes, [1, 3, 2])
    create(Client(nodes, 1), "placed")
    assert sorted(partition_state(nodes, "placed").isr) == [1, 2]
    if replaced:
        nodes.files(3).wipe()
    nodes.start(3)
    nodes.until(lambda: all(len(partition_state(nodes, name).isr) == 3 for name in ("t", "placed")), 5)
    assert (log_of(nodes, 3).end_offset, log_of(nodes, 3).damaged) == (len(RECORDS), False)


def reassign(nodes: Nodes, replicas: list[int]) -> None:
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": replicas}]}]
    assert Client(nodes, 1).request(Api.ALTER_PARTITION_REASSIGNMENTS, 0, topics=topics)["error_code"] == 0
    nodes.advance(2)


@pytest.mark.parametrize(
    ("before", "after", "waits"),
    [
        ([1, 2, 3], [4, 2, 3], False),
        ([1, 2, 4], [1, 2, 3], True),
        ([1, 2, 3, 4], [1, 2, 3], True),
        ([1, 3], [4, 3], True),
    ],
    ids=["it stays", "it is new", "fewer replicas", "too few in sync"],
)
def test_reassignment_waits_only_if_it_needs_the_stopped_broker(
    before: list[int], after: list[int], waits: bool
) -> None:
    nodes = started(4)
    create_filled_topic(nodes, before)
    nodes.stop(3)
    reassign(nodes, after)
    assert (list(partition_state(nodes).replicas) != after) == waits
    nodes.start(3)
    nodes.until(lambda: sorted(partition_state(nodes).isr) == sorted(after), 5)
    nodes.advance(1)
    assert list(partition_state(nodes).replicas) == after
    assert read_records(nodes) == RECORDS
