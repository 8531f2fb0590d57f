"""The definitions of all broker and topic settings of Kafka 4.4: types, defaults, valid values and synonyms.

The data is in ``broker_table`` and ``topic_table``. Error messages are those of Kafka's ``ConfigDef``.
"""

import math
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from ipaddress import ip_address
from typing import Any, Final

from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.compression import NAMES as CODEC_NAMES

BOOLEAN, STRING, INT, SHORT, LONG, DOUBLE, LIST, CLASS, PASSWORD = range(1, 10)
"""The type codes of DescribeConfigs."""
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
MECHANISM_PREFIX: Final = re.compile(r"(?:plain|scram-sha-256|scram-sha-512|oauthbearer|gssapi)\.|")
LISTENER_LIMIT: Final = re.compile(r"listener\.name\.[^.]+\.max\.connections")
"""The name of one listener's ``max.connections``."""
RACK_AWARE_SELECTOR: Final = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
"""The only supported value of ``replica.selector.class``."""
OVERRIDES: Final = "max.connections.per.ip.overrides"
_OVERRIDE: Final = re.compile(r"\s*([0-9a-zA-Z%._:-]+?)\s*:\s*([0-9]{1,10})\s*")
_ASSIGNORS: Final = {
    "uniform": "uniform",
    "range": "range",
    "org.apache.kafka.coordinator.group.assignor.UniformAssignor": "uniform",
    "org.apache.kafka.coordinator.group.assignor.RangeAssignor": "range",
}
"""The short name of each built-in assignor, by the names that ``group.consumer.assignors`` accepts."""
_INTEGER: Final = re.compile(r"[+-]?\d{1,100}")
_DOUBLE: Final = re.compile(r"[+-]?(Infinity|NaN|([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?[dDfF]?)")
"""The decimal numbers that Java parses. Python also accepts forms such as ``1_000`` and ``inf``."""
_BITS: Final = {SHORT: 16, INT: 32, LONG: 64}

TOPIC_SOURCE, BROKER_SOURCE, CLUSTER_SOURCE, FILE_SOURCE, DEFAULT_SOURCE = range(1, 6)
"""The source codes of DescribeConfigs: the topic, this broker, all brokers, the configuration file, or the default."""


class ConfigKey:
    """The definition of one setting (Kafka's ``ConfigDef.ConfigKey``).

    Attributes:
        type: One of ``TYPES``.
        default: The parsed default: an int, float, bool, str, list of str, or None.
        minimum: The lowest valid number.
        maximum: The highest valid number.
        exception: A number that is valid although it is out of range.
        choices: The valid values of a string, or of each element of a list. Empty if any value is valid.
        update: "each" if it can be changed at run time for one broker, "all" if also for the cluster, "" if read-only.
        internal: Whether it is hidden unless it is set.
        synonyms: The broker settings that supply a topic setting's default; the first one that is set wins. Each
            comes with the factor that converts its hours or minutes to milliseconds.
    """

    def __init__(self, line: str) -> None:
        """Parse a line of a table.

        The line has the name, type and default. Any of ``1..9``, ``a|b``, ``anycase``, ``nonempty``, ``replicas``,
        ``each`` or ``all``, and ``internal`` may follow, and then ``<`` and the synonyms.
        """
        plain, _, synonyms = line.partition(" < ")
        self.name, type, default, *rest = plain.split(" ")
        self.type = TYPES[type]
        self.list = self.type == LIST
        """Whether the value is a comma-separated list, to which IncrementalAlterConfigs may append."""
        self.minimum, self.maximum = -math.inf, math.inf
        self.exception: int | None = None
        self.choices: tuple[str, ...] = ()
        self.any_case = "anycase" in rest
        """Whether ``choices``, which are then in upper case, may be written in any case."""
        self.non_empty = "nonempty" in rest or self.type == CLASS
        self.replicas = "replicas" in rest
        """Whether the value is a list of replicas as PARTITION:BROKER, or * for all."""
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
        """Parse and validate a value. Raises KafkaError (INVALID_CONFIG) with Kafka's message."""
        value = self._read(text.strip())
        if self.non_empty and not value:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Configuration '{self.name}' must not be empty.")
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
                if (part.upper() if self.any_case else part) not in self.choices:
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
            value = int(text) if _INTEGER.fullmatch(text) else 1 << 64
            if not -1 << (_BITS[self.type] - 1) <= value < 1 << (_BITS[self.type] - 1):
                raise self._invalid(text, f"Not a number of type {_type_name(self.type)}")
            return value
        if self.type == DOUBLE:
            if not _DOUBLE.fullmatch(text):
                raise self._invalid(text, "Not a number of type DOUBLE")
            return float(text.rstrip("dDfF"))
        if self.type == LIST:
            return list(dict.fromkeys(part.strip() for part in text.split(","))) if text else []
        return text

    def _invalid(self, text: str, why: str) -> KafkaError:
        return KafkaError(ErrorCode.INVALID_CONFIG, f"Invalid value {text} for configuration {self.name}: {why}")


def _type_name(type: int) -> str:
    return next(name.upper() for name, number in TYPES.items() if number == type)


def _number(value: float) -> str:
    return str(int(value)) if value == int(value) else str(value)


def text(value: Any) -> str | None:
    """Format a value of any type as Kafka does."""
    if value is None:
        return None
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, list):
        return ",".join(value)
    return str(value)


class ConfigDef(Mapping[str, ConfigKey]):
    """Definitions by name. Each is parsed on first use, because a broker needs few of them to start."""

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
    """Return the definitions of the settings in ``server.properties``, by name."""
    from quorate.servers.kafka.config.broker_table import TABLE

    return ConfigDef(TABLE)


@cache
def topic() -> Mapping[str, ConfigKey]:
    """Return the definitions of the topic settings, by name."""
    from quorate.servers.kafka.config.topic_table import TABLE

    return ConfigDef(TABLE)


@cache
def _alternatives() -> Mapping[str, tuple[str, ...]]:
    groups = [tuple(name for name, _ in definition.synonyms) for definition in topic().values()]
    return {name: names for names in groups for name in names}


def alternatives(name: str) -> tuple[str, ...]:
    """Return a broker setting and its equivalents in other units, in order of precedence."""
    return _alternatives().get(name, (name,))


def check_topic(settings: Mapping[str, str]) -> None:
    """Validate a topic's settings, individually and in combination. Raises KafkaError (INVALID_CONFIG)."""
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
            "Tiered Storage functionality is disabled in the broker. "
            "Topic cannot be configured with remote log storage.",
        )


def broker_key(name: str) -> ConfigKey | None:
    """Return the definition of a broker setting, or of one listener's ``max.connections``. None if it is unknown."""
    return broker().get("max.connections" if LISTENER_LIMIT.fullmatch(name) else name)


def described_key(name: str) -> ConfigKey | None:
    """Return the definition of a broker setting with or without a listener's prefix. None if it is unknown."""
    return broker().get(re.sub(rf"^listener\.name\.[^.]+\.(?:{MECHANISM_PREFIX.pattern})", "", name))


def parse_broker(name: str, value: str) -> Any:
    """Parse a broker setting.

    If it is the default of a topic setting, its value must be valid for that setting too. Raises KafkaError
    (INVALID_CONFIG).
    """
    parsed = (broker_key(name) or broker()[name]).parse(value)
    if name == OVERRIDES:
        parse_overrides(parsed)
    elif name == "group.consumer.assignors":
        assignor_names(parsed)
    elif name.endswith(".topic.compression.codec") and not 0 <= parsed < len(CODEC_NAMES):
        codecs = ", ".join(f"{number} ({codec})" for number, codec in enumerate(CODEC_NAMES))
        raise KafkaError(ErrorCode.INVALID_CONFIG, f"Unknown compression type id: {parsed}, expected one of {codecs}")
    for definition in topic().values():
        for synonym, factor in definition.synonyms:
            if synonym == name:
                definition.parse(_inherited(definition, value, factor))
    return parsed


def parse_overrides(value: str) -> dict[str, int]:
    """Return the limits of ``max.connections.per.ip.overrides`` by normalized IP address or by host name.

    Raises KafkaError (INVALID_CONFIG).
    """
    limits = {}
    for entry in filter(str.strip, value.split(",")):
        match = _OVERRIDE.fullmatch(entry)
        if match is None:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"invalid override {entry!r}, expected HOST:COUNT")
        try:
            host = str(ip_address(match[1]))
        except ValueError:
            host = match[1]
        limits[host] = int(match[2])
    return limits


def assignor_names(value: list[str]) -> tuple[str, ...]:
    """Return the short names of ``group.consumer.assignors``. Raises KafkaError (INVALID_CONFIG) for a custom class."""
    if not value or not _ASSIGNORS.keys() >= set(value):
        raise KafkaError(
            ErrorCode.INVALID_CONFIG, f"invalid assignors {text(value)!r}, expected uniform, range or both"
        )
    return tuple(_ASSIGNORS[name] for name in value)


def _inherited(definition: ConfigKey, value: str, factor: int) -> str:
    """Convert a broker setting's value to the unit of the topic setting."""
    if definition.name == "retention.ms":
        # Any negative time means unlimited retention.
        return str(max(int(value) * factor, -1))
    return value if factor == 1 else str(int(value) * factor)


def topic_entries(own: Mapping[str, str], cluster: Mapping[str, str], get: Callable[[str], Any]) -> list[Message]:
    """Return a topic's effective settings as rows of the CreateTopics response.

    Each row has ``name``, ``value``, ``read_only``, ``config_source`` and ``is_sensitive``.

    Args:
        own: The topic's overrides.
        cluster: The dynamic settings for all brokers.
        get: ``ServerConfig.get``.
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
