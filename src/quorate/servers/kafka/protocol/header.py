"""Request and response headers.

A frame starts with its length (int32), which the connection has already removed. A request header has api_key,
api_version, correlation_id and client_id, followed by tagged fields in flexible versions. A response header has the
correlation id, and tagged fields in flexible versions. ApiVersions responses never have tagged fields in their header,
because the client may not know yet which versions the broker supports (KIP-511).
"""

from struct import Struct

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol.apis import VERSIONS, Api
from quorate.servers.kafka.protocol.varints import read_uvarint

_START = Struct(">hhih")
_REQUEST = Struct(">ihhih")
_I32 = Struct(">i")
_RESPONSE = Struct(">ii")
_RESPONSE_TAGS = Struct(">iib")

MAX_TAGS = 1000
"""The maximum number of tagged fields in one section. Kafka defines at most three."""


class UnsupportedVersionError(RemoteProtocolError):
    """The request has an unknown version. This closes the connection, unless the request is ApiVersions."""

    def __init__(self, header: RequestHeader) -> None:
        super().__init__(f"{header.api.name} has no version {header.version}")
        self.header = header


class RequestHeader:
    """The header of a request. ``flexible`` is True if the request's version uses tagged fields (KIP-482)."""

    __slots__ = ("api", "client_id", "correlation_id", "flexible", "version")

    def __init__(self, api: Api, version: int, correlation_id: int, client_id: str | None) -> None:
        self.api = api
        self.version = version
        self.correlation_id = correlation_id
        self.client_id = client_id
        self.flexible = version >= VERSIONS[api][2]


_BY_KEY = {int(api): (api, oldest, newest) for api, (oldest, newest, _) in VERSIONS.items()}
_API_VERSIONS = Api.API_VERSIONS


def read_header(frame: bytes) -> tuple[RequestHeader, int]:
    """Return the request's header and the position of its body.

    Raises:
        UnsupportedVersionError: The version is unknown. The exception carries the header.
        RemoteProtocolError: The API key is unknown, or the header is truncated.
    """
    size = len(frame)
    if size < 10:
        raise RemoteProtocolError(f"request too short: {size} bytes, need 10")
    key, version, correlation_id, length = _START.unpack_from(frame)
    try:
        api, oldest, newest = _BY_KEY[key]
    except KeyError:
        raise RemoteProtocolError(f"unknown api key {key}") from None
    at = 10
    client_id = None
    if length >= 0:
        at += length
        if at > size:
            raise RemoteProtocolError(f"client id of {length} bytes exceeds the request of {size} bytes")
        try:
            client_id = frame[10:at].decode()
        except UnicodeDecodeError:
            raise RemoteProtocolError("client id is not UTF-8") from None
    header = RequestHeader(api, version, correlation_id, client_id)
    if header.flexible:
        at = at + 1 if at < size and not frame[at] else skip_tags(frame, at)
    if not oldest <= version <= newest:
        raise UnsupportedVersionError(header)
    return header, at


def skip_tags(data: bytes, at: int) -> int:
    """Return the position after a section of tagged fields. Raises RemoteProtocolError."""
    if at < len(data) and data[at] == 0:
        return at + 1
    count, at = read_uvarint(data, at)
    if count > MAX_TAGS:
        raise RemoteProtocolError(f"{count} tagged fields at byte {at}, expected at most {MAX_TAGS}")
    for _ in range(count):
        _, at = read_uvarint(data, at)
        size, at = read_uvarint(data, at)
        at += size
        if at > len(data):
            raise RemoteProtocolError(f"tagged field of {size} bytes ends after the request's end")
    return at


def response_start(header: RequestHeader, size: int) -> bytes:
    """Encode the length and header of a response whose body has ``size`` bytes."""
    if header.flexible and header.api is not _API_VERSIONS:
        return _RESPONSE_TAGS.pack(size + 5, header.correlation_id, 0)
    return _RESPONSE.pack(size + 4, header.correlation_id)


def request_start(api: Api, version: int, correlation_id: int, client_id: str | None, size: int) -> bytes:
    """Encode the length and header of a request whose body has ``size`` bytes."""
    name = b"" if client_id is None else client_id.encode()
    tags = b"\0" if version >= VERSIONS[api][2] else b""
    length = -1 if client_id is None else len(name)
    return _REQUEST.pack(10 + len(name) + len(tags) + size, api, version, correlation_id, length) + name + tags


def read_response_header(api: Api, version: int, frame: bytes) -> tuple[int, int]:
    """Return the correlation id and the position of the body. Raises RemoteProtocolError."""
    if len(frame) < 4:
        raise RemoteProtocolError(f"response too short: {len(frame)} bytes, need 4")
    (correlation_id,) = _I32.unpack_from(frame)
    if version >= VERSIONS[api][2] and api is not _API_VERSIONS:
        return correlation_id, skip_tags(frame, 4)
    return correlation_id, 4
