"""Tests that the work in progress on a deleted log ends, and never reaches a new log with the same name."""

from functools import partial
from typing import Any

import pytest
from tests.servers.unit.kafka.log.log_bench import Bench, path
from tests.support.kafka_logs import START_MS, batch

from quorate.errors import StorageError, TooManyOpenFilesError
from quorate.servers.kafka.log.file_names import CLEAN_SHUTDOWN, INDEX
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.reader import index_mismatch
from quorate.servers.kafka.log.volume import Steps
from quorate.servers.kafka.protocol import ErrorCode, KafkaError


@pytest.mark.parametrize("value_bytes", [10, 30], ids=["same positions", "other positions"])
@pytest.mark.parametrize("lookup", ["offset", "timestamp"])
def test_slow_read_of_a_deleted_log_neither_serves_nor_changes_its_successor(lookup: str, value_bytes: int) -> None:
    def exhausted(name: str) -> None:
        raise TooManyOpenFilesError(name)

    bench = Bench(index_interval_bytes=0)
    old = bench.filled(4)
    old.index_before(4)
    results: list[Any] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(bench.disk, "file", exhausted)  # The read waits for a descriptor.
        if lookup == "offset":
            old.read(3, 9999, 4, results.append)
        else:
            old.offset_for_time(START_MS + 3, results.append)
        bench.directory.delete(old)
        for offset in range(8):
            bench.log().append_as_leader(batch(size=value_bytes, time=START_MS + offset), 0, START_MS)
        bench.settle()
    bench.settle()

    restarted = bench.restart()
    assert (restarted.end_offset, restarted.damaged, bench.bases()) == (8, False, [0])
    (found,) = results
    assert isinstance(found, KafkaError)
    assert found.code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize("awaited", ["manifest", "flush"])
def test_deletion_does_not_report_an_unfinished_write_as_durable(awaited: str) -> None:
    bench = Bench()
    log = bench.filled(2)
    log.save_manifest()
    log.roll(2)
    durable: list[str] = []

    def wait() -> Steps:
        yield log.manifest.saved if awaited == "manifest" else partial(log.recovery_point.wait_flushed, 2)
        durable.append(awaited)

    task = log.tasks.run(wait())
    bench.directory.delete(log)
    bench.settle()
    assert (durable, task.done) == ([], True)


def test_step_of_a_deleted_log_ends_without_running() -> None:
    bench = Bench()
    log = bench.filled(2)
    log.retire()
    results: list[None] = []
    log.tasks.run_as_step(log.volume.discard_later([path(0)], 0))(results.append)
    bench.settle()
    assert (results, bench.bases()) == ([None], [0])


def test_log_that_is_deleted_during_the_shutdown_does_not_return_as_clean() -> None:
    bench = Bench()
    log = bench.filled(2)
    errors: list[object] = []
    bench.directory.close(1, errors.append)
    bench.directory.delete(log)
    bench.until(lambda: errors)
    assert errors == [None]
    assert not bench.disk.exists(log.folder)


def test_read_that_waits_for_a_rebuilt_index_ends_with_the_log() -> None:
    bench = Bench(index_interval_bytes=0)
    log = bench.filled(3, 3)
    segment = log.segments.all[0]
    index_mismatch(log, segment, INDEX, 0)
    bench.until(lambda: segment.pending_rewrites)
    results: list[Any] = []
    log.read(1, 999, 3, results.append)
    bench.directory.delete(log)
    bench.until(lambda: results)
    assert results[0].code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_close_that_an_exception_ends_is_not_taken_for_a_deletion(monkeypatch: pytest.MonkeyPatch) -> None:
    def close(log: PartitionLog) -> Steps:
        yield log.volume.pause
        raise MemoryError

    bench = Bench()
    bench.filled(2)
    monkeypatch.setattr(PartitionLog, "close", close)
    errors: list[object] = []
    bench.directory.close(1, errors.append)
    with pytest.raises(MemoryError):
        bench.settle()
    bench.until(lambda: errors)
    assert isinstance(errors[0], StorageError)
    assert not bench.disk.exists(CLEAN_SHUTDOWN)


def test_failure_of_background_work_during_the_shutdown_leaves_it_unclean() -> None:
    bench = Bench()
    bench.filled(2)
    errors: list[object] = []
    bench.directory.close(1, errors.append)
    bench.directory.fail(StorageError("a deleted log cannot be renamed"))
    bench.until(lambda: errors)
    assert isinstance(errors[0], StorageError)
    assert not bench.disk.exists(CLEAN_SHUTDOWN)
