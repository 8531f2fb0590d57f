"""One running instance of the application: the copies of its apps, their proxies, and methods to wait for them.

No background task supervises the processes. Instead, every wait calls ``tick`` in a loop, which advances the idle clock
and restarts dead processes. An error is therefore always raised in the run that caused it.
"""

import asyncio
import os
import re
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from string import Template
from typing import Final, NamedTuple

from quorate.cluster.data_dir import unavailable_reason
from quorate.common.address import join_host_port, split_host_port
from quorate.errors import UsageError
from quorate.explore import waits
from quorate.explore.application.apps import HOST, ApplicationError, AppProcess, Command, with_output
from quorate.explore.application.bypasses import BypassDetector
from quorate.explore.application.idle import LONG_TICK, TICK, IdleClock, process_tree
from quorate.explore.application.mail import start_mail_server
from quorate.explore.application.reverse_proxy import ReverseProxy
from quorate.explore.application.servers import Servers
from quorate.explore.application.shared_ports import SharedPortForwarder
from quorate.explore.application.traffic import Tap, Traffic
from quorate.explore.scenario import App, Scenario
from quorate.explore.verdict.findings import ANY_APP
from quorate.faults.forwarder import Address
from quorate.faults.proxy import Proxy
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process import host_names
from quorate.runtime.process.syscalls import read_procfs
from quorate.testing.frameworks import framework_variables

_DEATHS_MAX: Final = 5
_SERVER_VARIABLE: Final = re.compile(
    r"DATABASE_URL|PG(HOST|HOSTADDR|PORT|SERVICE)|KAFKA_BOOTSTRAP_SERVERS|(REDIS|REDIS_SENTINEL|ZOOKEEPER)_HOSTS"
    r"|CONSUL_HTTP_ADDR|(MYSQL|MARIADB)_(HOST|(TCP_|UNIX_)?PORT)"
)
_SERVER_URL: Final = re.compile(
    r"(\w+[:+])*(postgres|postgresql|postgis|mysql\w*|mariadb|rediss?|valkeys?|sentinel|kafka)([+:]\w+)?://"
    r"|\S*@(tcp|unix)\(\S*\)/"  # The address format of Go's MySQL driver.
)


class SecondCopyError(ApplicationError):
    """The second copy of an app does not work beside the first."""

    def __init__(self, app: str, problem: str) -> None:
        super().__init__(
            f"the second copy of apps.{app} {problem}\n"
            "Races need two copies, as in production. Put the files that the copies cannot share, such as a PID file, "
            "into $SCRATCH, listen only on $PORT, and give both the same secrets under [env]. "
            f'If production runs only one copy, set one_copy = ["{app}"]'
        )


@dataclass(eq=False)
class Copy:
    """One instance of an app, together with the tap that watches its requests."""

    process: AppProcess
    tap: Tap
    is_starting: bool = False
    is_terminating: bool = False
    clock_variables: Mapping[str, str] = field(default_factory=dict)
    last_exit: str = ""
    """A description of the last time that the process exited by itself, with its status and output."""

    @property
    def is_running(self) -> bool:
        return self.process.tree is not None


class Entrance(NamedTuple):
    """The reverse proxy and the environment through which actions reach either the first or the second copies."""

    proxy: ReverseProxy
    environment: Mapping[str, str]
    ports: Mapping[str, int]
    """The ports in that environment, by the name of their variable."""


class Deployment:
    """Runs the apps of a scenario against ``servers``, which must already be connected.

    Call ``wire`` first. Closing ``cleanup`` stops everything that the deployment has started.
    """

    def __init__(self, scenario: Scenario, servers: Servers, cleanup: AsyncExitStack) -> None:
        self.clock = IdleClock()
        self.traffic = Traffic(self.clock, servers.messages, self._has_open_request)
        self.first_copies: dict[str, Copy] = {}
        self.second_copies: dict[str, Copy] = {}
        self.entrances: list[Entrance] = []
        self.tolerates_deaths = False
        """Whether a process that exits is restarted. During the first start, an exit is an error."""
        self.checks_bypasses = True
        self.open_requests: set[int] = set()
        """The ids of the recorded requests that wait for their responses."""
        self.recorder_ports: dict[str, int] = {}
        """The recorder's port for each web app. This is empty unless traffic is being recorded."""
        self._scenario = scenario
        self._servers = servers
        self._cleanup = cleanup
        self._network = AsyncioEnvironment(asyncio.get_running_loop())
        self._commands: list[Command] = []
        self._direct_commands: list[Command] = []
        """The running commands, such as ``schema``, whose requests are not part of any run."""
        self._routes: dict[Tap | None, dict[str, Address]] = {}
        """For each tap, maps the addresses in ``Servers.shared`` to those of its proxy.

        The key None is for the actions.
        """
        self._unattributed = ""
        """A shared address whose client could not be identified because procfs is missing. ``tick`` reports it."""
        self._bypasses = BypassDetector(scenario.outside)
        self._hosts: Mapping[str, str] = {}
        self._direct: Mapping[str, str]
        self._fake: AppProcess

    # ---- Wiring

    async def wire(self, ports: Iterator[int]) -> None:
        """Open the proxies, and prepare the environment of each process."""
        scenario, servers = self._scenario, self._servers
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
                process = AppProcess(app, next(ports) if app.is_web_app else 0, environment, scenario.folder)
                self._cleanup.push_async_callback(process.stop)
                copies[app.name] = Copy(process, tap)
        self._fake = AppProcess(App("http.fake", scenario.fake, True), servers.fake_port, self._direct, scenario.folder)
        self._cleanup.push_async_callback(self._fake.stop)
        for shared in servers.shared:
            self._listen_on(shared)

    def _server_variables(self, tap: Tap | None, proxy: Proxy) -> dict[str, str]:
        """Open the ports of a process's proxy, and return the variables that lead to them."""
        self._routes[tap] = {
            shared: proxy.listen(server.protocol, [split_host_port(server.address)])
            for shared, server in self._servers.shared.items()
        }
        return self._servers.variables_through(proxy)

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
        if pid in self._fake.pids() or any(pid in process_tree(command.pid) for command in self._direct_commands):
            return split_host_port(self._servers.shared[shared].address)
        return self._routes[next((copy.tap for copy in self.running if pid in copy.process.pids()), None)][shared]

    def port_of(self, app: str, entrance: int) -> int:
        """Return the port of the process that serves an entrance now."""
        has_second_copy = entrance and self.second_copies[app].is_running
        return (self.second_copies if has_second_copy else self.first_copies)[app].process.port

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
            "HTTP_URL": _url(proxy.listen("http", [self._servers.http])),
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

    # ---- Processes

    @property
    def running(self) -> list[Copy]:
        return [copy for copy in [*self.first_copies.values(), *self.second_copies.values()] if copy.is_running]

    async def start_fake(self) -> None:
        if self._scenario.fake:
            await self._fake.start({})
            await self.wait_until(self._fake.is_listening, "http.fake did not listen on $PORT")

    async def start(self, *copies: Copy) -> None:
        """Start processes, without waiting until they are ready."""
        for copy in copies:
            await self._skip_earlier_runs(copy)
        for copy in copies:
            copy.tap.sent.clear()
            copy.tap.is_stopped, copy.is_terminating, copy.is_starting = False, False, True
            await copy.process.start(copy.clock_variables)
        self.traffic.touch()

    async def start_second_copies(self, apps: list[str]) -> None:
        """Start the apps' second copies if necessary, and wait until they are ready. Raises SecondCopyError."""
        copies = [self.second_copies[app] for app in apps if not self.second_copies[app].is_running]
        for copy in copies:
            first = self.first_copies[copy.tap.app]
            copy.clock_variables, copy.tap.is_consumer = first.clock_variables, first.tap.is_consumer
            self.traffic.note(copy.tap.name, "starts")
            await self.start(copy)
        await self.wait_until(lambda: not self.is_starting or self.silence > waits.RESPONSE_WAIT)
        for copy in copies:
            if not copy.is_running:
                raise SecondCopyError(copy.tap.app, copy.last_exit)
            if copy.is_starting:
                raise SecondCopyError(copy.tap.app, with_output("did not listen on $PORT", copy.process.output()))

    async def stop(self, *copies: Copy) -> None:
        """Kill processes, and end their sessions and group memberships, as their timeouts would."""
        for copy in copies:
            copy.tap.is_stopped = True
            copy.process.kill()
        for copy in copies:
            await copy.process.stop()
            await self._servers.expire(copy.tap.sessions)

    async def expire_sessions(self, copy: Copy) -> None:
        await self._servers.expire(copy.tap.sessions)
        await self._skip_earlier_runs(copy)

    async def _skip_earlier_runs(self, copy: Copy) -> None:
        kafka = self._servers.kafka
        if kafka:
            await copy.tap.sessions.skip_earlier_runs(kafka.client, kafka.starts)

    async def _restart_if_dead(self, copy: Copy) -> None:
        status = copy.process.tree.poll() if copy.process.tree else None
        if status is None:
            return
        name, output = copy.tap.name, copy.process.output()
        copy.last_exit = with_output(f"exited with status {status}", output)
        await self.stop(copy)
        if copy.is_terminating or copy in self.second_copies.values():
            self.traffic.note(name, f"exits with status {status}")
            return
        self.traffic.run.deaths[name] += 1
        if not self.tolerates_deaths or self.traffic.run.deaths[name] > _DEATHS_MAX:
            when = "again and again" if self.tolerates_deaths else "at its start"
            problem = f"apps.{name} exited with status {status} {when}, but must keep running"
            raise ApplicationError(with_output(problem, output))
        self.traffic.note(name, f"exits with status {status}, and is restarted")
        await self.start(copy)

    def _has_started(self, copy: Copy) -> bool:
        """Return whether a process is ready for work: it listens, has its partitions, and polls as it did before."""
        app, tap = copy.process.app, copy.tap
        if app.is_web_app and not copy.process.is_listening():
            return False
        if self.silence > waits.TIMER_WAIT:
            return True
        if tap.is_consumer:
            return any(point.operation == "Fetch" for point in tap.sent)
        polls = {} if self.traffic.is_learning else self.traffic.polls(app.name)
        if polls:
            # A copy on standby sends only some of the app's polls. For example, it may poll only the leader's lease.
            has_polled = any(point.resources and self.traffic.is_polled(point) for point in tap.sent)
            is_standby = has_polled and self.silence > waits.START_QUIET
            return is_standby or max(polls, key=lambda point: len(polls[point])) in tap.sent
        return app.is_web_app or bool(tap.sent)

    @contextmanager
    def command(self, text: str, environment: Mapping[str, str]) -> Iterator[Command]:
        """Run a command until the end of the block."""
        with closing(Command(text, environment, self._scenario.folder)) as command:
            self._commands.append(command)
            try:
                yield command
            finally:
                self._commands.remove(command)

    async def execute(self, key: str, text: str) -> str | None:
        """Run a command such as ``schema``, bypassing the proxies. Return a description of its failure, or None."""
        if not text:
            return None
        with self.command(text, self._direct) as command:
            self._direct_commands.append(command)
            try:
                await self.wait_until(lambda: command.status is not None, f"{key} did not end")
            finally:
                self._direct_commands.remove(command)
        return with_output(f"{key} exited with status {command.status}", command.output) if command.status else None

    def with_outputs(self, message: str) -> str:
        """Append the output of the apps, which usually has the reason for a failure."""
        for name, copy in self.first_copies.items():
            if copy.process.output():
                message += "\n" + with_output(f"apps.{name} was running", copy.process.output())
        return message

    # ---- Waiting

    @property
    def silence(self) -> float:
        """The idle seconds for which the application has done nothing but poll."""
        return self.clock.now - self.traffic.active_at

    @property
    def is_starting(self) -> bool:
        return any(copy.is_starting for copy in self.running)

    async def tick(self) -> None:
        if self._unattributed:
            raise UsageError(
                f"a process has connected to {self._unattributed}, but without procfs the search cannot tell which;"
                " give the application the search's variables under [env]"
            )
        # The response to a recorded request sets ``changed``, so a long interval is enough unless a request is paused.
        awaits_response = self.open_requests and not self.traffic.run.pauses
        interval = LONG_TICK if awaits_response or self.is_starting or self.silence > waits.BACKOFF else TICK
        with suppress(TimeoutError):
            async with asyncio.timeout(interval):
                await self.traffic.changed.wait()
            self.traffic.changed.clear()
            self.clock.skip()
            return
        status = self._fake.tree.poll() if self._fake.tree else None
        if status is not None:
            raise UsageError(with_output(f"http.fake exited with status {status}", self._fake.output()))
        for copy in self.running:
            await self._restart_if_dead(copy)
            if copy.is_starting and self._has_started(copy):
                copy.is_starting = False
                self.traffic.touch()
        processes = [self._fake, *(copy.process for copy in self.running)]
        roots = [process.tree.root for process in processes if process.tree]
        roots += [command.pid for command in self._commands]
        self.clock.sample(roots + self._servers.pids, interval, has_polled=self.traffic.has_polled)
        self.traffic.has_polled = False
        if self.checks_bypasses:
            self._bypasses.check({copy.tap.name: copy.process.pids() for copy in self.running})

    async def wait_until(self, condition: Callable[[], bool], problem: str = "", *, sleep: float = 0.0) -> None:
        """Wait for a condition. Raises ApplicationError after the scenario's timeout, plus an expected ``sleep``."""
        deadline = self.clock.fair_time + self._scenario.timeout + sleep
        while not condition():
            if self.clock.fair_time > deadline:
                reason = problem or self._reason_for_timeout()
                raise ApplicationError(f"after the timeout of {self._scenario.timeout:g} s, {reason}")
            await self.tick()

    async def wait_at_most(self, seconds: float, condition: Callable[[], bool] = lambda: False) -> None:
        """Wait for a condition, but for no more than ``seconds`` of idle time."""
        limit = self.clock.now + seconds
        await self.wait_until(lambda: condition() or self.clock.now >= limit, sleep=seconds)

    def is_idle(self, silence: float) -> bool:
        """Return whether all processes have started, and have done nothing but poll for the given idle time."""
        if self.silence < silence or self.is_starting:
            return False
        # During a pause, a pending request may be waiting for the paused request's locks. That is correct behaviour, so
        # do not wait the full ``RESPONSE_WAIT`` before counting the application as idle.
        wait = silence if self.traffic.run.pauses else waits.RESPONSE_WAIT
        return all(self.clock.now - arrival >= wait for arrival in self.traffic.pending.values())

    async def wait_until_idle(self, silence: float) -> None:
        await self.wait_until(lambda: self.is_idle(silence), sleep=silence)

    def _reason_for_timeout(self) -> str:
        for copy in self.running:
            process = copy.process
            if process.app.is_web_app and not process.is_listening():
                return with_output(f"apps.{process.app.name} did not listen on {HOST}:$PORT", process.output())
        latest = "; ".join(
            f"{event.sender}: {event.text} {event.error}".strip() for event in self.traffic.run.events[-3:]
        )
        return f"the application was still computing or writing (last seen: {latest or 'no request'})"


def _is_address(name: str, value: str) -> bool:
    """Return whether an inherited variable leads to a server, where writes would be neither judged nor undone."""
    return bool(_SERVER_VARIABLE.fullmatch(name) or _SERVER_URL.match(value))


def _url(address: tuple[str, int]) -> str:
    return f"http://{join_host_port(*address)}"
