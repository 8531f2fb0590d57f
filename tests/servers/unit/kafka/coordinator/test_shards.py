"""Tests that a broker coordinates exactly the partitions that it leads, and loads them anew in each leader epoch."""

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import Call, error
from tests.servers.unit.kafka.coordinator.transaction.transaction_bench import TransactionBench, describe, end, verify
from tests.support.kafka_nodes import Client

from quorate.servers.kafka.coordinator.internal_topics import STATE_TOPIC
from quorate.servers.kafka.coordinator.transaction.metadata import ONGOING, PREPARE_COMMIT
from quorate.servers.kafka.protocol import Api, ErrorCode


@pytest.mark.parametrize("leader", [1, 2])
def test_leader_of_the_new_epoch_coordinates_and_puts_that_epoch_into_its_markers(leader: int) -> None:
    bench = TransactionBench(STATE_TOPIC)
    bench.load(ONGOING)

    def ask(node: int, call: Call) -> ErrorCode | None:
        return error(Client(bench.nodes, node).request(call.api, call.version, **call.message))

    assert ask(2, describe("x")) == ErrorCode.NOT_COORDINATOR
    topics = [{"name": STATE_TOPIC, "partitions": [{"partition_index": 0, "replicas": [leader]}]}]
    assert bench.error(Call(Api.ALTER_PARTITION_REASSIGNMENTS, 0, {"timeout_ms": 1000, "topics": topics})) == 0
    bench.advance(0.1)
    assert (ask(3 - leader, end()), ask(leader, end())) == (ErrorCode.NOT_COORDINATOR, 0)
    bench.advance(0.1)
    ((_, value),) = bench.stored("t")
    assert int.from_bytes(value or b"") == bench.image.topics[STATE_TOPIC].partitions[0].leader_epoch == 1


def test_shard_that_is_closed_while_it_loads_does_nothing() -> None:
    bench = TransactionBench(STATE_TOPIC)
    with bench.stalled():
        bench.load(PREPARE_COMMIT)
        bench.resign()
    assert bench.stored("t") == []


def test_leader_that_becomes_a_follower_closes_its_shard_and_does_not_coordinate() -> None:
    bench = TransactionBench(STATE_TOPIC)
    bench.load(ONGOING)
    shard = bench.broker.coordinators.transactions.shards.for_key("x")
    topics = [{"name": STATE_TOPIC, "partitions": [{"partition_index": 0, "replicas": [2, 1]}]}]
    assert bench.error(Call(Api.ALTER_PARTITION_REASSIGNMENTS, 0, {"timeout_ms": 1000, "topics": topics})) == 0
    election = {"timeout_ms": 1000, "topic_partitions": [{"topic": STATE_TOPIC, "partitions": [0]}]}
    assert bench.error(Call(Api.ELECT_LEADERS, 2, election)) == 0
    bench.advance(0.1)
    assert not shard.loaded
    assert bench.error(verify(0)) == ErrorCode.NOT_COORDINATOR
