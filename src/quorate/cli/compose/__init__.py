"""``--compose``: translates a project's compose file into the other options (docs/testing/compose.md)."""

import argparse
import re
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

from quorate.cli import up_options, up_settings
from quorate.cli.compose import file, images
from quorate.cluster.services import HOST, SERVICES, ClusterOptions, MemberLayout
from quorate.errors import ConfigError, UsageError
from quorate.kafka.config.server import InitialTopic


def apply(arguments: argparse.Namespace, report: Callable[[str], None]) -> list[InitialTopic]:
    """Complete the options from the file, report what runs, and return the topics to create. Raises UsageError."""
    if len(arguments.compose) > 1:
        raise UsageError("--compose: expected one file; `docker compose -f A -f B config` merges several")
    path, proxied = Path(arguments.compose[0]), up_options.upstream(arguments)
    chosen = up_options.services(arguments) if arguments.services else {}
    skipped: dict[str, str] = {}
    groups: dict[str, list[images.Server]] = {}
    for server in _servers(path, {*(chosen or SERVICES)} - {*proxied}, skipped):
        group = groups.setdefault(server.service, [])
        if server.cluster and any(other.cluster not in (None, server.cluster) for other in group):
            skipped[server.container.name] = f"a second {server.service} cluster"
        else:
            group += [server, *[server._replace(port=0)] * (server.container.count - 1)]
    redis = [*groups.get("redis", ()), *groups.get("sentinel", ())]
    masters = sum(bool(each.cluster and each.port) for each in redis) + [*skipped.values()].count(
        "a second redis cluster"
    )
    if masters != 1 and not all(each.cluster for each in redis):
        raise ConfigError(
            f"replicas and sentinels need one Redis master with a known image, found {masters}", str(path)
        )
    moved = SERVICES if arguments.standard_ports else re.findall(r"(\w+)=", ",".join(arguments.port))
    for name, group in groups.items():
        group.sort(key=lambda each: not each.cluster)  # The master is the first Redis server.
        count, shown = chosen.get(name) or arguments.nodes or len(group), []
        arguments.services = f"{arguments.services},{name}={count}".lstrip(",")
        arguments.set = [f"{name}.{key}={value}" for key, value in _settings(group).items()] + arguments.set
        for number, server in enumerate(group[:count], 1):
            port = 0 if name in moved else server.container.published(server.port)
            arguments.port = [f"{name}/{number}={port}"] * bool(port) + arguments.port
            shown.append(
                server.container.name + (f" on port {port}" if port else "" if name in moved else " on a free port")
            )
            if server.host == "localhost" and arguments.bind == HOST and not proxied:
                arguments.advertise = arguments.advertise or server.host
        report(f"starting {name} for {', '.join(shown)}")
    for name, reason in skipped.items():
        report(f"not starting {name} ({reason})")
    topics, brokers = [], chosen.get("kafka") or arguments.nodes or len(groups.get("kafka", ()))
    for container, _, port, *_, own_topics in (each for group in groups.values() for each in group if each.port):
        topics += [topic for topic in own_topics if topic.replicas <= brokers]
        container.warnings += [f"too few brokers to create {each.name}" for each in own_topics if each not in topics]
        if closed := [str(host) for host in container.ports if host != container.published(port)]:
            container.warnings.append(f"nothing listens on its other ports: {', '.join(closed)}")
        for line in dict.fromkeys(container.warnings):
            report(f"warning: {container.name}: {line.removeprefix('the environment: ')}")
    if not arguments.services and not proxied:
        raise ConfigError("no service has a known image of Kafka, ZooKeeper, Redis or Consul", str(path))
    return topics


def _servers(path: Path, services: Collection[str], skipped: dict[str, str]) -> Iterator[images.Server]:
    """Yield the file's servers of these ``services``. Add the other containers to ``skipped``, each with a reason."""
    content, variables = file.load(path)
    skipped |= {"the services of `include`": "it is not read"} if "include" in content else {}
    profiles = re.findall(r"[^,\s]+", variables.get("COMPOSE_PROFILES", ""))
    for name, service in content["services"].items():
        try:
            image = file.interpolate(service.get("image") or "", variables, [])
            kind = next((key for key in images.READERS if re.fullmatch(rf"(.*/)?({key[1]})([:@][^/]*)?", image)), None)
            if service.get("profiles") and {"*", *service["profiles"]}.isdisjoint(profiles):
                skipped[name] = f"it needs COMPOSE_PROFILES={service['profiles'][0]}"
            elif kind is None or "extends" in service:
                skipped[name] = "`extends` is not read" if "extends" in service else image or "it names no image"
            else:
                read = images.READERS[kind]
                server = read(file.Container(name, service, path.parent, variables)) if kind[0] in services else ""
                if isinstance(server, str) or server.service not in services:
                    skipped[name] = server if server and isinstance(server, str) else "the options leave it out"
                else:
                    yield server
        except ConfigError as error:
            raise ConfigError(f"{name}: {error}; --services can leave it out", str(path)) from None
        except (ValueError, TypeError, LookupError, AttributeError):
            raise ConfigError(f"{name}: its ports, variables, volumes or command are invalid", str(path)) from None


def _settings(group: list[images.Server]) -> dict[str, str]:
    """Return the first member's settings that ``--set`` accepts. The others cause warnings."""
    first, service = group[0], SERVICES[group[0].service]
    for number, other in enumerate(group, 1):
        if other.settings.get("requirepass") != first.settings.get("requirepass"):
            raise ConfigError(f"{other.container.name} has another password than {first.container.name}")
        if (own := other.settings.get("broker.id") or other.settings.get("node.id")) and own != str(number):
            other.container.warnings.append(f"its id is {number}, not {own}")
        for key, _ in sorted(other.settings.items() ^ first.settings.items()):
            if not re.fullmatch(service.managed, key):
                other.container.warnings.append(f"{key} has the same value as for {first.container.name}")
    ports = {name: [{key: 1024 + offset for key, offset in each.ports.items()}] for name, each in SERVICES.items()}
    accepted: dict[str, str] = {}
    for key, value in first.settings.items():
        try:
            if not re.fullmatch(service.managed, key):
                options = ClusterOptions({service.name: {**accepted, key: value}})
                if service.name != "kafka":  # Its parser has seen them all, and some are only valid together.
                    up_settings.check(service, MemberLayout(1, "", ports[service.name], ports, options=options))
                accepted[key] = value
        except UsageError as error:
            first.container.warnings.append(str(error).removeprefix(f"--set for {service.name}: "))
    return accepted
