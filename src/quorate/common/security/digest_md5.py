"""The SASL mechanism DIGEST-MD5 (RFC 2831), client and server, as ZooKeeper uses it: for authentication only.

The server sends a challenge with a fresh nonce. The client responds with a digest of its password and both nonces, and
the server then proves that it knows the password too. MD5 is weak and passwords are stored in plain text, so use this
together with TLS.

Every failure raises PermissionError. Its message is for the local log and is not sent to the peer.
"""

import hmac
import re
from base64 import b64encode
from collections.abc import Callable, Mapping
from hashlib import md5
from typing import Final, NamedTuple

MAX_TOKEN: Final = 4096
"""The maximum size of a challenge or response in bytes (RFC 2831, 2.1.1 and 2.1.2: below 2048 and 4096)."""
_NONCE_BYTES: Final = 32
_FIRST_NONCE_COUNT: Final = "00000001"
"""The nonce count. Each nonce is used only once."""
_DIRECTIVE = re.compile(r'[\s,]*+([a-zA-Z-]++)\s*+=\s*+(?:"((?>(?:[^"\\]|\\.)*))"|([^\s",]*+))\s*+(?=,|\Z)', re.DOTALL)
"""One directive. The pattern does not backtrack, so matching takes linear time."""
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_QUOTED = re.compile(r'(["\\])')


class Service(NamedTuple):
    """The target of an authentication: the protocol and the server's name, which is also the realm."""

    protocol: str
    name: str

    @property
    def uri(self) -> str:
        return f"{self.protocol}/{self.name}"


class DigestServer:
    """The server side of one authentication. ``user`` is None until the client is authenticated."""

    def __init__(self, service: Service, users: Mapping[str, str], secret: Callable[[int], bytes]) -> None:
        """Start an authentication.

        Args:
            service: The service that the client must name.
            users: The passwords by user name.
            secret: Returns secure random bytes for the nonce, like ``Environment.secret``.
        """
        self._service = service
        self._users = users
        self._nonce = b64encode(secret(_NONCE_BYTES)).decode()
        self._step = 0
        self.user: str | None = None

    def evaluate(self, token: bytes) -> bytes:
        """Return the reply to the client's next token: first the challenge, then the server's proof.

        Raises:
            PermissionError: Authentication failed.
        """
        self._step += 1
        if self._step == 1:
            return f'realm="{self._service.name}",nonce="{self._nonce}",charset=utf-8,algorithm=md5-sess'.encode()
        if self._step > 2:
            raise PermissionError("received a token after the end of the authentication")
        return self._check(token)

    def _check(self, token: bytes) -> bytes:
        directives = _directives(token)
        user = directives.get("username", "")
        _expect(directives, "nonce", self._nonce)
        _expect(directives, "nc", _FIRST_NONCE_COUNT)
        _expect(directives, "realm", self._service.name)
        _expect(directives, "qop", "auth", "auth")
        uri = directives.get("digest-uri", "")
        if uri.lower() != self._service.uri.lower():
            raise PermissionError(f"the login is for {uri!r}, expected {self._service.uri!r}")
        if not directives.get("cnonce"):
            raise PermissionError("the client's nonce is missing")
        if directives.get("authzid", user) != user:
            raise PermissionError(f"user {user!r} asks to act as {directives['authzid']!r}")
        # Compute the digest for an unknown user too, so that the check takes as long as for a known one.
        secret = _secret(directives, self._users.get(user, ""))
        proven = hmac.compare_digest(
            _digest(secret, directives, "AUTHENTICATE").encode(), directives.get("response", "").encode()
        )
        if user not in self._users:
            raise PermissionError(f"user {user!r} is unknown")
        if not proven:
            raise PermissionError(f"wrong password for user {user!r}")
        self.user = user
        return f"rspauth={_digest(secret, directives, '')}".encode()


class DigestClient:
    """The client side of one authentication.

    Args:
        service: The service to log in to.
        user: The user's name.
        password: The user's password.
        secret: Returns secure random bytes for the nonce, like ``Environment.secret``.
    """

    def __init__(self, service: Service, user: str, password: str, secret: Callable[[int], bytes]) -> None:
        self._service = service
        self._user = user
        self._password = password
        self._cnonce = b64encode(secret(_NONCE_BYTES)).decode()
        self._expected = b""
        self.done = False
        """True once the server has proved that it knows the password."""

    def evaluate(self, token: bytes) -> bytes:
        """Return the response to the server's challenge, or ``b""`` for its final token. Raises PermissionError."""
        if self._expected:
            if not hmac.compare_digest(token, self._expected):
                raise PermissionError("the server does not know the user's password")
            self.done = True
            return b""
        challenge = _directives(token, "realm")
        _expect(challenge, "algorithm", "md5-sess")
        if not challenge.get("nonce"):
            raise PermissionError("the server's nonce is missing")
        if "auth" not in [qop.strip() for qop in challenge.get("qop", "auth").split(",")]:
            raise PermissionError(f"the server offers {challenge['qop']!r}, expected auth")
        directives = {
            "charset": "utf-8",
            "username": self._user,
            "realm": challenge.get("realm", self._service.name),
            "nonce": challenge["nonce"],
            "nc": _FIRST_NONCE_COUNT,
            "cnonce": self._cnonce,
            "digest-uri": self._service.uri,
            "qop": "auth",
        }
        secret = _secret(directives, self._password)
        self._expected = f"rspauth={_digest(secret, directives, '')}".encode()
        directives["response"] = _digest(secret, directives, "AUTHENTICATE")
        plain = ("charset", "nc", "qop", "response")
        return ",".join(
            [f"{key}={value}" if key in plain else f'{key}="{_quoted(value)}"' for key, value in directives.items()]
        ).encode()


def _quoted(text: str) -> str:
    return _QUOTED.sub(r"\\\1", text)


def _directives(token: bytes, repeated: str = "") -> dict[str, str]:
    """Parse ``name=value`` pairs. Only the directive ``repeated`` may occur more than once; its first value counts."""
    if len(token) > MAX_TOKEN:
        raise PermissionError(f"token of {len(token)} bytes, expected at most {MAX_TOKEN}")
    text = token.decode("latin-1")
    found: dict[str, str] = {}
    at = 0
    while text[at:].strip(" \t\r\n,"):
        match = _DIRECTIVE.match(text, at)
        if match is None:
            raise PermissionError(f"the token is malformed at byte {at}")
        name, quoted, plain = match.groups()
        if name in found and name != repeated:
            raise PermissionError(f"the token has {name} twice")
        found.setdefault(name, plain if quoted is None else _ESCAPED.sub(r"\1", quoted))
        at = match.end()
    if found.get("charset") == "utf-8":
        try:
            return {name: value.encode("latin-1").decode() for name, value in found.items()}
        except UnicodeDecodeError:
            raise PermissionError("the token is not UTF-8") from None
    return found


def _expect(directives: Mapping[str, str], name: str, expected: str, default: str = "") -> None:
    value = directives.get(name, default)
    if value != expected:
        raise PermissionError(f"{name} is {value!r}, expected {expected!r}")


def _bytes(text: str) -> bytes:
    """Encode as ISO 8859-1 if possible, whatever the token's own encoding (RFC 2831, 2.1.2.1)."""
    try:
        return text.encode("latin-1")
    except UnicodeEncodeError:
        return text.encode()


def _secret(directives: Mapping[str, str], password: str) -> str:
    """Return H(A1) in hexadecimal."""
    user = md5(
        b":".join([_bytes(directives.get("username", "")), _bytes(directives.get("realm", "")), _bytes(password)])
    ).digest()
    nonces = f":{directives['nonce']}:{directives['cnonce']}"
    if "authzid" in directives:
        nonces += f":{directives['authzid']}"
    return md5(user + nonces.encode()).hexdigest()


def _digest(secret: str, directives: Mapping[str, str], method: str) -> str:
    """Return the client's proof, or the server's if ``method`` is empty."""
    what = md5(f"{method}:{directives['digest-uri']}".encode()).hexdigest()
    return md5(
        f"{secret}:{directives['nonce']}:{directives['nc']}:{directives['cnonce']}:auth:{what}".encode()
    ).hexdigest()
