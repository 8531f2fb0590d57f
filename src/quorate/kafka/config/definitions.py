"""Every setting of brokers and topics that Kafka 4.4 knows: its type, its default, what it may be, and how a topic's follows from a broker's.

The settings are in the tables of ``broker_table`` and ``topic_table``. Errors have the texts of Kafka's ConfigDef.
"""

import math
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any, Final

from quorate.kafka.protocol import ErrorCode, KafkaError, Message

BOOLEAN, STRING, INT, SHORT, LONG, DOUBLE, LIST, CLASS, PASSWORD = range(1, 10)
"""Types as in DescribeConfigs."""
TYPES: Final = {
    "boolean": BOOLEAN,
    "string": STRING,
    "int": INT,
    "short": SHORT,
    "long": LONG,
    "double": DOUBLE,
    "list": LIST,
    "class": CLASS,
    "password": PASSWORD,
}
_REPLICA: Final = re.compile(r"[0-9]+:[0-9]+")
_BITS: Final = {SHORT: 16, INT: 32, LONG: 64}

TOPIC_SOURCE, BROKER_SOURCE, CLUSTER_SOURCE, FILE_SOURCE, DEFAULT_SOURCE = range(1, 6)
"""Where a value is from, as in DescribeConfigs: set for the topic, for this broker, for all brokers, in the configuration file, or nowhere."""


class ConfigKey:
    """``default``: as ``parse`` gives values: int, float, bool, str, None, or a list of str. ``type``: one of ``TYPES``. ``minimum``, ``maximum``: of a number, which may also be
    ``exception``; ``choices``: all that a string, or each part of a list, may be; empty for any.

    ``update``: "each" if it can be set for a single broker while that runs, "all" if also for all brokers, "" if it is read once. ``internal``: not shown unless it was set.
    ``synonyms``: for a topic's setting, the broker's settings that stand in for it, the first one that is set, with the factor that makes milliseconds of hours or minutes.
    """

    __slots__ = (
        "choices",
        "default",
        "default_text",
        "exception",
        "internal",
        "list",
        "maximum",
        "minimum",
        "name",
        "replicas",
        "synonyms",
        "type",
        "update",
    )

    def __init__(self, line: str) -> None:
        """``line`` of a table: name, type and default, then what applies of ``1..9``, ``a|b``, ``replicas``, ``each`` or ``all``, ``internal``, and behind ``<`` the synonyms."""
        plain, _, synonyms = line.partition(" < ")
        self.name, type, default, *rest = plain.split(" ")
        self.type = TYPES[type]
        self.list = self.type == LIST
        """Whether it takes several values, with commas between them (IncrementalAlterConfigs may append to those)."""
        self.minimum, self.maximum = -math.inf, math.inf
        self.exception: int | None = None
        self.choices: tuple[str, ...] = ()
        self.replicas = "replicas" in rest
        """Whether it lists replicas as PARTITION:BROKER, or all as *."""
        self.update = "each" if "each" in rest else "all" if "all" in rest else ""
        self.internal = "internal" in rest
        for part in rest:
            if ".." in part:
                span, _, exception = part.partition("|")
                minimum, _, maximum = span.partition("..")
                self.minimum = float(minimum)
                self.maximum = float(maximum) if maximum else self.maximum
                self.exception = int(exception) if exception else None
            elif "|" in part:
                self.choices = tuple(part.split("|"))
        self.synonyms = tuple(
            (name, int(factor or 1)) for name, _, factor in (text.partition("*") for text in synonyms.split())
        )
        self.default_text = None if default == "null" else "" if default == '""' else default
        self.default: Any = None if self.default_text is None else self._read(self.default_text)

    def parse(self, text: str) -> Any:
        """The value of its type. Raises KafkaError (INVALID_CONFIG) with Kafka's text."""
        value = self._read(text.strip())
        if isinstance(value, int | float):
            self._check_range(value)
        elif isinstance(value, list):
            if "" in value:
                raise KafkaError(ErrorCode.INVALID_CONFIG, f"Configuration '{self.name}' values must not be empty.")
            if self.replicas and value != ["*"] and not all(map(_REPLICA.fullmatch, value)):
                why = f"{self.name} must be the literal '*' or a list of replicas in the following format: "
                shown = f"[{', '.join(value)}]"
                raise self._invalid(shown, f"{why}[partitionId]:[brokerId],[partitionId]:[brokerId],...")
        if self.choices:
            for part in value if self.list else (value,):
                if part not in self.choices:
                    raise self._invalid(part, f"String must be one of: {', '.join(self.choices)}")
        return value

    def _check_range(self, value: float) -> None:
        if self.minimum <= value <= self.maximum or value == self.exception:
            return
        if self.exception is not None:
            why = f"between {_number(self.minimum)} and {_number(self.maximum)} or equal to {self.exception}"
        elif value < self.minimum:
            why = f"at least {_number(self.minimum)}"
        else:
            why = f"no more than {_number(self.maximum)}"
        raise self._invalid(str(value), f"Value must be {why}")

    def _read(self, text: str) -> Any:
        if self.type == BOOLEAN:
            if text.lower() not in ("true", "false"):
                raise self._invalid(text, "Expected value to be either true or false")
            return text.lower() == "true"
        if self.type in _BITS:
            try:
                value = int(text)
            except ValueError:
                value = 1 << 64
            if not -1 << (_BITS[self.type] - 1) <= value < 1 << (_BITS[self.type] - 1):
                raise self._invalid(text, f"Not a number of type {_type_name(self.type)}")
            return value
        if self.type == DOUBLE:
            try:
                return float(text)
            except ValueError:
                raise self._invalid(text, "Not a number of type DOUBLE") from None
        if self.type == LIST:
            return [part.strip() for part in text.split(",")] if text else []
        return text

    def _invalid(self, text: str, why: str) -> KafkaError:
        return KafkaError(ErrorCode.INVALID_CONFIG, f"Invalid value {text} for configuration {self.name}: {why}")


def _type_name(type: int) -> str:
    return next(name.upper() for name, number in TYPES.items() if number == type)


def _number(value: float) -> str:
    return str(int(value)) if value == int(value) else str(value)


def text(value: Any) -> str | None:
    """A value of any type as Kafka writes it."""
    if value is None:
        return None
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, list):
        return ",".join(value)
    return str(value)


class ConfigDef(Mapping[str, ConfigKey]):
    """Definitions by name, each read when it is first asked for: few of the brokers' are needed to start one."""

    def __init__(self, text: str) -> None:
        self._lines = {line.partition(" ")[0]: line for line in text.strip().split("\n")}
        self._read: dict[str, ConfigKey] = {}

    def __getitem__(self, name: str) -> ConfigKey:
        found = self._read.get(name)
        if found is None:
            found = self._read[name] = ConfigKey(self._lines[name])
        return found

    def __contains__(self, name: object) -> bool:
        return name in self._lines

    def __iter__(self) -> Iterator[str]:
        return iter(self._lines)

    def __len__(self) -> int:
        return len(self._lines)


@cache
def broker() -> Mapping[str, ConfigKey]:
    """The settings of ``server.properties``, by name."""
    from quorate.kafka.config.broker_table import TABLE

    return ConfigDef(TABLE)


@cache
def topic() -> Mapping[str, ConfigKey]:
    from quorate.kafka.config.topic_table import TABLE

    return ConfigDef(TABLE)


@cache
def _alternatives() -> Mapping[str, tuple[str, ...]]:
    groups = [tuple(name for name, _ in definition.synonyms) for definition in topic().values()]
    return {name: names for names in groups for name in names}


def alternatives(name: str) -> tuple[str, ...]:
    """A broker's setting and those that say the same in other units, in the order in which they count."""
    return _alternatives().get(name, (name,))


def check_topic(settings: Mapping[str, str]) -> None:
    """All settings that a topic shall have, each and together. Raises KafkaError (INVALID_CONFIG)."""
    known = topic()
    values = {}
    for name, value in settings.items():
        if name not in known:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown topic config name: {name}")
        values[name] = known[name].parse(value)
    minimum = values.get("min.compaction.lag.ms", 0)
    maximum = values.get("max.compaction.lag.ms", math.inf)
    if minimum > maximum:
        raise KafkaError(
            ErrorCode.INVALID_CONFIG,
            f"conflict topic config setting min.compaction.lag.ms ({minimum}) > max.compaction.lag.ms ({maximum})",
        )
    if values.get("remote.storage.enable"):
        raise KafkaError(
            ErrorCode.INVALID_CONFIG,
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage.",
        )


def parse_broker(name: str, value: str) -> Any:
    """The value of a broker's setting. A default for topics must be valid for topics, too. Raises KafkaError (INVALID_CONFIG)."""
    parsed = broker()[name].parse(value)
    for definition in topic().values():
        for synonym, factor in definition.synonyms:
            if synonym == name:
                definition.parse(_inherited(definition, value, factor))
    return parsed


def _inherited(definition: ConfigKey, value: str, factor: int) -> str:
    """A broker's value in the unit of the topic's setting."""
    if definition.name == "retention.ms":
        # any negative time means for ever
        return str(max(int(value) * factor, -1))
    return value if factor == 1 else str(int(value) * factor)


def topic_entries(own: Mapping[str, str], cluster: Mapping[str, str], get: Callable[[str], Any]) -> list[Message]:
    """What is in force for a topic, by name: rows of CreateTopics' answer (``name``, ``value``, ``read_only``, ``config_source``, ``is_sensitive``).

    ``own``: set for the topic; ``cluster``: set for all brokers; ``get``: ``ServerConfig.get``.
    """
    rows = []
    for name, definition in topic().items():
        value: str | None
        if name in own:
            value, source = own[name], TOPIC_SOURCE
        elif definition.internal:
            continue
        else:
            value, source = _from_broker(definition, cluster, get)
        rows.append({"name": name, "value": value, "read_only": False, "config_source": source, "is_sensitive": False})
    return rows


def _from_broker(
    definition: ConfigKey, cluster: Mapping[str, str], get: Callable[[str], Any]
) -> tuple[str | None, int]:
    known = broker()
    for name, factor in definition.synonyms:
        if name in cluster:
            return _inherited(definition, cluster[name], factor), CLUSTER_SOURCE
        found = get(name)
        if found is not None:
            source = DEFAULT_SOURCE if found == known[name].default else FILE_SOURCE
            return _inherited(definition, text(found) or "", factor), source
    return definition.default_text, DEFAULT_SOURCE
