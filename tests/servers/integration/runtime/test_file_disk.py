"""``FileDisk``: ordering, group commit, failures, the lock, and progress under a busy event loop."""

import asyncio
import contextlib
import errno
import os
import resource
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest
from tests.servers.integration.runtime.harness import SEES_PAGE_CACHE
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.common.disk import (
    Allocate,
    Disk,
    Done,
    LogDisk,
    MakeFolder,
    Operation,
    Remove,
    Rename,
    Sync,
    Truncate,
    Write,
)
from quorate.errors import StorageError, TooManyOpenFilesError, UsageError
from quorate.runtime.disk.aio_fsync import KernelSync
from quorate.runtime.disk.file_disk import LOCK_FILE, FileDisk
from quorate.runtime.disk.open_files import OpenFile
from quorate.runtime.process import file_limits, syscalls


class Harness:
    def __init__(self, path: Path, asynchronous: bool = True) -> None:
        self.loop = asyncio.new_event_loop()
        self.disk = FileDisk(str(path), self.loop, asynchronous=asynchronous)
        self.path = path

    def run(self, *submissions: Sequence[Operation]) -> list[StorageError | None]:
        """Submit all batches at once and return their results."""
        ends: list[StorageError | None] = []
        finished = self.loop.create_future()

        def done(error: StorageError | None) -> None:
            ends.append(error)
            if len(ends) == len(submissions):
                finished.set_result(None)

        for operations in submissions:
            self.disk.submit(operations, done)
        self.loop.run_until_complete(asyncio.wait_for(finished, TIMEOUT_S))
        return ends

    def read(self, path: str, offset: int = 0, length: int = 1000) -> bytes | StorageError:
        found = self.loop.create_future()
        self.disk.file(path).read(offset, length, found.set_result)
        assert not found.done()
        # the future is untyped
        return self.loop.run_until_complete(asyncio.wait_for(found, TIMEOUT_S))  # type: ignore[no-any-return]

    def close(self) -> None:
        self.disk.close()
        self.loop.close()


@pytest.fixture(params=[True, False], ids=["kernel", "thread"])
def harness(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Harness]:
    """A disk that syncs through kernel AIO where possible, and one that syncs on a thread."""
    harness = Harness(tmp_path, request.param)
    yield harness
    harness.close()


@pytest.fixture
def thread_harness(tmp_path: Path) -> Iterator[Harness]:
    harness = Harness(tmp_path, False)
    yield harness
    harness.close()


def test_operations_in_order(harness: Harness) -> None:
    disk: Disk = harness.disk
    disk.make_folder("a/b")
    assert (
        harness.run(
            [Write("a/b/f", 0, [b"hello ", b"", b"world"]), Write("a/b/f", 11, [b"!"]), Sync("a/b/f"), Sync("a/b")],
            [Write("a/b/f", 0, [b"J"])],
            [Rename("a/b/f", "a/b/g"), Write("a/b/f", 3, [b"x"]), Sync("a/b/f")],
            [Write("a/b/g", 12, [b"?"]), Truncate("a/b/f", 1), Remove("a/b/none")],
            [],
        )
        == [None] * 5
    )
    assert disk.list("a/b") == ["f", "g"]
    assert disk.read("a/b/g") == b"Jello world!?"
    assert disk.read("a/b/g", 6, 5) == b"world"
    assert disk.read("a/b/g", 12) == b"?"
    assert disk.read("a/b/g", 99, 5) == b""
    assert disk.read("a/b/f") == b"\0"
    assert disk.size("a/b/g") == 13
    assert disk.exists("a/b/g")
    assert not disk.exists("a/b/h")
    assert disk.list("nowhere") == []
    assert harness.run([Remove("a/b/g"), Sync("a/b")]) == [None]
    assert disk.list("a/b") == ["f"]


def test_recreated_file_is_new(harness: Harness) -> None:
    harness.run([Write("f", 0, [b"long content"])])
    harness.run([Remove("f"), Write("f", 0, [b"new"])])
    assert harness.disk.read("f") == b"new"
    harness.run([Write("g", 0, [b"other"]), Rename("g", "f"), Write("f", 5, [b"!"])])
    assert harness.disk.read("f") == b"other!"
    assert harness.disk.list("") == ["f"]


def test_empty_write_creates_the_file(harness: Harness) -> None:
    assert harness.run([Write("f", 0, []), Rename("f", "g")]) == [None]
    assert harness.disk.size("g") == 0


def test_allocated_bytes_are_zeros(harness: Harness) -> None:
    assert harness.run([Write("f", 0, [b"abc"]), Allocate("f", 100_000), Allocate("f", 10)]) == [None]
    assert harness.disk.read("f") == b"abc" + bytes(99_997)


@pytest.mark.slow
def test_allocation_is_sparse(harness: Harness) -> None:
    """Each restart of a member preallocates a log, which would soon fill a small disk."""
    assert harness.run([Allocate("f", 64 << 20), Write("f", 0, [b"abc"]), Sync("f")]) == [None]
    found = os.stat(f"{harness.disk.root}/f")
    assert found.st_size == 64 << 20
    assert found.st_blocks * 512 < 1 << 20


@pytest.mark.slow
def test_more_buffers_than_one_system_call_accepts(harness: Harness) -> None:
    writes = [Write("f", index * 3, [b"%03d" % (index % 1000)]) for index in range(5000)]
    assert harness.run(*[[write] for write in writes[:2500]], writes[2500:]) == [None] * 2501
    assert harness.disk.read("f") == b"".join(b"%03d" % (index % 1000) for index in range(5000))


def written(path: str, index: int, data: bytes) -> list[Operation]:
    return [Write(path, index, [data]), Sync(path)]


def test_one_sync_covers_all_that_is_queued(harness: Harness) -> None:
    harness.run([Write("f", 0, [b"x"]), Sync("f")])
    before = harness.disk.syncs.count
    count = 200
    harness.run(*[written("f", index, b"y") for index in range(count)])
    syncs = harness.disk.syncs
    assert 1 <= syncs.count - before < count // 4
    assert 0 < syncs.max_ms <= syncs.total_ms


def test_a_sync_comes_before_the_rename_that_follows_it(
    thread_harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[str] = []
    real_sync, real_rename = os.fdatasync, os.rename

    def sync(fd: int) -> None:
        calls.append("sync")
        real_sync(fd)

    def rename(source: str, target: str) -> None:
        calls.append("rename")
        real_rename(source, target)

    monkeypatch.setattr(os, "fdatasync", sync)
    monkeypatch.setattr(os, "rename", rename)
    thread_harness.run([Write("t", 0, [b"1"]), Sync("t"), Rename("t", "f")], [Write("f", 1, [b"2"]), Sync("f")])
    assert calls == ["sync", "rename", "sync"]


def test_folders_use_fsync(thread_harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """On some file systems fdatasync omits directory data that fsync writes."""
    synced: list[str] = []
    real = os.fsync

    def sync(fd: int) -> None:
        synced.append(os.readlink(f"/proc/self/fd/{fd}"))
        real(fd)

    monkeypatch.setattr(os, "fsync", sync)
    thread_harness.run([Write("f", 0, [b"1"]), Sync("f"), Sync("")])
    assert synced == [str(thread_harness.path)]


def test_without_syncs(tmp_path: Path) -> None:
    harness = Harness(tmp_path)
    harness.disk = FileDisk(str(tmp_path), harness.loop, sync=False)
    harness.run([Write("f", 0, [b"x"]), Sync("f")])
    assert harness.disk.syncs.count == 0
    assert harness.disk.read("f") == b"x"
    harness.close()


@pytest.mark.slow
@pytest.mark.parametrize("asynchronous", [True, False])
def test_open_files_are_limited(tmp_path: Path, asynchronous: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The most recently used files stay open, and a file in use may be closed at any time."""
    monkeypatch.setattr(file_limits, "for_files", lambda: 5)
    monkeypatch.setattr(file_limits, "for_written_files", lambda: 0)
    harness = Harness(tmp_path, asynchronous)
    harness.run([operation for index in range(100) for operation in written(f"f{index}", 0, b"x")])
    for index in range(100):
        assert harness.read(f"f{index}") == b"x"
        assert harness.read("f7") == b"x"
    here = [target for name in os.listdir("/proc/self/fd") if (target := _target(name)).startswith(f"{tmp_path}/f")]
    assert sorted(here) == sorted(f"{tmp_path}/f{index}" for index in (95, 96, 97, 98, 99, 7, 96, 97, 98, 99))
    harness.close()


@pytest.mark.slow
def test_waiting_flushes_keep_no_files_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A broker may have to sync more partitions at once than it has descriptors."""
    monkeypatch.setattr(file_limits, "for_files", lambda: 5)
    paths = [f"f{index}" for index in range(30)]
    for path in paths:
        (tmp_path / path).touch()
    loop = asyncio.new_event_loop()
    disk = FileDisk(str(tmp_path), loop)
    ends = [loop.create_future() for _ in paths * 2]
    for path, end in zip(paths * 2, ends, strict=True):
        disk.flush(path, end.set_result)
    here = [name for name in os.listdir("/proc/self/fd") if _target(name).startswith(f"{tmp_path}/f")]
    assert loop.run_until_complete(asyncio.gather(*ends)) == [None] * len(ends)
    assert len(here) <= 5
    assert disk.syncs.count >= len(paths)
    disk.close()
    loop.close()


def test_lack_of_descriptors_is_no_disk_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*arguments: object) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    (tmp_path / "f").touch()
    monkeypatch.setattr(file_limits, "for_responses", lambda: 0)
    loop = asyncio.new_event_loop()
    disk = FileDisk(str(tmp_path), loop)
    flushed = loop.create_future()
    with monkeypatch.context() as exhausted:
        exhausted.setattr(file_limits, "open_with_reserve", refuse)
        with pytest.raises(TooManyOpenFilesError):
            disk.file("f")
        disk.flush("f", flushed.set_result)
    assert loop.run_until_complete(flushed) is None
    assert disk.syncs.count == 1
    assert disk.file("f").scarce
    disk.close()
    loop.close()


@pytest.mark.slow
def test_readers_leave_descriptors_for_writes_and_removals_wait(tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    for number in range(100):
        (tmp_path / str(number)).touch()
    loop = asyncio.new_event_loop()
    disk = FileDisk(str(tmp_path), loop, sync=False)
    written, removed = loop.create_future(), loop.create_future()
    file_limits.reserve()
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    held: list[object] = []
    with contextlib.ExitStack() as stack:
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(map(int, os.listdir("/proc/self/fd"))) + 20, limits[1]))
        with contextlib.suppress(OSError):
            while True:
                stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        with pytest.raises(TooManyOpenFilesError):
            held.extend(disk.file(str(number)) for number in range(100))
        disk.submit([Write("new", 0, [b"x"])], written.set_result)
        assert loop.run_until_complete(written) is None
        disk.discard("old", removed.set_result)
        later = loop.create_future()
        disk.discard("0", later.set_result)  # Removals run in order, so the first has been attempted after this one.
        assert loop.run_until_complete(later) is None
    assert loop.run_until_complete(removed) is None
    assert not (tmp_path / "old").exists()
    disk.close()
    loop.close()


@pytest.mark.slow
def test_written_files_stay_open_while_descriptors_are_spare(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    spare = max(map(int, os.listdir("/proc/self/fd"))) + 60
    monkeypatch.setattr(file_limits, "for_files", lambda: 5)
    monkeypatch.setattr(file_limits, "for_written_files", lambda: spare)
    harness = Harness(tmp_path, True)
    for count in (30, 4 * spare):
        harness.run([Write(f"f{index}", 0, [b"x"]) for index in range(count)])
        here = [int(name) for name in os.listdir("/proc/self/fd") if _target(name).startswith(f"{tmp_path}/f")]
        assert len(here) == 30 or count > 30
        assert len([fd for fd in here if fd >= spare]) <= 5, "closing a low descriptor makes no room for a high one"
    harness.close()


@pytest.mark.parametrize("limit", [1, 7, 1 << 20])
def test_short_writes_are_continued(harness: Harness, limit: int, monkeypatch: pytest.MonkeyPatch) -> None:
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, data[:limit], offset))
    monkeypatch.setattr(os, "pwritev", lambda fd, pieces, offset: pwrite(fd, b"".join(pieces)[:limit], offset))
    content = bytes(range(240)) * 10
    empty = [Write("f", 0, [b""] * 4)] * 300
    harness.run([*empty, *[Write("f", at, [content[at : at + 2]]) for at in range(0, len(content), 2)]])
    assert harness.disk.read("f") == content


def test_execute_completes_at_once_but_never_before_earlier_submissions(tmp_path: Path) -> None:
    loop = asyncio.new_event_loop()
    disk = FileDisk(str(tmp_path), loop, sync=False)
    ends: list[tuple[int, StorageError | None]] = []
    disk.execute([Write("f", 0, [b"aaa"])], lambda error: ends.append((0, error)))
    assert ends == [(0, None)]
    disk.submit([Write("f", 1, [b"bb"])], lambda error: ends.append((1, error)))
    disk.execute([Write("f", 2, [b"c"])], lambda error: ends.append((2, error)))
    disk.submit([], lambda _: loop.stop())
    loop.run_forever()
    assert ends == [(0, None), (1, None), (2, None)]
    assert disk.read("f") == b"abc"
    disk.close()
    loop.close()


@pytest.mark.parametrize("in_memory", [True, False])
def test_asynchronous_reads(harness: Harness, in_memory: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The read runs on the loop's thread if the data is in the page cache, and on another thread otherwise."""
    threads: set[int] = set()
    real = os.pread

    def pread(fd: int, length: int, offset: int) -> bytes:
        threads.add(threading.get_ident())
        return real(fd, min(length, 4), offset)

    monkeypatch.setattr(os, "pread", pread)
    if not in_memory:
        monkeypatch.setattr(OpenFile, "in_memory", lambda *_: False)
    harness.run([Write("f", 0, [b"0123456789"]), Write("g", 0, [b"other"])])
    assert harness.read("f") == b"0123456789"
    assert harness.read("f", 3, 5) == b"34567"
    assert harness.read("f", 10) == b""
    assert (threads == {threading.get_ident()}) is (in_memory and SEES_PAGE_CACHE)
    with pytest.raises(StorageError, match="none: no such file or directory"):
        harness.read("none")
    harness.run([Write("f", 0, [b"A"])])
    assert harness.read("f", 0, 2) == b"A1"
    harness.run([Rename("g", "f")])
    assert harness.read("f") == b"other"
    with pytest.raises(StorageError, match="g: no such file or directory"):
        harness.read("g")
    harness.run([Remove("f"), Write("f", 0, [b"new"])])
    assert harness.read("f") == b"new"

    def broken(fd: int, length: int, offset: int) -> bytes:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "pread", broken)
    assert "f: input/output error" in str(harness.read("f"))
    monkeypatch.undo()
    assert harness.run([Write("f", 0, [b"NEW"])]) == [None]
    assert harness.read("f") == b"NEW"
    harness.disk.close()
    with pytest.raises(StorageError, match="f: the disk is closed"):
        harness.read("f")


@pytest.mark.slow
def test_in_memory_detects_evicted_pages(tmp_path: Path) -> None:
    file = OpenFile(os.open(tmp_path / "f", os.O_RDWR | os.O_CREAT), False)
    os.pwrite(file.fd, bytes(1 << 20), 0)
    assert file.in_memory(0, 1 << 20) is SEES_PAGE_CACHE
    os.fsync(file.fd)

    def evicted() -> bool:
        # The kernel may keep busy pages, and the read-ahead that a probe starts may finish before the probe does.
        os.posix_fadvise(file.fd, 0, 0, os.POSIX_FADV_DONTNEED)
        return not file.in_memory(0, 1 << 20)

    wait_until(evicted, TIMEOUT_S, "the eviction is detected")


def _target(fd: str) -> str:
    try:
        return os.readlink(f"/proc/self/fd/{fd}")
    except FileNotFoundError:
        return ""


@pytest.mark.parametrize(
    ("operation", "message"),
    [
        (Write("no/f", 0, [b"x"]), "no/f: no such file or directory"),
        (Sync("none"), "none: no such file or directory"),
        (Truncate("none", 0), "none: no such file or directory"),
        (Rename("none", "f"), "none: no such file or directory"),
    ],
)
def test_first_failure_fails_the_disk(harness: Harness, operation: Operation, message: str) -> None:
    assert harness.run([Write("before", 0, [b"x"]), Sync("before")]) == [None]
    (error,) = harness.run([operation])
    assert isinstance(error, StorageError)
    assert message in str(error)
    assert str(error).startswith(str(harness.path))
    assert harness.run([Write("after", 0, [b"x"])], [Sync("before")]) == [error, error]
    assert harness.disk.list("") == ["before"]


def test_a_failed_sync_fails_all_that_it_covers(thread_harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    thread_harness.run([Write("f", 0, [b"x"]), Sync("f")])

    def broken(fd: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "fdatasync", broken)
    errors = thread_harness.run(*[written("f", index, b"y") for index in range(5)])
    assert all("f: input/output error" in str(error) for error in errors)
    monkeypatch.undo()
    # A retried sync would succeed although the data is lost.
    assert all(isinstance(error, StorageError) for error in thread_harness.run([Sync("f")]))


def test_kernel_sync_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness(tmp_path)
    harness.run(written("f", 0, b"x"))
    real = KernelSync.ended

    def broken(kernel: KernelSync, at_least: int = 0) -> list[tuple[int, int]]:
        return [(tag, errno.EIO) for tag, _ in real(kernel, at_least)]

    monkeypatch.setattr(KernelSync, "ended", broken)
    errors = harness.run(*[written("f", index, b"y") for index in range(5)])
    assert ["f: input/output error" in str(error) for error in errors] == [True] * 5
    monkeypatch.undo()
    assert all(isinstance(error, StorageError) for error in harness.run([Sync("f")], written("f", 9, b"z")))
    assert (tmp_path / "f").read_bytes() == b"y"
    harness.close()


INTERRUPTED_WAIT = """
import os, signal, sys
from quorate.runtime.disk.aio_fsync import open_kernel_sync

kernel, file, tags = open_kernel_sync(), os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY), [1, 2]
signal.signal(signal.SIGALRM, lambda *_: tags and kernel.submit(file, tags.pop(), True))
signal.setitimer(signal.ITIMER_REAL, 0.05, 0.05)
print(sorted(kernel.ended(2)))
signal.setitimer(signal.ITIMER_REAL, 0)
"""
"""Each signal starts one sync, so the wait is interrupted both before and between the completions."""


@pytest.mark.skipif(syscalls.aio_numbers() is None, reason="the system has no Linux AIO")
def test_signals_do_not_end_the_wait_for_kernel_syncs(tmp_path: Path) -> None:
    command = [sys.executable, "-c", INTERRUPTED_WAIT, str(tmp_path / "f")]
    assert subprocess.check_output(command, text=True, timeout=TIMEOUT_S) == "[(1, 0), (2, 0)]\n"


def test_unsupported_kernel_sync_falls_back_to_thread(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A pipe does not support fsync, so the kernel rejects it at once, as an old kernel rejects every file."""
    harness = Harness(tmp_path)
    harness.run(written("f", 0, b"x"))
    os.mkfifo(tmp_path / "pipe")
    (error,) = harness.run([Sync("pipe")])
    assert "pipe: invalid argument" in str(error)
    assert "falling back to a thread" in caplog.text
    harness.close()


@pytest.mark.slow
def test_many_files_in_one_batch(harness: Harness) -> None:
    """The batch has more syncs than are submitted to the kernel at once."""
    for _ in range(3):
        assert harness.run([], [op for index in range(40) for op in written(f"f{index}", 0, b"x")]) == [None, None]
    assert harness.disk.syncs.count == 120


@pytest.mark.slow
def test_small_and_large_batches_keep_their_order(harness: Harness) -> None:
    """Some batches run on the loop's thread and some on the worker."""
    ends: list[int] = []
    finished = harness.loop.create_future()
    size = 0
    for index in range(60):
        data = bytes([index]) * (3_000_000 if index % 10 == 5 else 100)

        def done(error: StorageError | None, index: int = index) -> None:
            assert error is None, error
            ends.append(index)
            if index == 59:
                finished.set_result(None)

        extra: list[Operation] = [Remove("none")] if index % 7 == 3 else []
        harness.disk.submit([Write("f", size, [data, b""]), Sync("f"), *extra], done)
        size += len(data)
        if index % 4 == 0:
            harness.loop.run_until_complete(asyncio.sleep(0))
    harness.loop.run_until_complete(asyncio.wait_for(finished, TIMEOUT_S))
    assert ends == list(range(60))
    content = harness.disk.read("f")
    assert len(content) == size
    assert bytes(sorted(content)) == content


@pytest.mark.slow
def test_slow_sync_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness(tmp_path)
    harness.disk = FileDisk(str(tmp_path), harness.loop, slow_sync_ms=0.0)
    harness.run([Write("f", 0, [b"x"]), Sync("f")])
    assert f"sync of {tmp_path}/f took" in caplog.text
    harness.close()


def test_read_errors(harness: Harness) -> None:
    for read in (lambda: harness.disk.read("none"), lambda: harness.disk.size("none")):
        with pytest.raises(StorageError, match="none: no such file"):
            read()
    harness.run([Write("f", 0, [b"x"])])
    with pytest.raises(StorageError, match="not a directory"):
        harness.disk.list("f")
    with pytest.raises(StorageError, match="/f: it is a file, not a folder"):
        harness.disk.make_folder("f/g")


@pytest.mark.parametrize("asynchronous", [True, False])
def test_close_drains_the_queue(tmp_path: Path, asynchronous: bool) -> None:
    harness = Harness(tmp_path, asynchronous)
    ends: list[StorageError | None] = []
    for index in range(100):
        harness.disk.submit([Write("f", index, [b"x"]), Sync("f")], ends.append)
    harness.disk.close()
    assert (tmp_path / "f").read_bytes() == b"x" * 100
    harness.disk.close()
    harness.disk.submit([Write("f", 0, [b"y"])], ends.append)
    harness.loop.run_until_complete(asyncio.sleep(0))
    harness.loop.run_until_complete(asyncio.sleep(0))
    assert ends[:100] == [None] * 100
    assert "the disk is closed" in str(ends[100])
    harness.close()


@pytest.mark.parametrize("asynchronous", [True, False])
def test_close_after_a_failure(tmp_path: Path, asynchronous: bool) -> None:
    """Batches queued behind one that fails during close also fail."""
    harness = Harness(tmp_path, asynchronous)
    ends: list[StorageError | None] = []
    harness.disk.submit([Rename("none", "f")], ends.append)
    harness.disk.submit([Write("g", 0, [b"x"])], ends.append)
    harness.disk.close()
    for _ in range(3):
        harness.loop.run_until_complete(asyncio.sleep(0))
    assert len(ends) == 2
    assert all(isinstance(error, StorageError) for error in ends)
    assert os.listdir(tmp_path) == []
    harness.close()


def test_failing_callback_does_not_block_others(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    def fails(error: StorageError | None) -> None:
        raise ValueError("from the completion")

    harness.disk.submit([Write("f", 0, [b"x"])], fails)
    assert harness.run([Write("f", 1, [b"y"])]) == [None]
    assert "from the completion" in caplog.text


@pytest.mark.slow
def test_a_busy_loop_does_not_starve_the_disk(harness: Harness) -> None:
    """Back-to-back callbacks of 0.1 ms once delayed the worker for seconds, until the switch interval was lowered."""
    interval = sys.getswitchinterval()
    ends: list[StorageError | None] = []
    turns = 0

    def next_write() -> None:
        at = len(ends)
        harness.disk.submit([Write("f", at, [b"x"]), Sync("f")], done)

    def done(error: StorageError | None) -> None:
        ends.append(error)
        if len(ends) < 30:
            next_write()

    def burn() -> None:
        nonlocal turns
        turns += 1
        end = time.perf_counter() + 1e-4
        while time.perf_counter() < end:
            len(ends)
        if len(ends) < 30 and turns < 100_000:
            harness.loop.call_soon(burn)
        else:
            harness.loop.stop()

    next_write()
    harness.loop.call_soon(burn)
    harness.loop.run_forever()
    assert ends == [None] * 30
    while sys.getswitchinterval() != pytest.approx(interval):  # It is restored when the disk is idle.
        harness.loop.run_until_complete(asyncio.sleep(0.001))


def test_lock_excludes_other_users(tmp_path: Path) -> None:
    folder = tmp_path / "made"
    harness = Harness(folder)
    harness.disk.lock()
    assert (folder / LOCK_FILE).read_text() == f"{os.getpid()}\n"
    other = FileDisk(str(folder), harness.loop)
    with pytest.raises(UsageError, match=f"data folder {folder} is in use by process {os.getpid()}"):
        other.lock()
    program = (
        "import asyncio, sys\nfrom quorate.errors import UsageError\nfrom quorate.runtime.disk.file_disk import "
        "FileDisk\n"
        "try:\n    FileDisk(sys.argv[1], asyncio.new_event_loop()).lock()\n"
        "except UsageError as error:\n    sys.exit(str(error))\n"
    )
    command = [sys.executable, "-c", program, str(folder)]
    refused = subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
    assert "is in use by process" in refused.stderr
    harness.close()
    assert subprocess.run(command, check=False, timeout=TIMEOUT_S).returncode == 0
    # That process has exited and released its lock.
    other.lock()
    other.close()


def test_lock_on_full_disk(tmp_path: Path) -> None:
    program = (
        "import asyncio, sys; from quorate.runtime.disk.file_disk import FileDisk; FileDisk(sys.argv[1], "
        "asyncio.new_event_loop()).lock()"
    )
    # As on a full disk, files can be created but not written.
    done = subprocess.run(
        ["prlimit", "--fsize=0", sys.executable, "-B", "-c", program, str(tmp_path)], capture_output=True, text=True
    )
    assert done.stderr.endswith(f"StorageError: {tmp_path}/quorate.lock: file too large\n")


def test_a_folder_that_cannot_be_locked(tmp_path: Path) -> None:
    loop = asyncio.new_event_loop()
    file = tmp_path / "file"
    file.write_bytes(b"")
    with pytest.raises(UsageError, match=f"data folder {file}/data cannot be created: {file}: it is a file"):
        FileDisk(f"{file}/data", loop).lock()
    with pytest.raises(UsageError, match=f"data folder {file} cannot be created: {file}: it is a file"):
        FileDisk(str(file), loop).lock()
    loop.close()


def _call_all(harness: Harness, *calls: tuple[Callable[[str, Done], None], str]) -> list[StorageError | None]:
    """Make all calls at once and return their results."""
    ends: list[StorageError | None] = []
    finished = harness.loop.create_future()

    def done(error: StorageError | None) -> None:
        ends.append(error)
        if len(ends) == len(calls):
            finished.set_result(None)

    for call, path in calls:
        call(path, done)
    assert not ends
    harness.loop.run_until_complete(asyncio.wait_for(finished, TIMEOUT_S))
    return ends


@pytest.mark.parametrize("by", ["kernel", "thread"])
def test_flush_outside_the_queue(harness: Harness, by: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if by == "thread":
        monkeypatch.setattr("quorate.runtime.disk.fsync.open_kernel_sync", lambda: None)
    disk: LogDisk = harness.disk
    harness.run([MakeFolder("a"), MakeFolder("a")])
    paths = [f"a/{number}" for number in range(20)]
    harness.run([Write(path, 0, [b"x"]) for path in paths])
    before = harness.disk.syncs.count
    assert _call_all(harness, *((disk.flush, path) for path in (*paths, "a"))) == [None] * 21
    assert harness.disk.syncs.count == before + 21
    assert _call_all(harness, (disk.flush, "a/none")) == [None]


def test_failed_flush_fails_the_disk(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.runtime.disk.fsync.open_kernel_sync", lambda: None)
    harness.run([Write("f", 0, [b"x"])])

    def fail(fd: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "fdatasync", fail)
    (error,) = _call_all(harness, (harness.disk.flush, "f"))
    assert "input/output error" in str(error)
    assert harness.run([Write("f", 1, [b"y"])]) == [error]


def test_close_completes_pending_flushes(harness: Harness) -> None:
    harness.run([Write("f", 0, [b"x"])])
    ends: list[StorageError | None] = []
    for _ in range(20):
        harness.disk.flush("f", ends.append)
    harness.disk.close()
    harness.disk.flush("f", ends.append)
    while len(ends) < 21:
        harness.loop.run_until_complete(asyncio.sleep(0))
    assert ends[:20] == [None] * 20
    assert "closed" in str(ends[20])


def test_a_peek_gives_all_or_nothing(harness: Harness) -> None:
    harness.run([Write("f", 0, [b"abcdef"])])
    file = harness.disk.file("f")
    assert file.peek(4, 3) is None
    assert file.peek(6, 1) is None
    # Some file systems, such as tmpfs, cannot report what is cached.
    assert file.peek(1, 5) == (b"bcdef" if file.file.in_memory(1, 5) else None)


def test_a_folder_is_renamed_and_discarded(harness: Harness) -> None:
    harness.run([MakeFolder("a"), Write("a/f", 0, [b"old"]), Write("a/g", 0, [b"x"])])
    assert harness.read("a/f") == b"old"
    file = harness.disk.file("a/f")
    assert harness.run([Rename("a", "b")]) == [None]
    harness.run([MakeFolder("a"), Write("a/f", 0, [b"new"])])
    assert (harness.read("a/f"), harness.read("b/f")) == (b"new", b"old")
    assert (
        _call_all(harness, (harness.disk.discard, "b"), (harness.disk.discard, "b"), (harness.disk.discard, "a/f"))
        == [None] * 3
    )
    assert (harness.disk.list(""), harness.disk.list("a")) == (["a"], [])
    found = harness.loop.create_future()
    file.read(0, 10, found.set_result)
    assert harness.loop.run_until_complete(found) == b"old"
