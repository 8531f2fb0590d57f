"""The file-based decision log: its interface, concurrent threads, crashes, disk errors and compaction."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from tests.support.processes import wait_until
from tests.unit.transactions.local_logs import NOW, decisions, entries, fill, gtid, record

from quorate.errors import CorruptionError, QuorateError, StorageError
from quorate.runtime.process import syscalls
from quorate.transactions.logs import local
from quorate.transactions.logs.local import LocalLog
from quorate.transactions.protocol.decision_log import REGISTER_BYTES_MAX, TOO_LATE
from quorate.transactions.protocol.records import Decision

PAGE = 4096


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "decisions"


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


def test_only_one_sweeper_claims_each_interval(path: Path) -> None:
    log, other = LocalLog(path), LocalLog(path)
    assert log.claim_sweep("one", NOW, 10.0)
    assert not other.claim_sweep("two", NOW + 9.0, 10.0)
    assert other.claim_sweep("two", NOW + 10.0, 10.0)
    assert log.claim_sweep("one", NOW - 3600.0, 10.0), "the clock was set back"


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
            assert gate.wait(120.0)
        original(descriptor)

    monkeypatch.setattr(syscalls, "fdatasync", counted)
    log = LocalLog(path)

    def decide(number: int) -> None:
        log.decide(record(number))

    with ThreadPoolExecutor(8) as pool:
        first = pool.submit(decide, 0)
        assert flushing.wait(120.0)
        others = [pool.submit(decide, number) for number in range(1, 8)]
        wait_until(lambda: len(log._records) == 8, 120.0, "the other threads write while the first one flushes")
        gate.set()
        for done in (first, *others):
            done.result()
    assert flushes == 2
    assert len(LocalLog(path).records()) == 8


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
    thread.join(20.0)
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


def test_os_errors_are_wrapped(path: Path) -> None:
    log = LocalLog(path)
    os.close(log._descriptor)
    with pytest.raises(QuorateError):
        log.records()
    log._descriptor = -1


# ---- registers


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
