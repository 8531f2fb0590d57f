"""Translates the settings of a broker in ZooKeeper mode (Kafka 3 and older) into those of KRaft mode.

Every such broker is a controller too. Its controller listener has a free port, and the host and the security settings
of its inter-broker listener. The quorum knows it by a placeholder address, which ``node.kafka`` resolves
through ZooKeeper (docs/decisions/0050).
"""

import re
from collections.abc import Iterable, Mapping, Sequence

from quorate.common.settings import IgnoredSettings, Setting
from quorate.kafka.config.listeners import (
    ADVERTISED,
    BOOTSTRAP_SERVERS,
    CONTROLLER_ID_MAX,
    CONTROLLER_NAMES,
    INTER_BROKER_NAME,
    INTER_BROKER_PROTOCOL,
    LISTENERS,
    PROTOCOL_MAP,
    PROTOCOLS,
    VOTERS,
)
from quorate.kafka.config.server import PLAINTEXT, ServerConfig

CONNECT = "zookeeper.connect"
_LISTENER = "QUORUM"
_PORT = 9093
"""The port of the placeholder addresses."""
_SERVER = re.compile(r"(?:\[(?P<ipv6>[0-9a-fA-F:.]+)\]|(?P<host>[\w.-]+))(?::(?P<port>[0-9]{1,5}))?")
_CHROOT = re.compile(r"(/(?!\.\.?(/|$))[!-.0-~]+)*")
_SECURITY = {"zookeeper.set.acl": "false", "zookeeper.ssl.client.enable": "false", "zookeeper.protocol": "plaintext"}
"""The settings that secure the access to ZooKeeper, each with its only supported value. The last one is Bitnami's."""
_INT_MAX = (1 << 31) - 1


def is_used(found: Mapping[str, Setting]) -> bool:
    """Return whether the settings name a ZooKeeper, and nothing that only KRaft mode has."""
    return bool(_text(found, CONNECT)) and not any(
        _text(found, key) for key in ("process.roles", VOTERS, CONTROLLER_NAMES)
    )


def placeholder(node_id: int) -> str:
    """Return the host name by which the quorum knows a broker. DNS never resolves it (RFC 6761)."""
    return f"broker-{node_id}.invalid"


def share_jaas_section(config: ServerConfig) -> None:
    """Give the controller listener, if this module has added it, the inter-broker listener's JAAS section."""
    is_added = any(each.advertised == (placeholder(config.node_id), _PORT) for each in config.controller_listeners)
    if is_added:
        config.security.copy_jaas_section(config.inter_broker_listener, _LISTENER)


class ZooKeeperSettings:
    """The settings of a broker for which ``is_used`` is true. The constructor raises ConfigError.

    Attributes:
        connect: The setting ``zookeeper.connect``.
        chroot: The path that precedes all znodes, or an empty string.
        broker_id: The configured id, or None if it is to be generated.
        first_generated_id: The lowest id that may be generated.
        may_start_alone: Whether the broker begins a cluster if there is no ZooKeeper. This needs ``broker.id=1``,
            so it is true for at most one broker of a cluster.
    """

    def __init__(self, found: Mapping[str, Setting], ignored: IgnoredSettings) -> None:
        self._found = dict(found)
        self.connect = self._found.pop(CONNECT)
        self.servers, self.chroot = _parse_connect(self.connect)
        for key, supported in _SECURITY.items():
            setting = self._found.pop(key, None)
            if setting is not None and setting.value.lower() not in ("", supported):
                raise setting.error(
                    "TLS, SASL and ACLs are not supported for ZooKeeper, and ignoring this would be unsafe; "
                    "configure KRaft mode instead"
                )
        self.session_timeout_ms = self._number("zookeeper.session.timeout.ms", 6_000, 1, _INT_MAX)
        self.connection_timeout_ms = self._number("zookeeper.connection.timeout.ms", 18_000, 1, _INT_MAX)
        self.broker_id = self._broker_id()
        highest = _INT_MAX if self.broker_id is not None else CONTROLLER_ID_MAX - 1
        self.first_generated_id = self._number("reserved.broker.max.id", 1000, 0, highest) + 1
        self.may_start_alone = self.broker_id == 1 and _text(found, "offsets.topic.replication.factor") == "1"
        self._replace_old_addresses(ignored)
        self._add_controller_listener()

    def kraft_settings(self, node_id: int, peers: Sequence[int]) -> list[Setting]:
        """Return the settings of a node that joins the brokers ``peers``, or without them begins the cluster."""
        advertised = self._found[ADVERTISED]
        added = {
            "process.roles": "broker,controller",
            "node.id": str(node_id),
            CONTROLLER_NAMES: _LISTENER,
            BOOTSTRAP_SERVERS: ",".join(f"{placeholder(each)}:{_PORT}" for each in peers or (node_id,)),
            "controller.quorum.auto.join.enable": "true",
        }
        return [
            *self._found.values(),
            _appended(advertised, f"{_LISTENER}://{placeholder(node_id)}:{_PORT}"),
            *(self.connect._replace(key=key, value=value) for key, value in added.items()),
        ]

    def _number(self, key: str, default: int, lowest: int, highest: int) -> int:
        setting = self._found.pop(key, None)
        if setting is None:
            return default
        if not re.fullmatch(r"-?[0-9]{1,10}", setting.value.strip()) or not lowest <= int(setting.value) <= highest:
            raise setting.error(f"invalid value {setting.value!r}, expected a number from {lowest} to {highest}")
        return int(setting.value)

    def _broker_id(self) -> int | None:
        ids = {self._number(key, -1, -1, CONTROLLER_ID_MAX) for key in ("broker.id", "node.id")} - {-1}
        generation = self._found.pop("broker.id.generation.enable", None)
        if len(ids) > 1:
            raise self.connect._replace(key="broker.id").error("differs from node.id, expected the same number")
        if not ids and generation is not None and generation.value.lower() == "false":
            raise generation.error("is false, so broker.id must be set")
        return min(ids, default=None)

    def _replace_old_addresses(self, ignored: IgnoredSettings) -> None:
        """Derive the listeners from the hosts and ports that preceded them, as Kafka did before 3.0."""
        found = self._found
        keys = ("host.name", "port", "advertised.host.name", "advertised.port")
        old = {key: setting for key in keys if (setting := found.pop(key, None)) is not None and setting.value}
        unused = dict(old)

        def derive(key: str, hosts: Iterable[str], ports: Iterable[str]) -> None:
            host, port = (next((old[name] for name in names if name in old), None) for names in (hosts, ports))
            origin = host or port or self.connect
            address = f"{'' if host is None else host.value}:{9092 if port is None else port.value}"
            found[key] = origin._replace(key=key, value=f"{PLAINTEXT}://{address}")
            for used in filter(None, (host, port)):
                unused.pop(used.key, None)

        if not _text(found, LISTENERS):
            derive(LISTENERS, ("host.name",), ("port",))
        if not _text(found, ADVERTISED):
            if "advertised.host.name" in old or "advertised.port" in old:
                derive(ADVERTISED, ("advertised.host.name", "host.name"), ("advertised.port", "port"))
            else:
                found[ADVERTISED] = found[LISTENERS]._replace(key=ADVERTISED)
        for key, setting in unused.items():
            ignored.add(setting, f"has no effect, because {ADVERTISED if 'advertised' in key else LISTENERS} is set")

    def _add_controller_listener(self) -> None:
        found = self._found
        name = (_text(found, INTER_BROKER_NAME) or _text(found, INTER_BROKER_PROTOCOL) or PLAINTEXT).upper()
        default = ",".join(f"{each}:{each}" for each in PROTOCOLS)
        protocols = found.get(PROTOCOL_MAP) or self.connect._replace(key=PROTOCOL_MAP, value=default)
        # The parser reports an inter-broker listener that is missing from either list.
        protocol = re.search(rf"(?:^|,)\s*{re.escape(name)}\s*:\s*(\w+)", protocols.value.upper())
        host = re.search(rf"(?:^|,)\s*{re.escape(name)}://([^,]*):[0-9]+", found[LISTENERS].value, re.IGNORECASE)
        found[PROTOCOL_MAP] = _appended(protocols, f"{_LISTENER}:{PLAINTEXT if protocol is None else protocol[1]}")
        found[LISTENERS] = _appended(found[LISTENERS], f"{_LISTENER}://{'' if host is None else host[1]}:0")
        prefix = f"listener.name.{name.lower()}."
        for key, setting in list(found.items()):
            if key.startswith(prefix):
                copy = f"listener.name.{_LISTENER.lower()}.{key.removeprefix(prefix)}"
                found.setdefault(copy, setting._replace(key=copy))
            elif key == "sasl.mechanism.inter.broker.protocol":
                copy = "sasl.mechanism.controller.protocol"
                found.setdefault(copy, setting._replace(key=copy))


def _parse_connect(setting: Setting) -> tuple[list[tuple[str, int]], str]:
    """Return the servers and the chroot of a connection string. Raises ConfigError."""
    hosts, slash, path = setting.value.strip().partition("/")
    matches = [_SERVER.fullmatch(each.strip()) for each in hosts.strip(", ").split(",")]
    servers = [(each["ipv6"] or each["host"], int(each["port"] or 2181)) for each in matches if each is not None]
    chroot = slash + path if path else ""
    if len(servers) < len(matches) or not all(0 < port <= 0xFFFF for _, port in servers):
        raise setting.error(f"invalid value {setting.value!r}, expected HOST:PORT[,HOST:PORT…][/PATH]")
    if not _CHROOT.fullmatch(chroot):
        raise setting.error(f"invalid path {chroot!r}, expected the path of a znode, such as /kafka")
    return servers, chroot


def _text(found: Mapping[str, Setting], key: str) -> str:
    return found[key].value.strip() if key in found else ""


def _appended(setting: Setting, entry: str) -> Setting:
    return setting._replace(value=f"{setting.value.rstrip(', ')},{entry}")
