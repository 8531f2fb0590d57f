"""Tests that count work: it grows linearly with partitions and groups, and a turn of the event loop does a part."""

from collections.abc import Callable
from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest
from tests.servers.unit.kafka.coordinator.group.group_requests import commit, committed, coordinator, create
from tests.support.clock import Clock
from tests.support.kafka_logs import START_MS, LogBench, batch
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.apis.metadata import MetadataApis
from quorate.servers.kafka.controller import alter_partition
from quorate.servers.kafka.coordinator import loader
from quorate.servers.kafka.coordinator.group import shard
from quorate.servers.kafka.coordinator.group.consumer.topics import TopicResolver
from quorate.servers.kafka.coordinator.turn_queue import TurnQueue
from quorate.servers.kafka.log import directory
from quorate.servers.kafka.log.checkpoints import pack_offsets, unpack_offsets
from quorate.servers.kafka.log.cleaner import cleaner
from quorate.servers.kafka.log.file_names import HIGH_WATERMARKS, RECOVERY_POINTS, START_OFFSETS, TOPIC_IDS
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage, TopicImage
from quorate.servers.kafka.protocol import Api
from quorate.servers.kafka.protocol.batches import Record, build
from quorate.servers.kafka.protocol.record_loops import STEP
from quorate.servers.kafka.replication import replica_manager

pytestmark = pytest.mark.slow

LOGS = 20
Spy = Callable[[Any, str], list[tuple[Any, ...]]]


@pytest.fixture
def spy(monkeypatch: pytest.MonkeyPatch) -> Spy:
    """Return a function that records the arguments of every call of ``owner.name`` in the list that it returns."""

    def watch(owner: Any, name: str) -> list[tuple[Any, ...]]:
        calls: list[tuple[Any, ...]] = []
        original = getattr(owner, name)

        def record(*arguments: Any) -> Any:
            calls.append(arguments)
            return original(*arguments)

        monkeypatch.setattr(owner, name, record)
        return calls

    return watch


# ---- logs


def fill(bench: LogBench, data: Callable[[], Any]) -> list[PartitionLog]:
    """Create LOGS logs with three committed batches each."""
    logs = [bench.log("t", number) for number in range(LOGS)]
    for log in logs * 3:
        log.append_as_leader(data(), 0, bench.env.wall_ms())
    bench.settle(1000)
    for log in logs:
        log.high_watermark = log.end_offset
    return logs


def test_deletions_in_successive_turns_share_their_checkpoints(spy: Spy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory, "_LOGS_PER_MS", 1)
    bench = LogBench()
    logs = fill(bench, batch)
    barriers = spy(directory, "write_barrier")
    for log in logs:
        bench.directory.delete(log)
        bench.settle(1)
    bench.settle(1000)
    assert len(barriers) <= 2
    assert sum(name.endswith("-delete") for name in bench.files.list("")) == LOGS


def test_a_deletion_cuts_its_entries_out_of_the_checkpoints(spy: Spy) -> None:
    bench = LogBench()
    # The entries of these two contain the text "t 1".
    bench.log("at", 1)
    bench.log("t", 10)
    logs = fill(bench, batch)
    bench.directory.delete(logs[0])
    bench.settle(6000)
    packed = spy(directory, "pack_offsets")
    for log in (logs[1], logs[-1], bench.log("unlisted")):
        bench.directory.delete(log)
    bench.settle(500)
    assert not packed
    expected = set(bench.directory.logs)
    bench.crash(power_lost=True)
    restarted = bench.start()
    assert set(restarted.logs) == expected
    assert not restarted.missing
    for name in (HIGH_WATERMARKS, RECOVERY_POINTS, START_OFFSETS, TOPIC_IDS):
        assert set(unpack_offsets(bench.disk.read(name)) or ()) == expected, name


def test_a_log_that_is_set_aside_is_in_the_checkpoint_until_it_is_forgotten() -> None:
    bench = LogBench()
    logs = fill(bench, batch)

    def stored_after_deleting(log: PartitionLog) -> int | None:
        bench.directory.delete(log)
        bench.settle(500)
        return (unpack_offsets(bench.disk.read(HIGH_WATERMARKS)) or {}).get(("t", 0))

    assert stored_after_deleting(logs[1]) == 3
    bench.directory.set_aside(logs[0], "a test")
    assert stored_after_deleting(logs[2]) == 3
    bench.directory.forget_missing(("t", 0))
    assert stored_after_deleting(logs[3]) is None


def test_periodic_checkpoints_take_separate_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory, "_LOGS_PER_MS", 1)
    bench = LogBench()
    fill(bench, batch)
    bench.settle(6000)
    times: list[int] = []

    def pack(offsets: directory.Offsets) -> bytes:
        if len(offsets) == LOGS:
            times.append(bench.env.now())
        return pack_offsets(offsets)

    monkeypatch.setattr(directory, "pack_offsets", pack)
    bench.settle(60_000)
    assert len(set(times)) == len(times) > 12


def test_retention_yields_and_shares_the_checkpoint(spy: Spy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory, "_LOGS_PER_MS", 1)
    monkeypatch.setattr(directory, "LOGS_PER_TURN", 5)
    bench = LogBench(retention_ms=1)
    logs = fill(bench, batch)
    packed = spy(directory, "pack_offsets")
    bench.directory.delete_old(lambda: None)
    assert sum(log.start_offset > 0 for log in logs) == 5
    bench.settle(1000)
    assert all(log.start_offset == log.end_offset for log in logs)
    assert len(packed) == 1


def test_the_cleaner_ranks_the_logs_once_per_round(spy: Spy) -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=100)
    logs = fill(bench, lambda: build([Record(b"key", b"value", START_MS)]))
    ranked = spy(cleaner, "_cleanable_ratio")
    bench.settle(40_000)
    assert all(log.evidence.cleaned_offset == 2 for log in logs)
    assert len(ranked) <= 3 * LOGS


def test_old_batches_are_read_once_for_their_verification(spy: Spy) -> None:
    bench = LogBench(segment_bytes=4 << 20)
    log = bench.log()
    for _ in range(300):
        log.append_as_leader(batch(size=16_000), 0, START_MS)
    bench.settle()
    reads = spy(bench.disk, "read_later")
    found = bench.wait(lambda done: log.read(70, 1 << 20, 300, done))
    assert 1_000_000 < found.length < sum(length for _, _, _, length, _ in reads) < 1.1 * found.length


def test_a_search_by_time_finds_each_record_of_a_large_batch() -> None:
    bench = LogBench()
    log = bench.log()
    log.append_as_leader(batch(2 * STEP + 1), 0, START_MS)
    bench.settle()
    for offset in (0, STEP - 1, STEP, 2 * STEP):
        found = bench.wait(partial(log.offset_for_time, START_MS + offset))
        assert (found.offset, found.timestamp) == (offset, START_MS + offset)


# ---- partitions


def test_a_page_of_partitions_checks_each_placement_once(spy: Spy) -> None:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t", 10)
    placements = spy(MetadataApis, "_placement")
    cursor = {"topic_name": "t", "partition_index": 4}
    response = client.request(Api.DESCRIBE_TOPIC_PARTITIONS, 0, topics=[], response_partition_limit=2, cursor=cursor)
    assert [row["partition_index"] for row in response["topics"][0]["partitions"]] == [4, 5]
    assert len(placements) == 1


def test_a_regular_expression_is_matched_only_with_new_topics(monkeypatch: pytest.MonkeyPatch) -> None:
    image, matched = MetadataImage("c"), Mock(wraps=lambda name: name.startswith("a"))
    monkeypatch.setattr("quorate.servers.kafka.coordinator.group.consumer.topics.matcher", lambda regex: matched)
    resolver = TopicResolver(image)

    def change(created: str, deleted: str) -> None:
        delta = MetadataDelta()
        delta.deleted = {name.encode(): image.topics.pop(name) for name in deleted.split()}
        for name in created.split():
            image.topics[name], delta.topics[name] = TopicImage(name, name.encode(), []), set()
        resolver.metadata_changed(delta)

    change("a1 a2 b1 b2", "")
    assert (resolver._matching("a.*"), matched.call_count) == ({"a1", "a2"}, 4)
    change("a3", "a1")
    assert (resolver._matching("a.*"), matched.call_count) == ({"a2", "a3"}, 5)
    for number in range(4):
        change(f"a{number + 4}", f"a{number + 3}")
    assert not resolver._matches


def test_isr_changes_go_into_bounded_requests(spy: Spy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_manager, "_PROPOSALS_PER_REQUEST", 2)
    nodes = Nodes(3, default_replication_factor=3)
    nodes.serve()
    create(Client(nodes, 1), "t", 15)
    states = nodes.nodes[1].metadata.image.topics["t"].partitions
    nodes.stop(3)
    nodes.until(lambda: all(len(state.isr) == 2 for state in states))
    changes = spy(alter_partition, "_alter")
    nodes.start(3)
    nodes.until(lambda: all(len(state.isr) == 3 for state in states))
    builders = [call[0] for call in changes]
    assert max(map(builders.count, builders)) == 2


# ---- groups


def test_the_turn_queue_runs_one_callback_per_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    env = Clock()
    turns: list[Callable[[], None]] = []
    monkeypatch.setattr(env, "call_soon", turns.append)
    queue = TurnQueue(env)
    done: list[int] = []
    queue.add(lambda: done.append(1))
    queue.add(lambda: queue.add(lambda: done.append(2)))
    for expected in ([1], [1], [1, 2]):
        assert len(turns) == 1
        turns.pop()()
        assert done == expected
    assert not turns


class Groups:
    """One node with twelve groups in two shards. The callbacks of the turn queue wait in ``held``."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.nodes = Nodes(offsets_topic_num_partitions=2, offsets_retention_check_interval_ms=5000)
        self.nodes.serve()
        self.client = coordinator(self.nodes, "g0")
        create(self.client, "t")
        for number in range(12):
            assert commit(coordinator(self.nodes, f"g{number}"), f"g{number}", {0: 1}) == {0: 0}
        self.held: list[Callable[[], None]] = []
        monkeypatch.setattr(TurnQueue, "add", lambda _, callback: self.held.append(callback))

    def work_per_turn(self, calls: list[tuple[Any, ...]]) -> list[int]:
        """Run the held callbacks. Return the number of calls before the first one, and during each."""
        counts = [len(calls)]
        while self.held:
            self.held.pop(0)()
            counts.append(len(calls) - sum(counts))
        return counts


def test_shards_take_turns_to_load(spy: Spy, monkeypatch: pytest.MonkeyPatch) -> None:
    groups = Groups(monkeypatch)
    groups.nodes.stop(1)
    replayed = spy(shard.GroupShard, "_replay")
    groups.nodes.start(1)
    groups.nodes.until(lambda: len(groups.held) == 2)
    assert groups.work_per_turn(replayed) == [0, 6, 6]


@pytest.mark.patches
def test_large_records_end_a_turn_of_the_loader(spy: Spy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loader, "BYTES_PER_TURN", 1)
    groups = Groups(monkeypatch)
    groups.nodes.stop(1)
    replayed = spy(shard.GroupShard, "_replay")
    groups.nodes.start(1)
    groups.nodes.until(lambda: len(groups.held) == 2)
    assert groups.work_per_turn(replayed) == [0, *[1] * 12, 0, 0]


def test_expiry_checks_a_bounded_number_of_groups_per_turn(spy: Spy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shard, "GROUPS_PER_TURN", 4)
    groups = Groups(monkeypatch)
    checked = spy(shard.GroupShard, "_expire_group")
    groups.nodes.advance(5)
    assert groups.work_per_turn(checked) == [0, 4, 4, 2, 2]


def test_offsets_of_a_deleted_topic_go_in_turns_and_before_new_commits(
    spy: Spy, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = Groups(monkeypatch)
    scans = spy(shard.GroupShard, "delete_offsets_if")
    groups.client.request(Api.DELETE_TOPICS, 5, topic_names=["t"], timeout_ms=1000)
    create(groups.client, "t")
    assert not scans
    assert commit(groups.client, "g0", {0: 7}) == {0: 0}
    assert sorted(groups.work_per_turn(scans)) == [0, 1, 1]
    groups.nodes.advance(1)
    assert [committed(groups.client, f"g{number}") for number in range(12)] == [{0: 7}] + [{}] * 11
