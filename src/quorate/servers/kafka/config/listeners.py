"""The listeners and the controller addresses of a node, by the rules of Kafka's ``KafkaConfig`` and ``QuorumConfig``.

Every function raises ConfigError for an invalid setting.
"""

import re
from collections.abc import Iterable
from ipaddress import ip_address
from typing import NamedTuple

from quorate.servers.kafka.config.server import PLAINTEXT, Listener
from quorate.servers.kafka.config.static_settings import StaticSettings

PROTOCOLS = (PLAINTEXT, "SSL", "SASL_PLAINTEXT", "SASL_SSL")
CONTROLLER_ID_MAX = 0xFFFE
"""The highest ``node.id`` of a controller. The ids of Paxos members have 16 bits."""
LISTENERS = "listeners"
ADVERTISED = "advertised.listeners"
PROTOCOL_MAP = "listener.security.protocol.map"
CONTROLLER_NAMES = "controller.listener.names"
INTER_BROKER_NAME = "inter.broker.listener.name"
INTER_BROKER_PROTOCOL = "security.inter.broker.protocol"
VOTERS = "controller.quorum.voters"
BOOTSTRAP_SERVERS = "controller.quorum.bootstrap.servers"

_WILDCARD = "0.0.0.0"
_HOST = r"\[?(?P<host>[0-9a-zA-Z%._:-]*)\]?:(?P<port>[0-9]{1,10})"
_LISTENER = re.compile(rf"(?P<name>.*)://{_HOST}")
_SERVER = re.compile(rf"(?:[0-9a-zA-Z%._-]*://)?{_HOST}")
_VOTER = re.compile(rf"\+?(?P<id>[0-9]{{1,10}})@{_SERVER.pattern}")

Address = tuple[str, int]


class Listeners(NamedTuple):
    """A node's listeners.

    Attributes:
        controllers: This node's controller listeners, in the order of ``controller.listener.names``.
        controller_name: The listener on which this node reaches the controllers.
        protocols: The security protocol of every listener name, also of those that only other nodes have.
    """

    brokers: list[Listener]
    controllers: list[Listener]
    controller_name: str
    inter_broker_name: str
    protocols: dict[str, str]


def parse(settings: StaticSettings, hostname: str) -> Listeners:
    """Return the listeners. ``hostname`` is advertised for those that name no host."""
    roles, names = settings.get("process.roles"), settings.get(CONTROLLER_NAMES)
    bound = _addresses(settings, LISTENERS)
    _check_ports(settings, bound.values())
    advertised = _addresses(settings, ADVERTISED)
    protocols = _protocols(settings, bound)
    _check_roles(settings, bound)
    for setting, listed in ((LISTENERS, bound), (ADVERTISED, advertised), (CONTROLLER_NAMES, map(str.upper, names))):
        for name in listed:
            if name not in protocols:
                hint = "" if PROTOCOL_MAP in settings or name not in names else ", as it must be next to SSL or SASL"
                raise settings.error(setting, f"{name} is not listed in {PROTOCOL_MAP}{hint}")
    for name, (host, _) in (advertised or bound).items():
        if host == _WILDCARD and advertised:
            raise settings.error(ADVERTISED, f"clients cannot connect to {_WILDCARD}")
        if host == _WILDCARD and name not in names:
            raise settings.error(LISTENERS, f"clients cannot connect to {_WILDCARD}: set {ADVERTISED} for {name}")
        if "broker" in roles and name not in bound and name not in names:
            raise settings.error(ADVERTISED, f"{name} is not in listeners ({', '.join(sorted(bound))})")
    for name in settings.get("early.start.listeners") or ():
        if name not in bound:
            raise settings.error("early.start.listeners", f"{name} is not in listeners ({', '.join(sorted(bound))})")

    def listener(name: str) -> Listener:
        host, port = advertised.get(name, bound[name])
        return Listener(name, *bound[name], protocols[name], (hostname if host in ("", _WILDCARD) else host, port))

    return Listeners(
        [listener(name) for name in bound if name not in names],
        [listener(name) for name in names if name in bound],
        names[0].upper(),
        _inter_broker_name(settings, protocols, [name for name in advertised or bound if name not in names]),
        protocols,
    )


def _addresses(settings: StaticSettings, setting: str) -> dict[str, Address]:
    """Return the addresses by listener name, which Kafka converts to upper case."""
    found: dict[str, Address] = {}
    for text in settings.get(setting) or ():
        match = _LISTENER.fullmatch(text)
        if match is None or not match["name"].strip() or int(match["port"]) > 0xFFFF:
            shown = settings.shown(setting, text)
            raise settings.error(setting, f"invalid listener {shown}, expected NAME://HOST:PORT")
        name = match["name"].upper()
        if name in found:
            raise settings.error(setting, f"{name} is listed twice")
        found[name] = match["host"], int(match["port"])
    return found


def _check_ports(settings: StaticSettings, addresses: Iterable[Address]) -> None:
    versions: dict[int, list[int]] = {}
    for host, port in addresses:
        try:
            version: int = ip_address(host).version
        except ValueError:
            version = 0
        versions.setdefault(port, []).append(version)
        if port and len(versions[port]) > 1 and sorted(versions[port]) != [4, 6]:
            raise settings.error(
                LISTENERS,
                f"port {settings.shown(LISTENERS, port)} is listed twice, which needs one IPv4 and one IPv6 address",
            )


def _protocols(settings: StaticSettings, bound: Iterable[str]) -> dict[str, str]:
    found = {}
    entries = settings.get(PROTOCOL_MAP).rstrip(", \t")
    for text in entries.split(",") if entries else ():
        name, _, protocol = (part.strip().upper() for part in text.rpartition(":"))
        if not name or protocol not in PROTOCOLS:
            raise settings.error(
                PROTOCOL_MAP,
                f"invalid entry {settings.shown(PROTOCOL_MAP, text)}, "
                f"expected NAME:PROTOCOL with one of {', '.join(PROTOCOLS)}",
            )
        found[name] = protocol
    controllers = settings.get(CONTROLLER_NAMES)
    # Default the controller listeners to PLAINTEXT only if no listener is secured. Otherwise that default would leave
    # the controller's port unprotected.
    if PROTOCOL_MAP not in settings and {*bound, *controllers}.isdisjoint(PROTOCOLS[1:]):
        found.update(dict.fromkeys(controllers, PLAINTEXT))
    return found


def _check_roles(settings: StaticSettings, bound: dict[str, Address]) -> None:
    roles, names = settings.get("process.roles"), settings.get(CONTROLLER_NAMES)
    for name in names:
        if "controller" in roles and name not in bound:
            if name.upper() in bound:
                raise settings.error(CONTROLLER_NAMES, f"listener names are in upper case, expected {name.upper()}")
            raise settings.error(LISTENERS, f"a controller needs the listener {name} of {CONTROLLER_NAMES}")
        if "controller" not in roles and name in bound:
            raise settings.error(LISTENERS, f"{name} is for controllers, and process.roles has no controller")
    clients = [name for name in bound if name not in names]
    if "broker" in roles and not clients:
        raise settings.error(LISTENERS, "a broker needs a listener for its clients")
    if "broker" not in roles and clients:
        raise settings.error(LISTENERS, f"{clients[0]} is not in {CONTROLLER_NAMES}, and process.roles has no broker")


def _inter_broker_name(settings: StaticSettings, protocols: dict[str, str], advertised: list[str]) -> str:
    if INTER_BROKER_NAME in settings and INTER_BROKER_PROTOCOL in settings:
        raise settings.error(INTER_BROKER_PROTOCOL, f"{INTER_BROKER_NAME} is set too, expected only one of them")
    setting = INTER_BROKER_PROTOCOL if INTER_BROKER_PROTOCOL in settings else INTER_BROKER_NAME
    name = settings.text(setting).upper() if setting in settings else PLAINTEXT
    if "broker" in settings.get("process.roles"):
        if not advertised:
            raise settings.error(ADVERTISED, "a broker needs a listener for its clients")
        if name not in advertised:
            problem = f"there is no listener {settings.shown(setting, name)}" if setting in settings else "is missing"
            raise settings.error(setting, f"{problem}, expected an advertised listener ({', '.join(advertised)})")
    elif INTER_BROKER_NAME in settings:
        if name not in protocols:
            raise settings.error(setting, f"{settings.shown(setting, name)} is not listed in {PROTOCOL_MAP}")
        if name in settings.get(CONTROLLER_NAMES):
            raise settings.error(setting, f"{name} is for controllers, expected a listener of the brokers")
    return name


def voters(settings: StaticSettings, node_id: int, own: list[Listener]) -> dict[int, Address]:
    """Return the addresses for ``ServerConfig.voters``. ``own`` are this node's controller listeners."""
    found: dict[int, Address] = {}
    for text in settings.get(VOTERS):
        match = _VOTER.fullmatch(text)
        if match is None or int(match["port"]) > 0xFFFF or match["host"] == _WILDCARD:
            raise settings.error(VOTERS, f"invalid voter {settings.shown(VOTERS, text)}, expected ID@HOST:PORT")
        if int(match["id"]) > CONTROLLER_ID_MAX:
            raise settings.error(VOTERS, f"a controller's id is too high, expected at most {CONTROLLER_ID_MAX}")
        found[int(match["id"])] = match["host"], int(match["port"])
    servers = []
    for text in settings.get(BOOTSTRAP_SERVERS):
        match = _SERVER.fullmatch(text)
        if match is None or int(match["port"]) > 0xFFFF:
            shown = settings.shown(BOOTSTRAP_SERVERS, text)
            raise settings.error(BOOTSTRAP_SERVERS, f"invalid address {shown}, expected HOST:PORT")
        servers.append((match["host"], int(match["port"])))
    if settings.get("controller.quorum.auto.join.enable") and not own:
        raise settings.error("controller.quorum.auto.join.enable", "process.roles has no controller")
    if found:
        if bool(own) != (node_id in found):
            listed = "is not listed" if own else "is listed, but process.roles has no controller"
            raise settings.error(VOTERS, f"node.id {node_id} {listed} ({', '.join(map(str, found))})")
        return found
    if not servers:
        raise settings.error(VOTERS, f"is missing, expected a list of ID@HOST:PORT, or {BOOTSTRAP_SERVERS}")
    return {-number: server for number, server in enumerate(servers, 1)}
