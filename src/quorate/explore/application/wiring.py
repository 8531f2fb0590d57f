"""Connects the processes of one runner: gives each a network, a proxy in front of each server, and its variables."""

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, closing, suppress
from functools import cache, lru_cache, partial
from pathlib import Path
from string import Template
from typing import Final, NamedTuple

from quorate.cluster.data_dir import unavailable_reason
from quorate.common.address import join_host_port
from quorate.errors import UsageError
from quorate.explore.application.apps import AppProcess
from quorate.explore.application.events import ANY_APP
from quorate.explore.application.interface import Copy
from quorate.explore.application.jvm import UnpackedJar
from quorate.explore.application.live_clock import LocalClocks
from quorate.explore.application.mail import start_mail_server
from quorate.explore.application.reverse_proxy import ReverseProxy
from quorate.explore.application.scratch import Scratch
from quorate.explore.application.servers import LocalServers
from quorate.explore.application.sqlite_files import SqliteFiles
from quorate.explore.application.traffic import Tap, Traffic
from quorate.explore.network import outside
from quorate.explore.network.isolation import Isolation
from quorate.explore.network.networks import ANY_HOST, HOST, AllNetworks, Endpoint, Network
from quorate.explore.scenario import App, Scenario
from quorate.explore.services import SERVICES
from quorate.explore.services.eureka import EurekaTap
from quorate.explore.services.schema_cache import SchemaCache
from quorate.explore.stacks.processes import with_hook
from quorate.explore.stacks.project import SourceFiles
from quorate.explore.stacks.sockets import inodes_of
from quorate.faults.clients import Sender
from quorate.faults.forwarder import Address, Forwarder
from quorate.faults.policy import FaultPolicy
from quorate.faults.proxy import Proxy
from quorate.runtime.process.faketime import FakeClock
from quorate.testing.frameworks import framework_variables

_FAKE: Final = "http.fake"
_MAIL_PORTS: Final = (25, 587, 1025)
_SERVER_VARIABLE: Final = re.compile("|".join(traits.address_variables for traits in SERVICES.values()))
_URL_SCHEMES: Final = "|".join(traits.url_schemes for traits in SERVICES.values() if traits.url_schemes)
_SERVER_URL: Final = re.compile(
    rf"(\w+[:+])*({_URL_SCHEMES})([+:]\w+)?://"
    r"|\S*@(tcp|unix)\(\S*\)/"  # The address format of Go's MySQL driver.
)


class SharedResources(NamedTuple):
    """The resources that all runners of a search share."""

    isolation: Isolation | None
    """None with ``--host-network``."""
    ports: Iterator[int]
    jars: Mapping[str, UnpackedJar]
    clock: FakeClock | None
    build_folder: Path
    sqlite: SqliteFiles
    stack_sockets: Path
    """The folder in which the apps' Python processes serve their stacks."""
    sources: SourceFiles
    schemas: SchemaCache | None


class Entrance(NamedTuple):
    """The reverse proxy and the environment through which actions reach either the first or the second copies."""

    proxy: ReverseProxy
    network: Network
    environment: Mapping[str, str]
    ports: Mapping[str, int]
    """The ports in that environment, by the name of their variable."""
    tap: Tap
    """Watches the requests that the commands send to the servers."""


class Wiring:
    """The processes of one runner, and the listeners that serve them. Closing ``cleanup`` ends both."""

    def __init__(
        self,
        scenario: Scenario,
        servers: LocalServers,
        traffic: Traffic,
        clocks: LocalClocks | None,
        shared: SharedResources,
        cleanup: AsyncExitStack,
    ) -> None:
        self._scenario, self._servers, self._traffic = scenario, servers, traffic
        self._clocks, self._shared, self._cleanup = clocks, shared, cleanup
        self._web_apps = [app for app in scenario.apps if app.is_web_app]
        self.machine = cleanup.enter_context(closing(Network()))
        self.copies: tuple[dict[str, Copy], dict[str, Copy]] = {}, {}
        """The first and the second copies."""
        self.processes: dict[Tap, AppProcess] = {}
        self.entrances: list[Entrance] = []
        self.scratches: list[Scratch] = []
        self.recorders: dict[str, Endpoint] = {}
        """The recorder of each web app. This is empty unless traffic is being recorded."""
        self.direct: tuple[Network, Mapping[str, str]]
        """The network and the environment of the commands that are not part of any run."""
        self.direct_proxy: Proxy | None = None
        self.fake: AppProcess
        self._seen_sockets: dict[AppProcess, set[int]] = {}
        self._known_sockets: dict[AppProcess, set[int]] = {}
        self._shared_ports: set[tuple[int, Network]] = set()
        self._ports = [{app: app.port or next(shared.ports) for app in self._web_apps} for _ in self.copies]
        """The ports on which the first and the second copies listen."""

    async def connect(self) -> None:
        """Open the proxies, and prepare the environment of each process. Raises UsageError."""
        scenario, servers = self._scenario, self._servers
        for app in self._web_apps if self._shared.isolation is None else ():
            # The requests would otherwise go to the program that has the port, such as the developer's own app.
            if app.port and (reason := unavailable_reason(app.port, HOST)):
                raise UsageError(f"{scenario.path}: apps.{app.name}: port {app.port}: {reason}; stop its program")
        if scenario.replicas and self._shared.isolation is None:
            raise UsageError(f"{scenario.path}: replicas: their addresses need a private network; omit --host-network")
        direct = self._new_network()
        for_actions = [self._new_network(), self._new_network()]
        for_apps = [{app: self._new_network() for app in scenario.apps} for _ in for_actions]
        everywhere = AllNetworks([direct, *for_actions, *(each for nets in for_apps for each in nets.values())])
        self._cleanup.callback(everywhere.close)

        # A command may store one of these addresses, for example as a webhook, and then any app may use it.
        stored = Tap(self._traffic, ANY_APP, ANY_APP, is_web_app=True)
        for_commands = await self._outgoing_variables(stored, everywhere, self._proxy(everywhere, stored))
        proxies = [self._cleanup.enter_context(closing(ReverseProxy())) for _ in for_actions]
        sides = [direct, for_actions[0], *for_apps[0].values()], [for_actions[1], *for_apps[1].values()]
        urls = self._open_entrances(proxies, *sides)
        for index, (proxy, network) in enumerate(zip(proxies, for_actions, strict=True)):
            tap = Tap(self._traffic)
            variables = self._server_variables(network, self._proxy(network, tap), tap)
            known = {**urls[index], "HTTP_URL": for_commands["HTTP_URL"]}
            ports = {variable: int(url.rpartition(":")[2]) for variable, url in known.items()}
            environment = self._environment(variables | for_commands | urls[index])
            self.entrances.append(Entrance(proxy, network, environment, ports, tap))
            for app in self._web_apps:
                self._open_fixed_port(app, network, index)
            await self._add_copies(index, for_apps[index], urls[index])
        servers.ports = dict(self.entrances[0].ports)
        if servers.eureka and direct.is_private:
            servers.eureka.watched_ports = {port for ports in self._ports for port in ports.values()}

        unwatched = servers.variables | for_commands | urls[0]
        self.direct = direct, self._environment(unwatched)
        if direct.is_private:
            self.direct_proxy = self._proxy(direct, FaultPolicy())
            self._open_private_addresses(direct, partial(_listen_unwatched, self.direct_proxy))
        fake, endpoint = App(_FAKE, scenario.fake, True), Endpoint(direct, servers.fake_port)
        if direct.is_private and scenario.fake:
            relay = self.machine.listen(HOST, servers.fake_port, lambda: Forwarder([endpoint.attach]))
            self._cleanup.enter_context(closing(relay))
        self.fake = AppProcess(fake, endpoint, partial(self._environment, unwatched, _FAKE), scenario.folder)
        self._cleanup.push_async_callback(self.fake.stop)

    def _open_entrances(
        self, proxies: Sequence[ReverseProxy], first: Sequence[Network], second: Sequence[Network]
    ) -> tuple[dict[str, str], dict[str, str]]:
        """Open the web apps' public ports for the first and the second copies, and return the variables of each.

        In private networks, both get the same URL, as behind a load balancer. Page caches put it into their keys.
        """
        machine_and_first = self._cleanup.enter_context(closing(AllNetworks(first)))
        first_urls, second_urls = {}, {}
        for app in self._web_apps:
            address = proxies[0].listen(machine_and_first, self._public(app, 0))
            first_urls[app.variable] = _url(address)
            if self._shared.isolation:
                for network in second:
                    proxies[1].listen(network, self._public(app, 1), address)
            else:
                address = proxies[1].listen(self.machine, self._public(app, 1))
            second_urls[app.variable] = _url(address)
        return first_urls, second_urls

    def endpoint_of(self, app: str, entrance: int) -> Endpoint:
        """Return the address of the process that serves an entrance now."""
        has_second_copy = entrance and self.copies[1][app].is_running
        return self.processes[self.copies[1 if has_second_copy else 0][app].tap].endpoint

    def _public(self, app: App, entrance: int) -> Callable[[], Endpoint]:
        return lambda: (
            self.recorders[app.name] if self.recorders and not entrance else self.endpoint_of(app.name, entrance)
        )

    def _new_network(self) -> Network:
        if (isolation := self._shared.isolation) is None:
            return self.machine
        network = isolation.new_network(isolation.names, self._servers.gateways)
        return self._cleanup.enter_context(closing(network))

    def _proxy(self, network: Network, policy: FaultPolicy) -> Proxy:
        return self._cleanup.enter_context(closing(Proxy(network, policy)))

    # ---- The apps

    async def _add_copies(self, entrance: int, networks: Mapping[App, Network], urls: Mapping[str, str]) -> None:
        between_apps = self._cleanup.enter_context(closing(ReverseProxy()))
        internal = {
            app: between_apps.listen(self.machine, partial(self.endpoint_of, app.name, entrance))
            for app in self._web_apps
        }
        for app, network in networks.items():
            tap = Tap(self._traffic, app.name, ("second " if entrance else "") + app.name, is_web_app=app.is_web_app)
            proxy = self._proxy(network, tap)
            variables = {**urls, **self._server_variables(network, proxy, tap)}
            tap.uses_sentinel = partial(self._servers.has_sentinel, proxy.reached)
            if self._scenario.replicas:
                tap.replica_of = lru_cache(maxsize=256)(partial(self._replica_of, network))
            for port in _MAIL_PORTS if network.is_private else ():
                await self._serve_mail(tap, network, ANY_HOST, port)
            for server, address in internal.items():
                # A registry may name the port of either copy, also of one that has stopped.
                for port in {ports[server] for ports in self._ports} if server != app and network.is_private else ():
                    if port != app.port:
                        with suppress(OSError):  # An earlier app has the same port.
                            proxy.listen("http", [address], port, ANY_HOST)
            variables |= await self._outgoing_variables(tap, network, proxy)
            for server, address in internal.items():
                if server != app:
                    variables[server.variable] = _url(proxy.listen("http", [address]))
            endpoint = Endpoint(network, self._ports[entrance].get(app, 0))
            environment = cache(partial(self._app_environment, variables, app.name))
            jar = self._shared.jars.get(app.name)
            process = AppProcess(app, endpoint, environment, self._scenario.folder, self._shared.clock, jar)
            self._cleanup.push_async_callback(process.stop)
            self.copies[entrance][app.name] = Copy(process, tap)
            self.processes[tap] = process

    def _replica_of(self, network: Network, sender: Sender) -> str:
        assert self._shared.isolation
        address, port = network.destination_of(*sender.addresses)
        for replica in self._scenario.replicas:
            host, _, own_port = replica.partition(":")
            expected = self._shared.isolation.names.address_of(host)
            is_host = address == expected or (expected == HOST and address == "::1")
            if is_host and own_port in ("", str(port)):
                return replica
        return ""

    def _open_fixed_port(self, app: App, network: Network, entrance: int) -> None:
        """Let commands reach a web app at its fixed port, as they do through ``$WEB``."""
        if app.port and network.is_private:
            with suppress(OSError):  # The port is already open.
                self.entrances[entrance].proxy.listen(network, self._public(app, entrance), (ANY_HOST, app.port))

    def share_open_ports(self, *, at_once: bool) -> None:
        """Make the ports that an app has opened reachable from the other private networks, as on one machine.

        Reading the kernel's table is slow. So without ``at_once``, a socket counts only if the previous call saw it.
        """
        for process in self.processes.values() if self._shared.isolation else ():
            sockets = inodes_of(process.pids())
            lasting = sockets if at_once else sockets & self._seen_sockets.get(process, set())
            self._seen_sockets[process] = sockets
            if lasting - self._known_sockets.get(process, set()):
                self._known_sockets[process] = sockets
                for port in process.listening_ports():
                    self._share(process, port)

    def _share(self, process: AppProcess, port: int) -> None:
        app = process.app
        if port == app.port:  # Until now, schema may have used the port to run the app itself.
            self._open_fixed_port(app, self.direct[0], 0)
        is_unique = port == process.endpoint.port and not app.port
        for entrance, copies in enumerate(self.copies):
            others = [self.processes[copy.tap] for name, copy in copies.items() if name != app.name or is_unique]
            networks = [other.endpoint.network for other in others if other is not process and other.app.port != port]
            networks += [self.entrances[entrance].network, self.direct[0]]
            for network in networks:
                if network.is_private and (port, network) not in self._shared_ports:
                    self._shared_ports.add((port, network))
                    accept = partial(self._forward, process, port, entrance)
                    with suppress(OSError):  # The port has another use in that network.
                        self._cleanup.enter_context(closing(network.listen(ANY_HOST, port, accept)))

    def _forward(self, opener: AppProcess, port: int, entrance: int) -> Forwarder:
        """Relay a connection to the entrance's own copy if that has the same port, or else to ``opener``."""
        serving = self.endpoint_of(opener.app.name, entrance).network
        own = next(process for process in self.processes.values() if process.endpoint.network is serving)
        return Forwarder([Endpoint(serving if port in own.listening_ports() else opener.endpoint.network, port).attach])

    # ---- The servers

    def _server_variables(self, network: Network, proxy: Proxy, tap: Tap) -> dict[str, str]:
        """Open the ports of a process's proxy, and return the variables that lead to them."""

        def listen(protocol: str, server: Address, port: int = 0, host: str = HOST) -> Address:
            if protocol == "eureka" and self._servers.eureka:
                policy = EurekaTap(self._servers.eureka, tap.app, tap.name, lambda: self._traffic.clock.now)
                return self._proxy(network, policy).listen("http", [server], port, host)
            # A private network already has the addresses that the sentinels announce.
            return proxy.listen("" if protocol == "sentinel" and network.is_private else protocol, [server], port, host)

        if not network.is_private:
            return self._servers.variables_through(listen)
        self._open_private_addresses(network, listen)
        return self._servers.variables

    def _open_private_addresses(self, network: Network, listen: Callable[[str, Address, int, str], object]) -> None:
        for (host, port), server in self._servers.private_addresses.items():
            listen(server.protocol, server.address, port, host)
        assert self._shared.isolation
        names, patterns = self._shared.isolation.names, self._scenario.outside
        accept = partial(outside.OutsideForwarder, network, names, patterns)
        for address in {outside.listening_address(pattern, names) for pattern in patterns}:
            try:
                self._cleanup.enter_context(closing(network.listen(*address, accept)))
            except OSError:
                raise UsageError(
                    f"{self._scenario.path}: outside: port {address[1]} leads to one of the search's own servers; "
                    "expected the exact name of a host other than localhost"
                ) from None

    async def _outgoing_variables(self, tap: Tap, network: Network, proxy: Proxy) -> dict[str, str]:
        """Return the variables for outgoing HTTP calls, for mail, and for the folders."""
        mail_port = str(await self._serve_mail(tap, network, HOST, 0))
        scratch = self._cleanup.enter_context(closing(Scratch()))
        if tap.app != ANY_APP:  # The commands never get a later clock.
            self.scratches.append(scratch)
        return {
            "HTTP_URL": _url(proxy.listen("http", [self._servers.http])),
            "SMTP_HOST": HOST,
            "SMTP_PORT": mail_port,
            "SPRING_MAIL_HOST": HOST,
            "SPRING_MAIL_PORT": mail_port,
            "SCRATCH": str(scratch.path),
            "BUILD": str(self._shared.build_folder),
        }

    async def _serve_mail(self, tap: Tap, network: Network, host: str, port: int) -> int:
        """Start a mail server, unless the scenario uses the port otherwise. Return the port."""
        used: Sequence[int] = [*(app.port for app in self._web_apps), *(port for _, port in self._scenario.outside)]
        for listener in [] if port and port in used else network.bind(host, port):
            self._cleanup.enter_context(closing(await start_mail_server(tap, listener)))
            port = listener.getsockname()[1]
        return port

    # ---- Variables

    def _app_environment(self, variables: Mapping[str, str], app: str) -> dict[str, str]:
        """Return an app's environment. This is called after ``schema``, which shows where the tables are."""
        environment = self._environment(variables, app, has_own_database=self._servers.has_own_database)
        return with_hook(environment, self._shared.stack_sockets)

    def _environment(
        self, variables: Mapping[str, str], app: str = "", *, has_own_database: bool = False
    ) -> dict[str, str]:
        """Return the environment for an app, or by default for a command.

        Inherited variables that point to the user's own servers are removed, unless ``[env]`` passes them on.
        """
        environment = inherited_variables() | dict(variables)
        for name, value in framework_variables(variables).items():
            if not (has_own_database and name.startswith("SPRING_DATASOURCE_")):  # They would override its settings.
                environment[name] = value
        for name, value in self._scenario.env.items():
            template, known = Template(value), {**os.environ, **framework_variables(variables), **environment}
            unknown = [identifier for identifier in template.get_identifiers() if identifier not in known]
            if unknown:
                raise UsageError(
                    f"{self._scenario.path}: env.{name}: ${unknown[0]} is not set, expected $$ for a dollar sign, "
                    f"or a variable such as {', '.join(sorted(variables))}"
                )
            environment[name] = template.safe_substitute(known)
        if self._clocks is None:
            return environment
        return self._clocks.for_app(app, environment) if app else self._clocks.for_commands(environment)


def _listen_unwatched(proxy: Proxy, protocol: str, server: Address, port: int, host: str) -> None:
    # Kafka's proxy must run in any case, because it replaces the addresses that the brokers announce.
    proxy.listen(protocol if protocol == "kafka" else "", [server], port, host)


def inherited_variables() -> dict[str, str]:
    """Return the search's own variables, without those that lead to the user's servers."""
    inherited = {name: value for name, value in os.environ.items() if not _is_address(name, value)}
    # Gradle's daemon outlives a command. The user's own would run tests outside the isolation, and the user's next
    # build must not get one of ours.
    return inherited | {"GRADLE_OPTS": f"{inherited.get('GRADLE_OPTS', '')} -Dorg.gradle.daemon=false".strip()}


def _is_address(name: str, value: str) -> bool:
    """Return whether an inherited variable leads to a server, where writes would be neither judged nor undone."""
    return bool(_SERVER_VARIABLE.fullmatch(name) or _SERVER_URL.match(value))


def _url(address: Address) -> str:
    return f"http://{join_host_port(*address)}"
