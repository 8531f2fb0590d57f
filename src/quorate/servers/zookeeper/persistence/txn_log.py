"""The transaction log, in Apache ZooKeeper's format (FileTxnLog.java, FilePadding.java).

A file ``log.<zxid of its first transaction, hex>`` has a 16-byte header ("ZKLG", int 2, long database id), followed by
records. A record is the Adler-32 of the payload as a long, the payload as a buffer, and the byte 'B'. Files are
preallocated with zeros, so a record of length zero marks the end. A transaction's zxid is at byte 12 of its payload
(TxnHeader).

Crash recovery
    Writes are synced in order, and at most UNSYNCED_LIMIT bytes are unsynced at any time. Any unsynced sector may be
    lost, even if later ones survive. In a new or preallocated file, a lost sector reads as zeros from the end of the
    synced data to the end of the sector. So a bad record is a *torn tail*, and is truncated, in two cases:

    - Nothing follows it: there is no data beyond its stated length or, if that length is impossible, no complete
      record.
    - One of its sectors reads as zeros from the start of the record on, and all data after it is within UNSYNCED_LIMIT,
      so that all of it may have been unsynced.

    Any other bad record is corruption: the data after it was acknowledged, and truncation would lose it silently. An
    invalid last record is also corruption if it is complete up to its end mark and has no lost sector, because a crash
    cannot cause that.

A bad record at the end of an older file is either the torn tail of an earlier run, or bit rot. It counts as a torn tail
if the next file continues with the next zxid. If the bad record is incomplete, the next file may also start a new
epoch, because a member that lost its unacknowledged tail may rejoin under a new leader.

Duplicates
    Apache 3.8 logs transactions again if its synchronization ends before it has applied them. The copies may be in the
    same file or in the next one. Recovery skips them if they are identical, and truncation removes all of them.
"""

import zlib
from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from struct import Struct
from typing import Final

from quorate.common.disk import Allocate, Disk, Done, Operation, Remove, Sync, Truncate, Write
from quorate.common.fast_bytes import BytesWriter, write_i32_be, write_i64_be
from quorate.errors import CorruptionError, LocalProtocolError, StorageError, UsageError
from quorate.servers.consensus.zab.messages import ZabEntry, epoch_of

adler32: Final = zlib.adler32

FOLDER: Final = "version-2"
LOG_PREFIX: Final = "log"
SNAPSHOT_PREFIX: Final = "snapshot"

HEADER: Final = Struct(">4siq")
MAGIC: Final = b"ZKLG"
FORMAT_VERSION: Final = 2
_FILE_HEADER: Final = HEADER.pack(MAGIC, FORMAT_VERSION, 0)

RECORD: Final = Struct(">qi")
"""The Adler-32 and the length. The payload and END follow."""
END: Final = b"B"
_END_BYTE: Final = END[0]
_OVERHEAD: Final = RECORD.size + 1
_ZXID: Final = Struct(">q")
ZXID_OFFSET: Final = 12
_MIN_TXN_BYTES: Final = 32

UNSYNCED_LIMIT: Final = 16 << 20
SECTOR: Final = 512
_PADDING_MARGIN: Final = 4096
_WINDOW: Final = 1 << 20
_ZEROS: Final = bytes(_WINDOW)


def log_name(zxid: int) -> str:
    return f"{LOG_PREFIX}.{zxid:x}"


def zxid_of(name: str, prefix: str) -> int:
    """Return the zxid in a file name, or -1 if the name does not match. An extension such as ``.gz`` may follow."""
    parts = name.split(".")
    if len(parts) < 2 or parts[0] != prefix or not 1 <= len(parts[1]) <= 16:
        return -1
    if not all(digit in "0123456789abcdefABCDEF" for digit in parts[1]):
        return -1
    zxid = int(parts[1], 16)
    return zxid if zxid < 1 << 63 else -1


def log_files(disk: Disk) -> list[tuple[int, str]]:
    """Return the (zxid, path) of every log file, oldest first."""
    found = [(zxid_of(name, LOG_PREFIX), name) for name in disk.list(FOLDER)]
    return sorted((zxid, f"{FOLDER}/{name}") for zxid, name in found if zxid >= 0)


def files_from(files: list[tuple[int, str]], zxid: int) -> list[tuple[int, str]]:
    """Return the files that may hold a transaction at or after ``zxid``.

    These are the last file that starts at or before ``zxid``, and all later files.
    """
    start = 0
    for index, (first, _) in enumerate(files):
        if first <= zxid:
            start = index
    return files[start:]


def padded_size(end: int, allocated: int, step: int) -> int:
    """Return the size to allocate for a file whose data ends at ``end``. It grows when less than 4 KiB is left."""
    if step <= 0 or end + _PADDING_MARGIN < allocated:
        return allocated
    return (end + _PADDING_MARGIN) // step * step + step


def follows(previous: int, zxid: int) -> bool:
    """Return whether ``zxid`` can follow ``previous``: it is the next zxid, or the first one of a later epoch."""
    return zxid == previous + 1 or (epoch_of(zxid) > epoch_of(previous) and zxid & 0xFFFFFFFF == 1)


# ---- writing


class _Waiting:
    """Operations that wait until the unsynced bytes are below the limit."""

    __slots__ = ("done", "operations", "size")

    def __init__(self, operations: list[Operation], size: int, done: Done) -> None:
        self.operations = operations
        self.size = size
        self.done = done


class TxnLog:
    """Appends to the log on ``disk``. Sizes are in bytes, and 0 disables ``preallocate`` or ``roll_at``.

    A new file starts with the first append, after :meth:`roll`, and when a file has grown beyond ``roll_at``.
    ``prefix`` is prepended to the file names.
    """

    __slots__ = (
        "_allocated",
        "_disk",
        "_offset",
        "_path",
        "_preallocate",
        "_prefix",
        "_roll_at",
        "_unsynced",
        "_waiting",
        "appended_bytes",
        "appended_txns",
        "last_zxid",
    )

    def __init__(
        self, disk: Disk, last_zxid: int, preallocate: int = 64 << 20, roll_at: int = 0, prefix: str = ""
    ) -> None:
        self._disk = disk
        self._prefix = prefix
        self._preallocate = preallocate
        self._roll_at = roll_at
        self._path = ""
        self._offset = 0
        self._allocated = 0
        self._unsynced = 0
        self._waiting: deque[_Waiting] = deque()
        self.last_zxid = last_zxid
        self.appended_txns = 0
        self.appended_bytes = 0

    def append(self, entries: list[ZabEntry], done: Done) -> None:
        """Log ``entries`` in zxid order, and call ``done`` when they are durable."""
        start = 0
        total = len(entries)
        if total == 0:
            self.flush(done)
            return
        while True:
            operations, size, start = self._pack(entries, start)
            if start >= total:
                self._submit(operations, size, done)
                return
            self._submit(operations, size, _ignore_result)

    def _pack(self, entries: list[ZabEntry], start: int) -> tuple[list[Operation], int, int]:
        """Encode entries from ``start`` on, up to UNSYNCED_LIMIT.

        Return the operations, their size and the next index.
        """
        first = entries[start].zxid
        if first <= self.last_zxid:
            raise LocalProtocolError(f"zxid {first:#x} cannot be logged after {self.last_zxid:#x}")
        out = BytesWriter()
        size = 0
        index = start
        for index in range(start, len(entries)):
            payload = entries[index].payload
            length = len(payload)
            write_i64_be(out, adler32(payload))
            write_i32_be(out, length)
            out.write(payload)
            out.append(_END_BYTE)
            size += length
            if size >= UNSYNCED_LIMIT:
                break
        count = index + 1 - start
        size += count * _OVERHEAD
        self.last_zxid = entries[index].zxid
        self.appended_txns += count
        self.appended_bytes += size
        operations: list[Operation] = []
        path = self._path
        if not path:
            path = self._path = f"{FOLDER}/{self._prefix}{log_name(first)}"
            self._offset = self._allocated = len(_FILE_HEADER)
            # It is safe to remove an existing file with this name, because it cannot contain a transaction.
            operations += (Remove(path), Write(path, 0, [_FILE_HEADER]), Sync(FOLDER))
        offset = self._offset
        end = offset + size
        if end + _PADDING_MARGIN >= self._allocated and self._preallocate > 0:
            self._allocated = padded_size(end, self._allocated, self._preallocate)
            operations.append(Allocate(path, self._allocated))
        operations += (Write(path, offset, [out.getvalue()]), Sync(path))
        self._offset = end
        if 0 < self._roll_at < end:
            self.roll()
        return operations, size, index + 1

    def flush(self, done: Done) -> None:
        """Call ``done`` when all earlier appends are durable."""
        self._submit([], 0, done)

    def roll(self) -> None:
        """Make the next append start a new file."""
        self._path = ""

    def restart(self, last_zxid: int) -> None:
        """Continue in a new file after ``last_zxid``, following a truncation or the installation of a snapshot."""
        self.roll()
        self.last_zxid = last_zxid

    def _submit(self, operations: list[Operation], size: int, done: Done) -> None:
        if self._waiting or self._full(size):
            self._waiting.append(_Waiting(operations, size, done))
        else:
            self._start(operations, size, done)

    def _full(self, size: int) -> bool:
        return self._unsynced > 0 and self._unsynced + size > UNSYNCED_LIMIT

    def _start(self, operations: list[Operation], size: int, done: Done) -> None:
        self._unsynced += size

        def synced(error: StorageError | None) -> None:
            self._unsynced -= size
            done(error)
            waiting = self._waiting
            while waiting and not self._full(waiting[0].size):
                item = waiting.popleft()
                self._start(item.operations, item.size, item.done)

        self._disk.submit(operations, synced)


def _ignore_result(error: StorageError | None) -> None:
    """Ignore the result of an early part of a split append. If it fails, the disk fails the last part too."""


# ---- reading


class LogReader:
    """Iterates over the transactions of one file, including duplicates. It reads the file in windows.

    After the iteration, ``end`` is the offset after the last complete record, or 0 if the header is torn. ``torn``
    describes the damage after it, and is None if there is none. Raises CorruptionError for damage that a crash cannot
    explain, and UsageError for a file that is not a transaction log. Both name the file as ``shown``.
    """

    def __init__(self, disk: Disk, path: str, shown: str = "") -> None:
        self.path = path
        self.shown = shown or path
        self.size = disk.size(path)
        self.end = 0
        self.torn: str | None = None
        self.incomplete = False
        """True if the torn record is incomplete, rather than complete with a wrong checksum."""
        self.more = False
        """True if there is data after the torn record."""
        self._disk = disk
        self._window = b""
        self._start = 0

    def _load(self, offset: int, length: int) -> int:
        """Load ``length`` bytes at ``offset``, which the file must have. Return their index in ``_window``."""
        index = offset - self._start
        if index < 0 or index + length > len(self._window):
            self._window = self._disk.read(self.path, offset, max(length, _WINDOW))
            self._start = offset
            index = 0
            if len(self._window) < length:
                raise StorageError(f"{self.shown}: offset {offset}: the file ends while it is being read")
        return index

    def __iter__(self) -> Iterator[ZabEntry]:
        if not self._header():
            return
        size = self.size
        offset = self.end = HEADER.size
        while True:
            if size - offset < _OVERHEAD:
                self._ended(offset, 0, "incomplete record")
                return
            index = self._load(offset, RECORD.size)
            checksum, length = RECORD.unpack_from(self._window, index)
            if length == 0:
                self._ended(offset, 0, "record without a length")
                return
            if length < 0 or length > size - offset - _OVERHEAD:
                self._ended(offset, 0, f"record of {length} bytes where the file has {size - offset - _OVERHEAD}")
                return
            index = self._load(offset, length + _OVERHEAD) + RECORD.size
            window = self._window
            payload = window[index : index + length]
            if window[index + length] != _END_BYTE:
                self._ended(offset, length, "record without its end mark")
                return
            if adler32(payload) != checksum:
                self._ended(offset, length, "record with a wrong checksum", whole=True)
                return
            if length < _MIN_TXN_BYTES:
                raise CorruptionError(self.shown, offset, f"a transaction of {length} bytes is shorter than its header")
            zxid: int = _ZXID.unpack_from(payload, ZXID_OFFSET)[0]
            offset += length + _OVERHEAD
            # Update ``end`` before yielding, so that a caller that stops here knows where this entry ends.
            self.end = offset
            yield ZabEntry(zxid, payload)

    def _header(self) -> bool:
        """Check the file's header. Return False if it never became durable."""
        if self.size == 0:
            return False
        head = self._disk.read(self.path, 0, HEADER.size)
        written_prefix = head.rstrip(b"\0")
        short = len(head) < HEADER.size
        if (short or len(written_prefix) < len(_FILE_HEADER.rstrip(b"\0"))) and _FILE_HEADER.startswith(written_prefix):
            self._ended(0, 0, "no header")
            return False
        if short:
            raise UsageError(f"{self.shown} is not a ZooKeeper transaction log")
        magic, version, _ = HEADER.unpack(head)
        if magic != MAGIC:
            raise UsageError(f"{self.shown} is not a ZooKeeper transaction log: it begins with {magic!r}")
        if version != FORMAT_VERSION:
            raise UsageError(f"{self.shown} is a transaction log of format {version}, expected format {FORMAT_VERSION}")
        return True

    # ---- damage (see the module docstring)

    def _ended(self, offset: int, length: int, what: str, whole: bool = False) -> None:
        """Classify an invalid record as the end, a torn tail or corruption. ``length`` is 0 if it cannot be trusted."""
        data_end = self._data_end(offset)
        if data_end <= offset:
            return
        record_end = offset + (length + _OVERHEAD if length else RECORD.size)
        more = data_end > record_end if length else False
        if not more and self._has_valid_record_after(offset, data_end):
            more = True
            record_end = offset + RECORD.size  # its stated length is wrong
        if more and not (data_end - offset <= UNSYNCED_LIMIT and self._has_lost_sector(offset, record_end)):
            raise CorruptionError(
                self.shown, offset, f"{what}, and {data_end - min(record_end, data_end)} bytes of data after it"
            )
        if not more and self._is_bit_rot(offset, record_end if length else 0, data_end):
            raise CorruptionError(self.shown, offset, f"{what}, although the record was written completely")
        self.torn = f"{what} at offset {offset}"
        self.incomplete = not whole
        self.more = more

    def _is_bit_rot(self, offset: int, record_end: int, data_end: int) -> bool:
        """Return whether the invalid last record was written completely, which means that a bit changed later.

        ``record_end`` is 0 if the length cannot be trusted. If the rest of the record is then valid, the changed bit is
        in the length field.
        """
        if data_end == record_end:
            return not self._has_lost_sector(offset, record_end)
        if data_end - offset < _OVERHEAD + _MIN_TXN_BYTES or data_end - offset > UNSYNCED_LIMIT:
            return False
        data = self._disk.read(self.path, offset, data_end - offset)
        checksum: int = RECORD.unpack_from(data)[0]
        return data[-1] == END[0] and adler32(data[RECORD.size : -1]) == checksum

    def _data_end(self, offset: int) -> int:
        """Return the offset after the last non-zero byte from ``offset`` on, or ``offset`` if there is none."""
        end = offset
        while offset < self.size:
            window = self._disk.read(self.path, offset, _WINDOW)
            if not window:
                break
            if window != _ZEROS:
                kept = len(window.rstrip(b"\0"))
                if kept:
                    end = offset + kept
            offset += len(window)
        return end

    def _has_lost_sector(self, offset: int, record_end: int) -> bool:
        """Return whether one of the record's sectors reads as zeros, from the start of the record on."""
        start = offset
        while start < record_end:
            stop = min(start // SECTOR * SECTOR + SECTOR, self.size)
            # The upper half of the checksum is always zero, so zeros there prove nothing.
            if stop - offset > 4 and not self._disk.read(self.path, start, stop - start).strip(b"\0"):
                return True
            start = stop
        return False

    def _has_valid_record_after(self, offset: int, data_end: int) -> bool:
        """Return whether a valid record follows an end mark anywhere after the bad record's header."""
        data = self._disk.read(self.path, offset, min(data_end - offset, UNSYNCED_LIMIT))
        at = data.find(END)
        limit = len(data) - _OVERHEAD - _MIN_TXN_BYTES
        while 0 <= at < limit:
            checksum, length = RECORD.unpack_from(data, at + 1)
            start = at + _OVERHEAD
            stop = start + length
            if (
                0 < checksum <= 0xFFFFFFFF
                and _MIN_TXN_BYTES <= length < len(data) - start
                and data[stop] == END[0]
                and adler32(data[start:stop]) == checksum
            ):
                return True
            at = data.find(END, at + 1)
        return False


class LogTail:
    """The transactions after a snapshot, and the repairs that the end of the log needs."""

    __slots__ = ("entries", "last_zxid", "notes", "repairs")

    def __init__(self) -> None:
        self.entries: list[ZabEntry] = []
        self.last_zxid = -1
        """The newest zxid in the files that were read, or -1."""
        self.repairs: list[list[Operation]] = []
        """The groups of operations to make durable, one after another, before the next append."""
        self.notes: list[str] = []
        """The warnings to log."""


def read_tail(disk: Disk, after: int, folder: str = "") -> LogTail:
    """Read all transactions after ``after``, a snapshot's zxid, and check that they follow it without a gap.

    ``folder`` prefixes file names in messages. Raises CorruptionError, UsageError or StorageError.
    """
    tail = LogTail()
    files = files_from(log_files(disk), after + 1)
    previous = after
    torn: LogReader | None = None
    for index, (first, path) in enumerate(files):
        reader = LogReader(disk, path, folder + path)
        start = HEADER.size
        empty = True
        repeated = 0
        for entry in reader:
            zxid = entry.zxid
            empty = False
            tail.last_zxid = max(tail.last_zxid, zxid)
            if zxid > after:
                if not follows(previous, zxid):
                    _check_repeated(tail, entry, previous, reader.shown, start)
                    repeated += 1
                    start = reader.end
                    continue
                if torn is not None:
                    _check_tear(torn, previous, zxid)
                tail.entries.append(entry)
                previous = zxid
                torn = None
            start = reader.end
        if repeated:
            tail.notes.append(f"{reader.shown}: {repeated} transactions are duplicates, ignored")
        if reader.torn:
            torn = reader
        if index + 1 < len(files):
            if reader.torn:
                tail.notes.append(f"{reader.shown}: {reader.torn}, left from a crash; the next file continues the log")
        elif reader.torn and reader.more and first <= after and -1 < tail.last_zxid < after:
            # The log that a snapshot covers was durable before the snapshot, so a crash cannot have torn it.
            raise CorruptionError(reader.shown, reader.end, f"{reader.torn}, before the snapshot at {after:#x}")
        elif empty:
            tail.notes.append(f"{reader.shown}: removed because it contains no transactions")
            tail.repairs.append([Remove(path), Sync(FOLDER)])
        elif reader.torn:
            tail.notes.append(f"{reader.shown}: torn tail ({reader.torn}), truncated")
            tail.repairs.append([Truncate(path, reader.end), Sync(path)])
    return tail


def _check_repeated(tail: LogTail, entry: ZabEntry, previous: int, shown: str, offset: int) -> None:
    """Accept an out-of-order transaction only if it is a duplicate. A learner may receive a transaction twice."""
    if entry.zxid > previous:
        raise CorruptionError(shown, offset, f"transactions between {previous:#x} and {entry.zxid:#x} are missing")
    index = bisect_left(tail.entries, entry.zxid, key=lambda known: known.zxid)
    if index == len(tail.entries) or tail.entries[index] != entry:
        raise CorruptionError(shown, offset, f"zxid {entry.zxid:#x} comes after {previous:#x}")


def _check_tear(torn: LogReader, previous: int, zxid: int) -> None:
    if zxid != previous + 1 and not torn.incomplete:
        raise CorruptionError(
            torn.shown, torn.end, f"{torn.torn}, and the log continues with {zxid:#x} in the next file"
        )


def cut_after(disk: Disk, zxid: int, snapshot_zxid: int) -> tuple[list[list[Operation]], int]:
    """Return the operations that remove all transactions after ``zxid``, and the newest remaining zxid (or -1).

    Files may overlap, so this reads all files that a recovery from ``snapshot_zxid`` would read. The groups must be
    made durable one after another, so that a crash leaves a log without a gap.
    """
    groups: list[list[Operation]] = []
    newest = -1
    for first, path in reversed(log_files(disk)):
        last, end, has_later = _kept_prefix(disk, path, zxid) if first <= zxid else (-1, 0, True)
        if newest < 0 and last < 0:
            groups.append([Remove(path), Sync(FOLDER)])
        elif has_later or (newest < 0 and disk.size(path) > end):
            groups.append([Truncate(path, end), Sync(path)])
        newest = max(newest, last)
        if newest >= 0 and first <= snapshot_zxid + 1:
            break
    return groups, newest


def _kept_prefix(disk: Disk, path: str, zxid: int) -> tuple[int, int, bool]:
    """Read the part of a file that a truncation after ``zxid`` would keep.

    Return the highest zxid in that part (or -1), the part's end offset, and whether more transactions follow it.
    """
    reader = LogReader(disk, path)
    last, end = -1, 0
    for entry in reader:
        if entry.zxid > zxid:
            return last, end, True
        last, end = max(last, entry.zxid), reader.end
    return last, end, False
