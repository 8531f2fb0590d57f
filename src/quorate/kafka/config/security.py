"""What the file says of TLS and SASL. A setting may be for one listener: ``listener.name.internal.ssl.client.auth``; else ``ssl.client.auth`` holds for all."""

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
"""Kafka's, of every setting for a mechanism."""
_OAUTH = "org.apache.kafka.common.security.oauthbearer"
_UNSECURED = f"{_OAUTH}.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler"
_SIGNED = f"{_OAUTH}.OAuthBearerValidatorCallbackHandler"


def is_supported(name: str) -> bool:
    """Whether a setting that begins with one of PREFIXES has an effect."""
    match = _LISTENER.fullmatch(name)
    plain = match[2] if match is not None else name
    mechanism, _, rest = plain.partition(".")
    if match is not None and mechanism.upper() in MECHANISMS:
        plain = rest
    return plain in TLS or plain in SASL or plain in ("super.users", "allow.everyone.if.no.acl.found")


class SecurityConfig:
    """``texts``: the file's settings that begin with one of PREFIXES."""

    def __init__(self, texts: Mapping[str, str] | None = None, file: str = "") -> None:
        self._texts = dict(texts or {})
        self._file = file
        self.key_source: Callable[[str, int], KeySource] = _no_key_source
        """Reads the keys for signed tokens from a URL, and again every so many milliseconds. Set by the process."""

    def get(self, listener: str, name: str, default: str = "") -> str:
        return self._texts.get(f"listener.name.{listener.lower()}.{name}") or self._texts.get(name) or default

    def verifies_host_names(self, listener: str) -> bool:
        """False if ``ssl.endpoint.identification.algorithm`` is set and empty, as in Kafka. Raises ConfigError."""
        name = "ssl.endpoint.identification.algorithm"
        algorithm = self._texts.get(f"listener.name.{listener.lower()}.{name}", self._texts.get(name, "https"))
        if algorithm.lower() not in ("https", ""):
            raise ConfigError(f"{name}: invalid value {algorithm!r}, expected https or an empty value", self._file)
        return bool(algorithm)

    def mechanisms(self, listener: str) -> list[str]:
        """Raises ConfigError for one that we do not have."""
        name = "sasl.enabled.mechanisms"
        return [self._mechanism(name, part.strip()) for part in self.get(listener, name, _DEFAULT).split(",")]

    def _mechanism(self, setting: str, mechanism: str) -> str:
        if mechanism not in MECHANISMS:
            raise ConfigError(
                f"{setting}: {mechanism} is not supported, expected some of {', '.join(MECHANISMS)}", self._file
            )
        return mechanism

    def users(self, listener: str) -> dict[str, str]:
        """The passwords for PLAIN, by user: the options ``user_NAME`` of its login module."""
        return {
            name.removeprefix(_USER): value
            for name, value in self._jaas_options(listener, "PLAIN").items()
            if name.startswith(_USER)
        }

    def login_max_bytes(self, listener: str) -> int:
        """Of a request of a client that has not logged in yet. Raises ConfigError."""
        name = "sasl.server.max.receive.size"
        text = self.get(listener, name, "524288")
        if not text.isdecimal():
            raise ConfigError(f"{name}: invalid value {text!r}, expected a number of bytes", self._file)
        return int(text)

    def unsecured(self, listener: str) -> bool:
        """Whether a listener with SASL accepts tokens that anybody can write. Raises ConfigError."""
        handler = self._oauthbearer_setting(listener, "sasl.server.callback.handler.class", _UNSECURED)
        return BEARER in self.mechanisms(listener) and handler == _UNSECURED

    def _oauthbearer_setting(self, listener: str, name: str, default: str = "") -> str:
        return self.get(listener, f"{BEARER.lower()}.{name}") or self.get(listener, name, default)

    def token_validator(self, listener: str) -> TokenValidator:
        """Who judges the tokens of clients that log in with OAUTHBEARER. Raises ConfigError, UsageError."""
        get = partial(self._oauthbearer_setting, listener)

        def wrong(name: str, why: str) -> ConfigError:
            return ConfigError(f"{name}: {why}", self._file)

        if "OAuthBearerLoginModule" not in get("sasl.jaas.config"):
            raise wrong(
                f"listener.name.{listener.lower()}.{BEARER.lower()}.sasl.jaas.config",
                f"is missing, expected {_OAUTH}.OAuthBearerLoginModule required;",
            )
        handler, url = get("sasl.server.callback.handler.class", _UNSECURED), get("sasl.oauthbearer.jwks.endpoint.url")
        if handler not in (_UNSECURED, _SIGNED):
            raise wrong("sasl.server.callback.handler.class", f"{handler} is not supported, expected {_SIGNED}")
        expects = get("sasl.oauthbearer.expected.audience") or get("sasl.oauthbearer.expected.issuer")
        if bool(url) != (handler == _SIGNED) or (expects and not url):
            # Kafka would accept tokens that anybody can write
            raise wrong(
                "sasl.oauthbearer.jwks.endpoint.url",
                f"signed tokens need it together with sasl.server.callback.handler.class={_SIGNED}",
            )
        if handler == _UNSECURED:
            return UnsecuredValidator(self._jaas_options(listener, BEARER))
        for name in ("audience", "issuer"):
            loose = f"sasl.oauthbearer.allow.unverified.{name}"
            if not get(f"sasl.oauthbearer.expected.{name}") and get(loose).lower() != "true":
                raise wrong(f"sasl.oauthbearer.expected.{name}", f"is missing; {loose}=true accepts tokens of any")
        numbers = []
        for name, default in (("clock.skew.seconds", "30"), ("jwks.endpoint.refresh.ms", "3600000")):
            text = get(f"sasl.oauthbearer.{name}", default)
            if not text.isdecimal():
                raise wrong(f"sasl.oauthbearer.{name}", f"invalid value {text!r}, expected a number")
            numbers.append(int(text))
        skew, refresh = numbers
        audience = [part.strip() for part in get("sasl.oauthbearer.expected.audience").split(",") if part.strip()]
        issuer = get("sasl.oauthbearer.expected.issuer")
        expected = ExpectedClaims(audience, issuer, get("sasl.oauthbearer.sub.claim.name", "sub"), skew)
        return JwksValidator(self.key_source(url, refresh), expected)

    def login(self, listener: str, setting: str) -> Login:
        """By which this node logs in at that listener of others, with the mechanism that ``setting`` names. Raises ConfigError."""
        mechanism = self._mechanism(setting, self.get(listener, setting, _DEFAULT))
        if mechanism == BEARER:
            raise ConfigError(
                f"{setting}: {BEARER} is for clients, expected PLAIN or {' or '.join(SCRAM_HASHES)}", self._file
            )
        options = self._jaas_options(listener, mechanism)
        if "username" not in options or "password" not in options:
            name = f"listener.name.{listener.lower()}.{mechanism.lower()}.sasl.jaas.config"
            raise ConfigError(f"{name}: username and password are missing, by which nodes log in at others", self._file)
        return Login(mechanism, options["username"], options["password"])

    def principals(self) -> SslPrincipalMapper:
        """By which names clients with certificates are known. Raises ConfigError."""
        return SslPrincipalMapper(self.get("", "ssl.principal.mapping.rules"))

    def authorizer_settings(self) -> tuple[frozenset[str], bool]:
        """Who may do everything (``User:NAME``), and whether everybody may do what no access list speaks of."""
        users = frozenset(part.strip() for part in self.get("", "super.users").split(";") if part.strip())
        return users, self.get("", "allow.everyone.if.no.acl.found").lower() == "true"

    def _jaas_options(self, listener: str, mechanism: str) -> dict[str, str]:
        """The options of a login module."""
        jaas = self.get(listener, f"{mechanism.lower()}.sasl.jaas.config") or self.get(listener, "sasl.jaas.config")
        return {name: _unquoted(value) for name, value in _OPTION.findall(jaas)}


def _unquoted(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text[1:-1]) if text[0] in "\"'" else text


def _no_key_source(url: str, refresh_ms: int) -> KeySource:
    raise UsageError(f"{url} cannot be read from here")
