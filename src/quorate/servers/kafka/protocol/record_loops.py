"""The loops over encoded batches and records. Every installation that has a C compiler compiles them with mypyc.

The loops work on byte positions, and do not decode records into objects. ``log.validation`` and ``batches.records`` are
the plain implementations of the same rules, and tests/servers/unit/kafka/protocol/test_record_loops.py compares the
loops with them.

Compiled and interpreted code must give the same results. So a position or size is an ``i64`` that is compared with the
length of the data before it is used, and a timestamp, which may have any value, is an ``int``. This module imports
nothing else from Quorate, so that it compiles in seconds.
"""

from struct import Struct
from typing import Final

from fastcrc.crc32 import iscsi as crc32c
from librt.strings import BytesWriter, read_i64_be
from librt.vecs import extend, vec
from mypy_extensions import i64
from xxhash import xxh3_128_digest

STEP: Final = 2048
"""The number of records and headers that one step reads. Without compilation, a step takes a few milliseconds."""
SLOT_BYTES: Final = 24
"""The size of an entry of an ``OffsetMap``: 16 bytes of digest, and the offset."""
_BATCH_PREFIX: Final = Struct(">qiibI2xi")
"""A batch's base offset, length, leader epoch, magic, CRC and last offset delta."""
_RECORD_MIN_BYTES: Final = 7
_ORDINARY_TIME_MAX: Final = 1 << 55
_ALLOCATION_STEP: Final = 1 << 14
"""The number of integers that one step adds to the table of an ``OffsetMap``."""
_BIT: Final[list[i64]] = [1 << number for number in range(33)]
"""The powers of two. The table is needed because mypyc compiles ``1 << n`` for an ``i64`` as a 32-bit operation."""
_FIRST_BYTE: Final[list[i64]] = [-1 << 20 if byte & 1 else (byte & 127) >> 1 for byte in range(256)]
"""The decoded value of each possible first byte of a zigzag varint.

For a varint of two bytes, add 64 times the second byte. The entry for a negative varint is so low that the sum stays
negative.
"""


def verify_batches(data: bytes, at: i64, end: i64, offset: int, below: int, epoch: i64) -> tuple[list[int], int, int]:
    """Walk over the intact batches in ``data[at:end]`` that have this leader epoch and continue from ``offset``.

    The walk stops before the first batch that does not match, or that reaches the offset ``below``. The header has 61
    bytes. The length counts the bytes from byte 12 on, and the CRC covers those from byte 21 on.

    Returns:
        The positions of the batches, the position after them, and the offset after them.
    """
    view, unpack, last = memoryview(data), _BATCH_PREFIX.unpack_from, end - 61
    starts: list[int] = []
    fields: tuple[int, i64, i64, i64, int, int]
    while at <= last:
        fields = unpack(data, at)
        base_offset, length, found_epoch, magic, crc, delta = fields
        after, following = at + 12 + length, offset + delta + 1
        if base_offset != offset or found_epoch != epoch or magic != 2 or length < 49 or after > end:
            break
        if delta < 0 or following > below or crc32c(view[at + 21 : after]) != crc:
            break
        starts.append(at)
        at, offset = after, following
    return starts, at, offset


def check_records(
    data: bytes, at: i64, index: i64, count: i64, largest: i64, keys_required: bool
) -> tuple[i64, i64, i64, int, int]:
    """Check about ``STEP`` records and headers of a producer's batch, from the record ``index`` at the byte ``at``.

    This accepts only ordinary records. For any other record, the caller must find out whether it is invalid, and why.
    Varints of one and two bytes are read inline, because a call would double the time in the interpreter.

    Args:
        data: All ``count`` records of the batch, decompressed.
        at: The position of the first record to check.
        index: The index of that record, which must be its offset delta.
        count: The number of records in the batch.
        largest: The maximum size of a record in bytes.
        keys_required: Whether a null key is invalid.

    Returns:
        The position and index of the next record, the number of headers read, and the lowest and highest timestamp
        delta. The position is -1 if a record is invalid or unusual.
    """
    declined: tuple[i64, i64, i64, int, int] = (-1, 0, 0, 0, 0)
    low = _FIRST_BYTE
    first: i64 = index
    stop: i64 = count if count < first + STEP else first + STEP
    headers_read: i64 = 0
    previous: i64 = -1
    lowest = highest = 0
    byte: i64
    high: i64
    size: i64
    try:
        for index in range(first, stop):
            # length
            byte = data[at]
            if byte < 128:
                size = low[byte]
                at += 1
            elif (high := data[at + 1]) < 128:
                size = low[byte] + high * 64
                at += 2
            else:
                size, at = _read_varint(data, at)
            if size > largest:
                return declined
            end = at + size
            # attributes, which have no meaning, and timestamp delta, which stays zigzag-encoded
            byte = data[at + 1]
            if byte < 128:
                at += 2
            elif (high := data[at + 2]) < 128:
                byte += high * 128 - 128
                at += 3
            else:
                time, at = _read_varlong(data, at + 1)
                if not -_ORDINARY_TIME_MAX < time < _ORDINARY_TIME_MAX:
                    return declined
                byte = time * 2 if time >= 0 else -time * 2 - 1
            if byte != previous:
                previous = byte
                time = int(byte >> 1 ^ -(byte & 1))
                if index == first:
                    lowest = highest = time
                elif time > highest:
                    highest = time
                elif time < lowest:
                    lowest = time
            # offset delta
            byte = data[at]
            if byte < 128:
                size = low[byte]
                at += 1
            elif (high := data[at + 1]) < 128:
                size = low[byte] + high * 64
                at += 2
            else:
                size, at = _read_varint(data, at)
            if size != index:
                return declined
            # key
            byte = data[at]
            if byte < 128:
                size = low[byte]
                at += 1
            else:
                size, at = _read_varint(data, at)
            if size >= 0:
                at += size
            elif keys_required:
                return declined
            # value
            byte = data[at]
            if byte < 128:
                size = low[byte]
                at += 1
            elif (high := data[at + 1]) < 128:
                size = low[byte] + high * 64
                at += 2
            else:
                size, at = _read_varint(data, at)
            if size > 0:
                at += size
            # headers
            if not data[at]:
                at += 1
            else:
                headers, at = _read_varint(data, at)
                if not 0 <= headers <= STEP:
                    return declined
                at = _skip_headers(data, at, headers)
                headers_read += headers
                if headers_read >= STEP:
                    return (at, index + 1, headers_read, lowest, highest) if at == end else declined
            if at != end:
                return declined
    except IndexError, ValueError:
        return declined
    return at, stop, headers_read, lowest, highest


def _skip_headers(data: bytes, at: i64, count: i64) -> i64:
    """Return the position after ``count`` headers. Raises IndexError or ValueError."""
    low = _FIRST_BYTE
    byte: i64
    size: i64
    for _ in range(count):
        byte = data[at]
        if byte < 128:
            size = low[byte]
            at += 1
        else:
            size, at = _read_varint(data, at)
        if size < 0:
            raise ValueError("a header without a name")
        at += size
        byte = data[at]
        if byte < 128:
            size = low[byte]
            at += 1
        else:
            size, at = _read_varint(data, at)
        if size > 0:
            at += size
    return at


def _read_varint(data: bytes, at: i64) -> tuple[i64, i64]:
    """Return a signed 32-bit varint and its end. For a negative number, only the sign is reliable.

    Raises IndexError or ValueError.
    """
    value: i64 = data[at]
    if value < 128:
        return _FIRST_BYTE[value], at + 1
    byte: i64 = data[at + 1]
    if byte < 128:
        return _FIRST_BYTE[value] + byte * 64, at + 2
    value -= 128
    shift: i64 = 7
    while shift < 35:
        at += 1
        byte = data[at]
        value |= (byte & 127) << shift
        if byte < 128 and not value >> 32:
            return value >> 1 ^ -(value & 1), at + 1
        shift += 7
    raise ValueError("a variable-length integer of more than 32 bits")


def _read_varlong(data: bytes, at: i64) -> tuple[int, i64]:
    """Return a signed varint of up to 10 bytes and its end. Raises IndexError or ValueError."""
    value = shift = 0
    while shift < 70:
        byte = data[at]
        at += 1
        value += (byte & 127) << shift
        if byte < 128:
            return value >> 1 ^ -(value & 1), at
        shift += 7
    raise ValueError("a variable-length integer of more than 10 bytes")


class RecordCursor:
    """A cursor over the ``count`` decompressed records of a stored batch. It accepts what ``batches.records`` accepts.

    After each ``next``, the attributes describe the current record, which is ``data[start:end]``. The methods that move
    the cursor, and the constructor, raise ValueError with a noun phrase that says what is wrong with the records. They
    raise OverflowError after ``headers_max`` headers.
    """

    __slots__ = (
        "_headers_left",
        "_last_offset_delta",
        "_left",
        "_pause",
        "data",
        "end",
        "key_end",
        "key_start",
        "offset_delta",
        "offset_start",
        "start",
        "timestamp_delta",
        "tombstone",
    )

    def __init__(self, data: bytes, count: int, last_offset_delta: int, headers_max: int) -> None:
        if count > len(data) // _RECORD_MIN_BYTES:
            raise ValueError(f"fewer than {count} records")
        self.data = data
        self._left: i64 = max(count, 0)
        self._last_offset_delta: i64 = last_offset_delta
        self._headers_left: i64 = headers_max
        self._pause: i64 = STEP
        """The number of records and headers that this step may still read."""
        self.start: i64 = 0
        self.end: i64 = 0
        self.timestamp_delta = 0
        self.offset_start: i64 = 0
        """The position of the offset delta."""
        self.offset_delta: i64 = -1
        self.key_start: i64 = 0
        """The position of the key's bytes, or -1 if the key is null."""
        self.key_end: i64 = 0
        self.tombstone = False

    def next(self) -> bool:
        """Move to the next record. Return False at the end of the step or of the batch."""
        if not self._left or self._pause <= 0:
            return False
        try:
            self._read_record()
        except IndexError:
            raise ValueError("a truncated record") from None
        self._left -= 1
        return True

    def end_step(self) -> bool:
        """Return whether another step is needed. Call this after ``next`` has returned False."""
        self._pause = STEP
        if not self._left and self.end != len(self.data):
            raise ValueError("more records than its header says")
        return self._left > 0

    def _read_record(self) -> None:
        data = self.data
        self.start = self.end
        size, at = _read_varint(data, self.end)
        end = self.end = at + size
        if size <= 0 or end > len(data):
            raise ValueError("a record with an invalid size")
        self.timestamp_delta, at = _read_varlong(data, at + 1)
        self.offset_start = at
        offset_delta, at = _read_varint(data, at)
        if not self.offset_delta < offset_delta <= self._last_offset_delta:
            raise ValueError("a record with an invalid offset")
        self.offset_delta = offset_delta
        size, at = _read_varint(data, at)
        if size < 0:
            self.key_start = -1
        else:
            self.key_start = at
            at = self.key_end = at + size
        size, at = _read_varint(data, at)
        self.tombstone = size < 0
        if size > 0:
            at += size
        headers, at = _read_varint(data, at)
        if headers:
            if headers < 0 or 2 * headers > end - at:
                raise ValueError("a record with an invalid header count")
            at = _skip_headers(data, at, headers)
        if at != end:
            raise ValueError("a record whose fields do not match its size")
        self._pause -= 1 + headers
        self._headers_left -= headers
        if self._headers_left < 0:
            raise OverflowError("too many records and headers")

    def find(self, timestamp_delta: int | None, offset_delta: int) -> bool:
        """Run one step of a search for a record whose deltas are at least the given ones.

        Return whether the cursor is at such a record.
        """
        while self.next():
            is_late_enough = timestamp_delta is None or self.timestamp_delta >= timestamp_delta
            if is_late_enough and int(self.offset_delta) >= offset_delta:
                return True
        return False

    def rebase(self, old_base: int, new_base: int, append_time: int | None, pieces: list[bytes]) -> bool:
        """Encode one step of records for another base timestamp, add them to ``pieces``, and return ``end_step()``.

        If ``append_time`` is given, it becomes the timestamp of every record.
        """
        out, delta = BytesWriter(), BytesWriter()
        while self.next():
            delta.truncate(0)
            _write_varint(delta, (old_base + self.timestamp_delta if append_time is None else append_time) - new_base)
            _write_varint(out, 1 + len(delta) + int(self.end - self.offset_start))
            out.append(0)
            out.write(delta.getvalue())
            out.write(self.data[self.offset_start : self.end])
        pieces.append(out.getvalue())
        return self.end_step()


def _write_varint(out: BytesWriter, value: int) -> None:
    value = value << 1 if value >= 0 else (-value << 1) - 1
    while value > 127:
        out.append(value & 127 | 128)
        value >>= 7
    out.append(value)


class OffsetMap:
    """The newest offset of up to ``capacity`` keys, in a hash table of ``slots`` entries (Kafka's ``OffsetMap``).

    It stores a digest instead of each key: the 128 bits of XXH3, with the secret ``seed`` of 64 bits. A collision would
    delete a record. Among n ordinary keys its probability is about n ** 2 / 2 ** 129. XXH3 is not a cryptographic hash,
    so that figure is not guaranteed for keys that an attacker chooses.

    A bitmap marks the obsolete offsets, from ``first_offset`` on, so that most records are hashed only once. It has a
    fixed size, however far apart the offsets are, and a record outside it is looked up by its key. The caller must add
    the records in order. A record at or after ``first_offset`` must be added before it is looked up.

    The hash table and the bitmap share one array, which is never resized and is freed at once. Call ``allocate`` until
    it returns False.
    """

    __slots__ = ("_bits", "_first_offset", "_seed", "_slots", "_table", "capacity", "size")

    def __init__(self, capacity: int, slots: int, first_offset: int, seed: int) -> None:
        self.capacity = capacity
        self.size = 0
        """The number of keys."""
        self._slots: i64 = max(slots, capacity + 1)
        self._seed = seed
        self._first_offset: i64 = first_offset
        self._bits: i64 = 32 * (self._slots // 8 + 1)
        """The length of the bitmap, which takes one byte for each slot."""
        self._table = vec[i64](capacity=3 * self._slots + self._bits // 32)
        """For each slot: one more than the offset, or 0 if the slot is free, and the two halves of the digest.

        The bitmap follows, with 32 bits in each integer.
        """

    def allocate(self) -> bool:
        """Add one step of free slots to the table, and return whether another step is needed."""
        missing = 3 * self._slots + self._bits // 32 - len(self._table)
        self._table = extend(self._table, vec[i64]([0] * min(missing, _ALLOCATION_STEP)))
        return missing > _ALLOCATION_STEP

    def add(self, records: RecordCursor, base_offset: i64) -> bool:
        """Add the keys of one step of ``records``, and return ``end_step()``. The keys must fit into the capacity."""
        table = self._table
        while records.next():
            if records.key_start >= 0:
                at = self._find(records, True)
                bit = table[at] - 1 - self._first_offset
                if 0 <= bit < self._bits:
                    table[3 * self._slots + (bit >> 5)] |= _BIT[bit & 31]
                table[at] = base_offset + records.offset_delta + 1
        return records.end_step()

    def all_obsolete(self, first_offset: i64, last_offset: i64) -> bool:
        """Return whether all of these offsets are within the bitmap, and are marked as replaced by a later record."""
        bit, stop = first_offset - self._first_offset, last_offset - self._first_offset + 1
        if bit < 0 or stop > self._bits:
            return False
        while bit < stop:
            width: i64 = min(32 - (bit & 31), stop - bit)
            if ~self._table[3 * self._slots + (bit >> 5)] >> (bit & 31) & _BIT[width] - 1:
                return False
            bit += width
        return True

    def is_newest(self, records: RecordCursor, base_offset: i64) -> bool:
        """Return whether the current record has a key, and no later record in the map has the same one."""
        if records.key_start < 0:
            return False
        offset = base_offset + records.offset_delta
        if 0 <= offset - self._first_offset < self._bits:
            return not self.all_obsolete(offset, offset)
        return self._table[self._find(records, False)] <= offset + 1

    def _find(self, records: RecordCursor, claim: bool) -> i64:
        """Return the position of the slot that has the current record's key, or of the free one where it belongs."""
        digest = xxh3_128_digest(records.data[records.key_start : records.key_end], self._seed)
        first, second = read_i64_be(digest, 0), read_i64_be(digest, 8)
        table = self._table
        slot: i64 = first % self._slots
        # The distance between two probes depends on the key, and shrinks to 1, so a search reaches every slot.
        distance: i64 = second >> 16 & 0xFFFF_FFFF_FFFF
        while table[3 * slot]:
            if table[3 * slot + 1] == first and table[3 * slot + 2] == second:
                return 3 * slot
            slot = (slot + distance) % self._slots
            distance = distance >> 1 | 1
        if claim:
            table[3 * slot + 1], table[3 * slot + 2] = first, second
            self.size += 1
        return 3 * slot


class RetainedRecords:
    """The records of one batch that survive compaction, as ranges of its bytes."""

    __slots__ = ("_end", "_pieces", "_start", "count", "has_tombstone", "highest_timestamp_delta")

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self._start: i64 = 0
        self._end: i64 = 0
        """``_start`` and ``_end`` delimit the last run of adjacent records, which is not in ``_pieces`` yet."""
        self.count = 0
        self.has_tombstone = False
        self.highest_timestamp_delta = 0

    def add(self, records: RecordCursor, newest: OffsetMap | None, base_offset: i64, tombstones: bool) -> bool:
        """Read one step of ``records``. Keep each record that is the newest for its key, or all if ``newest`` is None.

        If ``newest`` is given and ``tombstones`` is false, also drop records with a null value. Return ``end_step()``.
        """
        while records.next():
            if newest is not None and (
                (records.tombstone and not tombstones) or not newest.is_newest(records, base_offset)
            ):
                continue
            if records.start != self._end:
                self._pieces.append(records.data[self._start : self._end])
                self._start = records.start
            self._end = records.end
            if not self.count or records.timestamp_delta > self.highest_timestamp_delta:
                self.highest_timestamp_delta = records.timestamp_delta
            self.count += 1
            self.has_tombstone = self.has_tombstone or records.tombstone
        return records.end_step()

    def encoded(self, records: RecordCursor) -> bytes:
        """Return the retained records. ``records`` is the cursor that ``add`` read."""
        return b"".join([*self._pieces, records.data[self._start : self._end]])
