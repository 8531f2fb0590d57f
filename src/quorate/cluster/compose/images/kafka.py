"""Kafka's images: Apache's, Confluent's, Bitnami's, wurstmeister's and Debezium's.

One broker in ZooKeeper mode runs as it is configured (``kafka.config.zookeeper_mode``). Several brokers with the same
ensemble and chroot are converted to KRaft mode: each becomes a controller too, and they store nothing in ZooKeeper.
"""

import re
from collections.abc import Sequence
from typing import Final

from quorate.cluster.compose.container import Container
from quorate.cluster.compose.images.broker import Broker
from quorate.cluster.compose.images.zookeeper import ZooKeeper
from quorate.cluster.compose.network import DOCKER_HOST
from quorate.cluster.compose.server import Home, Server
from quorate.cluster.compose.shell import Call
from quorate.cluster.member import MemberSpec
from quorate.common import properties
from quorate.common.settings import IgnoredSettings, from_properties
from quorate.node.kafka.first_start import FirstStart
from quorate.servers.kafka.config import (
    bitnami,
    parser,
    script_variables,
    security,
    supported,
    variables,
    zookeeper_mode,
)
from quorate.servers.kafka.config.server import InitialTopic, ScramUser

_BASE_FILES: Final = {
    "wurstmeister": "/opt/kafka/config/server.properties",
    "apache": "/etc/kafka/docker/server.properties",
}
"""The file of an image's default settings, which a mount may replace."""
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
            # Use the authorizer that replaces these two in KRaft mode.
            self.put("authorizer.class.name", security.AUTHORIZER)
        if not any(key.endswith(supported.URL_SETTINGS) for key in self.settings):
            # Quorate normally refuses these settings with unsigned tokens. Here they are ignored with a warning,
            # because Kafka accepts unsigned tokens regardless of them.
            for key in [key for key in self.settings if "sasl.oauthbearer.expected." in key]:
                self.ignored.add(self.settings.pop(key), "has no effect on unsigned tokens")
        # Quorate's broker cannot secure its znodes. A broker that is configured to do so is converted to KRaft mode, in
        # which it has no znodes.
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
        found = dict(container.environment)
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
        creates_topic = call.program == "kafka-topics" and "--create" in call.arguments
        creates_user = call.program == "kafka-configs" and bool(_SCRAM.search(" ".join(call.arguments)))
        if not (creates_topic or creates_user) or address not in own:
            return False
        self._apply_tool(call)
        return True

    def _apply_tool(self, call: Call) -> None:
        """Record the cluster id, users and topics that a call of a Kafka tool would create, for the first start."""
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
        """Return the address of each member of this broker's ZooKeeper ensemble, paired with the chroot.

        The result includes members that the broker does not name, because brokers may name different members.
        """
        if self._zookeeper is None:
            return set()
        addresses = {self.container.network.address_of(host) for host, _ in self._zookeeper.servers}
        for each in servers:
            if isinstance(each, ZooKeeper) and each.container.network.address in addresses:
                addresses |= each.ensemble
        return {(address, self._zookeeper.chroot) for address in addresses}

    def member(self, home: Home) -> MemberSpec:
        # Every node needs all users. An init job names only one broker, but the users are created by the controller
        # that becomes the leader first.
        users = self.first_start.scram_users
        for each in self.cluster:
            users += [user for user in each.first_start.scram_users if user not in users]
        return super().member(home)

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
            # The module ``kafka.config.variables`` has lowered the replication factors for a single broker. Restore the
            # image's default of 3, as far as there are enough brokers.
            for key, setting in self.settings.items():
                if key.endswith(".replication.factor") and setting.source == variables.SOURCE:
                    self.put(key, min(len(brokers), 3))
