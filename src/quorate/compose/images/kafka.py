"""Kafka's images: Apache's, Confluent's, Bitnami's, wurstmeister's and Debezium's.

One broker in ZooKeeper mode runs as it is written (decision 50). Several brokers with the same ensemble and chroot
are translated: each becomes a controller too, and they store nothing in ZooKeeper.
"""

import re
from collections.abc import Sequence
from typing import Final

from quorate.common import properties
from quorate.common.settings import IgnoredSettings, from_properties
from quorate.compose.container import Container
from quorate.compose.images.broker import Broker
from quorate.compose.images.zookeeper import ZooKeeper
from quorate.compose.network import DOCKER_HOST
from quorate.compose.server import Server
from quorate.compose.shell import Call
from quorate.kafka.config import (
    bitnami,
    java_options,
    parser,
    script_variables,
    security,
    supported,
    variables,
    zookeeper_mode,
)
from quorate.kafka.config.server import InitialTopic, ScramUser
from quorate.node.kafka.first_start import FirstStart

_BASE_FILES: Final = {
    "wurstmeister": "/opt/kafka/config/server.properties",
    "apache": "/etc/kafka/docker/server.properties",
}
"""The file of an image's default settings, which a mount may replace."""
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
_SCRAM: Final = re.compile(r"(SCRAM-SHA-\d+)=\[([^\]]*)\]")


class Kafka(Broker):
    """A node with the settings of its image's variables, or of the file that its command names."""

    STARTS = "run|launch|start|start-kafka|kafka-server-start"
    SIGNATURE = r"docker/(run|launch)|/run\.sh|start-kafka|kafka-server-start"
    TOOLS = "kafka-storage|kafka-topics|kafka-configs"

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        overrides = parser.overrides(start.values("--override"))
        if start.program == "kafka-server-start" and container.files.is_file(start.arguments[0]):
            file = container.files.absolute(start.arguments[0])
            settings = [*from_properties(self._read(file), file), *overrides]
            self.java_environment = container.environment
        else:
            for publisher, path in _BASE_FILES.items():
                if publisher in container.image and container.files.is_file(path):
                    container.files.mount(variables.MOUNTED_FILE, container.files.find(path))
            files = bitnami.ImageFiles(container.files.is_file, self._read)
            image = variables.read(self._variables(), overrides, self.ignored, image_name=container.image, files=files)
            settings, self.java_environment = image.settings, image.environ
            self.first_start = FirstStart(image.cluster_id, image.scram_users, list(image.initial_topics))
        self.settings = {each.key: each for each in settings}
        for call in tools:
            self._apply_tool(call)
        if self.get("authorizer.class.name").endswith(("auth.SimpleAclAuthorizer", "authorizer.AclAuthorizer")):
            self.put("authorizer.class.name", security.AUTHORIZER)  # This is their successor.
        if not any(key.endswith(supported.URL_SETTINGS) for key in self.settings):
            # Elsewhere, Quorate refuses these. As in Kafka, a test's broker accepts unsigned tokens in spite of them.
            for key in [key for key in self.settings if "sasl.oauthbearer.expected." in key]:
                self.ignored.add(self.settings.pop(key), "has no effect on unsigned tokens")
        # A broker cannot secure its znodes, so one that should is translated, and has none.
        self._secures_znodes = False
        for key, off in zookeeper_mode.SECURITY.items():
            self._secures_znodes |= self.get(key, off).lower() != off
            self.settings.pop(key, None)
        self._zookeeper = None
        if zookeeper_mode.is_used(self.settings):
            self._zookeeper = zookeeper_mode.ZooKeeperSettings(self.settings, IgnoredSettings())
        written_id = self.get("node.id", self.get("broker.id")).strip()
        self.id = int(written_id) if written_id.isdecimal() else None

    def _read(self, path: str) -> str:
        return properties.decode(self.container.files.read(path), path)

    def _variables(self) -> dict[str, str]:
        """Return the variables, with the answers that wurstmeister's script would get from Docker."""
        container = self.container
        found = (_CONFLUENT_LOCAL if "confluent-local" in container.image else {}) | container.environment
        if "debezium" in container.image and not found.keys() & {"ZOOKEEPER_CONNECT", "KAFKA_ZOOKEEPER_CONNECT"}:
            found = _debezium_kraft(found) | found
        if "bitnami" in container.image and "SASL_" in str(found) and java_options.JAAS_FILE not in str(found):
            found = _BITNAMI_LOGINS | found
        inside = found.get("KAFKA_PORT", "")
        port = str(container.published(int(inside) if inside.isdecimal() else 9092) or inside or 9092)
        if not found.keys() & {"KAFKA_LISTENERS", "KAFKA_ADVERTISED_LISTENERS"} and "wurstmeister" in container.image:
            if found.get("HOSTNAME_COMMAND"):
                found.setdefault("KAFKA_ADVERTISED_HOST_NAME", DOCKER_HOST)
            if container.files.find(script_variables.DOCKER_SOCKET).source:
                found.setdefault("KAFKA_ADVERTISED_PORT", port)
        for command, output in (("HOSTNAME_COMMAND", DOCKER_HOST), ("PORT_COMMAND", port)):
            if found.pop(command, ""):
                container.notices.append(f"{command} is not run; {output} replaces its output")
                found = {name: value.replace(f"_{{{command}}}", output) for name, value in found.items()}
        return found

    def accept(self, call: Call) -> bool:
        servers = ",".join(call.values("--bootstrap-server", "--zookeeper"))
        address = self.container.network.address_of(servers.partition(":")[0])
        own = {self.container.network.address} | {each for each, _ in self._ensemble(())}
        if call.program != "kafka-topics" or "--create" not in call.arguments or address not in own:
            return False
        self._apply_tool(call)
        return True

    def _apply_tool(self, call: Call) -> None:
        """Take over the cluster id, the users and the topics that the start script creates."""
        credentials = _SCRAM.findall(" ".join(call.arguments))
        if (call.program == "kafka-configs" and not credentials) or "--delete" in call.arguments:
            raise self.container.command_origin.error(f"{call.program} is not run; call it from your tests instead")
        for mechanism, text in credentials:
            fields = dict(re.findall(r'(\w+)="?([^,"]*)', text))
            name = fields.get("name") or call.values("--entity-name")[0]
            self.first_start.scram_users.append(ScramUser(mechanism, name, fields["password"]))
        for cluster_id in call.values("--cluster-id") + call.values("-t"):
            if re.fullmatch(r"[\w-]{22}", cluster_id):
                self.first_start.cluster_id = cluster_id
        if "--create" in call.arguments:
            (name,) = call.values("--topic")
            (partitions,) = call.values("--partitions") or [self.get("num.partitions", "1")]
            (replicas,) = call.values("--replication-factor") or [self.get("default.replication.factor", "1")]
            config = dict(each.split("=", 1) for each in call.values("--config"))
            policy = config.pop("cleanup.policy", "")
            self.first_start.topics.append(InitialTopic(name, int(partitions), int(replicas), policy))
            self.container.notices += [f"the topic {name} is created without {key}" for key in config]

    def _ensemble(self, servers: Sequence[Server]) -> set[tuple[str, str]]:
        """Return the address of each member of its ensemble, with the chroot. Brokers may name different members."""
        if self._zookeeper is None:
            return set()
        addresses = {self.container.network.address_of(host) for host, _ in self._zookeeper.servers}
        for each in servers:
            if isinstance(each, ZooKeeper) and each.container.network.address in addresses:
                addresses |= each.ensemble
        return {(address, self._zookeeper.chroot) for address in addresses}

    def meet(self, servers: Sequence[Server]) -> None:
        super().meet(servers)
        if self._zookeeper is None:
            return
        ensemble = self._ensemble(servers)
        brokers = [each for each in servers if isinstance(each, Kafka) and each._ensemble(servers) & ensemble]
        reachable = {each.container.network.address for each in servers if isinstance(each, ZooKeeper) and each.is_open}
        if len(brokers) == 1 and not self._secures_znodes and any(address in reachable for address, _ in ensemble):
            self.id = self._zookeeper.generated_id if self.id is None else self.id
            return
        self.container.notices.append("it runs in KRaft mode, and stores nothing in ZooKeeper")
        self.settings = self._zookeeper.broker_settings()
        self.first_start.cluster_id = ""
        self.join(brokers, self._zookeeper.generated_id)
        if "confluent" in self.container.image:
            # The image has Kafka's defaults, which ``variables`` has lowered for a single broker.
            for key, setting in self.settings.items():
                if key.endswith(".replication.factor") and setting.source == variables.SOURCE:
                    self.put(key, min(len(brokers), 3))


def _debezium_kraft(found: dict[str, str]) -> dict[str, str]:
    """Return the defaults of Debezium's image in KRaft mode."""
    roles = found.get("NODE_ROLE", "combined").replace("combined", "broker,controller")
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
