"""The settings of individual groups and of client metrics. Broker settings limit the values of group settings."""

import re
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, Final

from quorate.common.time_units import HOUR, MILLISECOND
from quorate.servers.kafka.config.definitions import ConfigDef, ConfigKey, broker
from quorate.servers.kafka.protocol import ErrorCode, KafkaError

_METRICS: Final = """
interval.ms int 300000
match list ""
metrics list ""
"""
_INTERVAL_MIN, _INTERVAL_MAX = 100 * MILLISECOND, 1 * HOUR
_MATCH_KEYS: Final = (
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
)


@cache
def group() -> Mapping[str, ConfigKey]:
    """Return the definitions of the group settings, by name."""
    from quorate.servers.kafka.config.group_table import TABLE

    return ConfigDef(TABLE)


@cache
def client_metrics() -> Mapping[str, ConfigKey]:
    """Return the definitions of the client metrics settings, by name."""
    return ConfigDef(_METRICS)


def check_group(settings: Mapping[str, str], get: Callable[[str], Any]) -> None:
    """Validate a group's settings. ``get`` is ``ServerConfig.get``. Raises KafkaError (INVALID_CONFIG)."""
    known = group()
    for name in settings:
        if name not in known:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown group config name: {name}")
    for name, text in settings.items():
        value = known[name].parse(text)
        minimum, maximum = (None if limit is None else get(limit) for limit in _limits(known[name]))
        if (minimum is not None and value < minimum) or (maximum is not None and value > maximum):
            if minimum is None:
                why = f"less than or equal to {maximum}"
            else:
                why = f"in the range {minimum} to {maximum} inclusive."
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"{name} must be {why}")
    session, heartbeat = "consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"
    if {session, heartbeat} & settings.keys() and effective(settings, session, get) <= effective(
        settings, heartbeat, get
    ):
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"{session} must be greater than {heartbeat}")


def effective(settings: Mapping[str, str], name: str, get: Callable[[str], Any]) -> int:
    """Return a group's numeric setting, such as ``consumer.session.timeout.ms``, or else the node's default.

    As in Kafka, the group's value is capped to this node's limits, which may differ from the controller's.
    """
    if name not in settings:
        return int(get(f"group.{name}"))
    value = int(settings[name])
    minimum, maximum = (value if limit is None else get(limit) for limit in _limits(group()[name]))
    return min(max(value, minimum), maximum)


def _limits(definition: ConfigKey) -> tuple[str | None, str | None]:
    """Return the names of the broker settings that hold a group setting's minimum and maximum.

    For example, ``group.consumer.min.session.timeout.ms`` limits ``group.consumer.session.timeout.ms``.
    """
    if not definition.synonyms:
        return None, None
    first, kind, name = definition.synonyms[0][0].split(".", 2)
    minimum, maximum = (f"{first}.{kind}.{end}.{name.removeprefix('num.')}" for end in ("min", "max"))
    return minimum if minimum in broker() else None, maximum if maximum in broker() else None


def check_client_metrics(settings: Mapping[str, str]) -> None:
    """Validate the settings of a client metrics subscription. Raises KafkaError."""
    known = client_metrics()
    for name, text in settings.items():
        if name not in known:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown client metrics configuration: {name}")
        value = known[name].parse(text)
        if name == "interval.ms" and not _INTERVAL_MIN <= value * MILLISECOND <= _INTERVAL_MAX:
            limits = f"between {_INTERVAL_MIN // MILLISECOND} and {_INTERVAL_MAX // MILLISECOND} (1 hour)"
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Invalid value {text} for {name}, interval must be {limits}")
        if name == "match":
            for pattern in value:
                _check_pattern(pattern)


def _check_pattern(pattern: str) -> None:
    matched, _, expression = pattern.partition("=")
    try:
        re.compile(expression)
    except re.error:
        matched = ""
    if matched.strip() not in _MATCH_KEYS or not expression:
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Illegal client matching pattern: {pattern}")
