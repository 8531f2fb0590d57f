"""The configuration of ``quorate eureka``, from the properties of a Spring Cloud Eureka server."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.common.address import is_loopback
from quorate.common.security.tls_settings import (
    JKS,
    NONE,
    OPTIONAL,
    PKCS12,
    PROTOCOLS,
    REQUIRED,
    PemFiles,
    StoreFile,
    TlsSettings,
)
from quorate.common.settings import IgnoredSettings, Setting
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import ConfigError
from quorate.servers.eureka.self_registration import OwnInstance
from quorate.servers.eureka.settings import EurekaSettings, Peer, peer_of
from quorate.servers.eureka.spring import Properties, canonical
from quorate.servers.eureka.timings import CACHE_INTERVAL, LEASE_DURATION, RENEWAL_INTERVAL, TEST_CACHE_INTERVAL

PORT: Final = 8761
ADDRESS: Final = "server.address"
SAFEGUARDS: Final = "quorate.safeguards"
REGISTERS: Final = "eureka.client.register-with-eureka"
ZONE: Final = "eureka.client.service-url."
_BOOLEANS: Final = dict.fromkeys(("true", "on", "yes", "1"), True) | dict.fromkeys(("false", "off", "no", "0"), False)
_CLIENT_AUTH: Final = {"none": NONE, "want": OPTIONAL, "need": REQUIRED}
_HARMLESS: Final = {canonical("spring.application.name")}
"""The properties that get no warning if they have no effect."""
_UNREAD: Final = "the settings of this source cannot be read"


class EurekaConfig(NamedTuple):
    """The settings of a server that runs by itself."""

    address: str
    port: int
    context_path: str
    """The path before ``/eureka/``. It is empty, or starts with a slash."""
    host_names: Sequence[str]
    """The names by which browsers may reach the server."""
    login: tuple[str, str] | None
    """The user and the password that requests must have, if any."""
    tls: TlsSettings | None
    peers: Sequence[Peer]
    peer_tls: TlsSettings
    settings: EurekaSettings
    own_instance: OwnInstance | None
    """The instance as which the server lists itself, if it does."""
    effective: Sequence[Setting]
    """The properties that have an effect, without placeholders. They give the same configuration again."""
    warnings: Sequence[str]


def build(properties: Properties, locate: Callable[[str], str], strict: bool = False) -> EurekaConfig:
    """Return the configuration.

    Args:
        properties: The application's properties.
        locate: Returns the path of a resource, such as ``classpath:keys.p12``. See ``spring.resource_path``.
        strict: Whether a property without effect is an error.

    Raises:
        ConfigError: A value is invalid, or a property is not safe to ignore.
    """
    values, ignored = _Values(properties, locate), IgnoredSettings(strict)
    port, host_name = (
        values.number("server.port", PORT, 1, 65535),
        values.name("eureka.instance.hostname") or "localhost",
    )
    listed = _peers(values)
    peers = [peer for peer in listed if (peer.host, peer.port) != (host_name.lower(), port)]
    context_path = values.text("server.servlet.context-path").strip("/")
    config = EurekaConfig(
        values.text(ADDRESS),
        port,
        context_path and f"/{context_path}",
        [host_name, *(peer.host for peer in listed)],
        _login(values),
        _tls(values),
        list(dict.fromkeys(peers)),
        _peer_tls(values),
        _settings(values),
        # Without a service URL, Spring Cloud's server registers at localhost:8761, which may not be this server.
        _own_instance(values) if values.boolean(REGISTERS, True) and (listed or port == PORT) else None,
        list(values.effective.values()),
        ignored.warnings,
    )
    for setting in dict.fromkeys(properties.unread):
        ignored.add(setting, f"no effect: {_UNREAD}; put them into this file")
    for setting in properties.unused():
        key = canonical(setting.key)
        if key.startswith("springsecurityoauth2"):
            raise setting.error("is not supported, expected spring.security.user.password")
        if key not in _HARMLESS:
            ignored.add(setting, "no effect")
    return config


def require_all_sources(properties: Properties, address: str) -> None:
    """Raise ConfigError if a server at ``address`` would be open to the network without some of its settings."""
    if properties.unread and not is_loopback(address):
        raise properties.unread[0].error(
            f"{_UNREAD}, and they may include a password or TLS. Put them into the file and remove this property,"
            f" or set {ADDRESS}=127.0.0.1"
        )


class _Values:
    """Reads typed values, and notes the properties that they come from."""

    def __init__(self, properties: Properties, locate: Callable[[str], str]) -> None:
        self._properties = properties
        self._locate = locate
        self.effective: dict[str, Setting] = {}

    def get(self, key: str) -> Setting | None:
        found = self._properties.get(key)
        if found is None or not found.value:
            return None
        self.effective[key] = found
        return found

    def text(self, key: str, default: str = "") -> str:
        found = self.get(key)
        return default if found is None else found.value

    def name(self, key: str) -> str:
        """Return a name of the server, or an empty string.

        The value often has a placeholder that only Spring Cloud can fill, and the server can do without it.
        """
        with suppress(ConfigError):
            return self.text(key)
        return ""

    def boolean(self, key: str, default: bool) -> bool:
        if (found := self.get(key)) is None:
            return default
        if found.value.lower() not in _BOOLEANS:
            raise found.error(f"expected true or false, found {found.value!r}")
        return _BOOLEANS[found.value.lower()]

    def number(self, key: str, default: int, lowest: int, highest: int) -> int:
        if (found := self.get(key)) is None:
            return default
        if not (re.fullmatch(r"[0-9]{1,18}", found.value) and lowest <= int(found.value) <= highest):
            raise found.error(f"expected a number from {lowest} to {highest}, found {found.value!r}")
        return int(found.value)

    def fraction(self, key: str, default: float) -> float:
        if (found := self.get(key)) is None:
            return default
        if not re.fullmatch(r"0?\.[0-9]+|0|1(\.0*)?", found.value):
            raise found.error(f"expected a number from 0 to 1, found {found.value!r}")
        return float(found.value)

    def path(self, key: str) -> str:
        if (found := self.get(key)) is None:
            return ""
        self.effective[key] = found._replace(value=self._locate(found.value))
        return self.effective[key].value

    def store(self, key: str, key_password: str = "") -> StoreFile | None:
        """Return the key store or trust store that ``key`` names, or None."""
        if not (path := self.path(key)):
            return None
        kind = self.text(f"{key}-type", JKS if path.endswith(".jks") else PKCS12).upper()
        if kind not in (JKS, PKCS12):
            raise self.effective[f"{key}-type"].error(f"expected {JKS} or {PKCS12}, found {kind!r}")
        return StoreFile(path, kind, self.text(f"{key}-password"), key_password=key_password)


def _settings(values: _Values) -> EurekaSettings:
    safeguards = values.boolean(SAFEGUARDS, True)
    interval_ms = 0
    if values.boolean("eureka.server.use-read-only-response-cache", not safeguards):
        usual_ms = (CACHE_INTERVAL if safeguards else TEST_CACHE_INTERVAL) // MILLISECOND
        interval_ms = values.number("eureka.server.response-cache-update-interval-ms", usual_ms, 1, 1 << 31)
    default = EurekaSettings()

    def duration(key: str, usual: int, unit: int) -> int:
        return values.number(f"eureka.server.{key}", usual // unit, 1, 1 << 31) * unit

    return EurekaSettings(
        interval_ms * MILLISECOND,
        duration("eviction-interval-timer-in-ms", default.eviction_interval, MILLISECOND),
        values.boolean("eureka.server.enable-self-preservation", default.self_preservation),
        values.fraction("eureka.server.renewal-percent-threshold", default.renewal_threshold),
        duration("expected-client-renewal-interval-seconds", default.expected_renewal_interval, SECOND),
        values.boolean("eureka.client.fetch-registry", default.fetches_registry),
    )


def _own_instance(values: _Values) -> OwnInstance:
    def seconds(key: str, usual: int) -> int:
        return values.number(f"eureka.instance.{key}", usual // SECOND, 1, (1 << 31) - 1)

    return OwnInstance(
        values.name("spring.application.name"),
        values.name("eureka.instance.appname"),
        values.name("eureka.instance.instance-id"),
        values.name("eureka.instance.hostname"),
        values.name("eureka.instance.ip-address"),
        values.boolean("eureka.instance.prefer-ip-address", False),
        seconds("lease-renewal-interval-in-seconds", RENEWAL_INTERVAL),
        seconds("lease-expiration-duration-in-seconds", LEASE_DURATION),
    )


def _peers(values: _Values) -> list[Peer]:
    """Return the servers of all zones in this server's region, including this one."""
    region = values.text("eureka.client.region", "us-east-1")
    zones = values.text(f"eureka.client.availability-zones.{region}", "defaultZone").split(",")
    peers = []
    for zone in zones:
        found = values.get(ZONE + zone.strip()) or values.get(f"{ZONE}defaultZone")
        if found is None:
            continue
        try:
            peers += [peer_of(url.strip()) for url in found.value.split(",") if url.strip()]
        except ValueError:
            # The message omits the value, which may have a password.
            raise found.error("expected URLs such as http://host:8761/eureka/, separated by commas") from None
    return peers


def _login(values: _Values) -> tuple[str, str] | None:
    # Spring Boot 1 has the keys without the prefix.
    user = values.get("spring.security.user.name") or values.get("security.user.name")
    password = values.get("spring.security.user.password") or values.get("security.user.password")
    if password is None:
        if user is not None:
            raise user.error("needs spring.security.user.password")
        return None
    secret = password.value.removeprefix("{noop}")
    if re.match(r"\{\w+\}", secret):
        raise password.error("an encoded password is not supported, expected it in plain text")
    return "user" if user is None else user.value, secret


def _tls(values: _Values) -> TlsSettings | None:
    enabled = values.get("server.ssl.enabled")
    if not values.boolean("server.ssl.enabled", True):
        return None
    if bundle := values.get("server.ssl.bundle"):
        raise bundle.error("is not supported, expected server.ssl.key-store or server.ssl.certificate")
    keys: StoreFile | PemFiles | None = values.store("server.ssl.key-store", values.text("server.ssl.key-password"))
    if certificate := values.path("server.ssl.certificate"):
        key, authority = values.path("server.ssl.certificate-private-key"), values.path("server.ssl.trust-certificate")
        keys = PemFiles(certificate, key or certificate, authority)
    if keys is None:
        if enabled is not None:
            raise enabled.error("needs server.ssl.key-store or server.ssl.certificate")
        return None
    client_auth = values.text("server.ssl.client-auth", "none").lower()
    if client_auth not in _CLIENT_AUTH:
        raise values.effective["server.ssl.client-auth"].error(f"expected none, want or need, found {client_auth!r}")
    allowed = values.text("server.ssl.enabled-protocols", ",".join(PROTOCOLS))
    protocols = tuple(name for name in PROTOCOLS if name in allowed)
    if not protocols:
        raise values.effective["server.ssl.enabled-protocols"].error(f"expected {' or '.join(PROTOCOLS)}")
    suites = tuple(re.findall(r"\w+", values.text("server.ssl.ciphers")))
    return TlsSettings(keys, values.store("server.ssl.trust-store"), _CLIENT_AUTH[client_auth], protocols, suites)


def _peer_tls(values: _Values) -> TlsSettings:
    if not values.boolean("eureka.client.tls.enabled", False):
        return TlsSettings(None, server_names=True, system_authorities=True)
    keys = values.store("eureka.client.tls.key-store", values.text("eureka.client.tls.key-password"))
    trusted = values.store("eureka.client.tls.trust-store")
    return TlsSettings(keys, trusted, server_names=True, system_authorities=trusted is None)
