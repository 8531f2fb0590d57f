"""Compaction keeps the newest record of each key, whatever happens meanwhile."""

from functools import partial
from operator import itemgetter
from random import Random

import pytest
from tests.support.kafka_logs import START_MS, LogBench, all_records, whole_batches

from quorate.common.disk import Truncate
from quorate.errors import StorageError
from quorate.kafka.log.cleaner.cleaner import clean_dirtiest
from quorate.kafka.log.read_committed import read_committed
from quorate.kafka.log.schedule import Schedule
from quorate.kafka.log.volume import Steps
from quorate.kafka.protocol.batches import CONTROL, DELETE_HORIZON, TRANSACTIONAL, Record, batches, build, records

CODECS = {"none": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}


def compacted(bench: LogBench) -> bool:
    """One pass."""

    def clean() -> object:
        return clean_dirtiest(bench.directory.logs.values(), bench.env.wall_ms())

    def ask(done: object) -> None:
        def steps() -> object:
            done((yield from clean()))  # type: ignore[operator, misc]  # it is a generator

        bench.directory._volume.run(steps())  # type: ignore[arg-type]  # it is a generator

    return bool(bench.wait(ask))


def write(bench: LogBench, *records: Record, attributes: int = 0, **header: int) -> None:
    log = bench.log()
    log.append_as_leader(build(records, attributes=attributes, **header), 0, bench.env.wall_ms())
    bench.settle(5)
    log.high_watermark = log.written_offset


def everything(bench: LogBench) -> dict[int, tuple[bytes | None, bytes | None]]:
    """Key and value by offset."""
    log = bench.log()
    found: dict[int, tuple[bytes | None, bytes | None]] = {}
    offset = log.start_offset
    while data := bench.fetch(log, offset):
        found |= {record.offset: (record.key, record.value) for record in all_records(data)}
        offset = whole_batches(data)[-1].next_offset
    return found


@pytest.mark.parametrize("codec", CODECS)
def test_only_the_newest_record_of_a_key_stays(codec: str) -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=500, min_cleanable_dirty_ratio=0.01)
    for number in range(40):
        records = [
            Record(b"k%d" % ((number * 3 + n) % 7), b"value %d" % number * 5, START_MS + number) for n in range(3)
        ]
        write(bench, *records, attributes=CODECS[codec])
    before = everything(bench)
    active = bench.log().active_segment.base_offset
    assert compacted(bench)
    assert bench.log().cleaned_offset == active
    newest = {key: offset for offset, (key, _) in before.items() if offset < active}
    assert everything(bench) == {
        offset: pair for offset, pair in before.items() if offset >= active or newest[pair[0]] == offset
    }
    assert not compacted(bench)
    bench.stop()
    bench.start()
    assert everything(bench).keys() == {offset for offset in before if offset >= active} | set(newest.values())
    # offsets that are gone lead to what follows them
    assert whole_batches(bench.fetch(bench.log(), 0, 1))[0].last_offset >= 0


def test_tombstones_stay_until_consumers_have_seen_them() -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=250, delete_retention_ms=60_000)
    write(bench, Record(b"a", b"x" * 100, START_MS))
    write(bench, Record(b"a", None, START_MS + 1), Record(b"b", b"y", START_MS + 7))
    write(bench, Record(b"c", b"z" * 150, START_MS))
    assert compacted(bench)
    assert everything(bench) == {1: (b"a", None), 2: (b"b", b"y"), 3: (b"c", b"z" * 150)}
    batch, *_ = whole_batches(bench.fetch(bench.log(), 1))
    assert batch.attributes & DELETE_HORIZON
    assert batch.base_timestamp >= START_MS + 60_000
    records = all_records(bench.fetch(bench.log(), 1))
    assert [record.timestamp for record in records] == [START_MS + 1, START_MS + 7]
    bench.settle(61_000)
    write(bench, Record(b"d", b"w" * 150, START_MS))
    write(bench, Record(b"e", b"w" * 150, START_MS))
    assert compacted(bench)
    assert everything(bench).keys() == {2, 3, 4, 5}


def test_the_last_sequence_of_a_producer_stays() -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=200)
    write(bench, Record(b"a", b"x" * 100, START_MS), producer_id=9, producer_epoch=2, base_sequence=0)
    for _ in range(4):
        write(bench, Record(b"a", b"x" * 100, START_MS))
    assert compacted(bench)
    first, *rest = bench.all_batches(bench.log())
    assert (first.producer_id, first.producer_epoch, first.base_sequence, first.count) == (9, 2, 0, 0)
    assert (first.base_offset, first.last_offset) == (0, 0)
    assert [each.count for each in rest] == [0, 0, 1, 1], "each segment keeps its last batch"


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize("lost", [2, 3])
def test_a_hole_behind_what_was_compacted_is_damage(known: bool, lost: int) -> None:
    """The end of a segment is lost, and the next segment is not. Only a loss of power before the sync explains that."""
    bench = LogBench(cleanup_policy="compact", segment_bytes=400, min_cleanable_dirty_ratio=0.01)
    for number in range(9):
        write(bench, Record(b"%d" % (number % 2), b"x" * 100, START_MS))
    assert compacted(bench)
    log = bench.log()
    first = len(log.segments)
    while len(log.segments) < first + 4:
        write(bench, Record(b"new", b"x" * 100, START_MS))
    damaged = log.segments[-lost]
    assert log.segments[-lost + 1].base_offset == damaged.base_offset + 2, "it has two batches of the same size"
    bench.wait(lambda done: bench.disk.submit([Truncate(damaged.path, damaged.size // 2)], done))
    bench.wait(log.manifest.saved)  # recovery knows only the recovery point that was saved
    synced = log.recovery_point > damaged.base_offset
    assert synced == (lost == 3)
    bench.crash()
    bench.known = known
    bench.start()
    found = bench.log()
    assert found.damaged
    assert found.end_offset == (log.end_offset if synced else damaged.base_offset + 1)
    assert not synced or (found.damage is not None and found.damage.offset == damaged.base_offset + 1)


@pytest.mark.parametrize("known", [True, False])
def test_gaps_between_segments_are_no_damage(known: bool) -> None:
    """After a crash, also for a broker that does not know yet that the topic is compacted."""
    bench = LogBench(cleanup_policy="compact", segment_bytes=250, min_cleanable_dirty_ratio=0.01)
    for number in range(9):
        write(bench, Record(b"%d" % (number % 2), b"x" * 100, START_MS))
    assert compacted(bench)
    before = everything(bench)
    bench.known = known
    for _ in range(2):
        bench.crash()
        bench.disk.files.remove("recovery-point-offset-checkpoint")
        bench.start()
        assert everything(bench) == before


class Keys:
    """What a key's newest value is, and what may have been deleted."""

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
        for offset, (key, value) in everything(self.bench).items():
            found[key] = (offset, value)
        for key, (offset, value) in self.newest.items():
            if value is not None or key in found:
                assert found[key] == (offset, value)

    def crash(self, power: bool) -> None:
        """In the midst of a compaction."""
        volume = self.bench.directory._volume
        volume.run(self.bench.directory._run_cleaner())
        for _ in range(self.random.randint(0, 400)):
            self.bench.scheduler.step()
        self.bench.crash(power)
        self.bench.start()
        self.bench.log().high_watermark = self.bench.log().end_offset


@pytest.mark.parametrize("power", [False, True])
def test_a_crash_in_the_midst_of_a_compaction_loses_nothing(power: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.kafka_logs.LogBench.schedule", Schedule(initial_delay=0))
    for seed in range(20):
        keys = Keys(seed)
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
                compacted(keys.bench)
                keys.check()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise


def test_readers_are_not_disturbed(monkeypatch: pytest.MonkeyPatch) -> None:
    """They read while segments are replaced, and get whole batches in order."""
    monkeypatch.setattr("tests.support.kafka_logs.LogBench.schedule", Schedule(initial_delay=0))
    for seed in range(20):
        keys = Keys(seed)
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


def test_a_topic_can_be_deleted_in_the_midst(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.kafka_logs.LogBench.schedule", Schedule(initial_delay=0))
    for seed in range(20):
        keys = Keys(seed)
        for _ in range(20):
            keys.write()
        bench = keys.bench
        bench.directory._volume.run(bench.directory._run_cleaner())
        for _ in range(keys.random.randint(0, 300)):
            bench.scheduler.step()
        answers: list[object] = []
        old = bench.log()
        old.read(0, 1000, old.end_offset, answers.append)
        bench.directory.delete(old)
        write(bench, Record(b"new", b"x", START_MS))
        bench.settle(1000)
        assert len(answers) == 1
        assert everything(bench) == {0: (b"new", b"x")}
        assert not bench.failures
        assert not isinstance(answers[0], StorageError)


class Transactional(Keys):
    """Producers write in transactions. ``committed``: by key the newest offset and its value, None for a tombstone."""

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
        """As a consumer with isolation level read_committed sees it."""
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


def test_transactions() -> None:
    for seed in range(20):
        keys = Transactional(seed)
        try:
            for _ in range(5):
                for _ in range(keys.random.randint(1, 30)):
                    keys.write()
                for producer in [*keys.open]:
                    keys.end(producer)
                keys.check()
                compacted(keys.bench)
                keys.check()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
    assert any(segment.aborted for segment in keys.bench.log().segments)


def test_tombstones_may_stay_for_ever() -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=250, delete_retention_ms=(1 << 63) - 1)
    write(bench, Record(b"a", b"x" * 100, START_MS))
    write(bench, Record(b"a", None, START_MS + 1))
    write(bench, Record(b"c", b"z" * 150, START_MS))
    assert compacted(bench)
    assert everything(bench) == {1: (b"a", None), 2: (b"c", b"z" * 150)}


def test_a_log_that_cannot_be_compacted_does_not_hold_up_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = LogBench(cleanup_policy="compact", segment_bytes=150)
    for topic, codec in (("t", "gzip"), ("u", "none")):
        log = bench.log(topic)
        for _ in range(3):
            log.append_as_leader(build([Record(b"a", b"x" * 20, START_MS)], attributes=CODECS[codec]), 0, START_MS)
        bench.settle(5)
        log.high_watermark = log.written_offset
    monkeypatch.setattr("quorate.kafka.log.cleaner.filter.DECOMPRESSED_MAX", 10)
    assert [compacted(bench) for _ in range(2)] == [False, True]
    assert bench.log("u").cleaned_offset == 2


@pytest.mark.parametrize("deep", [False, True])
def test_a_cut_while_compacted_segments_get_their_names(deep: bool) -> None:
    """Committed records stay. Only an unclean election cuts ``deep``, into a compacted segment: its producers must forget all that goes."""
    bench = LogBench(cleanup_policy="compact", segment_bytes=1000, min_cleanable_dirty_ratio=0.01)
    log = bench.log()
    for number in range(6):
        if number == 3:
            log.roll(3)
        record = Record(b"%d" % max(number, 1), b"v", START_MS)
        write(bench, record, producer_id=7, producer_epoch=0, base_sequence=number)

    def steps() -> Steps:
        yield from clean_dirtiest(bench.directory.logs.values(), bench.env.wall_ms())

    log.volume.run(steps())
    for _ in range(10_000):
        if not log.swapping:
            bench.scheduler.step()
    assert log.swapping
    log.truncate(2 if deep else 5)
    bench.settle(1000)
    assert deep or everything(bench).keys() == {1, 2, 3, 4}
    assert log.producers.check(7, 0, log.end_offset, log.end_offset, 0) is None
