"""TLS for a Kafka node, from Kafka's own settings (``ssl.keystore.location`` and the rest)."""

from functools import partial

from quorate.common.environment import Environment
from quorate.errors import ConfigError
from quorate.kafka.config.server import Listener, ServerConfig
from quorate.kafka.network.transports import Transports
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.tls.builder import ContextBuilder
from quorate.security.tls_settings import JKS, NONE, OPTIONAL, PEM, PKCS12, PROTOCOLS, REQUIRED, StoreFile, TlsSettings

_CLIENTS = {"none": NONE, "requested": OPTIONAL, "required": REQUIRED}
_SECURE = ("SSL", "SASL_SSL")


class TlsTransports(Transports):
    """Transports with TLS, whose certificates are reloaded when the files change. Raises UsageError."""

    def __init__(self, env: AsyncioEnvironment, config: ServerConfig) -> None:
        super().__init__(env)
        self._config = config
        self._process = env
        self._tls: list[ContextBuilder] = []
        self._listeners: dict[str, Environment] = {}
        for listener in config.listeners:
            if listener.protocol in _SECURE:
                self._listeners[listener.name] = self._secured(listener.name)
        self.brokers = self._listeners.get(config.inter_broker_listener, env)
        if config.controller_protocol in _SECURE:
            self.controllers = self._secured(config.controller_listener)

    def _secured(self, listener: str) -> Environment:
        """Return an environment that listens and connects with the listener's TLS settings."""
        keys = self._store(listener, "ssl.keystore")
        if keys is None:
            raise ConfigError(
                f"ssl.keystore.location is missing, and the listener {listener} needs a certificate", self._config.file
            )
        trusted = self._store(listener, "ssl.truststore")
        get = partial(self._config.security.get, listener)
        clients = get("ssl.client.auth", "none")
        if clients not in _CLIENTS:
            raise self._invalid_value("ssl.client.auth", clients, ", ".join(_CLIENTS))
        protocols = _list(get("ssl.enabled.protocols", ",".join(PROTOCOLS)))
        if not protocols or not set(protocols) <= set(PROTOCOLS):
            raise self._invalid_value("ssl.enabled.protocols", ",".join(protocols), ", ".join(PROTOCOLS))
        suites = _list(get("ssl.cipher.suites"))
        server_names = self._config.security.verifies_host_names(listener)
        tls = ContextBuilder(
            TlsSettings(keys, trusted, _CLIENTS[clients], tuple(protocols), tuple(suites), server_names)
        )
        self._tls.append(tls)
        tls.watch(self._process)
        return self._process.secured(tls.server(), tls.client())

    def _store(self, listener: str, name: str) -> StoreFile | None:
        get = partial(self._config.security.get, listener)
        path = get(f"{name}.location")
        if not path:
            return None
        kind = get(f"{name}.type", JKS).upper()
        if kind not in (JKS, PKCS12, PEM):
            raise self._invalid_value(f"{name}.type", kind, f"{JKS}, {PKCS12} or {PEM}")
        password = get("ssl.key.password") if kind == PEM and name == "ssl.keystore" else get(f"{name}.password")
        return StoreFile(path, kind, password)

    def _invalid_value(self, name: str, value: str, expected: str) -> ConfigError:
        return ConfigError(f"{name}: invalid value {value!r}, expected one of {expected}", self._config.file)

    def listener(self, listener: Listener) -> Environment:
        return self._listeners.get(listener.name, self.env)

    def close(self) -> None:
        for tls in self._tls:
            tls.close()


def _list(text: str) -> list[str]:
    return [part.strip() for part in text.split(",") if part.strip()]
