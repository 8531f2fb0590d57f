"""The options of ``quorate up`` and ``quorate run`` that choose the services, their sizes, settings and addresses."""

import argparse
import os
import re
import socket
import sys
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from typing import Any

from quorate.cluster import security
from quorate.cluster.data_dir import (
    MARKER,
    MAX_NODES,
    PORTS_SPANNED,
    USUAL_BASE,
    recorded_members,
    recorded_ports,
    refuse_foreign,
)
from quorate.cluster.description import Producer
from quorate.cluster.services import HOST, SERVICES, default_services, eureka
from quorate.cluster.services.database import DATABASES
from quorate.cluster.services.table import ANY_HOST
from quorate.cluster.uniform.kept_options import KeptOptions
from quorate.cluster.uniform.producer import UniformCluster
from quorate.cluster.uniform.settings import KEY, SECRET, VALUE, canonical, checked
from quorate.common.address import is_host_port
from quorate.common.text_table import printable
from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import hide_arguments

_SERVICE_GROUPS = {
    "registry": ("consul", "zookeeper"),
    "eureka": ("consul",),
    "sentinel": ("sentinel", "redis"),
    "mariadb": ("mysql",),
}
"""Maps a name in ``--services`` to the services that it starts, including their dependencies."""
_NAMES = [name for name in {**SERVICES, **_SERVICE_GROUPS} if name != eureka.NAME]
_DEFAULT_SERVICES = ",".join(default_services())
"""The default of ``--services``. Its identity shows that the option was not given."""
_STANDARD_PORTS = {
    "kafka": 9092,
    "zookeeper": 2181,
    "consul": 8500,
    "eureka": 8761,
    "sentinel": 26379,
    "redis": 6379,
    "postgres": 5432,
    "mysql": 3306,
}
_OUTSIDE = ("192.0.2.1", 9)
"""An address from RFC 5737. It is only used to look up the default route."""
_SETTING = re.compile(rf"(\w+)\.({KEY})=({VALUE})", re.ASCII)
_PORT_MAX = 65536 - MAX_NODES
_PROXIED = ("kafka", "zookeeper", "consul", "redis", "sentinel", "postgres", "mysql", "http")


class ReplaceServices(argparse.Action):
    """An argparse action that appends its value to a list, and clears ``--services`` if that still has its default."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: str | Sequence[Any] | None,
        option_string: str | None = None,
    ) -> None:
        setattr(namespace, self.dest, [*getattr(namespace, self.dest), values])
        if namespace.services is parser.get_default("services"):
            namespace.services = ""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--services",
        metavar="NAME[=N],…",
        default=_DEFAULT_SERVICES,
        help="the services to start, each with an optional number of members (default: %(default)s); eureka "
        "starts consul, registry starts consul and zookeeper, sentinel also starts redis, and postgres, mysql "
        "and mariadb start the installed database server",
    )
    parser.add_argument(
        "--upstream",
        metavar="NAME=HOST:PORT,…",
        action=ReplaceServices,
        default=[],
        help=f"put a proxy with faults per request in front of running servers of {', '.join(_PROXIED)}, and start "
        "only the services that --services names (may be repeated)",
    )
    parser.add_argument(
        "--compose",
        metavar="FILE",
        nargs="?",
        const="",
        action=ReplaceServices,
        default=[],
        help="start the servers of compose.yaml or FILE, except those of --services and --upstream (may be repeated)",
    )
    add_compose_arguments(parser)
    parser.add_argument(
        "--nodes", type=int, choices=(1, 3, 5), help="number of members per service (default: as before, or 3)"
    )
    parser.add_argument(
        "--set",
        metavar="SERVICE.KEY=VALUE",
        action="append",
        default=[],
        help="a setting for all members of a service, such as kafka.num.partitions=6; if possible, a value is parsed "
        "as TOML for kv, and as JSON for consul; the data folder keeps it (may be repeated)",
    )
    parser.add_argument(
        "--unset",
        metavar="SERVICE.KEY",
        action="append",
        default=[],
        help="drop a setting that the data folder keeps, or security.SERVICE, port.NAME or port-base",
    )
    parser.add_argument(
        "--security",
        metavar="FILE",
        help="a TOML file that makes services require passwords, tokens or TLS (see docs/servers/security.md)",
    )
    parser.add_argument(
        "--port",
        metavar="NAME=PORT",
        action="append",
        default=[],
        help="the client port of a service's first member, such as kafka=9092; the other members use the "
        "following ports, unless they have their own, such as kafka/2=9094 (may be repeated)",
    )
    parser.add_argument(
        "--port-base",
        metavar="N",
        type=int,
        help=f"first of {PORTS_SPANNED} ports to use (default: as before, or free ones; `up` prefers {USUAL_BASE})",
    )
    parser.add_argument(
        "--standard-ports",
        action="store_true",
        help=f"use the usual first ports: {', '.join(f'{name} {port}' for name, port in _STANDARD_PORTS.items())}",
    )
    parser.add_argument(
        "--bind",
        metavar="ADDRESS",
        default=HOST,
        help="the IPv4 address of the client ports, or 0.0.0.0 for all (default: %(default)s)",
    )
    parser.add_argument(
        "--advertise",
        metavar="HOST",
        help="the name or address that servers give to clients (default: --bind, or for 0.0.0.0 this machine's "
        "main address)",
    )
    parser.add_argument("--fsync", action="store_true", help="sync the files even in a temporary data folder")


def add_compose_arguments(parser: argparse.ArgumentParser) -> None:
    """Add ``--compose-skip`` and ``--compose-allow``. The error messages about a compose file refer to them."""
    parser.add_argument(
        "--compose-skip", metavar="NAME,…", action="append", default=[], help="leave out these services of the file"
    )
    parser.add_argument(
        "--compose-allow",
        choices=("files", "network", "programs"),
        action="append",
        default=[],
        help="let the file read outside its project, contact other hosts, or run programs",
    )


def recall_services(arguments: argparse.Namespace) -> None:
    """If the options name no services, use those of the data folder's last start. Raises UsageError."""
    folder = arguments.data_dir
    if arguments.services is not _DEFAULT_SERVICES or not os.path.exists(os.path.join(folder, MARKER)):
        return
    refuse_foreign(folder)
    members = recorded_members(folder)
    # A compose file is not read again unasked, because its result depends on the variables and on --compose-allow.
    if containers := sorted(filter(None, members.values())):
        raise UsageError(
            f"the data folder {folder} has last started {', '.join(containers)} from a compose file; "
            "pass --compose again, or choose other servers with --services"
        )
    last = {name.partition("/")[0] for name in members}
    if proxied := last and last - {name for name, ports in recorded_ports(folder).items() if ports}:
        raise UsageError(
            f"the data folder {folder} has last started a proxy for {', '.join(sorted(proxied))}; "
            "pass --upstream again, or choose other servers with --services"
        )
    arguments.services = ",".join(KeptOptions(folder).services or sorted(last)) or _DEFAULT_SERVICES


def producers(arguments: argparse.Namespace) -> list[Producer]:
    """Check the options, hide their secrets from the process list, and return the sources of the cluster's members.

    Raises UsageError.
    """
    if not arguments.compose:
        if arguments.compose_skip or arguments.compose_allow:
            raise UsageError("--compose-skip and --compose-allow have no effect without --compose FILE")
        return [_uniform_cluster(arguments)]
    if arguments.services or arguments.upstream:
        uniform_cluster = _uniform_cluster(arguments)
        return [uniform_cluster, containers(arguments.compose, arguments, services(arguments))]
    for name in ("nodes", "set", "unset", "security", "port", "port_base", "standard_ports", "bind", "advertise"):
        if getattr(arguments, name) not in (None, False, [], HOST):
            option = f"--{name.replace('_', '-')}"
            raise UsageError(f"{option} applies only to --services; change a container in a second --compose file")
    return [containers(arguments.compose, arguments, ())]


def containers(
    files: Sequence[str], arguments: argparse.Namespace, replaced: Collection[str], *, publishes: bool = True
) -> Producer:
    """Read compose files with the options of ``add_compose_arguments``, and report what starts. Raises UsageError."""
    # Imported on demand, to keep start-up fast.
    from pathlib import Path

    from quorate.cluster.compose.composition import Composition
    from quorate.cluster.compose.document import default_files
    from quorate.cluster.compose.files import Permission

    skipped = [name for names in arguments.compose_skip for name in names.split(",")]
    permissions = [Permission(name) for name in arguments.compose_allow]
    defaults, variables = ([], None) if all(files) else default_files(permissions)
    paths = [path for file in files for path in ([Path(file)] if file else defaults)]
    composition = Composition(paths, permissions, skipped, replaced, publishes=publishes, variables=variables)
    sys.stderr.writelines(f"quorate: {printable(line)}\n" for line in composition.report)
    return composition


def _uniform_cluster(arguments: argparse.Namespace) -> UniformCluster:
    sizes, proxied = services(arguments), upstream(arguments)
    started = [name for name in SERVICES if name in sizes and name not in proxied]
    own_settings = settings(arguments, started)
    bind, host, host_ip = hosts(arguments)
    if arguments.port_base is not None and not 1 <= arguments.port_base <= 65536 - PORTS_SPANNED:
        raise UsageError(f"--port-base must be from 1 to {65536 - PORTS_SPANNED}, as {PORTS_SPANNED} ports follow it")
    return UniformCluster(
        sizes,
        nodes=arguments.nodes,
        upstream=proxied,
        ports=ports(arguments, sizes),
        port_base=arguments.port_base,
        settings=own_settings,
        unset=arguments.unset,
        security=security.read(arguments.security, started) if arguments.security else {},
        security_file=arguments.security or "",
        bind=bind,
        host=host,
        host_ip=host_ip,
        mariadb="mariadb" in _names(arguments),
    )


def timeout(seconds: float) -> float:
    """Return the value of ``--timeout``. Raises UsageError unless it is positive."""
    if not seconds > 0:
        raise UsageError(f"--timeout: expected a positive number of seconds, found {seconds:g}")
    return seconds


def services(arguments: argparse.Namespace) -> dict[str, int | None]:
    """Return each service, including those of ``--upstream``, with its number of members or None. Raises UsageError."""
    proxied = upstream(arguments)
    named: dict[str, int | None] = {}
    needed: dict[str, int | None] = {}
    for item in arguments.services.split(",") if arguments.services or not proxied else ():
        name, separator, text = item.strip().partition("=")
        if name not in SERVICES and name not in _SERVICE_GROUPS:
            raise UsageError(
                f"there is no service {name!r}; the services are: {', '.join(_NAMES)}; "
                f"the form is --services kafka=3,zookeeper{'' if re.search('[: ]', name) else _hint(name)}"
            )
        count = _number(f"--services {name}", text, MAX_NODES) if separator else None
        service, *others = _SERVICE_GROUPS.get(name, (name,))
        if count and named.get(service) not in (None, count):
            raise UsageError(f"--services: {service} is given both {named[service]} and {count} members")
        named[service] = count or named.get(service)
        needed |= dict.fromkeys(others, count)
    found = {**needed, **named}
    if eureka.NAME in found:
        raise UsageError(f"--services: {eureka.NAME} comes only from a compose file; use eureka")
    if "http" in found and "http" not in proxied:
        raise UsageError("--services: http stands for a server of yours; name it with --upstream http=HOST:PORT")
    for name in proxied:
        if found.get(name):
            raise UsageError(f"--services: {name} is upstream, so its number of members cannot be chosen")
    if "sentinel" in found and "redis" in proxied and "sentinel" not in proxied:
        raise UsageError("--services sentinel monitors its own Redis servers; add --upstream sentinel=HOST:PORT")
    for option in ("nodes", "security", "fsync") if set(found) <= set(proxied) else ():
        if getattr(arguments, option):
            raise UsageError(f"--{option} has no effect, because all services are upstream")
    if proxied and (arguments.bind != HOST or arguments.advertise):
        raise UsageError(f"--bind and --advertise cannot be used with --upstream, whose proxies listen only on {HOST}")
    if _names(arguments) >= {"mysql", "mariadb"}:
        raise UsageError("--services: expected either mysql or mariadb; a compose file can start both")
    for name in sorted(found.keys() & DATABASES):
        _check_database(arguments, name, found[name] or (arguments.nodes if len(found) == 1 else None))
        found[name] = 1
    return found | dict.fromkeys(proxied)


def _names(arguments: argparse.Namespace) -> set[str]:
    return {item.strip().partition("=")[0] for item in arguments.services.split(",")}


def _check_database(arguments: argparse.Namespace, name: str, count: int | None) -> None:
    if count not in (None, 1):
        raise UsageError(f"{name} has no replicas: expected 1 member, found {count}")
    if _resolve("--bind", arguments.bind) != HOST:
        raise UsageError(f"--bind cannot be used with {name}, which listens only on {HOST}")


def upstream(arguments: argparse.Namespace) -> dict[str, list[str]]:
    """Return the addresses by service. Redis has none if they come from its sentinels. Raises UsageError."""
    found: dict[str, list[str]] = {}
    for item in arguments.upstream:
        name, _, addresses = item.partition("=")
        if name not in _PROXIED:
            raise UsageError(
                f"--upstream: expected NAME=HOST:PORT with one of {', '.join(_PROXIED)}, found {name!r}; "
                "for example --upstream kafka=localhost:9092"
            )
        for address in _items([addresses]):
            if "/" in address or not is_host_port(address):
                raise UsageError(f"--upstream {name}: expected HOST:PORT, found {address.rpartition('@')[2]!r}")
            found.setdefault(name, []).append(address)
    if len(found.get("redis", ())) > 1:
        raise UsageError("--upstream redis: expected one address; for a master with replicas, use --upstream sentinel")
    return {"redis": [], **found} if "sentinel" in found else found


def ports(arguments: argparse.Namespace, started: Collection[str]) -> dict[str, int]:
    """Return the first port by endpoint. Raises UsageError."""
    endpoints = [endpoint for name in started for endpoint in SERVICES[name].endpoints]
    found = {name: port for name, port in _STANDARD_PORTS.items() if arguments.standard_ports and name in endpoints}
    for item in _items(arguments.port):
        name, _, text = item.partition("=")
        name, slash, member = name.partition("/")
        name = "consul" if name == "registry" else name
        if not text or not any(name in service.endpoints for service in SERVICES.values()):
            port = next(iter(re.findall("[0-9]+", item)), "")
            usual = [each for each in endpoints if each in item.lower() or str(_STANDARD_PORTS.get(each)) == port]
            example = (usual or endpoints)[0]
            raise UsageError(
                f"--port {item}: expected NAME=PORT, "
                f"such as --port {example}={port or _STANDARD_PORTS.get(example, 7000)}"
                + (f"; the names are: {', '.join(endpoints)}" if len(endpoints) > 1 else "")
            )
        if name not in endpoints:
            raise UsageError(f"--port: {name!r} is not started; add it to --services")
        key = f"{name}/{_number(f'--port {name}/N', member, MAX_NODES)}" if slash else name
        found[key] = _number(f"--port {key}", text, _PORT_MAX)
    return found


def settings(arguments: argparse.Namespace, started: Collection[str]) -> dict[str, dict[str, str]]:
    """Return the settings by service and key. Raises UsageError, which never shows a value."""
    hide_arguments(item for item in arguments.set if SECRET.search(item.partition("=")[0]))
    found: dict[str, dict[str, str]] = {}
    for position, item in enumerate(arguments.set, 1):
        name, key, value = setting(item, position, "kafka" if "kafka" in started else next(iter(started), "kafka"))
        option = f"--set {item.partition('=')[0]}"
        if name in upstream(arguments):
            raise UsageError(f"{option}: {name} is upstream, and its settings are never changed")
        if name not in started:
            raise UsageError(f"{option}: {name} is not started; add it to --services")
        found.setdefault(name, {})[key] = value
    return found


def setting(item: str, position: int, example: str = "kafka") -> tuple[str, str, str]:
    """Return the service, key and value of one ``--set``.

    Raises UsageError. If ``item`` names no known service, the message may suggest the service ``example``.
    """
    match = _SETTING.fullmatch(item)
    if match is None:
        raise UsageError(
            f"--set number {position} is invalid, expected SERVICE.KEY=VALUE on one line, "
            "such as kafka.num.partitions=6"
        )
    option, (name, key) = f"--set {match[1]}.{match[2]}", canonical(match[1], match[2])
    if name not in SERVICES:
        form = _hint(name) or f", such as --set {example}.{name}.{key}=VALUE"
        raise UsageError(f"{option}: expected SERVICE.KEY=VALUE{form}")
    return *checked(match[1], match[2], match[3]), match[3]


def hosts(arguments: argparse.Namespace) -> tuple[str, str, str]:
    """Return the address to bind, the host to advertise, and that host's address. Raises UsageError."""
    bind = _resolve("--bind", arguments.bind)
    if bind not in (HOST, ANY_HOST):
        with socket.socket() as probe:
            try:
                probe.bind((bind, 0))
            except OSError:
                raise UsageError(f"--bind: {bind} is not an address of this machine") from None
    host = arguments.advertise or (_main_address() if bind == ANY_HOST else bind)
    # Members also use the advertised address, so it must lead to their ports.
    address = _resolve("--advertise", host)
    if address == ANY_HOST:
        raise UsageError(
            f"--advertise: clients cannot connect to {ANY_HOST}, expected a name or address of this machine"
        )
    if bind not in (address, ANY_HOST):
        raise UsageError(f"--advertise: {host} is {address}, but the ports listen on {bind}; add --bind {ANY_HOST}")
    return bind, host, address


def _resolve(option: str, host: str) -> str:
    with suppress(OSError, UnicodeError):
        if re.fullmatch(r"[\w.-]+", host, re.ASCII):
            return socket.gethostbyname(host)
    hint = "; --port NAME=PORT sets a port" if re.fullmatch(r"[\w.-]*:[0-9]+", host) else ""
    raise UsageError(f"{option}: expected an IPv4 address, or a name that resolves to one, found {host!r}{hint}")


def _main_address() -> str:
    """Return the source address of the default route, or loopback if there is none. This sends no packet."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(_OUTSIDE)
        except OSError:
            return HOST
        return str(probe.getsockname()[0])


def _hint(name: str) -> str:
    from quorate.cli.suggestions import hint

    return hint(name, _NAMES)


def _items(options: Iterable[str]) -> list[str]:
    return [item.strip() for option in options for item in option.split(",")]


def _number(option: str, text: str, maximum: int) -> int:
    if not re.fullmatch(r"[0-9]{1,5}", text) or not 1 <= int(text) <= maximum:
        raise UsageError(f"{option}: expected a number from 1 to {maximum}, found {text!r}")
    return int(text)
