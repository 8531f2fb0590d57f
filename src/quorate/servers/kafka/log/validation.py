"""Validation of a producer's record batch, with the error codes of Apache Kafka 4.4.

The order of the checks is Kafka's: ProduceRequest.validateRecords, then UnifiedLog.analyzeAndValidateRecords, then
LogValidator. As in Kafka, only errors about individual records come with a message. A valid batch is recompressed if
its codec is not the topic's ``compression.type``.

The compiled ``check_records`` accepts ordinary records. Any other batch is read again by ``_check_each_record``, which
implements all the rules.
"""

from collections.abc import Generator
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.log.settings import FOREVER, LogConfig
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import (
    CODECS,
    CONTROL,
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    ITEMS_MAX,
    LENGTH_END,
    LOG_APPEND_TIME,
    LOG_FIELDS,
    MAGIC_AT,
    NO_TIMESTAMP,
    too_many_items,
)
from quorate.servers.kafka.protocol.checksum import crc32c
from quorate.servers.kafka.protocol.compression import (
    COMPRESSION_STEP,
    ZSTD,
    compress_in_steps,
    decompress,
    has_large_state,
)
from quorate.servers.kafka.protocol.record_loops import STEP, check_records
from quorate.servers.kafka.protocol.varints import Data, pack_varint, read_varint, read_varint32

DECOMPRESSED_MAX: Final = 64 << 20
"""The maximum size of a decompressed batch in bytes. Unlike Kafka's codecs, Quorate's do not stream."""
_COPIED_BELOW: Final = 32 << 10
"""Records that average fewer bytes than this are read from a copy, because ``check_records`` cannot read a view."""
_SLICED_MAX: Final = 4096
"""A batch up to this size is sliced directly, because copying it is cheaper than creating views."""
_ERRORS_MAX: Final = 1000
"""The response names at most this many invalid records."""
_MIN_BATCH_LENGTH: Final = 14
"""The number of bytes after the length field in the smallest batch of any format."""
_ATTRIBUTES_AT: Final = 21
_MAX_TIMESTAMP_AT: Final = 35
_TIMESTAMP_TYPE: Final = "Invalid timestamp type in message. Producer should not set timestamp type to LogAppendTime."

RecordErrors = list[tuple[int, str | None]]


class RecordValidationError(KafkaError):
    """A batch has invalid records. ``record_errors`` has pairs of a record's index in the batch and a text."""

    def __init__(self, code: ErrorCode, message: str, record_errors: RecordErrors) -> None:
        super().__init__(code, message)
        self.record_errors = record_errors


class ClientBatch:
    """A producer's batch for one partition, validated in steps of bounded duration.

    Args:
        data: The ``records`` field of the Produce request.
        where: Topic and partition, for error messages.
        now_ms: The time to which the records' timestamps must be close.
        trust_header: Read the records only if the topic's settings require it, if the batch is recompressed, or if the
            header has no plausible maximum timestamp (``quorate.produce.validation=headers``).
        renumber: Correct the wrong offset deltas that Kafka would store (``quorate.safeguards``).
    """

    __slots__ = ("_attributes", "_error", "_max_timestamp", "_renumber", "_settings", "_steps", "_view", "decompressed")

    def __init__(
        self,
        data: Data,
        settings: LogConfig,
        where: str,
        now_ms: int,
        trust_header: bool = False,
        renumber: bool = True,
    ) -> None:
        self._view = data if len(data) <= _SLICED_MAX else memoryview(data)
        self._settings = settings
        self._renumber = renumber
        self._attributes = 0
        self._max_timestamp: int | None = None
        """The corrected maximum timestamp for the header, or None if the header is correct."""
        self._error: KafkaError | None = None
        self._steps: Generator[bool] | None = None
        self.decompressed = 0
        """The bytes that an unfinished validation holds: the decompressed records, and the compressor's state."""
        try:
            self._check_header(where, now_ms, trust_header)
        except KafkaError as error:
            self._error = error

    def __len__(self) -> int:
        return len(self._view)

    def step(self) -> bool:
        """Run one validation step, and return whether more remain. Errors are raised by ``result``."""
        if self._steps is not None:
            try:
                if next(self._steps, False):
                    return True
            except KafkaError as error:
                # Drop the traceback, which would keep the decompressed records alive.
                error.__context__ = None
                self._error = error.with_traceback(None)
            self._steps = None
        return False

    def cancel(self) -> None:
        """Free the decompressed records now, instead of leaving them to the cycle collector. ``result`` then fails."""
        self._steps = None
        self._error = KafkaError(ErrorCode.REQUEST_TIMED_OUT)

    def result(self, now_ms: int) -> Data:
        """Finish the validation, and return the batch to store. It is a copy if the header had to change.

        ``now_ms`` is the log append time.

        Raises:
            KafkaError: The batch is invalid. If Kafka would list the invalid records, the error is a
                ``RecordValidationError``.
        """
        while self._steps is not None:
            self.step()
        if self._error is not None:
            raise self._error
        view, settings = self._view, self._settings
        if len(view) > settings.segment_bytes:
            raise KafkaError(ErrorCode.RECORD_LIST_TOO_LARGE)
        if settings.log_append_time:
            return _stamped(view, self._attributes | LOG_APPEND_TIME, now_ms)
        if self._max_timestamp is not None:
            return _stamped(view, self._attributes & ~LOG_APPEND_TIME, self._max_timestamp)
        return view

    def _check_header(self, where: str, now_ms: int, trust_header: bool) -> None:
        view, settings = self._view, self._settings
        size = len(view)
        header = HEADER.unpack_from(view) if size >= HEADER_SIZE else None
        if header is None or header[1] != size - LENGTH_END or view[MAGIC_AT] != 2:
            view = self._view = _only_batch(memoryview(view))
            header, size = HEADER.unpack_from(view), len(view)
        offset, _, _, _, crc, attributes, delta, first, newest, producer, _, sequence, count = header
        if offset != 0:
            raise KafkaError(ErrorCode.INVALID_RECORD)
        if size > settings.max_message_bytes:
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE)
        if crc32c(view[CRC_FROM:]) != crc:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE)
        if attributes & CODECS > ZSTD:
            raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR)
        if count <= 0 or count != delta + 1 or attributes & CONTROL or (producer >= 0 and sequence < 0):
            raise KafkaError(ErrorCode.INVALID_RECORD)
        self._attributes = attributes
        earliest = now_ms - settings.message_timestamp_before_max_ms
        latest = now_ms + settings.message_timestamp_after_max_ms
        if (
            not trust_header
            or settings.reads_records
            or (settings.codec is not None and settings.codec != attributes & CODECS)
            or attributes & LOG_APPEND_TIME
            or not (settings.log_append_time or (earliest < 0 <= first <= newest <= latest))
        ):
            self._steps = self._check_records(where, count, first, newest, earliest, latest)

    def _check_records(
        self, where: str, count: int, base_timestamp: int, claimed: int, earliest: int, latest: int
    ) -> Generator[bool]:
        """Decompress and check the records, and recompress or renumber them if necessary."""
        settings, codec = self._settings, self._attributes & CODECS
        data: Data = self._view[HEADER_SIZE:]
        if codec or len(data) < count * _COPIED_BELOW:
            data = decompress(codec, data, DECOMPRESSED_MAX)
        largest = room = len(data)
        target = codec if settings.codec is None else settings.codec
        if codec or target:
            self.decompressed = len(data)
            if codec:
                largest = settings.max_decompressed_message_bytes
            room = ITEMS_MAX - count
            if room < 0 and count <= len(data):
                raise too_many_items()
        at = index = headers = 0
        newest = NO_TIMESTAMP
        ordinary = not self._attributes & LOG_APPEND_TIME
        while ordinary and isinstance(data, bytes):
            at, index, read, lowest, highest = check_records(data, at, index, count, largest, settings.compact)
            headers += read
            ordinary = at >= 0 and headers <= room
            if not settings.log_append_time:
                if base_timestamp + highest > newest:
                    newest = base_timestamp + highest
                ordinary = ordinary and earliest <= base_timestamp + lowest and newest <= latest
            if index == count:
                break
            yield True
        misnumbered = False
        if not ordinary or index < count or at != len(data) or newest > FOREVER:
            newest, misnumbered = yield from self._check_each_record(
                data, where, count, base_timestamp, earliest, latest, largest, room
            )
        if target != codec or (misnumbered and (codec or self._renumber)):
            if misnumbered:
                if codec and target == codec:
                    text = "the offset deltas of the records are not 0, 1, 2 and so on"
                    raise KafkaError(ErrorCode.INVALID_RECORD, text)
                data = yield from _renumbered(data, count)
            yield from self._rebuild(data, target)
            self._max_timestamp = newest
        elif newest != claimed or self._attributes & LOG_APPEND_TIME:
            self._max_timestamp = newest

    def _check_each_record(
        self, data: Data, where: str, count: int, base_time: int, earliest: int, latest: int, largest: int, room: int
    ) -> Generator[bool, None, tuple[int, bool]]:
        """Read every record, as DefaultRecord.readFrom and LogValidator.validateRecord do. These are the full rules.

        ``room`` is the maximum number of headers. Return the maximum timestamp, and whether any offset delta is wrong.
        """
        settings = self._settings
        errors: RecordErrors = []
        invalid_timestamp = misnumbered = False
        newest, at, items = NO_TIMESTAMP, 0, 0
        try:
            for index in range(count):
                size, at = read_varint32(data, at)
                if size > largest:
                    raise KafkaError(ErrorCode.INVALID_RECORD)
                end = at + size
                time, at = read_varint(data, at + 1)
                delta, at = read_varint32(data, at)
                misnumbered = misnumbered or delta != index
                key_size, at = _skip_field(data, at)
                _, at = _skip_field(data, at)
                headers, at = read_varint32(data, at)
                if headers < 0 or headers > end - at:
                    raise KafkaError(ErrorCode.INVALID_RECORD)
                room -= headers
                if room < 0 and self.decompressed:
                    raise too_many_items()
                for item in range(1 + headers):
                    if item:
                        name_size, at = _skip_field(data, at)
                        if name_size < 0:
                            raise KafkaError(ErrorCode.INVALID_RECORD)
                        _, at = _skip_field(data, at)
                    items += 1
                    if items % STEP == 0:
                        yield True
                if at != end:
                    raise KafkaError(ErrorCode.INVALID_RECORD)
                text: str | None = None
                if not settings.log_append_time:
                    time += base_time
                    newest = max(newest, time)
                    if not earliest <= time <= latest and time != NO_TIMESTAMP:
                        text = (
                            f"Timestamp {time} of message with offset {index} is out of range. "
                            f"The timestamp should be within [{earliest}, {latest}]"
                        )
                elif self._attributes & LOG_APPEND_TIME:
                    text = _TIMESTAMP_TYPE
                if settings.compact and key_size < 0:
                    text = f"Compacted topic cannot accept message without key in topic partition {where}"
                elif text:
                    invalid_timestamp = True
                if text and len(errors) < _ERRORS_MAX:
                    errors.append((index, text))
        except RemoteProtocolError:
            raise KafkaError(ErrorCode.INVALID_RECORD) from None
        if at != len(data) or (newest > FOREVER and not invalid_timestamp):
            raise KafkaError(ErrorCode.INVALID_RECORD)
        if errors:
            raise _validation_error(errors, invalid_timestamp)
        return newest, misnumbered

    def _rebuild(self, data: Data, codec: int) -> Generator[bool]:
        """Replace the batch's records by ``data``, compressed with ``codec``. ``result`` then completes the header."""
        settings = self._settings
        if codec and len(data) > DECOMPRESSED_MAX:
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, f"batch has more than {DECOMPRESSED_MAX} bytes")
        if has_large_state(codec, settings.compression_level):
            self.decompressed = DECOMPRESSED_MAX
        batch = bytearray(self._view[:HEADER_SIZE])
        for piece in compress_in_steps(codec, data, settings.compression_level) if codec else (data,):
            if len(batch) + len(piece) > settings.max_message_bytes:
                raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE)
            batch += piece
            if len(data) > COMPRESSION_STEP:
                yield True
        LOG_FIELDS.pack_into(batch, 0, 0, len(batch) - LENGTH_END, -1)
        self._attributes = self._attributes & ~CODECS | codec
        self._view = memoryview(batch)


def _renumbered(data: Data, count: int) -> Generator[bool, None, bytearray]:
    """Return the well-formed records in ``data`` with consecutive offsets.

    Kafka 4.4 renumbers records only when it recompresses. Otherwise it rejects a compressed batch with wrong offsets,
    and stores an uncompressed one unchanged, so that consumers see the wrong offsets.
    """
    records = bytearray()
    end = 0
    for index in range(count):
        if index % STEP == 0:
            yield True
        size, start = read_varint(data, end)
        end = start + size
        _, delta_at = read_varint(data, start + 1)
        _, key_at = read_varint(data, delta_at)
        body = b"".join((data[start:delta_at], pack_varint(index), data[key_at:end]))
        records += pack_varint(len(body)) + body
    return records


def _skip_field(data: Data, at: int) -> tuple[int, int]:
    """Return the length of a field, which is negative for null, and its end. Raises RemoteProtocolError."""
    size, at = read_varint32(data, at)
    return size, at + max(size, 0)


def _validation_error(errors: RecordErrors, invalid_timestamp: bool) -> RecordValidationError:
    if invalid_timestamp:
        message = "One or more records have been rejected due to invalid timestamp"
        return RecordValidationError(ErrorCode.INVALID_TIMESTAMP, message, errors)
    first = ", ".join([f"RecordError(batchIndex={index}, message='{text}')" for index, text in errors[:3]])
    message = (
        f"One or more records have been rejected due to {len(errors)} record errors in total, "
        f"and only showing the first three errors at most: [{first}]"
    )
    return RecordValidationError(ErrorCode.INVALID_RECORD, message, errors)


def _only_batch(data: memoryview) -> memoryview:
    size = _size_of_batch(data)
    if size < 0 or data[MAGIC_AT] != 2:
        raise KafkaError(ErrorCode.INVALID_RECORD)
    if size < HEADER_SIZE:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE)
    if _size_of_batch(data[size:]) >= 0:
        raise KafkaError(ErrorCode.INVALID_RECORD)
    return data[:size]


def _size_of_batch(data: memoryview) -> int:
    """Return the size of the batch at the start of ``data``, or -1 if it is incomplete. Raises KafkaError."""
    if len(data) <= MAGIC_AT:
        return -1
    length: int = LOG_FIELDS.unpack_from(data)[1]
    if length < _MIN_BATCH_LENGTH:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE)
    if data[MAGIC_AT] > 2:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"Invalid magic found in record: {data[MAGIC_AT]}")
    return length + LENGTH_END if length + LENGTH_END <= len(data) else -1


def _stamped(view: Data, attributes: int, max_timestamp: int) -> memoryview:
    copy = bytearray(view)
    copy[_ATTRIBUTES_AT : _ATTRIBUTES_AT + 2] = attributes.to_bytes(2, "big", signed=True)
    copy[_MAX_TIMESTAMP_AT : _MAX_TIMESTAMP_AT + 8] = max_timestamp.to_bytes(8, "big", signed=True)
    copy[MAGIC_AT + 1 : CRC_FROM] = crc32c(memoryview(copy)[CRC_FROM:]).to_bytes(4, "big")
    return memoryview(copy)
