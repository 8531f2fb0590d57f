"""Turns the containers of compose files into the members of a cluster."""

import itertools
import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from quorate.cluster.compose import addresses, images
from quorate.cluster.compose.container import Build, Container, Instruction, build_of
from quorate.cluster.compose.document import MALFORMED, Definition, Document
from quorate.cluster.compose.files import Permission, Project, project_folder
from quorate.cluster.compose.images.eureka import spring_build
from quorate.cluster.compose.network import Network, ServiceReplica
from quorate.cluster.compose.server import Home, NotAServerError, Server, Stage, dry_run_stage
from quorate.cluster.compose.shell import Call, Shell
from quorate.cluster.compose.shell_syntax import UnsupportedError
from quorate.cluster.data_dir import container_folder, unavailable_reason
from quorate.cluster.description import Site
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import seats
from quorate.common.address import split_host_port
from quorate.errors import ConfigError, UsageError
from quorate.runtime.net.container import CONTAINERS_MAX, MACHINE

_INSTALLERS: Final = r"wget|curl|tar|unzip|pip3?|confluent-hub|(user|group)(add|mod)|add(user|group)|ln|locale-gen"
"""The Dockerfile commands that install tools.

They are skipped, and a file that is missing as a result is reported later.
"""
_CREATION: Final = re.compile(r"--create\b|SCRAM-SHA-\d+=")
"""Matches the commands of an init job (a container that runs once, for setup) that create Kafka topics or users."""
_JVM_SETTING: Final = re.compile(r"(?i)jmx|log4j|\b(num\.[\w.]+|background)\.threads")
"""The settings that only tune or monitor a JVM. Warnings about them would distract from more important warnings."""
_NO_TOPICS: Final = "its topics and users are not created; create the topics with --topic, and the users in your tests"
_MALFORMED: Final = "its keys or its command have an unexpected form; check them with `docker compose config`"


class Composition:
    """Produces the members for the containers in compose files. It implements ``cluster.description.Producer``.

    Addresses and folders are known only in the supervisor. The constructor first makes all members in a dry run, so a
    wrong file is refused before anything has started.

    Attributes:
        services: The services of the members.
        report: The lines that tell the user what is started, what is not, and what differs from Docker.
    """

    def __init__(
        self,
        paths: Sequence[Path],
        permissions: Collection[Permission] = (),
        skipped: Collection[str] = (),
        replaced: Collection[str] = (),
        *,
        publishes: bool = True,
        variables: Mapping[str, str] | None = None,
    ) -> None:
        """Read the files.

        Args:
            paths: The compose files. Later ones override earlier ones.
            permissions: What the files may do besides what is known to be safe.
            skipped: The services of the files to leave out.
            replaced: Quorate's services, such as ``kafka``, whose members come from another producer.
            publishes: False if the caller listens on the published ports. See ``MemberSpec.published``.
            variables: The values for ``${NAME}``, if they are not those of the environment.

        Raises:
            UsageError: A file is invalid, or has a server that cannot run as it is written.
        """
        paths = [path.absolute() for path in paths]
        self._project = Project([project_folder(path) for path in paths], permissions)
        self._document = Document(paths, self._project, variables or dict(os.environ))
        self._project = self._project._replace(services=list(self._document.services))
        self._replaced = replaced
        self._publishes = publishes
        self._left_out: dict[str, str] = {}
        self._job_warnings: dict[str, str] = {}
        self._unknown_images: set[str] = set()
        if unknown := set(skipped) - self._document.services.keys():
            raise UsageError(f"--compose-skip {min(unknown)}: expected one of {', '.join(self._document.services)}")
        self._replicas = list(self._active_replicas(skipped))
        servers = self._servers([f"127.1.0.{number + 2}" for number in range(len(self._replicas))])
        with dry_run_stage() as dry_run:
            members = self._members(servers, dry_run, dict.fromkeys(servers, seats.Seat()))
        self.services = list(dict.fromkeys(member.service for member in members))
        self.original_ports = [
            split_host_port(public)[1]
            for member in members
            for public, real in member.published.items()
            if real == member.address or member.service == "kafka"
        ]
        self._can_share_address = _can_share_address(members)
        self.report = list(self._report(servers, members))
        if not members and not replaced:
            reasons = "".join(f"; {line}" for line in self.report)
            message = f"no service is a server of Kafka, ZooKeeper, Redis, Consul, Eureka, PostgreSQL or MySQL{reasons}"
            raise ConfigError(message, str(paths[0]), 1)

    def members(self, site: Site) -> list[MemberSpec]:
        """Return one member for each container. Raises UsageError."""
        description = site.description
        names = [replica.name for replica in self._replicas]
        assigned = addresses.assign(site, names, can_share=self._can_share_address)
        servers = self._servers([assigned[replica.name] for replica in self._replicas])
        seated = self._seats(servers, assigned.keys(), description.data_dir)
        for server in servers:
            with self._refusing(server):
                server.recall(os.path.abspath(description.data_dir))
        proxies = description.faults and self._publishes
        stage = Stage(site.folder, site.free_port, description.temporary, description.safeguards, proxies)
        members = self._members(servers, stage, seated)
        for server, member in zip(servers, members, strict=True):
            for host, port in _listening(member):
                if reason := unavailable_reason(port, host):
                    way_out = "free the port, or change it in a second --compose file"
                    raise server.container.origin.error(f"{member.container}: port {port}: {reason}; {way_out}")
        return members

    def _seats(self, servers: Sequence[Server], known: Collection[str], data_dir: str) -> dict[Server, seats.Seat]:
        """Return each server's ``Seat``: its id, its role and the voters of its cluster.

        Raises ConfigError if a seat conflicts with the data of the ``known`` containers.
        """
        seated: dict[Server, seats.Seat] = {}
        absent = set(known) - {server.container.replica for server in servers}
        skipped = {name for name in absent if not self._left_out.keys().isdisjoint((name, name.rpartition("-")[0]))}
        for service in self.services:
            folder = partial(container_folder, data_dir, service)
            own = [server for server in servers if server.service == service]
            idle = seats.recorded(map(folder, skipped))
            seated |= {server: server.seat(idle.values()) for server in own}
            by_folder = {folder(server.container.name): seated[server] for server in own}
            if reason := seats.conflict(service, by_folder, [*map(folder, absent - skipped)], idle):
                raise own[0].container.origin.error(f"{reason}. To leave the data as it is, name another --data-dir")
        return seated

    def _refusing(self, server: Server) -> AbstractContextManager[None]:
        replica = next(each for each in self._replicas if each.name == server.container.replica)
        return _refusing(replica.definition, server.container)

    def _active_replicas(self, skipped: Collection[str]) -> Iterator[ServiceReplica]:
        for name, definition in self._document.services.items():
            keys = definition.keys
            if name in skipped:
                self._left_out[name] = "--compose-skip"
                continue
            with _refusing(definition):
                count = int(keys.get("scale") or (keys.get("deploy") or {}).get("replicas") or 1)
                if count > CONTAINERS_MAX:
                    raise ConfigError(f"expected at most {CONTAINERS_MAX} replicas")
                if keys.get("profiles") and self._document.profiles.isdisjoint(["*", *keys["profiles"]]):
                    self._left_out[name] = f"it needs COMPOSE_PROFILES={keys['profiles'][0]}"
                elif count < 1:
                    self._left_out[name] = "it has no replicas"
                else:
                    yield from (ServiceReplica(definition, number, count) for number in range(1, count + 1))

    def _servers(self, addresses: Sequence[str]) -> list[Server]:
        network = Network(self._document.name, self._replicas, addresses)
        for replica in self._replicas:
            with _refusing(replica.definition):
                network.add_names(replica)
        servers = []
        jobs: list[tuple[Definition, Call]] = []
        for replica in self._replicas:
            try:
                servers += self._servers_of(replica, network)
            except NotAServerError as reason:
                self._left_out[replica.definition.name] = str(reason)
                if reason.warning:
                    self._job_warnings[replica.definition.name] = reason.warning
                jobs += [(replica.definition, call) for call in reason.calls]
        for definition, call in jobs:
            with _refusing(definition):
                if any(server.accept(call) for server in servers):
                    self._left_out[definition.name] = (
                        "the broker creates its topics and users; the rest of it is not run"
                    )
                elif _CREATION.search(" ".join(call.arguments)):
                    self._job_warnings[definition.name] = f"it names no broker that starts, so {_NO_TOPICS}"
        # Ids are generated in the order of the addresses, which stays the same even if the file is reordered.
        oldest_first = sorted(servers, key=lambda server: IPv4Address(server.container.network.address))
        for server in oldest_first:
            with self._refusing(server):
                server.meet(oldest_first)
        return servers

    def _servers_of(self, replica: ServiceReplica, network: Network) -> list[Server]:
        definition = replica.definition
        with _refusing(definition):
            try:
                written = build_of(definition, self._project)
                build = spring_build(written, definition, self._project)
            except ConfigError as error:
                # Skip a service whose build cannot be read. It is usually an application, whose Dockerfile does not
                # matter.
                raise NotAServerError(error.reason) from None
            image = images.find(build.image) or images.running(build.command(definition.keys))
            if image is None:
                if not definition.keys.get("build"):
                    self._unknown_images.add(str(definition.name))
                raise NotAServerError(build.image or "it names no image")
            if definition.errors:
                raise definition.errors[0]
            view = network.view(replica)
        container = Container(replica.name, definition.name.origin, build.image, view, self._project)
        if not self._publishes:
            container.network, container.relayed_ports = view._replace(published={}), view.published
        container.host_names = network.names[replica.name]
        container.notices += [image.notice] if image.notice else []
        container.notices += [f"the variable {name} is not set, so it is empty" for name in definition.unset]
        try:
            with _refusing(definition, container):
                container.files.working_dir = image.server.WORKING_DIR
                errors = list(_configure(container, build, definition, self._document))
                servers = _start_despite(errors, container, image.server)
        except ConfigError as error:
            if build is written:
                raise
            # The service is the project's own code, which the user can start beside the other servers.
            raise NotAServerError("Quorate cannot replace it", warning=str(error).partition(". To run")[0]) from None
        if kept_servers := [server for server in servers if server.service not in self._replaced]:
            return kept_servers
        raise NotAServerError(f"the options provide {servers[0].service}")

    def _members(
        self, servers: Sequence[Server], stage: Stage, seated: Mapping[Server, seats.Seat]
    ) -> list[MemberSpec]:
        members: list[MemberSpec] = []
        owners: dict[tuple[str, int], str] = {}
        for server in servers:
            with self._refusing(server):
                home = Home(server, _number(server, members), stage)
                member = server.member(home)
                identity = {seats.FILE: seated[server].encode(), addresses.OWN: server.container.network.address}
                member = home.with_files(member, identity)._replace(published=_relayed(server.container, member))
                has_own_address = server.container.network.address != MACHINE
                member = member._replace(
                    names=server.container.host_names, named=member.named if has_own_address else {}
                )
                for address in _listening(member):
                    if owners.setdefault(address, member.container) != member.container:
                        raise ConfigError(f"{owners[address]} has the port {address[1]} too")
            members.append(member)
        if Permission.NETWORK in self._project.permissions:
            return members
        return [each._replace(network=each.network and each.network._replace(reachable=[*owners])) for each in members]

    def _report(self, servers: Sequence[Server], members: Sequence[MemberSpec]) -> Iterator[str]:
        notices: dict[str, list[str]] = {}
        listening = {address for member in members for address in _listening(member)}
        for server, member in zip(servers, members, strict=True):
            published = server.container.network.published
            opened = [str(port) for port in published if (MACHINE, port) in _listening(member)]
            closed = [str(port) for port in published if (MACHINE, port) not in listening]
            yield f"starting {member.container} as {member.name}" + (f" on port {', '.join(opened)}" if opened else "")
            if closed:
                server.container.notices.append(f"nothing listens on port {', '.join(closed)}")
            for notice in dict.fromkeys(server.container.notices):
                if not _JVM_SETTING.search(notice):
                    notices.setdefault(notice.removeprefix("the environment: "), []).append(member.container)
        for name, reason in self._left_out.items():
            yield f"not starting {name} ({reason})"
        if others := " ".join(sorted(self._unknown_images)):
            yield (
                f"to run the other images beside Quorate: docker compose up --no-deps {others}; "
                "if one is a variant of a supported server, name the usual image in a second --compose file"
            )
        for name, warning in self._job_warnings.items():
            yield f"warning: {name}: {warning}"
        for notice, names in notices.items():
            yield f"warning: {', '.join(names)}: {notice}"


@contextmanager
def _refusing(definition: Definition, container: Container | None = None) -> Iterator[None]:
    """Re-raise an error about a service as a ConfigError with the file, the line and a hint to use --compose-skip."""
    try:
        yield
    except ConfigError as error:
        origin, message = definition.name.origin, error.reason
        if container is not None:
            origin, message = container.locate(error)
        elif error.file and error.line:
            origin = origin._replace(file=error.file, line=error.line)
    except UsageError as error:
        origin, message = definition.name.origin, str(error)
    except MALFORMED as error:
        origin, message = definition.name.origin, f"{_MALFORMED} ({error})"
    else:
        return
    unset = f" (not set: {', '.join(sorted(set(definition.unset)))})" if definition.unset else ""
    name = definition.name
    raise origin.error(f"{name}: {message}{unset}. To run without this service, pass --compose-skip {name}")


def _configure(container: Container, build: Build, definition: Definition, document: Document) -> Iterator[ConfigError]:
    """Apply the Dockerfile and the service's keys. Yield the errors, which matter only for a server."""
    steps = [partial(_build, container, build, instruction) for instruction in build.instructions]
    for step in [*steps, partial(container.configure, definition.keys, document.shared_files)]:
        try:
            step()
        except ConfigError as error:
            yield error


def _build(container: Container, build: Build, instruction: Instruction) -> None:
    if instruction.keyword != "RUN":
        container.build(instruction, build.context, build.arguments)
        return
    origin, folder = instruction.text.origin, container.files.working_dir
    shell = Shell(container.files, {**build.arguments, **container.environment}, {}, _INSTALLERS, origin)
    try:
        shell.run(instruction.words)
    except UnsupportedError as what:
        raise what.config_error(origin, "COPY the result of this RUN instead") from None
    finally:
        container.files.working_dir = folder
    container.notices += [f"`{call.program}` in its Dockerfile is not run" for call in shell.calls]


def _start_despite(errors: Sequence[ConfigError], container: Container, kind: type[Server]) -> list[Server]:
    """Call ``_start`` for a container whose configuration may have ``errors``.

    If the container is a server, the first error is raised. If it is a client or an init job, that error becomes a
    warning.
    """
    if not errors:
        return _start(container, kind)
    try:
        with suppress(ConfigError, *MALFORMED):
            _start(container, kind)
    except NotAServerError as reason:
        raise NotAServerError(str(reason), warning=f"nothing of it takes effect: {errors[0]}") from None
    raise errors[0]


def _start(container: Container, kind: type[Server]) -> list[Server]:
    """Return the servers that a container's command starts. Raises NotAServerError for a client or an init job."""
    words, origin = container.entrypoint + container.command, container.command_origin
    if not container.entrypoint and words and " " in words[0]:
        words = words[0].split() + words[1:]
    if not words or re.match(r"-|.*\.conf$", words[0]):
        words = ["docker-entrypoint.sh", *words]
    starts = f"{kind.STARTS}|(docker-)?entrypoint"
    shell = Shell(container.files, container.environment, container.network.hosts, f"{starts}|{kind.TOOLS}", origin)
    try:
        shell.run(words)
    except UnsupportedError as what:
        # A script that cannot be evaluated is an error if it seems to start a server, and gets a warning if it creates
        # topics or users. Any other script is skipped.
        if container.network.published or container.relayed_ports or re.search(kind.SIGNATURE, shell.text):
            way_out = "mount the finished configuration, and set a plain `command` in a second --compose file"
            raise what.config_error(origin, way_out) from None
        warning = str(what.config_error(origin, _NO_TOPICS)) if _CREATION.search(shell.text) else ""
        raise NotAServerError("it runs a script or a client", warning=warning) from None
    calls = [call for call in shell.calls if re.fullmatch(starts, call.program) and kind.is_start(call)]
    if not calls:
        raise NotAServerError("it runs a script or a client", shell.calls)
    if len(calls) > 1 and not kind.SHARES_CONTAINER:
        raise origin.error(f"its script starts {len(calls)} servers; give each one its own service")
    tools = [call for call in shell.calls if re.fullmatch(kind.TOOLS, call.program)]
    for call in shell.calls:
        if call not in calls + tools:
            container.notices.append(f"`{' '.join([call.program, *call.arguments[:2]])}` in its script is not run")
    if len(calls) > CONTAINERS_MAX:
        raise origin.error(f"its script starts {len(calls)} servers, expected at most {CONTAINERS_MAX}")
    return [kind(container.process(number, call.environment), call, tools) for number, call in enumerate(calls, 1)]


def _can_share_address(members: Sequence[MemberSpec]) -> bool:
    """Return whether the members can share one IP address, because no two have the same service or port."""
    services = [member.service for member in members if member.network]
    ports = [port for member in members for port in {port for _, port in _listening(member)}]
    return len(set(services)) == len(services) and len(set(ports)) == len(ports)


def _number(server: Server, members: Sequence[MemberSpec]) -> int:
    """Return the member number: the server's id if that is free, or else a number that is not another server's id."""
    taken = {member.number for member in members if member.service == server.service}
    if server.id is not None and server.id not in taken:
        return server.id
    ids = {each.id for each in server.servers if each.service == server.service}
    return next(number for number in itertools.count(1) if number not in taken | ids)


def _relayed(container: Container, member: MemberSpec) -> dict[str, str]:
    """Return ``MemberSpec.published``. A member outside the containers' network has only one port."""
    return {
        f"{MACHINE}:{outside}": f"{member.network.address}:{inside}" if member.network else member.address
        for outside, inside in container.relayed_ports.items()
        if inside in member.ports.values() or not member.network
    }


def _listening(member: MemberSpec) -> Iterator[tuple[str, int]]:
    for port in set(member.ports.values()):
        yield from member.network.listening(port) if member.network else [(MACHINE, port)]
