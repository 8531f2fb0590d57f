"""The write-ahead log.

The segment files ``journal/<number>`` are numbered in hex from 1. Each has the header
``"QUORJRNL", u32 version, u32 number``, followed by records and zeros. A record is:

    u32 body length, u8 kind, u32 durable, u32 CRC-32 of the body, u32 CRC-32 of the preceding fields;
    body; u8 255

``durable`` is the length of the segment that was known to be on disk when the record was written. The kinds are:

    PROMISE  ballot
    ADOPT    ballot, first, count, entries: atomically replaces the log from ``first`` on with the ``count``
             entries of the preceding PART records and these entries
    PART     first index of the adoption, first, entries: has no effect without the ADOPT that follows
    APPEND   first, entries
    INSTALL  index: a snapshot covers all entries up to it
    DECIDED  index: the entries up to it are chosen
    STATE    promised, accepted, base, last, decided: the result of all earlier segments; and the journal's id.
             Each segment starts with it

The kinds are numbered PROMISE 1, ADOPT 2, PART 3, APPEND 4, INSTALL 5, STATE 6 and DECIDED 7. ``count`` is a u32, all
other numbers are u64, and ``wire`` describes the entries. Segments of version 4 are read too, but never extended.

A segment is started only when all earlier ones are durable. A segment other than the newest can be removed once a
snapshot covers the entries in it (up to ``last`` in the next segment's STATE).

Crash recovery
    A write may end at any byte. Any sector that is not synced yet may be lost, and then reads as zeros. So a bad record
    is a torn tail, and is truncated with everything after it, in two cases:

    - the record is incomplete and no data follows it;
    - one of its sectors reads as zeros from the start of the record on, and no later record shows that this offset was
      durable.

    Any other bad record is corruption and raises an error, because truncating it could lose acknowledged entries.

Lost files
    A truncated or deleted newest segment, or an old copy of it, looks like a shorter journal. So recovery also rejects
    a journal that ends before the position in its superblock (``consensus.superblock``): u32 segment number, u64
    offset.
"""

import re
import struct
from collections import deque
from collections.abc import Iterable, Iterator
from struct import Struct
from zlib import crc32

from quorate import formats
from quorate.common import disk as disks
from quorate.common.disk import Allocate, Disk, Done, Operation, Remove, Sync, Truncate
from quorate.errors import CorruptionError, RemoteProtocolError, StorageError, UsageError
from quorate.servers.consensus.paxos.messages import (
    AdoptLog,
    AppendLog,
    Install,
    PaxosEntry,
    StoreDecided,
    StorePromise,
    Write,
)
from quorate.servers.consensus.paxos.wire import pack_entries, unpack_entries

FOLDER = "journal"
MAGIC = b"QUORJRNL"
VERSION = 5
_READABLE = (4, VERSION)
"""Version 4 has the same records, but its commands have no END_EARLY (``kv.protocol.rows``)."""
HEADER = Struct(">8sII")
"""The magic, the version, and the segment's number."""
RECORD = Struct(">IBIII")
_HEAD = Struct(">IBII")
_Q = Struct(">Q")
_QQ = Struct(">QQ")
_END = b"\xff"
_KIND_AT = 4
_KINDS = re.compile(rb"[\x01-\x07]")
_QQI = Struct(">QQI")
_STATE = Struct(">QQQQQQ")
_DURABLE_END = Struct(">IQ")

PROMISE, ADOPT, PART, APPEND, INSTALL, STATE, DECIDED = range(1, 8)

UNSYNCED_LIMIT = 16 << 20
PART_BYTES = 4 << 20
SECTOR = 512
_MARGIN = 4096


class GroupLog:
    """The recovered log: the entries after ``start``. A snapshot covers the first ``base - start``."""

    __slots__ = ("accepted", "base", "decided", "entries", "id", "parts", "promised", "start")

    def __init__(self) -> None:
        self.id = 0
        self.promised = 0
        self.accepted = 0
        self.base = 0
        self.start = 0
        self.decided = 0
        self.entries: list[PaxosEntry] = []
        self.parts: list[PaxosEntry] = []

    @property
    def last(self) -> int:
        return self.start + len(self.entries)

    def install(self, index: int) -> None:
        self.base = max(self.base, index)
        del self.entries[: max(self.base - self.start, 0)]
        self.start = max(self.start, self.base)

    def replace(self, first: int, entries: Iterable[PaxosEntry]) -> None:
        if first <= self.start:
            self.start, self.entries = first - 1, []
        del self.entries[first - self.start - 1 :]
        self.entries += entries


class _Segment:
    """A segment. ``end`` is the last index when the next segment started. It has no meaning for the newest."""

    __slots__ = ("end", "number")

    def __init__(self, number: int) -> None:
        self.number = number
        self.end = 0


class _Position:
    """The state that the journal keeps in memory while it runs."""

    __slots__ = ("accepted", "base", "decided", "last", "promised")

    def __init__(self, log: GroupLog) -> None:
        self.promised = log.promised
        self.accepted = log.accepted
        self.base = log.base
        self.last = log.last
        self.decided = log.decided


def path_of(number: int) -> str:
    return f"{FOLDER}/{number:08x}"


class Journal:
    """The journal of one process. Call ``recover`` first.

    After an error, every later write fails with that error, and the member must stop.

    Args:
        segment: The size in bytes beyond which a new segment starts.
        preallocate: The step in bytes by which files grow; 0 disables preallocation.
        folder: The prefix of file names in messages.
    """

    def __init__(self, disk: Disk, *, segment: int = 64 << 20, preallocate: int = 16 << 20, folder: str = "") -> None:
        self.id = 0
        """The journal's id (``admission``). The owner sets it if ``recover`` finds none. The first write stores it."""
        self._disk = disk
        self._segment_size = segment
        self._preallocate = preallocate
        self._folder = folder and folder.rstrip("/") + "/"
        self._segments: deque[_Segment] = deque()
        self._position = _Position(GroupLog())
        self._version = VERSION
        """The version of the newest segment. Nothing is appended to a segment of an earlier version."""
        self._offset = 0
        self._allocated = 0
        self._durable = 0
        """The durable length of the current segment."""
        self._durable_end = (0, 0)
        """The segment and offset after the last durable write."""
        self._unsynced = 0
        self._repairing = False
        """True until the repairs of recovery are durable."""
        self._waiting: deque[tuple[list[Write], int, Done]] = deque()

    # ---- writing

    def write(self, writes: Iterable[Write], done: Done) -> None:
        """Carry out the writes in order, and call ``done`` when all of them are durable."""
        work = list(writes)
        size = sum(
            len(entry.payload) for write in work if isinstance(write, (AppendLog, AdoptLog)) for entry in write.entries
        )
        if self._waiting or self._must_wait(size):
            self._waiting.append((work, size, done))
        else:
            self._start(work, done)

    def _must_wait(self, size: int) -> bool:
        if self._repairing:
            return True
        return self._unsynced > 0 and (self._unsynced + size > UNSYNCED_LIMIT or self._offset > self._segment_size)

    def _start_waiting(self) -> None:
        waiting = self._waiting
        while waiting and not self._must_wait(waiting[0][1]):
            writes, _, done = waiting.popleft()
            self._start(writes, done)

    def _pack(self, write: Write, pieces: list[bytes]) -> None:
        position = self._position
        if isinstance(write, AppendLog):
            self._record(APPEND, [_Q.pack(position.last + 1), *pack_entries(write.entries)], pieces)
            position.last += len(write.entries)
        elif isinstance(write, StoreDecided):
            position.decided = write.index
            self._record(DECIDED, [_Q.pack(write.index)], pieces)
        elif isinstance(write, StorePromise):
            position.promised = write.ballot
            self._record(PROMISE, [_Q.pack(write.ballot)], pieces)
        elif isinstance(write, AdoptLog):
            position.promised = position.accepted = write.ballot
            position.last = write.first + len(write.entries) - 1
            first = write.first
            part: list[PaxosEntry] = []
            size = 0
            for entry in write.entries:
                part.append(entry)
                size += len(entry.payload)
                if size >= PART_BYTES:
                    self._record(PART, [_QQ.pack(write.first, first), *pack_entries(part)], pieces)
                    first, part, size = first + len(part), [], 0
            head = _QQI.pack(write.ballot, write.first, first - write.first)
            self._record(ADOPT, [head, *pack_entries(part)], pieces)
        else:
            assert isinstance(write, Install)
            position.base = max(position.base, write.index)
            position.last = max(position.last, write.index)
            self._record(INSTALL, [_Q.pack(write.index)], pieces)

    def _record(self, kind: int, body: list[bytes], pieces: list[bytes]) -> None:
        data = body[0] if len(body) == 1 else b"".join(body)
        # ``_seal`` fills in the durable length when the record is written.
        pieces += (_HEAD.pack(len(data), kind, 0, crc32(data)), data, _END)

    def _start(self, writes: list[Write], done: Done) -> None:
        operations: list[Operation] = []
        pieces: list[bytes] = []
        if not writes:
            self._disk.submit(operations, done)
            return
        if not self._offset or self._offset > self._segment_size or self._version != VERSION:
            operations += self._begin(pieces)
        for write in writes:
            self._pack(write, pieces)
        self._seal(pieces)
        size = sum(map(len, pieces))
        path = path_of(self._segments[-1].number)
        end = self._offset + size
        if self._preallocate and end + _MARGIN >= self._allocated:
            self._allocated = (end + _MARGIN) // self._preallocate * self._preallocate + self._preallocate
            operations.append(Allocate(path, self._allocated))
        operations += (disks.Write(path, self._offset, pieces), Sync(path))
        self._offset = end
        self._unsynced += size
        number = self._segments[-1].number

        def written(error: StorageError | None) -> None:
            self._unsynced -= size
            if error is None and number == self._segments[-1].number:
                self._durable = end
                self._durable_end = (number, end)
            done(error)
            self._start_waiting()

        self._disk.submit(operations, written)

    @property
    def is_on_disk(self) -> bool:
        """Whether the current segment's file survives a crash. This is valid after ``settle``."""
        return self._durable > 0

    def durable_end(self) -> bytes:
        """Return the position up to which this process has made the journal durable, for the next ``recover``."""
        return _DURABLE_END.pack(*self._durable_end)

    def _seal(self, pieces: list[bytes]) -> None:
        """Add the current durable length and the header checksum to each record header."""
        durable = self._durable
        for at in range(0, len(pieces), 3):
            length, kind, _, checksum = _HEAD.unpack(pieces[at])
            head = _HEAD.pack(length, kind, durable, checksum)
            pieces[at] = head + crc32(head).to_bytes(4)

    def _begin(self, pieces: list[bytes]) -> list[Operation]:
        """Start a new segment with a STATE record."""
        number, position = 1, self._position
        if self._segments:
            self._segments[-1].end = position.last
            number = self._segments[-1].number + 1
        self._segments.append(_Segment(number))
        header = HEADER.pack(MAGIC, VERSION, number)
        body = _STATE.pack(
            position.promised, position.accepted, position.base, position.last, position.decided, self.id
        )
        self._record(STATE, [body], pieces)
        self._version, self._offset = VERSION, len(header)
        self._allocated = self._durable = 0
        path = path_of(number)
        return [Remove(path), disks.Write(path, 0, [header]), Sync(FOLDER)]

    # ---- old segments

    def remove_old(self, done: Done) -> None:
        """Remove the segments that are no longer needed. Call it when an INSTALL record is durable."""
        operations: list[Operation] = []
        while len(self._segments) > 1 and not self.needs_oldest:
            operations.append(Remove(path_of(self._segments.popleft().number)))
        if operations:
            self._disk.submit([*operations, Sync(FOLDER)], done)

    @property
    def needs_oldest(self) -> bool:
        """Whether the oldest of several segments has entries that no snapshot covers."""
        return len(self._segments) > 1 and self._position.base < self._segments[0].end

    @property
    def segments(self) -> int:
        return len(self._segments)

    # ---- recovery

    def recover(self, durable_end: bytes = b"") -> tuple[GroupLog, list[str]]:
        """Read the journal, and truncate a torn tail. No write starts before the truncation is durable.

        Args:
            durable_end: An earlier result of :meth:`durable_end` that the journal must reach, or empty.

        Returns:
            The log, and warnings to log.

        Raises:
            CorruptionError: The journal is damaged or too short.
            UsageError: A file is not a journal of a known format.
            StorageError: The disk failed.
        """
        disk = self._disk
        disk.make_folder(FOLDER)
        numbers = sorted(int(name, 16) for name in disk.list(FOLDER) if _is_segment(name))
        log = GroupLog()
        notes: list[str] = []
        repairs: list[Operation] = []
        for position, number in enumerate(numbers):
            if position and number != numbers[position - 1] + 1:
                raise CorruptionError(
                    self._folder + path_of(number), 0, f"the preceding segment {number - 1:x} is missing"
                )
            newest = position + 1 == len(numbers)
            reader = _Reader(disk, path_of(number), self._folder + path_of(number), number)
            if self._segments:
                self._segments[-1].end = log.last
            seen = False
            for offset, kind, body in reader:
                if not seen and kind != STATE:
                    raise CorruptionError(reader.shown, offset, "the STATE record is missing before this record")
                _replay(log, kind, body, reader.shown, offset, not seen and position == 0)
                seen = True
            if not newest and (reader.torn or not seen):
                what = reader.torn or "the segment contains no records"
                raise CorruptionError(reader.shown, reader.end, f"{what}, and there is a later segment")
            if reader.torn:
                notes.append(f"{reader.shown}: {reader.torn}, cut")
            if not seen:
                # The segment was started, but no valid content became durable.
                repairs += (Remove(path_of(number)), Sync(FOLDER))
                continue
            self._segments.append(_Segment(number))
            self._version = reader.version
            self._offset = self._durable = reader.end
            self._allocated = reader.size
            if reader.torn:
                repairs.append(Truncate(path_of(number), reader.end))
                self._allocated = reader.end
            # The recovered data may exist only in the page cache.
            repairs += (Sync(path_of(number)), Sync(FOLDER))
        if durable_end:
            self._check_end(*_DURABLE_END.unpack(durable_end))
        log.parts = []
        if log.start > log.base:
            raise CorruptionError(
                self._folder + path_of(numbers[0]), 0, f"entries {log.base + 1} to {log.start} are missing"
            )
        log.install(log.base)
        self.id, self._position = log.id, _Position(log)
        if self._segments and self._segments[-1].number != numbers[-1]:
            # The first write reuses the number of the removed segment.
            self._offset = 0
        if repairs:
            self._repairing = True
            disk.submit(repairs, self._ready)
        return log, notes

    def _check_end(self, number: int, offset: int) -> None:
        last = self._segments[-1].number if self._segments else 0
        if (last, self._offset) < (number, offset):
            raise CorruptionError(
                self._folder + path_of(number),
                self._offset if last == number else 0,
                f"the journal ends here, but its superblock shows that this segment was durable up to offset {offset}:"
                " a file was deleted, truncated or replaced",
            )

    def settle(self, done: Done) -> None:
        """Call ``done`` when the recovered state is durable.

        It may exist only in the page cache, and no message may depend on it before then.
        """
        self.write((), done)

    def _ready(self, error: StorageError | None) -> None:
        """Start the waiting writes. If the repairs failed, the disk has failed, and so will the first write."""
        self._repairing = False
        self._start_waiting()


def _is_segment(name: str) -> bool:
    return len(name) == 8 and all(digit in "0123456789abcdef" for digit in name)


def _replay(log: GroupLog, kind: int, body: bytes, shown: str, offset: int, begins: bool) -> None:
    """Apply one record to ``log``. ``begins`` is true for the oldest remaining record."""
    try:
        if kind == PROMISE:
            (log.promised,) = _Q.unpack(body)
        elif kind == DECIDED:
            (log.decided,) = _Q.unpack(body)
            if log.decided > log.last:
                raise CorruptionError(shown, offset, f"entry {log.decided} is chosen, but the log ends at {log.last}")
        elif kind == APPEND:
            (first,) = _Q.unpack_from(body)
            if first != log.last + 1:
                raise CorruptionError(shown, offset, f"entries from {first} on do not follow {log.last}")
            log.entries += unpack_entries(body, _Q.size)
        elif kind == PART:
            adopted, first = _QQ.unpack_from(body)
            if first == adopted:
                log.parts = []  # discard the parts of an adoption that a crash interrupted
            if first != adopted + len(log.parts):
                raise CorruptionError(
                    shown, offset, f"entries from {first} on do not follow those of the previous PART record"
                )
            log.parts += unpack_entries(body, _QQ.size)
        elif kind == ADOPT:
            ballot, first, part_entries = _QQI.unpack_from(body)
            if first > log.last + 1 or (part_entries and part_entries != len(log.parts)):
                raise CorruptionError(
                    shown,
                    offset,
                    f"ADOPT from {first} with {part_entries} entries in parts does not match last index {log.last} and "
                    f"{len(log.parts)} such entries",
                )
            entries = [*(log.parts if part_entries else ()), *unpack_entries(body, _QQI.size)]
            log.parts = []
            log.replace(first, entries)
            log.promised = log.accepted = ballot
        elif kind == INSTALL:
            (index,) = _Q.unpack(body)
            log.install(index)
        elif kind == STATE:
            *state, log.id = _STATE.unpack(body)
            if begins:
                log.promised, log.accepted, log.base, log.start, log.decided = state
            elif state != [log.promised, log.accepted, log.base, log.last, log.decided]:
                raise CorruptionError(shown, offset, "the STATE record does not match the earlier segments")
        else:
            raise CorruptionError(shown, offset, f"a record of unknown kind {kind}")
    except (RemoteProtocolError, struct.error) as error:
        raise CorruptionError(shown, offset, str(error)) from None


class _Reader:
    """An iterator over the (offset, kind, body) records of one segment.

    After the iteration, ``end`` is the offset after the last complete record, or 0 if the header never became durable.
    ``torn`` describes the data after it, and is None if there is none.
    """

    def __init__(self, disk: Disk, path: str, shown: str, number: int) -> None:
        self.shown = shown
        self.size = disk.size(path)
        self.version = VERSION
        self.end = 0
        self.torn: str | None = None
        self._data = disk.read(path)
        self._number = number

    def __iter__(self) -> Iterator[tuple[int, int, bytes]]:
        data = self._data
        if not self._header():
            return
        offset = self.end = HEADER.size
        while True:
            head = self._head(offset)
            if head is None:
                self._handle_invalid_record(offset, 0)
                return
            length, kind, _, checksum = head
            start = offset + RECORD.size
            body = data[start : start + length]
            if data[start + length : start + length + 1] != _END or crc32(body) != checksum:
                self._handle_invalid_record(offset, length)
                return
            yield offset, kind, body
            offset = self.end = start + length + len(_END)

    def _header(self) -> bool:
        """Check the file's header. Return False if it never became durable."""
        head = self._data[: HEADER.size]
        expected = [HEADER.pack(MAGIC, version, self._number) for version in _READABLE]
        if head not in expected and any(header.startswith(head.rstrip(b"\0")) for header in expected):
            self.torn = "no header" if self._data.strip(b"\0") else None
            return False
        if len(head) < HEADER.size or not head.startswith(MAGIC):
            raise UsageError(f"{self.shown} is not a journal: it begins with {head[:8]!r}")
        _, version, number = HEADER.unpack(head)
        formats.check_version(self.shown, version, VERSION)
        if version not in _READABLE:
            raise UsageError(f"{self.shown} is a journal of format {version}, expected format {VERSION}")
        self.version = version
        if number != self._number:
            raise CorruptionError(self.shown, 0, f"its header names segment {number:x}")
        return True

    def _head(self, offset: int) -> tuple[int, int, int, int] | None:
        """Return the fields of the record header at ``offset``, or None if it is invalid."""
        head = self._data[offset : offset + RECORD.size]
        if len(head) < RECORD.size or crc32(head[: _HEAD.size]).to_bytes(4) != head[_HEAD.size :]:
            return None
        length, kind, durable, checksum = _HEAD.unpack_from(head)
        return length, kind, durable, checksum

    def _handle_invalid_record(self, offset: int, length: int) -> None:
        """Classify an invalid record as the end of the log, a torn tail or corruption.

        ``length`` is the length of its body, or 0 if that cannot be trusted.
        """
        data_end = len(self._data.rstrip(b"\0"))
        if data_end <= offset:
            return
        record_end = offset + RECORD.size + (length + len(_END) if length else 0)
        if data_end < record_end:
            self.torn = f"incomplete record at offset {offset}"
            return
        if not self._has_lost_sector(offset, record_end):
            raise CorruptionError(self.shown, offset, "the record is invalid, although it was written completely")
        if any(durable > offset for durable in self._durable_offsets_after(record_end if length else offset)):
            raise CorruptionError(self.shown, offset, "the record is invalid, although it was durable")
        self.torn = f"torn record at offset {offset}"

    def _has_lost_sector(self, offset: int, record_end: int) -> bool:
        start = offset
        while start < record_end:
            stop = start // SECTOR * SECTOR + SECTOR
            if not self._data[start:stop].strip(b"\0"):
                return True
            start = stop
        return False

    def _durable_offsets_after(self, offset: int) -> Iterator[int]:
        """Yield the ``durable`` field of each record after ``offset``."""
        for found in _KINDS.finditer(self._data, offset):
            head = self._head(found.start() - _KIND_AT)
            if head is not None:
                yield head[2]
