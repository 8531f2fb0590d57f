"""The health checks over HTTP/2: one call of ``grpc.health.v1.Health/Check``, or one PING frame.

The h2 library handles HTTP/2 and is imported with the first check. A gRPC result comes from the response message alone;
the response headers and trailers are ignored.
"""

from collections.abc import Callable
from typing import Final

from quorate.common.environment import Connection, Environment, Timer

ALPN: Final = "h2"
"""The protocol to offer over TLS. gRPC servers close a connection that does not negotiate it (RFC 9113, 3.2)."""
_STREAM: Final = 1
_SETTINGS_FRAME: Final = 4
_FRAME_HEADER_SIZE: Final = 9
_RECEIVED_MAX: Final = 64 << 10
"""The limit for all that a server sends, in bytes. h2 would buffer a frame of any announced length."""
_SERVICE_MAX: Final = 1024
"""The length limit of a service name, which keeps the request within one frame."""
_PREFIX_SIZE: Final = 5
"""The bytes before a gRPC message: a compression flag and the length."""
_SERVING: Final = b"\x08\x01"
"""The ``HealthCheckResponse`` whose field 1, ``status``, is SERVING."""
_NOT_HTTP2: Final = "the server does not speak HTTP/2"


def _health_check_request(service: str) -> bytes:
    """Return a ``HealthCheckRequest`` with its gRPC prefix."""
    name = service.encode()
    size, varint = len(name), b""
    while size > 0x7F:
        size, varint = size >> 7, varint + bytes([size & 0x7F | 0x80])
    message = b"\x0a" + varint + bytes([size]) + name if name else b""
    return b"\0" + len(message).to_bytes(4) + message


class _Http2Check:
    """One check on its own connection. The object is the handler of that connection.

    ``callback`` is called once, with None for a success and with the reason otherwise.
    """

    def __init__(self, callback: Callable[[str | None], None]) -> None:
        from h2.config import H2Configuration
        from h2.connection import H2Connection

        self._http2 = H2Connection(H2Configuration(client_side=True, validate_inbound_headers=False))
        self._http2.initiate_connection()
        self._callback: Callable[[str | None], None] | None = callback
        self._connection: Connection | None = None
        self._received = 0
        self._message = b""
        self._timer: Timer | None = None

    def _start(self, env: Environment, address: tuple[str, int], timeout: int) -> None:
        self._timer = env.call_at(env.now() + timeout, self._on_timeout)
        env.connect(*address, self, timeout)

    def cancel(self) -> None:
        """Abort the call without calling the callback."""
        self._callback = None
        self._finish(None)

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        if self._callback is None:
            connection.abort()
        else:
            connection.write(self._http2.data_to_send())

    def received(self, data: bytes) -> None:
        if self._callback is None:
            return
        # A server must start with a SETTINGS frame (RFC 9113, 3.4). The fourth byte of a frame is its type.
        type_offset = 3 - self._received
        self._received += len(data)
        if 0 <= type_offset < len(data) and data[type_offset] != _SETTINGS_FRAME:
            self._finish(_NOT_HTTP2)
            return
        if self._received > _RECEIVED_MAX:
            self._finish(f"the server sent more than {_RECEIVED_MAX} bytes, expected a short response")
            return
        # Pass the data to h2 in pieces so short that each completes at most one frame. If a frame fails, as a PING
        # after GOAWAY does, h2 drops all events from the same piece, which could lose a complete response.
        for start in range(0, len(data), _FRAME_HEADER_SIZE):
            if self._feed(data[start : start + _FRAME_HEADER_SIZE]):
                return
        if self._connection is not None and (acknowledgements := self._http2.data_to_send()):
            self._connection.write(acknowledgements)

    def _feed(self, data: bytes) -> bool:
        """Parse ``data``, and return whether that has finished the check."""
        from h2 import events, exceptions

        try:
            new_events = self._http2.receive_data(data)
        except exceptions.H2Error as error:
            self._finish(f"{_NOT_HTTP2}: {error}")
            return True
        for event in new_events:
            if isinstance(event, events.DataReceived):
                self._message += event.data
            elif isinstance(event, events.StreamEnded):
                self._finish(_error_of(self._message[_PREFIX_SIZE:]))
            elif isinstance(event, events.PingAckReceived) and isinstance(self, PingCheck):
                self._finish(None)
            elif isinstance(event, events.StreamReset | events.ConnectionTerminated):
                self._finish("the server refused the call")
        return self._callback is None

    def writing_paused(self) -> None:
        """Do nothing: the request is small."""

    def writing_resumed(self) -> None:
        """Do nothing: no data waits to be written."""

    def closed(self, reason: str) -> None:
        self._connection = None
        self._finish(reason)

    def _on_timeout(self) -> None:
        self._timer = None
        self._finish("no response within the timeout")

    def _finish(self, error: str | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._connection is not None:
            self._connection.abort()
        # An H2Connection refers to its own bound methods. Break that cycle: servers seldom collect garbage.
        vars(self._http2).clear()
        callback, self._callback = self._callback, None
        if callback is not None:
            callback(error)


class PingCheck(_Http2Check):
    """Sends a PING frame, and succeeds when the server acknowledges it."""

    def __init__(
        self, env: Environment, address: tuple[str, int], timeout: int, callback: Callable[[str | None], None]
    ) -> None:
        super().__init__(callback)
        self._http2.ping(bytes(8))
        self._start(env, address, timeout)


class GrpcCheck(_Http2Check):
    """One health check call.

    Args:
        env: Opens the connection, with or without TLS.
        address: The server's host and port.
        service: The gRPC service to check; empty for the whole server.
        scheme: "http" or "https".
        timeout: The timeout of the whole call.
        callback: Called once, with None if the service is serving and with the reason otherwise.

    Raises:
        ValueError: The service's name is too long.
    """

    def __init__(
        self,
        env: Environment,
        address: tuple[str, int],
        service: str,
        scheme: str,
        timeout: int,
        callback: Callable[[str | None], None],
    ) -> None:
        if len(service) > _SERVICE_MAX:
            raise ValueError(f"the service name has {len(service)} characters, expected at most {_SERVICE_MAX}")
        super().__init__(callback)
        host = f"[{address[0]}]" if ":" in address[0] else address[0]
        headers = [
            (":method", "POST"),
            (":scheme", scheme),
            (":path", "/grpc.health.v1.Health/Check"),
            (":authority", f"{host}:{address[1]}"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ]
        self._http2.send_headers(_STREAM, headers)
        self._http2.send_data(_STREAM, _health_check_request(service), end_stream=True)
        self._start(env, address, timeout)


def _error_of(message: bytes) -> str | None:
    if message == _SERVING:
        return None
    return "not serving" if message else "the service is unknown, or the server has no health service"
