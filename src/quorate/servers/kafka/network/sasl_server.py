"""The server side of SaslHandshake (versions 0 and 1) and SaslAuthenticate (versions 0 to 2).

The mechanisms are PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628). On a SASL listener, a client may send
only these requests and ApiVersions until it has authenticated. SCRAM credentials are in the metadata, and PLAIN
passwords are in the configuration file. After SaslHandshake version 0, the SASL tokens are frames without a header.

A session ends after ``connections.max.reauth.ms``, or when its OAUTHBEARER token expires. The client renews it by
authenticating again on the same connection (KIP-368). Any other request in an expired session closes the connection.
"""

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from collections.abc import Generator, Iterable
from functools import partial
from logging import getLogger
from typing import Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.client.login import REAUTHENTICATION_INTERVAL_MIN
from quorate.servers.kafka.config.security import BEARER
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.request import Handler, Request, RequestChannel
from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.security.oauthbearer import TokenError, TokenValidator

log = getLogger(__name__)

_ALLOWED_UNAUTHENTICATED: Final = frozenset((Api.API_VERSIONS, Api.SASL_HANDSHAKE, Api.SASL_AUTHENTICATE))
_SCRAM: Final = {"SCRAM-SHA-256": (1, "sha256"), "SCRAM-SHA-512": (2, "sha512")}
_BEARER_INITIAL_RESPONSE: Final = re.compile(r"n,(?:a=([^,\x01]+))?,\x01((?:[A-Za-z]+=[!-~ \t\r\n]+\x01)*)\x01")
"""The client's initial OAUTHBEARER response: the authorization id, and key-value pairs."""
_TOKEN: Final = re.compile(r"bearer +([-_.A-Za-z0-9]+)", re.IGNORECASE | re.ASCII)
_OTHER_IDENTITY: Final = "Authentication failed: Client requested an authorization id that is different from username"


class _Success(NamedTuple):
    """The result of a SASL exchange."""

    user: str
    response: bytes
    """The server's final message."""
    expires_ms: int | None = None
    """The wall clock time at which the credential expires."""


ServerExchange = Generator[bytes, bytes, _Success]
"""A generator that receives the client's SASL messages and yields the server's challenges.

It raises PermissionError if the authentication fails.
"""


class _Session:
    """The SASL state of one connection. Times are in nanoseconds."""

    def __init__(self, mechanism: str) -> None:
        self.mechanism = mechanism
        self.exchange: ServerExchange | None = None
        """The exchange in progress, or None if the client is authenticated."""
        self.principal = ""
        self.expires_at: int | None = None
        self.renewable_at = 0


class SaslServerAuthenticator:
    """The SASL state of all connections (Kafka's ``SaslServerAuthenticator``)."""

    def __init__(
        self,
        env: Environment,
        config: ServerConfig,
        listeners: Iterable[Listener],
        image: MetadataImage,
        *,
        renewable: bool = True,
    ) -> None:
        """Read the settings of each SASL listener. Raises ConfigError.

        Unless sessions are ``renewable``, the server sends no lifetime, so clients never re-authenticate.
        """
        self._env = env
        self._image = image
        self._renewable = renewable
        self._listeners = {
            listener.name: (
                config.security.mechanisms(listener.name),
                config.security.users(listener.name),
            )
            for listener in listeners
            if listener.protocol.startswith("SASL")
        }
        """The enabled mechanisms and the PLAIN passwords of each SASL listener."""
        request_max: int = config.get("socket.request.max.bytes")
        self.max_bytes = {name: min(config.security.login_max_bytes(name), request_max) for name in self._listeners}
        """The request size limit before authentication, by listener."""
        self._validators = {
            name: config.security.token_validator(name)()
            for name, (mechanisms, _) in self._listeners.items()
            if BEARER in mechanisms
        }
        self._max_reauth_ms = {
            (name, mechanism): config.security.max_reauth_ms(name, mechanism, config.get("connections.max.reauth.ms"))
            for name, (mechanisms, _) in self._listeners.items()
            for mechanism in mechanisms
        }
        self._sessions: dict[RequestChannel, _Session] = {}

    def handlers(self) -> dict[Api, Handler]:
        return {Api.SASL_HANDSHAKE: self._handshake, Api.SASL_AUTHENTICATE: self._authenticate}

    def check(self, request: Request) -> None:
        """Raise RemoteProtocolError if the client must authenticate before it sends this request."""
        if request.listener not in self._listeners:
            return
        api = request.header.api
        session = self._sessions.get(request.connection)
        if session is None or session.exchange is not None:
            if api not in _ALLOWED_UNAUTHENTICATED:
                raise RemoteProtocolError(f"{api.name} before authentication")
        elif session.expires_at is not None and session.expires_at <= self._env.now() and api != Api.SASL_HANDSHAKE:
            raise RemoteProtocolError(f"the SASL session of {session.principal} has expired")

    def is_authenticated(self, connection: RequestChannel) -> bool:
        """Return whether the client has completed SASL authentication."""
        session = self._sessions.get(connection)
        return session is not None and session.exchange is None

    def credential_expires_at(self, connection: RequestChannel) -> int | None:
        """Return when the client must prove its credential again, in nanoseconds, or None if it never must.

        PLAIN passwords do not change while the process runs, so checking one again would give the same result.
        """
        session = self._sessions.get(connection)
        return None if session is None or session.mechanism == "PLAIN" else session.expires_at

    def _handshake(self, request: Request) -> None:
        mechanisms, users = self._listeners.get(request.listener, ([], {}))
        mechanism = request.message["mechanism"]
        connection = request.connection
        session, now = self._sessions.get(connection), self._env.now()
        if session is not None and session.exchange is not None:
            request.respond({"error_code": ErrorCode.ILLEGAL_SASL_STATE, "mechanisms": []})
            self._reject(connection, "SaslHandshake during authentication")
            return
        if not mechanisms or (session is not None and (session.expires_at is None or now < session.renewable_at)):
            request.respond({"error_code": ErrorCode.ILLEGAL_SASL_STATE, "mechanisms": []})
            return
        if mechanism not in mechanisms:
            request.respond({"error_code": ErrorCode.UNSUPPORTED_SASL_MECHANISM, "mechanisms": mechanisms})
            self._reject(connection, f"the mechanism {mechanism!r} is not enabled")
            return
        if session is None:
            session = self._sessions[connection] = _Session(mechanism)
            connection.close_callbacks[partial(self._forget, connection)] = None
        else:
            session.renewable_at = now + REAUTHENTICATION_INTERVAL_MIN
        if mechanism != session.mechanism:
            session.exchange = _other_mechanism(mechanism, session.mechanism)
        elif mechanism == BEARER:
            session.exchange = self._bearer(self._validators[request.listener])
        else:
            session.exchange = _plain(users) if mechanism == "PLAIN" else self._scram(mechanism)
        next(session.exchange)
        if request.header.version == 0:
            connection.token_handler = partial(self._bare_token, connection, session)
        request.respond({"error_code": ErrorCode.NONE, "mechanisms": mechanisms})

    def _forget(self, connection: RequestChannel) -> None:
        del self._sessions[connection]

    def _reject(self, connection: RequestChannel, reason: str) -> None:
        log.info("client %s on %s failed to authenticate: %.300r", connection.host, connection.listener, reason)
        connection.close()

    def _authenticate(self, request: Request) -> None:
        connection = request.connection
        session = self._sessions.get(connection)
        if session is None or session.exchange is None:
            early = session is None and connection.listener in self.max_bytes
            when = "before a SaslHandshake" if early else "after successful authentication"
            message = f"SaslAuthenticate request received {when}"
            request.respond({"error_code": ErrorCode.ILLEGAL_SASL_STATE, "error_message": message})
            return
        try:
            response, lifetime_ms = self._evaluate(connection, session, bytes(request.message["auth_bytes"]))
        except PermissionError as error:
            request.respond({"error_code": ErrorCode.SASL_AUTHENTICATION_FAILED, "error_message": str(error)})
            self._reject(connection, str(error))
            return
        request.respond(
            {
                "error_code": ErrorCode.NONE,
                "auth_bytes": response,
                "session_lifetime_ms": lifetime_ms if self._renewable else 0,
            }
        )

    def _bare_token(self, connection: RequestChannel, session: _Session, token: bytes) -> bytes | None:
        """Return the response to a token without a header.

        This format cannot report errors, so a failure just closes the connection.
        """
        try:
            return self._evaluate(connection, session, token)[0]
        except PermissionError as error:
            self._reject(connection, str(error))
            return None

    def _evaluate(self, connection: RequestChannel, session: _Session, token: bytes) -> tuple[bytes, int]:
        """Return the response to a token, and the session's lifetime in milliseconds or 0. Raises PermissionError."""
        assert session.exchange is not None
        try:
            return session.exchange.send(token), 0
        except StopIteration as end:
            success: _Success = end.value
        principal = f"User:{success.user}"
        if session.principal not in ("", principal):
            raise PermissionError(
                f"Cannot change principals during re-authentication from User.{session.principal.removeprefix('User:')}"
                f": User.{success.user}"
            )
        limits = [] if success.expires_ms is None else [max(success.expires_ms - self._env.wall_ms(), 0)]
        if (max_reauth_ms := self._max_reauth_ms[connection.listener, session.mechanism]) > 0:
            limits.append(max_reauth_ms)
        session.exchange = None
        session.principal = principal
        session.expires_at = self._env.now() + min(limits) * MILLISECOND if limits else None
        connection.set_authenticated(principal)
        return success.response, min(limits, default=0)

    def _scram(self, mechanism: str) -> ServerExchange:
        number, hash_name = _SCRAM[mechanism]
        failed = _failed(mechanism)
        first = (yield b"").decode("utf-8", "replace")
        flag, acts_as, bare = first.split(",", 2) if first.count(",") > 1 else ("", "", "")
        fields = _fields(bare.split(","))
        user = fields.get("n", "").replace("=2C", ",").replace("=3D", "=")
        credential = self._image.scram.get((user, number))
        if flag not in ("n", "y") or not fields.get("r") or credential is None:
            raise failed
        if acts_as not in ("", f"a={fields['n']}"):
            raise PermissionError(_OTHER_IDENTITY)
        salt, stored_key, server_key, iterations = credential
        nonce = fields["r"] + b64encode(self._env.secret(18)).decode()
        challenge = f"r={nonce},s={b64encode(salt).decode()},i={iterations}"
        final = (yield challenge.encode()).decode("utf-8", "replace")
        fields = _fields(final.split(","))
        proof = _decoded(fields.get("p", ""))
        auth_message = f"{bare},{challenge},{final.rpartition(',p=')[0]}".encode()
        signature = hmac.digest(stored_key, auth_message, hash_name)
        client_key = bytes(
            signature_byte ^ proof_byte for signature_byte, proof_byte in zip(signature, proof, strict=False)
        )
        proven = hmac.compare_digest(hashlib.new(hash_name, client_key).digest(), stored_key)
        if fields.get("r") != nonce or len(proof) != len(signature) or not proven:
            raise failed
        return _Success(user, b"v=" + b64encode(hmac.digest(server_key, auth_message, hash_name)))

    def _bearer(self, tokens: TokenValidator) -> ServerExchange:
        first = _BEARER_INITIAL_RESPONSE.fullmatch((yield b"").decode("utf-8", "replace"))
        fields = _fields(first[2].split("\x01")) if first is not None else {}
        token = _TOKEN.fullmatch(fields.get("auth", ""))
        if first is None or token is None:
            raise _failed(BEARER)
        try:
            user, expires_ms = tokens.validate(token[1], self._env.wall_ms())
        except TokenError as error:
            log.warning("a client's token is refused: %.200s", error)
            scope = f', "scope":"{error.scope}"' if error.scope else ""
            why = f'{{"status":"{error.status}"{scope}}}'
            # The client acknowledges this error challenge, and then gets the same error as the final response.
            yield why.encode()
            raise PermissionError(why) from None
        if first[1] not in (None, user):
            raise PermissionError(
                f"Authentication failed: Client requested an authorization id ({first[1]}) "
                f"that is different from the token's principal name ({user})"
            )
        return _Success(user, b"", expires_ms)


def _failed(mechanism: str) -> PermissionError:
    return PermissionError(
        f"Authentication failed during authentication due to invalid credentials with SASL mechanism {mechanism}"
    )


def _other_mechanism(mechanism: str, previous: str) -> ServerExchange:
    yield b""
    raise PermissionError(f"A session that began with SASL mechanism {previous} cannot be renewed with {mechanism}")


def _plain(users: dict[str, str]) -> ServerExchange:
    parts = (yield b"").decode("utf-8", "replace").split("\0")
    if len(parts) == 3:
        acts_as, user, password = parts
        if hmac.compare_digest(users.get(user, "").encode(), password.encode()) and user in users and password:
            if acts_as not in ("", user):
                raise PermissionError(_OTHER_IDENTITY)
            return _Success(user, b"")
    raise PermissionError("Authentication failed: Invalid username or password")


def _fields(parts: Iterable[str]) -> dict[str, str]:
    return {name: value for name, _, value in (part.partition("=") for part in parts)}


def _decoded(text: str) -> bytes:
    try:
        return b64decode(text, validate=True)
    except ValueError:
        return b""
