"""The transaction log: its format, its growth, and recovery from each kind of damage."""

import asyncio
import shutil
import struct
import zlib
from collections.abc import Sequence
from pathlib import Path

import pytest
from tests.servers.unit.zookeeper.persistence.data_dir import FOLDER, Session, create, recover, write_log, zxids
from tests.support.limits import TIMEOUT_S

from quorate.common.disk import Allocate, Done, Operation, Write
from quorate.errors import CorruptionError, LocalProtocolError, StorageError, UsageError
from quorate.runtime.disk.file_disk import FileDisk
from quorate.servers.consensus.zab.messages import ZabEntry
from quorate.servers.zookeeper.persistence.txn_log import (
    SECTOR,
    UNSYNCED_LIMIT,
    LogReader,
    TxnLog,
    cut_after,
    files_from,
    follows,
    padded_size,
    read_tail,
    zxid_of,
)

EPOCH = 1 << 32


def record(entry: ZabEntry) -> bytes:
    payload = entry.payload
    return struct.pack(">qi", zlib.adler32(payload), len(payload)) + payload + b"B"


def offsets(entries: Sequence[ZabEntry]) -> list[int]:
    """Return the start offset of each record, followed by the end offset of the last one."""
    found = [16]
    for entry in entries:
        found.append(found[-1] + len(record(entry)))
    return found


def read(path: Path) -> tuple[list[int], LogReader]:
    loop = asyncio.new_event_loop()
    try:
        reader = LogReader(FileDisk(str(path.parent), loop), path.name)
        return [entry.zxid for entry in reader], reader
    finally:
        loop.close()


class TestFormat:
    def test_format_matches_apache(self, tmp_path: Path) -> None:
        entries = [create(1), create(2, b""), create(3, b"z" * 5000)]
        log = write_log(tmp_path, *entries)
        data = log.read_bytes()
        expected = b"ZKLG\0\0\0\2\0\0\0\0\0\0\0\0" + b"".join(map(record, entries))
        assert data[: len(expected)] == expected
        assert len(data) == 64 << 10
        assert not data[len(expected) :].strip(b"\0")

    def test_round_trip(self, tmp_path: Path) -> None:
        entries = [create(zxid, bytes([zxid % 251]) * (zxid * 37)) for zxid in range(1, 400)]
        log = write_log(tmp_path, *entries[:7])
        assert recover(tmp_path).tail == entries[:7]
        with Session(tmp_path) as session:
            session.recover()
            for start in range(7, 399, 14):
                session.append(*entries[start : start + 14])
        assert recover(tmp_path).tail == entries
        assert read(log)[0] == zxids(entries[:7])

    def test_record_larger_than_read_buffer(self, tmp_path: Path) -> None:
        entries = [create(1), create(2, b"y" * (3 << 20)), create(3)]
        write_log(tmp_path, *entries)
        assert recover(tmp_path).tail == entries

    def test_zxids_must_increase(self, tmp_path: Path) -> None:
        with Session(tmp_path) as session:
            session.recover()
            session.append(create(1), create(2))
            with pytest.raises(LocalProtocolError, match="0x2 cannot be logged after 0x2"):
                session.store.append([create(2)], lambda error: None)

    @pytest.mark.parametrize(
        ("end", "allocated", "step", "size"),
        [
            (200, 16, 0, 16),  # preallocation is disabled
            (200, 16, 65536, 65536),
            (61000, 65536, 65536, 65536),
            (61440, 65536, 65536, 131072),  # 4 KiB before the end
            (65000, 65536, 65536, 131072),
            (400_000, 65536, 65536, 458_752),
        ],
    )
    def test_padding(self, end: int, allocated: int, step: int, size: int) -> None:
        assert padded_size(end, allocated, step) == size
        assert step == 0 or size - end >= 4096

    def test_names(self) -> None:
        assert zxid_of("log.1f00000002", "log") == 0x1F00000002
        assert zxid_of("snapshot.0.gz", "snapshot") == 0
        for name in (
            "log",
            "log.",
            "log.x",
            "logs.1",
            "log.-1",
            "log.1_0",
            "log.10000000000000000",
            "log.ffffffffffffffff",
        ):
            assert zxid_of(name, "log") == -1, name

    def test_zxid_succession(self) -> None:
        assert follows(5, 6)
        assert follows(0, 1)
        assert follows(EPOCH + 7, 2 * EPOCH + 1)
        assert follows(EPOCH + 7, 5 * EPOCH + 1)
        assert not follows(5, 7)
        assert not follows(5, 5)
        assert not follows(EPOCH + 7, 2 * EPOCH + 2)
        assert not follows(2 * EPOCH + 7, EPOCH + 1)

    def test_files_that_may_hold_a_zxid(self) -> None:
        files = [(1, "a"), (5, "b"), (9, "c")]
        assert files_from(files, 0) == files
        assert files_from(files, 4) == files
        assert files_from(files, 5) == files[1:]
        assert files_from(files, 100) == files[2:]


class _Recorder(FileDisk):
    """A real disk that records its operations."""

    def __init__(self, path: Path, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(str(path), loop)
        self.in_flight = 0
        self.peak = 0
        self.operations: list[Operation] = []

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        size = sum(sum(map(len, op.data)) for op in operations if isinstance(op, Write))
        self.in_flight += size
        self.peak = max(self.peak, self.in_flight)
        self.operations += operations

        def reported(error: StorageError | None) -> None:
            self.in_flight -= size
            done(error)

        super().submit(operations, reported)


class TestGrowth:
    def test_unsynced_bytes_are_bounded(self, tmp_path: Path) -> None:
        loop = asyncio.new_event_loop()
        disk = _Recorder(tmp_path, loop)
        disk.make_folder(FOLDER)
        log = TxnLog(disk, 0)
        entries = [create(zxid, b"q" * (1 << 20)) for zxid in range(1, 61)]
        order: list[str] = []
        log.append(entries[:50], lambda error: order.append(f"fifty {error}"))
        for entry in entries[50:]:
            log.append([entry], lambda error: order.append(f"one {error}"))
        end = loop.create_future()
        log.flush(end.set_result)
        loop.run_until_complete(asyncio.wait_for(end, TIMEOUT_S))
        assert order == ["fifty None"] + ["one None"] * 10
        assert UNSYNCED_LIMIT // 2 < disk.peak <= UNSYNCED_LIMIT + (2 << 20)
        assert zxids(read_tail(disk, 0).entries) == zxids(entries)
        disk.close()
        loop.close()

    def test_files_are_preallocated_and_rolled(self, tmp_path: Path) -> None:
        loop = asyncio.new_event_loop()
        disk = _Recorder(tmp_path, loop)
        disk.make_folder(FOLDER)
        log = TxnLog(disk, 0, 64 << 10, 150 << 10)
        for zxid in range(1, 31):
            log.append([create(zxid, b"q" * 10_000)], lambda error: None)
        end = loop.create_future()
        log.flush(end.set_result)
        assert loop.run_until_complete(asyncio.wait_for(end, TIMEOUT_S)) is None
        allocated = [(op.path, op.size >> 10) for op in disk.operations if isinstance(op, Allocate)]
        first, second = f"{FOLDER}/log.1", f"{FOLDER}/log.11"
        assert allocated == [(first, 64), (first, 128), (first, 192), (second, 64), (second, 128), (second, 192)]
        assert zxids(read_tail(disk, 0).entries) == list(range(1, 31))
        disk.close()
        loop.close()


class TestCrash:
    """Damage that a crash can cause. Recovery continues from the last complete record."""

    @pytest.mark.slow
    @pytest.mark.parametrize("filled", [True, False], ids=["zeros behind", "file ends"])
    def test_truncation_at_every_byte(self, tmp_path: Path, filled: bool) -> None:
        entries = [create(zxid) for zxid in range(1, 7)]
        log = write_log(tmp_path / "whole", *entries)
        data = log.read_bytes()
        starts = offsets(entries)
        for cut in range(starts[3], starts[-1] + 1):
            kept = data[:cut] + (bytes(len(data) - cut) if filled else b"")
            log.write_bytes(kept)
            whole = sum(1 for end in starts[1:] if end <= cut)
            seen, reader = read(log)
            assert seen == list(range(1, whole + 1)), cut
            assert reader.end == starts[whole], cut
            # The upper half of the checksum is zero, so the first four bytes of a record look like padding.
            assert bool(reader.torn) == bool(kept[starts[whole] :].strip(b"\0")) or not filled, cut

    def test_torn_tail_is_truncated_durably(self, tmp_path: Path) -> None:
        entries = [create(zxid) for zxid in range(1, 7)]
        log = write_log(tmp_path, *entries)
        end = offsets(entries)[5]
        data = bytearray(log.read_bytes())
        data[end + 40 :] = bytes(len(data) - end - 40)
        log.write_bytes(data)
        assert zxids(recover(tmp_path).tail) == [1, 2, 3, 4, 5]
        assert log.stat().st_size == end
        with Session(tmp_path) as session:
            session.recover()
            session.append(create(6, b"other"), create(7))
            assert [name for name in session.files() if name.startswith("log")] == ["log.1", "log.6"]
        tail = recover(tmp_path).tail
        assert zxids(tail) == [1, 2, 3, 4, 5, 6, 7]
        assert tail[5] == create(6, b"other")

    @pytest.mark.slow
    @pytest.mark.parametrize("bit", range(8))
    def test_bit_flip_in_last_record_is_corruption(self, tmp_path: Path, bit: int) -> None:
        """The record was complete and acknowledged, so truncating it would silently lose data."""
        entries = [create(zxid) for zxid in range(1, 5)]
        log = write_log(tmp_path, *entries)
        good = log.read_bytes()
        starts = offsets(entries)
        for at in range(starts[3], starts[4]):
            data = bytearray(good)
            data[at] ^= 1 << bit
            log.write_bytes(data)
            with pytest.raises(CorruptionError, match=f"offset {starts[3]}: "):
                read(log)

    @pytest.mark.parametrize("lost", range(1, 8))
    def test_a_lost_sector_among_unsynced_ones(self, tmp_path: Path, lost: int) -> None:
        """Sectors of one unsynced write may be lost in any order, so data after the hole does not prove corruption."""
        entries = [create(zxid, bytes([97 + zxid % 20]) * 300) for zxid in range(1, 12)]
        log = write_log(tmp_path, *entries)
        data = bytearray(log.read_bytes())
        data[lost * SECTOR : (lost + 1) * SECTOR] = bytes(SECTOR)
        log.write_bytes(data)
        starts = offsets(entries)
        whole = sum(1 for end in starts[1:] if end <= lost * SECTOR)
        seen, reader = read(log)
        assert seen == list(range(1, whole + 1))
        assert reader.torn
        assert zxids(recover(tmp_path).tail) == seen
        assert log.stat().st_size == starts[whole]

    def test_a_file_without_its_header(self, tmp_path: Path) -> None:
        log = write_log(tmp_path, create(1))
        for content in (b"", b"ZK", b"ZKLG\0\0\0\2", bytes(16), bytes(4096), b"ZKLG\0\0\0\2" + bytes(8)):
            log.write_bytes(content)
            assert recover(tmp_path).tail == [], content
            assert not log.exists(), content

    def test_torn_older_file_is_accepted_if_next_file_continues_it(self, tmp_path: Path) -> None:
        """Apache does not truncate a torn file. It starts a new one."""
        entries = [create(1), create(2), create(3)]
        log = write_log(tmp_path, *entries)
        end = offsets(entries)[2]
        torn = log.read_bytes()[: end + 30] + bytes(5000)
        write_log(tmp_path / "other", create(3, b"new"), create(4))
        log.write_bytes(torn)
        shutil.copy(tmp_path / "other" / FOLDER / "log.3", log.parent)
        found = recover(tmp_path)
        assert zxids(found.tail) == [1, 2, 3, 4]
        assert found.tail[2] == create(3, b"new")
        assert log.read_bytes() == torn


class TestCorruption:
    """Damage that a crash cannot cause."""

    def test_bit_flip_before_last_record(self, tmp_path: Path) -> None:
        entries = [create(zxid) for zxid in range(1, 5)]
        log = write_log(tmp_path, *entries)
        good = log.read_bytes()
        starts = offsets(entries)
        for at in range(starts[1], starts[2]):
            for bit in (0x01, 0x80):
                data = bytearray(good)
                data[at] ^= bit
                log.write_bytes(data)
                with pytest.raises(CorruptionError) as caught:
                    read(log)
                assert caught.value.offset == starts[1], at
                assert caught.value.file == "log.1"

    def test_recovery_names_file_and_offset_and_changes_nothing(self, tmp_path: Path) -> None:
        entries = [create(zxid) for zxid in range(1, 5)]
        log = write_log(tmp_path, *entries)
        data = bytearray(log.read_bytes())
        data[60] ^= 4
        log.write_bytes(data)
        with pytest.raises(CorruptionError, match=r"version-2/log\.1: offset 16: record with a wrong checksum"):
            recover(tmp_path)
        assert log.read_bytes() == data

    def test_zeros_not_aligned_to_sector(self, tmp_path: Path) -> None:
        entries = [create(zxid, b"k" * 300) for zxid in range(1, 9)]
        log = write_log(tmp_path, *entries)
        data = bytearray(log.read_bytes())
        data[700:1100] = bytes(400)
        log.write_bytes(data)
        with pytest.raises(CorruptionError):
            read(log)

    def test_hole_outside_unsynced_window(self, tmp_path: Path) -> None:
        entries = [create(zxid, b"k" * (1 << 20)) for zxid in range(1, 19)]
        log = write_log(tmp_path, *entries)
        data = bytearray(log.read_bytes())
        data[4 * SECTOR : 5 * SECTOR] = bytes(SECTOR)
        log.write_bytes(data)
        with pytest.raises(CorruptionError, match="offset 16: "):
            read(log)

    def test_torn_file_followed_by_gap(self, tmp_path: Path) -> None:
        log = write_log(tmp_path, create(1), create(2), create(3))
        write_log(tmp_path / "other", create(4))
        shutil.copy(tmp_path / "other" / FOLDER / "log.4", log.parent)
        assert zxids(recover(tmp_path).tail) == [1, 2, 3, 4]
        data = bytearray(log.read_bytes())
        cut = offsets([create(1), create(2)])[2] + 20
        data[cut:] = bytes(len(data) - cut)
        log.write_bytes(data)
        with pytest.raises(CorruptionError, match="transactions between 0x2 and 0x4 are missing"):
            recover(tmp_path)

    def test_corrupt_last_record_before_new_epoch(self, tmp_path: Path) -> None:
        log = write_log(tmp_path, create(1), create(2), create(3))
        write_log(tmp_path / "other", create(EPOCH + 1))
        shutil.copy(tmp_path / "other" / FOLDER / f"log.{EPOCH + 1:x}", log.parent)
        for name in ("acceptedEpoch", "currentEpoch"):
            (log.parent / name).write_text("1")
        good = log.read_bytes()
        last = offsets([create(1), create(2)])[2]
        # The record is complete but invalid, so it was once acknowledged.
        log.write_bytes(good[: last + 20] + b"\xff" + good[last + 21 :])
        with pytest.raises(CorruptionError, match="wrong checksum"):
            recover(tmp_path)
        # The record is incomplete, which a crash explains.
        log.write_bytes(good[: last + 20] + bytes(5000))
        assert zxids(recover(tmp_path).tail) == [1, 2, EPOCH + 1]

    @pytest.mark.slow
    @pytest.mark.parametrize("size", range(8))
    @pytest.mark.parametrize("zeros", [0, 1, 16, 5000])
    def test_a_header_that_is_torn_anywhere(self, tmp_path: Path, size: int, zeros: int) -> None:
        """The first write to a new file is torn. The file has the intended length or is longer."""
        write_log(tmp_path, create(1), create(2))
        (tmp_path / FOLDER / "log.3").write_bytes(b"ZKLG\0\0\0\2"[:size] + bytes(zeros))
        assert zxids(recover(tmp_path).tail) == [1, 2]
        assert not (tmp_path / FOLDER / "log.3").exists()

    @pytest.mark.parametrize("content", [b"hello, world, this is no log", b"ZKSN\0\0\0\2" + bytes(8), b"X"])
    def test_foreign_files(self, tmp_path: Path, content: bytes) -> None:
        log = write_log(tmp_path, create(1))
        log.write_bytes(content)
        with pytest.raises(UsageError, match=r"log\.1 is not a ZooKeeper transaction log"):
            recover(tmp_path)

    def test_unsupported_format_version(self, tmp_path: Path) -> None:
        log = write_log(tmp_path, create(1))
        log.write_bytes(b"ZKLG\0\0\0\3" + bytes(8))
        with pytest.raises(UsageError, match="format 3"):
            recover(tmp_path)

    def test_zxids_out_of_order(self, tmp_path: Path) -> None:
        log = write_log(tmp_path, create(1), create(2))
        data = log.read_bytes()[:16] + record(create(1)) + record(create(1 << 32 | 1)) + record(create(2))
        log.write_bytes(data)
        with pytest.raises(CorruptionError, match="zxid 0x2 comes after 0x100000001"):
            recover(tmp_path)


class TestDuplicates:
    """Apache 3.8 logs a DIFF again if its first synchronization ended before it applied the transactions."""

    LAYOUTS = ("1 2 1 2 3 4", "1 2 3 4 2", "1 2 2 3 3 4 4", "1 2 3, 2 3 4", "1 2 3 4, 2", "1 2 3, 4 2 3 4")
    """The zxids in the log. A comma starts a new file."""

    @staticmethod
    def write(folder: Path, layout: str) -> None:
        header = write_log(folder, create(1)).read_bytes()[:16]
        for file in layout.split(","):
            entries = [create(int(zxid)) for zxid in file.split()]
            (folder / FOLDER / f"log.{entries[0].zxid:x}").write_bytes(header + b"".join(map(record, entries)))

    @pytest.mark.parametrize("layout", LAYOUTS)
    def test_each_transaction_is_read_once(self, tmp_path: Path, layout: str) -> None:
        self.write(tmp_path, layout)
        assert zxids(recover(tmp_path).tail) == [1, 2, 3, 4]

    @pytest.mark.slow
    @pytest.mark.parametrize("layout", LAYOUTS)
    @pytest.mark.parametrize("zxid", range(5))
    def test_truncation_removes_every_copy(self, tmp_path: Path, layout: str, zxid: int) -> None:
        self.write(tmp_path, layout)
        with Session(tmp_path) as session:
            session.recover()
            session.do(lambda done: session.store.truncate(zxid, done))
            session.append(create(zxid + 1, b"new"))
        assert recover(tmp_path).tail == [*map(create, range(1, zxid + 1)), create(zxid + 1, b"new")]

    def test_different_content_in_one_file_is_corruption(self, tmp_path: Path) -> None:
        self.write(tmp_path, "1 2")
        with (tmp_path / FOLDER / "log.1").open("ab") as log:
            log.write(record(create(1, b"different")))
        with pytest.raises(CorruptionError, match="zxid 0x1 comes after 0x2"):
            recover(tmp_path)


class TestSeveralFiles:
    def test_duplicate_zxid_with_different_content_is_corruption(self, tmp_path: Path) -> None:
        log = write_log(tmp_path, create(1), create(2), create(3))
        write_log(tmp_path / "other", create(2), create(3, b"different"))
        shutil.copy(tmp_path / "other" / FOLDER / "log.2", log.parent)
        with pytest.raises(CorruptionError, match="zxid 0x3 comes after 0x3"):
            recover(tmp_path)

    @pytest.mark.parametrize("zxid", range(10))
    def test_truncation(self, tmp_path: Path, zxid: int) -> None:
        with Session(tmp_path) as session:
            session.recover()
            session.append(create(1), create(2), create(3))
        with Session(tmp_path) as session:
            session.recover()
            session.append(create(4))
        with Session(tmp_path) as session:
            session.recover()
            session.append(create(5), create(6), create(7))
            groups, last = cut_after(session.log_disk, zxid, 0)
            assert last == (min(zxid, 7) if zxid else -1)
            for group in groups:
                # lambda default
                session.do(lambda done, group=group: session.log_disk.submit(group, done))  # type: ignore[misc]
        assert zxids(recover(tmp_path).tail) == list(range(1, min(zxid, 7) + 1))
        if 0 < zxid < 7:  # truncation also removes the preallocated space, so no later record can reappear
            newest = max((tmp_path / FOLDER).glob("log.*"))
            assert newest.read_bytes().endswith(create(zxid).payload + b"B")
