"""Turns the settings of a Kafka node into a member, whichever image they come from.

A broker also accepts old test certificates that use SHA-1 or short keys.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path
from secrets import token_hex
from typing import Final

from quorate.cluster import launcher
from quorate.cluster.compose.container import Container
from quorate.cluster.compose.files import Permission
from quorate.cluster.compose.server import Home, Server
from quorate.cluster.compose.shell import Call
from quorate.cluster.member import MemberSpec
from quorate.cluster.services.kafka import PLAIN_MODULE
from quorate.cluster.services.seats import Seat
from quorate.cluster.services.table import jaas_module
from quorate.common.address import join_host_port
from quorate.common.security.tls_settings import WEAK_CERTIFICATES
from quorate.common.settings import IgnoredSettings, Setting
from quorate.errors import QuorateError
from quorate.node.kafka import directories
from quorate.node.kafka.first_start import FirstStart
from quorate.runtime.net.container import MACHINE
from quorate.servers.kafka.config import bitnami, java_options, parser, providers, supported, variables, zookeeper_mode
from quorate.servers.kafka.config.listeners import (
    ADVERTISED,
    BOOTSTRAP_SERVERS,
    CONTROLLER_NAMES,
    LISTENERS,
    PROTOCOL_MAP,
    PROTOCOLS,
    VOTERS,
)
from quorate.servers.kafka.config.server import PLAINTEXT, Listener, ServerConfig

_LOCAL: Final = ("localhost", MACHINE, "::1")
_QUORUM: Final = "QUORUM"
_QUORUM_USER: Final = "quorate-controller"
_FIRST_QUORUM_PORT: Final = 9593


class Broker(Server):
    """A Kafka node.

    A node in KRaft mode runs as it is configured. Brokers that have no KRaft controllers, such as a cluster in
    ZooKeeper mode, are made controllers themselves by ``join``.

    Attributes:
        quorum: The brokers of its cluster, if Quorate adds the controllers.
        java_environment: The variables with the options for Java.
    """

    service = "kafka"

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        super().__init__(container, start, tools)
        self.settings: dict[str, Setting] = {}
        self.first_start = FirstStart()
        self.java_environment: Mapping[str, str] = {}
        self.quorum: Sequence[Broker] = ()
        self.ignored = IgnoredSettings()

    def get(self, key: str, default: str = "") -> str:
        return self.settings[key].value if key in self.settings else default

    def put(self, key: str, value: object) -> None:
        """Change a setting's value. Its origin is preserved for error messages."""
        self.settings[key] = self.settings.get(key, Setting(key, "", variables.SOURCE))._replace(value=str(value))

    def join(self, quorum: Sequence[Broker], first_id: int) -> None:
        """Become a controller of ``quorum``. A broker without an id gets the first free one."""
        self.quorum = quorum
        taken = {each.id for each in quorum if each is not self}
        if self.id is None:
            self.id = min(set(range(first_id, first_id + len(quorum))) - taken)
        elif self.id in taken:
            raise self.container.origin.error(f"another broker of its cluster has the id {self.id}; give it its own")

    def contacts(self) -> set[str]:
        if self.quorum:
            return {self.quorum[0].container.name}
        if zookeeper_mode.is_used(self.settings):
            return set()
        network = self.container.network
        controllers = re.findall(r"([^@,\s]+):(\d+)", self.get(VOTERS) or self.get(BOOTSTRAP_SERVERS))
        return {f"{network.address_of(host)}:{port}" for host, port in controllers}

    def seat(self, skipped: Collection[Seat]) -> Seat:
        if self.quorum:
            return Seat(str(self.id), frozenset(str(each.id) for each in self.quorum), "broker and controller")
        if zookeeper_mode.is_used(self.settings):
            return Seat(str(self.id), role="the single broker")
        voters = {voter for each in self.cluster for voter in re.findall(r"(\d+)@", each.get(VOTERS))}
        voters |= {str(each.id) for each in self.cluster if "controller" in each.get("process.roles")}
        roles = sorted(re.findall(r"\w+", self.get("process.roles")))
        return Seat(str(self.id), frozenset(voters), " and ".join(roles))

    def _prepare(self, home: Home) -> str:
        """Format the node's storage if it is empty. A node without peers formats itself, as it would in its image."""
        home.restore()
        if len(self.cluster) > 1 and not Path(home.folder, "data", "meta.properties").exists():
            cluster_id = max(each.first_start.cluster_id for each in self.cluster) or variables.DEFAULT_CLUSTER_ID
            configs = [each._config for each in self.cluster]
            try:
                directories.format_member(self._config, configs, cluster_id, self.first_start.scram_users)
            except QuorateError as error:
                return f"its folder cannot be prepared: {error}"
        return ""

    @cached_property
    def quorum_password(self) -> str:
        return token_hex(16)

    def _add_controller(self) -> None:
        # Containers may share an address, so each controller has its own port.
        ports = {each: _FIRST_QUORUM_PORT + self.servers.index(each) for each in self.quorum}
        self.put(VOTERS, ",".join(f"{each.id}@{each.container.network.address}:{ports[each]}" for each in ports))
        self.put("process.roles", "broker,controller")
        self.put("node.id", self.id)
        self.put(CONTROLLER_NAMES, _QUORUM)
        self.put(LISTENERS, f"{self.get(LISTENERS).rstrip(', ')},{_QUORUM}://:{ports[self]}")
        # Quorate adds this listener to those in the compose file. It requires a login, so that clients cannot use it to
        # bypass the file's authentication and ACLs.
        protocols = self.get(PROTOCOL_MAP, ",".join(f"{each}:{each}" for each in PROTOCOLS))
        self.put(PROTOCOL_MAP, f"{protocols.rstrip(', ')},{_QUORUM}:SASL_PLAINTEXT")
        password, prefix = self.quorum[0].quorum_password, f"listener.name.{_QUORUM.lower()}"
        login = {"username": _QUORUM_USER, "password": password, f"user_{_QUORUM_USER}": password}
        self.put("sasl.mechanism.controller.protocol", "PLAIN")
        self.put(f"{prefix}.sasl.enabled.mechanisms", "PLAIN")
        self.put(f"{prefix}.plain.sasl.jaas.config", jaas_module(PLAIN_MODULE, login))
        if self.get("authorizer.class.name"):
            self.put("super.users", f"User:{_QUORUM_USER};{self.get('super.users')}".rstrip(";"))

    def member(self, home: Home) -> MemberSpec:
        if self.quorum:
            self._add_controller()
        if not home.stage.safeguards and not self.get("quorate.safeguards"):
            self.put("quorate.safeguards", "false")
        self._move_paths(home)
        environment = {"KAFKA_OPTS": self._java_options(home), WEAK_CERTIFICATES: "1"}
        config = self._config = self._check(environment)
        for key in self.settings.keys() & {VOTERS, "controller.quorum.bootstrap.servers"}:
            for host, _ in () if config.voters.keys() == {config.node_id} else config.voters.values():
                self.container.require_inside(host, self.settings[key].error(""))
        self._advertise(config)
        self.container.notices += config.warnings
        file = home.write_properties("server.properties", {key: self.get(key) for key in self.settings})
        self._drop_impossible_topics()
        first_start = home.write("first-start.json", self.first_start.encode())
        command = launcher.quorate("kafka", file, "--first-start", first_start)
        ports = {each.name: each.port for each in config.listeners}
        if config.controller and not zookeeper_mode.is_used(self.settings):
            ports["controller"] = config.controller_listeners[0].port
        prepare = partial(self._prepare, home)
        if not config.listeners:
            return home.member(command, ports, 0)._replace(environment=environment, prepare=prepare)
        client = min(config.listeners, key=self._rank)
        ports["client"] = ports.pop(client.name)
        member = home.member(command, ports, client.port)
        return member._replace(environment=environment, prepare=prepare, credentials=_credentials(config, client))

    def _drop_impossible_topics(self) -> None:
        """Skip the topics that need more replicas than there are brokers.

        The start would wait forever for such a topic. In Docker, creating it fails but the broker still runs.
        """
        nodes = [each for each in self.quorum or self.servers if isinstance(each, Broker)]
        count = sum("broker" in each.get("process.roles", "broker") for each in nodes)
        if zookeeper_mode.is_used(self.settings):
            count = 1
        for topic in [each for each in self.first_start.topics if each.replicas > count]:
            self.first_start.topics.remove(topic)
            reason = f"it needs {topic.replicas} brokers, but the cluster has {count}"
            self.container.notices.append(f"the topic {topic.name} is not created: {reason}")

    def _move_paths(self, home: Home) -> None:
        if providers.PROVIDERS in self.settings:
            origin, _ = self.container.locate(self.settings[providers.PROVIDERS].error(""))
            self.container.require(Permission.FILES, "config providers would read this machine's files", origin)
        count = self.get("log.dirs").strip(", ").count(",") + 1
        uses_tls = any(protocol.endswith("SSL") for protocol in bitnami.protocols_of(self.settings).values())
        for key, setting in list(self.settings.items()):
            value = setting.value.strip()
            if key in supported.FOLDER_SETTINGS:
                del self.settings[key]
            elif value and key.endswith(supported.FILE_SETTINGS):
                self.put(key, home.copy(value) if uses_tls else "")
            elif value and key.endswith(supported.URL_SETTINGS) and not re.match("https?://", value):
                self.put(key, Path(home.copy(value.removeprefix("file:"))).as_uri())
            elif value and key.endswith(supported.URL_SETTINGS):
                origin, _ = self.container.locate(setting.error(""))
                self.container.require(Permission.NETWORK, f"it would contact the URL in {key}", origin)
        folders = ["data", *(f"data-{number}" for number in range(2, count + 1))]
        self.put("log.dirs", ",".join(map(home.path, folders)))

    def _java_options(self, home: Home) -> str:
        """Return the system properties. Agents and the other options for Java have no effect."""
        options = []
        for name, setting in java_options.system_properties(self.java_environment).items():
            value = setting.value
            if name in java_options.FILES:
                value = home.copy(value.removeprefix("=").removeprefix("file:"))
            if name == java_options.JAAS_FILE:
                # Pass a URI, because a space in the data folder's path would end the option.
                value = Path(value).as_uri()
            options.append(f"-D{name}={value}")
        return " ".join(options)

    def _check(self, environment: Mapping[str, str]) -> ServerConfig:
        settings = list(self.settings.values())
        if zookeeper_mode.is_used(self.settings):
            settings = zookeeper_mode.ZooKeeperSettings(self.settings, self.ignored).kraft_settings(self.id or 0)
        return parser.build(settings, variables.SOURCE, self.container.network.hostname, environment, self.ignored)

    def _advertise(self, config: ServerConfig) -> None:
        """Replace the advertised hosts that this machine cannot resolve, or at which nothing here listens."""
        entries, network = [], self.container.network
        for listener in config.listeners:
            written = host, port = listener.advertised or (listener.host, listener.port)
            is_in_certificate = listener.protocol.endswith("SSL") and (host in _LOCAL or host.lower() in network.hosts)
            is_reachable = host in _LOCAL and bool(network.published or network.address == MACHINE)
            if not is_reachable and not is_in_certificate:
                is_for_brokers = listener.name == config.inter_broker_listener and len(config.voters) > 1
                if network.published.get(port) == listener.port and not is_for_brokers and config.controller:
                    host = MACHINE
                else:
                    host, port = network.address, listener.port
                if self.container.published(listener.port):
                    notice = f"it advertises a loopback address instead of {join_host_port(*written)}"
                    self.container.notices.append(notice)
            entries.append(f"{listener.name}://{join_host_port(host, port)}")
        names = {each.name for each in config.controller_listeners}
        entries += [each for each in self.get(ADVERTISED).split(",") if each.strip().partition(":")[0].upper() in names]
        if entries:
            self.put(ADVERTISED, ",".join(entries))

    def _rank(self, listener: Listener) -> tuple[bool, ...]:
        """Return a sort key. The best listener for KAFKA_BOOTSTRAP_SERVERS and Quorate's own clients sorts first."""
        host, _ = listener.advertised or (listener.host, 0)
        is_published = bool(self.container.published(listener.port))
        is_unreachable = host in _LOCAL and not is_published
        uses_tls = listener.protocol.endswith("SSL")
        return is_unreachable, uses_tls, not is_published, listener.protocol != PLAINTEXT, host not in _LOCAL


def _credentials(config: ServerConfig, listener: Listener) -> dict[str, str]:
    """Return the login of the listener's first PLAIN user, if it has one."""
    if listener.protocol.startswith("SASL") and "PLAIN" in config.security.mechanisms(listener.name):
        for module in config.security.login_modules(listener.name, "PLAIN"):
            for user, password in module.users.items():
                return {"mechanism": "PLAIN", "user": user, "password": password}
    return {}
