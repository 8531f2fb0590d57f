"""The client side of SaslHandshake and SaslAuthenticate, with PLAIN and SCRAM (Kafka's ``SaslClientAuthenticator``).

Nodes and clients use it to connect to SASL listeners. After authentication, the connection may carry Kafka requests or
any other protocol. A ``NodeConnection`` re-authenticates before its session expires (KIP-368).
"""

import hmac
from base64 import b64decode, b64encode
from collections.abc import Generator
from functools import lru_cache, partial
from hashlib import new, pbkdf2_hmac
from logging import getLogger
from typing import Final

from quorate.common.environment import Connection, Environment, Handler, Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.client.login import REAUTHENTICATION_INTERVAL_MIN, SCRAM_HASHES, Login
from quorate.servers.kafka.client.network_client import SASL_CORRELATION_ID, NodeConnection
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, decode_response, encode_request
from quorate.servers.kafka.protocol.frames import FrameReader

log = getLogger(__name__)

_RESPONSE_MAX_BYTES: Final = 1 << 20
_MIN_TIMEOUT: Final = 3 * SECOND
"""The minimum timeout for authentication. A server that has accepted the connection may still be slow to respond."""
_ITERATIONS_MAX: Final = 1_000_000
"""The maximum number of SCRAM iterations that a server may demand, which bounds the client's CPU time.

Kafka stores credentials with at most 16,384 iterations.
"""
_RENEWAL_PERCENT: Final = 80
"""The part of a session's lifetime after which it is renewed. The rest is for requests that are already on the way."""
_salted_password: Final = lru_cache(maxsize=16)(pbkdf2_hmac)
"""RFC 5802 lets a client keep this result, which takes milliseconds to compute."""


ClientExchange = Generator[bytes, bytes]
"""A generator that yields the client's SASL messages and receives the server's responses.

It raises PermissionError if the server cannot prove that it knows the password.
"""


Authentication = Generator[tuple[Api, int, Message], Message, int]
"""A generator that yields each request with its version, and receives the response. See ``authenticate``."""


def authenticate(mechanism: str, exchange: ClientExchange, *, renewal: bool = False) -> Authentication:
    """Send SaslHandshake, and then each message of the exchange in a SaslAuthenticate.

    Args:
        mechanism: The name of the SASL mechanism.
        exchange: The client side of that mechanism.
        renewal: True if the connection has authenticated before.

    Returns:
        The nanoseconds after which the session must be renewed, or 0 if it does not expire.

    Raises:
        PermissionError: The authentication failed.
    """
    token = next(exchange)
    response = yield Api.SASL_HANDSHAKE, 1, {"mechanism": mechanism}
    if response["error_code"] == ErrorCode.ILLEGAL_SASL_STATE and not renewal:
        raise PermissionError("the listener does not use SASL; set the security protocol to PLAINTEXT or SSL")
    if response["error_code"]:
        supported = ", ".join(response["mechanisms"]) or "no mechanism"
        raise PermissionError(f"{mechanism} is not accepted, the server supports {supported}")
    while True:
        response = yield Api.SASL_AUTHENTICATE, 2, {"auth_bytes": token}
        if response["error_code"]:
            raise PermissionError(response["error_message"] or ErrorCode(response["error_code"]).name)
        try:
            token = exchange.send(bytes(response["auth_bytes"]))
        except StopIteration:
            return max(int(response["session_lifetime_ms"]), 0) * MILLISECOND * _RENEWAL_PERCENT // 100


def client_exchange(login: Login, nonce: str) -> ClientExchange:
    return _plain(login) if login.mechanism == "PLAIN" else _scram(login, SCRAM_HASHES[login.mechanism], nonce)


def _plain(login: Login) -> ClientExchange:
    yield f"\0{login.user}\0{login.password}".encode()


def _scram(login: Login, hash_name: str, nonce: str) -> ClientExchange:
    """Run the client side of SCRAM (RFC 5802)."""
    user = login.user.replace("=", "=3D").replace(",", "=2C")
    bare = f"n={user},r={nonce}"
    challenge = (yield f"n,,{bare}".encode()).decode("utf-8", "replace")
    fields = dict(part.partition("=")[::2] for part in challenge.split(","))
    try:
        salt, iterations = b64decode(fields["s"], validate=True), int(fields["i"])
        combined_nonce = fields["r"]
    except KeyError, ValueError:
        raise PermissionError(f"SCRAM: invalid server-first message: {challenge[:100]!r}") from None
    if not combined_nonce.startswith(nonce):
        raise PermissionError("SCRAM: the server nonce does not start with the client nonce")
    if not 1 <= iterations <= _ITERATIONS_MAX:
        raise PermissionError(f"SCRAM: the server asks for {iterations} iterations, expected 1 to {_ITERATIONS_MAX}")
    salted = _salted_password(hash_name, login.password.encode(), salt, iterations)
    key = hmac.digest(salted, b"Client Key", hash_name)
    final = f"c=biws,r={combined_nonce}"
    auth_message = f"{bare},{challenge},{final}".encode()
    signature = hmac.digest(new(hash_name, key).digest(), auth_message, hash_name)
    proof = bytes(key_byte ^ signature_byte for key_byte, signature_byte in zip(key, signature, strict=True))
    server_final = yield f"{final},p={b64encode(proof).decode()}".encode()
    expected = hmac.digest(hmac.digest(salted, b"Server Key", hash_name), auth_message, hash_name)
    if server_final != b"v=" + b64encode(expected):
        raise PermissionError("SCRAM: invalid server signature; the server does not know the password")


class SaslClientAuthenticator:
    """A ``Handler`` that authenticates one connection, and then passes its events to ``handler``.

    If the authentication fails, ``handler.closed`` gets the reason. ``client`` is the sender of the connection's
    requests, if it carries Kafka's protocol and can therefore re-authenticate.
    """

    def __init__(
        self, env: Environment, handler: Handler, login: Login, timeout: int, client: NodeConnection | None
    ) -> None:
        self._env = env
        self._handler = handler
        self._login = login
        self._client = client
        self._failure: str | None = None
        self._authentication: Authentication
        self._timeout = max(timeout, _MIN_TIMEOUT)
        self._frames = FrameReader(_RESPONSE_MAX_BYTES)
        self._pending: tuple[Api, int]
        """The request in flight, and its version."""
        self._connection: Connection | None = None
        self._timer: Timer | None = None
        self._authenticated = False
        """True from the end of the first authentication on."""

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self._timer = self._env.call_at(self._env.now() + self._timeout, partial(self._fail, "no response in time"))
        self._begin()

    def _begin(self) -> None:
        exchange = client_exchange(self._login, b64encode(self._env.secret(18)).decode())
        self._authentication = authenticate(self._login.mechanism, exchange, renewal=self._authenticated)
        self._send(*next(self._authentication))

    def _send(self, api: Api, version: int, message: Message) -> None:
        assert self._connection is not None
        self._pending = api, version
        if self._authenticated and self._client is not None:
            self._client.expect_sasl_response(self._handle_frame)
        self._connection.write(encode_request(api, version, SASL_CORRELATION_ID, "", message))

    def received(self, data: bytes) -> None:
        """Advance the authentication, or pass the data on once it has succeeded. Raises RemoteProtocolError."""
        if self._authenticated:
            self._handler.received(data)
            return
        self._frames.add(data)
        if self._frames.complete:
            self._handle_frame(self._frames.complete.popleft())

    def _handle_frame(self, frame: bytes) -> None:
        if self._failure:
            return
        _, response = decode_response(*self._pending, frame)
        try:
            request = self._authentication.send(response)
        except StopIteration as end:
            self._complete(end.value)
        except PermissionError as error:
            self._fail(str(error))
        else:
            self._send(*request)

    def _fail(self, reason: str) -> None:
        assert self._connection is not None
        self._failure = f"cannot log in as {self._login.user}: {reason}"
        if self._authenticated:
            log.warning("%s:%d: %s", *self._connection.peer, self._failure)
        self._connection.abort()

    def _complete(self, renew_after: int) -> None:
        assert self._connection is not None
        assert self._timer is not None
        self._timer.cancel()
        if self._client is not None:
            delay = max(renew_after, REAUTHENTICATION_INTERVAL_MIN)
            self._client.set_authenticated(self._begin if renew_after else None, self._env.now() + delay)
        if not self._authenticated:
            self._authenticated = True
            self._handler.connected(self._connection)

    def writing_paused(self) -> None:
        if self._authenticated:
            self._handler.writing_paused()

    def writing_resumed(self) -> None:
        if self._authenticated:
            self._handler.writing_resumed()

    def closed(self, reason: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._handler.closed(self._failure or reason)
