"""The TLS, SASL and authorizer settings of ``server.properties``.

A per-listener setting such as ``listener.name.internal.ssl.client.auth`` overrides the general ``ssl.client.auth``.
"""

import re
from collections.abc import Callable, Mapping
from functools import partial

from quorate.common.security import jaas
from quorate.errors import ConfigError, UsageError
from quorate.servers.kafka.client.login import SCRAM_HASHES, Login
from quorate.servers.kafka.security.oauthbearer import (
    ExpectedClaims,
    JwksValidator,
    KeySource,
    TokenValidator,
    UnsecuredValidator,
)
from quorate.servers.kafka.security.principals import SslPrincipalMapper

PREFIXES = ("ssl.", "sasl.", "listener.name.", "super.users", "allow.everyone.if.no.acl.found")
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"

TLS = frozenset(
    (
        "ssl.cipher.suites",
        "ssl.client.auth",
        "ssl.enabled.protocols",
        "ssl.endpoint.identification.algorithm",
        "ssl.key.password",
        "ssl.keystore.certificate.chain",
        "ssl.keystore.key",
        "ssl.keystore.location",
        "ssl.keystore.password",
        "ssl.keystore.type",
        "ssl.principal.mapping.rules",
        "ssl.truststore.certificates",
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
JAAS = "sasl.jaas.config"
CALLBACK_HANDLER = "sasl.server.callback.handler.class"
AUTHORIZER_SETTINGS = ("super.users", "allow.everyone.if.no.acl.found")
_OWN_MECHANISMS = ("sasl.mechanism.controller.protocol", "sasl.mechanism.inter.broker.protocol")
_LISTENER_WIDE = ("sasl.enabled.mechanisms", "sasl.server.max.receive.size")
_SECTION = "KafkaServer"
_PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
_SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
_DEFAULT = "GSSAPI"
"""Kafka's default for every setting that names a SASL mechanism."""
_OAUTH = "org.apache.kafka.common.security.oauthbearer"
_UNSECURED = f"{_OAUTH}.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler"
_SIGNED = f"{_OAUTH}.OAuthBearerValidatorCallbackHandler"
_BEARER_MODULE = f"{_OAUTH}.OAuthBearerLoginModule"


def split_key(key: str) -> tuple[str, str, str]:
    """Split ``[listener.name.LISTENER.[MECHANISM.]]NAME`` into its three parts. Missing parts are empty."""
    match = _LISTENER.fullmatch(key)
    if match is None:
        return "", "", key
    mechanism, _, name = match[2].partition(".")
    return (match[1], mechanism, name) if mechanism in map(str.lower, MECHANISMS) else (match[1], "", match[2])


def is_supported(key: str) -> bool:
    """Return whether a setting that starts with one of ``PREFIXES`` has an effect."""
    listener, mechanism, name = split_key(key)
    if name in AUTHORIZER_SETTINGS or name in _OWN_MECHANISMS:
        return not listener
    if name == CALLBACK_HANDLER:
        return mechanism in ("", BEARER.lower())
    if name in TLS or name in _LISTENER_WIDE:
        return not mechanism
    return name in SASL


class SecurityConfig:
    """The security settings of a node. ``texts`` has the file's settings that start with one of ``PREFIXES``."""

    def __init__(self, texts: Mapping[str, str] | None = None, file: str = "") -> None:
        self._texts = {key: text.strip() for key, text in (texts or {}).items()}
        self._file = file
        self.system_properties: Mapping[str, str] = {}
        """The Java properties of ``KAFKA_OPTS``."""
        self.jaas_sections: Mapping[str, list[jaas.LoginModule]] = {}
        """The sections of the JAAS file that ``KAFKA_OPTS`` names."""
        self.key_source: Callable[[str, int], KeySource] = _no_key_source
        """A factory for the JWKS source, from a URL and a refresh interval in milliseconds.

        The node sets this attribute at startup.
        """

    # ---- lookup

    def key(self, listener: str, name: str) -> str:
        """Return the key that is in effect for a listener. A per-listener key wins even if its value is empty."""
        own = f"listener.name.{listener.lower()}.{name}"
        return own if own in self._texts else name

    def is_set(self, listener: str, name: str) -> bool:
        """Return whether a setting has a value for a listener, even an empty one."""
        return self.key(listener, name) in self._texts

    def mechanism_key(self, listener: str, mechanism: str, name: str) -> str:
        """Return the listener's key for this SASL mechanism if it is set, or else the result of ``key``."""
        own = f"listener.name.{listener.lower()}.{mechanism.lower()}.{name}"
        return own if own in self._texts else self.key(listener, name)

    def get(self, listener: str, name: str, default: str = "") -> str:
        """Return a listener's value of a setting, or else the general value, or else ``default``."""
        return self._texts.get(self.key(listener, name), default)

    def get_list(self, listener: str, name: str, default: str = "") -> list[str]:
        """Return the items of a comma-separated value."""
        return [part.strip() for part in self.get(listener, name, default).split(",") if part.strip()]

    def _number(self, listener: str, name: str, default: int) -> int:
        text = self.get(listener, name, str(default))
        if not (text.isascii() and text.isdecimal()):
            raise self.invalid(listener, name, "a number")
        return int(text)

    def error(self, listener: str, name: str, message: str) -> ConfigError:
        """Return an error that names the key in effect for a listener. The parser adds the line."""
        return ConfigError(f"{self.key(listener, name)}: {message}", self._file)

    def invalid(self, listener: str, name: str, expected: str) -> ConfigError:
        """Return an error that shows the value. Do not use it for secrets."""
        return self.error(listener, name, f"invalid value {self.get(listener, name)!r}, expected {expected}")

    # ---- SASL

    def mechanisms(self, listener: str) -> list[str]:
        """Return the listener's enabled SASL mechanisms. Raises ConfigError if one is not supported."""
        name = "sasl.enabled.mechanisms"
        return [self._mechanism(listener, name, part) for part in self.get_list(listener, name, _DEFAULT) or [""]]

    def _mechanism(self, listener: str, name: str, mechanism: str) -> str:
        if mechanism not in MECHANISMS:
            problem = f"{mechanism} is not supported" if mechanism else "is empty"
            raise self.error(listener, name, f"{problem}, expected some of {', '.join(MECHANISMS)}")
        return mechanism

    def jaas_section(self, listener: str) -> list[jaas.LoginModule] | None:
        """Return the JAAS file's section ``LISTENER.KafkaServer``, or else ``KafkaServer``, or else None."""
        return self.jaas_sections.get(f"{listener.lower()}.{_SECTION}") or self.jaas_sections.get(_SECTION)

    def login_modules(self, listener: str, mechanism: str) -> list[jaas.LoginModule]:
        """Return the login modules of a mechanism, in the precedence of Kafka's ``JaasContext``.

        The mechanism's own ``sasl.jaas.config`` comes first, and then the JAAS file. A ``sasl.jaas.config`` without a
        mechanism, which Kafka never reads, is the last resort. Raises ConfigError.
        """
        key = self.mechanism_key(listener, mechanism, JAAS)
        section = self.jaas_section(listener)
        if section is not None and not split_key(key)[1]:
            return section
        try:
            return [jaas.parse_module(self._texts[key])] if self._texts.get(key) else []
        except ConfigError:
            # Hide the parser's message, which could show a part of a password.
            raise self.error("", key, 'invalid value, expected one MODULE required NAME="VALUE" ...;') from None

    def users(self, listener: str) -> dict[str, str]:
        """Return the PLAIN passwords by user, from the ``user_NAME`` options.

        If several login modules define the same user, the first one wins.
        """
        if "PLAIN" not in self.mechanisms(listener):
            return {}
        modules = [module for module in self.login_modules(listener, "PLAIN") if module.name == _PLAIN_MODULE]
        return {user: password for module in reversed(modules) for user, password in module.users.items()}

    def login_max_bytes(self, listener: str) -> int:
        """Return the request size limit before authentication. Raises ConfigError."""
        return self._number(listener, "sasl.server.max.receive.size", 524288)

    def max_reauth_ms(self, listener: str, mechanism: str, default: int) -> int:
        """Return a mechanism's maximum session lifetime in milliseconds, or 0 for no limit. Raises ConfigError."""
        key = self.mechanism_key(listener, mechanism, "connections.max.reauth.ms")
        return 0 if re.fullmatch(r"-\d+", self.get("", key)) else self._number("", key, default)

    def unsecured(self, listener: str) -> bool:
        """Return whether a SASL listener accepts unsigned tokens, which any client can forge. Raises ConfigError."""
        handler = self.get("", self.mechanism_key(listener, BEARER, CALLBACK_HANDLER))
        return BEARER in self.mechanisms(listener) and handler in ("", _UNSECURED)

    def token_validator(self, listener: str) -> Callable[[], TokenValidator]:
        """Check the listener's OAUTHBEARER settings, and return a factory of its validator. Raises ConfigError.

        The factory reads the issuer's keys, and raises UsageError if it cannot.
        """
        key = partial(self.mechanism_key, listener, BEARER)

        def get(name: str) -> str:
            return self.get("", key(name))

        def invalid(name: str, why: str) -> ConfigError:
            return self.error("", key(name), why)

        modules = [module for module in self.login_modules(listener, BEARER) if module.name == _BEARER_MODULE]
        if not modules:
            own = f"listener.name.{listener.lower()}.{BEARER.lower()}.{JAAS}"
            raise self.error("", own, f"is missing, expected {_BEARER_MODULE} required;")
        handler, url = get(CALLBACK_HANDLER) or _UNSECURED, get("sasl.oauthbearer.jwks.endpoint.url")
        if handler not in (_UNSECURED, _SIGNED):
            raise invalid(CALLBACK_HANDLER, f"{handler} is not supported, expected {_SIGNED}")
        audience = self.get_list("", key("sasl.oauthbearer.expected.audience"))
        issuer = get("sasl.oauthbearer.expected.issuer")
        if bool(url) != (handler == _SIGNED) or ((audience or issuer) and not url):
            # Refuse this configuration, with which Kafka would accept unsigned tokens.
            raise invalid(
                "sasl.oauthbearer.jwks.endpoint.url",
                f"signed tokens need it together with {CALLBACK_HANDLER}={_SIGNED}",
            )
        if handler == _UNSECURED:
            unsecured = UnsecuredValidator(modules[0].options)
            return lambda: unsecured
        for name, value in (("audience", audience), ("issuer", issuer)):
            allow_setting = f"sasl.oauthbearer.allow.unverified.{name}"
            if not value and get(allow_setting).lower() != "true":
                raise invalid(
                    f"sasl.oauthbearer.expected.{name}", f"is missing; {allow_setting}=true accepts any {name}"
                )
        skew = self._number("", key("sasl.oauthbearer.clock.skew.seconds"), 30)
        refresh = self._number("", key("sasl.oauthbearer.jwks.endpoint.refresh.ms"), 3_600_000)
        expected = ExpectedClaims(audience, issuer, get("sasl.oauthbearer.sub.claim.name") or "sub", skew)
        return lambda: JwksValidator(self.key_source(url, refresh), expected)

    def login(self, listener: str, setting: str) -> Login:
        """Return the credentials with which this node logs in to ``listener`` on other nodes.

        ``setting`` is the name of the setting that selects the mechanism. Raises ConfigError.
        """
        mechanism = self._mechanism("", setting, self.get("", setting, _DEFAULT))
        if mechanism == BEARER:
            raise self.error("", setting, f"{BEARER} is for clients, expected PLAIN or {' or '.join(SCRAM_HASHES)}")
        own = _PLAIN_MODULE if mechanism == "PLAIN" else _SCRAM_MODULE
        for module in sorted(self.login_modules(listener, mechanism), key=lambda module: module.name != own):
            if "username" in module.options and "password" in module.options:
                return Login(mechanism, module.options["username"], module.options["password"])
        raise self.error(
            "",
            f"listener.name.{listener.lower()}.{mechanism.lower()}.{JAAS}",
            f"username and password are missing, here or in the section {_SECTION} of a JAAS file; nodes need them to "
            "authenticate to each other",
        )

    # ---- principals

    def principals(self, listener: str) -> SslPrincipalMapper:
        """Return the listener's mapper from client certificates to principals. Raises ConfigError."""
        name = "ssl.principal.mapping.rules"
        try:
            return SslPrincipalMapper(self.get(listener, name))
        except ConfigError as error:
            raise self.error(listener, name, str(error).removeprefix(f"{name}: ")) from None

    def authorizer_settings(self) -> tuple[frozenset[str], bool]:
        """Return the super users (``User:NAME``), and whether a resource without ACLs is open to all users."""
        users = frozenset(part.strip() for part in self.get("", "super.users").split(";") if part.strip())
        return users, self.get("", "allow.everyone.if.no.acl.found").lower() == "true"


def _no_key_source(url: str, refresh_ms: int) -> KeySource:
    raise UsageError(f"{url} cannot be read: this process has no JWKS source")
