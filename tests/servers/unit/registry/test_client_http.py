"""The client's encoding of an HTTP request and decoding of its response."""

import pytest

from quorate.clients.registry.http import Response, decode_response, encode_request, parse_addresses
from quorate.common.net.http.client import ClientProtocol
from quorate.errors import RemoteProtocolError, UsageError

REQUEST = b"PUT /v1/x HTTP/1.1\r\nHost: a:1\r\nConnection: close\r\nContent-Length: 2\r\n\r\nhi"


def round_trip(*parts: bytes) -> Response:
    protocol = ClientProtocol()
    assert encode_request(protocol, "PUT", "/v1/x", {"Host": "a:1"}, b"hi") == REQUEST
    for part in parts:
        if (response := decode_response(protocol, part)) is not None:
            return response
    raise AssertionError("the response is incomplete")


@pytest.mark.parametrize(
    "data",
    [
        b"HTTP/1.1 200 OK\r\nX-Consul-Index: 7\r\nContent-Length: 4\r\n\r\ntrue",
        b"HTTP/1.1 200 OK\r\nX-Consul-Index: 7\r\nTransfer-Encoding: chunked\r\n\r\n2\r\ntr\r\n2\r\nue\r\n0\r\n\r\n",
    ],
)
def test_response_is_decoded_from_any_fragmentation(data: bytes) -> None:
    assert round_trip(data) == round_trip(*[data[at : at + 1] for at in range(len(data))]) == Response(200, 7, b"true")


@pytest.mark.parametrize(
    "data", [b"", b"HTTP/1.1 200", b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntr", b"\x16\x03\x01 no HTTP\r\n\r\n"]
)
def test_truncated_or_invalid_response_raises(data: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        round_trip(*([data] if data else []), b"")


def test_close_without_response_has_a_clear_error() -> None:
    with pytest.raises(RemoteProtocolError, match=r"^the connection was closed without an HTTP response$"):
        round_trip(b"")


def test_address_parsing() -> None:
    assert parse_addresses("a:1, http://b:2/") == [("a", 1), ("b", 2)]
    assert parse_addresses(["[::1]:8500"]) == [("::1", 8500)]
    for invalid in ("", "a", "a:", ":1", "a:0", "a:65536", "a:1,"):
        with pytest.raises(UsageError, match="is not the address of a member"):
            parse_addresses(invalid)
