"""Tests for record batches: building, parsing, decompression, offset assignment, and the rejection of invalid ones."""

import pytest

from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import (
    CONTROL,
    HEADER_SIZE,
    TRANSACTIONAL,
    Record,
    batches,
    build,
    check_crc,
    read_batch,
    records,
    set_log_fields,
)
from quorate.servers.kafka.protocol.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD, compress

RECORDS = [
    Record(b"key", b"value", 1000),
    Record(None, b"x" * 300, 900, [("trace", b"1"), ("trace", None), ("ü", b"")]),
    Record(b"", None, 1100),
]
LIMIT = 1 << 20


def fields(record: Record) -> tuple[object, ...]:
    return record.key, record.value, record.timestamp, list(record.headers), record.offset


@pytest.mark.parametrize("codec", [NONE, GZIP, SNAPPY, LZ4, ZSTD])
def test_batch_round_trip(codec: int) -> None:
    data = build(
        RECORDS,
        base_offset=50,
        leader_epoch=3,
        attributes=codec | TRANSACTIONAL,
        producer_id=9,
        producer_epoch=1,
        base_sequence=4,
    )
    batch = read_batch(data)
    check_crc(data, 0, batch)
    assert (batch.base_offset, batch.last_offset, batch.next_offset, batch.count) == (50, 52, 53, 3)
    assert (batch.size, batch.leader_epoch, batch.codec) == (len(data), 3, codec)
    assert (batch.base_timestamp, batch.max_timestamp) == (1000, 1100)
    assert (batch.producer_id, batch.producer_epoch, batch.base_sequence) == (9, 1, 4)
    assert batch.transactional
    assert not batch.control
    assert not batch.log_append_time
    found = [fields(record) for record in records(data, 0, batch, LIMIT)]
    assert found == [
        (record.key, record.value, record.timestamp, list(record.headers), 50 + number)
        for number, record in enumerate(RECORDS)
    ]


def test_records_keep_their_explicit_offsets() -> None:
    kept = [Record(b"a", b"1", 5, offset=12), Record(b"b", b"2", 6, offset=17)]
    data = build(kept, base_offset=10, last_offset=19)
    batch = read_batch(data)
    assert (batch.base_offset, batch.last_offset, batch.count) == (10, 19, 2)
    assert [record.offset for record in records(data, 0, batch, LIMIT)] == [12, 17]


def test_batch_may_be_empty() -> None:
    data = build(
        [], base_offset=10, last_offset=19, producer_id=5, attributes=CONTROL, base_timestamp=7, max_timestamp=8
    )
    batch = read_batch(data)
    assert (batch.last_offset, batch.count, batch.base_timestamp, batch.max_timestamp) == (19, 0, 7, 8)
    assert list(records(data, 0, batch, LIMIT)) == []
    assert len(data) == HEADER_SIZE


def test_setting_offset_and_epoch_keeps_the_checksum_valid() -> None:
    data = bytearray(build(RECORDS))
    set_log_fields(data, 0, 777, 8)
    batch = read_batch(data)
    check_crc(data, 0, batch)
    assert (batch.base_offset, batch.leader_epoch) == (777, 8)


def test_trailing_partial_batch_is_skipped() -> None:
    first, second = build(RECORDS), build(RECORDS, base_offset=3)
    data = first + second + first[:-1]
    assert [(at, batch.base_offset) for at, batch in batches(data)] == [(0, 0), (len(first), 3)]


def decode(data: bytes) -> list[Record]:
    batch = read_batch(data)
    check_crc(data, 0, batch)
    return list(records(data, 0, batch, LIMIT))


def error_code(data: bytes) -> ErrorCode:
    with pytest.raises(KafkaError) as error:
        decode(data)
    return error.value.code


def test_corruption_is_detected() -> None:
    data = build(RECORDS)
    assert error_code(data[:-1]) == ErrorCode.CORRUPT_MESSAGE
    assert error_code(data[:60]) == ErrorCode.CORRUPT_MESSAGE
    assert error_code(data[:16] + b"\1" + data[17:]) == ErrorCode.CORRUPT_MESSAGE
    assert error_code(data[:8] + b"\xff" * 4 + data[12:]) == ErrorCode.CORRUPT_MESSAGE
    for at in (22, 40, HEADER_SIZE, len(data) - 1):
        assert error_code(data[:at] + bytes((data[at] ^ 1,)) + data[at + 1 :]) == ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize("codec", [GZIP, SNAPPY, LZ4, ZSTD])
def test_decompression_bomb_is_rejected(codec: int) -> None:
    data = build([Record(None, bytes(LIMIT), 1)], attributes=codec)
    assert len(data) < LIMIT / 10
    assert error_code(data) == ErrorCode.MESSAGE_TOO_LARGE


@pytest.mark.parametrize("codec", [GZIP, SNAPPY, LZ4, ZSTD, 5, 7])
def test_undecodable_payload_gets_kafka_error_code(codec: int) -> None:
    plain = build(RECORDS)
    batch = read_batch(plain)
    batch.attributes = codec
    with pytest.raises(KafkaError) as error:
        list(records(plain, 0, batch, LIMIT))
    assert error.value.code == ErrorCode.UNKNOWN_SERVER_ERROR


@pytest.mark.parametrize("count", [0, 2, 4, 1 << 30, -1])
def test_wrong_record_count_is_detected(count: int) -> None:
    data = build(RECORDS)
    batch = read_batch(data)
    batch.count = count
    with pytest.raises(KafkaError):
        list(records(data, 0, batch, LIMIT))


def test_raw_snappy_is_read() -> None:
    import cramjam

    plain = build(RECORDS)
    raw = bytes(cramjam.snappy.compress_raw(plain[HEADER_SIZE:]))
    data = plain[:HEADER_SIZE] + raw
    batch = read_batch(data[:8] + (len(data) - 12).to_bytes(4) + data[12:])
    batch.attributes = SNAPPY
    assert len(list(records(data, 0, batch, LIMIT))) == 3


def test_lz4_frames_are_readable_by_java() -> None:
    """The frame flags must declare version 1 and independent blocks."""
    assert compress(LZ4, b"x" * 200_000)[4] & 0xE0 == 0x60
