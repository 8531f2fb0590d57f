"""Tests that a broker coordinates exactly the partitions that it leads, and loads them anew in each leader epoch."""

import pytest
from tests.support.kafka_nodes import Client
from tests.unit.kafka.coordinator.coordinator_bench import Call, error
from tests.unit.kafka.coordinator.transaction.transaction_bench import TransactionBench, describe, end

from quorate.kafka.coordinator.internal_topics import STATE_TOPIC
from quorate.kafka.coordinator.transaction.metadata import ONGOING, PREPARE_COMMIT
from quorate.kafka.protocol import Api, ErrorCode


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
