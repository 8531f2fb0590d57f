"""The log settings take effect in real processes, whether they are set on the topic or in server.properties.

Records carry old timestamps, so that no test has to wait for a time limit.
"""

import ctypes
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.integration.kafka.raw_requests import HOUR, Topic, now_ms
from tests.support.kafka import OURS, Cluster, Node
from tests.support.kafka_wire import Wire
from tests.support.processes import wait_until

from quorate.kafka.config import definitions
from quorate.kafka.log.segment import RECENT
from quorate.kafka.protocol import Api, ErrorCode, encode_request
from quorate.kafka.protocol.batches import Record, build

FREQUENT_JOBS = {
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "50",
    "log.cleaner.backoff.ms": "50",
    "replica.high.watermark.checkpoint.interval.ms": "50",
}
CACHESTAT = 451
ROLLING = {"segment.ms": 1}
"""With these settings, every record that is newer than its predecessor starts a new segment."""
COMPACTED = {**ROLLING, "cleanup.policy": "compact"}


def eventually(condition: Callable[[], object], what: str) -> None:
    # The timeout is below the default file.delete.delay.ms, and below the 30 s after which Linux flushes dirty pages.
    wait_until(lambda: bool(condition()), 25, what)


def dirty_pages(path: Path) -> int:
    """Return the number of the file's pages that are not yet on disk, from cachestat(2)."""
    whole_file, counts = (ctypes.c_uint64 * 2)(), (ctypes.c_uint64 * 5)()
    with path.open("rb") as file:
        if ctypes.CDLL(None).syscall(CACHESTAT, file.fileno(), whole_file, counts, 0):
            pytest.skip("cachestat(2) needs Linux 6.5")
    return int(counts[1] + counts[2])


def write(topic: Topic, keys: bytes, age_ms: int = 3 * HOUR, size: int = 1) -> None:
    """Produce one record for each byte of ``keys``, each a minute newer than the previous one."""
    for number, key in enumerate(keys):
        assert topic.produce(bytes([key]), bytes(size), age_ms - number * 60_000) == 0


def old_records_expire(topic: Topic) -> None:
    write(topic, b"a")
    write(topic, b"b", HOUR // 2)
    eventually(lambda: topic.fetch(1)["log_start_offset"] == 1, "only the older record expires")


def oldest_segment_is_deleted(topic: Topic) -> None:
    write(topic, b"abc", size=1000)
    eventually(lambda: topic.fetch(2)["log_start_offset"] == 1, "two segments stay")


def files_are_removed_at_once(topic: Topic) -> None:
    write(topic, b"a")
    eventually(lambda: topic.files("*1.log") and not topic.files("*0.log*"), "the first segment is removed")


def segments_roll_by_time(topic: Topic) -> None:
    write(topic, b"ab")
    write(topic, b"c", 0)
    eventually(lambda: [int(path.stem) for path in topic.files("*.log")] == [0, 2], "a second segment")


def segments_roll_early(topic: Topic) -> None:
    for step in range(20, 0, -1):
        write(topic, b"a", step * HOUR * 59 // 60)
    eventually(lambda: len(topic.files("*.log")) > 10, "without jitter, every segment has two records")


def segments_roll_by_size(topic: Topic) -> None:
    write(topic, b"ab", size=600_000)
    eventually(lambda: len(topic.files("*.log")) == 2, "a second segment")


def segments_roll_by_index_size(topic: Topic) -> None:
    """The broker adds index entries, and checks the index size, only once for many batches."""
    data = [{"name": topic.name, "partition_data": [{"index": 0, "records": build([Record(b"k", b"v", now_ms())])}]}]
    request = encode_request(Api.PRODUCE, 8, 1, "test", {"acks": -1, "timeout_ms": 60_000, "topic_data": data})
    with Wire(topic.node.host, topic.node.port) as wire:
        for _ in range(2 * RECENT):
            wire.send_frame(request[4:])
            wire.frame()
    eventually(lambda: len(topic.files("*.log")) > 1, "a second segment")


def index_is_dense(topic: Topic) -> None:
    write(topic, b"abcdefghij")
    write(topic, b"k", 0)
    eventually(lambda: any(path.stat().st_size >= 8 * 8 for path in topic.files("*0.index")), "an entry per batch")


def records_are_flushed(topic: Topic) -> None:
    write(topic, b"ab")
    assert topic.record_keys() == [b"a", b"b"]
    eventually(lambda: all(path.stat().st_size and not dirty_pages(path) for path in topic.files("*.log")), "a sync")


def broker_sets_the_timestamp(topic: Topic) -> None:
    before = now_ms()
    assert topic.send(build([Record(b"k", b"v", 1)]))["log_append_time_ms"] >= before


def old_timestamps_are_rejected(topic: Topic) -> None:
    assert (topic.produce(age_ms=HOUR // 2), topic.produce(age_ms=2 * HOUR)) == (0, ErrorCode.INVALID_TIMESTAMP)


def future_timestamps_are_allowed(topic: Topic) -> None:
    assert (topic.produce(age_ms=-2 * HOUR), topic.produce(age_ms=-4 * HOUR)) == (0, ErrorCode.INVALID_TIMESTAMP)


def large_batches_are_rejected(topic: Topic) -> None:
    assert (topic.produce(value=bytes(4000)), topic.produce(value=bytes(5000))) == (0, ErrorCode.MESSAGE_TOO_LARGE)


def large_records_are_rejected(topic: Topic) -> None:
    codes = [
        topic.send(build([Record(b"k", bytes(size), now_ms())], attributes=1))["error_code"] for size in (4000, 6000)
    ]
    assert [bool(code) for code in codes] == [False, True]


def old_values_are_compacted(topic: Topic) -> None:
    write(topic, b"aab")
    eventually(lambda: topic.record_keys() == [b"a", b"b"], "compaction")


def recent_values_are_kept(topic: Topic) -> None:
    write(topic, b"aa")
    write(topic, b"bbc", HOUR // 2)
    eventually(lambda: topic.record_keys() == [b"a", b"b", b"b", b"c"], "compaction of the old records alone")


def a_few_dirty_bytes_are_compacted(topic: Topic) -> None:
    write(topic, b"aab", size=50_000)
    eventually(lambda: topic.record_keys() == [b"a", b"b"], "the first compaction")
    write(topic, b"ccd", 2 * HOUR)
    eventually(lambda: topic.record_keys() == [b"a", b"b", b"c", b"d"], "the second compaction")


def tombstones_are_removed(topic: Topic) -> None:
    assert topic.produce(b"gone", None, HOUR) == 0
    eventually(lambda: topic.produce() == 0 and b"gone" not in topic.record_keys(), "the tombstone is removed")


class Case(NamedTuple):
    """A test of one setting. ``check`` fails unless the setting has ``value``. It also needs ``others``."""

    value: object
    check: Callable[[Topic], None]
    others: dict[str, object] = {}  # noqa: RUF012


CASES = {
    "retention.ms": Case(HOUR, old_records_expire, {**ROLLING}),
    "retention.bytes": Case(2000, oldest_segment_is_deleted, {**ROLLING}),
    "file.delete.delay.ms": Case(0, files_are_removed_at_once, {"retention.ms": 1}),
    "segment.ms": Case(HOUR, segments_roll_by_time),
    "segment.jitter.ms": Case(HOUR, segments_roll_early, {"segment.ms": HOUR}),
    "segment.bytes": Case(1 << 20, segments_roll_by_size),
    "segment.index.bytes": Case(24, segments_roll_by_index_size, {"index.interval.bytes": 1}),
    "index.interval.bytes": Case(1, index_is_dense, {"segment.ms": HOUR}),
    "flush.messages": Case(2, records_are_flushed),
    "flush.ms": Case(10, records_are_flushed),
    "message.timestamp.type": Case("LogAppendTime", broker_sets_the_timestamp),
    "message.timestamp.before.max.ms": Case(HOUR, old_timestamps_are_rejected),
    "message.timestamp.after.max.ms": Case(3 * HOUR, future_timestamps_are_allowed),
    "max.message.bytes": Case(5000, large_batches_are_rejected),
    "max.decompressed.message.bytes": Case(5000, large_records_are_rejected),
    "cleanup.policy": Case("compact", old_values_are_compacted, {**ROLLING, "min.cleanable.dirty.ratio": 0}),
    "min.compaction.lag.ms": Case(HOUR, recent_values_are_kept, {**COMPACTED, "min.cleanable.dirty.ratio": 0}),
    "max.compaction.lag.ms": Case(HOUR, old_values_are_compacted, {**COMPACTED, "min.cleanable.dirty.ratio": 1}),
    "min.cleanable.dirty.ratio": Case(0, a_few_dirty_bytes_are_compacted, {**COMPACTED}),
    "delete.retention.ms": Case(0, tombstones_are_removed, {**COMPACTED, "min.cleanable.dirty.ratio": 0}),
}
"""The cases, by the name of the topic setting."""


def sources() -> Iterator[tuple[str, int, str, object]]:
    """Yield (topic setting, rank, name, value) for each way to set it. Rank 0 is the topic, and the synonyms follow."""
    for setting, case in CASES.items():
        yield setting, 0, setting, case.value
        for rank, (name, factor) in enumerate(definitions.topic()[setting].synonyms, 1):
            yield setting, rank, name, HOUR // factor if factor > 1 else case.value


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Node]]:
    """Yield one node per rank, because a synonym overrides those of higher rank."""
    with ExitStack() as stack:
        clusters = []
        for rank in range(max(rank for _, rank, _, _ in sources()) + 1):
            settings = {name: str(value) for _, own, name, value in sources() if own == rank > 0}
            cluster = Cluster(OURS, tmp_path_factory.mktemp("logs"), settings={**FREQUENT_JOBS, **settings})
            stack.callback(cluster.close)
            cluster.start()
            clusters.append(cluster)
        for cluster in clusters:
            cluster.serving()
        yield [cluster.nodes[0] for cluster in clusters]


@pytest.mark.parametrize(
    ("setting", "rank"), [pytest.param(setting, rank, id=name) for setting, rank, name, _ in sources()]
)
def test_setting_takes_effect(nodes: list[Node], setting: str, rank: int) -> None:
    case = CASES[setting]
    defaults = {name: definitions.topic()[name].default_text for name in CASES if name != setting}
    own = {setting: case.value} if rank == 0 else {}
    case.check(Topic(nodes[rank], setting).create({**(defaults if rank else {}), **case.others, **own}))


@pytest.mark.setting("log.cleaner.enable")
def test_cleaner_can_be_disabled(tmp_path_factory: pytest.TempPathFactory) -> None:
    settings = {**FREQUENT_JOBS, "log.cleaner.enable": "false"}
    with Cluster(OURS, tmp_path_factory.mktemp("logs"), settings=settings) as cluster:
        [node] = cluster.nodes
        compacted = Topic(node, "compacted").create({**COMPACTED, "min.cleanable.dirty.ratio": 0})
        write(compacted, b"aab")
        for number in range(4):  # Retention runs as often as the cleaner would.
            old_records_expire(Topic(node, f"clock{number}").create({**ROLLING, "retention.ms": HOUR}))
        assert compacted.record_keys() == [b"a", b"a", b"b"]
