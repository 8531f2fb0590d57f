"""Replaces the addresses of brokers in Kafka's responses with those of the proxy.

Clients are offered only the APIs and versions that can be decoded here, because any other might carry an address.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.faults.forwarder import Rewriter, Route
from quorate.servers.kafka.protocol import (
    Api,
    ErrorCode,
    Message,
    RequestHeader,
    UnsupportedVersionError,
    decode_request,
    decode_response,
    encode_response,
    read_header,
)
from quorate.servers.kafka.protocol.apis import NEVER, VERSIONS

_FRAME_MAX: Final = 256 << 20
"""The size limit of a frame.

A broker accepts requests of up to 100 MiB by default, and sends responses of up to 55 MiB.
"""
_NEWEST: Final = {
    int(api): newest for api, (_, newest, _) in VERSIONS.items() if api not in (Api.SHARE_FETCH, Api.SHARE_ACKNOWLEDGE)
}
"""The newest version that the proxy allows, by API key.

The APIs of share groups are excluded, because their responses contain addresses that Quorate cannot decode.
"""
_REWRITTEN: Final = {
    Api.API_VERSIONS: 0,
    Api.METADATA: 0,
    Api.FIND_COORDINATOR: 0,
    Api.DESCRIBE_CLUSTER: 0,
    Api.PRODUCE: 10,
    Api.FETCH: 16,
}
"""For each API, the first version whose response may have to be rewritten.

Produce and Fetch are listed because their responses name a partition's new leader (KIP-951).
"""


class KafkaRewriter(Rewriter):
    """Rewrites one connection to a broker."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._requests, self._responses = bytearray(), bytearray()
        self._awaited: deque[RequestHeader] = deque()
        self._bare_tokens = False
        """True after SaslHandshake version 0, whose tokens are frames without a header."""

    def request(self, data: bytes) -> bytes:
        return b"".join(map(self._request, _frames(self._requests, data)))

    def response(self, data: bytes) -> bytes:
        return b"".join(map(self._response, _frames(self._responses, data)))

    def _request(self, frame: bytes) -> bytes:
        try:
            header, body = read_header(frame[4:])
        except RemoteProtocolError as error:
            if self._bare_tokens:
                return frame
            if not isinstance(error, UnsupportedVersionError):
                raise
            header = error.header
            if header.api is Api.API_VERSIONS:
                # The proxy cannot decode this version. Replace it with one that the broker rejects, so that the client
                # retries with an older version.
                self._awaited.append(RequestHeader(header.api, 0, header.correlation_id, None))
                return frame[:6] + NEVER.to_bytes(2) + frame[8:]
            body = 0  # Versions that are too old to decode contain no address.
        if header.version > _NEWEST.get(header.api, -1):
            raise RemoteProtocolError(f"the proxy does not support version {header.version} of {header.api.name}")
        self._bare_tokens = header.api is Api.SASL_HANDSHAKE and header.version == 0
        if header.version >= _REWRITTEN.get(header.api, NEVER) and (
            header.api is not Api.PRODUCE or decode_request(header, frame[4:], body)["acks"]
        ):
            self._awaited.append(header)
        return frame

    def _response(self, frame: bytes) -> bytes:
        if not self._awaited or int.from_bytes(frame[4:8], signed=True) != self._awaited[0].correlation_id:
            return frame
        header = self._awaited.popleft()
        if header.api is Api.API_VERSIONS and int.from_bytes(frame[8:10]) == ErrorCode.UNSUPPORTED_VERSION:
            # A broker always encodes this error response with version 0 (KIP-511).
            header = RequestHeader(header.api, 0, header.correlation_id, None)
        _, message = decode_response(header.api, header.version, frame[4:])
        if header.api is Api.API_VERSIONS:
            message["api_keys"] = [
                {**api, "max_version": min(api["max_version"], _NEWEST[api["api_key"]])}
                for api in message["api_keys"]
                if api["min_version"] <= _NEWEST.get(api["api_key"], -1)
            ]
        elif brokers := _brokers(message):
            for broker in brokers:
                broker["host"], broker["port"] = self._route("kafka", broker["host"], broker["port"])
        else:
            return frame
        return encode_response(header, message)


def _brokers(message: Message) -> list[Message]:
    """Return the parts of a response that contain a broker's address. Entries that report an error are skipped."""
    listed = [one for field in ("brokers", "coordinators", "node_endpoints") for one in message.get(field) or ()]
    return [one for one in (message, *listed) if one.get("host") and one["port"] > 0]


def _frames(buffer: bytearray, data: bytes) -> Iterator[bytes]:
    """Add ``data`` to ``buffer``, and take the complete frames out of it. Raises RemoteProtocolError."""
    buffer += data
    while len(buffer) >= 4:
        size = 4 + int.from_bytes(buffer[:4])
        if size > _FRAME_MAX:
            raise RemoteProtocolError(f"a frame has {size} bytes, expected at most {_FRAME_MAX}; TLS is not supported")
        if len(buffer) < size:
            return
        yield bytes(buffer[:size])
        del buffer[:size]
