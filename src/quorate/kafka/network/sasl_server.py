"""The server side of SaslHandshake (versions 0 and 1) and SaslAuthenticate (versions 0 to 2).

The mechanisms are PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628). On a SASL listener, a client may send
only these requests and ApiVersions until it has authenticated. SCRAM credentials are in the metadata, and PLAIN
passwords are in the configuration file.
"""

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from collections.abc import Generator, Iterable
from logging import getLogger
from typing import Final

from quorate.common.environment import Environment
from quorate.errors import RemoteProtocolError
from quorate.kafka.config.security import BEARER
from quorate.kafka.config.server import Listener, ServerConfig
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.network.request import Handler, Request, RequestChannel
from quorate.kafka.protocol import Api, ErrorCode
from quorate.kafka.security.oauthbearer import TokenError, TokenValidator

log = getLogger(__name__)

_ALLOWED_UNAUTHENTICATED: Final = frozenset((Api.API_VERSIONS, Api.SASL_HANDSHAKE, Api.SASL_AUTHENTICATE))
_SCRAM: Final = {"SCRAM-SHA-256": (1, "sha256"), "SCRAM-SHA-512": (2, "sha512")}
_BEARER_INITIAL_RESPONSE: Final = re.compile(r"n,(?:a=([^,\x01]+))?,\x01((?:[A-Za-z]+=[!-~ \t\r\n]+\x01)*)\x01")
"""The client's initial OAUTHBEARER response: the authorization id, and key-value pairs."""
_TOKEN: Final = re.compile(r"bearer +([-_.A-Za-z0-9]+)", re.IGNORECASE | re.ASCII)

ServerExchange = Generator[bytes, bytes, tuple[str, bytes]]
"""A generator that receives the client's SASL messages and yields the server's challenges.

It returns the user name and the server's final message, or raises PermissionError.
"""


class SaslServerAuthenticator:
    """The SASL state of all connections (Kafka's ``SaslServerAuthenticator``)."""

    def __init__(
        self, env: Environment, config: ServerConfig, listeners: Iterable[Listener], image: MetadataImage
    ) -> None:
        """Read the settings of each SASL listener. Raises ConfigError."""
        self._env = env
        self._image = image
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
            name: config.security.token_validator(name)
            for name, (mechanisms, _) in self._listeners.items()
            if BEARER in mechanisms
        }
        self._exchanges: dict[RequestChannel, ServerExchange] = {}
        self._authenticated: dict[RequestChannel, None] = {}

    def handlers(self) -> dict[Api, Handler]:
        return {Api.SASL_HANDSHAKE: self._handshake, Api.SASL_AUTHENTICATE: self._authenticate}

    def check(self, request: Request) -> None:
        """Raise RemoteProtocolError if the client must authenticate before it sends this request."""
        if (
            request.listener in self._listeners
            and request.header.api not in _ALLOWED_UNAUTHENTICATED
            and request.connection not in self._authenticated
        ):
            raise RemoteProtocolError(f"{request.header.api.name} before authentication")

    def is_authenticated(self, connection: RequestChannel) -> bool:
        """Return whether the client has completed SASL authentication."""
        return connection in self._authenticated

    def _handshake(self, request: Request) -> None:
        mechanisms, users = self._listeners.get(request.listener, ([], {}))
        requested = request.message["mechanism"]
        connection = request.connection
        if not mechanisms or connection in self._authenticated:
            request.respond({"error_code": ErrorCode.ILLEGAL_SASL_STATE, "mechanisms": mechanisms})
            return
        if requested not in mechanisms:
            request.respond({"error_code": ErrorCode.UNSUPPORTED_SASL_MECHANISM, "mechanisms": mechanisms})
            return
        if requested == BEARER:
            exchange = self._bearer(self._validators[request.listener])
        else:
            exchange = _plain(users) if requested == "PLAIN" else self._scram(requested)
        next(exchange)
        if connection not in self._exchanges:
            connection.close_callbacks[lambda: self._forget(connection)] = None
        self._exchanges[connection] = exchange
        request.respond({"error_code": ErrorCode.NONE, "mechanisms": mechanisms})

    def _forget(self, connection: RequestChannel) -> None:
        self._exchanges.pop(connection, None)
        self._authenticated.pop(connection, None)

    def _authenticate(self, request: Request) -> None:
        connection = request.connection
        exchange = self._exchanges.get(connection)
        if exchange is None or connection in self._authenticated:
            request.respond(
                {
                    "error_code": ErrorCode.ILLEGAL_SASL_STATE,
                    "error_message": "SaslAuthenticate request received after successful authentication"
                    if connection in self._authenticated
                    else "SaslAuthenticate request received before a SaslHandshake",
                }
            )
            return
        try:
            response = exchange.send(bytes(request.message["auth_bytes"]))
        except StopIteration as end:
            user, response = end.value
            del self._exchanges[connection]
            connection.set_authenticated(f"User:{user}")
            self._authenticated[connection] = None
        except PermissionError as error:
            request.respond({"error_code": ErrorCode.SASL_AUTHENTICATION_FAILED, "error_message": str(error)})
            connection.close()
            return
        request.respond({"error_code": ErrorCode.NONE, "error_message": None, "auth_bytes": response})

    def _scram(self, mechanism: str) -> ServerExchange:
        number, hash_name = _SCRAM[mechanism]
        failed = _failed(mechanism)
        first = (yield b"").decode("utf-8", "replace")
        # The authorization id after the channel binding flag is ignored: a client always acts as itself.
        flag, _, bare = first.split(",", 2) if first.count(",") > 1 else ("", "", "")
        fields = _fields(bare.split(","))
        user = fields.get("n", "").replace("=2C", ",").replace("=3D", "=")
        credential = self._image.scram.get((user, number))
        if flag not in ("n", "y") or not fields.get("r") or credential is None:
            raise failed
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
        return user, b"v=" + b64encode(hmac.digest(server_key, auth_message, hash_name))

    def _bearer(self, tokens: TokenValidator) -> ServerExchange:
        first = _BEARER_INITIAL_RESPONSE.fullmatch((yield b"").decode("utf-8", "replace"))
        fields = _fields(first[2].split("\x01")) if first is not None else {}
        token = _TOKEN.fullmatch(fields.get("auth", ""))
        if first is None or token is None:
            raise _failed(BEARER)
        try:
            user = tokens.validate(token[1], self._env.wall_ms())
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
        return user, b""


def _failed(mechanism: str) -> PermissionError:
    return PermissionError(
        f"Authentication failed during authentication due to invalid credentials with SASL mechanism {mechanism}"
    )


def _plain(users: dict[str, str]) -> ServerExchange:
    parts = (yield b"").decode("utf-8", "replace").split("\0")
    if len(parts) == 3:
        _, user, password = parts
        if hmac.compare_digest(users.get(user, "").encode(), password.encode()) and user in users:
            return user, b""
    raise PermissionError("Authentication failed: Invalid username or password")


def _fields(parts: Iterable[str]) -> dict[str, str]:
    return {name: value for name, _, value in (part.partition("=") for part in parts)}


def _decoded(text: str) -> bytes:
    try:
        return b64decode(text, validate=True)
    except ValueError:
        return b""
