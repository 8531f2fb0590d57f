"""Translates the settings of a broker in ZooKeeper mode (Kafka 3 and older) into those of KRaft mode.

Such a broker is a cluster of its own, and its own controller. KRaft mode requires a controller
listener, so the settings name one, but ``node.kafka`` never opens it.

``node.kafka.registration`` registers the broker in ZooKeeper, with these results at its start:

- A broker that restarts with its data serves without waiting for ZooKeeper, and registers again if ZooKeeper has lost
  its data. It stops if ZooKeeper has another cluster id.
- A broker that has lost its data waits until its previous session has ended, and starts without topics. Without
  ``broker.id``, it is recognized by its advertised listeners.
- An empty broker waits while ZooKeeper does not respond. With ``broker.id=1`` and a ZooKeeper host that is unknown or
  ``localhost``, it starts after ``zookeeper.connection.timeout.ms`` (18 s).

``host.name``, ``port``, ``advertised.host.name`` and ``advertised.port`` apply as in Kafka 2.
"""

import re
from collections.abc import Iterable, Mapping

from quorate.common.address import join_host_port
from quorate.common.settings import IgnoredSettings, Setting
from quorate.servers.kafka.config.listeners import (
    ADVERTISED,
    CONTROLLER_ID_MAX,
    CONTROLLER_NAMES,
    LISTENERS,
    PROTOCOL_MAP,
    PROTOCOLS,
    VOTERS,
)
from quorate.servers.kafka.config.server import PLAINTEXT, ZOOKEEPER_ERRORS, ServerConfig

CONNECT = "zookeeper.connect"
_LISTENER = "QUORUM"
_ADDRESS = "127.0.0.1:0"
"""The address of the controller listener. Port 0 cannot conflict with another listener."""
_SUGGESTED_PORT = 9593
"""The controllers' port in ``kraft_variables``. Compose files often use the usual 9093 for a broker listener."""
_SERVER = re.compile(r"(?:\[(?P<ipv6>[0-9a-fA-F:.]+)\]|(?P<host>[\w.-]+))(?::(?P<port>[0-9]{1,5}))?")
_CHROOT = re.compile(r"(/(?!\.\.?(/|$))[!-.0-~]+)*")
SECURITY = {"zookeeper.set.acl": "false", "zookeeper.ssl.client.enable": "false", "zookeeper.protocol": "plaintext"}
"""The settings that secure the access to ZooKeeper, each with its only supported value. The last one is Bitnami's."""
_INT_MAX = (1 << 31) - 1


def is_used(found: Mapping[str, Setting]) -> bool:
    """Return whether the settings name a ZooKeeper, and nothing that only KRaft mode has."""
    return bool(_text(found, CONNECT)) and not any(
        _text(found, key) for key in ("process.roles", VOTERS, CONTROLLER_NAMES)
    )


def inter_broker_host(config: ServerConfig) -> str:
    """Return the host that a broker advertises to other brokers."""
    (listener,) = (each for each in config.listeners if each.name == config.inter_broker_listener)
    return (listener.advertised or (listener.host,))[0]


def endpoints(config: ServerConfig) -> list[str]:
    """Return a broker's advertised listeners, as ``NAME://HOST:PORT``."""
    return [f"{each.name}://{join_host_port(*each.advertised or (each.host, each.port))}" for each in config.listeners]


def kraft_variables(config: ServerConfig, other_id: int, other_host: str) -> dict[str, str]:
    """Return the variables that join this broker and another one into a cluster in which both are also controllers."""
    node_id = config.node_id + 1 if config.node_id == other_id else config.node_id
    hosts = sorted({other_id: other_host, node_id: inter_broker_host(config)}.items())
    bound = [f"{each.name}://{join_host_port(each.host, each.port)}" for each in config.listeners]
    protocols = {each.name: each.protocol for each in config.listeners}
    protocols[_LISTENER] = protocols[config.inter_broker_listener]
    return {
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_NODE_ID": str(node_id),
        "KAFKA_CONTROLLER_QUORUM_VOTERS": ",".join(
            f"{each}@{join_host_port(host, _SUGGESTED_PORT)}" for each, host in hosts
        ),
        "KAFKA_CONTROLLER_LISTENER_NAMES": _LISTENER,
        "KAFKA_LISTENERS": ",".join([*bound, f"{_LISTENER}://:{_SUGGESTED_PORT}"]),
        "KAFKA_ADVERTISED_LISTENERS": ",".join(endpoints(config)),
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": ",".join(map(":".join, protocols.items())),
        # Use PLAIN, because the other mechanisms need the metadata, which is unavailable until the controllers have a
        # quorum.
        **({"KAFKA_SASL_MECHANISM_CONTROLLER_PROTOCOL": "PLAIN"} if protocols[_LISTENER].startswith("SASL") else {}),
    }


class ZooKeeperSettings:
    """The settings of a broker for which ``is_used`` is true. The constructor raises ConfigError.

    Attributes:
        connect: The setting ``zookeeper.connect``.
        chroot: The path that precedes all znodes, or an empty string.
        broker_id: The configured id, or None if it is to be generated.
        generated_id: The id that the broker gets if it has no data yet and ``broker_id`` is None.
    """

    def __init__(self, found: Mapping[str, Setting], ignored: IgnoredSettings) -> None:
        self._found = dict(found)
        self.connect = self._found.pop(CONNECT)
        self.servers, self.chroot = _parse_connect(self.connect)
        for key, supported in SECURITY.items():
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
        self.generated_id = self._number("reserved.broker.max.id", 1000, 0, highest) + 1
        self._replace_old_addresses(ignored)
        self._found.setdefault(ZOOKEEPER_ERRORS, self.connect._replace(key=ZOOKEEPER_ERRORS, value="true"))

    def broker_settings(self) -> dict[str, Setting]:
        """Return the settings that also apply in KRaft mode, without an id and without controllers."""
        return dict(self._found)

    def kraft_settings(self, node_id: int) -> list[Setting]:
        """Return the settings of a node that is the only broker and the only controller."""
        default = ",".join(f"{each}:{each}" for each in PROTOCOLS)
        protocols = self._found.get(PROTOCOL_MAP) or self.connect._replace(key=PROTOCOL_MAP, value=default)
        added = {
            "process.roles": "broker,controller",
            "node.id": str(node_id),
            CONTROLLER_NAMES: _LISTENER,
            VOTERS: f"{node_id}@{_ADDRESS}",
        }
        return [
            *self._found.values(),
            _appended(protocols, f"{_LISTENER}:{PLAINTEXT}"),
            _appended(self._found[LISTENERS], f"{_LISTENER}://{_ADDRESS}"),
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
        """Derive the listeners from the legacy host and port settings, as Kafka did before 3.0."""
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
