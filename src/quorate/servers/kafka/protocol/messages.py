"""Requests, responses and the records of Kafka's internal topics, as dicts.

A message has Kafka's field names in snake case (``TopicName`` is ``topic_name``). Arrays are lists of dicts or plain
values. Records and byte fields are ``bytes``, and UUIDs are 16 bytes. Tagged fields are ordinary keys.

Decoding returns every field that the message has in any version. A field that this version lacks has its default.
Encoding fills in the defaults of missing fields.

A field that this version lacks is dropped from a response, because the client cannot know it. Dropping it from a
request or a record would change the meaning. So in requests and records, the field is dropped only if Kafka marks it as
ignorable or it has its default; otherwise LocalProtocolError is raised. A field name that no version has raises the
same error.
"""

import struct
from collections.abc import Callable, Iterable
from functools import cache
from struct import Struct
from typing import Any, Final

from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.kafka.protocol.apis import Api
from quorate.servers.kafka.protocol.compiler import Decoder, EncodedArray, Encoder, compile_decoder, compile_encoder
from quorate.servers.kafka.protocol.header import RequestHeader, read_response_header, request_start, response_start
from quorate.servers.kafka.protocol.schema import Schema, metadata_records, schema
from quorate.servers.kafka.protocol.varints import pack_uvarint, read_uvarint

Message = dict[str, Any]

REQUEST_ITEMS: Final = 250_000
"""The maximum number of structures and array items in a request.

Each may take a few hundred bytes of memory, but as little as one byte on the wire.
"""
RESPONSE_ITEMS: Final = 10_000_000
"""The same limit for responses. It is higher because this node chose the server."""

COMPILE_LISTENERS: Final[list[Callable[[object], None]]] = []
"""Callbacks that get the arguments for ``compile_ahead`` when this process first needs a codec."""

_I16: Final = Struct(">h")


@cache
def _api_name(api: Api, kind: str) -> str:
    return api.name.title().replace("_", "") + kind


def schemas_of(api: Api) -> tuple[Schema, Schema]:
    """Return the schemas of the API's request and response."""
    return schema(_api_name(api, "Request")), schema(_api_name(api, "Response"))


def _schema(name: str, version: int) -> Schema:
    try:
        table = schema(name)
    except KeyError:
        raise LocalProtocolError(f"no schema is defined for {name}") from None
    if not table.first <= version <= table.last:
        raise LocalProtocolError(f"{name} has no version {version}")
    return table


@cache
def _decoder(name: str, version: int) -> Decoder:
    decoder = compile_decoder(_schema(name, version), version)
    for listener in COMPILE_LISTENERS:
        listener((name, version, None))
    return decoder


@cache
def _encoder(name: str, version: int, path: tuple[str, ...]) -> Encoder:
    encoder = compile_encoder(_schema(name, version), version, path)
    for listener in COMPILE_LISTENERS:
        listener((name, version, path))
    return encoder


def compile_ahead(name: str, version: int, path: Iterable[str] | None) -> None:
    """Compile a codec before its first use.

    If ``path`` is None, compile the message's decoder. If it is empty, compile the message's encoder. Otherwise compile
    the encoder of the array at ``path``.
    """
    if path is None:
        _decoder(name, version)
    else:
        _encoder(name, version, tuple(path))


def _decode(name: str, version: int, data: bytes, at: int, items: int) -> tuple[Message, int]:
    try:
        (message,), at = _decoder(name, version)(data, at, 1, [items])
    except IndexError, struct.error:
        at = len(data) + 1
    except UnicodeDecodeError:
        raise RemoteProtocolError(f"{name} has a string that is not UTF-8") from None
    if at > len(data):
        raise RemoteProtocolError(f"{name} version {version} is truncated: {len(data)} bytes")
    return message, at


def _encode(out: bytearray, name: str, version: int, message: Message) -> None:
    try:
        _encoder(name, version, ())(out, (message,))
    except (struct.error, AttributeError, TypeError) as error:
        raise LocalProtocolError(f"{name} version {version}: a field has the wrong type or size: {error}") from error


def decode_request(header: RequestHeader, frame: bytes, at: int) -> Message:
    """Decode the request body that starts at ``at``. Raises RemoteProtocolError.

    Lengths and counts are checked before memory is allocated.
    """
    return _decode(_api_name(header.api, "Request"), header.version, frame, at, REQUEST_ITEMS)[0]


def check_items(header: RequestHeader, frame: bytes, at: int, limit: int) -> None:
    """Raise RemoteProtocolError if the request body is malformed, or has more than ``limit`` items."""
    _decode(_api_name(header.api, "Request"), header.version, frame, at, limit)


def encode_response(header: RequestHeader, message: Message) -> bytes:
    """Encode the complete response frame, including its length. Raises LocalProtocolError."""
    out = bytearray()
    _encode(out, _api_name(header.api, "Response"), header.version, message)
    return response_start(header, len(out)) + out


def encode_response_array(header: RequestHeader, path: tuple[str, ...], items: list[Message]) -> EncodedArray:
    """Encode the array at ``path``, such as ``("topics", "partitions")``, for responses of this API and version."""
    out = bytearray()
    _encoder(_api_name(header.api, "Response"), header.version, path)(out, items)
    return EncodedArray(len(items), bytes(out))


def complete_request(api: Api, version: int, message: Message) -> Message:
    """Return a request as its receiver would decode it, with all defaults. Raises LocalProtocolError."""
    return _complete(_api_name(api, "Request"), version, message)


def complete_response(api: Api, version: int, message: Message) -> Message:
    """Return a response as its receiver would decode it, with all defaults. Raises LocalProtocolError."""
    return _complete(_api_name(api, "Response"), version, message)


def _complete(name: str, version: int, message: Message) -> Message:
    out = bytearray()
    _encode(out, name, version, message)
    return _decode(name, version, bytes(out), 0, RESPONSE_ITEMS)[0]


def encode_request(api: Api, version: int, correlation_id: int, client_id: str | None, message: Message) -> bytes:
    """Encode the complete request frame, including its length. Raises LocalProtocolError."""
    out = bytearray()
    _encode(out, _api_name(api, "Request"), version, message)
    return request_start(api, version, correlation_id, client_id, len(out)) + out


def decode_response(api: Api, version: int, frame: bytes) -> tuple[int, Message]:
    """Return the correlation id and body of ``frame``, which has no length prefix. Raises RemoteProtocolError."""
    correlation_id, at = read_response_header(api, version, frame)
    return correlation_id, _decode(_api_name(api, "Response"), version, frame, at, RESPONSE_ITEMS)[0]


def pack(name: str, version: int, message: Message) -> bytes:
    """Encode a record key or value such as ``OffsetCommitKey``: the version (int16), then the fields.

    Raises LocalProtocolError.
    """
    out = bytearray(_I16.pack(version))
    _encode(out, name, version, message)
    return bytes(out)


def unpack(names: Iterable[str], data: bytes) -> tuple[str, int, Message]:
    """Decode a record key or value. Return its schema name, version and fields. Raises RemoteProtocolError.

    The schema is the first of ``names`` that has the version at the start of ``data``. The keys of
    ``__consumer_offsets`` indicate their type by their version:
    ``unpack(("OffsetCommitKey", "GroupMetadataKey"), key)``.
    """
    if len(data) < 2:
        raise RemoteProtocolError(f"record too short: {len(data)} bytes, need 2")
    (version,) = _I16.unpack_from(data)
    for name in names:
        table = schema(name)
        if table.first <= version <= table.last:
            return name, version, _decode(name, version, data, 2, RESPONSE_ITEMS)[0]
    raise RemoteProtocolError(f"no {' or '.join(names)} has version {version}")


METADATA_FRAME: Final = 1


def pack_metadata(name: str, version: int, message: Message) -> bytes:
    """Encode a ``__cluster_metadata`` record: frame version, type, version and fields. Raises LocalProtocolError."""
    out = bytearray((METADATA_FRAME,))
    out += pack_uvarint(schema(name).key) + pack_uvarint(version)
    _encode(out, name, version, message)
    return bytes(out)


def unpack_metadata(data: bytes) -> tuple[str, int, Message]:
    """Return the name, version and fields of a ``__cluster_metadata`` record. Raises RemoteProtocolError."""
    frame, at = read_uvarint(data, 0)
    key, at = read_uvarint(data, at)
    version, at = read_uvarint(data, at)
    name = metadata_records().get(key)
    if frame != METADATA_FRAME or name is None or not schema(name).first <= version <= schema(name).last:
        raise RemoteProtocolError(f"unknown metadata record: frame {frame}, kind {key}, version {version}")
    return name, version, _decode(name, version, data, at, RESPONSE_ITEMS)[0]
