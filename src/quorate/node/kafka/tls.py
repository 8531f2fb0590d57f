"""TLS for a Kafka node, from Kafka's own settings (``ssl.keystore.location`` and the rest)."""

from quorate.common.environment import Environment
from quorate.errors import ConfigError, UsageError
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.tls.builder import ContextBuilder
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.config.tls import tls_settings
from quorate.servers.kafka.network.transports import Transports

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
                self._listeners[listener.name] = self._secured(listener.name, listener.protocol)
        self.brokers = self._listeners.get(config.inter_broker_listener, env)
        if config.controller_protocol in _SECURE:
            self.controllers = self._secured(config.controller_listener, config.controller_protocol)

    def _secured(self, listener: str, protocol: str) -> Environment:
        """Return an environment that listens and connects with the listener's TLS settings."""
        config = self._config
        settings = tls_settings(config.security, listener, protocol)
        if settings.keys is None and any(
            own.name == listener for own in (*config.listeners, *config.controller_listeners)
        ):
            message = f"is missing, and the listener {listener} needs a certificate"
            raise config.security.error(listener, "ssl.keystore.location", message)
        tls = ContextBuilder(settings)
        try:
            secured = self._process.secured(tls.server(), tls.client())
        except UsageError as error:
            raise ConfigError(str(error), config.file) from None
        self._tls.append(tls)
        tls.watch(self._process)
        return secured

    def listener(self, listener: Listener) -> Environment:
        return self._listeners.get(listener.name, self.env)

    def close(self) -> None:
        for tls in self._tls:
            tls.close()
