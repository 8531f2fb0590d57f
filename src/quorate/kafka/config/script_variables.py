"""The variables that the start scripts of wurstmeister's and Debezium's images read, and those for JMX and Confluent.

Every function raises ConfigError for a variable that is invalid, or that cannot be ignored safely.
"""

import os
import re
from collections.abc import Mapping
from pathlib import Path

from quorate.common.settings import IgnoredSettings, Setting
from quorate.errors import ConfigError
from quorate.kafka.config.server import InitialTopic

VOLUME_DIR = "/kafka"
DOCKER_SOCKET = "/var/run/docker.sock"

_DEBEZIUM = {
    "ZOOKEEPER_CONNECT": "KAFKA_ZOOKEEPER_CONNECT",
    "NODE_ID": "KAFKA_BROKER_ID",
    "BROKER_ID": "KAFKA_BROKER_ID",
    "HOST_NAME": "KAFKA_HOST_NAME",
    "PORT": "KAFKA_PORT",
    "ADVERTISED_HOST_NAME": "KAFKA_ADVERTISED_HOST_NAME",
    "ADVERTISED_PORT": "KAFKA_ADVERTISED_PORT",
}
_COMMANDS = {
    "BROKER_ID_COMMAND": ("KAFKA_BROKER_ID", "KAFKA_CFG_BROKER_ID"),
    "RACK_COMMAND": ("KAFKA_BROKER_RACK",),
    "HOSTNAME_COMMAND": ("KAFKA_ADVERTISED_HOST_NAME", "KAFKA_LISTENERS"),
    "PORT_COMMAND": ("PORT_COMMAND",),
    "CUSTOM_INIT_SCRIPT": (),
}
"""The variables that hold shell commands. The output is needed if a value refers to it, or none of these is set."""
_WITHOUT_EFFECT = {
    re.compile(r"JMX_?PORT"): "there is no JMX; metrics are served at quorate.metrics.address",
    re.compile(r"CONFLUENT_(METRICS|SUPPORT)_\w+"): "nothing is reported to Confluent's tools",
}
NAMES = "|".join(["CREATE_TOPICS", *_DEBEZIUM, *_COMMANDS, *(each.pattern for each in _WITHOUT_EFFECT)])
"""A pattern for the variables of this module that do not start with ``KAFKA_``."""
_TOPIC = re.compile(
    r"(?P<name>[\w.-]+):0*(?P<partitions>[1-9][0-9]{0,8}):0*(?P<replicas>[1-9][0-9]{0,3})"
    r"(?::(?P<policy>compact|delete|compact,delete|delete,compact)?)?"
)
_SOURCE = "the environment"


def _is_debezium(environ: Mapping[str, str]) -> bool:
    """Return whether the variables select the ZooKeeper mode of Debezium's image."""
    others = [f"KAFKA_{prefix}{name}" for prefix in ("", "CFG_") for name in ("PROCESS_ROLES", "ZOOKEEPER_CONNECT")]
    return bool(environ.get("ZOOKEEPER_CONNECT")) and not any(map(environ.get, (*others, "CLUSTER_ID")))


def translate(environ: Mapping[str, str], ignored: IgnoredSettings) -> dict[str, str]:
    """Return the environment with Debezium's variables under the usual names. Report those that have no effect."""
    result = dict(environ)
    if _is_debezium(environ):
        for own, usual in _DEBEZIUM.items():
            # Kubernetes sets KAFKA_PORT to a URL.
            if environ.get(own) and (not result.get(usual) or "://" in result[usual]):
                result[usual] = environ[own]
        result.setdefault("KAFKA_BROKER_ID", "1")
    for variable, replacements in _COMMANDS.items():
        if environ.get(variable):
            is_referenced = any(f"_{{{variable}}}" in value for value in environ.values())
            if is_referenced or not any(map(result.get, replacements)):
                raise ConfigError("commands are not run, expected their results in the KAFKA_* variables", variable)
            ignored.add(Setting(variable, "", _SOURCE), "has no effect, because no setting uses its output")
    for variable in sorted(environ):
        for pattern, reason in _WITHOUT_EFFECT.items():
            if environ[variable] and pattern.fullmatch(variable):
                ignored.add(Setting(variable, "", _SOURCE), f"has no effect here: {reason}")
    names_port = any(map(result.get, ("KAFKA_ADVERTISED_PORT", "KAFKA_LISTENERS", "KAFKA_ADVERTISED_LISTENERS")))
    if result.get("KAFKA_ADVERTISED_HOST_NAME") and not names_port and Path(DOCKER_SOCKET).is_socket():
        ignored.warnings.append(
            f"{DOCKER_SOCKET} is not used to find the published port; set KAFKA_ADVERTISED_PORT if that port differs"
        )
    return result


def log_dir(environ: Mapping[str, str]) -> tuple[str, str]:
    """Return the directory on which the image expects a volume, and its log directory."""
    if environ.get("ZOOKEEPER_CONNECT"):
        volume = os.path.join(VOLUME_DIR, "data")
        return volume, os.path.join(volume, environ.get("KAFKA_BROKER_ID", "1"))
    return VOLUME_DIR, os.path.join(VOLUME_DIR, f"kafka-logs-{environ.get('HOSTNAME', '')}")


def initial_topics(environ: Mapping[str, str], ignored: IgnoredSettings) -> list[InitialTopic]:
    """Return the topics of ``KAFKA_CREATE_TOPICS`` and of Debezium's ``CREATE_TOPICS``.

    An invalid entry is reported and skipped. The images create the topics in a background job, whose failure does not
    stop the broker.
    """
    topics: dict[str, InitialTopic] = {}
    # As in a shell's IFS, each character separates. Compose files spell a newline as $'\n'.
    separators = environ.get("KAFKA_CREATE_TOPICS_SEPARATOR", ",").replace(r"$'\n'", "\n")
    for variable, characters in (("KAFKA_CREATE_TOPICS", separators), ("CREATE_TOPICS", ",")):
        text = environ.get(variable, "").translate(dict.fromkeys(map(ord, characters), "\0"))
        for entry in filter(None, (each.strip().strip("\"'") for each in text.split("\0"))):
            match = _TOPIC.fullmatch(entry)
            if match is None:
                expected = "NAME:PARTITIONS:REPLICAS[:compact|delete], such as orders:3:1"
                ignored.add(Setting(variable, "", _SOURCE), f"{entry!r} creates no topic, expected {expected}")
                continue
            topic = InitialTopic(match["name"], int(match["partitions"]), int(match["replicas"]), match["policy"] or "")
            topics.setdefault(topic.name, topic)
    return list(topics.values())
