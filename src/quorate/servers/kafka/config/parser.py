"""The parser of ``server.properties``, the configuration of a Kafka node in KRaft mode.

It accepts and refuses what Kafka's ``KafkaConfig`` does. A setting that is unknown, or that Quorate does not implement,
causes a warning, unless ``unsafe`` refuses it. Errors name the file and line, the variable or the option.
"""

import re
from collections.abc import Iterable, Mapping

from quorate.common.settings import IgnoredSettings, Setting, from_properties
from quorate.errors import ConfigError
from quorate.servers.kafka.config import (
    constraints,
    definitions,
    listeners,
    providers,
    security,
    security_checks,
    unsafe,
    zookeeper_mode,
)
from quorate.servers.kafka.config.listeners import Listeners
from quorate.servers.kafka.config.server import QUORATE_NUMERIC_SETTINGS, QUORATE_SWITCHES, ServerConfig
from quorate.servers.kafka.config.static_settings import StaticSettings
from quorate.servers.kafka.config.supported import IGNORED_PREFIXES, SUPPORTED_SETTINGS, no_effect

METRICS = "quorate.metrics.address"
"""The address for [Prometheus metrics](docs/reference/metrics.md#kafka)."""
VALIDATION = "quorate.produce.validation"
"""With ``headers``, the broker validates only the headers of batches.

That saves CPU time, but lets producers store **malformed records, which stop every consumer of their partition**.
Default: ``records``.
"""
_QUORATE_SETTINGS = (METRICS, VALIDATION, *QUORATE_SWITCHES, *QUORATE_NUMERIC_SETTINGS)
"""The settings that only Quorate has. Apache Kafka ignores them, so both can start from the same file."""
_LISTENER_PREFIX = "listener.name."


def parse(text: str, file: str, hostname: str) -> ServerConfig:
    """Parse the text of a configuration file, as ``build`` does. Raises ConfigError."""
    return build(from_properties(text, file), file, hostname, {}, IgnoredSettings())


def overrides(options: Iterable[str]) -> list[Setting]:
    """Return the settings of ``--override KEY=VALUE`` options. As in Kafka, a key alone has an empty value."""
    pairs = (option.partition("=") for option in options)
    return [Setting(key.strip(), value.strip(), "--override") for key, _, value in pairs]


def build(
    found: Iterable[Setting],
    file: str,
    hostname: str,
    environ: Mapping[str, str],
    ignored: IgnoredSettings,
    *,
    serves: bool = True,
) -> ServerConfig:
    """Validate a node's settings and return its configuration.

    Args:
        found: The settings. As in Java, the last occurrence of a key wins.
        file: The origin to report for a setting that is missing.
        hostname: The host to advertise for listeners that name none.
        environ: The environment variables, for config providers and ``KAFKA_OPTS``.
        ignored: Receives the settings that have no effect.
        serves: False for a command that only works on the directories. Like Kafka's storage tool, it needs no
            credentials, which may be in the server's environment alone.

    Raises:
        ConfigError: The configuration is invalid.
    """
    settings = StaticSettings(*providers.resolve({each.key: each for each in found}, environ, ignored), file)
    known = definitions.broker()
    settings.values = {name: settings.parse(name, name) for name in settings.found if name in known}
    for name, setting in settings.found.items():
        if name not in known and name not in _QUORATE_SETTINGS and not name.startswith(_LISTENER_PREFIX):
            unsafe.check_misspelling(settings, setting)
    _check_required(settings)
    node_id = _node_id(settings)
    own = listeners.parse(settings, hostname)
    voters = listeners.voters(settings, node_id, own.controllers)
    for names, message in constraints.violations(settings.get):
        raise settings.conflict(names, message)
    _check_inter_broker_mechanism(settings, own)
    for name, setting in settings.found.items():
        if name.startswith(_LISTENER_PREFIX):
            _review_listener_setting(settings, setting, own, ignored)
        elif name not in _QUORATE_SETTINGS:
            _review(settings, setting, name, ignored)
    if len(own.controllers) > 1:
        reason = f"only the first listener, {own.controller_name}, is opened"
        ignored.add(settings.found[listeners.CONTROLLER_NAMES], reason)
    values = {name: None if _is_secret(name) else value for name, value in settings.values.items()}
    values.update({name: _quorate_number(settings, name) for name in QUORATE_NUMERIC_SETTINGS if name in settings})
    for name in QUORATE_SWITCHES:
        if name in settings:
            values[name] = _choice(settings, name, "true", "false") == "true"
    texts = {name: each.value for name, each in settings.found.items() if name.startswith(security.PREFIXES)}
    try:
        config = ServerConfig(
            node_id,
            listeners=own.brokers,
            controller_listeners=own.controllers,
            voters=voters,
            log_dirs=_log_dirs(settings),
            controller_listener=own.controller_name,
            controller_protocol=own.protocols[own.controller_name],
            inter_broker_listener=own.inter_broker_name,
            metadata_dir=settings.text("metadata.log.dir"),
            rack=settings.get("broker.rack"),
            values=values,
            file=file,
            security=security.SecurityConfig(texts, file),
            metrics=_metrics(settings),
            trust_batch_headers=_choice(settings, VALIDATION, "records", "headers") == "headers",
        )
        if serves:
            security_checks.check(config, settings.found.values(), environ, ignored)
        config.warnings = list(ignored.warnings)
    except ConfigError as error:
        raise settings.locate(error) from None
    config.locate = settings.locate
    return config


def _is_secret(name: str) -> bool:
    """Return whether the setting may be a secret, which only ``SecurityConfig`` is allowed to hold."""
    definition = definitions.described_key(name)
    return definition is None or definition.type == definitions.PASSWORD


def _check_required(settings: StaticSettings) -> None:
    if "process.roles" not in settings:
        if zookeeper_mode.is_used(settings.found):
            message = "this command needs the settings of KRaft mode: set process.roles and controller.quorum.voters"
            raise settings.error(zookeeper_mode.CONNECT, message)
        raise settings.error("process.roles", "is missing, expected broker, controller or broker,controller")
    if listeners.CONTROLLER_NAMES not in settings:
        raise settings.error(listeners.CONTROLLER_NAMES, "is missing, expected the name of the controllers' listener")
    if "metadata.log.dir" in settings and not settings.text("metadata.log.dir"):
        raise settings.error("metadata.log.dir", "is empty, expected a directory")


def _node_id(settings: StaticSettings) -> int:
    name = "broker.id" if "broker.id" in settings and "node.id" not in settings else "node.id"
    if name not in settings:
        raise settings.error(name, "is missing, expected a number that is unique in the cluster")
    node_id: int = settings.get(name)
    if "broker.id" in settings and settings.get("broker.id") != node_id:
        raise settings.error("broker.id", "differs from node.id, expected the same number")
    highest = listeners.CONTROLLER_ID_MAX if "controller" in settings.get("process.roles") else (1 << 31) - 1
    if not 0 <= node_id <= highest:
        shown = settings.shown(name, settings.text(name))
        raise settings.error(name, f"invalid value {shown}, expected a number from 0 to {highest}")
    return node_id


def _log_dirs(settings: StaticSettings) -> list[str]:
    folders: list[str] = settings.get("log.dirs") or settings.get("log.dir")
    cordoned = settings.get("cordoned.log.dirs")
    if cordoned != ["*"] and not set(cordoned) <= set(folders):
        raise settings.error("cordoned.log.dirs", "expected entries of log.dirs, or only *")
    return folders


def _check_inter_broker_mechanism(settings: StaticSettings, own: Listeners) -> None:
    name, enabled = "sasl.mechanism.inter.broker.protocol", "sasl.enabled.mechanisms"
    if own.protocols.get(own.inter_broker_name, own.inter_broker_name).startswith("SASL"):
        specific = f"{_LISTENER_PREFIX}{own.inter_broker_name.lower()}.{enabled}"
        mechanisms = settings.parse(specific, enabled) if specific in settings else settings.get(enabled)
        if settings.get(name) not in mechanisms:
            shown = settings.shown(name, settings.get(name))
            raise settings.error(name, f"{shown} is not in {specific if specific in settings else enabled}")


# ---- settings without effect


def _review(settings: StaticSettings, setting: Setting, name: str, ignored: IgnoredSettings) -> None:
    """Refuse or report a setting that has no effect. ``name`` is its key without the prefix for a listener."""
    key, known = setting.key, definitions.broker()
    unsafe.check_value(settings, key, name, settings.get("process.roles"))
    if key == "replica.selector.class" and settings.text(key) not in ("", definitions.RACK_AWARE_SELECTOR):
        ignored.add(setting, f"a custom class has no effect here, expected {definitions.RACK_AWARE_SELECTOR}")
    if key in SUPPORTED_SETTINGS or (key.startswith(security.PREFIXES) and security.is_supported(key)):
        return
    if name in known:
        if key != name or settings.get(name) != known[name].default:
            ignored.add(setting, f"this Kafka setting {no_effect(key)}")
    elif name.startswith(IGNORED_PREFIXES):
        ignored.add(setting, f"this setting {no_effect(key)}")
    elif name in definitions.topic() and definitions.topic()[name].synonyms:
        default = definitions.topic()[name].synonyms[0][0]
        ignored.add(setting, f"this is a topic setting, which has no effect here; did you mean {default}?")
    else:
        prefix = key.removesuffix(name)
        ignored.add_unknown(setting, [prefix + each for each in (*known, *_QUORATE_SETTINGS)])


def _review_listener_setting(
    settings: StaticSettings, setting: Setting, own: Listeners, ignored: IgnoredSettings
) -> None:
    """Validate a setting of the form ``listener.name.LISTENER.[MECHANISM.]KEY``. LISTENER is in lower case."""
    key = setting.key
    prefixes = [prefix for name in own.protocols if key.startswith(prefix := f"{_LISTENER_PREFIX}{name.lower()}.")]
    # Look for typos by comparing with this node's listeners. Without a protocol map, ``own.protocols`` also has the
    # four protocols as listener names, although no node uses them.
    used = [each.name for each in (*own.brokers, *own.controllers)]
    if not any(key.startswith(f"{_LISTENER_PREFIX}{name.lower()}.") for name in used):
        unsafe.check_listener_name(settings, setting, used)
    if not prefixes:
        ignored.add(setting, f"there is no such listener, expected one of {', '.join(used).lower()}")
        return
    name = definitions.MECHANISM_PREFIX.sub("", key.removeprefix(max(prefixes, key=len)), count=1)
    if name in definitions.broker():
        settings.values[key] = settings.parse(key, name)
    else:
        unsafe.check_misspelling(settings, setting, key.removesuffix(name))
    if not definitions.LISTENER_LIMIT.fullmatch(key):
        _review(settings, setting, name, ignored)


# ---- settings that only Quorate has


def _quorate_number(settings: StaticSettings, name: str) -> int:
    text, (_, minimum) = settings.text(name), QUORATE_NUMERIC_SETTINGS[name]
    if not (text.isascii() and text.isdigit() and len(text) < 20 and minimum <= int(text) < 1 << 40):
        shown = settings.shown(name, text)
        raise settings.error(name, f"invalid value {shown}, expected a number from {minimum} to {(1 << 40) - 1}")
    return int(text)


def _choice(settings: StaticSettings, name: str, default: str, other: str) -> str:
    """Return the value of a setting that is either ``default`` or ``other``."""
    text = settings.text(name) or default
    if text not in (default, other):
        raise settings.error(name, f"invalid value {settings.shown(name, text)}, expected {default} or {other}")
    return text


def _metrics(settings: StaticSettings) -> tuple[str, int] | None:
    text = settings.text(METRICS)
    if not text:
        return None
    host, colon, port = text.rpartition(":")
    if not colon or not re.fullmatch(r"[0-9]{1,5}", port) or not 0 < int(port) <= 0xFFFF or "/" in host:
        shown = settings.shown(METRICS, text)
        raise settings.error(METRICS, f"invalid address {shown}, expected HOST:PORT, or :PORT for all addresses")
    return host.strip("[]"), int(port)
