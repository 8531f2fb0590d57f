"""The TLS, SASL and authorizer settings of ``server.properties``.

A per-listener setting such as ``listener.name.internal.ssl.client.auth`` overrides the general ``ssl.client.auth``.
"""

import re
from collections.abc import Callable, Mapping
from functools import partial

from quorate.errors import ConfigError, UsageError
from quorate.kafka.security.login import SCRAM_HASHES, Login
from quorate.kafka.security.oauthbearer import (
    ExpectedClaims,
    JwksValidator,
    KeySource,
    TokenValidator,
    UnsecuredValidator,
)
from quorate.kafka.security.principals import SslPrincipalMapper

PREFIXES = ("ssl.", "sasl.", "listener.name.", "super.users", "allow.everyone.if.no.acl.found")
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"

TLS = frozenset(
    (
        "ssl.cipher.suites",
        "ssl.client.auth",
        "ssl.enabled.protocols",
        "ssl.endpoint.identification.algorithm",
        "ssl.key.password",
        "ssl.keystore.location",
        "ssl.keystore.password",
        "ssl.keystore.type",
        "ssl.principal.mapping.rules",
        "ssl.truststore.location",
        "ssl.truststore.password",
        "ssl.truststore.type",
    )
)
SASL = frozenset(
    (
        "connections.max.reauth.ms",
        "sasl.enabled.mechanisms",
        "sasl.jaas.config",
        "sasl.mechanism.controller.protocol",
        "sasl.mechanism.inter.broker.protocol",
        "sasl.oauthbearer.allow.unverified.audience",
        "sasl.oauthbearer.allow.unverified.issuer",
        "sasl.oauthbearer.clock.skew.seconds",
        "sasl.oauthbearer.expected.audience",
        "sasl.oauthbearer.expected.issuer",
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        "sasl.oauthbearer.jwks.endpoint.url",
        "sasl.oauthbearer.sub.claim.name",
        "sasl.server.callback.handler.class",
        "sasl.server.max.receive.size",
    )
)
BEARER = "OAUTHBEARER"
MECHANISMS = ("PLAIN", *SCRAM_HASHES, BEARER)

_LISTENER = re.compile(r"listener\.name\.([^.]+)\.(.+)")
_OPTION = re.compile(r"""([\w.-]+)\s*=\s*("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[^\s;]+)""")
_USER = "user_"
_DEFAULT = "GSSAPI"
"""Kafka's default for every setting that names a SASL mechanism."""
_OAUTH = "org.apache.kafka.common.security.oauthbearer"
_UNSECURED = f"{_OAUTH}.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler"
_SIGNED = f"{_OAUTH}.OAuthBearerValidatorCallbackHandler"


def is_supported(name: str) -> bool:
    """Return whether a setting that starts with one of ``PREFIXES`` has an effect."""
    match = _LISTENER.fullmatch(name)
    plain = match[2] if match is not None else name
    mechanism, _, rest = plain.partition(".")
    if match is not None and mechanism.upper() in MECHANISMS:
        plain = rest
    return plain in TLS or plain in SASL or plain in ("super.users", "allow.everyone.if.no.acl.found")


class SecurityConfig:
    """The security settings of a node. ``texts`` has the file's settings that start with one of ``PREFIXES``."""

    def __init__(self, texts: Mapping[str, str] | None = None, file: str = "") -> None:
        self._texts = dict(texts or {})
        self._file = file
        self.key_source: Callable[[str, int], KeySource] = _no_key_source
        """A factory for the JWKS source, from a URL and a refresh interval in milliseconds. The process sets it."""

    def get(self, listener: str, name: str, default: str = "") -> str:
        """Return a listener's value of a setting, or else the general value, or else ``default``."""
        return self._texts.get(f"listener.name.{listener.lower()}.{name}") or self._texts.get(name) or default

    def verifies_host_names(self, listener: str) -> bool:
        """Return False if ``ssl.endpoint.identification.algorithm`` is empty, as in Kafka. Raises ConfigError."""
        name = "ssl.endpoint.identification.algorithm"
        algorithm = self._texts.get(f"listener.name.{listener.lower()}.{name}", self._texts.get(name, "https"))
        if algorithm.lower() not in ("https", ""):
            raise ConfigError(f"{name}: invalid value {algorithm!r}, expected https or an empty value", self._file)
        return bool(algorithm)

    def mechanisms(self, listener: str) -> list[str]:
        """Return the listener's enabled SASL mechanisms. Raises ConfigError if one is not supported."""
        name = "sasl.enabled.mechanisms"
        return [self._mechanism(name, part.strip()) for part in self.get(listener, name, _DEFAULT).split(",")]

    def _mechanism(self, setting: str, mechanism: str) -> str:
        if mechanism not in MECHANISMS:
            raise ConfigError(
                f"{setting}: {mechanism} is not supported, expected some of {', '.join(MECHANISMS)}", self._file
            )
        return mechanism

    def users(self, listener: str) -> dict[str, str]:
        """Return the PLAIN passwords by user, from the ``user_NAME`` options of the login module."""
        return {
            name.removeprefix(_USER): value
            for name, value in self._jaas_options(listener, "PLAIN").items()
            if name.startswith(_USER)
        }

    def login_max_bytes(self, listener: str) -> int:
        """Return the request size limit before authentication. Raises ConfigError."""
        name = "sasl.server.max.receive.size"
        text = self.get(listener, name, "524288")
        if not text.isdecimal():
            raise ConfigError(f"{name}: invalid value {text!r}, expected a number of bytes", self._file)
        return int(text)

    def max_reauth_ms(self, listener: str, mechanism: str, default: int) -> int:
        """Return the longest session of a mechanism in milliseconds, or 0 for no limit. Raises ConfigError."""
        name = "connections.max.reauth.ms"
        text = self.get(listener, f"{mechanism.lower()}.{name}") or self.get(listener, name, str(default))
        if not text.removeprefix("-").isdecimal():
            raise ConfigError(f"{name}: invalid value {text!r}, expected milliseconds", self._file)
        return int(text)

    def unsecured(self, listener: str) -> bool:
        """Return whether a SASL listener accepts unsigned tokens, which any client can forge. Raises ConfigError."""
        handler = self._oauthbearer_setting(listener, "sasl.server.callback.handler.class", _UNSECURED)
        return BEARER in self.mechanisms(listener) and handler == _UNSECURED

    def _oauthbearer_setting(self, listener: str, name: str, default: str = "") -> str:
        return self.get(listener, f"{BEARER.lower()}.{name}") or self.get(listener, name, default)

    def token_validator(self, listener: str) -> TokenValidator:
        """Return the listener's validator for OAUTHBEARER tokens. Raises ConfigError or UsageError."""
        get = partial(self._oauthbearer_setting, listener)

        def invalid(name: str, why: str) -> ConfigError:
            return ConfigError(f"{name}: {why}", self._file)

        if "OAuthBearerLoginModule" not in get("sasl.jaas.config"):
            raise invalid(
                f"listener.name.{listener.lower()}.{BEARER.lower()}.sasl.jaas.config",
                f"is missing, expected {_OAUTH}.OAuthBearerLoginModule required;",
            )
        handler, url = get("sasl.server.callback.handler.class", _UNSECURED), get("sasl.oauthbearer.jwks.endpoint.url")
        if handler not in (_UNSECURED, _SIGNED):
            raise invalid("sasl.server.callback.handler.class", f"{handler} is not supported, expected {_SIGNED}")
        expects = get("sasl.oauthbearer.expected.audience") or get("sasl.oauthbearer.expected.issuer")
        if bool(url) != (handler == _SIGNED) or (expects and not url):
            # Kafka would accept unsigned tokens with this configuration.
            raise invalid(
                "sasl.oauthbearer.jwks.endpoint.url",
                f"signed tokens need it together with sasl.server.callback.handler.class={_SIGNED}",
            )
        if handler == _UNSECURED:
            return UnsecuredValidator(self._jaas_options(listener, BEARER))
        for name in ("audience", "issuer"):
            allow_setting = f"sasl.oauthbearer.allow.unverified.{name}"
            if not get(f"sasl.oauthbearer.expected.{name}") and get(allow_setting).lower() != "true":
                raise invalid(
                    f"sasl.oauthbearer.expected.{name}", f"is missing; {allow_setting}=true accepts any {name}"
                )
        numbers = []
        for name, default in (("clock.skew.seconds", "30"), ("jwks.endpoint.refresh.ms", "3600000")):
            text = get(f"sasl.oauthbearer.{name}", default)
            if not text.isdecimal():
                raise invalid(f"sasl.oauthbearer.{name}", f"invalid value {text!r}, expected a number")
            numbers.append(int(text))
        skew, refresh = numbers
        audience = [part.strip() for part in get("sasl.oauthbearer.expected.audience").split(",") if part.strip()]
        issuer = get("sasl.oauthbearer.expected.issuer")
        expected = ExpectedClaims(audience, issuer, get("sasl.oauthbearer.sub.claim.name", "sub"), skew)
        return JwksValidator(self.key_source(url, refresh), expected)

    def login(self, listener: str, setting: str) -> Login:
        """Return this node's credentials for that listener of other nodes.

        ``setting`` is the name of the setting that selects the mechanism. Raises ConfigError.
        """
        mechanism = self._mechanism(setting, self.get(listener, setting, _DEFAULT))
        if mechanism == BEARER:
            raise ConfigError(
                f"{setting}: {BEARER} is for clients, expected PLAIN or {' or '.join(SCRAM_HASHES)}", self._file
            )
        options = self._jaas_options(listener, mechanism)
        if "username" not in options or "password" not in options:
            name = f"listener.name.{listener.lower()}.{mechanism.lower()}.sasl.jaas.config"
            raise ConfigError(
                f"{name}: username and password are missing; nodes need them to authenticate to each other", self._file
            )
        return Login(mechanism, options["username"], options["password"])

    def principals(self) -> SslPrincipalMapper:
        """Return the mapper from client certificates to principals. Raises ConfigError."""
        return SslPrincipalMapper(self.get("", "ssl.principal.mapping.rules"))

    def authorizer_settings(self) -> tuple[frozenset[str], bool]:
        """Return the super users (``User:NAME``), and whether a resource without ACLs is open to all users."""
        users = frozenset(part.strip() for part in self.get("", "super.users").split(";") if part.strip())
        return users, self.get("", "allow.everyone.if.no.acl.found").lower() == "true"

    def _jaas_options(self, listener: str, mechanism: str) -> dict[str, str]:
        """Return the options of the JAAS login module for a mechanism."""
        jaas = self.get(listener, f"{mechanism.lower()}.sasl.jaas.config") or self.get(listener, "sasl.jaas.config")
        return {name: _unquoted(value) for name, value in _OPTION.findall(jaas)}


def _unquoted(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text[1:-1]) if text[0] in "\"'" else text


def _no_key_source(url: str, refresh_ms: int) -> KeySource:
    raise UsageError(f"{url} cannot be read: this process has no JWKS source")
