"""The sources of a broker's settings: dynamic per broker, dynamic for the cluster, the file, and Kafka's defaults."""

from collections.abc import Mapping

from quorate.servers.kafka.config import definitions
from quorate.servers.kafka.config.definitions import BROKER_SOURCE, CLUSTER_SOURCE, DEFAULT_SOURCE, FILE_SOURCE, text
from quorate.servers.kafka.config.dynamic import needs_restart
from quorate.servers.kafka.config.security import AUTHORIZER_SETTINGS
from quorate.servers.kafka.config.server import QUORATE_SWITCHES, Listener, ServerConfig

ConfigSynonym = tuple[str, str | None, int]
"""A setting's name, its value, and the code of its source."""


class ConfigSources:
    """The values of a broker's settings by source.

    ``node`` has the dynamic settings of this broker, and ``cluster`` has those for all brokers.
    """

    def __init__(self, config: ServerConfig, node: Mapping[str, str], cluster: Mapping[str, str]) -> None:
        self._set = (
            (BROKER_SOURCE, node),
            (CLUSTER_SOURCE, cluster),
            (FILE_SOURCE, _from_file(config)),
        )

    def names(self) -> list[str]:
        """Return the sorted names of all settings. An internal setting is included only if it is set."""
        shown = [name for name, definition in definitions.broker().items() if not definition.internal]
        return sorted({*shown, *(name for _, values in self._set for name in values)})

    def value(self, name: str) -> str | None:
        """Return the effective value of a setting. For listeners and security, that is never a dynamic one."""
        for source, values in self._set:
            if name in values and (source == FILE_SOURCE or not needs_restart(name)):
                return values[name]
        known = definitions.broker().get(name)
        return None if known is None else known.default_text

    def synonyms(self, name: str) -> list[ConfigSynonym]:
        """Return all values of a setting in order of precedence, the effective one first.

        Equivalent settings in other units are included. The list always starts with a value of ``name`` itself, so
        equivalents that would come before that value are omitted.
        """
        names = definitions.alternatives(name)
        found: list[ConfigSynonym] = [
            (each, values[each], source) for source, values in self._set for each in names if each in values
        ]
        known = definitions.broker()
        for each in names:
            default = known[each].default_text if each in known else None
            if default is not None:
                found.append((each, default, DEFAULT_SOURCE))
        first = next((index for index, row in enumerate(found) if row[0] == name), len(found))
        return found[first:]


def _from_file(config: ServerConfig) -> dict[str, str | None]:
    """Return the static settings with which the node was started, even if it had no file."""
    own = [*config.listeners, *config.controller_listeners]
    roles = ["broker"] * config.broker + ["controller"] * config.controller
    started: dict[str, str | None] = {
        "process.roles": ",".join(roles),
        "node.id": str(config.node_id),
        "broker.id": str(config.node_id),
        "listeners": ",".join(_address(each, (each.host, each.port)) for each in own),
        "log.dirs": ",".join(config.log_dirs),
        "controller.quorum.voters": ",".join(
            f"{node}@{host}:{port}" for node, (host, port) in config.voters.items() if node >= 0
        ),
    }
    if not config.file:
        started["advertised.listeners"] = ",".join(
            _address(each, each.advertised) for each in own if each.advertised is not None
        )
    if config.rack is not None:
        started["broker.rack"] = config.rack
    if config.controller_listeners:
        started["controller.listener.names"] = ",".join(each.name for each in config.controller_listeners)
    # Kafka has no definitions for these, so it lists them as secrets.
    started.update({name: None for name in AUTHORIZER_SETTINGS if config.security.is_set("", name)})
    return {**started, **{name: text(value) for name, value in config.values.items() if name not in QUORATE_SWITCHES}}


def _address(listener: Listener, address: tuple[str, int]) -> str:
    return f"{listener.name}://{address[0]}:{address[1]}"
