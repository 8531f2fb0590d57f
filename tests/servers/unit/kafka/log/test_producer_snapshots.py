"""A snapshot of many producers is encoded over several turns, while the log goes on."""

from unittest.mock import Mock

import pytest
from tests.servers.unit.kafka.log.log_bench import Bench, append, finished, path, produce, snapshot_of
from tests.support.kafka_logs import START_MS

from quorate.servers.kafka.log import producer_state
from quorate.servers.kafka.log.file_names import SNAPSHOT
from quorate.servers.kafka.log.integrity.checkpointer import checkpoint
from quorate.servers.kafka.log.producer_state import STEP_PRODUCERS, unpack_producers
from quorate.servers.kafka.log.retention import delete_old_segments

COUNT = 3 * STEP_PRODUCERS + 1


def crowded(**values: int) -> Bench:
    """Return a log with one batch of each of COUNT producers."""
    bench = Bench(1, **values)
    for producer in range(COUNT):
        produce(bench.log(), producer)
    bench.commit()
    return bench


@pytest.mark.patches
def test_snapshot_has_the_state_at_its_offset_and_takes_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = crowded()
    log = bench.log()
    expected = snapshot_of(log.producers)
    steps = Mock(wraps=producer_state._pack_entries)
    monkeypatch.setattr(producer_state, "_pack_entries", steps)
    log.roll(COUNT)
    assert sum(len(call.args[0]) for call in steps.call_args_list) <= 2 * STEP_PRODUCERS
    for producer in (0, COUNT - 1, COUNT):
        produce(log, producer, transactional=True)
    for now in (0, 1):
        log.producers.expire([COUNT - 2], now, 1)
    bench.until(lambda: log.recovery_point.offset == COUNT)
    assert bench.files.durable().read(path(COUNT, SNAPSHOT)) == expected
    assert sum(1 for _ in unpack_producers(expected, COUNT, START_MS)) == 3
    restored = finished(unpack_producers(expected, COUNT, START_MS))
    assert restored is not None
    assert len(restored.states) == COUNT


def test_checkpoint_and_shutdown_wait_for_their_snapshots() -> None:
    bench = crowded()
    bench.run(checkpoint(bench.log()))
    assert bench.is_durable(path(COUNT, SNAPSHOT))
    append(bench.log())
    bench.stop()
    assert bench.files.durable().exists(path(COUNT + 1, SNAPSHOT))


def test_retention_keeps_the_segments_until_the_snapshot_is_written() -> None:
    bench = crowded(retention_bytes=0)
    log = bench.log()
    delete_old_segments(log, START_MS)
    assert ([*log.segments.pending_snapshots], log.start_offset) == ([COUNT], 0)
    assert len(bench.restart().producers.states) == COUNT


def test_one_pass_of_retention_deletes_the_segments_after_the_snapshot() -> None:
    bench = crowded(retention_bytes=0)
    bench.wait(lambda done: bench.directory.delete_old(lambda: done(None)))
    assert bench.log().start_offset == COUNT
    bench.settle()
    assert len(bench.restart().producers.states) == COUNT


@pytest.mark.parametrize("fully", [False, True])
def test_truncation_cancels_a_pending_snapshot(fully: bool) -> None:
    bench = crowded()
    log = bench.log()
    produce(log, 0)
    log.segments.add_snapshot(COUNT + 1, log.producers)
    if fully:
        log.truncate_fully(0)
    else:
        log.truncate(COUNT)
    bench.run(log.segments.submit_with_snapshots(COUNT + 1))
    assert bench.snapshots() == []


def test_log_that_rolls_quickly_holds_few_copies_of_the_state() -> None:
    bench = crowded()
    log = bench.log()
    for _ in range(7):
        log.roll(log.end_offset)
        append(log)
    assert len(log.segments.pending_snapshots) == 4
    bench.settle()
    assert bench.snapshots() == [*range(COUNT, COUNT + 7)]


def test_retention_progresses_while_the_newest_snapshots_are_always_pending() -> None:
    bench = crowded(retention_bytes=0)
    log = bench.log()
    for _ in range(7):
        log.roll(log.end_offset)
        append(log)
    log.high_watermark = log.end_offset - 1
    delete_old_segments(log, START_MS)
    assert (log.start_offset, min(log.segments.pending_snapshots)) == (COUNT + 2, COUNT + 3)
    assert len(bench.restart().producers.states) == COUNT
