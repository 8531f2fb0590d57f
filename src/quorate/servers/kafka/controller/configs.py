"""AlterConfigs and IncrementalAlterConfigs on the controller. Mirrors Kafka's ``ConfigurationControlManager``.

Brokers validate broker configs before they forward them (``apis.admin.alter_configs``). All values are validated here
as well, because tools can send requests directly to a controller.
"""

from collections.abc import Callable, Iterable
from logging import getLogger

from quorate.servers.kafka.config import definitions, groups
from quorate.servers.kafka.config.supported import has_effect, no_effect
from quorate.servers.kafka.controller.result_builder import ELR_FEATURE, MIN_ISR, ResultBuilder, duplicates, result
from quorate.servers.kafka.metadata.image import BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.varints import STRING_MAX

log = getLogger(__name__)

SET, DELETE, APPEND, SUBTRACT = range(4)
"""The operations of IncrementalAlterConfigs."""
_Changes = dict[str, str | None]
"""New values by config name. None deletes the config."""


def creation_settings(topic: str, config_rows: Iterable[Message]) -> dict[str, str]:
    """Validate and return the configs of a new topic. Raises KafkaError (INVALID_CONFIG)."""
    settings = {row["name"]: row["value"] for row in config_rows}
    _check_topic(topic, settings)
    return settings


def effective_settings(builder: ResultBuilder, settings: dict[str, str]) -> list[Message]:
    """Return all config entries of a new topic, including the defaults, for the CreateTopics response."""
    return definitions.topic_entries(settings, builder.image.config(BROKER, ""), builder.get)


def _check_topic(topic: str, settings: _Changes) -> None:
    missing = [name for name, value in settings.items() if value is None]
    if missing:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Null value not supported for topic configs: {','.join(missing)}")
    non_null = {name: value for name, value in settings.items() if value is not None}
    definitions.check_topic(non_null)
    for name, value in non_null.items():
        definition = definitions.topic()[name]
        if not has_effect(definition) and definition.parse(value) != definition.default:
            log.warning("topic %s: %s is a Kafka setting that %s", topic, name, no_effect(name))


def alter(builder: ResultBuilder, request: Message) -> Message:
    """Handle AlterConfigs. A config that the request does not list returns to its default."""

    def changes(type_: int, name: str, configs: list[Message]) -> _Changes:
        return {
            **dict.fromkeys(builder.image.config(type_, name)),
            **{row["name"]: row["value"] for row in configs},
        }

    return _alter(builder, request, changes)


def alter_incrementally(builder: ResultBuilder, request: Message) -> Message:
    """Handle IncrementalAlterConfigs."""

    def changes(type_: int, name: str, configs: list[Message]) -> _Changes:
        current = builder.image.config(type_, name)
        found: _Changes = {}
        for row in configs:
            key, operation, value = row["name"], row["config_operation"], row["value"]
            if operation == DELETE:
                found[key] = None
            elif operation == SET:
                found[key] = value
            elif operation in (APPEND, SUBTRACT):
                found[key] = _edited(type_, key, found.get(key, current.get(key)), operation, value or "")
            else:
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown config operation {operation}")
        return found

    return _alter(builder, request, changes)


def _edited(type_: int, name: str, before: str | None, operation: int, value: str) -> str:
    known = (definitions.topic() if type_ == TOPIC else definitions.broker()).get(name)
    if known is None or not known.list:
        verb = "APPEND" if operation == APPEND else "SUBTRACT"
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Can't {verb} to key {name} because its type is not LIST.")
    parts = [part for part in before.split(",") if part] if before is not None else list(known.default or ())
    for part in value.split(","):
        if operation == SUBTRACT and part in parts:
            parts.remove(part)
        elif operation == APPEND and part not in parts:
            parts.append(part)
    after = ",".join(parts)
    if (size := len(after.encode())) > STRING_MAX:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"{name} would have {size} bytes, expected at most {STRING_MAX}.")
    return after


def _alter(builder: ResultBuilder, request: Message, changes: Callable[[int, str, list[Message]], _Changes]) -> Message:
    repeated = duplicates([(row["resource_type"], row["resource_name"]) for row in request["resources"]])
    responses = []
    for row in request["resources"]:
        type_, name = row["resource_type"], row["resource_name"]
        if (type_, name) in repeated:
            continue
        error = None
        try:
            _alter_one(builder, type_, name, changes(type_, name, row["configs"]))
        except KafkaError as raised:
            error = raised
        responses.append({"resource_type": type_, "resource_name": name, **result(error)})
    error = KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate resource.")
    responses += [{"resource_type": type_, "resource_name": name, **result(error)} for type_, name in sorted(repeated)]
    return {"responses": responses}


def _alter_one(builder: ResultBuilder, type_: int, name: str, changes: _Changes) -> None:
    image = builder.image
    current = image.config(type_, name)
    after = {**current, **changes}
    after = {key: value for key, value in after.items() if value is not None or key not in current}
    if type_ == TOPIC:
        if not name:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Default topic resources are not allowed.")
        if name not in image.topics:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The topic '{name}' does not exist.")
        _check_topic(name, {key: value for key, value in after.items() if changes.get(key, "") is not None})
    elif type_ == BROKER:
        _check_broker(builder, name, changes)
    elif type_ in (GROUP, CLIENT_METRICS):
        if not name:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Default group resources are not allowed.")
        left = {key: value for key, value in after.items() if value is not None}
        if type_ == GROUP:
            groups.check_group(left, builder.get)
            for key in changes.keys() & left.keys():
                if not has_effect(groups.group()[key]):
                    log.warning("group %s: %s is a Kafka setting that %s", name, key, no_effect(key))
        else:
            groups.check_client_metrics(left)
            if left:
                log.warning("the client metrics subscription %s has no effect here", name)
    elif type_ == BROKER_LOGGER:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Loggers are changed at their broker.")
    else:
        raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"Unknown resource type {type_}.")
    for key, value in changes.items():
        if value != current.get(key):
            builder.add("ConfigRecord", {"resource_type": type_, "resource_name": name, "name": key, "value": value})
            if key == MIN_ISR and (type_ == TOPIC or (type_, name) == (BROKER, "")):
                clear_elr(builder, name, value)


def clear_elr(builder: ResultBuilder, topic_name: str, min_isr: str | None) -> None:
    """Empty the ELR wherever a new ``min.insync.replicas`` may let the leader commit records without those replicas.

    Every replicated partition gets a new partition epoch, so its leader cannot shrink the ISR before it knows the
    value. An empty ``topic_name`` stands for all topics. A ``min_isr`` of None stands for an inherited value. Kafka
    empties every ELR (KIP-966).
    """
    topics = builder.image.topics
    for topic in [topics[topic_name]] if topic_name else topics.values():
        for number, state in enumerate(topic.partitions):
            if len(state.replicas) > 1:
                change: Message = {"topic_id": topic.id, "partition_id": number}
                if len(state.isr) >= int(min_isr or 1):
                    change["eligible_leader_replicas"] = []
                builder.add("PartitionChangeRecord", change)


def _check_broker(builder: ResultBuilder, name: str, changes: _Changes) -> None:
    if name:
        if not name.removeprefix("-").isdecimal() or len(name) > 20:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Unable to parse broker name as a base 10 number.")
        if int(name) < 0:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Invalid negative broker ID.")
        if int(name) not in builder.image.brokers:
            raise KafkaError(ErrorCode.BROKER_ID_NOT_REGISTERED, f"No node with id {name} found.")
    for key, value in changes.items():
        if value is not None and definitions.broker_key(key) is not None:
            definitions.parse_broker(key, value)
    if MIN_ISR in changes and builder.image.features.get(ELR_FEATURE, 0):
        # All controllers must agree on which replicas are eligible.
        if name:
            reason = f"Broker-level {MIN_ISR} cannot be altered while ELR is enabled."
        elif changes[MIN_ISR] is None:
            reason = f"Cluster-level {MIN_ISR} cannot be removed while ELR is enabled."
        else:
            return
        raise KafkaError(ErrorCode.INVALID_CONFIG, reason)
