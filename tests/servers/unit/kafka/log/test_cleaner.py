"""Tests that compaction keeps the newest record of each key, also during crashes, reads, deletions and truncations."""

from functools import partial
from operator import itemgetter
from random import Random

import pytest
from tests.servers.unit.kafka.log.cleaner_helpers import run_cleaner, write
from tests.support.kafka_logs import START_MS, LogBench, all_records, whole_batches

from quorate.common.disk import Truncate
from quorate.errors import StorageError
from quorate.servers.kafka.log.cleaner.cleaner import clean_if_dirty
from quorate.servers.kafka.log.read_committed import read_committed
from quorate.servers.kafka.log.schedule import Schedule
from quorate.servers.kafka.log.volume import Steps
from quorate.servers.kafka.protocol.batches import (
    CONTROL,
    DELETE_HORIZON,
    TRANSACTIONAL,
    Record,
    batches,
    build,
    records,
)

CODECS = {"none": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}


def read_all(bench: LogBench) -> dict[int, tuple[bytes | None, bytes | None]]:
    """Return the key and value of every record, by offset."""
    log = bench.log()
    found: dict[int, tuple[bytes | None, bytes | None]] = {}
    offset = log.start_offset
    while data := bench.fetch(log, offset):
        found |= {record.offset: (record.key, record.value) for record in all_records(data)}
        offset = whole_batches(data)[-1].next_offset
    return found


@pytest.mark.parametrize("codec", CODECS)
def test_only_the_newest_record_of_a_key_is_kept(codec: str) -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=500, min_cleanable_dirty_ratio=0.01)
    for number in range(40):
        records = [
            Record(b"k%d" % ((number * 3 + n) % 7), b"value %d" % number * 5, START_MS + number) for n in range(3)
        ]
        write(bench, *records, attributes=CODECS[codec])
    before = read_all(bench)
    active = bench.log().segments.active.base_offset
    assert run_cleaner(bench)
    assert bench.log().evidence.cleaned_offset == active
    newest = {key: offset for offset, (key, _) in before.items() if offset < active}
    assert read_all(bench) == {
        offset: pair for offset, pair in before.items() if offset >= active or newest[pair[0]] == offset
    }
    assert not run_cleaner(bench)
    bench.stop()
    bench.start()
    assert read_all(bench).keys() == {offset for offset in before if offset >= active} | set(newest.values())
    # A fetch at a removed offset returns the next batch.
    assert whole_batches(bench.fetch(bench.log(), 0, 1))[0].last_offset >= 0


def test_tombstones_are_kept_for_delete_retention_ms() -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=250, delete_retention_ms=60_000)
    write(bench, Record(b"a", b"x" * 100, START_MS))
    write(bench, Record(b"a", None, START_MS + 1), Record(b"b", b"y", START_MS + 7))
    write(bench, Record(b"c", b"z" * 150, START_MS))
    assert run_cleaner(bench)
    assert read_all(bench) == {1: (b"a", None), 2: (b"b", b"y"), 3: (b"c", b"z" * 150)}
    batch, *_ = whole_batches(bench.fetch(bench.log(), 1))
    assert batch.attributes & DELETE_HORIZON
    assert batch.base_timestamp >= START_MS + 60_000
    records = all_records(bench.fetch(bench.log(), 1))
    assert [record.timestamp for record in records] == [START_MS + 1, START_MS + 7]
    bench.settle(61_000)
    write(bench, Record(b"d", b"w" * 150, START_MS))
    write(bench, Record(b"e", b"w" * 150, START_MS))
    assert run_cleaner(bench)
    assert read_all(bench).keys() == {2, 3, 4, 5}


def test_last_sequence_of_a_producer_is_kept() -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=200)
    write(bench, Record(b"a", b"x" * 100, START_MS), producer_id=9, producer_epoch=2, base_sequence=0)
    for _ in range(4):
        write(bench, Record(b"a", b"x" * 100, START_MS))
    assert run_cleaner(bench)
    first, *rest = bench.all_batches(bench.log())
    assert (first.producer_id, first.producer_epoch, first.base_sequence, first.count) == (9, 2, 0, 0)
    assert (first.base_offset, first.last_offset) == (0, 0)
    assert [each.count for each in rest] == [0, 0, 1, 1], "each segment keeps its last batch"


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize("lost", [2, 3])
def test_gap_after_the_compacted_range_is_damage(known: bool, lost: int) -> None:
    """A segment loses its end, but the next segment is intact. Only a power loss before the sync can explain that."""
    bench = LogBench(cleanup_policy="compact", segment_bytes=400, min_cleanable_dirty_ratio=0.01)
    for number in range(9):
        write(bench, Record(b"%d" % (number % 2), b"x" * 100, START_MS))
    assert run_cleaner(bench)
    log = bench.log()
    first = len(log.segments.all)
    while len(log.segments.all) < first + 4:
        write(bench, Record(b"new", b"x" * 100, START_MS))
    damaged = log.segments.all[-lost]
    assert log.segments.all[-lost + 1].base_offset == damaged.base_offset + 2, "it has two batches of the same size"
    bench.wait(lambda done: bench.disk.submit([Truncate(damaged.path, damaged.size // 2)], done))
    bench.wait(log.manifest.saved)  # Recovery knows only the recovery point that was saved.
    synced = log.recovery_point.offset > damaged.base_offset
    assert synced == (lost == 3)
    bench.crash()
    bench.known = known
    bench.start()
    found = bench.log()
    assert found.damaged
    assert found.end_offset == (log.end_offset if synced else damaged.base_offset + 1)
    assert not synced or (found.health.damage is not None and found.health.damage.offset == damaged.base_offset + 1)


@pytest.mark.parametrize("known", [True, False])
def test_gaps_between_compacted_segments_are_not_damage(known: bool) -> None:
    """This holds after a crash, even if the broker does not know yet that the topic is compacted."""
    bench = LogBench(cleanup_policy="compact", segment_bytes=250, min_cleanable_dirty_ratio=0.01)
    for number in range(9):
        write(bench, Record(b"%d" % (number % 2), b"x" * 100, START_MS))
    assert run_cleaner(bench)
    before = read_all(bench)
    bench.known = known
    for _ in range(2):
        bench.crash()
        bench.disk.files.remove("recovery-point-offset-checkpoint")
        bench.start()
        assert read_all(bench) == before


class Workload:
    """A random workload with a model of the newest value of each key. A tombstone may have been removed."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.bench = LogBench(
            seed,
            cleanup_policy="compact",
            segment_bytes=self.random.choice((600, 1000)),
            min_cleanable_dirty_ratio=0.01,
            index_interval_bytes=self.random.choice((0, 200)),
            delete_retention_ms=self.random.choice((0, 100_000)),
            file_delete_delay_ms=10,
        )
        self.newest: dict[bytes, tuple[int, bytes | None]] = {}

    def write(self) -> None:
        records = []
        offset = self.bench.log().end_offset
        for number in range(self.random.randint(1, 4)):
            key = b"%d" % self.random.randint(0, 8)
            value = None if self.random.random() < 0.2 else b"%d" % self.random.randint(0, 1 << 60) * 3
            records.append(Record(key, value, START_MS))
            self.newest[key] = (offset + number, value)
        write(self.bench, *records, attributes=self.random.choice((0, 0, 4)))

    def check(self) -> None:
        found: dict[bytes | None, tuple[int, bytes | None]] = {}
        for offset, (key, value) in read_all(self.bench).items():
            found[key] = (offset, value)
        for key, (offset, value) in self.newest.items():
            if value is not None or key in found:
                assert found[key] == (offset, value)

    def crash(self, power: bool) -> None:
        """Crash during a compaction, and restart."""
        volume = self.bench.directory._volume
        volume.run(self.bench.directory._run_cleaner())
        for _ in range(self.random.randint(0, 400)):
            self.bench.scheduler.step()
        self.bench.crash(power)
        self.bench.start()
        self.bench.log().high_watermark = self.bench.log().end_offset


@pytest.mark.slow
@pytest.mark.parametrize("power", [False, True])
def test_crash_during_compaction_loses_nothing(power: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.kafka_logs.LogBench.schedule", Schedule(initial_delay=0))
    for seed in range(20):
        keys = Workload(seed)
        if power:
            keys.bench.values["flush.messages"] = 1
            keys.bench.stop()
            keys.bench.start()
        try:
            for _ in range(6):
                for _ in range(keys.random.randint(1, 8)):
                    keys.write()
                    keys.bench.settle(20)
                keys.crash(power)
                keys.check()
                run_cleaner(keys.bench)
                keys.check()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.parametrize(
    "seeds", [range(4), pytest.param(range(4, 20), marks=pytest.mark.slow)], ids=["first", "others"]
)
def test_reads_are_correct_during_compaction(monkeypatch: pytest.MonkeyPatch, seeds: range) -> None:
    """Readers get whole batches in order while segments are replaced."""
    monkeypatch.setattr("tests.support.kafka_logs.LogBench.schedule", Schedule(initial_delay=0))
    for seed in seeds:
        keys = Workload(seed)
        for _ in range(40):
            keys.write()
        bench = keys.bench
        log = bench.log()
        bench.directory._volume.run(bench.directory._run_cleaner())
        for _ in range(30):
            for _ in range(keys.random.randint(0, 40)):
                bench.scheduler.step()
            offset = keys.random.randint(0, log.end_offset - 1)
            found = whole_batches(bench.fetch(log, offset, keys.random.choice((1, 500, 5000))))
            assert found[0].last_offset >= offset
        keys.check()
        assert not bench.failures


@pytest.mark.slow
def test_topic_can_be_deleted_during_compaction(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.kafka_logs.LogBench.schedule", Schedule(initial_delay=0))
    for seed in range(20):
        keys = Workload(seed)
        for _ in range(20):
            keys.write()
        bench = keys.bench
        bench.directory._volume.run(bench.directory._run_cleaner())
        for _ in range(keys.random.randint(0, 300)):
            bench.scheduler.step()
        results: list[object] = []
        old = bench.log()
        old.read(0, 1000, old.end_offset, results.append)
        bench.directory.delete(old)
        write(bench, Record(b"new", b"x", START_MS))
        bench.settle(1000)
        assert len(results) == 1
        assert read_all(bench) == {0: (b"new", b"x")}
        assert not bench.failures
        assert not isinstance(results[0], StorageError)


class TransactionalWorkload(Workload):
    """A workload of transactional producers.

    ``committed`` maps each key to its newest committed offset and value. The value of a tombstone is None.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.committed: dict[bytes, tuple[int, bytes | None]] = {}
        self.open: dict[int, dict[bytes, tuple[int, bytes | None]]] = {}
        self.sequences = dict.fromkeys((1, 2, 3), 0)

    def write(self) -> None:
        producer = self.random.choice((1, 2, 3))
        if producer in self.open and self.random.random() < 0.5:
            self.end(producer)
            return
        records = [
            Record(
                b"%d" % self.random.randint(0, 5),
                self.random.choice((None, b"%d" % self.random.randint(0, 1 << 40))),
                START_MS,
            )
            for _ in range(self.random.randint(1, 3))
        ]
        offset = self.bench.log().end_offset
        written = self.open.setdefault(producer, {})
        for number, record in enumerate(records):
            written[record.key or b""] = (offset + number, record.value)
        header = {"producer_id": producer, "producer_epoch": 0, "base_sequence": self.sequences[producer]}
        self.sequences[producer] += len(records)
        write(self.bench, *records, attributes=TRANSACTIONAL, **header)

    def end(self, producer: int) -> None:
        commit = self.random.random() < 0.6
        written = self.open.pop(producer)
        if commit:
            for key, newest in written.items():
                self.committed[key] = max(newest, self.committed.get(key, newest), key=itemgetter(0))
        marker = build(
            [Record(bytes((0, 0, 0, commit)), bytes(6), START_MS)],
            attributes=TRANSACTIONAL | CONTROL,
            producer_id=producer,
            producer_epoch=0,
        )
        log = self.bench.log()
        log.append_as_leader(marker, 0, START_MS, client=False)
        self.bench.settle(5)
        log.high_watermark = log.written_offset

    def check(self) -> None:
        """Compare the model with what a ``read_committed`` consumer sees."""
        log = self.bench.log()
        found: dict[bytes, bytes | None] = {}
        offset = log.start_offset
        left: list[tuple[int, int]] = []
        dropped: set[int] = set()
        while True:
            aborted: list[tuple[int, int]] = []
            stable = log.last_stable_offset
            part = self.bench.wait(partial(read_committed, log, aborted, offset, self.random.choice((1, 800)), stable))
            if not part.length:
                break
            data = self.bench.wait(partial(part.file.read, part.position, part.length))
            left = sorted(aborted, key=lambda entry: entry[1])
            for at, batch in batches(data):
                while left and left[0][1] <= batch.last_offset:
                    dropped.add(left.pop(0)[0])
                if batch.control:
                    if batch.count and next(records(data, at, batch, 1000)).key == bytes(4):
                        dropped.discard(batch.producer_id)
                elif not (batch.transactional and batch.producer_id in dropped):
                    for record in records(data, at, batch, 1 << 20):
                        found[record.key or b""] = record.value
                offset = batch.next_offset
        assert {key: value for key, value in found.items() if value is not None} == {
            key: value for key, (_, value) in self.committed.items() if value is not None
        }


@pytest.mark.slow
def test_compaction_keeps_exactly_the_committed_values() -> None:
    for seed in range(20):
        keys = TransactionalWorkload(seed)
        try:
            for _ in range(5):
                for _ in range(keys.random.randint(1, 30)):
                    keys.write()
                for producer in [*keys.open]:
                    keys.end(producer)
                keys.check()
                run_cleaner(keys.bench)
                keys.check()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
    assert any(segment.aborted for segment in keys.bench.log().segments.all)


def test_tombstones_can_be_kept_forever() -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=250, delete_retention_ms=(1 << 63) - 1)
    write(bench, Record(b"a", b"x" * 100, START_MS))
    write(bench, Record(b"a", None, START_MS + 1))
    write(bench, Record(b"c", b"z" * 150, START_MS))
    assert run_cleaner(bench)
    assert read_all(bench) == {1: (b"a", None), 2: (b"c", b"z" * 150)}


def test_uncleanable_log_does_not_block_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=150)
    for topic, codec in (("t", "gzip"), ("u", "none")):
        log = bench.log(topic)
        for _ in range(3):
            log.append_as_leader(build([Record(b"a", b"x" * 20, START_MS)], attributes=CODECS[codec]), 0, START_MS)
        bench.settle(5)
        log.high_watermark = log.written_offset
    monkeypatch.setattr("quorate.servers.kafka.log.cleaner.filter.DECOMPRESSED_MAX", 10)
    assert [run_cleaner(bench) for _ in range(2)] == [False, True]
    assert bench.log("u").evidence.cleaned_offset == 2


@pytest.mark.parametrize("deep", [False, True])
def test_truncation_during_segment_swap_is_safe(deep: bool) -> None:
    """Committed records must survive.

    Only an unclean election truncates ``deep``, into a compacted segment. The producer state must then drop every
    truncated batch.
    """
    bench = LogBench(cleanup_policy="compact", segment_bytes=1000, min_cleanable_dirty_ratio=0.01)
    log = bench.log()
    for number in range(6):
        if number == 3:
            log.roll(3)
        record = Record(b"%d" % max(number, 1), b"v", START_MS)
        write(bench, record, producer_id=7, producer_epoch=0, base_sequence=number)

    def steps() -> Steps:
        yield from clean_if_dirty(log, bench.env.wall_ms())

    log.volume.run(steps())
    for _ in range(10_000):
        if not log.segments.swapping:
            bench.scheduler.step()
    assert log.segments.swapping
    log.truncate(2 if deep else 5)
    bench.settle(1000)
    assert deep or read_all(bench).keys() == {1, 2, 3, 4}
    assert log.producers.check(7, 0, log.end_offset, log.end_offset, 0) is None
