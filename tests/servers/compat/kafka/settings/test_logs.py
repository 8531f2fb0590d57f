"""The log settings take effect in real processes, from every source and on both topologies.

Records carry old timestamps, so that no test has to wait for a time limit.
"""

import ctypes
import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import cache
from itertools import groupby, product
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from tests.servers.compat.kafka.settings.dynamic_changes import alter
from tests.servers.compat.kafka.settings.topologies import TOPOLOGIES, combined_in_ci, separate_in_ci
from tests.servers.integration.kafka.raw_requests import HOUR_MS, Topic, configure, now_ms
from tests.support.kafka import OURS, Cluster, Node
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.servers.kafka.config import definitions
from quorate.servers.kafka.log.segment import RECENT
from quorate.servers.kafka.metadata.image import BROKER, TOPIC
from quorate.servers.kafka.protocol import Api, ErrorCode, encode_request
from quorate.servers.kafka.protocol.batches import Record, build, read_batch
from quorate.servers.kafka.protocol.compression import GZIP, LZ4, ZSTD

FREQUENT_JOBS = {
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "50",
    "log.cleaner.backoff.ms": "50",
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


def write(topic: Topic, keys: bytes, age_ms: int = 3 * HOUR_MS, size: int = 1) -> None:
    """Produce one record for each byte of ``keys``, each a minute newer than the previous one."""
    for number, key in enumerate(keys):
        assert topic.produce(bytes([key]), bytes(size), age_ms - number * 60_000) == 0


def old_records_expire(topic: Topic) -> None:
    write(topic, b"a")
    write(topic, b"b", HOUR_MS // 2)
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
        write(topic, b"a", step * HOUR_MS * 59 // 60)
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
    assert (topic.produce(age_ms=HOUR_MS // 2), topic.produce(age_ms=2 * HOUR_MS)) == (0, ErrorCode.INVALID_TIMESTAMP)


def future_timestamps_are_allowed(topic: Topic) -> None:
    assert (topic.produce(age_ms=-2 * HOUR_MS), topic.produce(age_ms=-4 * HOUR_MS)) == (0, ErrorCode.INVALID_TIMESTAMP)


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
    write(topic, b"bbc", HOUR_MS // 2)
    eventually(lambda: topic.record_keys() == [b"a", b"b", b"b", b"c"], "compaction of the old records alone")


def a_few_dirty_bytes_are_compacted(topic: Topic) -> None:
    write(topic, b"aa", size=50_000)
    write(topic, b"b", 5 * HOUR_MS // 2)  # This record is in the active segment, so it is dirty in the second round.
    eventually(lambda: topic.record_keys() == [b"a", b"b"], "the first compaction")
    write(topic, b"ccd", 2 * HOUR_MS)
    eventually(lambda: topic.record_keys() == [b"a", b"b", b"c", b"d"], "the second compaction")


def tombstones_are_removed(topic: Topic) -> None:
    assert topic.produce(b"gone", None, HOUR_MS) == 0
    eventually(lambda: topic.produce() == 0 and b"gone" not in topic.record_keys(), "the tombstone is removed")


def stored_size(topic: Topic, codec: int) -> float:
    """Produce uncompressed text. Return its stored size, relative to the size at the codec's default level."""
    words = random.Random(1).choices(range(2000), k=10_000)
    records = [Record(b"k", " ".join(map(str, words)).encode(), now_ms())]
    assert topic.send(build(records))["error_code"] == 0
    header = read_batch(topic.fetch()["records"])
    assert header.codec == codec
    return header.size / len(build(records, attributes=codec))


def batches_are_recompressed(topic: Topic) -> None:
    assert stored_size(topic, ZSTD) == 1


def gzip_is_weaker(topic: Topic) -> None:
    assert stored_size(topic, GZIP) > 1.05


def lz4_is_stronger(topic: Topic) -> None:
    assert stored_size(topic, LZ4) < 0.95


def zstd_is_weaker(topic: Topic) -> None:
    assert stored_size(topic, ZSTD) > 1.05


class Case(NamedTuple):
    """A test of one setting. ``check`` fails unless the setting has ``value``. It also needs ``others``."""

    value: object
    check: Callable[[Topic], None]
    others: dict[str, object] = {}  # noqa: RUF012


CASES = {
    "retention.ms": Case(HOUR_MS, old_records_expire, {**ROLLING}),
    "retention.bytes": Case(2000, oldest_segment_is_deleted, {**ROLLING}),
    "file.delete.delay.ms": Case(0, files_are_removed_at_once, {"retention.ms": 1}),
    "segment.ms": Case(HOUR_MS, segments_roll_by_time),
    "segment.jitter.ms": Case(HOUR_MS, segments_roll_early, {"segment.ms": HOUR_MS}),
    "segment.bytes": Case(1 << 20, segments_roll_by_size),
    "segment.index.bytes": Case(24, segments_roll_by_index_size, {"index.interval.bytes": 1}),
    "index.interval.bytes": Case(1, index_is_dense, {"segment.ms": HOUR_MS}),
    "flush.messages": Case(2, records_are_flushed),
    "flush.ms": Case(10, records_are_flushed),
    "message.timestamp.type": Case("LogAppendTime", broker_sets_the_timestamp),
    "message.timestamp.before.max.ms": Case(HOUR_MS, old_timestamps_are_rejected),
    "message.timestamp.after.max.ms": Case(3 * HOUR_MS, future_timestamps_are_allowed),
    "max.message.bytes": Case(5000, large_batches_are_rejected),
    "max.decompressed.message.bytes": Case(5000, large_records_are_rejected),
    "compression.type": Case("zstd", batches_are_recompressed),
    "compression.gzip.level": Case(1, gzip_is_weaker, {"compression.type": "gzip"}),
    "compression.lz4.level": Case(12, lz4_is_stronger, {"compression.type": "lz4"}),
    "compression.zstd.level": Case(-1000, zstd_is_weaker, {"compression.type": "zstd"}),
    "cleanup.policy": Case("compact", old_values_are_compacted, {**ROLLING, "min.cleanable.dirty.ratio": 0}),
    "min.compaction.lag.ms": Case(HOUR_MS, recent_values_are_kept, {**COMPACTED, "min.cleanable.dirty.ratio": 0}),
    "max.compaction.lag.ms": Case(HOUR_MS, old_values_are_compacted, {**COMPACTED, "min.cleanable.dirty.ratio": 1}),
    "min.cleanable.dirty.ratio": Case(0, a_few_dirty_bytes_are_compacted, {**COMPACTED}),
    "delete.retention.ms": Case(0, tombstones_are_removed, {**COMPACTED, "min.cleanable.dirty.ratio": 0}),
}
"""The cases, by the name of the topic setting."""


CREATED, ALTERED, ALL_BROKERS, ONE_BROKER = "created", "altered", "all-brokers", "one-broker"
FILES = ("file", "file-second-synonym", "file-third-synonym")
"""The sources of a value. A broker setting hides its later synonyms, so each rank of synonym has its own file."""


def sources() -> Iterator[tuple[str, str, str, object]]:
    """Yield (topic setting, source, name, value) for each way to set it."""
    for setting, case in CASES.items():
        yield from ((setting, source, setting, case.value) for source in (CREATED, ALTERED))
        for source, (name, factor) in zip(FILES, definitions.topic()[setting].synonyms, strict=False):
            yield setting, source, name, HOUR_MS // factor if factor > 1 else case.value
            if definitions.broker()[name].update:
                yield from ((setting, dynamic, name, case.value) for dynamic in (ALL_BROKERS, ONE_BROKER))


def settings_of(source: str) -> dict[str, object]:
    return {name: value for _, own, name, value in sources() if own == source}


def cluster_with(folder: Path, controllers: int, settings: Mapping[str, object]) -> Cluster:
    """Return a cluster of one broker with these settings. A separate controller does not have them."""
    # The long session keeps the broker from being fenced while the machine stalls.
    cluster = Cluster(OURS, folder, settings={"broker.session.timeout.ms": "120000"}, controllers=controllers)
    configure(cluster.nodes[0], settings)
    return cluster


Nodes = Callable[[str, int], Node]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    """Yield a function that returns the broker for a source and a topology. Its first call starts that broker."""

    @cache
    def node(source: str, controllers: int) -> Node:
        if source == ALTERED:
            return node(CREATED, controllers)
        settings = {**FREQUENT_JOBS, **(settings_of(source) if source in FILES else {})}
        [found] = stack.enter_context(cluster_with(tmp_path_factory.mktemp("logs"), controllers, settings)).nodes
        if source in (ALL_BROKERS, ONE_BROKER):
            alter(found, BROKER, "1" if source == ONE_BROKER else "", settings_of(source))
        return found

    with ExitStack() as stack:
        yield node


def matrix() -> Iterator[Any]:
    """Yield all cases. CI sets each name from one of its sources, in turn, and has one topology for each source."""
    for row, (name, group) in enumerate(groupby(sorted(sources(), key=itemgetter(2)), itemgetter(2))):
        ways = list(group)
        for (column, (setting, source, _, _)), controllers in product(enumerate(ways), range(len(TOPOLOGIES))):
            in_ci = column == row % len(ways) and controllers == (source == ALL_BROKERS)
            marks = [pytest.mark.setting(name), *([] if in_ci else [pytest.mark.soak])]
            yield pytest.param(
                setting, source, controllers, id=f"{TOPOLOGIES[controllers]}-{source}-{name}", marks=marks
            )


@pytest.mark.parametrize(("setting", "source", "controllers"), list(matrix()))
def test_setting_takes_effect(nodes: Nodes, setting: str, source: str, controllers: int) -> None:
    case = CASES[setting]
    defaults = {name: definitions.topic()[name].default_text for name in CASES if name != setting}
    own = {setting: case.value} if source == CREATED else {}
    topic = Topic(nodes(source, controllers), f"{source}-{setting}").create({**defaults, **case.others, **own})
    if source == ALTERED:
        alter(topic.node, TOPIC, topic.name, {setting: case.value})
    case.check(topic)


@pytest.mark.setting("internal.segment.bytes")
@combined_in_ci
def test_internal_segment_size_may_be_small(nodes: Nodes, controllers: int) -> None:
    topic = Topic(nodes(CREATED, controllers), "small-segments").create({"internal.segment.bytes": 1000})
    write(topic, b"ab", size=600)
    eventually(lambda: len(topic.files("*.log")) == 2, "a second segment")


@pytest.mark.setting("log.cleaner.backoff.ms")
@combined_in_ci
def test_cleaner_runs_often(nodes: Nodes, controllers: int) -> None:
    """With the default backoff, these rounds would take over three minutes."""
    topic = Topic(nodes(CREATED, controllers), "rounds").create({**COMPACTED, "min.cleanable.dirty.ratio": 0})
    rounds: list[bytes] = []

    def compacted_again() -> bool:
        if len(topic.record_keys()) <= 2:
            rounds.append(b"a")
            write(topic, b"aa", 3 * HOUR_MS - len(rounds) * 120_000)
        return len(rounds) > 15

    wait_until(compacted_again, 2 * TIMEOUT_S, "15 compactions")


@pytest.mark.setting("log.cleaner.dedupe.buffer.size", "log.cleaner.io.buffer.load.factor")
@combined_in_ci
def test_offset_map_limits_a_cleaner_pass(tmp_path: Path, controllers: int) -> None:
    """The map has 50,000 slots, of which it may use 5."""
    settings = {**FREQUENT_JOBS, "log.cleaner.dedupe.buffer.size": 1_200_000}
    with cluster_with(tmp_path, controllers, settings) as cluster:
        [node] = cluster.nodes
        alter(node, BROKER, "", {"log.cleaner.io.buffer.load.factor": "0.00011"})
        topic = Topic(node, "keys").create({**ROLLING, "min.cleanable.dirty.ratio": 0})
        write(topic, b"abcdefgh", 3 * HOUR_MS)
        alter(node, TOPIC, "keys", {"cleanup.policy": "compact"})
        eventually(lambda: "keys-0: compacted up to offset 7," in node.log(), "the last pass")
        assert "keys-0: compacted up to offset 5," in node.log()


@pytest.mark.setting("log.cleaner.backoff.ms")
@separate_in_ci
def test_dynamic_backoff_wakes_the_cleaner(tmp_path: Path, controllers: int) -> None:
    with cluster_with(tmp_path, controllers, {**FREQUENT_JOBS, "log.cleaner.backoff.ms": HOUR_MS}) as cluster:
        [node] = cluster.nodes
        old_records_expire(Topic(node, "clock").create({**ROLLING, "retention.ms": HOUR_MS}))  # The first pass is over.
        topic = Topic(node, "compacted").create({**COMPACTED, "min.cleanable.dirty.ratio": 0})
        alter(node, BROKER, "", {"log.cleaner.backoff.ms": 50})
        old_values_are_compacted(topic)


@pytest.mark.setting(
    "log.cleaner.enable",
    "log.dir",
    "log.flush.offset.checkpoint.interval.ms",
    "log.flush.start.offset.checkpoint.interval.ms",
    "log.initial.task.delay.ms",
    "log.retention.check.interval.ms",
)
@combined_in_ci
def test_background_jobs_follow_their_settings(tmp_path: Path, controllers: int) -> None:
    """By default, retention begins after 30 s and repeats after 300 s, and the checkpoints are written every 60 s."""
    settings = {
        **FREQUENT_JOBS,
        "log.cleaner.enable": "false",
        "log.flush.offset.checkpoint.interval.ms": 50,
        "log.flush.start.offset.checkpoint.interval.ms": 50,
    }
    cluster = cluster_with(tmp_path, controllers, settings)
    [node] = cluster.nodes
    data = node.folder / "data"
    configure(node, {"log.dir": data}, without=["log.dirs"])
    with cluster:
        compacted = Topic(node, "compacted").create({**COMPACTED, "min.cleanable.dirty.ratio": 0})
        write(compacted, b"aab")
        checkpoints = [data / "recovery-point-offset-checkpoint", data / "log-start-offset-checkpoint"]
        eventually(
            lambda: all(path.exists() and "compacted 0 " in path.read_text() for path in checkpoints), "checkpoints"
        )
        for number in range(4):  # Retention runs as often as the cleaner would.
            old_records_expire(Topic(node, f"clock{number}").create({**ROLLING, "retention.ms": HOUR_MS}))
        assert compacted.record_keys() == [b"a", b"a", b"b"]


@pytest.mark.setting("log.dirs")
@combined_in_ci
def test_partitions_are_spread_over_the_log_directories(tmp_path: Path, controllers: int) -> None:
    folders = [tmp_path / "first", tmp_path / "second"]
    with cluster_with(tmp_path, controllers, {"log.dirs": ",".join(map(str, folders))}) as cluster:
        for name in ("one", "other"):
            write(Topic(cluster.nodes[0], name).create(), b"a")
        assert [len([*folder.glob("o*-0/*.log")]) for folder in folders] == [1, 1]
