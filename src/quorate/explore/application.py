"""One running copy of the application: its processes, their proxies, and the ways to wait for them.

Nothing here runs in the background. Every wait consists of ``tick``, which advances the idle clock and restarts the
processes that have died, so an error always reaches the run that caused it.
"""

import asyncio
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import AsyncExitStack, closing, contextmanager
from dataclasses import dataclass, field
from string import Template
from typing import Final

from quorate.common.address import join_host_port
from quorate.errors import UsageError
from quorate.explore.bypasses import BypassDetector
from quorate.explore.clock import Clock
from quorate.explore.findings import ANY_APP
from quorate.explore.processes import HOST, ApplicationError, AppProcess, Command, with_output
from quorate.explore.rest import LONG_TICK, TICK, IdleClock
from quorate.explore.scenario import App, Scenario
from quorate.explore.servers import Servers
from quorate.explore.traffic import Tap, Traffic
from quorate.faults.proxy import Proxy
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.testing.frameworks import framework_variables

_DEATHS_MAX: Final = 5
_LONG_SILENCE: Final = 0.5
_START_SILENCE: Final = 5.0
"""The idle seconds after which a process counts as started, although it has not sent what was expected."""
_RESPONSE_WAIT: Final = 10.0
"""The idle seconds after which a pending request counts as a long poll, such as a standby's wait for a lock."""
_SERVER_VARIABLE: Final = re.compile(
    r"DATABASE_URL|PG(HOST|HOSTADDR|PORT|SERVICE)|KAFKA_BOOTSTRAP_SERVERS|(REDIS|REDIS_SENTINEL|ZOOKEEPER)_HOSTS"
    r"|CONSUL_HTTP_ADDR"
)
_SERVER_URL: Final = re.compile(r"(\w+[:+])?(postgres|postgresql|postgis|rediss?|valkeys?|sentinel|kafka)(\+\w+)?://")


@dataclass
class Instance:
    """A process of the application, with the proxy through which it reaches everything."""

    process: AppProcess
    tap: Tap
    proxy: Proxy
    is_starting: bool = False
    clock_variables: Mapping[str, str] = field(default_factory=dict)


class Application:
    """The apps of a scenario on connected servers. ``cleanup`` ends all that it starts."""

    def __init__(self, scenario: Scenario, servers: Servers, ports: Iterator[int], cleanup: AsyncExitStack) -> None:
        self.clock = IdleClock()
        self.traffic = Traffic(self.clock, servers.messages)
        self._scenario = scenario
        self._servers = servers
        self._cleanup = cleanup
        self._network = AsyncioEnvironment(asyncio.get_running_loop())
        self._ports = {app: next(ports) for app in scenario.apps if app.is_server}
        self._commands: list[Command] = []
        self._deaths_max = 0
        self._bypasses: BypassDetector | None = BypassDetector(scenario.outside)

        urls = {app.variable: f"http://{HOST}:{port}" for app, port in self._ports.items()}
        urls["HTTP_URL"] = _url(self._proxy(Tap(self.traffic, ANY_APP, ANY_APP)), servers.http)
        self._direct = self._environment(servers.variables | urls)
        self._fake = AppProcess(App("http.fake", scenario.fake, True), servers.fake_port, self._direct, scenario.folder)
        cleanup.push_async_callback(self._fake.stop)

        self.instances = {app.name: self._instance(app, app.name) for app in scenario.apps}
        workers = [app for app in scenario.apps if not app.is_server]
        self.seconds = {app.name: self._instance(app, f"second {app.name}") for app in workers}
        """A second copy of each worker, which runs only in races."""

    # ---- Wiring

    def _proxy(self, tap: Tap) -> Proxy:
        return self._cleanup.enter_context(closing(Proxy(self._network, tap)))

    def _instance(self, app: App, name: str) -> Instance:
        tap = Tap(self.traffic, app.name, name)
        proxy = self._proxy(tap)
        variables = self._servers.variables_through(proxy)
        variables["HTTP_URL"] = _url(proxy, self._servers.http)
        for server, port in self._ports.items():
            variables[server.variable] = f"http://{HOST}:{port}" if server == app else _url(proxy, (HOST, port))
        process = AppProcess(app, self._ports.get(app, 0), self._environment(variables), self._scenario.folder)
        self._cleanup.push_async_callback(process.stop)
        return Instance(process, tap, proxy)

    def _environment(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Return a process's environment. Only ``[env]`` passes on the addresses of the user's own servers."""
        environment = {name: value for name, value in os.environ.items() if not _is_address(name, value)}
        environment |= {**variables, **framework_variables(variables)}
        for name, value in self._scenario.env.items():
            template, known = Template(value), os.environ | environment
            if unknown := [one for one in template.get_identifiers() if one not in known]:
                raise UsageError(
                    f"{self._scenario.path}: env.{name}: ${unknown[0]} is not set, expected $$ for a dollar sign, "
                    f"or a variable such as {', '.join(sorted(variables))}"
                )
            environment[name] = template.safe_substitute(known)
        return environment

    # ---- Processes

    @property
    def _running(self) -> list[Instance]:
        return [one for one in [*self.instances.values(), *self.seconds.values()] if one.process.kept]

    async def start_fake(self) -> None:
        if self._scenario.fake:
            await self._fake.start({})
            await self.until(self._fake.is_listening, lambda: "http.fake did not listen on $PORT")

    def set_clock(self, clock: Clock | None, seconds: int = 0) -> None:
        """Choose how far the clock of the running apps is ahead after their next start."""
        for instance in self.instances.values():
            kept = instance.process.kept
            instance.clock_variables = clock.variables(seconds, self.clock.tree(kept.root)) if clock and kept else {}

    async def start_all(self) -> None:
        """Start the apps, without waiting for them."""
        await self.start(*self.instances.values())

    async def stop_all(self) -> None:
        for instance in self._running:
            instance.tap.is_stopped = True
            instance.process.kill()
        for instance in self._running:
            await self.stop(instance)

    async def start(self, *instances: Instance) -> None:
        if kafka := self._servers.kafka:
            for instance in instances:
                await instance.tap.groups.skip_earlier_runs(kafka.client, kafka.starts)
        for instance in instances:
            await instance.process.start(instance.clock_variables)
            instance.tap.sent.clear()
            instance.tap.is_stopped = False
            instance.is_starting = True
        self.traffic.touch()

    async def stop(self, instance: Instance) -> None:
        """Kill a process, and end its sessions and group memberships, as their timeouts would."""
        instance.tap.is_stopped = True
        await instance.process.stop()
        if kafka := self._servers.kafka:
            await instance.tap.groups.leave(kafka.client)

    def tolerate_deaths(self) -> None:
        """From now on, restart a process that exits. During the first start, an exit is an error."""
        self._deaths_max = _DEATHS_MAX

    async def _restart_if_dead(self, instance: Instance) -> None:
        kept, name = instance.process.kept, instance.tap.name
        if kept is None or (status := kept.poll()) is None:
            return
        output = kept.output()
        await self.stop(instance)
        self.traffic.run.deaths[name] += 1
        if self.traffic.run.deaths[name] > self._deaths_max:
            when = "again and again" if self._deaths_max else "at its start"
            problem = f"apps.{instance.process.app.name} exited with status {status} {when}, but must keep running"
            raise ApplicationError(with_output(problem, output))
        if instance in self.seconds.values():  # It may refuse to run twice.
            self.traffic.note(name, f"exits with status {status}")
        else:
            self.traffic.note(name, f"exits with status {status}, and is restarted")
            await self.start(instance)

    def _has_started(self, instance: Instance) -> bool:
        """Return whether a process is ready for work: it listens, has its partitions, and polls as it did before."""
        app, tap = instance.process.app, instance.tap
        if app.is_server and not instance.process.is_listening():
            return False
        if self.clock.now - self.traffic.active_at > _START_SILENCE:
            return True
        if tap.is_consumer:
            return any(point.operation == "Fetch" for point in tap.sent)
        if not self.traffic.is_learning and (polls := self.traffic.polls(app.name)):
            return max(polls, key=lambda point: len(polls[point])) in tap.sent
        return app.is_server or bool(tap.sent)

    @contextmanager
    def command(self, text: str) -> Iterator[Command]:
        """Run a command, which reaches the servers directly, until the end of the block."""
        with closing(Command(text, self._direct, self._scenario.folder)) as command:
            self._commands.append(command)
            try:
                yield command
            finally:
                self._commands.remove(command)

    async def execute(self, key: str, text: str) -> str:
        """Run the command of a scenario's key. Return a description of its failure, or ""."""
        if not text:
            return ""
        with self.command(text) as command:
            await self.until(lambda: command.status is not None, lambda: f"{key} did not end")
        return with_output(f"{key} exited with status {command.status}", command.output) if command.status else ""

    # ---- Waiting

    async def tick(self) -> None:
        is_starting = any(instance.is_starting for instance in self._running)
        interval = LONG_TICK if is_starting or self.clock.now - self.traffic.active_at > _LONG_SILENCE else TICK
        await asyncio.sleep(interval)
        if self._fake.kept and (status := self._fake.kept.poll()) is not None:
            raise UsageError(with_output(f"http.fake exited with status {status}", self._fake.output()))
        for instance in self._running:
            await self._restart_if_dead(instance)
            if instance.is_starting and self._has_started(instance):
                instance.is_starting = False
                self.traffic.touch()
        processes = [self._fake, *(instance.process for instance in self._running)]
        roots = [process.kept.root for process in processes if process.kept]
        roots += [command.pid for command in self._commands]
        self.clock.sample(roots + self._servers.pids, interval, has_polled=self.traffic.has_polled)
        self.traffic.has_polled = False
        self._refuse_bypasses()

    def _refuse_bypasses(self) -> None:
        """Check the apps' connections until the first fault. By then, the recordings have run every action."""
        if self.traffic.run.experiment:
            self._bypasses = None
        if self._bypasses:
            kept = {name: one.process.kept for name, one in self.instances.items()}
            self._bypasses.check({name: self.clock.tree(one.root) for name, one in kept.items() if one})

    async def until(self, condition: Callable[[], bool], problem: Callable[[], str] | None = None) -> None:
        """Wait for a condition. Raises ApplicationError after the scenario's timeout."""
        deadline = self.clock.fair_time + self._scenario.timeout
        while not condition():
            if self.clock.fair_time > deadline:
                reason = (problem or self._unrest)()
                raise ApplicationError(f"after the timeout of {self._scenario.timeout:g} s, {reason}")
            await self.tick()

    def is_at_rest(self, quiet: float) -> bool:
        """Return whether all processes have started, and have done nothing but poll for ``quiet`` idle seconds."""
        now, traffic = self.clock.now, self.traffic
        if now - traffic.active_at < quiet or any(instance.is_starting for instance in self._running):
            return False
        # A rival that waits for the locks of a held request is at rest: that is the correct program.
        wait = quiet if traffic.run.hold else _RESPONSE_WAIT
        return all(now - arrival >= wait for arrival in traffic.pending.values())

    async def rest(self, quiet: float) -> None:
        await self.until(lambda: self.is_at_rest(quiet))

    def _unrest(self) -> str:
        for instance in self._running:
            process = instance.process
            if process.app.is_server and not process.is_listening():
                return with_output(f"apps.{process.app.name} did not listen on {HOST}:$PORT", process.output())
        latest = "; ".join(f"{event.sender}: {event.text}" for event in self.traffic.run.events[-3:])
        return f"the application was still computing or writing (last seen: {latest or 'no request'})"


def _is_address(name: str, value: str) -> bool:
    """Return whether an inherited variable leads to a server, where writes would be neither judged nor undone."""
    return bool(_SERVER_VARIABLE.fullmatch(name) or _SERVER_URL.match(value))


def _url(proxy: Proxy, server: tuple[str, int]) -> str:
    return f"http://{join_host_port(*proxy.listen('http', [server]))}"
