"""Tests for a group shard: what it loads, when it deletes groups and offsets, and what a failed write leaves behind."""

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import Call, error
from tests.servers.unit.kafka.coordinator.group.group_calls import (
    GroupBench,
    assigned,
    beat,
    commit,
    delete_groups,
    delete_offset,
    fetch,
    heartbeat,
    join,
    leave,
    sync,
    txn_commit,
)
from tests.servers.unit.kafka.coordinator.transaction.transaction_bench import end

from quorate.servers.kafka.coordinator.group import records
from quorate.servers.kafka.coordinator.group.offsets import CommittedOffset
from quorate.servers.kafka.coordinator.group.shard import GROUPS_PER_TURN
from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC
from quorate.servers.kafka.coordinator.transaction.metadata import EMPTY
from quorate.servers.kafka.metadata.image import MetadataDelta, TopicImage
from quorate.servers.kafka.protocol import ErrorCode, unpack


def old_offset(group: str, topic: str = "t", partition: int = 0) -> tuple[bytes, bytes]:
    """Return the record of an offset that was committed long ago, and has no topic id."""
    return records.offset_key((group, topic, partition)), records.offset_value(CommittedOffset(5, -1, "", 0))


def empty_group(bench: GroupBench, kind: str) -> None:
    """Give the group an offset, and a member that leaves."""
    bench.ask(commit())
    if kind == "classic":
        bench.ask(leave(bench.stable()))
    else:
        bench.ask(beat("a"))
        bench.ask(beat("a", -1))
    bench.advance(0.01)


def test_load_skips_the_records_that_it_does_not_know() -> None:
    bench = GroupBench()
    share_group = b"\0\x0b\0\1g"
    bench.append(OFFSETS_TOPIC, [(None, b"a"), (share_group, b"a"), (b"\0\2\0\1\xff", b"a"), old_offset("g")])
    bench.append(OFFSETS_TOPIC, [(b"\0\5\0\1h\0\1a", None), (b"\0\3\0\1g", None)])
    bench.reload()
    assert (bench.groups(), bench.offsets()) == ({"g": "classic Empty"}, {("t", 0): 5})


def test_closed_shard_fails_the_requests_that_wait_for_a_group() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    bench.stable(group_id="rebalancing")
    member = bench.ask(join(group_id="syncing"))["member_id"]
    with bench.stalled():
        calls = [join(group_id="rebalancing"), sync(member, 1, group_id="syncing"), beat("a"), beat("b")]
        calls.append(commit(group_id="simple"))
        replies = [bench.begin(call) for call in calls]
        assert [reply() for reply in replies] == [None] * 5
        bench.resign()
        assert [error(reply()) for reply in replies] == [ErrorCode.NOT_COORDINATOR] * 5


def test_loaded_classic_member_expires_without_a_heartbeat() -> None:
    bench = GroupBench(group_min_session_timeout_ms=1000)
    bench.stable(session_timeout_ms=1000)
    bench.reload()
    assert bench.groups() == {"g": "classic Stable"}
    bench.advance(1.1)
    assert bench.groups() == {"g": "classic Empty"}


# ---- deletion


@pytest.mark.parametrize("kind", ["classic", "consumer"])
def test_group_that_is_being_deleted_accepts_nothing(kind: str) -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    empty_group(bench, kind)
    with bench.stalled():
        reply = bench.begin(delete_groups("g"))
        assert bench.groups() == {"g": f"{kind} Dead"}
        for call in (commit(), join(), sync("a", 1), heartbeat("a", 1), leave("a"), beat("a")):
            assert bench.error(call) == ErrorCode.COORDINATOR_NOT_AVAILABLE, call
        assert bench.error(delete_groups("g")) == bench.error(delete_offset()) == ErrorCode.GROUP_ID_NOT_FOUND
    assert error(reply()) == 0
    for _ in range(2):
        assert (bench.groups(), bench.offsets()) == ({}, {})
        bench.reload()


@pytest.mark.parametrize("kind", ["classic", "consumer"])
def test_group_whose_deletion_fails_is_usable_again(kind: str) -> None:
    bench = GroupBench()
    empty_group(bench, kind)
    with bench.refusing(OFFSETS_TOPIC):
        assert bench.error(delete_groups("g")) == ErrorCode.UNKNOWN_SERVER_ERROR
    assert (bench.groups(), bench.offsets()) == ({"g": f"{kind} Empty"}, {("t", 0): 5})
    assert bench.error(commit()) == 0


def test_offset_that_is_in_flight_during_the_deletion_keeps_its_group() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    with bench.stalled():
        replies = [bench.begin(commit()), bench.begin(delete_groups("g"))]
    assert [error(reply()) for reply in replies] == [0, 0]
    assert (bench.groups(), bench.offsets()) == ({"g": "classic Empty"}, {("t", 0): 5})


def test_deletion_of_a_group_drops_its_offsets_in_open_transactions() -> None:
    bench = GroupBench()
    bench.load(EMPTY)
    for call in (txn_commit(), delete_groups("g"), end(version=5)):
        assert bench.error(call) == 0
    bench.advance(0.01)
    assert bench.offsets() == {}


def test_many_offsets_are_deleted_with_one_result() -> None:
    bench = GroupBench()
    bench.append(OFFSETS_TOPIC, [old_offset("g", partition=number) for number in range(1001)])
    bench.reload()
    shard = bench.broker.coordinators.groups.shards.for_key("g")
    results: list[tuple[ErrorCode, int]] = []
    keys = [("g", "t", number) for number in range(1001)]
    bench.run(lambda: shard.delete_offsets(keys, lambda code: results.append((code, shard.offsets.count()))))
    assert results == [(ErrorCode.NONE, 0)]


def test_metadata_snapshot_removes_the_offsets_of_topics_that_it_lacks() -> None:
    bench = GroupBench()
    bench.create("u")
    bench.ask(commit())
    bench.ask(commit(topic="u"))
    del bench.image.topics["u"]
    delta = MetadataDelta()
    delta.is_snapshot = True
    bench.run(lambda: bench.broker.coordinators.metadata_changed(bench.image, delta))
    assert bench.offsets() == {("t", 0): 5}


# ---- expiry


def test_offset_expires_only_if_nobody_may_use_it() -> None:
    bench = GroupBench(offsets_retention_check_interval_ms=1000)
    bench.create("u")
    kept = ["rebalancing", "workers", "transaction", "regex", "left"]
    names = [*kept, "classic", "consumer", "simple", "pending"]
    bench.append(OFFSETS_TOPIC, [old_offset(name, topic) for name in names for topic in "tu"])
    bench.load(EMPTY)
    bench.stable(group_id="classic")
    bench.stable(group_id="workers", protocol_type="connect")
    bench.ask(leave(bench.stable(group_id="left"), group="left"))
    bench.ask(join(group_id="rebalancing"))
    bench.ask(join(group_id="pending", version=4))
    bench.ask(beat("a", group_id="consumer"))
    bench.ask(beat("a", group_id="regex", subscribed_topic_regex="x"))
    bench.ask(beat("a", group_id="no offsets"))
    for group, topic in (("transaction", "t"), ("transaction", "u"), ("first transaction", "t")):
        assert bench.error(txn_commit(group_id=group, topic=topic)) == 0
    bench.advance(1.1)
    assert {name: "".join(topic for topic, _ in bench.offsets(name)) for name in names} == {
        **dict.fromkeys(kept, "tu"),
        "classic": "t",
        "consumer": "t",
        "simple": "",
        "pending": "",
    }
    assert set(bench.groups()) == {*names, "no offsets", "first transaction"} - {"simple"}


def test_retention_starts_when_the_last_member_leaves_also_for_the_next_coordinator() -> None:
    bench = GroupBench(offsets_retention_minutes=1, offsets_retention_check_interval_ms=5000)
    bench.append(OFFSETS_TOPIC, [old_offset("g")])
    bench.reload()
    bench.ask(leave(bench.stable()))
    bench.ask(commit(version=4, group_id="own retention", retention_time_ms=10_000))
    bench.advance(6)
    assert set(bench.groups()) == {"g", "own retention"}
    bench.advance(40)
    assert set(bench.groups()) == {"g"}
    bench.reload()
    bench.advance(11)
    assert set(bench.groups()) == {"g"}
    bench.advance(5)
    assert bench.groups() == {}


@pytest.mark.parametrize("call", [commit(7), txn_commit(7), beat("a")], ids=["commit", "transaction", "member"])
def test_offset_does_not_expire_while_a_write_that_renews_it_is_in_flight(call: Call) -> None:
    bench = GroupBench(OFFSETS_TOPIC, offsets_retention_check_interval_ms=500)
    bench.append(OFFSETS_TOPIC, [old_offset("g")])
    bench.load(EMPTY)
    with bench.stalled():
        reply = bench.begin(call)
        bench.advance(0.6)
    assert error(reply()) == 0
    assert ("t", 0) in bench.offsets()


def test_all_of_many_groups_expire_in_one_check() -> None:
    bench = GroupBench(offsets_retention_check_interval_ms=500)
    bench.append(OFFSETS_TOPIC, [old_offset(f"g{number}") for number in range(GROUPS_PER_TURN + 1)])
    bench.reload()
    bench.advance(0.6)
    assert bench.groups() == {}


# ---- changes of a consumer group


def test_requests_wait_for_a_change_and_build_on_it() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    with bench.stalled():
        replies = [bench.begin(beat(name)) for name in "abc"]
        assert [reply() for reply in replies] == [None] * 3
        assert bench.consumers()["members"] == []
        assert bench.error(delete_groups("g")) == ErrorCode.NON_EMPTY_GROUP
        classic = bench.begin(join())
    assert [(reply() or {})["member_epoch"] for reply in replies] == [2, 3, 4]
    assert (classic() or {})["generation_id"] == 5


def test_change_that_cannot_be_stored_has_no_effect() -> None:
    bench = GroupBench()
    bench.ask(beat("a"))
    classic = bench.ask(join())["member_id"]
    before = bench.consumers()
    with bench.refusing(OFFSETS_TOPIC):
        for call in (beat("b"), beat("a", -1), join(), leave(classic)):
            assert bench.error(call) == ErrorCode.UNKNOWN_SERVER_ERROR
    assert bench.consumers() == before


def test_silent_member_is_removed_once_the_removal_can_be_stored() -> None:
    bench = GroupBench(
        group_consumer_min_session_timeout_ms=1000,
        group_consumer_session_timeout_ms=1000,
        group_consumer_min_heartbeat_interval_ms=100,
        group_consumer_heartbeat_interval_ms=100,
    )
    bench.ask(beat("a"))
    bench.advance(0.6)
    assert bench.error(beat("a", 2)) == 0
    bench.advance(0.6)
    with bench.refusing(OFFSETS_TOPIC):
        bench.advance(0.6)
        assert bench.groups() == {"g": "consumer Stable"}
    bench.advance(1)
    assert bench.groups() == {"g": "consumer Empty"}


def test_empty_consumer_group_becomes_classic_and_back() -> None:
    bench = GroupBench()
    empty_group(bench, "consumer")
    bench.ask(leave(bench.stable()))
    bench.advance(0.01)
    bench.reload()
    assert bench.groups() == {"g": "classic Empty"}
    assert bench.ask(beat("a"))["member_epoch"] == 2
    bench.reload()
    assert (bench.groups(), bench.offsets()) == ({"g": "consumer Stable"}, {("t", 0): 5})


def test_each_pending_member_expires_on_time_also_in_a_group_that_replaces_a_deleted_one() -> None:
    bench = GroupBench(group_min_session_timeout_ms=100)
    bench.ask(join(version=4, session_timeout_ms=100))
    assert bench.error(delete_groups("g")) == 0
    for timeouts in ((300,), (400, 200)):
        members = [bench.ask(join(version=4, session_timeout_ms=each))["member_id"] for each in timeouts]
        bench.advance(0.5)
        assert {bench.error(join(member)) for member in members} == {ErrorCode.UNKNOWN_MEMBER_ID}


def test_offset_in_an_open_transaction_does_not_expire_with_its_predecessor(caplog: pytest.LogCaptureFixture) -> None:
    bench = GroupBench(offsets_retention_check_interval_ms=500)
    bench.append(OFFSETS_TOPIC, [old_offset("g")])
    bench.load(EMPTY)
    bench.ask(txn_commit(7))
    bench.reload()
    bench.advance(0.6)
    bench.ask(end(version=5))
    bench.advance(0.01)
    bench.reload()
    assert bench.offsets() == {("t", 0): 7}
    assert "invalid record" not in caplog.text


@pytest.mark.parametrize("transactional", [False, True])
def test_tombstones_of_a_deleted_topic_precede_the_commits_for_its_successor(transactional: bool) -> None:
    bench = GroupBench()
    bench.ask(commit(partition=0))
    bench.ask(commit(partition=1))
    shard = bench.broker.coordinators.groups.shards.for_key("g")
    delta = MetadataDelta()
    delta.deleted[b"?" * 16] = TopicImage("t", b"?" * 16, [])
    offsets = [(("g", "t", 0), CommittedOffset(7, -1, "", 0))]

    def turn() -> None:
        bench.broker.coordinators.metadata_changed(bench.image, delta)
        if transactional:
            shard.commit_in_transaction(7, 3, offsets, lambda code: None)
        else:
            shard.commit(offsets, lambda code: None)

    bench.run(turn)
    assert bench.offsets() == ({} if transactional else {("t", 0): 7})
    assert bench.error(fetch([{"name": "t", "partition_indexes": [0]}], stable=True)) == (
        ErrorCode.UNSTABLE_OFFSET_COMMIT if transactional else 0
    )


def test_group_is_deleted_once_however_many_checks_find_it_expired() -> None:
    bench = GroupBench(OFFSETS_TOPIC, offsets_retention_check_interval_ms=200)
    bench.append(OFFSETS_TOPIC, [old_offset("g")])
    bench.reload()
    with bench.stalled():
        bench.advance(0.7)
    assert [value for _, value in bench.stored(OFFSETS_TOPIC)[1:]] == [None, None]


# ---- what the next coordinator loads


def compacted(bench: GroupBench) -> dict[bytes, bytes]:
    """Return the records that compaction keeps."""
    return {key: value for key, value in dict(bench.stored(OFFSETS_TOPIC)).items() if key and value}


def test_group_that_changes_its_protocol_leaves_no_records_of_the_old_one() -> None:
    bench = GroupBench()
    empty_group(bench, "consumer")
    bench.stable()
    assert {records.key_version(key) for key in compacted(bench)} == {1, records.GROUP}
    bench.ask(beat("a"))
    assert records.group_key("g") not in compacted(bench)
    before = bench.env.wall_ms()
    bench.ask(beat("a", -1))
    bench.advance(0.01)
    stored = compacted(bench)
    assert {records.key_version(key) for key in stored} == {1, records.GROUP}
    assert unpack(("GroupMetadataValue",), stored[records.group_key("g")])[2]["current_state_timestamp"] >= before


def test_loaded_consumer_group_keeps_the_members_that_stayed_until_their_sessions_end() -> None:
    bench = GroupBench(
        group_consumer_min_session_timeout_ms=1000,
        group_consumer_session_timeout_ms=1000,
        group_consumer_min_heartbeat_interval_ms=100,
        group_consumer_heartbeat_interval_ms=100,
    )
    for call in (beat("a"), beat("b"), beat("b", -1)):
        bench.ask(call)
    before = bench.consumers()
    bench.reload()
    assert bench.consumers() == before
    bench.advance(1.1)
    assert bench.groups() == {"g": "consumer Empty"}


def test_retention_starts_with_the_load_if_the_record_of_the_group_has_no_time() -> None:
    bench = GroupBench(offsets_retention_check_interval_ms=200)
    for name, since in (("unknown", -1), ("old", 0)):
        value = records.group_value({"protocol_type": "consumer", "current_state_timestamp": since})
        bench.append(OFFSETS_TOPIC, [(records.group_key(name), value), old_offset(name)])
    bench.reload()
    bench.advance(0.3)
    assert list(bench.groups()) == ["unknown"]


def test_shard_that_is_closed_while_it_loads_never_serves() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    with bench.stalled():
        bench.append(OFFSETS_TOPIC, [old_offset("g")])
        bench.reload()
        shard = bench.broker.coordinators.groups.shards.by_partition[0]
        bench.resign()
    assert not shard.loaded


def test_load_keeps_the_pending_offset_of_a_topic_that_replaces_a_deleted_one() -> None:
    bench = GroupBench()
    bench.load(EMPTY)
    old = records.offset_value(CommittedOffset(5, -1, "", 0, topic_id=b"?" * 16))
    bench.append(OFFSETS_TOPIC, [(records.offset_key(("g", "t", number)), old) for number in (0, 1)])
    bench.ask(txn_commit(7))
    bench.reload()
    bench.ask(end(version=5))
    bench.advance(0.01)
    assert bench.offsets() == {("t", 0): 7}


def test_deleted_topic_takes_only_its_own_offsets_also_from_a_shard_that_loads() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    bench.create("u")
    with bench.stalled():
        bench.append(OFFSETS_TOPIC, [old_offset("g", topic) for topic in "tu"])
        bench.reload()
        bench.delete("u")
    assert bench.offsets() == {("t", 0): 5}


def test_member_gets_the_partitions_of_a_topic_that_is_created_later() -> None:
    bench = GroupBench()
    for epoch in (0, 2):
        bench.ask(beat("a", epoch, subscribed_topic_names=["u"]))
    bench.create("u")
    assert assigned(bench.ask(beat("a", 2))) == [0]


def test_check_for_expired_offsets_is_repeated() -> None:
    bench = GroupBench(offsets_retention_check_interval_ms=100)
    bench.advance(0.25)
    bench.ask(commit(version=4, retention_time_ms=1))
    bench.advance(0.2)
    assert bench.groups() == {}
