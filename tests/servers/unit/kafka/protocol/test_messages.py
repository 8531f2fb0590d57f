"""Tests for the schema-driven codec: defaults, omitted fields and errors.

The tests in tests/servers/compat check the bytes against Kafka's own classes.
"""

import re
from importlib import import_module
from random import Random

import pytest
from tests.servers.unit.kafka.protocol.random_messages import message

from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.kafka.protocol import (
    Api,
    UnsupportedVersionError,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    pack,
    read_header,
    unpack,
)
from quorate.servers.kafka.protocol.apis import VERSIONS
from quorate.servers.kafka.protocol.header import RequestHeader
from quorate.servers.kafka.protocol.messages import complete_request, pack_metadata, unpack_metadata
from quorate.servers.kafka.protocol.schema import schema
from quorate.servers.kafka.protocol.schemas import AREAS

pytestmark = pytest.mark.slow


def names() -> list[str]:
    return [
        name
        for area in AREAS
        for name in re.findall(
            r"^(\w+) \d", import_module(f"quorate.servers.kafka.protocol.schemas.{area}").TABLE, re.MULTILINE
        )
    ]


def test_version_table_matches_the_schemas() -> None:
    for api, versions in VERSIONS.items():
        name = api.name.title().replace("_", "")
        if f"{name}Request" in names():
            request, response = schema(f"{name}Request"), schema(f"{name}Response")
            assert (request.first, request.last, request.flexible) == versions, name
            # Only the request schema marks its newest version as unstable.
            assert (response.first, response.flexible) == (versions[0], versions[2]), name
            assert response.last >= versions[1], name


@pytest.mark.parametrize("name", names())
def test_message_round_trip(name: str) -> None:
    random = Random(name)
    table = schema(name)
    for version in range(table.first, table.last + 1):
        original = message(random, name, version)
        found = unpack((name,), pack(name, version, original))
        assert found[:2] == (name, version)
        assert {field: found[2][field] for field in original} == {
            field: _complete(value, found[2][field]) for field, value in original.items()
        }


def _complete(given: object, read: object) -> object:
    """Return ``given`` plus the fields that its version lacks, which the decoder fills in."""
    if isinstance(given, dict) and isinstance(read, dict):
        return {name: _complete(given[name], value) if name in given else value for name, value in read.items()}
    if isinstance(given, list) and isinstance(read, list) and len(given) == len(read):
        return [_complete(*pair) for pair in zip(given, read, strict=True)]
    return given


def test_missing_fields_have_their_defaults() -> None:
    assert complete_request(Api.HEARTBEAT, 4, {"group_id": "g"}) == {
        "group_id": "g",
        "generation_id": 0,
        "member_id": "",
        "group_instance_id": None,
    }


def test_request_that_cannot_be_fully_encoded_raises() -> None:
    with pytest.raises(LocalProtocolError, match="has no field grup_id"):
        encode_request(Api.HEARTBEAT, 4, 1, None, {"grup_id": "g"})
    with pytest.raises(LocalProtocolError, match="version 2 cannot carry group_instance_id"):
        encode_request(Api.HEARTBEAT, 2, 1, None, {"group_instance_id": "i"})
    with pytest.raises(LocalProtocolError, match="needs group_id"):
        encode_request(Api.HEARTBEAT, 4, 1, None, {"group_id": None})
    with pytest.raises(LocalProtocolError, match="wrong type or size"):
        encode_request(Api.HEARTBEAT, 4, 1, None, {"generation_id": 1 << 40})


def test_response_omits_fields_that_its_version_lacks() -> None:
    rows = {"error_code": 3, "coordinators": [{"key": "g"}], "node_id": 7}
    header = RequestHeader(Api.FIND_COORDINATOR, 0, 5, None)
    correlation, found = decode_response(Api.FIND_COORDINATOR, 0, encode_response(header, rows)[4:])
    assert (correlation, found["error_code"], found["node_id"], found["coordinators"]) == (5, 3, 7, [])
    with pytest.raises(LocalProtocolError):
        encode_response(header, {"eror_code": 3})


def test_request_headers_are_parsed_and_validated() -> None:
    header, at = read_header(encode_request(Api.METADATA, 12, 7, "me", {})[4:])
    assert (header.api, header.version, header.correlation_id, header.client_id) == (Api.METADATA, 12, 7, "me")
    assert at == 13
    with pytest.raises(UnsupportedVersionError):
        read_header(b"\0\3\x00\x63" + bytes(4) + b"\xff\xff\0")
    for frame in (b"\0\3", b"\x03\xe7\0\0" + bytes(4) + b"\xff\xff", b"\0\3\0\0" + bytes(4) + b"\0\5a"):
        with pytest.raises(RemoteProtocolError):
            read_header(frame)


def test_array_length_beyond_the_frame_is_rejected() -> None:
    header = RequestHeader(Api.METADATA, 0, 1, None)
    with pytest.raises(RemoteProtocolError, match="claims 2147483647 topics"):
        decode_request(header, b"\x7f\xff\xff\xff", 0)


def test_metadata_records_are_packed_and_validated() -> None:
    record = pack_metadata("TopicRecord", 0, {"name": "t", "topic_id": b"i" * 16})
    assert record[:3] == b"\1\2\0"
    assert unpack_metadata(record) == ("TopicRecord", 0, {"name": "t", "topic_id": b"i" * 16})
    for wrong in (b"", b"\2\2\0", b"\1\x7f\0", b"\1\2\5"):
        with pytest.raises(RemoteProtocolError):
            unpack_metadata(wrong)
