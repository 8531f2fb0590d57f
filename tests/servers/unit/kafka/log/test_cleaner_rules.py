"""Directed tests for when the cleaner runs, when it gives up, and which batches it keeps."""

from itertools import count
from typing import Any
from unittest.mock import Mock

import pytest
from tests.servers.unit.kafka.log.log_bench import Bench, end_transaction, marker, path, produce
from tests.support.kafka_logs import START_MS, all_records, batch
from tests.support.raw_batches import framed, record

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.log.cleaner.cleaner import clean_if_dirty, dirty_ratio
from quorate.servers.kafka.log.cleaner.filter import CleanedTransactionMetadata
from quorate.servers.kafka.log.damage import Damage
from quorate.servers.kafka.log.file_names import ABORTED, CLEANED, INDEX, LOG, SWAP, TIME_INDEX
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.producer_state import AbortedTxn
from quorate.servers.kafka.log.scanner import CHUNK
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.log.transaction_index import unpack_aborted
from quorate.servers.kafka.protocol.batches import (
    CONTROL,
    DELETE_HORIZON,
    TRANSACTIONAL,
    Record,
    build,
    open_cursor,
    read_batch,
)
from quorate.servers.kafka.protocol.compression import GZIP
from quorate.servers.kafka.protocol.record_loops import SLOT_BYTES, STEP


def keyed(*segments: str, **values: Any) -> Bench:
    """Return a compacted log with one batch for each letter, which is its key, and an empty active segment."""
    bench = Bench(**{"cleanup_policy": "compact", "min_cleanable_dirty_ratio": 0.01, **values})
    put(bench, *segments)
    return bench


def put(bench: Bench, *segments: str) -> PartitionLog:
    log = bench.log()
    for keys in segments:
        for key in keys:
            log.append_as_leader(batch(keys=[key.encode()]), 0, START_MS)
        log.roll(log.end_offset)
    return bench.commit()


def clean(bench: Bench, now_ms: int = START_MS) -> bool:
    return bench.run(clean_if_dirty(bench.log(), now_ms))


def counts(bench: Bench) -> dict[int, int]:
    """Return the number of records of each batch, by offset."""
    return {each.base_offset: each.count for each in bench.all_batches(bench.log())}


# ---- when the cleaner runs


@pytest.mark.parametrize("state", ["delete", "moving", "deleted", "uncleanable", "damaged", "truncating", "compacting"])
def test_log_in_an_unsuitable_state_is_not_dirty(state: str) -> None:
    log = keyed("aa", "aa").log()
    assert dirty_ratio(log, START_MS) == 1
    if state == "delete":
        log.settings = LogConfig()
    elif state == "damaged":
        log.report(Damage(path(2), 0, 3, 4, "test"))
    elif state == "truncating":
        log.truncate(3)
    else:
        setattr(log, state, True)
    assert dirty_ratio(log, START_MS) == 0


@pytest.mark.parametrize(
    ("values", "age", "ratio"),
    [
        ({"min.cleanable.dirty.ratio": 0.2}, 0, 0.25),
        ({"min.cleanable.dirty.ratio": 0.2}, -5, 0.25),
        ({"min.cleanable.dirty.ratio": 0.25}, 0, 0),
        ({"max.compaction.lag.ms": 100}, 100, 0),
        ({"max.compaction.lag.ms": 100}, 101, 0.25),
        ({"min.cleanable.dirty.ratio": 0.2, "min.compaction.lag.ms": 100}, 99, 0),
        ({"min.cleanable.dirty.ratio": 0.2, "min.compaction.lag.ms": 100}, 100, 0.25),
    ],
)
def test_log_is_cleaned_when_dirty_enough_or_overdue_and_never_too_early(
    values: dict[str, float], age: int, ratio: float
) -> None:
    log = keyed("abc", "d").log()
    log.evidence.end_rewrite(3)
    log.settings = LogConfig({"cleanup.policy": "compact", **values})
    assert dirty_ratio(log, START_MS + age) == ratio


def test_one_overdue_segment_is_enough() -> None:
    bench = keyed("a", min_cleanable_dirty_ratio=1, max_compaction_lag_ms=100)
    bench.log().append_as_leader(batch(keys=[b"a"], time=START_MS + 999), 0, START_MS)
    assert dirty_ratio(put(bench, ""), START_MS + 101) == 1


@pytest.mark.parametrize("restart", [False, True], ids=["running", "restarted"])
def test_segment_is_overdue_as_soon_as_its_first_batch_is(restart: bool) -> None:
    bench = keyed(min_cleanable_dirty_ratio=1, max_compaction_lag_ms=100)
    for time in (START_MS, START_MS + 100):
        bench.log().append_as_leader(batch(keys=[b"a"], time=time), 0, START_MS)
    assert dirty_ratio(put(bench, ""), START_MS + 100) == 0
    if restart:
        bench.restart(True)
        bench.commit()
    assert clean(bench, START_MS + 101)
    assert sum(counts(bench).values()) == 1
    assert dirty_ratio(bench.log(), START_MS + 101) == 0


@pytest.mark.parametrize("limit", ["high watermark", "transaction"])
def test_unstable_records_neither_change_nor_replace_older_ones(limit: str) -> None:
    bench = keyed("xaab")
    if limit == "transaction":
        produce(bench.log(), transactional=True)
    log = put(bench, "aa")
    if limit == "high watermark":
        log.high_watermark = 5
    assert clean(bench)
    assert (log.evidence.cleaned_offset, set(range(log.end_offset)) - counts(bench).keys()) == (4, {1})


# ---- when it gives up


@pytest.mark.parametrize("stage", ["start", "copy"])
@pytest.mark.parametrize("change", ["closing", "policy", "lag", "truncation", "emptied"])
def test_pass_changes_nothing_after_the_log_or_its_rules_have_changed(change: str, stage: str) -> None:
    bench = keyed("xaa", "aab")
    log = bench.log()
    log.append_as_leader(batch(keys=[b"a"]), 0, START_MS)
    results = bench.begin(clean_if_dirty(log, START_MS))
    assert log.compacting
    if stage == "copy":
        bench.until(lambda: bench.bases(CLEANED))
    if change == "closing":
        log.closing = True
    elif change == "truncation":
        log.truncate(6)
    elif change == "emptied":
        log.truncate_fully(0)
    else:
        log.settings = LogConfig({"cleanup.policy": "compact", "min.compaction.lag.ms": 1} if change == "lag" else {})
    bench.settle()
    assert (results, log.compacting, log.damaged, log.uncleanable, bench.failures) == ([False], False, False, False, [])
    assert (bench.bases(CLEANED), log.evidence.cleaned_offset, bench.offsets()) == ([], -1, [*range(log.end_offset)])


def test_pass_is_not_recorded_if_the_log_is_truncated_after_its_last_swap() -> None:
    bench = keyed("xaa")
    log = bench.log()
    results = bench.begin(clean_if_dirty(log, START_MS))
    bench.until(lambda: log.segments.swapping)
    bench.until(lambda: not log.segments.swapping)
    log.truncate_fully(0)
    bench.settle()
    assert (results, log.evidence.cleaned_offset) == ([False], -1)


def test_disk_error_of_the_cleaner_fails_the_directory() -> None:
    bench = keyed("xaa")
    bench.files.full = True
    assert not clean(bench)
    assert (len(bench.failures), bench.log().uncleanable) == (1, False)


@pytest.mark.parametrize("fault", ["flipped", "short", "malformed"])
def test_unreadable_segment_is_not_compacted(fault: str) -> None:
    bench = keyed("xaa")
    if fault == "flipped":
        bench.content(0)[-1] ^= 1
    elif fault == "short":
        bench.log().segments.all[0].size -= len(batch(keys=[b"a"]))
    else:
        bench.log().append_as_leader(framed(record(0)[:-3], 1, START_MS), 0, START_MS, client=False)
        put(bench, "")
    before = bytes(bench.content(0))
    assert not clean(bench)
    assert (bench.log().damaged, bench.log().uncleanable) == (fault != "malformed", fault == "malformed")
    assert (bytes(bench.content(0)), bench.failures) == (before, [])


# ---- what it writes


def test_copy_is_durable_before_its_swap_and_the_swap_before_the_log_counts_as_clean() -> None:
    bench = keyed()
    produce(bench.log(), transactional=True)
    end_transaction(bench.log(), abort=True)
    log = put(bench, "aa", "ab")
    bench.begin(clean_if_dirty(log, START_MS))
    bench.until(lambda: log.segments.swapping)
    suffixes = (LOG, INDEX, TIME_INDEX, ABORTED)
    assert not any(bench.files.file(path(0, suffix + CLEANED)).unsynced for suffix in suffixes)
    assert bench.manifest().rewriting
    bench.until(lambda: log.evidence.cleaned_offset == 6)
    assert all(bench.is_durable(path(0, suffix)) for suffix in suffixes)
    bench.settle()
    manifest = bench.manifest()
    assert (manifest.cleaned_offset, manifest.rewriting, [each.end for each in manifest.segments]) == (6, False, [6, 6])
    assert (bench.bases(), bench.bases(SWAP), bench.snapshots()) == ([0, 6], [], [6])
    assert (log.segments.snapshots, bench.bases(".damaged")) == ([6], [])


def test_cleaned_segments_are_merged_up_to_the_segment_size() -> None:
    bench = keyed(*"abcde", segment_bytes=2 * len(batch(keys=[b"a"])))
    assert clean(bench)
    assert bench.bases() == [0, 2, 4, 5]


def test_segments_are_not_merged_beyond_the_offset_range_of_an_index() -> None:
    bench, far = keyed("a"), (1 << 31) - 1
    bench.log().append_as_follower(batch(keys=[b"b"], base_offset=far, leader_epoch=0), 0)
    put(bench, "")
    bench.directory.reconfigure(bench.schedule._replace(dedupe_buffer=100 * SLOT_BYTES))
    assert clean(bench)
    assert bench.bases() == [0, 1, far + 1]


def test_batches_that_exceed_a_chunk_or_a_step_are_compacted() -> None:
    bench = keyed(max_message_bytes=2 * CHUNK)
    log, large = bench.log(), Record(b"large", bytes(CHUNK), START_MS)
    log.append_as_leader(build([large, Record(b"k", b"", START_MS)]), 0, START_MS)
    log.append_as_leader(bytes(framed(b"".join(map(record, range(STEP + 1))), STEP + 1, START_MS)), 0, START_MS)
    put(bench, "")
    assert clean(bench)
    assert [(each.offset, each.key) for each in all_records(bench.fetch(log, 0))] == [(0, b"large"), (STEP + 2, b"k")]


def test_pass_with_a_full_offset_map_leaves_the_later_batches_alone() -> None:
    bench = keyed("xaab")
    bench.log().truncate_fully(0)
    for key, value in ((b"x", b"v"), (b"a", b"v"), (b"a", b"v"), (b"b", b"v"), (b"c", None), (b"a", b"v")):
        bench.log().append_as_leader(build([Record(key, value, START_MS)]), 0, START_MS)
    log = put(bench, "", "d")
    bench.directory.reconfigure(bench.schedule._replace(dedupe_buffer=6 * SLOT_BYTES, dedupe_load_factor=0.5))
    assert clean(bench)
    assert (log.evidence.cleaned_offset, bench.offsets(), bench.bases()) == (4, [0, 2, 3, 4, 5, 6], [0, 6, 7])
    assert not any(each.attributes & DELETE_HORIZON for each in bench.all_batches(log))


def test_batch_of_replaced_records_is_not_read_again(monkeypatch: pytest.MonkeyPatch) -> None:
    opened = Mock(wraps=open_cursor)
    monkeypatch.setattr("quorate.servers.kafka.log.cleaner.filter.open_cursor", opened)
    bench = keyed("aabab")
    assert clean(bench)
    assert [call.args[2].base_offset for call in opened.call_args_list] == [3, 4]


def test_aborted_record_replaces_nothing() -> None:
    bench = keyed("k")
    produce(bench.log(), transactional=True)
    end_transaction(bench.log(), abort=True)
    log = put(bench, "z")
    assert clean(bench)
    assert [each.offset for each in all_records(bench.fetch(log, 0)) if each.key == b"k"] == [0]


@pytest.mark.parametrize("timestamp_type", ["CreateTime", "LogAppendTime"])
def test_rewritten_batch_keeps_its_codec_and_the_timestamps_of_its_records(timestamp_type: str) -> None:
    bench = keyed(message_timestamp_type=timestamp_type)
    records = [Record(b"t", None, START_MS + 1), Record(b"a", b"v", START_MS + 9)]
    bench.log().append_as_leader(build(records, attributes=GZIP), 0, START_MS + 5)
    log = put(bench, "a")
    assert clean(bench)
    data, time = bench.fetch(log, 0, 1), START_MS + (1 if timestamp_type == "CreateTime" else 5)
    header = read_batch(data)
    assert (header.codec, header.last_offset, header.max_timestamp) == (GZIP, 1, time)
    assert [(each.key, each.timestamp) for each in all_records(data)] == [(b"t", time)]


def test_empty_batch_has_no_codec_and_no_base_timestamp() -> None:
    bench = keyed()
    bench.log().append_as_leader(batch(keys=[b"a"], attributes=GZIP), 0, START_MS)
    put(bench, "a")
    assert clean(bench)
    first = bench.all_batches(bench.log())[0]
    assert (first.count, first.attributes, first.base_timestamp, first.max_timestamp) == (0, 0, -1, START_MS)


def test_delete_horizon_starts_from_the_later_clock_and_is_not_extended() -> None:
    bench = keyed(delete_retention_ms=50_000)
    bench.log().append_as_leader(build([Record(b"t", None, START_MS)]), 0, START_MS)
    horizons = set()
    for now in (-1, START_MS + 49_000):
        log = put(bench, "a")
        assert clean(bench, now)
        horizons.add(bench.all_batches(log)[0].base_timestamp)
    (horizon,) = horizons
    assert horizon >= START_MS + 50_000


def test_aborted_records_replace_nothing_and_markers_outlive_their_records() -> None:
    bench = keyed(delete_retention_ms=0)
    log = bench.log()
    log.append_as_leader(batch(keys=[b"x"]), 0, START_MS)
    for key, abort in ((b"a", False), (b"a", True), (b"b", False)):
        produce(log, transactional=True, key=key)
        end_transaction(log, abort=abort)
    produce(log, key=b"b")
    found = []
    for number in range(3):
        put(bench, "cde"[number])
        assert clean(bench, 2 * START_MS)
        aborted = [*unpack_aborted(bench.disk.read(path(0, ABORTED)))] if bench.bases(ABORTED) else []
        found.append(([offset for offset in counts(bench) if offset < 8], [each[1:3] for each in aborted]))
    assert found == [([0, 1, 2, 4, 6, 7], [(3, 4)]), ([0, 1, 2, 4, 6, 7], []), ([0, 1, 2, 7], [])]


def test_marker_that_is_all_that_the_log_knows_of_a_producer_leaves_an_empty_batch() -> None:
    bench = keyed("x", delete_retention_ms=0)
    for data in (marker(epoch=0), marker(epoch=1)):
        bench.log().append_as_leader(data, 0, START_MS, client=False)
    for key in "abc":
        put(bench, key)
        assert clean(bench, 2 * START_MS)
    assert counts(bench) == {0: 1, 2: 0, 3: 1, 4: 1, 5: 1}


def test_control_batch_of_another_type_stays() -> None:
    bench = keyed("x", delete_retention_ms=0)
    bench.log().append_as_leader(
        build([Record(b"\0\0\0\5", b"", START_MS)], attributes=CONTROL), 0, START_MS, client=False
    )
    for key in "abc":
        put(bench, key)
        assert clean(bench, 2 * START_MS)
    assert counts(bench) == dict.fromkeys(range(5), 1)


def test_each_transactional_batch_belongs_to_the_aborted_transaction_around_it() -> None:
    """The markers are not seen here, as if they were damaged."""
    transactions = CleanedTransactionMetadata()
    transactions.add([AbortedTxn(7, 1, 4, 5), AbortedTxn(7, 2, 2, 3), AbortedTxn(7, 6, 8, 9)])
    flags = {0: TRANSACTIONAL, 1: TRANSACTIONAL, 2: 0, 3: TRANSACTIONAL, 5: TRANSACTIONAL, 6: TRANSACTIONAL}
    batches = [read_batch(batch(base_offset=offset, attributes=flags[offset], producer_id=7)) for offset in flags]
    assert [each.base_offset for each in batches if transactions.is_aborted(each)] == [1, 3, 6]


def test_pass_reads_only_segments_that_are_synced() -> None:
    bench = keyed()
    bench.log().append_as_leader(batch(keys=[b"a"]), 0, START_MS)
    log = bench.commit()
    log.roll(1)
    bench.begin(clean_if_dirty(log, START_MS))
    bench.until(lambda: bench.bases(CLEANED))
    assert log.recovery_point.offset == 1


def test_last_batch_of_each_cleaned_segment_stays() -> None:
    bench = keyed("xaa", "yaa", "za", segment_bytes=3 * len(batch(keys=[b"a"])))
    assert clean(bench)
    assert counts(bench) == {0: 1, 2: 0, 3: 1, 5: 0, 6: 1, 7: 1}


@pytest.mark.parametrize(("batches", "records", "pauses"), [(10, 1, 20), (1, 2 * STEP + 1, 6)])
def test_pass_yields_to_the_event_loop_when_its_time_slice_is_over(
    batches: int, records: int, pauses: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = bytes(framed(b"".join(map(record, range(records))), records, START_MS)) * batches

    def turns(tick: int) -> int:
        """Return the events of a pass during which each look at the clock takes ``tick`` nanoseconds."""
        bench, clock = keyed(), count(0, tick)
        bench.log().append_as_leader(data, 0, START_MS, client=False)
        log = put(bench, "")
        monkeypatch.setattr(bench.env, "now", lambda: bench.scheduler.now + next(clock))
        results = bench.begin(clean_if_dirty(log, START_MS))
        return sum(bench.scheduler.step() for _ in iter(lambda: bool(results), True))

    assert turns(3 * MILLISECOND) - turns(0) >= pauses
