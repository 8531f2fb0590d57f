"""Tests for the validation of the records in a producer's batch.

tests/servers/compat/kafka/test_requests.py compares the error codes with Apache Kafka's.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.servers.unit.kafka.client_requests import begin_produce, one_node, produce, produce_result
from tests.support.kafka_logs import START_MS, all_records, whole_batches
from tests.support.kafka_nodes import Client
from tests.support.raw_batches import MALFORMED, framed, record

from quorate.servers.kafka.log import validation
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.log.validation import DECOMPRESSED_MAX, ClientBatch, RecordValidationError
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import (
    HEADER_SIZE,
    LOG_APPEND_TIME,
    TRANSACTIONAL,
    Record,
    assemble,
    build,
    check_crc,
    read_batch,
)
from quorate.servers.kafka.protocol.compression import COMPRESSION_STEP, GZIP, ZSTD
from quorate.servers.kafka.protocol.record_loops import STEP

pytestmark = pytest.mark.slow

CODECS = range(5)
MANY = b"".join(record(delta) for delta in range(5 * STEP))


def stored(data: bytes | bytearray, trust_header: bool = False, **topic: object) -> bytes:
    chosen = LogConfig({name.replace("_", "."): value for name, value in topic.items()})
    result = bytes(ClientBatch(data, chosen, "t-0", START_MS, trust_header).result(START_MS))
    check_crc(result, 0, read_batch(result))
    return result


def code(data: bytes | bytearray, trust_header: bool = False, **topic: object) -> ErrorCode:
    with pytest.raises(KafkaError) as raised:
        stored(data, trust_header, **topic)
    return raised.value.code


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("case", MALFORMED)
def test_malformed_records_are_rejected(case: str, codec: int) -> None:
    data = framed(*MALFORMED[case], START_MS, codec)
    assert code(data) == ErrorCode.INVALID_RECORD
    assert stored(data, trust_header=True) == data


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("claimed", [-1, 0, START_MS - 1, START_MS + 10**9])
@pytest.mark.parametrize("trust_header", [False, True])
def test_impossible_max_timestamp_is_corrected(trust_header: bool, claimed: int, codec: int) -> None:
    records = record(0) + record(1, time=70_000) + record(2, time=-3)
    data = stored(framed(records, 3, START_MS, codec, claimed), trust_header)
    assert data == framed(records, 3, START_MS, codec, START_MS + 70_000)


@pytest.mark.parametrize("trust_header", [False, True])
def test_topic_configs_apply_in_both_modes(trust_header: bool) -> None:
    data = framed(record(0, key=b"\1") + record(1, time=-5000), 2, START_MS, GZIP)
    assert code(data, trust_header, cleanup_policy="compact") == ErrorCode.INVALID_RECORD
    assert code(data, trust_header, message_timestamp_before_max_ms=1000) == ErrorCode.INVALID_TIMESTAMP
    assert code(data, trust_header, max_decompressed_message_bytes=7) == ErrorCode.INVALID_RECORD
    assert stored(data, trust_header, max_decompressed_message_bytes=9) == data


def test_timestamp_beyond_64_bits_is_rejected() -> None:
    data = framed(record(0, time=1000), 1, (1 << 63) - 1)
    assert code(data, message_timestamp_after_max_ms=(1 << 63) - 1) == ErrorCode.INVALID_RECORD


def test_records_get_consecutive_offsets() -> None:
    data = stored(framed(record(0) * 100, 100, START_MS))
    assert [found.offset for found in all_records(data)] == list(range(100))
    assert code(framed(record(0) * 100, 100, START_MS, GZIP)) == ErrorCode.INVALID_RECORD


@pytest.mark.parametrize("limit", ["DECOMPRESSED_MAX", "ITEMS_MAX"])
@pytest.mark.patches
def test_compressed_batches_have_limits(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validation, limit, 1000)
    assert code(framed(MANY, 10_240, START_MS, ZSTD)) == ErrorCode.MESSAGE_TOO_LARGE


FIELD = st.none() | st.sampled_from([0, 1, 63, 64, 200, 8191, 8192]).map(bytes)
HEADERS = st.lists(st.tuples(st.sampled_from(["", "a", "\udcff", "n" * 70]), FIELD), max_size=3)
RECORDS = st.lists(st.builds(Record, FIELD, FIELD, st.integers(START_MS - 20_000, START_MS), HEADERS), min_size=1)


@given(RECORDS, st.sampled_from(CODECS))
def test_valid_batches_are_stored_unchanged(records: list[Record], codec: int) -> None:
    data = build(records, attributes=codec)
    assert stored(data) == data
    assert stored(build(records, attributes=codec, max_timestamp=-1)) == data


def test_every_accepted_batch_can_be_read() -> None:
    """Compaction and timestamp searches use a different decoder."""
    records = record(0, headers=b"\2\2a\2b") + record(1, time=300, key=b"\1")
    for at in range(len(records)):
        for byte in range(256):
            try:
                data = stored(framed(records[:at] + bytes([byte]) + records[at + 1 :], 2, START_MS))
            except KafkaError:
                continue
            assert max(found.timestamp for found in all_records(data)) == whole_batches(data)[0].max_timestamp


@pytest.mark.parametrize("headers", [False, True])
def test_step_reads_a_bounded_number_of_items(headers: bool) -> None:
    one = build([Record(None, None, START_MS, [("", None)] * 5 * STEP)])[HEADER_SIZE:]
    data = framed(one, 1, START_MS) if headers else framed(MANY, 5 * STEP, START_MS)
    batch = ClientBatch(data, LogConfig(), "t-0", START_MS)
    assert sum(1 for _ in iter(batch.step, False)) >= 4


@pytest.mark.patches
def test_large_batches_are_time_sliced_and_keep_their_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """One client disconnects during its validation. Another client is served before the large batches."""
    monkeypatch.setattr("quorate.servers.kafka.apis.produce.SLICE", 0)
    monkeypatch.setattr("quorate.servers.kafka.apis.produce.HELD_MAX", 100)
    monkeypatch.setattr("quorate.common.net.time_slicing._SLICE", 1)
    nodes, client = one_node("t")
    unfinished: set[ClientBatch] = set()
    max_unfinished = 0
    step, cancel = ClientBatch.step, ClientBatch.cancel

    def counted_step(batch: ClientBatch) -> bool:
        nonlocal max_unfinished
        max_unfinished = max(max_unfinished, len(unfinished - {batch}))
        nodes.scheduler.now += 100_000
        more = step(batch)
        (unfinished.add if more else unfinished.discard)(batch)
        return more

    def counted_cancel(batch: ClientBatch) -> None:
        unfinished.discard(batch)
        cancel(batch)

    monkeypatch.setattr(ClientBatch, "step", counted_step)
    monkeypatch.setattr(ClientBatch, "cancel", counted_cancel)
    large, small = (bytes(framed(*rest, START_MS, ZSTD)) for rest in ((MANY, 10_240), (record(0), 1)))
    leaving, *others = [Client(nodes, 1) for _ in range(4)]
    begin_produce(leaving, "t", large)
    nodes.until(lambda: bool(unfinished))
    leaving.close()
    pairs = [(begin_produce(other, "t", large), begin_produce(other, "t", small)) for other in others]
    assert produce(client, "t", small)["base_offset"] <= 10_240
    nodes.until(lambda: all(second() for _, second in pairs))
    for first, second in pairs:
        assert produce_result(first())["error_code"] == 0
        assert produce_result(second())["base_offset"] >= produce_result(first())["base_offset"] + 10_240
    assert max_unfinished == 1


TYPES = ("uncompressed", "gzip", "snappy", "lz4", "zstd")


@pytest.mark.parametrize("trust_header", [False, True])
@pytest.mark.parametrize("source", CODECS)
@pytest.mark.parametrize("target", CODECS)
def test_recompression_changes_only_the_codec(target: int, source: int, trust_header: bool) -> None:
    records = [Record(b"k", b"v" * 500, START_MS - number, [("h", None)]) for number in range(3)]
    producer = {"producer_id": 7, "producer_epoch": 2, "base_sequence": 9}
    sent, expected = (build(records, attributes=TRANSACTIONAL | codec, **producer) for codec in (source, target))
    assert stored(sent, trust_header, compression_type=TYPES[target]) == expected


@pytest.mark.parametrize("target", CODECS[1:])
def test_large_batch_is_recompressed_in_steps(target: int) -> None:
    value = bytes(range(256)) * 2000
    batch = ClientBatch(
        build([Record(None, value, START_MS)]), LogConfig({"compression.type": TYPES[target]}), "t-0", START_MS
    )
    assert sum(1 for _ in iter(batch.step, False)) >= len(value) // COMPRESSION_STEP
    data = bytes(batch.result(START_MS))
    assert [found.codec for found in whole_batches(data)] == [target]
    assert [found.value for found in all_records(data)] == [value]


@pytest.mark.parametrize("limit", ["DECOMPRESSED_MAX", "ITEMS_MAX"])
@pytest.mark.patches
def test_batch_that_could_not_be_read_again_is_not_compressed(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validation, limit, 1000)
    assert code(framed(MANY, 10_240, START_MS), compression_type="lz4") == ErrorCode.MESSAGE_TOO_LARGE


@pytest.mark.parametrize("source", [0, GZIP])
def test_recompressed_records_get_consecutive_offsets(source: int) -> None:
    data = stored(framed(record(0) * 100, 100, START_MS, source), compression_type="zstd")
    assert [found.offset for found in all_records(data)] == list(range(100))


@pytest.mark.parametrize("trust_header", [False, True])
def test_log_append_time_flag_of_a_producer_is_never_trusted(trust_header: bool) -> None:
    records = [Record(b"k", b"v", START_MS)]
    flagged = build(records, attributes=LOG_APPEND_TIME)
    assert stored(flagged, trust_header) == build(records)
    assert code(flagged, trust_header, message_timestamp_type="LogAppendTime") == ErrorCode.INVALID_TIMESTAMP


def test_timestamps_of_the_producer_do_not_matter_with_log_append_time() -> None:
    future = 2 * START_MS
    for data, trust_header in (
        (framed(record(0), 1, future), False),
        (framed(record(5), 1, future), False),
        (framed(b"not read", 1, future), True),
    ):
        assert read_batch(stored(data, trust_header, message_timestamp_type="LogAppendTime")).max_timestamp == START_MS
    assert code(framed(record(0), 1, future), trust_header=True) == ErrorCode.INVALID_TIMESTAMP


def test_header_is_trusted_if_the_batch_has_the_codec_of_the_topic() -> None:
    data = framed(b"not read", 1, START_MS, GZIP)
    assert stored(data, trust_header=True, compression_type="gzip") == data


@pytest.mark.patches
def test_headers_count_towards_the_item_limit_only_in_compressed_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validation, "ITEMS_MAX", 10)
    records = [Record(None, None, START_MS, [("", None)] * 5)] * 2
    assert code(build(records, attributes=GZIP)) == ErrorCode.MESSAGE_TOO_LARGE
    assert stored(build(records)) == build(records)
    assert code(framed(record(0)[:-2], 1000, START_MS, GZIP)) == ErrorCode.INVALID_RECORD, "the count is wrong"


def test_record_size_limit_applies_only_to_batches_that_arrive_compressed() -> None:
    assert stored(framed(record(0), 1, START_MS), max_decompressed_message_bytes=1, compression_type="gzip")


def test_size_limit_applies_after_recompression() -> None:
    data = build([Record(None, bytes(2000), START_MS)], attributes=GZIP)
    assert code(data, compression_type="uncompressed", max_message_bytes=1000) == ErrorCode.MESSAGE_TOO_LARGE


@pytest.mark.parametrize(("level", "large"), [(1, False), (5, True)])
def test_unfinished_validation_reports_the_memory_that_it_holds(level: int, large: bool) -> None:
    data = build([Record(None, bytes(2 * COMPRESSION_STEP), START_MS)])
    settings = LogConfig({"compression.type": "zstd", "compression.zstd.level": level})
    batch = ClientBatch(data, settings, "t-0", START_MS)
    assert batch.step()
    assert batch.decompressed == (DECOMPRESSED_MAX if large else len(data) - HEADER_SIZE)
    batch.cancel()
    assert not batch.step()
    with pytest.raises(KafkaError) as raised:
        batch.result(START_MS)
    assert raised.value.code == ErrorCode.REQUEST_TIMED_OUT


def test_large_uncompressed_records_get_the_same_checks() -> None:
    def data(key: bytes | None, time: int, claimed: int | None = None) -> bytes:
        return build([Record(key, bytes(40_000), time, [("h", b"v")])], max_timestamp=claimed)

    assert stored(data(None, START_MS, 5)) == data(None, START_MS)
    assert stored(data(None, -1), message_timestamp_before_max_ms=5) == data(None, -1)
    assert stored(data(b"k", START_MS), cleanup_policy="compact") == data(b"k", START_MS)
    assert code(data(None, START_MS), cleanup_policy="compact") == ErrorCode.INVALID_RECORD
    assert code(data(None, 2 * START_MS)) == ErrorCode.INVALID_TIMESTAMP


def test_response_names_a_bounded_number_of_invalid_records() -> None:
    with pytest.raises(RecordValidationError, match="1000 record errors in total") as raised:
        stored(build([Record(None, None, START_MS)] * 1001), cleanup_policy="compact")
    assert [index for index, _ in raised.value.record_errors] == [*range(1000)]


def test_batch_needs_a_record() -> None:
    assert code(framed(b"", 0, START_MS)) == ErrorCode.INVALID_RECORD


def test_overflowing_timestamp_that_is_out_of_range_is_reported_as_such() -> None:
    assert code(framed(record(0, time=1000), 1, (1 << 63) - 1)) == ErrorCode.INVALID_TIMESTAMP


def test_unknown_codec_is_rejected_even_if_the_header_is_trusted() -> None:
    header = read_batch(build([Record(None, None, START_MS)]))
    header.attributes = ZSTD + 1
    assert code(assemble(header, b"x"), trust_header=True) == ErrorCode.UNKNOWN_SERVER_ERROR
