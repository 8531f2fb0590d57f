"""An application in real processes on this machine, with a proxy between each process and each server."""

import asyncio
import os
import re
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path
from string import Template
from typing import Final, NamedTuple

from quorate.cluster.data_dir import reserved_ports, unavailable_reason
from quorate.cluster.description import ClusterDescription
from quorate.common.address import join_host_port, split_host_port
from quorate.errors import UsageError
from quorate.explore.application.apps import HOST, AppProcess, Command, with_output
from quorate.explore.application.bypasses import BypassDetector
from quorate.explore.application.idle import IdleClock, is_idle, process_tree, slowdown
from quorate.explore.application.interface import Client, Copy
from quorate.explore.application.mail import start_mail_server
from quorate.explore.application.reverse_proxy import ReverseProxy, WebExchange
from quorate.explore.application.servers import LocalServers
from quorate.explore.application.shared_ports import SharedPortForwarder
from quorate.explore.application.traffic import Tap, Traffic
from quorate.explore.application.web_client import WebRequest, send
from quorate.explore.scenario import App, Scenario
from quorate.explore.verdict.findings import ANY_APP
from quorate.faults.forwarder import Address
from quorate.faults.proxy import Proxy
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process import faketime, host_names
from quorate.runtime.process.syscalls import read_procfs
from quorate.testing.frameworks import framework_variables

_SERVER_VARIABLE: Final = re.compile(
    r"DATABASE_URL|PG(HOST|HOSTADDR|PORT|SERVICE)|KAFKA_BOOTSTRAP_SERVERS|(REDIS|REDIS_SENTINEL|ZOOKEEPER)_HOSTS"
    r"|CONSUL_HTTP_ADDR|(MYSQL|MARIADB)_(HOST|(TCP_|UNIX_)?PORT)"
)
_SERVER_URL: Final = re.compile(
    r"(\w+[:+])*(postgres|postgresql|postgis|mysql\w*|mariadb|rediss?|valkeys?|sentinel|kafka)([+:]\w+)?://"
    r"|\S*@(tcp|unix)\(\S*\)/"  # The address format of Go's MySQL driver.
)


class Entrance(NamedTuple):
    """The reverse proxy and the environment through which actions reach either the first or the second copies."""

    proxy: ReverseProxy
    environment: Mapping[str, str]
    ports: Mapping[str, int]
    """The ports in that environment, by the name of their variable."""


class Launcher:
    """Opens the applications of one search. Use it in a ``with`` block, which holds the files that they share."""

    def __init__(self, scenario: Scenario, cluster: ClusterDescription) -> None:
        self._scenario = scenario
        self._cluster = cluster
        self._ports = (port for port in reserved_ports() if not unavailable_reason(port, HOST))
        self._clock: faketime.FakeClock | None = None

    def __enter__(self) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="quorate-explore-")
        library = faketime.find_library() if self._scenario.later else None
        self._clock = faketime.FakeClock(library, Path(self._folder.name)) if library else None

    def __exit__(self, *_: object) -> None:
        self._folder.cleanup()

    @asynccontextmanager
    async def open(self) -> AsyncIterator["LocalApplication"]:
        """Start a cluster and the proxies, and end all processes after the block."""
        async with AsyncExitStack() as cleanup:
            servers = LocalServers(self._cluster, next(self._ports) if self._scenario.fake else 0)
            cleanup.push_async_callback(servers.close)
            await servers.connect(self._scenario)
            application = LocalApplication(self._scenario, servers, self._clock, cleanup)
            await application.wire(self._ports)
            yield application


class LocalApplication:
    """An ``interface.Application`` on ``servers``, which must already be connected.

    Call ``wire`` first. Closing ``cleanup`` stops everything that the application has started.
    """

    def __init__(
        self, scenario: Scenario, servers: LocalServers, clock: faketime.FakeClock | None, cleanup: AsyncExitStack
    ) -> None:
        self.servers = servers
        self.traffic = Traffic(IdleClock(), servers.messages, self._has_open_request)
        self.first_copies: dict[str, Copy] = {}
        self.second_copies: dict[str, Copy] = {}
        self.entrances: list[Entrance] = []
        self.open_requests: set[int] = set()
        """The ids of the recorded requests that wait for their responses."""
        self.recorder_ports: dict[str, int] = {}
        """The recorder's port for each web app. This is empty unless traffic is being recorded."""
        self._scenario = scenario
        self._clock = clock
        self._cleanup = cleanup
        self._network = AsyncioEnvironment(asyncio.get_running_loop())
        self._processes: dict[Tap, AppProcess] = {}
        self._commands: list[_LocalCommand] = []
        self._routes: dict[Tap | None, dict[str, Address]] = {}
        """For each tap, maps the addresses in ``LocalServers.shared`` to those of its proxy.

        The key None is for the actions.
        """
        self._unattributed = ""
        """A shared address whose client could not be identified because procfs is missing. ``sample`` reports it."""
        self._bypasses = BypassDetector(scenario.outside)
        self._hosts: Mapping[str, str] = {}
        self._direct: Mapping[str, str]
        self._fake: AppProcess

    @property
    def can_move_clocks(self) -> bool:
        return self._clock is not None

    @property
    def signals_response(self) -> bool:
        return bool(self.open_requests)

    async def start_helpers(self) -> None:
        if self._scenario.fake:
            await self._fake.start({})

    def are_helpers_ready(self) -> bool:
        return not self._scenario.fake or self._fake.is_listening()

    def act(self, action: str | WebRequest, entrance: int, ports: Mapping[str, int]) -> Client:
        proxy, environment, _ = self.entrances[entrance]
        proxy.exchanges.clear()
        if isinstance(action, WebRequest):
            return _Replay(self, action, entrance, ports)
        return _LocalCommand(action, environment, self._scenario.folder, self._commands, proxy.exchanges)

    def execute(self, command: str) -> Client:
        return _LocalCommand(command, self._direct, self._scenario.folder, self._commands, None)

    def sample(self, interval: float, *, checks_bypasses: bool) -> None:
        if self._unattributed:
            raise UsageError(
                f"a process has connected to {self._unattributed}, but without procfs the search cannot tell which;"
                " give the application the search's variables under [env]"
            )
        status = self._fake.exit_status()
        if status is not None:
            raise UsageError(with_output(f"http.fake exited with status {status}", self._fake.output()))
        roots = [process.tree.root for process in (self._fake, *self._processes.values()) if process.tree]
        roots += [command.pid for command in self._commands]
        self.traffic.clock.sample(
            roots + self.servers.pids, is_idle, interval, slowdown=slowdown(), has_polled=self.traffic.has_polled
        )
        if checks_bypasses:
            self._bypasses.check({tap.name: process.pids() for tap, process in self._processes.items() if process.tree})

    # ---- Wiring

    async def wire(self, ports: Iterator[int]) -> None:
        """Open the proxies, and prepare the environment of each process."""
        scenario, servers = self._scenario, self.servers
        self._hosts = self._cleanup.enter_context(host_names.provided(servers.host_names))
        # A command may store one of these addresses, for example as a webhook, and then any app may use it.
        stored = Tap(self.traffic, ANY_APP, ANY_APP, is_web_app=True)
        for_commands = await self._outside_variables(stored, self._proxy(stored))
        through_proxy = self._server_variables(None, self._proxy(Tap(self.traffic)))
        between_apps = self._cleanup.enter_context(closing(ReverseProxy(self._network)))
        web_apps = [app for app in scenario.apps if app.is_web_app]
        for entrance, (copies, prefix) in enumerate(((self.first_copies, ""), (self.second_copies, "second "))):
            proxy = self._cleanup.enter_context(closing(ReverseProxy(self._network)))
            urls = {
                app.variable: _url(proxy.listen(partial(self._public_port, app.name, entrance))) for app in web_apps
            }
            known = {**urls, "HTTP_URL": for_commands["HTTP_URL"]}
            known_ports = {variable: int(url.rpartition(":")[2]) for variable, url in known.items()}
            self.entrances.append(Entrance(proxy, self._environment(through_proxy | for_commands | urls), known_ports))
            if copies is self.first_copies:
                self._direct = self._environment(servers.variables | for_commands | urls)
                servers.ports = known_ports
            internal = {app: between_apps.listen(partial(self.port_of, app.name, entrance)) for app in web_apps}
            for app in scenario.apps:
                tap = Tap(self.traffic, app.name, prefix + app.name, is_web_app=app.is_web_app)
                environment = self._environment(urls | await self._app_variables(tap, internal))
                process = AppProcess(
                    app, next(ports) if app.is_web_app else 0, environment, scenario.folder, self._clock
                )
                self._cleanup.push_async_callback(process.stop)
                copies[app.name] = Copy(process, tap)
                self._processes[tap] = process
        self._fake = AppProcess(App("http.fake", scenario.fake, True), servers.fake_port, self._direct, scenario.folder)
        self._cleanup.push_async_callback(self._fake.stop)
        for shared in servers.shared:
            self._listen_on(shared)

    def _server_variables(self, tap: Tap | None, proxy: Proxy) -> dict[str, str]:
        """Open the ports of a process's proxy, and return the variables that lead to them."""
        self._routes[tap] = {
            shared: proxy.listen(server.protocol, [split_host_port(server.address)])
            for shared, server in self.servers.shared.items()
        }
        return self.servers.variables_through(proxy)

    def _listen_on(self, shared: str) -> None:
        host, port = address = split_host_port(shared)
        if reason := unavailable_reason(port, host):
            raise UsageError(f"{self._scenario.compose}: port {port}: {reason}; free the port, or change it")
        accept = partial(SharedPortForwarder, self._network, address, partial(self._route, shared))
        self._cleanup.enter_context(closing(self._network.listen(host, port, accept)))

    def _route(self, shared: str, pid: int) -> Address:
        """Return the address to which a process's connection to a shared address should be forwarded."""
        if not pid and not read_procfs("self/stat"):
            self._unattributed = shared
        if pid in self._fake.pids() or any(
            pid in process_tree(command.pid) for command in self._commands if command.is_direct
        ):
            return split_host_port(self.servers.shared[shared].address)
        return self._routes[next((tap for tap, process in self._processes.items() if pid in process.pids()), None)][
            shared
        ]

    def port_of(self, app: str, entrance: int) -> int:
        """Return the port of the process that serves an entrance now."""
        has_second_copy = entrance and self.second_copies[app].is_running
        return self._processes[(self.second_copies if has_second_copy else self.first_copies)[app].tap].port

    def _public_port(self, app: str, entrance: int) -> int:
        if self.recorder_ports and not entrance:
            return self.recorder_ports[app]
        return self.port_of(app, entrance)

    def _has_open_request(self) -> bool:
        if self.open_requests or self.recorder_ports:
            return bool(self.open_requests)
        return any(entrance.proxy.has_open_request for entrance in self.entrances)

    def _proxy(self, tap: Tap) -> Proxy:
        return self._cleanup.enter_context(closing(Proxy(self._network, tap)))

    async def _app_variables(self, tap: Tap, internal: Mapping[App, tuple[str, int]]) -> dict[str, str]:
        proxy = self._proxy(tap)
        variables = self._server_variables(tap, proxy) | await self._outside_variables(tap, proxy)
        for server, address in internal.items():
            if server.name != tap.app:
                variables[server.variable] = _url(proxy.listen("http", [address]))
        return variables

    async def _outside_variables(self, tap: Tap, proxy: Proxy) -> dict[str, str]:
        """Return the variables for outgoing HTTP calls, for mail, and for a new scratch folder."""
        mail_server = self._cleanup.enter_context(closing(await start_mail_server(tap)))
        mail_port = str(mail_server.sockets[0].getsockname()[1])
        scratch = tempfile.TemporaryDirectory(prefix="quorate-explore-", ignore_cleanup_errors=True)
        return {
            "HTTP_URL": _url(proxy.listen("http", [self.servers.http])),
            "SMTP_HOST": HOST,
            "SMTP_PORT": mail_port,
            "SPRING_MAIL_HOST": HOST,
            "SPRING_MAIL_PORT": mail_port,
            "SCRATCH": self._cleanup.enter_context(scratch),
        }

    def _environment(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Return the environment for a process.

        Inherited variables that point to the user's own servers are removed, unless ``[env]`` passes them on.
        """
        environment = {name: value for name, value in os.environ.items() if not _is_address(name, value)}
        environment |= {**variables, **framework_variables(variables), **self._hosts}
        for name, value in self._scenario.env.items():
            template, known = Template(value), os.environ | environment
            unknown = [identifier for identifier in template.get_identifiers() if identifier not in known]
            if unknown:
                raise UsageError(
                    f"{self._scenario.path}: env.{name}: ${unknown[0]} is not set, expected $$ for a dollar sign, "
                    f"or a variable such as {', '.join(sorted(variables))}"
                )
            environment[name] = template.safe_substitute(known)
        return environment


class _LocalCommand(Command):
    """A command that is listed in ``running`` until it is closed. Without ``exchanges``, it bypasses the proxies."""

    def __init__(
        self,
        text: str,
        environment: Mapping[str, str],
        folder: Path,
        running: list["_LocalCommand"],
        exchanges: list[WebExchange] | None,
    ) -> None:
        super().__init__(text, environment, folder)
        self.is_direct = exchanges is None
        self.exchanges = [] if exchanges is None else exchanges
        self._running = running
        running.append(self)

    def close(self) -> None:
        self._running.remove(self)
        super().close()


class _Replay:
    """A recorded request that is being replayed."""

    output = ""

    def __init__(
        self, application: LocalApplication, request: WebRequest, entrance: int, recorded_ports: Mapping[str, int]
    ) -> None:
        self.status: int | None = None
        self.exchanges: list[WebExchange] = []
        self._application = application
        # Rewrite the ports in the request. An app that checks the origin accepts only the $WEB of its own entrance.
        own_ports = application.entrances[entrance if application.second_copies[request.app].is_running else 0].ports
        ports = {port: own_ports.get(variable, port) for variable, port in recorded_ports.items()}
        application.open_requests.add(id(self))
        self._task = asyncio.create_task(
            self._send(request.for_replay(ports), application.port_of(request.app, entrance))
        )

    async def _send(self, request: WebRequest, port: int) -> None:
        exchange = await send(request, port)
        self.exchanges.append(exchange)
        self.status = int(exchange.status >= 400)
        self._application.open_requests.discard(id(self))
        self._application.traffic.changed.set()

    def close(self) -> None:
        self._task.cancel()
        self._application.open_requests.discard(id(self))


def _is_address(name: str, value: str) -> bool:
    """Return whether an inherited variable leads to a server, where writes would be neither judged nor undone."""
    return bool(_SERVER_VARIABLE.fullmatch(name) or _SERVER_URL.match(value))


def _url(address: tuple[str, int]) -> str:
    return f"http://{join_host_port(*address)}"
