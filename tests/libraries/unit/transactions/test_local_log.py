"""The file-based decision log: its interface, concurrent threads, crashes, disk errors and compaction."""

import fcntl
import json
import os
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest
from tests.libraries.unit.transactions.local_logs import NOW, decisions, entries, fill, gtid, record
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.errors import CorruptionError, QuorateError, StorageError, UsageError
from quorate.runtime.process import syscalls
from quorate.transactions.logs import local
from quorate.transactions.logs.local import LocalLog
from quorate.transactions.protocol.decision_log import REGISTER_BYTES_MAX, TOO_LATE
from quorate.transactions.protocol.records import Decision, DecisionRecord, amended

PAGE = 4096


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "decisions"


def names(records: Sequence[DecisionRecord]) -> list[str]:
    return [each.gtid.text for each in records]


def open_files(path: Path) -> int:
    """Return the number of this process's descriptors for the file or directory."""
    count, wanted = 0, path.stat()
    for name in os.listdir("/dev/fd"):
        with suppress(OSError):
            count += os.path.samestat(os.fstat(int(name)), wanted)
    return count


def in_thread(call: Callable[[], object]) -> Callable[[], object]:
    """Start the call, and return a function that waits for its result. A call that hangs does not block the exit."""
    result: Future[object] = Future()

    def run() -> None:
        try:
            result.set_result(call())
        except Exception as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return lambda: result.result(TIMEOUT_S)


def io_error(*arguments: object) -> None:
    raise OSError(5, "Input/output error")


# ---- the interface


def test_first_decision_wins(path: Path) -> None:
    log = LocalLog(path)
    assert log.decide(record(1)).decision is Decision.COMMIT
    assert log.decide(record(1, Decision.ABORT)).decision is Decision.COMMIT
    assert LocalLog(path).decide(record(1, Decision.ABORT)).decision is Decision.COMMIT
    found = log.read(gtid(1))
    assert found is not None
    assert found.pack() == record(1).pack()
    assert log.read(gtid(2)) is None


def test_forgotten_transaction_cannot_be_decided_or_amended(path: Path) -> None:
    log, other = LocalLog(path), LocalLog(path)
    log.decide(record(1))
    other.forget([gtid(1)], gtid(1).deadline + 0.001)
    for one in (log, other, LocalLog(path)):
        stored = one.decide(record(1))
        assert (stored.decision, stored.reason) == (Decision.ABORT, TOO_LATE)
        one.amend([record(1)])
        assert one.records() == []


def test_directory_is_created_and_an_impossible_path_is_reported(path: Path) -> None:
    LocalLog(path / "below" / "log").close()
    with pytest.raises(StorageError, match="Is a directory"):
        LocalLog(path)


def test_close_releases_every_descriptor_and_can_be_repeated(path: Path) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    for _ in range(2):
        log.close()
        with pytest.raises(StorageError, match="the log is closed"):
            in_thread(log.records)()
    assert (open_files(path), open_files(path.parent)) == (0, 0)


def test_decision_with_attached_writes_is_refused(path: Path) -> None:
    log = LocalLog(path)
    with pytest.raises(StorageError, match="does not support writes attached"):
        log.decide(record(1), ["write"])
    assert log.records() == []


def test_each_call_sees_the_changes_of_another_process(path: Path) -> None:
    log, reader, amender, lister = (LocalLog(path) for _ in range(4))
    for number in range(3):
        log.decide(record(number))
    assert reader.read(gtid(1)) is not None
    for _ in range(2):
        amender.amend([amended(record(number), done=True) for number in (2, 0)])
    assert (names(lister.finished("", 5)), names(lister.records())) == ([gtid(0).text, gtid(2).text], [gtid(1).text])
    log.forget([gtid(0)], gtid(0).deadline + 1)
    assert names(lister.finished("", 1)) == [gtid(2).text]
    forgotten = reader.read(gtid(0))
    assert forgotten is not None
    assert forgotten.decision is Decision.ABORT


def test_call_that_changes_nothing_writes_and_flushes_nothing(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = LocalLog(path)
    log.forget([], 5.0)
    log.decide(record(1))
    before = entries(path)
    monkeypatch.setattr(syscalls, "fdatasync", io_error)
    log.decide(record(1, Decision.ABORT))
    log.forget([gtid(2)], 4.0)
    assert (log.read(gtid(2)), entries(path)) == (None, before)


def test_record_in_another_json_layout_is_found(path: Path) -> None:
    LocalLog(path).close()
    body = json.dumps(json.loads(record(1).pack()), sort_keys=True).encode()
    overwrite(path, entries(path)[-1], local._packed(local._RECORD, 0, body))
    assert LocalLog(path).read(gtid(1)) is not None


# ---- concurrency


def test_threads_share_flushes_without_losing_records(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flushes = 0
    original = syscalls.fdatasync
    flushing, gate = threading.Event(), threading.Event()

    def counted(descriptor: int) -> None:
        nonlocal flushes
        flushes += 1
        if flushes == 1:
            # Block the first flush until all other threads have written.
            flushing.set()
            assert gate.wait(TIMEOUT_S)
        original(descriptor)

    monkeypatch.setattr(syscalls, "fdatasync", counted)
    log = LocalLog(path)

    def decide(number: int) -> None:
        log.decide(record(number))

    with ThreadPoolExecutor(8) as pool:
        first = pool.submit(decide, 0)
        assert flushing.wait(TIMEOUT_S)
        others = [pool.submit(decide, number) for number in range(1, 8)]
        wait_until(lambda: len(log._records) == 8, TIMEOUT_S, "the other threads write while the first one flushes")
        gate.set()
        for done in (first, *others):
            done.result()
    assert flushes == 2
    assert len(LocalLog(path).records()) == 8


def test_first_of_two_decisions_in_one_write_wins(path: Path) -> None:
    log = LocalLog(path)
    with log._lock:
        first = in_thread(lambda: log.decide(record(1)).decision)
        wait_until(lambda: len(log._pending) == 1, TIMEOUT_S, "the first thread waits")
        second = in_thread(lambda: log.decide(record(1, Decision.ABORT)).decision)
        wait_until(lambda: len(log._pending) == 2, TIMEOUT_S, "the second thread waits")
    assert (first(), second(), decisions(LocalLog(path))) == (Decision.COMMIT,) * 2 + ({gtid(1).text: "commit"},)


@pytest.mark.parametrize(
    "error", [OSError(5, "Input/output error"), KeyboardInterrupt()], ids=["failed", "interrupted"]
)
def test_thread_that_waits_for_a_flush_learns_that_it_has_ended(
    path: Path, monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    log, waiting = LocalLog(path), threading.Event()
    wait, results = log._flushing.wait, list[Callable[[], object]]()

    def announced_wait() -> None:
        waiting.set()
        wait()

    def fdatasync(descriptor: int) -> None:
        if not results:
            results.append(in_thread(lambda: log.decide(record(2))))
            assert waiting.wait(TIMEOUT_S)
            raise error

    monkeypatch.setattr(log._flushing, "wait", announced_wait)
    monkeypatch.setattr(syscalls, "fdatasync", fdatasync)
    with pytest.raises((StorageError, KeyboardInterrupt)):
        log.decide(record(1))
    with pytest.raises(StorageError) if isinstance(error, OSError) else nullcontext():
        results[0]()


def test_failure_to_follow_a_replaced_file_releases_its_lock(path: Path) -> None:
    log = LocalLog(path)
    with path.open() as old:
        path.unlink()
        with pytest.raises(StorageError, match="No such file"):
            log.records()
        fcntl.flock(old, fcntl.LOCK_EX | fcntl.LOCK_NB)


# ---- crashes


def overwrite(path: Path, at: int, data: bytes) -> None:
    with open(path, "r+b") as file:
        file.seek(at)
        file.write(data)


def test_file_ending_at_entry_boundary_is_valid(path: Path, tmp_path: Path) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    short = tmp_path / "short"
    short.write_bytes(path.read_bytes()[: entries(path)[-1]])
    reopened = LocalLog(short)
    reopened.decide(record(2))
    assert len(LocalLog(short).records()) == 2


@pytest.mark.slow
def test_read_ending_in_zero_bytes_of_entry_continues(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Entries from other writers are read in pieces, and none is mistaken for a torn write."""
    for size in range(1, 40):
        monkeypatch.setattr(local, "_READ_BYTES", size)
        path = tmp_path / f"{size}"
        reader, writer = LocalLog(path), LocalLog(path)
        late = record(1)
        for horizon in (1.0, late.gtid.deadline + 1):
            # Neither this entry nor any before it is flushed.
            writer.forget([], horizon)
        assert reader.decide(late).reason == TOO_LATE, size
        reader.close()
        writer.close()


def test_garbage_tail_is_ignored_for_any_length_field(path: Path) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    end = entries(path)[-1]
    for length in (1, 8, 9, 10, 100, local.ENTRY_MAX, local.ENTRY_MAX + 1, 2**32 - 1):
        overwrite(path, end, length.to_bytes(4) + b"garbage that is no entry at all" * 3)
        assert list(decisions(LocalLog(path))) == [gtid(1).text]


def test_unflushed_entries_after_gap_are_discarded(path: Path) -> None:
    """After a crash, a later unflushed page is on disk but an earlier one is not.

    The entries in the later page are intact, but their decisions were never acknowledged. They must not reappear when
    new entries fill the gap.
    """
    log = LocalLog(path)
    log.decide(record(0))
    flushed = entries(path)[-1]
    with log._locked():
        for number in range(1, 60):
            log._append([(local._RECORD, record(number).pack(), None)])
    gap = (flushed // PAGE + 1) * PAGE
    boundary = next(at for at in entries(path) if at >= gap)
    overwrite(path, flushed, bytes(boundary - flushed))
    log.close()
    reopened = LocalLog(path)
    assert len(reopened.records()) == 1
    number = 100
    while entries(path)[-1] < boundary:
        reopened.decide(record(number, Decision.ABORT, "again"))
        number += 1
    assert all(found.gtid == gtid(0) or found.reason == "again" for found in LocalLog(path).records())


def test_unflushed_entries_stay_discarded_when_gap_is_filled_exactly(path: Path) -> None:
    log = LocalLog(path)
    log.decide(record(0))
    flushed = entries(path)[-1]
    with log._locked():
        log._append([(local._RECORD, record(1).pack(), None)])
        boundary = log._at
        log._append([(local._RECORD, record(2).pack(), None)])
    overwrite(path, flushed, bytes(boundary - flushed))
    log.close()
    reopened = LocalLog(path)
    reopened.decide(record(1))
    assert entries(path)[-1] == boundary
    assert list(decisions(reopened)) == [gtid(0).text, gtid(1).text]
    assert list(decisions(LocalLog(path))) == [gtid(0).text, gtid(1).text]


def test_corrupt_flushed_entry_raises_and_leaves_file_unchanged(path: Path) -> None:
    log = LocalLog(path)
    for number in range(4):
        log.decide(record(number))
    start, second, *_ = entries(path)[1:]
    damaged = bytearray(path.read_bytes())
    damaged[(start + second) // 2] ^= 1
    path.write_bytes(damaged)
    with pytest.raises(CorruptionError, match=f"offset {start}: an entry is corrupt"):
        LocalLog(path)
    assert path.read_bytes() == damaged


def test_zeroed_flushed_entry_raises(path: Path) -> None:
    log = LocalLog(path)
    for number in range(4):
        log.decide(record(number))
    start, second, *_ = entries(path)[1:]
    overwrite(path, start, bytes(second - start))
    with pytest.raises(CorruptionError):
        LocalLog(path)


def test_unrelated_file_is_rejected(path: Path) -> None:
    path.write_bytes(b"#!/bin/sh\nrm -rf /\n")
    with pytest.raises(CorruptionError, match="not a decision log"):
        LocalLog(path)
    assert path.read_bytes().startswith(b"#!")


def test_file_of_format_1_is_rejected_and_left_unchanged(path: Path) -> None:
    LocalLog(path).decide(record(1))
    overwrite(path, 0, b"quorate transactions 1\n")
    before = path.read_bytes()
    with pytest.raises(
        CorruptionError, match="not a decision log of format 2: it begins with b'quorate transactions 1"
    ):
        LocalLog(path)
    assert path.read_bytes() == before


def test_entries_beyond_a_long_gap_are_checked_too(path: Path) -> None:
    log = LocalLog(path)
    for number in range(3):
        log.decide(record(number, reason="x" * 2 * PAGE))
    start, second, *_ = entries(path)[1:]
    overwrite(path, start, bytes(second - start))
    with pytest.raises(CorruptionError, match="although it was synced"):
        LocalLog(path)


def test_entry_that_knows_of_more_flushed_bytes_than_remain_raises(path: Path) -> None:
    LocalLog(path).close()
    overwrite(path, entries(path)[-1], local._packed(local._HORIZON, 10_000, b"1.0") + b"torn")
    with pytest.raises(CorruptionError, match="entries synced to disk are missing"):
        LocalLog(path)


def test_log_without_its_identity_raises(path: Path) -> None:
    path.write_bytes(local._MAGIC + local._packed(local._RECORD, 0, record(1).pack()))
    with pytest.raises(CorruptionError, match="does not begin with its identity"):
        LocalLog(path)


# ---- disk errors


def test_failed_flush_fails_all_later_calls(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = LocalLog(path)
    log.decide(record(1))

    def fails(descriptor: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(syscalls, "fdatasync", fails)
    with pytest.raises(StorageError, match="Input/output error"):
        log.decide(record(2))
    monkeypatch.undo()
    for number in (2, 3):
        with pytest.raises(StorageError):
            log.decide(record(number))
    with pytest.raises(StorageError):
        log.read(gtid(2))


def test_full_disk_raises_and_log_stays_usable(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The disk fills up in the middle of an entry."""
    log = LocalLog(path)
    log.decide(record(1))
    original = os.pwrite
    full = True

    def half(descriptor: int, data: bytes, at: int) -> int:
        if full and any(data):
            return original(descriptor, data[: len(data) // 2], at)
        return original(descriptor, data, at)

    monkeypatch.setattr(os, "pwrite", half)
    with pytest.raises(StorageError, match="No space left"):
        log.decide(record(2))
    other = LocalLog(path)
    assert list(decisions(other)) == [gtid(1).text]
    full = False
    log.decide(record(3))
    assert list(decisions(other)) == [gtid(1).text, gtid(3).text]


def test_interrupted_flush_does_not_block_other_threads(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = LocalLog(path)

    def interrupted(descriptor: int) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(syscalls, "fdatasync", interrupted)
    with pytest.raises(KeyboardInterrupt):
        log.decide(record(1))
    monkeypatch.undo()
    thread = threading.Thread(target=log.decide, args=[record(2)], daemon=True)
    thread.start()
    thread.join(TIMEOUT_S)
    assert not thread.is_alive()


def test_deleted_log_raises_and_is_not_recreated(path: Path) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    path.unlink()
    with pytest.raises(StorageError, match="No such file"):
        log.decide(record(2))
    assert not path.exists()


def test_replaced_log_raises(path: Path, tmp_path: Path) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    path.unlink()
    LocalLog(path).decide(record(2))
    with pytest.raises(StorageError, match="the file was replaced by another decision log"):
        log.decide(record(3))


@pytest.mark.parametrize("emptied", [False, True])
def test_log_overwritten_in_place_raises(path: Path, emptied: bool) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    old = b"" if emptied else path.read_bytes()
    log.decide(record(2))
    path.write_bytes(old)
    with pytest.raises(StorageError, match="truncated or overwritten"):
        log.decide(record(2, Decision.ABORT))
    assert path.read_bytes() == old


def test_log_replaced_by_an_empty_file_raises(path: Path) -> None:
    log = LocalLog(path)
    path.unlink()
    path.touch()
    with pytest.raises(StorageError, match="replaced by an empty file"):
        log.decide(record(1))
    assert path.read_bytes() == b""


def test_truncation_is_noticed_also_after_a_torn_write(path: Path) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    overwrite(path, entries(path)[-1], b"torn")
    log.records()
    path.write_bytes(b"")
    with pytest.raises(StorageError, match="truncated or overwritten"):
        log.records()


@pytest.mark.parametrize("call", [("records",), ("finished", "", 1), ("read", gtid(1))], ids=lambda call: call[0])
def test_unflushed_decision_is_not_returned(path: Path, monkeypatch: pytest.MonkeyPatch, call: tuple[Any, ...]) -> None:
    writer, reader = LocalLog(path), LocalLog(path)
    monkeypatch.setattr(syscalls, "fdatasync", io_error)
    with pytest.raises(StorageError):
        writer.decide(record(1))
    with pytest.raises(StorageError, match="Input/output error"):
        getattr(reader, call[0])(*call[1:])


def test_nothing_is_written_after_a_failed_flush(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = LocalLog(path)
    monkeypatch.setattr(syscalls, "fdatasync", io_error)
    with pytest.raises(StorageError):
        log.decide(record(1))
    before = path.read_bytes()
    monkeypatch.setattr(LocalLog, "_mostly_obsolete", lambda self: True)
    for call in (lambda: log.decide(record(2)), lambda: log.write_register("events", "a", 0, b"")):
        with pytest.raises(StorageError, match="an earlier flush failed"):
            call()
    assert path.read_bytes() == before


def test_flush_without_a_free_descriptor_raises(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = LocalLog(path)
    with monkeypatch.context() as patched:
        patched.setattr(os, "dup", io_error)
        with pytest.raises(StorageError, match="Input/output error"):
            log.decide(record(1))


def test_failed_write_leaves_none_of_its_entries(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, pwrite = LocalLog(path), os.pwrite
    log.decide(record(1))
    with monkeypatch.context() as patched:
        patched.setattr(os, "pwrite", lambda descriptor, data, at: pwrite(descriptor, data[:-1], at))
        with pytest.raises(StorageError, match="No space left"):
            log.forget([gtid(1)], NOW + 100)
    assert LocalLog(path).decide(record(2)).decision is Decision.COMMIT


def test_decision_does_not_change_the_size_of_the_file(path: Path) -> None:
    log = LocalLog(path)
    before = path.stat().st_size
    log.decide(record(1))
    assert path.stat().st_size == before


def test_os_errors_are_wrapped(path: Path) -> None:
    log = LocalLog(path)
    os.close(log._descriptor)
    with pytest.raises(QuorateError):
        log.records()
    log._descriptor = -1


# ---- registers


def test_register_is_written_only_at_its_version_and_listed_only_for_its_participant(path: Path) -> None:
    log = LocalLog(path)
    assert log.read_register("events", "a") is None
    assert [log.write_register("events", "a", 0, value) for value in (b"first", b"late")] == [True, False]
    assert log.write_register("other", "b", 0, b"")
    with pytest.raises(UsageError):
        log.write_register("events", "a b", 0, b"")
    assert LocalLog(path).registers("events") == [("a", 1, b"first")]


@pytest.mark.slow
def test_overwritten_register_keeps_the_file_bounded(path: Path) -> None:
    logs = [LocalLog(path), LocalLog(path)]
    logs[0].decide(record(1))
    path.chmod(0o640)
    for version in range(10):
        assert logs[version % 2].write_register("events", "a", version, bytes([version]) * REGISTER_BYTES_MAX)
        assert path.stat().st_size <= 7 << 20
    reopened = LocalLog(path)
    assert reopened.registers("events") == [("a", 10, bytes([9]) * REGISTER_BYTES_MAX)]
    assert list(decisions(reopened)) == [gtid(1).text]
    assert path.stat().st_mode & 0o777 == 0o640


def test_registers_survive_a_rewrite_by_another_space(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local, "_REWRITE_BYTES", 1)
    log = LocalLog(path)
    assert log.write_register("events", "a", 0, b"kept")
    fill(LocalLog(path, "other"), 20, first=100)
    assert log.registers("events") == [("a", 1, b"kept")]


def test_torn_register_write_leaves_the_previous_version(path: Path) -> None:
    """The value is itself a valid entry, which claims that the torn part had been flushed."""
    log = LocalLog(path)
    log.write_register("events", "a", 0, b"first")
    log.write_register("events", "a", 1, bytes(100) + local._packed(local._HORIZON, 1 << 40, b"1.0"))
    overwrite(path, entries(path)[-2], bytes(20))
    reopened = LocalLog(path)
    assert reopened.read_register("events", "a") == ("a", 1, b"first")
    assert reopened.write_register("events", "a", 1, b"again")


@pytest.mark.parametrize("call", [("registers",), ("read_register", "a"), ("write_register", "a", 1, b"")])
def test_unflushed_register_is_not_returned(path: Path, monkeypatch: pytest.MonkeyPatch, call: tuple[Any, ...]) -> None:
    writer, reader = LocalLog(path), LocalLog(path)
    writer.write_register("events", "a", 0, b"first")
    reader.registers("events")

    def fails(descriptor: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(syscalls, "fdatasync", fails)
    with pytest.raises(StorageError, match="Input/output error"):
        writer.write_register("events", "a", 1, b"not flushed")
    with pytest.raises(StorageError, match="Input/output error"):
        getattr(reader, call[0])("events", *call[1:])


# ---- compaction


@pytest.mark.parametrize("size", [1, 1000])
def test_file_with_mostly_forgotten_records_is_compacted(
    path: Path, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    """This holds for any record size."""
    monkeypatch.setattr(local, "_REWRITE_BYTES", 100_000)
    monkeypatch.setattr(local, "_PREALLOCATE_BYTES", 10_000)
    log = LocalLog(path)
    log.decide(record(10_000))
    log.forget([], 123.0)
    before = log._file
    fill(log, 2000, "x" * size)
    assert log._file > before
    assert path.stat().st_size < 400_000
    assert list(decisions(log)) == [gtid(10_000).text]
    reopened = LocalLog(path)
    assert (reopened._horizon, list(decisions(reopened))) == (123.0, [gtid(10_000).text])
    assert reopened._live_bytes == log._live_bytes == len(record(10_000).pack())


def test_other_writers_switch_to_compacted_file(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This includes a writer that flushes the old file only afterwards: the new file has made its entry durable."""
    monkeypatch.setattr(local, "_REWRITE_BYTES", 1)
    log, other = LocalLog(path), LocalLog(path)
    old = path.stat().st_ino
    original = syscalls.fdatasync
    rewritten: list[int] = []

    def rewrites_first(descriptor: int) -> None:
        if not rewritten:
            rewritten.append(1)
            fill(other, 20, first=100)
        original(descriptor)

    monkeypatch.setattr(syscalls, "fdatasync", rewrites_first)
    log.decide(record(1))
    assert path.stat().st_ino != old
    assert list(decisions(LocalLog(path))) == [gtid(1).text]
    log.decide(record(2))
    other.decide(record(3))
    for one in (log, other, LocalLog(path)):
        assert list(decisions(one)) == [gtid(1).text, gtid(2).text, gtid(3).text]


def test_corrupt_compacted_file_raises(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local, "_REWRITE_BYTES", 1)
    log = LocalLog(path)
    log.decide(record(1))
    fill(log, 20, first=100)
    log.records()
    at = entries(path)[1]
    data = bytearray(path.read_bytes())
    data[at + 20] ^= 1
    path.write_bytes(data)
    with pytest.raises(CorruptionError):
        LocalLog(path)


def test_failed_compaction_changes_nothing(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local, "_REWRITE_BYTES", 1)
    log = LocalLog(path)
    log.decide(record(1))

    def fails(*arguments: Any) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "replace", fails)
    with pytest.raises(StorageError, match="No space left"):
        fill(log, 50, first=100)
    monkeypatch.undo()
    assert list(decisions(log)) == list(decisions(LocalLog(path))) == [gtid(1).text]


def compact(log: LocalLog, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(LocalLog, "_mostly_obsolete", lambda self: True)
        log.forget([], 0.0)


@pytest.mark.parametrize("kind", ["records", "registers"])
def test_file_with_mostly_live_entries_is_not_compacted(path: Path, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    monkeypatch.setattr(local, "_REWRITE_BYTES", 1)
    log = LocalLog(path)
    before = path.stat().st_ino
    with monkeypatch.context() as patched:
        patched.setattr(local, "_REWRITE_BYTES", 1 << 20)
        if kind == "records":
            log.decide(record(1))
        else:
            log.write_register("events", "a", 0, bytes(1000))
    log.forget([], 1.0)
    assert path.stat().st_ino == before


def test_reader_forgets_what_a_compaction_has_dropped(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, reader = LocalLog(path), LocalLog(path)
    for number in range(3):
        log.decide(record(number))
    log.amend([amended(record(number), done=True) for number in (0, 1)])
    assert len(decisions(reader)) == 3
    log.forget([gtid(0)], 0.0)
    log.amend([amended(record(2), done=True)])
    compact(log, monkeypatch)
    assert (reader.records(), names(reader.finished("", 2))) == ([], [gtid(1).text, gtid(2).text])


@pytest.mark.parametrize("version", [0, 1])
def test_register_write_is_conditional_also_when_it_compacts(
    path: Path, monkeypatch: pytest.MonkeyPatch, version: int
) -> None:
    log = LocalLog(path)
    log.write_register("events", "a", 0, b"first")
    monkeypatch.setattr(LocalLog, "_mostly_obsolete", lambda self: True)
    assert log.write_register("events", "a", version, b"second") == (version == 1)
    assert LocalLog(path).read_register("events", "a") == ("a", 1 + version, [b"first", b"second"][version])


def test_compaction_replaces_the_file_of_one_that_crashed(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    path.with_name(f"{path.name}.new").write_bytes(b"unfinished")
    compact(log, monkeypatch)
    assert (list(path.parent.iterdir()), list(decisions(LocalLog(path)))) == ([path], [gtid(1).text])


def test_compaction_keeps_the_owner_and_the_group(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only root may give a file away, so the test records the attempts."""
    log, owners = LocalLog(path), set[tuple[int, int]]()
    monkeypatch.setattr(os, "fchown", lambda descriptor, *owner: owners.add(owner))
    compact(log, monkeypatch)
    assert owners == {(path.stat().st_uid, -1), (-1, path.stat().st_gid)}


def test_new_file_is_synced_before_it_has_its_name_and_the_name_before_it_is_used(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[tuple[str, int]] = []

    def fsync(descriptor: int) -> None:
        found = os.fstat(descriptor)
        is_folder = found.st_ino == path.parent.stat().st_ino
        synced.append(("folder", path.stat().st_ino) if is_folder else ("bytes", found.st_size))

    monkeypatch.setattr(syscalls, "fsync", fsync)
    log = LocalLog(path)
    assert synced == [("folder", path.stat().st_ino)]
    other = LocalLog(path)
    synced.clear()
    compact(log, monkeypatch)
    assert synced == [("bytes", path.stat().st_size), ("folder", path.stat().st_ino)]
    other.records()
    assert synced[2:] == [("folder", path.stat().st_ino)], "the first process may have died before its sync"


def test_flush_of_the_old_file_says_nothing_about_the_compacted_one(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = LocalLog(path)
    log.decide(record(1, reason="x" * 1000))
    log.forget([gtid(1)], 0.0)
    compact(log, monkeypatch)
    for horizon in (1.0, 2.0):
        log.forget([], horizon)
    overwrite(path, entries(path)[-3], bytes(10))
    assert LocalLog(path).records() == []


# ---- forks


@pytest.mark.parametrize("state", ["open", "closed", "deleted"])
def test_forked_child_reopens_only_an_open_log(path: Path, state: str) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    if state == "closed":
        log.close()
    elif state == "deleted":
        path.unlink()
    log.forked()
    if state == "open":
        assert (list(decisions(log)), open_files(path)) == ([gtid(1).text], 1)
    else:
        with pytest.raises(StorageError, match="the log is closed"):
            log.records()


def test_forked_child_neither_waits_for_the_parents_threads_nor_writes_their_decisions(path: Path) -> None:
    log = LocalLog(path)
    log._pending.append(local._PendingDecision(record(1)))
    log._in_flush = True
    with log._lock, log._flushing:
        log.forked()
        in_thread(lambda: log.decide(record(2)))()
    assert list(decisions(log)) == [gtid(2).text]


def test_forked_child_reads_a_file_that_was_compacted_before_the_fork(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = LocalLog(path)
    log.decide(record(1))
    compact(log, monkeypatch)
    log.forked()
    assert list(decisions(log)) == [gtid(1).text]
