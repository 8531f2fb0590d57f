"""``--compose``: translates a project's compose file into the other options (docs/testing/compose.md)."""

import argparse
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from quorate.cli import up_options, up_settings
from quorate.cli.compose import file, images
from quorate.cluster.services import HOST, SERVICES, ClusterOptions, MemberLayout
from quorate.errors import ConfigError, UsageError
from quorate.kafka.config.server import InitialTopic

_KAFKA_DEFAULTS = {"default.replication.factor": "1", "min.insync.replicas": "1"}  # `quorate up` raises them.
_REDIS_DEFAULTS = {"appendonly": "no", "save": "3600 1 300 100 60 10000"}  # `quorate up` logs every write.
_PER_MEMBER = ("broker.rack", "replica-priority", "slave-priority")
_Groups = dict[str, list[images.Server]]


def apply(arguments: argparse.Namespace, report: Callable[[str], None]) -> list[InitialTopic]:
    """Complete the options from the file, report what runs, and return the topics to create. Raises UsageError."""
    if len(arguments.compose) > 1:
        raise UsageError("--compose: expected one file; `docker compose -f A -f B config` merges several")
    path = Path(arguments.compose[0])
    proxied = up_options.upstream(arguments)
    chosen = up_options.services(arguments) if arguments.services else {}
    skipped: dict[str, str] = {}
    servers = list(_servers(path, set(chosen or SERVICES) - set(proxied), skipped))
    groups = _groups(servers, skipped)
    _check_master(groups, skipped, path)
    counts = {name: chosen.get(name) or arguments.nodes or len(group) for name, group in groups.items()}
    settings = [f"{name}.{key}={text}" for name, group in groups.items() for key, text in _settings(group).items()]
    arguments.set = settings + arguments.set
    _check_unread([each.container for group in groups.values() for each in group], arguments.compose_ignore, path)
    for name, group in groups.items():
        members = group[: counts[name]]
        arguments.services = f"{arguments.services},{name}={counts[name]}".lstrip(",")
        if arguments.bind == HOST and not proxied and any(each.host == "localhost" for each in members):
            arguments.advertise = arguments.advertise or "localhost"
        report(f"starting {name} for {', '.join(_add_ports(arguments, name, members))}")
    for name, reason in skipped.items():
        report(f"not starting {name} ({reason})")
    topics = _topics(groups.get("kafka", []), counts.get("kafka", 0))
    for group in groups.values():
        _report_warnings(group, report)
    if not arguments.services and not proxied:
        raise ConfigError("no service has a known image of Kafka, ZooKeeper, Redis or Consul", str(path))
    return topics


def _groups(servers: list[images.Server], skipped: dict[str, str]) -> _Groups:
    """Return the members of each service's first cluster. The master is the first Redis server."""
    groups: _Groups = {}
    servers = [_resolved(each, servers) for each in servers]
    for service in dict.fromkeys(each.service for each in servers):
        own = [each for each in servers if each.service == service]
        linked = [each for each in own if each.port and each.peers is not None][:1]
        for member in linked:
            linked += [each for each in own if each not in linked and (each.joins(member) or member.joins(each))]
        members = [each for each in own if each in linked] + [each for each in own if each.peers is None]
        skipped |= {each.container.name: f"a second {service} cluster" for each in own if each not in members}
        if members := _without_controllers(members, skipped):
            groups[service] = [each._replace(replica=n) for each in members for n in range(each.container.count)]
    return groups


def _resolved(server: images.Server, servers: list[images.Server]) -> images.Server:
    """Return the server with the further peers that its own stand for."""
    if not (peers := server.peers):
        return server
    hosts = {peer.host for peer in peers}
    if server.service == "kafka":  # Brokers may name different members of one ensemble.
        for member in [each for each in servers if each.service == "zookeeper" and each.container.hosts & hosts]:
            ensemble = member.container.hosts | {peer.host for peer in member.peers or ()}
            peers = peers | {images.Peer(host, 0, peer.chroot) for host in ensemble for peer in peers}
    elif server.service == "consul":  # Docker also gives containers addresses that the file does not show.
        agents = [each for each in servers if each.service == "consul"]
        others = [each.container.name for each in agents if each != server and _datacenter(each) == _datacenter(server)]
        if others and not any(each.container.hosts & hosts for each in agents):
            server.container.warnings.append(f"no service has the address {min(hosts)}, so it joins {others[0]}")
            peers = peers | {images.Peer(others[0])}
    return server._replace(peers=peers)


def _datacenter(agent: images.Server) -> str:
    return agent.settings.get("datacenter", "dc1")


def _without_controllers(members: list[images.Server], skipped: dict[str, str]) -> list[images.Server]:
    """Move the settings of separate controllers to their brokers. They decide, for example, a new topic's defaults."""
    others = [each for each in members if each.port or each.service != "kafka"]
    for container, service, _, settings, *_ in [each for each in members if each not in others]:
        skipped[container.name] = "each broker is also a controller, with its settings"
        for broker in others:
            broker.container.unread |= container.unread
            for key, value in settings.items():
                if not re.fullmatch(SERVICES[service].managed, key) and broker.settings.setdefault(key, value) != value:
                    broker.container.unread[key] = f"{key} ({container.name} has another value)"
    return others


def _check_master(groups: _Groups, skipped: Mapping[str, str], path: Path) -> None:
    servers = groups.get("redis", []) + groups.get("sentinel", [])
    started = [each for each in servers if each.peers is not None and not each.replica]
    masters = len(started) + list(skipped.values()).count("a second redis cluster")
    if masters != 1 and any(each.peers is None for each in servers):
        message = f"replicas and sentinels need one Redis master with a known image, found {masters}"
        raise ConfigError(message, str(path))
    for each in servers:
        if each.peers is None and started[0].settings.get("requirepass") not in (None, each.master_password):
            name = "masterauth" if each.service == "redis" else "auth-pass"
            each.container.unread[name] = f"a missing or wrong {name} (with Docker, the master would reject it)"


def _check_unread(containers: list[file.Container], ignored: str, path: Path) -> None:
    """Refuse all that is neither carried out, nor known to be harmless, nor named in ``ignored``."""
    unread = [(each, name) for each in containers for name in each.unread]
    if refused := [(each, name) for each, name in unread if name not in ignored.split(",")]:
        lines = dict.fromkeys(f"{each.name}: {each.unread[name]} is not carried out" for each, name in refused)
        option = f"--compose-ignore {shlex.quote(','.join(dict.fromkeys(name for _, name in unread)))}"
        raise ConfigError(f"{'; '.join(lines)}. Ignoring that may be unsafe; to do so, pass {option}", str(path))
    for each, name in unread:
        each.warnings.append(f"{name} is ignored")


def _add_ports(arguments: argparse.Namespace, service: str, members: list[images.Server]) -> list[str]:
    """Give the members their published ports, unless an option moves them. Return a description of each member."""
    if arguments.standard_ports or service in re.findall(r"(\w+)=", ",".join(arguments.port)):
        return [each.container.name for each in members]
    shown = []
    for number, member in enumerate(members, 1):
        if port := member.published:
            arguments.port = [f"{service}/{number}={port}", *arguments.port]
            shown.append(f"{member.container.name} on port {port}")
        else:
            shown.append(f"{member.container.name} on a free port")
    return shown


def _topics(brokers: list[images.Server], count: int) -> list[InitialTopic]:
    topics = []
    for broker in brokers:
        for topic in broker.topics:
            if topic.replicas > count:
                broker.container.warnings.append(f"too few brokers to create {topic.name}")
            elif topic not in topics:
                topics.append(topic)
    return topics


def _report_warnings(group: list[images.Server], report: Callable[[str], None]) -> None:
    opened = {each.published for each in group}
    for container in dict.fromkeys(each.container for each in group):
        if closed := [str(port) for port in container.ports if port not in opened]:
            container.warnings.append(f"nothing listens on its other ports: {', '.join(closed)}")
        for line in dict.fromkeys(container.warnings):
            report(f"warning: {container.name}: {line.removeprefix('the environment: ')}")


def _servers(path: Path, services: Collection[str], skipped: dict[str, str]) -> Iterator[images.Server]:
    """Yield the file's servers of these ``services``. Add the other containers to ``skipped``, each with a reason."""
    content, variables = file.load(path)
    if "include" in content:
        skipped["the services of `include`"] = "it is not read"
    for name, service in content["services"].items():
        try:
            server = _server(name, service, path.parent, variables, services)
        except ConfigError as error:
            raise ConfigError(f"{name}: {error}; --services can leave it out", str(path)) from None
        except (ValueError, TypeError, LookupError, AttributeError):
            raise ConfigError(f"{name}: its ports, variables, volumes or command are invalid", str(path)) from None
        if isinstance(server, str):
            skipped[name] = server
        else:
            yield server


def _server(
    name: str, service: Mapping[str, Any], folder: Path, variables: Mapping[str, str], services: Collection[str]
) -> images.Server | str:
    """Return the server for one service of the file, or the reason why it is not run."""
    profiles = re.findall(r"[^,\s]+", variables.get("COMPOSE_PROFILES", ""))
    if service.get("profiles") and {"*", *service["profiles"]}.isdisjoint(profiles):
        return f"it needs COMPOSE_PROFILES={service['profiles'][0]}"
    if "extends" in service:
        return "`extends` is not read"
    image: str = file.interpolate(service.get("image") or "", variables, [])
    for (kind, pattern), read in images.READERS.items():
        if not re.fullmatch(rf"(.*/)?({pattern})([:@][^/]*)?", image):
            continue
        if kind not in services:
            return "the options leave it out"
        container = file.Container(name, service, folder, variables)
        if container.count < 1:
            return "it has no replicas"
        server = read(container)
        if isinstance(server, str):
            return server
        if server.service not in services:
            return "the options leave it out"
        return server
    return image or "it names no image"


def _settings(group: list[images.Server]) -> dict[str, str]:
    """Return the settings of all members that ``--set`` accepts. Every member gets them."""
    service = SERVICES[group[0].service]
    ports = {name: [{key: 1024 + offset for key, offset in each.ports.items()}] for name, each in SERVICES.items()}
    accepted: dict[str, str] = {}
    for number, (container, _, _, own, *_) in enumerate(group, 1):
        if (own_id := own.get("broker.id") or own.get("node.id")) and own_id != str(number):
            container.warnings.append(f"its id is {number}, not {own_id}")
        if own.get("node_name", name := f"node-{number}") != name:
            container.warnings.append(f"its name is {name}, not {own['node_name']}")
        for key, value in own.items():
            if re.fullmatch(service.managed, key) or key in accepted or key in container.unread:
                continue
            options = ClusterOptions({service.name: {**accepted, key: value}})
            try:
                if service.name != "kafka":  # Its parser has seen them all, and some are only valid together.
                    up_settings.check(service, MemberLayout(1, "", ports[service.name], ports, options=options))
                accepted[key] = value
            except UsageError as error:
                container.unread[key] = f"{key} ({str(error).partition(': ')[2].removeprefix(f'{key}: ')})"
    for container, _, _, own, *_ in group:
        for key in [key for key, value in accepted.items() if own.get(key) != value]:
            if key == "requirepass" or (key in own and key not in _PER_MEMBER):
                container.unread[key] = f"{key} (another member has another value)"
            else:
                container.warnings.append(f"it gets another member's {key}, because members share their settings")
    if service.name == "redis" and "bitnami" not in group[0].container.image:
        return _REDIS_DEFAULTS | accepted
    return (_KAFKA_DEFAULTS if service.name == "kafka" else {}) | accepted
