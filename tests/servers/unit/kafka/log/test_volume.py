"""Tests for the write queue, tasks and index cache of a log directory, and for atomically replaced files."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.servers.unit.kafka.log.log_bench import SIZE, Bench, append

from quorate.common.disk import Write
from quorate.errors import StorageError
from quorate.servers.kafka.log.checkpoints import CheckpointFile, write_barrier
from quorate.servers.kafka.log.volume import Step, Steps, Task


def at_once(result: object = None) -> Step:
    return lambda resume: resume(result)


def test_steps_that_complete_at_once_do_not_nest() -> None:
    bench = Bench()

    def work() -> Steps:
        for _ in range(2000):
            yield at_once()

    assert bench.log().volume.run(work()).done


@pytest.mark.parametrize("stopper", ["outside", "task", "step"])
def test_stopped_task_takes_no_further_step_and_cleans_up(stopper: str) -> None:
    bench, events = Bench(), list[str]()
    volume = bench.log().volume

    def stop(resume: Callable[[Any], None]) -> None:
        resume(None)
        task.stop()

    def work() -> Steps:
        try:
            yield volume.pause
            if stopper == "task":
                task.stop()
            elif stopper == "step":
                yield stop
                events.append("resumed")
            yield lambda resume: events.append("step")
        finally:
            events.append("closed")

    task: Task = volume.run(work())
    if stopper == "outside":
        task.stop()
    bench.settle()
    assert (events, task.done) == (["closed"], True)


def test_error_that_a_task_does_not_catch_fails_the_directory_once() -> None:
    bench = Bench()

    def work(reason: str) -> Steps:
        yield at_once(StorageError(reason))

    volume = bench.log().volume
    assert [volume.run(work(reason)).done for reason in ("first", "second")] == [True, True]
    volume.close()
    assert (bench.failures, volume.failure().message) == (["first"], "the log directory has failed: first")


def test_gather_waits_for_all_tasks_and_fails_with_the_first_error() -> None:
    bench, ended = Bench(), list[int]()
    volume = bench.log().volume

    def work(delay: int) -> Steps:
        yield volume.sleep(delay)
        ended.append(delay)
        yield at_once(StorageError(str(delay)) if delay < 3 else None)

    assert str(bench.wait(volume.gather(map(work, (2, 1, 3))))) == "1"
    assert (ended, bench.failures, bench.wait(volume.gather([]))) == ([1, 2, 3], [], None)


def test_failed_write_is_not_reported_as_written() -> None:
    bench = Bench()
    log = bench.filled(1)
    bench.files.full = True
    append(log)
    bench.settle()
    assert (log.written_offset, log.durable_offset, len(bench.failures)) == (1, 1, 1)


def test_failure_of_an_operation_that_nothing_waits_for_fails_the_directory() -> None:
    bench = Bench()
    bench.files.full = True
    bench.log()
    bench.settle()
    assert bench.directory.offline


def test_held_queue_keeps_later_appends_behind_the_operations_of_its_release() -> None:
    bench = Bench()
    log = bench.filled(1)
    append(log)
    log.volume.hold()
    append(log)
    bench.settle()
    assert log.written_offset == 2
    seen = set()
    bench.disk.on_step = lambda step: seen.add((bench.files.exists("first"), len(bench.content(0)) // SIZE))
    log.volume.release([Write("first", 0, [b"x"])])
    bench.settle()
    assert (seen, log.written_offset) == ({(False, 2), (True, 2), (True, 3)}, 3)


def test_index_cache_evicts_the_oldest_but_keeps_at_least_one() -> None:
    volume, third = Bench().log().volume, range(300_000)
    for key in "abcbd":
        volume.cache_index(key, third, third)
    assert [*volume.indexes] == [*"cbd"]
    volume.evict_index("b")
    volume.cache_index("e", third, third)
    assert [*volume.indexes] == [*"cde"]
    volume.cache_index("f", range(1 << 21), ())
    assert [*volume.indexes] == ["f"]


def test_checkpoint_file_writes_the_newest_content_durably_and_only_once() -> None:
    bench = Bench()
    file = CheckpointFile(bench.log().volume, "file")
    for content in (b"longest", b"second", b"new"):
        file.save(content)
    assert bench.wait(file.saved) is None
    assert (bench.files.durable().read("file"), bench.files.exists("file.tmp")) == (b"new", False)
    written = bench.files.file("file")
    file.save(b"new")
    bench.settle()
    assert bench.files.file("file") is written
    file.cancel()
    file.save(b"new")
    bench.settle()
    assert bench.files.file("file") is not written


@pytest.mark.parametrize("events", range(8))
def test_save_in_progress_never_overwrites_a_write_barrier(events: int) -> None:
    bench = Bench()
    volume = bench.filled().volume
    file = CheckpointFile(volume, "file")
    bench.write("file.first.tmp", b"left by a crash")
    file.save(b"old")
    file.save(b"older")
    for _ in range(events):
        bench.scheduler.step()
    volume.enqueue(write_barrier([file.supersede(b"new")]), volume.check)
    bench.settle()
    assert (bench.files.durable().read("file"), bench.files.exists("file.tmp")) == (b"new", False)


def test_write_barrier_is_durable_before_the_next_operation_and_before_it_counts_as_saved() -> None:
    bench = Bench()
    volume = bench.filled().volume
    file, seen = CheckpointFile(volume, "file"), set()
    bench.disk.on_step = lambda step: seen.add((bench.is_durable("file"), bench.files.exists("next")))
    volume.enqueue([*write_barrier([file.supersede(b"new")]), Write("next", 0, [b"x"])], volume.check)
    bench.wait(file.saved)
    assert seen == {(False, False), (True, False), (True, True)}


def test_failed_save_fails_the_directory_and_those_who_wait() -> None:
    bench = Bench()
    file = CheckpointFile(bench.filled().volume, "file")
    bench.files.syncs_to_fail = 1
    file.save(b"new")
    assert isinstance(bench.wait(file.saved), StorageError)
    assert (len(bench.failures), bench.files.exists("file")) == (1, False)


def out_of_memory(*_: object) -> None:
    raise MemoryError


@pytest.mark.patches
@pytest.mark.parametrize("work", ["checkpoint", "recovery point", "flush"])
@pytest.mark.parametrize("flush", [out_of_memory, lambda *_: out_of_memory], ids=["in the task", "in its step"])
def test_unexpected_exception_fails_the_directory(
    work: str, flush: object, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    bench = Bench()
    log = bench.filled(2)
    monkeypatch.setattr(log.volume, "flush", flush)
    if work == "checkpoint":
        file = CheckpointFile(log.volume, "file")
        file.save(b"new")
        assert isinstance(bench.wait(file.saved), StorageError)
    elif work == "recovery point":
        assert isinstance(bench.wait(partial(log.recovery_point.wait_flushed, log.end_offset)), StorageError)
    else:
        log.tasks.run(log.flusher.sync_active())
    assert bench.failures == ["internal error: MemoryError()"]
    assert "Traceback" in caplog.text


def test_unexpected_exception_in_a_read_leaves_the_directory_online() -> None:
    def read() -> Steps:
        yield out_of_memory

    bench = Bench()
    with pytest.raises(MemoryError):
        bench.log().volume.run(read())
    assert not bench.failures
