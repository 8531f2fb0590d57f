"""A connection to a Kafka broker, with TLS and SASL, for both executors.

``connect`` blocks. Once it has returned, the socket is non-blocking, and carries one request at a time.
"""

import re
import secrets
import socket
import ssl
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from quorate.common.address import join_host_port
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.errors import RemoteProtocolError
from quorate.runtime.process import fork
from quorate.runtime.tls.context import describe_ssl_error
from quorate.servers.kafka.client.rules import BrokerVersions, broker_versions, choose_version
from quorate.servers.kafka.client.sasl_client import ClientExchange, authenticate
from quorate.servers.kafka.protocol import Api, KafkaError, Message, decode_response, encode_request
from quorate.servers.kafka.protocol.frames import FrameReader
from quorate.sql.session import BROKEN, IDLE, OPEN, shut_down
from quorate.transactions.errors import ConfigurationError, ConnectionBrokenError
from quorate.transactions.protocol.flow import call

CONNECT_TIMEOUT: Final = 10 * SECOND
"""The time limit for each step of opening a connection (Kafka's ``socket.connection.setup.timeout.ms``)."""
SEND_TIMEOUT: Final = 30 * SECOND
"""The time limit for sending a large request (Kafka's ``request.timeout.ms``)."""
IDLE_TIMEOUT: Final = 3 * MINUTE
"""An idle connection is not used after this time. Some load balancers drop it silently after four minutes."""
RESPONSE_BYTES_MAX: Final = 64 << 20
_SETUP_BYTES_MAX: Final = 1 << 20
_READ_BYTES: Final = 1 << 16
_WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
_TLS_CUT: Final = (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError)
_TLS_ALERT: Final = b"\x15\x03"
_BEARER_TOKEN: Final = re.compile(r"[-\w.~+/]+=*", re.ASCII)


class Sasl(NamedTuple):
    """A SASL mechanism, and the function that starts its exchange, given a nonce."""

    mechanism: str
    exchange: Callable[[str], ClientExchange]


def bearer_exchange(provider: Callable[[], object], extensions: Mapping[str, str]) -> ClientExchange:
    """Run the client side of OAUTHBEARER (RFC 7628), with a token from ``provider``."""
    try:
        token = provider()
    except Exception as error:
        # Show only the error's type, because the message of an HTTP client's error may hold the credentials.
        raise ConnectionBrokenError(f"sasl_oauth_token_provider raised {type(error).__name__}") from None
    if not isinstance(token, str) or not _BEARER_TOKEN.fullmatch(token):
        raise PermissionError("sasl_oauth_token_provider returned no bearer token (RFC 6750), expected one as a str")
    pairs = "".join(f"{key}={value}\x01" for key, value in {"auth": f"Bearer {token}", **extensions}.items())
    error_status = yield f"n,,\x01{pairs}\x01".encode()
    if error_status:
        raise PermissionError(f"the token is not accepted: {error_status[:200].decode('utf-8', 'replace')}")


class KafkaConnection:
    """An open connection. It has the methods of a session that ``participants.pool.Pool`` needs."""

    def __init__(self, label: str, sock: socket.socket, client_id: str) -> None:
        self.label = label
        self._socket = sock
        self._client_id = client_id
        self._frames = FrameReader(_SETUP_BYTES_MAX)
        self._versions: BrokerVersions = {}
        self._state = OPEN
        self._correlation_id = 0
        self._session_ends = float("inf")
        self._last_used = time.monotonic()
        self._hint = ""
        """The probable cause if the broker closes the connection instead of sending the next response."""
        self._sending = threading.RLock()
        """Held while a thread sends, so that the descriptor is not closed and reused during the send."""
        fork.register(self)

    # ---- Opening

    def set_up(self, tls: ssl.SSLContext | None, host: str, sasl: Sasl | None) -> None:
        """Do the TLS handshake, ApiVersions and SASL. Blocks.

        Raises:
            PermissionError: SASL failed.
            OSError: TLS or the connection failed.
        """
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if tls is not None:
            self._hint = "; does the listener use TLS, and accept this client's certificate?"
            self._socket = tls.wrap_socket(self._socket, server_hostname=host, do_handshake_on_connect=False)
            self._socket.do_handshake()
        else:
            self._hint = "; does the listener expect TLS (security_protocol)?"
        self._versions = broker_versions(self._exchange(Api.API_VERSIONS, 0, {}))
        if sasl is not None:
            self._authenticate(sasl)
        else:
            self._hint = "; does the listener expect SASL (security_protocol)?"
        self._frames.max_bytes = RESPONSE_BYTES_MAX
        self._socket.setblocking(False)

    def _exchange(self, api: Api, version: int, message: Message) -> Message:
        self._socket.sendall(self._encode(api, version, message))
        deadline = time.monotonic() + CONNECT_TIMEOUT / SECOND
        data = self._socket.recv(_READ_BYTES)
        if data.startswith(_TLS_ALERT):
            raise ConfigurationError(
                f"{self.label}: the listener expects TLS; set security_protocol to SSL or SASL_SSL"
            )
        while not self._add(data):
            if time.monotonic() > deadline:
                raise TimeoutError("timed out")
            data = self._socket.recv(_READ_BYTES)
        return self.response(api, version)

    def _authenticate(self, sasl: Sasl) -> None:
        authentication = authenticate(sasl.mechanism, sasl.exchange(secrets.token_urlsafe(18)))
        request = next(authentication)
        began = time.monotonic()
        try:
            while True:
                request = authentication.send(self._exchange(*request))
        except StopIteration as end:
            if end.value:
                self._session_ends = began + end.value / MILLISECOND / 1000

    # ---- Requests

    def send(self, point: str, api: Api, version: int, message: Message) -> Any:
        """Send a request once. Return a ``session.Request`` for its response, or a flow that waits for it.

        Raises:
            ConfigurationError: The broker does not support this version of the API.
            ConnectionBrokenError: The connection broke.
        """
        try:
            choose_version(self._versions, api, version, version)
        except KafkaError as error:
            raise ConfigurationError(f"{self.label}: {error}; use Kafka 4.0 or later") from None
        rest = memoryview(self._encode(api, version, message))
        request = _Request(self, api, version)
        try:
            while rest:
                rest = rest[self._socket.send(rest) :]
        except _WOULD_BLOCK:
            return call(f"{point}: send the rest", self._send_rest, rest, request, blocks=True)
        except OSError as error:
            raise self.broken(error) from error
        return request

    def _send_rest(self, rest: memoryview, request: _Request) -> _Request:
        with self._sending:
            try:
                self._socket.settimeout(SEND_TIMEOUT / SECOND)
                self._socket.sendall(rest)
                self._socket.setblocking(False)
            except OSError as error:
                raise self.broken(error) from error
        return request

    def _encode(self, api: Api, version: int, message: Message) -> bytes:
        self._correlation_id = (self._correlation_id + 1) % (1 << 31)
        frame = encode_request(api, version, self._correlation_id, self._client_id, message)
        self._state = OPEN
        return frame

    def receive(self) -> bool:
        """Read the available data. Return True if the response is complete. Raises ConnectionBrokenError."""
        try:
            # Keep reading, because TLS may have buffered decrypted data, which polling the descriptor would not show.
            while not self._add(self._socket.recv(_READ_BYTES)):
                pass
        except _WOULD_BLOCK:
            return False
        except (OSError, RemoteProtocolError) as error:
            raise self.broken(error) from error
        return True

    def _add(self, data: bytes) -> bool:
        if not data:
            raise ConnectionResetError("the broker closed the connection")
        self._frames.add(data)
        return bool(self._frames.complete)

    def response(self, api: Api, version: int) -> Message:
        """Decode the complete response. Raises ConnectionBrokenError."""
        try:
            correlation_id, message = decode_response(api, version, self._frames.complete.popleft())
            if correlation_id != self._correlation_id or self._frames.complete or self._frames.incomplete:
                raise RemoteProtocolError("the response does not belong to the request")
        except RemoteProtocolError as error:
            raise self.broken(error) from error
        self._state, self._hint, self._last_used = IDLE, "", time.monotonic()
        return message

    def broken(self, error: Exception) -> ConnectionBrokenError:
        """Return the exception for a failure of this connection."""
        hint = self._hint if isinstance(error, (ConnectionError, *_TLS_CUT)) else ""
        return ConnectionBrokenError(f"{self.label}: {_describe(error)}{hint}")

    # ---- The pool's interface

    def state(self) -> str:
        """Return IDLE if the connection can take a request, OPEN while it has one, and otherwise BROKEN."""
        if self._state != IDLE:
            return self._state
        if time.monotonic() > min(self._session_ends, self._last_used + IDLE_TIMEOUT / SECOND):
            return BROKEN
        try:
            # A broker sends only responses. So both unexpected data and the end of the stream mean a broken connection.
            self._socket.recv(1)
        except _WOULD_BLOCK:
            return IDLE
        except OSError:
            return BROKEN
        return BROKEN

    def fileno(self) -> int:
        return self._socket.fileno()

    def disconnect(self) -> None:
        """Close the connection, even while another thread sends on it."""
        self._state = BROKEN
        shut_down(self.fileno())
        with self._sending:
            self._socket.close()

    close = disconnect

    def forked(self) -> None:
        """Leave the connection to the parent. See ``runtime.process.fork``."""
        self._state = BROKEN
        self._sending = threading.RLock()
        fork.leave_to_parent(self, self.fileno())


class _Request:
    """A request in flight, in the form of ``session.Request``. Its result is the decoded response."""

    def __init__(self, connection: KafkaConnection, api: Api, version: int) -> None:
        self._connection = connection
        self._api = api
        self._version = version

    def fileno(self) -> int:
        return self._connection.fileno()

    def advance(self) -> bool:
        return self._connection.receive()

    def result(self) -> Message:
        return self._connection.response(self._api, self._version)


def connect(
    name: str, address: tuple[str, int], client_id: str, tls: ssl.SSLContext | None, sasl: Sasl | None
) -> KafkaConnection:
    """Open a connection for the participant ``name``. Blocks.

    Raises:
        ConfigurationError: TLS or SASL was refused.
        ConnectionBrokenError: The broker cannot be reached, or closed the connection.
    """
    label = f"{name}: {join_host_port(*address)}"
    try:
        connection = KafkaConnection(label, socket.create_connection(address, CONNECT_TIMEOUT / SECOND), client_id)
    except (OSError, UnicodeError) as error:
        raise ConnectionBrokenError(f"{label}: Kafka is unreachable: {_describe(error)}") from error
    try:
        connection.set_up(tls, address[0], sasl)
    except BaseException as error:
        connection.close()
        if isinstance(error, ssl.SSLError) and not isinstance(error, _TLS_CUT):
            raise ConfigurationError(f"{label}: TLS failed: {_describe(error)}") from error
        if isinstance(error, PermissionError) and sasl is not None:
            raise ConfigurationError(f"{label}: SASL {sasl.mechanism} failed: {error}") from None
        if isinstance(error, OSError | RemoteProtocolError):
            raise connection.broken(error) from error
        raise
    return connection


def _describe(error: Exception) -> str:
    if isinstance(error, _TLS_CUT):
        return "the broker closed the connection"
    if isinstance(error, ssl.SSLError):
        return describe_ssl_error(error) or str(error)
    return error.strerror.lower() if isinstance(error, OSError) and error.strerror else str(error)
