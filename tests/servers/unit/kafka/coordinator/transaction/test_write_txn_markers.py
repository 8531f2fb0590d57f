"""Tests that a partition leader appends a transaction marker, unless it is late."""

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import Call, CoordinatorBench, error, error_codes

from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC
from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL


def marker(
    epoch: int, coordinator: int = 5, version: int = 0, topic: str = "t", numbers: tuple[int, ...] = (0,)
) -> Call:
    row = {
        "producer_id": 7,
        "producer_epoch": epoch,
        "transaction_result": True,
        "topics": [{"name": topic, "partition_indexes": list(numbers)}],
        "coordinator_epoch": coordinator,
        "transaction_version": version,
    }
    return Call(Api.WRITE_TXN_MARKERS, 2, {"markers": [row]})


@pytest.mark.parametrize("topic", ["t", OFFSETS_TOPIC])
def test_late_marker_does_not_end_the_open_transaction(topic: str) -> None:
    bench = CoordinatorBench()
    assert bench.error(marker(3, topic=topic)) == 0
    bench.append(topic, [(None, b"a")], attributes=TRANSACTIONAL, producer_id=7, producer_epoch=3, base_sequence=0)
    assert bench.error(marker(2, topic=topic)) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert bench.error(marker(3, version=2, topic=topic)) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert bench.error(marker(3, coordinator=4, topic=topic)) == ErrorCode.TRANSACTION_COORDINATOR_FENCED
    assert len(bench.stored(topic)) == 2
    for _ in range(2):
        assert bench.error(marker(4, version=2, topic=topic)) == 0, "a coordinator may repeat a marker"
    assert len(bench.stored(topic)) == 4


def test_response_waits_for_the_replicas_and_has_the_result_of_each_partition() -> None:
    bench = CoordinatorBench("t", request_timeout_ms=1000)
    with bench.stalled():
        reply = bench.begin(marker(3, numbers=(2, 0)))
        assert reply() is None
    assert error_codes(reply()) == [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    with bench.stalled():
        assert bench.error(marker(3)) == ErrorCode.REQUEST_TIMED_OUT
    assert bench.ask(Call(Api.WRITE_TXN_MARKERS, 2, {"markers": []}))["markers"] == []


def test_marker_for_offsets_needs_a_loaded_group_coordinator() -> None:
    bench = CoordinatorBench(OFFSETS_TOPIC)
    call = marker(3, topic=OFFSETS_TOPIC)
    with bench.stalled():
        bench.append(OFFSETS_TOPIC, [(None, None)])
        bench.reload()
        assert error(bench.begin(call)()) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    bench.resign()
    assert bench.error(call) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert len(bench.stored(OFFSETS_TOPIC)) == 1
