"""The settings of a node that can change while it runs (KIP-226). Mirrors Kafka's ``DynamicBrokerConfig``."""

from collections.abc import Callable
from logging import getLogger
from typing import Any

from quorate.servers.kafka.config import definitions
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.config.supported import SUPPORTED_SETTINGS, no_effect
from quorate.servers.kafka.metadata.image import BROKER, MetadataDelta, MetadataImage
from quorate.servers.kafka.protocol import KafkaError

log = getLogger(__name__)

_STARTUP_PREFIXES = ("config.providers", "listener", "advertised.listeners", "ssl.", "sasl.", "principal.builder.class")


def needs_restart(name: str) -> bool:
    """Return whether this is a listener or security setting, which Quorate reads only from the configuration file."""
    return name.startswith(_STARTUP_PREFIXES) and not name.endswith(
        (".max.connections", ".max.connection.creation.rate")
    )


class DynamicBrokerConfig:
    """A node's effective settings. It implements ``MetadataListener``.

    In order of precedence, a value is the dynamic one for this node, the dynamic one for all nodes, or the static one.
    """

    def __init__(self, config: ServerConfig) -> None:
        self._config = config
        self._texts: dict[str, str] = {}
        self._values: dict[str, Any] = {}
        self._callbacks: list[Callable[[], None]] = []

    def get(self, name: str) -> Any:
        """Return the current value of a setting, in the same form as ``ServerConfig.get``."""
        return self._values[name] if name in self._values else self._config.get(name)

    def on_change(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` after each change of a dynamic setting."""
        self._callbacks.append(callback)

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if not (delta.configs or delta.is_snapshot):
            return
        texts = {**image.config(BROKER, ""), **image.config(BROKER, str(self._config.node_id))}
        if texts == self._texts:
            return
        for name, text in texts.items():
            if text == self._texts.get(name):
                continue
            try:
                self._set(name, text)
            except KafkaError as error:
                # Only warn, because Apache Kafka may have stored a value that our AlterConfigs refuses.
                self._values.pop(name, None)
                log.warning("the dynamic setting %s is ignored: %s", name, error.message)
        for name in self._values.keys() - texts.keys():
            del self._values[name]
        self._texts = texts
        for callback in self._callbacks:
            callback()

    def _set(self, name: str, text: str) -> None:
        """Apply a new value, or warn that it has no effect. Raises KafkaError if it is invalid."""
        definition = definitions.broker_key(name)
        listeners = [each.name.lower() for each in (*self._config.listeners, *self._config.controller_listeners)]
        if definitions.LISTENER_LIMIT.fullmatch(name) and name.split(".")[2] not in listeners:
            log.warning(
                "the dynamic setting %s has no effect here: there is no such listener, expected one of %s",
                name,
                ", ".join(listeners),
            )
        elif needs_restart(name):
            log.warning("the dynamic setting %s has no effect here: only the configuration file can set it", name)
        elif definition is not None and definition.update and definition.name in SUPPORTED_SETTINGS:
            self._values[name] = definitions.parse_broker(name, text)
        elif definition is None or definition.parse(text) != definition.default:
            log.warning("the dynamic setting %s %s", name, no_effect(name))
