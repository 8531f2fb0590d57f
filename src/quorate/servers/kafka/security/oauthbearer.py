"""Validation of JSON Web Tokens for the SASL mechanism OAUTHBEARER (RFC 7628).

There are two validators, as in Apache Kafka. *Unsecured* tokens have no signature, so any client can forge one; they
are for tests. *Signed* tokens are verified with the keys that the issuer publishes as a JSON Web Key Set (JWKS).
"""

import json
from base64 import urlsafe_b64decode
from collections.abc import Collection, Mapping
from logging import getLogger
from typing import Any, Final, NamedTuple, Protocol

from quorate.common.extras import importing
from quorate.errors import UsageError

log = getLogger(__name__)

ALGORITHMS: Final = {
    "RSA": ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"],
    "EC": ["ES256", "ES384", "ES512"],
    "OKP": ["EdDSA"],
}
"""The accepted signature algorithms by key type. None of them uses a shared secret."""
_INVALID: Final = "invalid_token"
_EXPIRY_MAX: Final = 1 << 33
"""The cap on expiry times, in seconds (the year 2242), because clients count the lifetime in 64-bit nanoseconds."""


class TokenError(Exception):
    """The token is rejected. ``status`` and ``scope`` are sent to the client, and the message is for the log."""

    def __init__(self, why: str, status: str = _INVALID, scope: str = "") -> None:
        super().__init__(why)
        self.status = status
        self.scope = scope


class Identity(NamedTuple):
    """The user of a valid token, and the wall clock time at which the token expires."""

    user: str
    expires_ms: int


class TokenValidator(Protocol):
    """A validator of tokens."""

    def validate(self, token: str, wall_ms: int) -> Identity:
        """Validate the token. Raises TokenError."""


class KeySource(Protocol):
    """The source of the issuer's JSON Web Key Set."""

    data: bytes
    """The key set as it was last read."""

    def again(self) -> None:
        """Reload the key set soon, because a token names an unknown key."""


class UnsecuredValidator:
    """The validator of unsigned tokens (Kafka's ``OAuthBearerUnsecuredValidatorCallbackHandler``)."""

    def __init__(self, options: Mapping[str, str]) -> None:
        """Read the login module's ``unsecuredValidator…`` options. Raises UsageError."""
        prefix = "unsecuredValidator"
        self._user = options.get(f"{prefix}PrincipalClaimName", "").strip() or "sub"
        self._scope = options.get(f"{prefix}ScopeClaimName", "").strip() or "scope"
        self._required = options.get(f"{prefix}RequiredScope", "").split()
        skew = options.get(f"{prefix}AllowableClockSkewMs", "").strip() or "0"
        if not skew.isdecimal():
            raise UsageError(f"{prefix}AllowableClockSkewMs: invalid value {skew!r}, expected milliseconds")
        self._skew = int(skew) / 1000

    def validate(self, token: str, wall_ms: int) -> Identity:
        parts = token.split(".")
        if len(parts) != 3 or parts[2]:
            raise TokenError("not an unsecured token, which has a header, claims, and no signature")
        header, claims = _decoded(parts[0]), _decoded(parts[1])
        if header.get("alg") != "none":
            raise TokenError(f"the token's algorithm is {header.get('alg')!r}, expected 'none'")
        user = _name(claims, self._user)
        now = wall_ms / 1000
        expires = _time(claims, "exp", now - self._skew, self._skew)
        if "iat" in claims:
            issued = _number(claims, "iat")
            if issued > now + self._skew or issued >= expires:
                raise TokenError("the token was issued in the future, or after its expiry")
        granted = claims.get(self._scope)
        scopes = granted if isinstance(granted, list) else [granted]
        if not set(self._required) <= {scope.strip() for scope in scopes if isinstance(scope, str)}:
            required = f"[{', '.join(self._required)}]"
            raise TokenError(f"the token's scope lacks some of {required}", "insufficient_scope", required)
        return _identity(user, expires)


class ExpectedClaims(NamedTuple):
    """The requirements for a signed token's claims. An empty ``audience`` or ``issuer`` accepts any value."""

    audience: Collection[str]
    issuer: str
    user_claim: str
    skew: int
    """The allowed clock skew, in seconds."""


class JwksValidator:
    """The validator of signed tokens (Kafka's ``OAuthBearerValidatorCallbackHandler``)."""

    def __init__(self, source: KeySource, expected: ExpectedClaims) -> None:
        """Import PyJWT. Raises UsageError if it is not installed."""
        with importing("oauth", "the validation of signed tokens"):
            # PyJWT can be imported without the ``cryptography`` package, but then rejects every key.
            import cryptography  # noqa: F401
            import jwt
        self._jwt = jwt
        self._source = source
        self._expected = expected
        self._data = b""
        self._keys: list[Any] = []

    def validate(self, token: str, wall_ms: int) -> Identity:
        expected = self._expected
        try:
            claims = self._verified(token)
        except self._jwt.PyJWTError as error:
            raise TokenError(str(error)) from None
        now = wall_ms / 1000
        expires = _time(claims, "exp", now - expected.skew, expected.skew)
        issued = _number(claims, "iat")
        begins = _number(claims, "nbf") if "nbf" in claims else 0
        if begins > now + expected.skew:
            raise TokenError("the token is not valid yet")
        if max(issued, begins) > expires:
            raise TokenError("the token expires before it was issued or becomes valid")
        return _identity(_name(claims, expected.user_claim), expires)

    def _verified(self, token: str) -> dict[str, Any]:
        """Verify the signature, audience and issuer, and return the claims. Raises TokenError or PyJWTError."""
        jwt, expected = self._jwt, self._expected
        options = {
            "verify_aud": bool(expected.audience),
            "enforce_minimum_key_length": True,
            # The caller checks the times, against the environment's clock.
            **dict.fromkeys(("verify_exp", "verify_iat", "verify_nbf"), False),
        }
        name = jwt.get_unverified_header(token).get("kid")
        keys = [key for key in self._published() if name is None or key.key_id == name]
        if not keys:
            self._source.again()
            raise TokenError(f"the issuer has published no key {name!r}")
        for key in keys:
            try:
                found: dict[str, Any] = jwt.decode(
                    token,
                    key.key,
                    ALGORITHMS[key.key_type],
                    options,
                    audience=list(expected.audience) or None,
                    issuer=expected.issuer or None,
                )
            except jwt.InvalidSignatureError, jwt.InvalidAlgorithmError, jwt.InvalidKeyError:
                continue
            return found
        raise TokenError("the token is not signed by any of the issuer's keys")

    def _published(self) -> list[Any]:
        if self._source.data is not self._data:
            self._data = self._source.data
            try:
                found = self._jwt.PyJWKSet(json.loads(self._data)["keys"]).keys
            except self._jwt.PyJWKSetError as error:
                log.error("the issuer publishes no usable key, so all tokens are refused: %s", error)
                self._keys = []
            except (self._jwt.PyJWTError, ValueError, TypeError, AttributeError, KeyError) as error:
                log.error("the issuer's keys cannot be read, so the previous ones stay in use: %s", error)
            else:
                self._keys = [
                    key for key in found if key.key_type in ALGORITHMS and key.public_key_use in (None, "sig")
                ]
        return self._keys


def _identity(user: str, expires: float) -> Identity:
    return Identity(user, int(min(expires, _EXPIRY_MAX) * 1000))


def _decoded(part: str) -> dict[str, Any]:
    try:
        found = json.loads(urlsafe_b64decode(part + "=" * (-len(part) % 4)))
    except ValueError, RecursionError:
        found = None
    if not isinstance(found, dict):
        raise TokenError("the token does not consist of base64-encoded JSON objects")
    return found


def _number(claims: Mapping[str, Any], name: str) -> float:
    found = claims.get(name)
    if not isinstance(found, int | float) or isinstance(found, bool):
        raise TokenError(f"the claim {name} is not a number")
    return found


def _time(claims: Mapping[str, Any], name: str, now: float, skew: float) -> float:
    found = _number(claims, name)
    if not now < found:
        raise TokenError(f"the token has expired (clocks may differ by {skew:g} s)")
    return found


def _name(claims: Mapping[str, Any], name: str) -> str:
    found = claims.get(name)
    if not isinstance(found, str) or not found.strip():
        raise TokenError(f"the claim {name} is missing or empty, expected a user name")
    return found.strip()
