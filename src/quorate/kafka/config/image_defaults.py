"""The variables that an original image sets itself, for Quorate's image and for the containers of compose files."""

from collections.abc import Mapping
from typing import Final

from quorate.errors import ConfigError
from quorate.kafka.config import java_options

_CONFLUENT_LOCAL: Final = {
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
_BITNAMI_LOGINS: Final = {
    "KAFKA_CLIENT_USERS": "user",
    **{f"KAFKA_{name}": "bitnami" for name in ("CLIENT_PASSWORDS", "INTER_BROKER_PASSWORD", "CONTROLLER_PASSWORD")},
}
"""The well-known defaults of Bitnami's image. Quorate's own image lacks them, because it listens beyond loopback."""
_DEBEZIUM_ROLES: Final = {"combined": "broker,controller", "broker": "broker", "controller": "controller"}


def of(image_name: str, environ: Mapping[str, str]) -> Mapping[str, str]:
    """Return the defaults that ``environ`` overrides. Raises ConfigError.

    In Quorate's image, ``image_name`` is empty. There, ``NODE_ROLE`` shows that the variables are for Debezium's.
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
