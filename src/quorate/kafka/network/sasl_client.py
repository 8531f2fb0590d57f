"""Connections that log in before they are used: SaslHandshake and SaslAuthenticate from the client's side, with PLAIN and SCRAM.

Nodes reach one another through it where a listener of theirs asks who comes. What follows may be Kafka's requests or anything else.
"""

import hmac
from base64 import b64decode, b64encode
from collections.abc import Generator
from hashlib import new, pbkdf2_hmac
from logging import getLogger
from typing import Final

from quorate.common.environment import MILLISECOND, Connection, Environment, Handler, Timer
from quorate.errors import RemoteProtocolError
from quorate.kafka.protocol import Api, Message, decode_response, encode_request
from quorate.kafka.protocol.frames import FrameReader
from quorate.kafka.security.login import SCRAM_HASHES, Login

log = getLogger(__name__)

_RESPONSE_MAX_BYTES: Final = 1 << 20
_MIN_TIMEOUT: Final = 3_000 * MILLISECOND
"""At least so long a login may take: there is a connection by then, and a busy server needs time to compute."""
_VERSIONS: Final = {Api.SASL_HANDSHAKE: 1, Api.SASL_AUTHENTICATE: 2}


ClientExchange = Generator[bytes, bytes, None]
"""Gives what is to be said and gets the answer to it. Raises PermissionError for a server that does not know the password itself."""


def client_exchange(login: Login, nonce: str) -> ClientExchange:
    return _plain(login) if login.mechanism == "PLAIN" else _scram(login, SCRAM_HASHES[login.mechanism], nonce)


def _plain(login: Login) -> ClientExchange:
    yield f"\0{login.user}\0{login.password}".encode()


def _scram(login: Login, hash_name: str, nonce: str) -> ClientExchange:
    """RFC 5802."""
    user = login.user.replace("=", "=3D").replace(",", "=2C")
    bare = f"n={user},r={nonce}"
    challenge = (yield f"n,,{bare}".encode()).decode("utf-8", "replace")
    fields = dict(part.partition("=")[::2] for part in challenge.split(","))
    try:
        salt, iterations = b64decode(fields["s"], validate=True), int(fields["i"])
        combined_nonce = fields["r"]
    except (KeyError, ValueError):
        raise PermissionError(f"an answer that is not SCRAM's: {challenge[:100]!r}") from None
    if not combined_nonce.startswith(nonce) or iterations < 1:
        raise PermissionError("an answer to somebody else")
    salted = pbkdf2_hmac(hash_name, login.password.encode(), salt, iterations)
    key = hmac.digest(salted, b"Client Key", hash_name)
    final = f"c=biws,r={combined_nonce}"
    said = f"{bare},{challenge},{final}".encode()
    signature = hmac.digest(new(hash_name, key).digest(), said, hash_name)
    proof = bytes(mine ^ theirs for mine, theirs in zip(key, signature, strict=True))
    server_final = yield f"{final},p={b64encode(proof).decode()}".encode()
    expected = hmac.digest(hmac.digest(salted, b"Server Key", hash_name), said, hash_name)
    if server_final != b"v=" + b64encode(expected):
        raise PermissionError("the server does not know the password")


class SaslClientEnvironment:
    """Implements runtime.environment.Environment: as ``env``, but its connections are logged in when their handlers hear of them."""

    def __init__(self, env: Environment, login: Login) -> None:
        self.random = env.random
        self.now = env.now
        self.wall_ms = env.wall_ms
        self.secret = env.secret
        self.call_soon = env.call_soon
        self.call_at = env.call_at
        self.listen = env.listen
        self._env = env
        self._login = login

    def connect(self, host: str, port: int, handler: Handler, timeout_ms: int) -> None:
        nonce = b64encode(self.secret(18)).decode()
        self._env.connect(
            host,
            port,
            _SaslClientAuthenticator(self._env, handler, self._login, client_exchange(self._login, nonce), timeout_ms),
            timeout_ms,
        )


class _SaslClientAuthenticator:
    """One connection. Implements runtime.environment.Handler."""

    def __init__(self, env: Environment, handler: Handler, login: Login, said: ClientExchange, timeout_ms: int) -> None:
        self._env = env
        self._handler = handler
        self._login = login
        self._exchange = said
        self._timeout = max(timeout_ms * MILLISECOND, _MIN_TIMEOUT)
        self._frames = FrameReader(_RESPONSE_MAX_BYTES)
        self._pending_api = Api.SASL_HANDSHAKE
        self._connection: Connection | None = None
        self._timer: Timer | None = None
        self._authenticated = False

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self._timer = self._env.call_at(self._env.now() + self._timeout, connection.abort)
        self._send(Api.SASL_HANDSHAKE, {"mechanism": self._login.mechanism})

    def _send(self, api: Api, message: Message) -> None:
        assert self._connection is not None
        self._pending_api = api
        self._connection.write(encode_request(api, _VERSIONS[api], 0, "", message))

    def received(self, data: bytes) -> None:
        """Raises RemoteProtocolError."""
        if self._authenticated:
            self._handler.received(data)
            return
        self._frames.add(data)
        if not self._frames.complete:
            return
        _, response = decode_response(self._pending_api, _VERSIONS[self._pending_api], self._frames.complete.popleft())
        try:
            self._handle_response(response)
        except PermissionError as error:
            assert self._connection is not None
            host, port = self._connection.peer
            log.warning("%s:%d: cannot log in as %s: %s", host, port, self._login.user, error)
            raise RemoteProtocolError(f"cannot log in: {error}") from None

    def _handle_response(self, response: Message) -> None:
        if response["error_code"]:
            known = f"it knows {', '.join(response.get('mechanisms') or ['no mechanism'])}"
            raise PermissionError(response.get("error_message") or f"{self._login.mechanism} is not accepted, {known}")
        try:
            if self._pending_api == Api.SASL_HANDSHAKE:
                said = next(self._exchange)
            else:
                said = self._exchange.send(bytes(response["auth_bytes"]))
        except StopIteration:
            self._complete()
        else:
            self._send(Api.SASL_AUTHENTICATE, {"auth_bytes": said})

    def _complete(self) -> None:
        assert self._connection is not None
        assert self._timer is not None
        self._timer.cancel()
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
        self._handler.closed(reason)
