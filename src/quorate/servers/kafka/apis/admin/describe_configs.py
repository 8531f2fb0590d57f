"""DescribeConfigs (versions 1 to 4, KIP-226) and ListConfigResources (0 and 1). Mirrors Kafka's ``ConfigHelper``."""

from collections.abc import Hashable, Iterable, Sequence
from typing import Final

from quorate.servers.kafka.apis.admin import loggers
from quorate.servers.kafka.config import definitions, groups
from quorate.servers.kafka.config.definitions import CLUSTER_SOURCE, DEFAULT_SOURCE, PASSWORD, TOPIC_SOURCE, ConfigKey
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.config.sources import ConfigSources, ConfigSynonym
from quorate.servers.kafka.controller.topics import check_name
from quorate.servers.kafka.metadata.image import BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC, MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.compiler import EncodedArray
from quorate.servers.kafka.protocol.errors import INVALID_REQUEST_MESSAGE
from quorate.servers.kafka.protocol.messages import encode_response_array

LOGGER_SOURCE, METRICS_SOURCE, GROUP_SOURCE = 6, 7, 8
"""More values of Kafka's ``ConfigSource``."""
_RESOURCES: Final = (TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP)
_DEFINITIONS: Final = {
    TOPIC: definitions.topic,
    BROKER: definitions.broker,
    CLIENT_METRICS: groups.client_metrics,
    GROUP: groups.group,
}


class DescribeConfigsApis:
    """The handlers that report the effective configs, and the source of each."""

    def __init__(self, config: ServerConfig, image: MetadataImage) -> None:
        self._config = config
        self._image = image

    def handlers(self) -> dict[Api, Handler]:
        return {Api.DESCRIBE_CONFIGS: self.describe_configs, Api.LIST_CONFIG_RESOURCES: self.list_config_resources}

    # ---- ListConfigResources

    def list_config_resources(self, request: Request) -> None:
        """Handle ListConfigResources. Version 0 lists only client metrics subscriptions."""
        image = self._image
        resource_types = request.message["resource_types"] or _RESOURCES
        if request.header.version == 0:
            resource_types = (CLIENT_METRICS,)
        unknown = [type_ for type_ in resource_types if type_ not in _RESOURCES]
        if unknown:
            request.respond({"error_code": ErrorCode.UNSUPPORTED_VERSION})
            return
        rows: list[Message] = []
        for type_ in dict.fromkeys(resource_types):
            names: Iterable[str]
            if type_ == TOPIC:
                names = image.topics
            elif type_ in (BROKER, BROKER_LOGGER):
                names = [str(id_) for id_, broker in image.brokers.items() if not broker.fenced]
            else:
                names = [name for kind, name in image.configs if kind == type_]
            rows += [{"resource_name": name, "resource_type": type_} for name in names]
        request.respond({"config_resources": rows})

    # ---- DescribeConfigs

    def describe_configs(self, request: Request) -> None:
        """Handle DescribeConfigs. Tools ask for all topics at once, so topics with equal configs share their rows."""
        results = []
        shared: dict[Hashable, EncodedArray] = {}
        for resource in request.message["resources"]:
            type_, name = resource["resource_type"], resource["resource_name"]
            keys = frozenset(resource["configuration_keys"] or ())
            is_topic = type_ == TOPIC and name in self._image.topics
            source = (frozenset(self._image.config(TOPIC, name).items()) if is_topic else (type_, name), keys)
            named = {"resource_type": type_, "resource_name": name}
            try:
                if source not in shared:
                    shared[source] = _encode(request, type_, self._describe(type_, name), keys)
            except KafkaError as error:
                results.append({**named, "error_code": error.code, "error_message": error.message})
            else:
                results.append({**named, "configs": shared[source]})
        request.respond({"results": results})

    def _describe(self, type_: int, name: str) -> list[Message]:
        """Return the config entries of one resource. Raises KafkaError if it is invalid or unknown."""
        if type_ == TOPIC:
            return self._topic(name)
        if type_ == BROKER:
            if not name:
                return self._cluster()
            check_node(self._config.node_id, name, " or empty string,")
            sources = self._sources()
            return [_broker_row(each, sources.value(each), sources.synonyms(each)) for each in sources.names()]
        if type_ == BROKER_LOGGER:
            if not name:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "Broker id must not be empty")
            check_node(self._config.node_id, name, "")
            return [_plain_row(logger, level, LOGGER_SOURCE) for logger, level in loggers.levels().items()]
        if type_ in (GROUP, CLIENT_METRICS):
            if not name:
                what = "Group" if type_ == GROUP else "Client metrics subscription"
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"{what} name must not be empty")
            return self._group(name) if type_ == GROUP else self._metrics(name)
        raise KafkaError(ErrorCode.INVALID_REQUEST, INVALID_REQUEST_MESSAGE)

    def _group(self, name: str) -> list[Message]:
        own, sources = self._image.config(GROUP, name), self._sources()
        rows = []
        for key, definition in groups.group().items():
            if definition.internal and key not in own:
                continue
            found: list[ConfigSynonym] = []
            if definition.synonyms:
                found = sources.synonyms(definition.synonyms[0][0])
            elif key not in own:
                found = [(key, definition.default_text, DEFAULT_SOURCE)]
            value = found[0][1] if found else definition.default_text
            if key in own:
                value = own[key]
                found.insert(0, (key, value, GROUP_SOURCE))
            rows.append(_row(key, value, found, definition))
        return rows

    def _metrics(self, name: str) -> list[Message]:
        own = self._image.config(CLIENT_METRICS, name)
        rows = []
        for key, definition in groups.client_metrics().items():
            value = own.get(key, definition.default_text)
            rows.append(_row(key, value, [(key, value, METRICS_SOURCE)] if key in own else [], definition))
        return rows

    def _sources(self) -> ConfigSources:
        image = self._image
        return ConfigSources(self._config, image.config(BROKER, str(self._config.node_id)), image.config(BROKER, ""))

    def _cluster(self) -> list[Message]:
        """Return the dynamic defaults that are set for all brokers."""
        sources = self._sources()
        rows = []
        for name, value in self._image.config(BROKER, "").items():
            found = [source for source in sources.synonyms(name) if source[2] == CLUSTER_SOURCE]
            rows.append(_broker_row(name, value, found))
        return rows

    def _topic(self, name: str) -> list[Message]:
        """Return a topic's config entries. Raises KafkaError if the topic is invalid or unknown."""
        image = self._image
        check_name(name)
        if name not in image.topics:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "")
        own = image.config(TOPIC, name)
        sources = self._sources()
        known = definitions.topic()
        cluster = {**image.config(BROKER, ""), **image.config(BROKER, str(self._config.node_id))}
        rows = []
        for entry in definitions.topic_entries(own, cluster, self._config.get):
            key, value = entry["name"], entry["value"]
            definition = known[key]
            found = sources.synonyms(definition.synonyms[0][0]) if definition.synonyms else []
            if key in own:
                found.insert(0, (key, value, TOPIC_SOURCE))
            rows.append(_row(key, value, found, definition))
        return rows


def check_node(node: int, name: str, alternative: str, kind: str = "Broker") -> None:
    """Raise KafkaError unless ``name`` is this node's id. A broker handles only its own configs."""
    if not name.removeprefix("-").isdecimal() or len(name) > 20:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"{kind} id must be an integer, but it is: {name}")
    if int(name) != node:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"Unexpected broker id, expected {node}{alternative} but received {name}"
        )


def _encode(request: Request, type_: int, rows: list[Message], keys: frozenset[str]) -> EncodedArray:
    """Encode the config entries that ``keys`` names, or all if it is empty."""
    if keys:
        rows = [row for row in rows if row["name"] in keys]
    if not request.message["include_synonyms"]:
        for row in rows:
            row["synonyms"] = []
    if request.message["include_documentation"] and type_ in _DEFINITIONS:
        from quorate.servers.kafka.apis.admin.config_descriptions import describe

        known = _DEFINITIONS[type_]()
        for row in rows:
            if row["name"] in known:
                row["documentation"] = describe(known[row["name"]])
    return encode_response_array(request.header, ("results", "configs"), rows)


def _broker_row(name: str, value: str | None, sources: Sequence[ConfigSynonym]) -> Message:
    row = _row(name, value, sources, definitions.described_key(name))
    definition = definitions.broker_key(name)
    row["read_only"] = definition is None or not definition.update
    return row


def _row(name: str, value: str | None, sources: Sequence[ConfigSynonym], definition: ConfigKey | None) -> Message:
    """Build a config entry. A config without a definition is treated as sensitive."""
    secret = definition is None or definition.type == PASSWORD
    return {
        "name": name,
        "value": None if secret else value,
        "config_source": sources[0][2] if sources else DEFAULT_SOURCE,
        "is_sensitive": secret,
        "synonyms": [
            {"name": each, "value": None if secret else found, "source": source} for each, found, source in sources
        ],
        "config_type": 0 if definition is None else definition.type,
        "documentation": None,
    }


def _plain_row(name: str, value: str, source: int) -> Message:
    return {"name": name, "value": value, "config_source": source, "documentation": None}
