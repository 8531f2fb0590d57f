"""A simulated application, on which the real search runs in virtual time.

The simulation replaces only processes and servers. Its apps are coroutines. The search sees their keys as Redis keys,
and their tables as those of PostgreSQL. Each request passes through the search's own ``Traffic``, which injects the
faults.
"""

import asyncio
import json
import math
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager, closing, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, Never

from tests.explore.support.sql_server import Row, SqlConnection, SqlError, SqlServer
from tests.explore.support.virtual_time import run_virtually

from quorate.explore import scenario
from quorate.explore.application.idle import IdleClock, now
from quorate.explore.application.interface import Application, Copy, Snapshot
from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.sessions import ClientSessions
from quorate.explore.application.traffic import PAUSE, PAUSE_COMMIT, Injection, Locate, Tap, Trace, Traffic
from quorate.explore.application.web_client import WebRequest
from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.common.footprints import Catalog
from quorate.explore.explain.findings import Result
from quorate.explore.plan.selection import Focus, Selection
from quorate.explore.reports.earlier import EarlierFinding
from quorate.explore.requests.kinds import RecordedTraffic, RequestKind, Sample
from quorate.explore.run.runner import RunnerSettings
from quorate.explore.scenario import App, Scenario
from quorate.explore.search import Options, Search
from quorate.explore.services.messages import MessageStore
from quorate.faults.protocols.redis import RedisRequest
from quorate.faults.request import RequestOutcome

LATENCY: Final = 0.001
"""The seconds that a request or a response is on its way."""
EPOCH: Final = 1_800_000_000
"""The Unix time at which a simulation begins."""

Code = Callable[["SimulatedProcess"], Coroutine[None, None, None]]
Sql = Callable[[str], Awaitable[Sequence[Row]]]
"""Sends a statement, and returns its rows. Raises SqlError, or ConnectionError if the search makes it fail."""


class RejectionError(Exception):
    """Makes a route respond with status 409."""


class Ending(NamedTuple):
    """The result of a run."""

    statuses: Sequence[tuple[str, int]]
    """The route and the status of each request."""
    data: Sequence[DataEntry]


class Program(NamedTuple):
    """An app. It is a web app if it has routes, each of which handles ``POST /NAME``."""

    routes: Mapping[str, Code] = {}
    background: Code | None = None
    start_time: float = 0.3
    follows_clock: bool = True
    before_listening: Code | None = None


class SimulatedClocks:
    """The clocks of one application's running apps."""

    has_hidden_timer = False

    def __init__(self, apps: Collection[str]) -> None:
        self.lead = 0.0
        self.shifts = dict.fromkeys(apps, 0.0)
        self._monotonic = dict.fromkeys(apps, 0.0)
        self._sleeps: dict[asyncio.Timeout, tuple[str, float]] = {}

    @asynccontextmanager
    async def timeout(self, app: str, seconds: float) -> AsyncIterator[None]:
        async with asyncio.timeout(seconds) as timeout:
            self._sleeps[timeout] = app, now() + self._monotonic[app] + seconds
            try:
                yield
            finally:
                del self._sleeps[timeout]

    def unix_time(self) -> float:
        return self.time_of(max(self.shifts, key=self.shifts.__getitem__))

    def time_of(self, app: str) -> float:
        return EPOCH + now() + self.lead + self.shifts[app]

    def skip(self, limit: float, *, fires_servers_timers: bool = False) -> float:
        seconds = max(0.0, min([limit, *(end - now() - self._monotonic[app] for app, end in self._sleeps.values())]))
        self.lead += seconds
        self._fire_timers(self._monotonic, seconds)
        return seconds

    def shift(self, apps: Collection[str], seconds: float, *, fires_timers: bool = False) -> None:
        for app in apps:
            self.shifts[app] += seconds
        self._fire_timers(apps, seconds if fires_timers else 0.0)

    def _fire_timers(self, apps: Collection[str], seconds: float) -> None:
        for app in apps:
            self._monotonic[app] += seconds
        for timeout, (app, end) in self._sleeps.items():
            if not timeout.expired():
                timeout.reschedule(end - self._monotonic[app])


class SimulatedServers:
    """The keys and tables of one application. ``on_read`` gets all data that the search reads."""

    upstream_databases = gaps = ()
    can_rewind = True
    has_failed_over = False

    def __init__(self, clocks: SimulatedClocks, schema: str, on_read: Callable[[list[DataEntry]], None]) -> None:
        self.clocks = clocks
        self.sql = SqlServer(schema)
        self._on_read = on_read
        self.keys: dict[str, str] = {}
        self.clock_shift = 0

    def compare_repetitions(self, seed: Sequence[DataEntry], *runs: Sequence[DataEntry], is_unstable: bool) -> None:
        pass

    async def keep_schemas(self) -> None:
        pass

    async def catalog(self) -> Catalog:
        return self.sql.catalog()

    async def read(self) -> list[DataEntry]:
        data = [DataEntry(EntryKind.KEY, key, {"value": value}) for key, value in sorted(self.keys.items())]
        data += self.sql.entries()
        self._on_read(data)
        return data

    async def save(self) -> Snapshot:
        return _snapshot(self.keys, self.sql)

    async def copy(self) -> Snapshot:
        return await self.save()

    async def put_back(self, snapshot: Snapshot) -> None:
        raise NotImplementedError("no simulated app has a replica")

    async def records(self) -> Sequence[Never]:
        return ()

    def relocated(self, snapshot: Snapshot) -> Snapshot:
        return snapshot

    async def restore(self, snapshot: Snapshot, spared_tables: Collection[str]) -> None:
        self.keys = {key: value.decode() for key, value in snapshot.stores["redis"].items()}
        rows = [(name.split()[0], json.loads(row)) for name, row in snapshot.stores.get("postgres", {}).items()]
        spared = {key: row for key, row in self.sql.rows.items() if key[0] in spared_tables}
        self.sql.rows = {(table, row[0]): tuple(row) for table, row in rows if table not in spared_tables} | spared
        self.clock_shift = 0
        self.clocks.shifts = dict.fromkeys(self.clocks.shifts, 0.0)

    @asynccontextmanager
    async def rewinding(self, spared_tables: Collection[str]) -> AsyncIterator[None]:
        saved = dict(self.keys), dict(self.sql.rows)
        yield
        self.keys, self.sql.rows = saved

    async def pass_time(self, seconds: int) -> None:
        self.clock_shift += seconds

    async def clear_decision_logs(self) -> None:
        """There is no two-phase commit."""

    async def mark(self) -> None:
        """There are no messages."""

    async def forget_messages(self) -> None:
        """There are no messages."""

    def is_unknown_to(self, copies: Collection[str], now: float) -> bool:
        return False

    async def stall_redis_replicas(self) -> bool:
        return False

    async def fail_over_redis(self) -> None:
        """There are no replicas."""

    async def add_kafka_follower(self, topics: Collection[str]) -> bool:
        return False

    async def fail_over_kafka(self, produce: Callable[[], Awaitable[None]]) -> None:
        """There are no replicas."""

    async def fail_back(self) -> None:
        """There are no replicas."""

    async def expire(self, sessions: ClientSessions) -> None:
        """There are no sessions."""

    async def skip_earlier_runs(self, sessions: ClientSessions) -> None:
        """There are no consumers."""


def _snapshot(keys: Mapping[str, str], sql: SqlServer) -> Snapshot:
    rows = {f"{table} {id_}": json.dumps(row).encode() for (table, id_), row in sql.rows.items()}
    return Snapshot({"redis": {key: value.encode() for key, value in keys.items()}, "postgres": rows}, {})


class SimulatedProcess:
    """One copy of an app. Its code gets this object, and uses it to reach the server and the clock."""

    def __init__(self, app: App, tap: Tap, servers: SimulatedServers, simulation: Simulation) -> None:
        self.app = app
        self.is_started = self.writes_archive = False
        self.is_first_copy = tap.name == tap.app
        self.computing = 0
        """The number of its threads that need a processor."""
        self.wake = asyncio.Event()
        """For the app's own use. Like all of its memory, a restart replaces it."""
        self._program = simulation.programs[app.name]
        self._tap = tap
        self._servers = servers
        self._starts = simulation.starts
        self._threads: set[asyncio.Task[None]] = set()
        self._is_listening = False
        self._shift = self._speed = 0
        self._started_at = 0.0
        self._is_thawed = asyncio.Event()

    # ---- For the app's code

    async def get(self, key: str) -> str | None:
        return await self._request("GET", [key], lambda keys: keys.get(key))

    async def set(self, **values: object) -> None:
        def execute(keys: dict[str, str]) -> str:
            keys.update({key: str(value) for key, value in values.items()})
            return "OK"

        await self._request("SET", list(values), execute)

    async def increment(self, key: str) -> None:
        def execute(keys: dict[str, str]) -> str:
            keys[key] = str(int(keys.get(key, 0)) + 1)
            return keys[key]

        await self._request("INCR", [key], execute)

    async def add(self, key: str, member: str) -> None:
        """Add a member to a set. As in Redis, the response shows whether the member is new."""

        def execute(keys: dict[str, str]) -> str:
            members = set(keys.get(key, "").split())
            keys[key] = " ".join(sorted({*members, member}))
            return "" if member in members else "1"

        await self._request("SADD", [key], execute)

    async def take(self, key: str) -> str | None:
        """Delete a key, and return the value that it had."""
        return await self._request("GETDEL", [key], lambda keys: keys.pop(key, None))

    async def sql(self, statement: str) -> Sequence[Row]:
        """Send a statement in autocommit mode."""
        with closing(SqlConnection(self._servers.sql)) as connection:
            return await self._query(connection, statement)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Sql]:
        with closing(SqlConnection(self._servers.sql)) as connection:
            await self._query(connection, "BEGIN")
            yield partial(self._query, connection)
            await self._query(connection, "COMMIT")

    def time(self) -> float:
        if not self.follows_clock():
            return EPOCH + now()
        clocks = self._servers.clocks
        gained = (now() - self._started_at) * (self._speed - 1)
        return clocks.time_of(self.app.name) + self._shift + gained

    async def sleep(self, seconds: float) -> None:
        """Sleep on the app's own clock, or until ``wake`` is set."""
        try:
            async with self._servers.clocks.timeout(self.app.name, seconds / self._speed):
                await self.wake.wait()
        except TimeoutError:
            return
        self.wake.clear()

    async def compute(self, seconds: float) -> None:
        self.computing += 1
        try:
            await asyncio.sleep(seconds)
        finally:
            self.computing -= 1

    def spawn(self, code: Code) -> asyncio.Task[None]:
        """Start a thread, which ends with the process."""
        thread = asyncio.create_task(code(self))
        self._threads.add(thread)
        thread.add_done_callback(self._threads.discard)
        return thread

    async def _request(
        self, operation: str, keys: list[str], execute: Callable[[dict[str, str]], str | None]
    ) -> str | None:
        """Send a request as the proxy would. Raises ConnectionError if the search makes it fail."""
        await self._is_thawed.wait()
        traffic, is_write = self._tap.traffic, operation != "GET"
        call = self._tap.call("redis", RedisRequest(operation, {"key": keys}, write=is_write))
        try:
            await self._travel(traffic.before(call))
            value = execute(self._servers.keys)
            outcome = RequestOutcome(effect=is_write and value is not None, shape="value" if value else "nil")
            await self._travel(traffic.after(call, outcome))
        finally:
            traffic.abandon(call)
        await self._is_thawed.wait()
        return value

    async def _query(self, connection: SqlConnection, statement: str) -> Sequence[Row]:
        await self._is_thawed.wait()
        traffic, request = self._tap.traffic, connection.request(statement)
        call = self._tap.call("postgres", request)
        injection = traffic.before(call)

        async def before_commit(has_rows: bool) -> None:
            if injection is PAUSE_COMMIT and traffic.executed(call, has_rows=has_rows):
                await self._travel(PAUSE)

        try:
            await self._travel(None if injection is PAUSE_COMMIT else injection)
            reply, outcome = await connection.execute(statement, request, before_commit)
            await self._travel(traffic.after(call, outcome))
        finally:
            traffic.abandon(call)
        await self._is_thawed.wait()
        if reply.error:
            raise SqlError(reply.error)
        return reply.rows

    async def _travel(self, injection: Injection | None) -> None:
        if injection and injection.failure:
            raise ConnectionError(injection.label)
        if injection:
            released = asyncio.Event()
            self._tap.traffic.run.pauses.append(released.set)
            await released.wait()
        await asyncio.sleep(LATENCY)

    # ---- For the search

    async def start(self, variables: Mapping[str, str]) -> None:
        self._starts[self.app.name] += 1
        self._shift, self._speed = int(variables.get("shift", 0)), int(variables.get("speed", 1))
        self.is_started, self._started_at, self.wake = True, now(), asyncio.Event()
        self._is_thawed.set()
        self.spawn(SimulatedProcess._main)

    async def _main(self) -> None:
        await self.compute(self._program.start_time)
        if self._program.before_listening:
            await self._program.before_listening(self)
        self._is_listening = True
        if self._program.background:
            await self._program.background(self)

    def handle(self, route: str) -> asyncio.Task[None]:
        assert self._is_listening, f"{self._tap.name} got a request before it was ready"
        return self.spawn(self._program.routes[route])

    async def write_archive(self) -> None:
        """There is no JVM."""

    def exit_status(self) -> int | None:
        return None

    def listening_ports(self) -> Collection[int]:
        return ()

    def is_listening(self) -> bool:
        return self._is_listening

    def output(self) -> str:
        return ""

    def handles_sigterm(self) -> bool:
        return False

    def freeze(self) -> None:
        self._is_thawed.clear()

    def thaw(self) -> None:
        self._is_thawed.set()

    def terminate(self) -> None:
        self.kill()

    def kill(self) -> None:
        self._is_listening = False
        for thread in self._threads:
            thread.cancel()

    async def stop(self) -> None:
        self.kill()
        await asyncio.gather(*self._threads, return_exceptions=True)
        self.is_started = False

    def follows_clock(self) -> bool:
        return self._program.follows_clock

    def allows_fast_clock(self) -> bool:
        return True

    def clock_variables(self, seconds: int, speed: int) -> Mapping[str, str]:
        return {"shift": str(seconds), "speed": str(speed)} if self.follows_clock() else {}


def status_after(error: BaseException | None) -> int:
    """Return the status of a route whose handler has raised this error."""
    if error is None:
        return 200
    return 409 if isinstance(error, RejectionError) else 500


class _Client:
    """A request to a route. Its status is 502 if the process is killed."""

    output = ""

    def __init__(self, route: str, handler: asyncio.Task[None]) -> None:
        self.route = route
        self.status: int | None = None
        self.is_open = True
        self.exchanges = [WebExchange("POST", f"/{route}".encode())]
        handler.add_done_callback(self._respond)

    def _respond(self, handler: asyncio.Task[None]) -> None:
        self.is_open = False
        if not handler.cancelled() and self.status is None:
            error = handler.exception()
            assert error is None or isinstance(error, ConnectionError | SqlError | RejectionError), error
            self.exchanges[0].status = status_after(error)
        self.status = int(self.exchanges[0].status != 200)

    def disconnect(self) -> None:
        self.status = 1 if self.status is None else self.status

    def close(self) -> None:
        self.disconnect()
        self.is_open = False


class SimulatedApplication:
    """An ``Application``. The command of an action is the name of a route of the app ``web``."""

    signals_response = relays_login = waits_for_outsider = has_scratch_changed = has_private_networks = False
    is_self_contained = True
    has_newer_schema = False
    schema_made_at: float | None = None

    def __init__(self, described: Scenario, simulation: Simulation, *, real_restarts: bool) -> None:
        self.can_move_clocks = bool(described.later)
        self.servers = SimulatedServers(SimulatedClocks(simulation.programs), simulation.schema, self._note_ending)
        self.clocks = None if real_restarts else self.servers.clocks
        self.traffic = Traffic(IdleClock(), MessageStore(), self._has_open_request)
        self.first_copies: dict[str, Copy] = {}
        self.second_copies: dict[str, Copy] = {}
        self.processes: dict[Tap, SimulatedProcess] = {}
        self._clients: list[_Client] = []
        self._requests: list[tuple[Trace, _Client]] = []
        self._endings = simulation.endings
        for copies, prefix in (self.first_copies, ""), (self.second_copies, "second "):
            for app in described.apps:
                tap = Tap(self.traffic, app.name, prefix + app.name, is_web_app=app.is_web_app)
                self.processes[tap] = SimulatedProcess(app, tap, self.servers, simulation)
                copies[app.name] = Copy(self.processes[tap], tap)

    def _note_ending(self, data: list[DataEntry]) -> None:
        self._requests = [(run, client) for run, client in self._requests if run is self.traffic.run]
        self._endings.append(Ending([(client.route, client.exchanges[0].status) for _, client in self._requests], data))

    def _has_open_request(self) -> bool:
        self._clients = [client for client in self._clients if client.is_open]
        return bool(self._clients)

    async def start_helpers(self) -> None:
        """There are no helpers."""

    def are_helpers_ready(self) -> bool:
        return True

    def act(self, action: str | WebRequest, entrance: int, ports: Mapping[str, int]) -> _Client:
        route = action.target.decode().removeprefix("/") if isinstance(action, WebRequest) else action
        copies = self.second_copies if entrance and self.second_copies["web"].is_running else self.first_copies
        self._clients.append(_Client(route, self.processes[copies["web"].tap].handle(route)))
        self._requests.append((self.traffic.run, self._clients[-1]))
        return self._clients[-1]

    def execute(self, command: str, *, on_machine: bool = False) -> _Client:
        raise AssertionError(f"a simulated scenario has no commands, but has {command}")

    def keeping_schema(self) -> nullcontext[None]:
        return nullcontext()

    def save_scratch(self) -> None:
        """There are no files."""

    def restore_scratch(self) -> None:
        """There are no files."""

    def real_time(self) -> float:
        return EPOCH + now()

    def has_live_clock(self, copy: Copy) -> bool:
        return self.clocks is not None and copy.process.follows_clock()

    def locators(self) -> dict[Tap, Locate]:
        return {}

    def sample(self, interval: float, *, checks_bypasses: bool) -> None:
        processes = list(self.processes.values())
        self.traffic.clock.sample(
            range(len(processes)),
            lambda index: not processes[index].computing,
            interval,
            slowdown=1.0,
            has_polled=self.traffic.has_polled,
        )


@dataclass
class Simulation:
    """Searches some programs. Each route of ``web`` is an action, or with ``is_recorded`` a recorded request."""

    programs: Mapping[str, Program]
    keys: str = ""
    """Further lines of the scenario."""
    is_recorded: bool = False
    schema: str = ""
    """The SQL that creates the tables and their first rows. See ``sql_server``."""
    endings: list[Ending] = field(default_factory=list)
    """The results of all runs whose data the search has read."""
    starts: Counter[str] = field(default_factory=Counter)
    """How often the search has started each app."""
    deployments: int = 0

    def search(
        self,
        folder: Path,
        *,
        jobs: int = 1,
        processors: int = 1,
        budget: float = math.inf,
        real_restarts: bool = False,
        earlier: Sequence[EarlierFinding] = (),
        focus: Focus | None = None,
    ) -> Result:
        described = self._scenario(folder)

        @asynccontextmanager
        async def open_application() -> AsyncIterator[Application]:
            application = SimulatedApplication(described, self, real_restarts=real_restarts)
            self.deployments += 1
            try:
                yield application
            finally:
                for process in application.processes.values():
                    await process.stop()
                application.servers.sql.close()

        recording = self._recording() if self.is_recorded else None
        settings = RunnerSettings(real_restarts=real_restarts)
        options = Options(open_application, jobs, processors, "explore", budget, recording=recording, settings=settings)
        search = Search(described, replace(options, earlier=earlier, selection=Selection(focus=focus)), lambda _: None)
        run_virtually(search.run())
        return search.result

    def _scenario(self, folder: Path) -> Scenario:
        lines = ["services = ['postgres']" if self.schema else "services = ['redis']", self.keys]
        lines += [f"apps.{name} = '{'$PORT' if app.routes else name}'" for name, app in self.programs.items()]
        if not self.is_recorded:
            lines += [f"actions.{route} = '{route}'" for route in self.programs["web"].routes]
        (folder / "explore.toml").write_text("\n".join(lines))
        return scenario.load(folder / "explore.toml", has_recording=self.is_recorded)

    def _recording(self) -> RecordedTraffic:
        kinds = []
        with closing(SqlServer(self.schema)) as sql:
            seed = _snapshot({}, sql)
        for number, route in enumerate(self.programs["web"].routes, 1):
            request = WebRequest("web", "POST", f"/{route}".encode(), (), b"")
            sample = Sample(number, request, 200, seed, (), {})
            kinds.append(RequestKind(f"POST /{route}", [sample], frozenset(), frozenset(), True, ()))
        return RecordedTraffic(len(kinds), kinds, (), {}, (), (), Catalog().digest)
