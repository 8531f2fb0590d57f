"""An application in real processes on this machine, with a proxy between each process and each server."""

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from quorate.errors import QuorateError, UsageError
from quorate.explore.application.apps import Command, with_output
from quorate.explore.application.bypasses import BypassDetector
from quorate.explore.application.idle import LONG_TICK, IdleClock, is_idle, now, slowdown
from quorate.explore.application.interface import Client, Copy
from quorate.explore.application.live_clock import LocalClocks
from quorate.explore.application.locator import Locator
from quorate.explore.application.reverse_proxy import ReverseProxy, WebExchange
from quorate.explore.application.servers import LocalServers
from quorate.explore.application.traffic import Locate, Tap, Traffic
from quorate.explore.application.web_client import WebRequest, send
from quorate.explore.application.wiring import SharedResources, Wiring
from quorate.explore.network.networks import HOST, Endpoint, Network
from quorate.explore.scenario import Scenario
from quorate.runtime.process.syscalls import read_procfs

log = logging.getLogger(__name__)

_SLOW_SCHEMA: Final = 2.0
"""The seconds from which it is cheaper to copy the result of ``schema`` than to run it again."""


class LocalApplication:
    """An ``interface.Application`` on ``servers``, which must already be connected.

    Call ``wiring.connect`` first. Closing ``cleanup`` stops everything that the application has started.
    """

    def __init__(
        self,
        scenario: Scenario,
        servers: LocalServers,
        clocks: LocalClocks | None,
        shared: SharedResources,
        cleanup: AsyncExitStack,
    ) -> None:
        self.clocks = clocks
        self.servers = servers
        self.traffic = Traffic(IdleClock(), servers.messages, self._has_open_request)
        self.wiring = Wiring(scenario, servers, self.traffic, clocks, shared, cleanup)
        self.first_copies, self.second_copies = self.wiring.copies
        self.traffic.on_request = servers.observe
        servers.has_started_apps = self._has_started_apps
        self.open_requests: set[int] = set()
        """The ids of the recorded requests that wait for their responses."""
        self.has_private_networks = shared.isolation is not None
        self.schema_made_at: float | None = None
        self._shared = shared
        self._scenario = scenario
        self._clock = shared.clock
        self._ports_shared_at = 0.0
        self._commands: list[_LocalCommand] = []
        self._live_clocks: dict[tuple[tuple[int, str], ...], bool] = {}
        """The results of ``has_live_clock``, which reads large files, by the ids and names of a copy's processes."""
        self._bypasses = None if shared.isolation else BypassDetector(scenario.outside)

    @property
    def can_move_clocks(self) -> bool:
        return bool(self._scenario.later and (self.clocks or self._clock))

    @property
    def is_self_contained(self) -> bool:
        return not (self._scenario.outside or self._scenario.outside_sockets or self.servers.has_upstream)

    @property
    def relays_login(self) -> bool:
        return any(not login.waits_for_client for gateway in self.servers.gateways.values() for login in gateway.logins)

    @property
    def waits_for_outsider(self) -> bool:
        is_outsider_active = bool(self.wiring.recorders) or any(command.status is None for command in self._commands)
        return is_outsider_active and not any(entrance.proxy.awaits_response for entrance in self.wiring.entrances)

    @asynccontextmanager
    async def keeping_schema(self) -> AsyncIterator[None]:
        cache, proxy = self._shared.schemas, self.wiring.direct_proxy
        settings, began = await self.servers.volatile_settings() if cache else None, now()
        yield
        environment = self.wiring.direct[1]
        is_slow = now() - began > _SLOW_SCHEMA and not os.listdir(environment["SCRATCH"])
        if (
            cache
            and proxy
            and is_slow
            and self.is_self_contained
            and settings == await self.servers.volatile_settings()
        ):
            own = [environment["SCRATCH"], *(f"{HOST}:{port}" for port in self.servers.ports.values())]
            try:
                await self.servers.keep_schema_result(cache, proxy.reached, own)
            except (OSError, QuorateError) as error:
                log.warning("quorate: each job runs schema again, because its result cannot be kept: %s", error)

    @property
    def has_newer_schema(self) -> bool:
        return self.schema_made_at is None and bool(self._shared.schemas and self._shared.schemas.result)

    def save_scratch(self) -> None:
        for scratch in self.wiring.scratches:
            scratch.save()

    @property
    def has_scratch_changed(self) -> bool:
        return any(scratch.has_changed for scratch in self.wiring.scratches)

    def restore_scratch(self) -> None:
        for scratch in self.wiring.scratches:
            scratch.restore()

    def real_time(self) -> float:
        return time.time()

    def has_live_clock(self, copy: Copy) -> bool:
        process = self.wiring.processes[copy.tap]
        programs = tuple((pid, read_procfs(f"{pid}/comm")) for pid in process.pids())
        if programs not in self._live_clocks:
            is_loaded = self.clocks is not None and self.clocks.is_loaded_by(process.pids())
            self._live_clocks[programs] = is_loaded and process.follows_clock()
        return self._live_clocks[programs]

    @property
    def signals_response(self) -> bool:
        return bool(self.open_requests)

    async def start_helpers(self) -> None:
        if self._scenario.fake:
            await self.wiring.fake.start({})

    def are_helpers_ready(self) -> bool:
        return not self._scenario.fake or self.wiring.fake.is_listening()

    def act(self, action: str | WebRequest, entrance: int, ports: Mapping[str, int]) -> Client:
        proxy, network, environment, *_ = self.wiring.entrances[entrance]
        proxy.exchanges.clear()
        if isinstance(action, WebRequest):
            return _Replay(self, action, entrance, ports)
        self.wiring.share_open_ports(at_once=True)
        return _LocalCommand(action, environment, self._scenario.folder, network, self._commands, proxy)

    def execute(self, command: str, *, on_machine: bool = False) -> Client:
        self.wiring.share_open_ports(at_once=True)
        network, environment = self.wiring.direct
        network = self.wiring.machine if on_machine else network
        return _LocalCommand(command, environment, self._scenario.folder, network, self._commands, None)

    def locators(self) -> dict[Tap, Locate]:
        locators: dict[Tap, Locate] = {}
        for copy in (*self.first_copies.values(), *self.second_copies.values()):
            locator = Locator(self.wiring.processes[copy.tap].pids, self._shared.stack_sockets, self._shared.sources)
            if copy.is_running:
                locator.note_waiting_threads()
            locators[copy.tap] = locator.locate
        return locators

    def sample(self, interval: float, *, checks_bypasses: bool) -> None:
        status = self.wiring.fake.exit_status()
        if status is not None:
            raise UsageError(with_output(f"http.fake exited with status {status}", self.wiring.fake.output()))
        networks = dict.fromkeys(self.servers.pids, self.wiring.machine)
        for process in self.wiring.fake, *self.wiring.processes.values():
            if process.tree:
                networks[process.tree.root] = process.endpoint.network
        networks |= {command.pid: command.network for command in self._commands}

        def has_no_work(root: int) -> bool:
            # A system call may be answered while the threads are examined, or may begin then.
            network = networks.get(root, self.wiring.machine)  # The process may have ended since an earlier sample.
            return not network.has_waiting_call and is_idle(root) and not network.has_waiting_call

        self.traffic.clock.sample(
            networks, has_no_work, interval, slowdown=slowdown(), has_polled=self.traffic.has_polled
        )
        if checks_bypasses:
            self._shared.sqlite.require_unchanged()
        if checks_bypasses and self._bypasses:
            self._bypasses.check({tap.name: each.pids() for tap, each in self.wiring.processes.items() if each.tree})
        elif checks_bypasses and now() > self._ports_shared_at + LONG_TICK:
            self._ports_shared_at = now()
            self.wiring.share_open_ports(at_once=False)

    def require_no_sqlite(self) -> None:
        """Raise ApplicationError if the application has created or changed a SQLite file."""
        files, isolation = self._shared.sqlite, self._shared.isolation
        files.require_unchanged()
        files.require_no_others(isolation.view_of(files.root) if isolation else files.root)

    def _has_started_apps(self) -> bool:
        return any(copy.process.is_started for copy in (*self.first_copies.values(), *self.second_copies.values()))

    def _has_open_request(self) -> bool:
        if self.open_requests or self.wiring.recorders:
            return bool(self.open_requests)
        return any(entrance.proxy.has_open_request for entrance in self.wiring.entrances)


class _LocalCommand(Command):
    """A command that is listed in ``running`` until it is closed. Without ``proxy``, it bypasses all proxies."""

    def __init__(
        self,
        text: str,
        environment: Mapping[str, str],
        folder: Path,
        network: Network,
        running: list[_LocalCommand],
        proxy: ReverseProxy | None,
    ) -> None:
        super().__init__(text, environment, folder, network)
        self.exchanges = proxy.exchanges if proxy else []
        self._proxy = proxy
        self._running = running
        running.append(self)

    def disconnect(self) -> None:
        if self._proxy:
            self._proxy.disconnect_clients()

    def close(self) -> None:
        if self._proxy:
            self._proxy.finish()
        self._running.remove(self)
        super().close()


class _Replay:
    """A recorded request that is being replayed."""

    output = ""

    def __init__(
        self, application: LocalApplication, request: WebRequest, entrance: int, recorded_ports: Mapping[str, int]
    ) -> None:
        self.status: int | None = None
        self.exchanges = [WebExchange(request.method, request.target)]
        self._application = application
        # Rewrite the ports in the request. An app that checks the origin accepts only the $WEB of its own entrance.
        own_ports = application.wiring.entrances[
            entrance if application.second_copies[request.app].is_running else 0
        ].ports
        ports = {port: own_ports.get(variable, port) for variable, port in recorded_ports.items()}
        application.open_requests.add(id(self))
        self._task = asyncio.create_task(
            self._send(request.for_replay(ports), application.wiring.endpoint_of(request.app, entrance))
        )

    async def _send(self, request: WebRequest, app: Endpoint) -> None:
        exchange = await send(request, app)
        if self.status is None:
            self.exchanges, self.status = [exchange], int(exchange.status >= 400)
        self._application.open_requests.discard(id(self))
        self._application.traffic.changed.set()

    def disconnect(self) -> None:
        self.status = 1

    def close(self) -> None:
        self._task.cancel()
        self._application.open_requests.discard(id(self))
