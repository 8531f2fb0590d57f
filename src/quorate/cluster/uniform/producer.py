"""Produces the members of a uniform cluster. The members of a service differ only in their numbers and ports."""

import os
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from quorate.cluster import launcher
from quorate.cluster.data_dir import USUAL_BASE, DataFolder
from quorate.cluster.description import ClusterDescription, Site
from quorate.cluster.member import MemberSpec
from quorate.cluster.security import secured_options, table_of
from quorate.cluster.services import HOST, SERVICES, ClusterOptions, MemberLayout, Service, mysql, postgres, sentinel
from quorate.cluster.services.table import Security
from quorate.cluster.uniform import formatting, settings
from quorate.cluster.uniform.kept_options import KeptOptions
from quorate.cluster.uniform.redis_password import with_redis_password
from quorate.common.address import split_host_port
from quorate.errors import UsageError

_HTTP_HOSTS: Final = "QUORATE_HTTP_HOSTS"


class UniformCluster(NamedTuple):
    """The ``Producer`` of a uniform cluster. The data folder keeps its sizes, ports and settings for later starts."""

    sizes: Mapping[str, int | None] = {}
    """The services to start, each with its number of members, or None for ``nodes``."""
    nodes: int | None = None
    """The default number of members. None means the number from the last start, or three in a new data folder."""
    upstream: Mapping[str, Sequence[str]] = {}
    """The addresses of running servers, by service. Each such service gets one proxy in place of an ensemble."""
    ports: Mapping[str, int] = {}
    """The requested ports, by endpoint.

    A key such as ``kafka`` sets the port of the first member. A key such as ``kafka/2`` sets the port of member 2.
    """
    port_base: int | None = None
    """The port from which all others are derived. None means the ports from the last start, or else free ports."""
    settings: Mapping[str, Mapping[str, str]] = {}
    """The user's settings, by service and key."""
    unset: Sequence[str] = ()
    """The names of the kept settings to drop."""
    security: Mapping[str, Security] = {}
    """The security requirements for clients, by service. The sentinels' requirements apply to Redis too."""
    security_file: str = ""
    """The source of ``security``, for error messages."""
    bind: str = HOST
    host: str = HOST
    host_ip: str = HOST
    mariadb: bool = False
    """``bind``, ``host``, ``host_ip`` and ``mariadb`` are described in ``ClusterOptions``."""

    @property
    def services(self) -> list[str]:
        return [name for name in SERVICES if name in self.sizes or name in self.upstream]

    @property
    def original_ports(self) -> list[int]:
        return [split_host_port(address)[1] for addresses in self.upstream.values() for address in addresses]

    def members(self, site: Site) -> list[MemberSpec]:
        """Choose the ports, write the configuration files, and return the members. Raises UsageError."""
        description = site.description
        # Hide upstream services from the members. Otherwise Consul's agents would register their instances in an
        # upstream ZooKeeper.
        started = [name for name in self.services if name not in self.upstream]
        kept = KeptOptions(description.data_dir)
        options = self._options(description, kept, started)
        if "redis" in started:
            options = with_redis_password(options, site.data)
        upstream = None
        if self.upstream:
            from quorate.cluster.uniform.upstream import Upstream

            upstream = Upstream(self.upstream)

        folder = site.data
        folder.options = options
        preferred_base = USUAL_BASE if description.parent is None else None
        sizes = {name: self.sizes.get(name) for name in self.services}
        kept.services = ["mariadb" if name == "mysql" and self.mariadb else name for name in started]
        kept.choose_ports(self.ports, self.port_base)
        endpoints = {endpoint for name in self.services for endpoint in SERVICES[name].endpoints}
        fixed = {name: port for name, port in kept.ports.items() if name.partition("/")[0] in endpoints}
        changes = folder.choose_ports(self.nodes, kept.port_base, preferred_base, sizes=sizes, fixed=fixed)
        for name in filter(options.settings.get, started):
            from quorate.cluster.uniform import validate_settings

            validate_settings.check(SERVICES[name], folder.layout(name, 1, started))
        sys.stderr.writelines(f"{change}\n" for change in changes)
        programs = _programs(folder, started)  # A refusal must come before the folder records this start.
        started = list(programs)
        _warn_of_exposure(self.bind)
        folder.write(started)
        if not description.temporary:
            kept.save()

        members = [
            _member(folder, SERVICES[name], folder.layout(name, number, started), program, description.log_level)
            for name, program in programs.items()
            for number in range(1, len(folder.ports[name]) + 1)
        ]
        for name, login_hint in (("postgres", postgres.login_hint), ("mysql", mysql.login_hint)):
            if name in started:
                sys.stderr.write(login_hint(folder.layout(name, 1, started)))
        return members if upstream is None else members + upstream.proxies(folder)

    def _options(self, description: ClusterDescription, kept: KeptOptions, started: Sequence[str]) -> ClusterOptions:
        """Add this start's options to ``kept``, and return all that apply. Raises UsageError."""
        overrides: dict[str, dict[str, str]] = {}
        for name, values in self.settings.items():
            for spelling, value in values.items():
                service, key = settings.checked(name, spelling, value)
                overrides.setdefault(service, {})[key] = value
        tables = {name: table_of(security) for name, security in self.security.items()}
        notes = kept.drop(self.unset) + kept.update(overrides, tables)
        if not description.temporary:
            sys.stderr.write(notes)
        options = ClusterOptions(
            kept.by_service(),
            self.bind,
            self.host,
            self.host_ip,
            temporary=description.temporary,
            faults=description.faults,
            safeguards=description.safeguards,
            mariadb=self.mariadb,
        )
        if not kept.security:
            return options
        return secured_options(options, kept.security, self.security_file if tables else kept.path, started)


def _warn_of_exposure(bind: str) -> None:
    if not bind.startswith("127."):
        sys.stderr.write(
            f"warning: the client ports listen on {bind}, by default without authentication or encryption. Only Redis "
            "and the sentinels get a password. Anyone who can reach the others can read and change their data.\n"
        )


def _programs(folder: DataFolder, started: Sequence[str]) -> dict[str, str]:
    """Return each service's program, or "" for Quorate's own servers. Raises UsageError.

    A default service whose program is missing is reported and left out.
    """
    programs: dict[str, str] = {}
    for service in [SERVICES[name] for name in started]:
        find = partial(mysql.find, mariadb=folder.options.mariadb) if service.name == "mysql" else service.program
        try:
            programs[service.name] = find(folder.member(service.name, 1)) if find else ""
        except UsageError as error:
            if service.optional:
                raise
            sys.stderr.write(f"{error}\n")
    return programs


def _member(folder: DataFolder, service: Service, layout: MemberLayout, program: str, log_level: str) -> MemberSpec:
    """Return one member. ``program`` is empty for Quorate's own servers."""
    options, ports = layout.options, layout.ports
    directory = folder.member(service.name, layout.number)
    file = os.path.join(directory, service.file)
    level = service.log_levels.get(log_level, log_level)
    client_ports = {endpoint: service.port(ports, endpoint) for endpoint in service.endpoints}
    # If the member's web page is served on a client port, the host in its URL depends on --bind. The other ports stay
    # on loopback.
    page = service.page(ports)
    for port in client_ports.values():
        page = page.replace(f"//{HOST}:{port}/", f"//{options.local_host}:{port}/")
    # Consul's agents would otherwise refuse requests for the advertised name.
    http_hosts = f"{os.environ.get(_HTTP_HOSTS, '')} {options.host}"
    return MemberSpec(
        service.name,
        layout.number,
        directory,
        [program, file] if program else launcher.python(*service.command, file, "--log-level", level),
        environment={_HTTP_HOSTS: http_hosts} if service.name == "consul" else {},
        prepare=partial(formatting.prepare, folder, service.name, layout.number, layout.started),
        after=_predecessors(service.name, layout),
        ports=ports,
        endpoints={endpoint: f"{options.local_host}:{port}" for endpoint, port in client_ports.items()},
        advertised={endpoint: f"{options.host}:{port}" for endpoint, port in client_ports.items()},
        credentials=service.credentials(layout),
        page=page,
        polled_at=f"{options.local_host}:{service.port(ports)}" if program else "",
        proxy=service.proxy(layout),
        master_name=sentinel.master_name(options) if service.name == "sentinel" else "",
    )


def _predecessors(service: str, layout: MemberLayout) -> list[str]:
    """Return the members that must start before this one (``MemberSpec.after``).

    The order saves time, because a replica or a sentinel that cannot reach Redis waits a second before it retries.
    """
    if service == "sentinel" and "redis" in layout.started:
        return [f"redis/{number}" for number in range(1, len(layout.platform["redis"]) + 1)]
    return ["redis/1"] if service == "redis" and layout.number > 1 else []
