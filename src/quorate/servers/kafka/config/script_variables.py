"""Environment variables that are not Kafka settings, but are read by the start scripts of container images.

This module handles those of wurstmeister's and Debezium's images, and those for JMX and Confluent's tools. It also has
the images' default variables, which apply in Quorate's image and in the containers of compose files.

Every function raises ConfigError for a variable that is invalid, or that cannot be ignored safely.
"""

import os
import re
from collections.abc import Mapping
from pathlib import Path

from quorate.common.settings import IgnoredSettings, Setting
from quorate.errors import ConfigError
from quorate.servers.kafka.config import java_options
from quorate.servers.kafka.config.server import InitialTopic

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
"""The variables that hold shell commands, each with the variables that can replace it.

A command's output is needed if a value refers to it, or if none of its replacements is set.
"""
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
_CONFLUENT_LOCAL = {
    "KAFKA_NODE_ID": "1",
    "KAFKA_PROCESS_ROLES": "broker,controller",
    "KAFKA_LISTENERS": "PLAINTEXT://localhost:29092,CONTROLLER://localhost:29093,PLAINTEXT_HOST://0.0.0.0:9092",
    "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://localhost:29092,PLAINTEXT_HOST://localhost:9092",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT",
    "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
    "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@localhost:29093",
    "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "1",
    "KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR": "1",
    "KAFKA_TRANSACTION_STATE_LOG_MIN_ISR": "1",
    "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
}
"""The variables that the image confluent-local sets."""
_BITNAMI_LOGINS = {
    "KAFKA_CLIENT_USERS": "user",
    **{f"KAFKA_{name}": "bitnami" for name in ("CLIENT_PASSWORDS", "INTER_BROKER_PASSWORD", "CONTROLLER_PASSWORD")},
}
"""The publicly known default credentials of Bitnami's image.

Quorate's own image does not set them, because it listens beyond loopback.
"""
_DEBEZIUM_ROLES = {"combined": "broker,controller", "broker": "broker", "controller": "controller"}


def image_defaults(image_name: str, environ: Mapping[str, str]) -> Mapping[str, str]:
    """Return the variables that the image sets itself, which ``environ`` overrides. Raises ConfigError.

    ``image_name`` is empty inside Quorate's own image. In that case, the variable ``NODE_ROLE`` is taken as a sign that
    the configuration was written for Debezium's image.
    """
    if "confluent-local" in image_name:
        return _CONFLUENT_LOCAL
    if "bitnami" in image_name:
        text = " ".join([*environ, *environ.values()])
        return _BITNAMI_LOGINS if "SASL_" in text and java_options.JAAS_FILE not in text else {}
    names_roles = any(name.endswith("_PROCESS_ROLES") for name in environ)
    has_node_role = environ.get("NODE_ROLE") in _DEBEZIUM_ROLES and not names_roles
    has_zookeeper = any(name.endswith("ZOOKEEPER_CONNECT") for name in environ)
    is_own_image = not image_name or "quorate" in image_name
    is_debezium = "debezium" in image_name or (is_own_image and has_node_role)
    return _debezium_kraft(environ) if is_debezium and not has_zookeeper else {}


def _debezium_kraft(found: Mapping[str, str]) -> dict[str, str]:
    """Return the defaults of Debezium's image in KRaft mode."""
    roles = _DEBEZIUM_ROLES.get(found.get("NODE_ROLE") or "combined")
    if roles is None:
        raise ConfigError(f"expected one of {', '.join(_DEBEZIUM_ROLES)}", "NODE_ROLE")
    listeners = {"broker": "PLAINTEXT://:9092", "controller": "CONTROLLER://:9093"}
    node_id = found.get("NODE_ID") or found.get("BROKER_ID") or "1"
    return {
        "KAFKA_NODE_ID": node_id,
        "KAFKA_PROCESS_ROLES": roles,
        "KAFKA_LISTENERS": ",".join(listeners[role] for role in roles.split(",")),
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": f"{node_id}@localhost:9093",
        **{name: value for name, value in _CONFLUENT_LOCAL.items() if name.endswith(("_FACTOR", "_ISR"))},
    }


def _is_debezium(environ: Mapping[str, str]) -> bool:
    """Return whether the variables select the ZooKeeper mode of Debezium's image."""
    others = [f"KAFKA_{prefix}{name}" for prefix in ("", "CFG_") for name in ("PROCESS_ROLES", "ZOOKEEPER_CONNECT")]
    return bool(environ.get("ZOOKEEPER_CONNECT")) and not any(map(environ.get, (*others, "CLUSTER_ID")))


def translate(environ: Mapping[str, str], ignored: IgnoredSettings) -> dict[str, str]:
    """Return the environment with Debezium's variables under the usual names. Report those that have no effect."""
    result = dict(environ)
    if _is_debezium(environ):
        for own, usual in _DEBEZIUM.items():
            # Treat a URL as unset, because Kubernetes sets KAFKA_PORT to one.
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
    # As in a shell's IFS, each character is a separator. Compose files spell a newline as $'\n'.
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
