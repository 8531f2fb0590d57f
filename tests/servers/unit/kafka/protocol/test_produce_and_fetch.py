"""Compares the handwritten Produce and Fetch codecs with the schema-driven codec."""

from random import Random

import pytest
from tests.servers.unit.kafka.protocol.random_messages import message

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.log.reader import EMPTY_SLICE, FileSlice
from quorate.servers.kafka.protocol import Api, Message, decode_response, encode_request, encode_response, read_header
from quorate.servers.kafka.protocol.fetch.request import read_fetch_request
from quorate.servers.kafka.protocol.fetch.response import FetchedPartition, write_fetch_response
from quorate.servers.kafka.protocol.header import RequestHeader
from quorate.servers.kafka.protocol.messages import decode_request
from quorate.servers.kafka.protocol.produce import ProducePartition, read_produce_request, write_produce_response

pytestmark = pytest.mark.slow

PRODUCE = range(3, 14)
FETCH = range(4, 19)
NODES = [(1, "one.example", 9092, None), (2, "two.example", 9093, "rack")]


def frame(api: Api, version: int, contents: Message) -> bytes:
    """Return a request without its length prefix."""
    return encode_request(api, version, 7, "client", contents)[4:]


@pytest.mark.parametrize("version", PRODUCE)
def test_produce_request_matches_the_schema_codec(version: int) -> None:
    random = Random(version)
    for _ in range(100):
        original = message(random, "ProduceRequest", version)
        data = frame(Api.PRODUCE, version, original)
        read = read_produce_request(*_header(data))
        assert read.transactional_id == original["transactional_id"]
        assert (read.acks, read.timeout_ms) == (original["acks"], original["timeout_ms"])
        key = "topic_id" if version >= 13 else "name"
        assert [(p.topic, p.partition, p.records) for p in read.partitions] == [
            (topic[key], partition["index"], partition["records"])
            for topic in original["topic_data"]
            for partition in topic["partition_data"]
        ]


def accepted(topic: str | bytes) -> ProducePartition:
    result = ProducePartition(topic, 5)
    result.base_offset, result.log_append_time, result.log_start_offset = 100, 200, 50
    return result


@pytest.mark.parametrize("version", PRODUCE)
@pytest.mark.parametrize("throttle", [0, 3])
def test_produce_response_for_one_partition_matches_the_schema_codec(version: int, throttle: int) -> None:
    header = RequestHeader(Api.PRODUCE, version, 7, None)
    row = {"index": 5, "base_offset": 100, "log_append_time_ms": 200, "log_start_offset": 50}
    topics: list[str | bytes] = [bytes(16), b"\xff" * 16] if version >= 13 else ["t", "t" * 249]
    for topic in topics:
        rows = [{"topic_id" if version >= 13 else "name": topic, "partition_responses": [row]}]
        expected = encode_response(header, {"responses": rows, "throttle_time_ms": throttle})
        assert write_produce_response(header, [accepted(topic)], throttle) == expected


@pytest.mark.parametrize("version", PRODUCE)
@pytest.mark.parametrize("size", [0, 126, 127, 128, 4096, 16_382, 16_383, 16_384])
def test_produce_request_with_records_of_any_size(version: int, size: int) -> None:
    rows = [{"name": "t", "topic_id": bytes(16), "partition_data": [{"index": 1, "records": b"\xff" * size}] * 2}]
    read = read_produce_request(*_header(frame(Api.PRODUCE, version, {"topic_data": rows})))
    assert [(each.partition, each.records) for each in read.partitions] == [(1, b"\xff" * size)] * 2


@pytest.mark.parametrize("version", PRODUCE)
def test_produce_response_matches_the_schema_codec(version: int) -> None:
    topics: list[str | bytes] = [b"1" * 16, b"2" * 16] if version >= 13 else ["one", "two"]
    rejected = ProducePartition(topics[1], 1)
    rejected.error_code = 87
    rejected.record_errors = [(0, "zero"), (2, None)]
    rejected.error_message = "no"
    moved = ProducePartition(topics[1], 2)
    moved.error_code = 6
    moved.leader = (2, 9)
    results = [accepted(topics[0]), rejected, moved]
    header = RequestHeader(Api.PRODUCE, version, 7, None)
    correlation, read = decode_response(Api.PRODUCE, version, write_produce_response(header, results, 3, NODES)[4:])
    assert (correlation, read["throttle_time_ms"]) == (7, 3)
    one, two = read["responses"]
    key = "topic_id" if version >= 13 else "name"
    assert (one[key], two[key]) == tuple(topics)
    assert one["partition_responses"] == [
        {
            "index": 5,
            "error_code": 0,
            "base_offset": 100,
            "log_append_time_ms": 200,
            "log_start_offset": 50 if version >= 5 else -1,
            "record_errors": [],
            "error_message": None,
            "current_leader": {"leader_id": -1, "leader_epoch": -1},
        }
    ]
    first, second = two["partition_responses"]
    assert (first["error_code"], second["error_code"]) == (87, 6)
    if version >= 8:
        assert first["error_message"] == "no"
        assert [(e["batch_index"], e["batch_index_error_message"]) for e in first["record_errors"]] == [
            (0, "zero"),
            (2, None),
        ]
    if version >= 10:
        assert second["current_leader"] == {"leader_id": 2, "leader_epoch": 9}
        assert [tuple(node.values()) for node in read["node_endpoints"]] == NODES


@pytest.mark.parametrize("version", FETCH)
def test_fetch_request_matches_the_schema_codec(version: int) -> None:
    random = Random(version)
    for _ in range(100):
        original = message(random, "FetchRequest", version)
        data = frame(Api.FETCH, version, original)
        read = read_fetch_request(*_header(data))
        complete = decode_request(*_header(data))
        state = complete["replica_state"] if version >= 15 else complete
        assert read.replica_id == state["replica_id"]
        for name in (
            "max_wait_ms",
            "min_bytes",
            "max_bytes",
            "isolation_level",
            "session_id",
            "session_epoch",
            "rack_id",
        ):
            assert getattr(read, name) == complete[name], name
        key = "topic_id" if version >= 13 else "topic"
        fields = ("partition", "current_leader_epoch", "fetch_offset", "last_fetched_epoch", "partition_max_bytes")
        assert read.topics == [
            (topic[key], [tuple(partition[name] for name in fields) for partition in topic["partitions"]])
            for topic in complete["topics"]
        ]
        assert list(read.forgotten) == [
            (topic[key], partition) for topic in complete["forgotten_topics_data"] for partition in topic["partitions"]
        ]


@pytest.mark.parametrize("version", FETCH)
def test_fetch_response_matches_the_schema_codec(version: int) -> None:
    topics: list[str | bytes] = [b"1" * 16, b"2" * 16] if version >= 13 else ["one", "two"]
    sent = FetchedPartition(topics[0], 0, 0, 10, 9, 1)
    sent.records, sent.size = FileSlice(EMPTY_SLICE.file, 0, 5), 5
    whole = FetchedPartition(topics[0], 1, 0, 10, 9, 1, [(77, 3), (78, 4)])
    whole.records, whole.size = b"records", 7
    empty = FetchedPartition(topics[1], 3, 6)
    if version >= 12:
        empty.diverging, empty.leader = (4, 99), (2, 5)
    header = RequestHeader(Api.FETCH, version, 7, None)
    parts = write_fetch_response(header, [sent, empty, whole], 12, 0, 3, NODES)
    assert write_fetch_response(header, [sent, empty, whole], 12, 0, 3, NODES) == parts
    before, file, after = parts
    assert isinstance(before, bytes)
    assert file is sent.records
    assert isinstance(after, bytes)
    data = before + b"files" + after
    assert int.from_bytes(data[:4]) == len(data) - 4
    correlation, read = decode_response(Api.FETCH, version, data[4:])
    assert (correlation, read["throttle_time_ms"], read["session_id"]) == (7, 3, 12 if version >= 7 else 0)
    one, two = read["responses"]
    key = "topic_id" if version >= 13 else "topic"
    assert (one[key], two[key]) == tuple(topics)
    first, second = one["partitions"]
    assert (first["records"], second["records"]) == (b"files", b"records")
    assert (first["high_watermark"], first["last_stable_offset"]) == (10, 9)
    assert first["log_start_offset"] == (1 if version >= 5 else -1)
    assert first["aborted_transactions"] is None
    assert second["aborted_transactions"] == [
        {"producer_id": 77, "first_offset": 3},
        {"producer_id": 78, "first_offset": 4},
    ]
    (third,) = two["partitions"]
    assert third["error_code"] == 6
    if version >= 12:
        assert third["diverging_epoch"] == {"epoch": 4, "end_offset": 99}
        assert third["current_leader"] == {"leader_id": 2, "leader_epoch": 5}
    if version >= 16:
        assert [tuple(node.values()) for node in read["node_endpoints"]] == NODES


def _header(data: bytes) -> tuple[RequestHeader, bytes, int]:
    header, at = read_header(data)
    return header, data, at


@pytest.mark.parametrize("api", [Api.PRODUCE, Api.FETCH])
def test_truncated_request_is_rejected(api: Api) -> None:
    random = Random(1)
    read = read_produce_request if api == Api.PRODUCE else read_fetch_request
    name = "ProduceRequest" if api == Api.PRODUCE else "FetchRequest"
    for version in PRODUCE if api == Api.PRODUCE else FETCH:
        data = frame(api, version, message(random, name, version))
        header, at = read_header(data)
        for end in {at, *random.sample(range(at, len(data)), min(50, len(data) - at))}:
            with pytest.raises(RemoteProtocolError):
                read(header, data[:end], at)


def test_empty_fetch_response_matches_the_schema_codec() -> None:
    header = RequestHeader(Api.FETCH, 13, 1, None)
    assert write_fetch_response(header, []) == [encode_response(header, {})]
