"""Tests for OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete: who may change an offset, and who sees it."""

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import error, set_leaders
from tests.servers.unit.kafka.coordinator.group.group_calls import (
    GroupBench,
    beat,
    commit,
    delete_offset,
    fetch,
    join,
    txn_commit,
)
from tests.servers.unit.kafka.coordinator.transaction.transaction_bench import add_offsets, end

from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC, STATE_TOPIC
from quorate.servers.kafka.coordinator.transaction.metadata import EMPTY
from quorate.servers.kafka.protocol import ErrorCode
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL

FIRST = [{"name": "t", "partition_indexes": [0]}]


def test_invalid_commit_stores_nothing_and_creates_no_group() -> None:
    bench = GroupBench(offset_metadata_max_bytes=10)
    bench.load(EMPTY)
    cases = {
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: [
            *(commit(topic="missing"), commit(partition=-1), txn_commit(partition=2)),
            commit(version=10, topic=bench.image.topics["t"].id, partition=2),
        ],
        ErrorCode.UNKNOWN_TOPIC_ID: [commit(version=10, topic=b"?" * 16), txn_commit(version=6, topic=b"?" * 16)],
        ErrorCode.OFFSET_METADATA_TOO_LARGE: [commit(metadata="a" * 11)],
        ErrorCode.INVALID_GROUP_ID: [txn_commit(group_id="")],
        ErrorCode.INVALID_TXN_STATE: [txn_commit(version=3)],
        ErrorCode.TRANSACTION_ABORTABLE: [txn_commit(version=4)],
        ErrorCode.INVALID_PRODUCER_EPOCH: [txn_commit(version=3, epoch=2), txn_commit(epoch=2)],
    }
    for code, calls in cases.items():
        assert [bench.error(call) for call in calls] == [code] * len(calls)
    assert bench.history() == ["Empty"]
    by_id = txn_commit(version=6, generation=1, topic=bench.image.topics["t"].id)
    assert bench.error(commit(generation=1)) == bench.error(by_id) == ErrorCode.GROUP_ID_NOT_FOUND
    for call in (commit(version=8, generation=1), txn_commit(generation=1)):
        assert bench.error(call) == ErrorCode.ILLEGAL_GENERATION
    assert (bench.groups(), bench.stored(OFFSETS_TOPIC)) == ({}, [])


def test_producer_that_a_marker_has_fenced_cannot_commit() -> None:
    bench = GroupBench(transaction_partition_verification_enable=False)
    header = {"attributes": TRANSACTIONAL | CONTROL, "producer_id": 7, "producer_epoch": 4}
    bench.append(OFFSETS_TOPIC, [(bytes(4), bytes(6))], **header)
    assert bench.error(txn_commit(version=3)) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert bench.groups() == {}
    assert bench.error(txn_commit(version=3, epoch=4)) == 0


def test_zombie_consumer_cannot_commit_in_a_transaction() -> None:
    bench = GroupBench()
    bench.load(EMPTY)
    member = bench.stable()
    assert bench.error(txn_commit(member=member, generation=0)) == ErrorCode.ILLEGAL_GENERATION
    assert bench.error(txn_commit(member="other", generation=1)) == ErrorCode.UNKNOWN_MEMBER_ID
    assert bench.error(fetch(FIRST, stable=True)) == 0
    assert bench.error(txn_commit(member=member, generation=1)) == 0
    assert bench.error(fetch(FIRST, stable=True)) == ErrorCode.UNSTABLE_OFFSET_COMMIT
    assert bench.error(fetch(FIRST)) == 0


def test_member_of_a_consumer_group_needs_its_epoch_and_a_version_that_has_it() -> None:
    bench = GroupBench()
    bench.load(EMPTY)
    classic = bench.stable()
    epoch = bench.ask(beat("a"))["member_epoch"]
    for call, code in (
        (commit(version=8, member="a", generation=epoch), ErrorCode.UNSUPPORTED_VERSION),
        (commit(version=8, member="b", generation=epoch), ErrorCode.UNKNOWN_MEMBER_ID),
        (commit(version=8, member=classic, generation=1), 0),
        (commit(member="a", generation=epoch), 0),
        (txn_commit(member="a", generation=epoch), 0),
        (txn_commit(member="a", generation=epoch - 1), ErrorCode.ILLEGAL_GENERATION),
        (fetch(member_id="a", member_epoch=epoch), 0),
        (fetch(member_id="a", member_epoch=epoch - 1), ErrorCode.STALE_MEMBER_EPOCH),
        (fetch(version=7), 0),
    ):
        assert bench.error(call) == code, call


def test_offsets_are_served_only_by_a_coordinator_that_has_loaded() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    calls = [commit(), txn_commit(), fetch(), fetch(version=2), fetch(FIRST, version=1), delete_offset()]
    with bench.stalled():
        bench.begin(commit())
        bench.reload()
        assert {bench.error(call) for call in calls} == {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
        assert bench.error(txn_commit(version=1)) == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert bench.offsets() == {("t", 0): 5}
    bench.resign()
    assert {bench.error(call) for call in (*calls, txn_commit(version=1))} == {ErrorCode.NOT_COORDINATOR}
    assert bench.ask(fetch(FIRST, version=2))["topics"] == []


def test_commit_is_retriable_if_the_transaction_coordinator_is_unreachable() -> None:
    bench = GroupBench()
    set_leaders(bench.image, STATE_TOPIC, 9)
    assert bench.error(txn_commit()) == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS


def test_offset_is_visible_only_when_it_is_committed() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    with bench.stalled():
        reply = bench.begin(commit())
        assert (reply(), bench.offsets()) == (None, {})
    assert (error(reply()), bench.offsets()) == (0, {("t", 0): 5})


def test_offsets_are_fetched_by_topic_name_or_id() -> None:
    bench = GroupBench()
    topic_id = bench.image.topics["t"].id
    assert bench.error(commit(metadata="note")) == 0
    wanted = [{"topic_id": topic_id, "partition_indexes": [0]}]
    for call in (fetch(FIRST, version=1), fetch(FIRST, version=7), fetch(wanted, version=10), fetch(version=10)):
        response = bench.ask(call)
        (topic,) = (response["groups"][0] if call.version >= 8 else response)["topics"]
        assert topic["topic_id"] == topic_id if call.version == 10 else topic["name"] == "t"
        assert [(row["committed_offset"], row["metadata"]) for row in topic["partitions"]] == [(5, "note")]
    unknown = [{"topic_id": b"?" * 16, "partition_indexes": [0]}]
    assert bench.error(fetch(unknown, version=10)) == ErrorCode.UNKNOWN_TOPIC_ID


def test_offset_of_a_deleted_topic_is_hidden_until_its_tombstone_is_written() -> None:
    bench = GroupBench()
    bench.ask(commit())
    with bench.refusing(OFFSETS_TOPIC):
        bench.delete("t")
    assert bench.offsets() == {("t", 0): -1}
    assert bench.ask(fetch(version=10))["groups"][0]["topics"] == []
    bench.create("t")
    assert bench.offsets() == {("t", 0): -1}
    bench.reload()
    assert bench.offsets() == {}


def test_offset_is_deleted_only_if_no_member_may_use_it() -> None:
    bench = GroupBench()
    bench.create("u")
    bench.ask(commit(topic="u"))
    bench.ask(commit())
    bench.stable()
    bench.ask(join(group_id="workers", protocol_type="connect"))
    written = len(bench.stored(OFFSETS_TOPIC))
    for call, code in (
        (delete_offset(group=""), ErrorCode.INVALID_GROUP_ID),
        (delete_offset(group="workers"), ErrorCode.NON_EMPTY_GROUP),
        (delete_offset("missing"), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (delete_offset("u", 1), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (delete_offset(), ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC),
    ):
        assert bench.error(call) == code
    with bench.refusing(OFFSETS_TOPIC):
        assert bench.error(delete_offset("u")) == ErrorCode.UNKNOWN_SERVER_ERROR
    assert len(bench.offsets()) == 2
    assert bench.error(delete_offset("u")) == bench.error(delete_offset("u")) == 0
    assert len(bench.stored(OFFSETS_TOPIC)) == written + 1
    bench.reload()
    assert bench.offsets() == {("t", 0): 5}


@pytest.mark.parametrize("reloaded", [False, True])
def test_last_record_of_an_offset_wins_unless_its_transaction_aborts(reloaded: bool) -> None:
    bench = GroupBench()
    bench.load(EMPTY)
    for calls, expected in (
        ([commit(1), txn_commit(2, version=3), end(False)], 1),
        ([commit(3), txn_commit(4, version=3), end()], 4),
        ([txn_commit(5, version=3), commit(6), end()], 6),
        ([delete_offset(), txn_commit(7, version=3), delete_offset(), end()], None),
    ):
        for call in (add_offsets(), *calls):
            assert bench.error(call) == 0
            if reloaded and expected is not None:
                bench.reload()
        bench.advance(0.01)
        if reloaded:
            bench.reload()
        assert bench.offsets().get(("t", 0)) == expected
