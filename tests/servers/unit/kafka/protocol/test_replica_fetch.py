"""The followers' codec agrees with the schema of Fetch version 17."""

import pytest

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol import (
    Api,
    ErrorCode,
    RequestHeader,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    read_header,
)
from quorate.servers.kafka.protocol.replica_fetch import (
    PARTITIONS_MAX,
    VERSION,
    ReceivedRow,
    ReplicaFetch,
    SentRow,
    read_request,
    read_response,
    write_request,
    write_response,
)

ONE, TWO = b"1" * 16, b"2" * 16
MANY = [(number, 3, 1 << 40, 2, 5, 1 << 20) for number in range(200)]
REQUEST = ReplicaFetch(2, 77, 500, 1, 1 << 24, 9, 4, [(ONE, MANY), (TWO, [(0, 0, 0, -1, -1, 9)])], [(ONE, 7), (TWO, 8)])
# A bytearray stands for a range of a file.
ROWS: dict[bytes, list[SentRow[bytearray]]] = {
    ONE: [(0, 0, 5, 1, None, b"x" * 300), (1, 0, 6, 2, None, bytearray(b"file")), (2, 0, 7, 3, (4, 6), b"")],
    TWO: [(0, ErrorCode.FENCED_LEADER_EPOCH, -1, -1, None, b""), (1, 0, 8, 0, None, bytearray(b"end"))],
}
RECEIVED: list[ReceivedRow] = [((topic, row[0]), *row[1:]) for topic, rows in ROWS.items() for row in rows]


def test_request_is_an_ordinary_fetch() -> None:
    frame = write_request(5, "broker", REQUEST)[4:]
    header, at = read_header(frame)
    message = decode_request(header, frame, at)
    assert message["replica_state"] == {"replica_id": 2, "replica_epoch": 77}
    names = "partition", "current_leader_epoch", "fetch_offset", "last_fetched_epoch", "log_start_offset"
    assert tuple(message["topics"][0]["partitions"][1][name] for name in names) == MANY[1][:5]
    assert encode_request(Api.FETCH, VERSION, 5, "broker", message)[4:] == frame
    assert read_request(frame, at) == REQUEST


def test_response_is_an_ordinary_fetch_response() -> None:
    parts = write_response(5, 0, 9, ROWS)
    assert [type(part) for part in parts] == [bytes, bytearray, bytes, bytearray, bytes]
    frame = b"".join(parts)
    message = decode_response(Api.FETCH, VERSION, frame[4:])[1]
    assert message["responses"][0]["partitions"][2]["diverging_epoch"] == {"epoch": 4, "end_offset": 6}
    assert encode_response(RequestHeader(Api.FETCH, VERSION, 5, None), message) == frame
    assert read_response(frame[4:]) == (0, 9, RECEIVED)


def test_truncated_messages_are_rejected() -> None:
    request = write_request(5, "broker", REQUEST._replace(topics=REQUEST.topics[1:]))[4:]
    at = read_header(request)[1]
    for size in range(at, len(request)):
        with pytest.raises(RemoteProtocolError):
            read_request(request[:size], at)
    response = b"".join(write_response(5, 0, 9, ROWS))[4:]
    for size in range(len(response)):
        with pytest.raises(RemoteProtocolError):
            read_response(response[:size])


def test_number_of_partitions_is_limited() -> None:
    frame = write_request(5, "broker", REQUEST._replace(topics=[(ONE, MANY[:1] * (PARTITIONS_MAX + 1))]))[4:]
    with pytest.raises(RemoteProtocolError, match="expected at most 100000"):
        read_request(frame, read_header(frame)[1])
