"""Record batches (magic 2), the format of records on the wire and on disk (Kafka's ``DefaultRecordBatch``).

A batch is a 61-byte header followed by its records, which may be compressed. The CRC-32C covers everything from the
attributes on, so a broker can set the base offset and the leader epoch in place. Only :func:`records`,
``record_loops`` and ``log.validation`` parse the records.
"""

from collections.abc import Iterable, Iterator, Sequence
from struct import Struct

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol.checksum import crc32c
from quorate.servers.kafka.protocol.compression import compress, decompress
from quorate.servers.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.record_loops import RecordCursor
from quorate.servers.kafka.protocol.varints import Data, pack_varint, read_varint, read_varint32

HEADER = Struct(">qiibIhiqqqhii")
HEADER_SIZE = 61
LOG_FIELDS = Struct(">qii")
"""The first fields of the header: the base offset, the length of the rest of the batch, and the leader epoch."""
PREFIX = Struct(">qiibIhi")
"""The header up to the last offset delta."""
_LENGTH = Struct(">i")
_UNCHECKED = Struct(">qiibI")
_CHECKED = Struct(">hiqqqhii")
LENGTH_END = 12
"""The position after the length field. The length counts the bytes from there on."""
CRC_FROM = 21
MAGIC_AT = 16

CODECS = 7
LOG_APPEND_TIME = 8
TRANSACTIONAL = 16
CONTROL = 32
DELETE_HORIZON = 64
"""The bits of the attributes field."""

NO_PRODUCER = -1
NO_TIMESTAMP = -1

ITEMS_MAX = 500_000
"""The maximum number of records and headers in a compressed batch. Each costs time to read, but almost no space."""


class BatchHeader:
    """The header of a record batch. ``size`` is the length of the whole batch in bytes, including the header."""

    __slots__ = (
        "attributes",
        "base_offset",
        "base_sequence",
        "base_timestamp",
        "count",
        "crc",
        "last_offset_delta",
        "leader_epoch",
        "max_timestamp",
        "producer_epoch",
        "producer_id",
        "size",
    )

    def __init__(  # noqa: PLR0917 - the fields of the wire format, in order
        self,
        base_offset: int,
        size: int,
        leader_epoch: int,
        crc: int,
        attributes: int,
        last_offset_delta: int,
        base_timestamp: int,
        max_timestamp: int,
        producer_id: int,
        producer_epoch: int,
        base_sequence: int,
        count: int,
    ) -> None:
        self.base_offset = base_offset
        self.size = size
        self.leader_epoch = leader_epoch
        self.crc = crc
        self.attributes = attributes
        self.last_offset_delta = last_offset_delta
        self.base_timestamp = base_timestamp
        self.max_timestamp = max_timestamp
        self.producer_id = producer_id
        self.producer_epoch = producer_epoch
        self.base_sequence = base_sequence
        self.count = count

    def copy(self) -> BatchHeader:
        return BatchHeader(
            self.base_offset,
            self.size,
            self.leader_epoch,
            self.crc,
            self.attributes,
            self.last_offset_delta,
            self.base_timestamp,
            self.max_timestamp,
            self.producer_id,
            self.producer_epoch,
            self.base_sequence,
            self.count,
        )

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.last_offset_delta

    @property
    def next_offset(self) -> int:
        return self.base_offset + self.last_offset_delta + 1

    @property
    def codec(self) -> int:
        return self.attributes & CODECS

    @property
    def transactional(self) -> bool:
        return self.attributes & TRANSACTIONAL != 0

    @property
    def control(self) -> bool:
        return self.attributes & CONTROL != 0

    @property
    def log_append_time(self) -> bool:
        return self.attributes & LOG_APPEND_TIME != 0


class Record:
    """One record.

    ``headers`` is an ordered list of pairs, in which a name may repeat. ``offset`` and ``timestamp`` (milliseconds) are
    absolute. An offset of -1 means the offset after the previous record.
    """

    __slots__ = ("headers", "key", "offset", "timestamp", "value")

    def __init__(
        self,
        key: bytes | None,
        value: bytes | None,
        timestamp: int = NO_TIMESTAMP,
        headers: Sequence[tuple[str, bytes | None]] = (),
        offset: int = -1,
    ) -> None:
        self.key = key
        self.value = value
        self.timestamp = timestamp
        self.headers = headers
        self.offset = offset


def read_batch(data: Data, at: int = 0) -> BatchHeader:
    """Return the header of the batch at ``at``, which must end within ``data``. The CRC is not checked.

    Raises:
        KafkaError: CORRUPT_MESSAGE if the batch is truncated, its length is invalid, or its magic is not 2.
    """
    left = len(data) - at
    if left < HEADER_SIZE:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"batch is truncated: {left} bytes, need {HEADER_SIZE}")
    (offset, length, epoch, magic, crc, attributes, delta, base, newest, producer, producer_epoch, sequence, count) = (
        HEADER.unpack_from(data, at)
    )
    if magic != 2:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"batch at offset {offset} has magic {magic}, expected 2")
    size = length + LENGTH_END
    if not HEADER_SIZE <= size <= left:
        raise KafkaError(
            ErrorCode.CORRUPT_MESSAGE, f"batch at offset {offset} has invalid size {size} ({left} bytes available)"
        )
    return BatchHeader(
        offset, size, epoch, crc, attributes, delta, base, newest, producer, producer_epoch, sequence, count
    )


def check_crc(data: Data, at: int, batch: BatchHeader) -> None:
    """Raise KafkaError (CORRUPT_MESSAGE) if the batch at ``at`` fails its CRC."""
    if crc32c(memoryview(data)[at + CRC_FROM : at + batch.size]) != batch.crc:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"batch at offset {batch.base_offset} fails its checksum")


def batches(data: Data, at: int = 0) -> Iterator[tuple[int, BatchHeader]]:
    """Yield the position and header of each complete batch.

    An incomplete batch at the end, as a Fetch response may have, is skipped. Raises KafkaError (CORRUPT_MESSAGE).
    """
    end = len(data)
    while end - at >= HEADER_SIZE:
        _, length, _ = LOG_FIELDS.unpack_from(data, at)
        if at + length + LENGTH_END > end:
            return
        batch = read_batch(data, at)
        yield at, batch
        at += batch.size


def set_log_fields(data: bytearray | memoryview, at: int, base_offset: int, leader_epoch: int) -> None:
    """Set the base offset and leader epoch of the batch at ``at``. The CRC does not cover them."""
    (length,) = _LENGTH.unpack_from(data, at + 8)
    LOG_FIELDS.pack_into(data, at, base_offset, length, leader_epoch)


def records(data: Data, at: int, batch: BatchHeader, limit: int) -> Iterator[Record]:
    """Yield the records of the batch at ``at``, decompressing at most ``limit`` bytes.

    Raises:
        KafkaError: CORRUPT_MESSAGE if a record is truncated, the record count differs from the header, or an offset
            is outside the batch. For other codes, see ``compression.decompress`` and ``ITEMS_MAX``.
    """
    payload: Data = memoryview(data)[at + HEADER_SIZE : at + batch.size]
    payload = decompress(batch.codec, payload, limit)
    at, end = 0, len(payload)
    base_offset, base_timestamp = batch.base_offset, batch.base_timestamp
    append_time = batch.max_timestamp if batch.log_append_time else None
    previous = -1
    room = ITEMS_MAX - batch.count
    try:
        for _ in range(batch.count):
            size, at = read_varint32(payload, at)
            if not 0 < size <= end - at:
                raise RemoteProtocolError(f"a record with invalid size {size} ({end - at} bytes available)")
            stop = at + size
            timestamp, at = read_varint(payload, at + 1)
            delta, at = read_varint32(payload, at)
            if not previous < delta <= batch.last_offset_delta:
                raise RemoteProtocolError(f"a record with invalid offset {base_offset + delta}")
            previous = delta
            key, at = _read_bytes(payload, at, stop)
            value, at = _read_bytes(payload, at, stop)
            count, at = read_varint32(payload, at)
            if not 0 <= count <= (stop - at) // 2:
                raise RemoteProtocolError(f"a record with invalid header count {count}")
            room -= count
            if room < 0 and batch.codec:
                raise too_many_items()
            headers: Sequence[tuple[str, bytes | None]] = ()
            if count:
                headers, at = _read_headers(payload, at, stop, count)
            if at != stop:
                raise RemoteProtocolError(f"a record whose fields do not match its size of {size} bytes")
            yield Record(
                key,
                value,
                base_timestamp + timestamp if append_time is None else append_time,
                headers,
                base_offset + delta,
            )
    except RemoteProtocolError as error:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"batch at offset {base_offset} holds {error}") from None
    if at != end:
        raise KafkaError(
            ErrorCode.CORRUPT_MESSAGE, f"batch at offset {base_offset} holds more than {batch.count} records"
        )


def open_cursor(data: Data, at: int, batch: BatchHeader, limit: int) -> RecordCursor:
    """Return a cursor over the same records as ``records``. Pass its errors to ``cursor_error``.

    Raises:
        KafkaError: See ``compression.decompress``.
        ValueError: The batch is too small for its record count.
    """
    payload = decompress(batch.codec, data[at + HEADER_SIZE : at + batch.size], limit)
    headers_max = ITEMS_MAX - batch.count if batch.codec else len(payload)
    return RecordCursor(payload, batch.count, batch.last_offset_delta, headers_max)


def cursor_error(batch: BatchHeader, error: ValueError | OverflowError) -> KafkaError:
    """Convert the ``error`` of a ``RecordCursor`` to the error that ``records`` raises for the same data."""
    if isinstance(error, OverflowError):
        return too_many_items()
    return KafkaError(ErrorCode.CORRUPT_MESSAGE, f"batch at offset {batch.base_offset} holds {error}")


def too_many_items() -> KafkaError:
    """Return the error for a compressed batch that exceeds ``ITEMS_MAX``."""
    return KafkaError(ErrorCode.MESSAGE_TOO_LARGE, f"batch has more than {ITEMS_MAX} records and headers")


def _read_bytes(data: bytes, at: int, stop: int) -> tuple[bytes | None, int]:
    size, at = read_varint32(data, at)
    if size < 0:
        return None, at
    end = at + size
    if end > stop:
        raise RemoteProtocolError(f"a truncated field of {size} bytes ({stop - at} available)")
    return data[at:end], end


def _read_headers(data: bytes, at: int, stop: int, count: int) -> tuple[list[tuple[str, bytes | None]], int]:
    headers = []
    for _ in range(count):
        name, at = _read_bytes(data, at, stop)
        if name is None:
            raise RemoteProtocolError("a header without a name")
        value, at = _read_bytes(data, at, stop)
        # Kafka stores header names that are not UTF-8, so their bytes are preserved.
        headers.append((name.decode(errors="surrogateescape"), value))
    return headers, at


def pack_record(record: Record, offset_delta: int, timestamp_delta: int) -> bytes:
    key, value = record.key, record.value
    parts = [
        b"\0",
        pack_varint(timestamp_delta),
        pack_varint(offset_delta),
        _NULL if key is None else pack_varint(len(key)),
        key or b"",
        _NULL if value is None else pack_varint(len(value)),
        value or b"",
        pack_varint(len(record.headers)),
    ]
    for name, value in record.headers:
        raw = name.encode(errors="surrogateescape")
        parts += pack_varint(len(raw)), raw
        parts += (_NULL,) if value is None else (pack_varint(len(value)), value)
    body = b"".join(parts)
    return pack_varint(len(body)) + body


_NULL = pack_varint(-1)


def build(
    records: Iterable[Record],
    *,
    base_offset: int | None = None,
    last_offset: int | None = None,
    leader_epoch: int = -1,
    attributes: int = 0,
    base_timestamp: int | None = None,
    max_timestamp: int | None = None,
    producer_id: int = NO_PRODUCER,
    producer_epoch: int = -1,
    base_sequence: int = -1,
) -> bytes:
    """Encode one batch. ``attributes`` selects the compression codec.

    A record keeps its offset. A record with offset -1 follows the previous one. Omitted arguments are derived from the
    records: the base offset from the first one (or 0), the last offset from the last one, and the timestamps from all.
    Compaction passes both offsets, because a batch keeps its offset range when it loses some or all records.
    """
    parts = []
    following = base_offset
    newest = NO_TIMESTAMP
    for record in records:
        offset, timestamp = record.offset, record.timestamp
        if offset < 0:
            offset = following or 0
        if base_offset is None:
            base_offset = offset
        if base_timestamp is None:
            base_timestamp = timestamp
        following = offset + 1
        if timestamp > newest:
            newest = timestamp
        parts.append(pack_record(record, offset - base_offset, timestamp - base_timestamp))
    start = base_offset or 0
    if last_offset is None:
        last_offset = start if following is None else max(following - 1, start)
    header = BatchHeader(
        start,
        0,
        leader_epoch,
        0,
        attributes,
        last_offset - start,
        NO_TIMESTAMP if base_timestamp is None else base_timestamp,
        newest if max_timestamp is None else max_timestamp,
        producer_id,
        producer_epoch,
        base_sequence,
        len(parts),
    )
    return assemble(header, compress(attributes & CODECS, b"".join(parts)))


def assemble(header: BatchHeader, payload: bytes) -> bytes:
    """Return the batch with this header and these encoded, compressed records. Its size and CRC are computed."""
    checked = _CHECKED.pack(
        header.attributes,
        header.last_offset_delta,
        header.base_timestamp,
        header.max_timestamp,
        header.producer_id,
        header.producer_epoch,
        header.base_sequence,
        header.count,
    )
    length, crc = HEADER_SIZE - LENGTH_END + len(payload), crc32c(payload, crc32c(checked))
    return b"".join((_UNCHECKED.pack(header.base_offset, length, header.leader_epoch, 2, crc), checked, payload))
