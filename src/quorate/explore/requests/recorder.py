"""Records the requests to ``$WEB``, each with the data from before and after it.

Only one request is passed at a time, so that every statement and every change belongs to a known request. The response
is held back until the recorder has read the data, because a client that has its response may write to the database
directly.

A request that stays open while the application is idle would stop all others. It is set aside, and reported.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

import h11

from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.local import LocalApplication
from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import HEAD_MAX, READ_BYTES, WebRequest, response_to, send
from quorate.explore.application.workload import Point, Step, effects_of
from quorate.explore.common import waits
from quorate.explore.common.data import DataEntry
from quorate.explore.common.footprints import stable_name
from quorate.explore.learn import survey
from quorate.explore.network.networks import HOST, Endpoint
from quorate.explore.requests.evidence import with_responses
from quorate.explore.run.run import Run
from quorate.explore.run.runner import Runner
from quorate.explore.services import SERVICES, SQL_SERVICES
from quorate.explore.services.store import StoreBusyError
from quorate.faults.protocols.http import SAFE_METHODS

_FAMILIAR: Final = 2
"""After this many requests with the same route and writes, the recorder assumes that the next one behaves alike."""
_UNSEEN_WRITES_MAX: Final = 3
"""After this many successful writing requests, some app must have used the search's servers."""
_BODY_MAX: Final = 64 << 20
_CONNECTION_HEADERS: Final = (b"connection", b"keep-alive")


class NoRequestsError(ApplicationError):
    """No request has reached the application and written to the search's servers."""


class RecordedRequest(NamedTuple):
    """A request with its steps, and the data before and after it."""

    request: WebRequest
    status: int
    snapshot: Snapshot
    before: Sequence[DataEntry]
    after: Sequence[DataEntry]
    steps: Sequence[Step]
    route: str = ""
    """The route, if the sender knows it."""


class Sender:
    """The source of the requests, which may take part in their recording. This class takes no part."""

    async def intercept(self, request: WebRequest) -> int | None:
        """Return a status to respond with, if the request is not for the app."""
        return None


@dataclass
class _Waiting:
    """A request on its way through the recorder."""

    request: WebRequest
    response: WebExchange
    route: str = ""
    own_status: int | None = None
    """The status of the response, if the sender has intercepted the request."""
    has_head: bool = False
    has_ended: bool = False
    may_start: asyncio.Event = field(default_factory=asyncio.Event)
    may_respond: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def name(self) -> str:
        return _name(self.request, self.route)


def _name(request: WebRequest, route: str = "") -> str:
    return route or f"{request.method} {stable_name(request.target.decode().partition('?')[0])}"


class Recorder:
    """Records the traffic of one runner.

    Attributes:
        gaps: The reasons why the recording lacks something, which make the search incomplete.
        limits: The other requests that were passed on without a record.
        last_responses: The latest response of each route that has a writing method, such as POST.
        writing_routes: The routes for which a request has succeeded, and has written to the search's servers.
    """

    def __init__(self, runner: Runner, on_request: Callable[[WebRequest], None]) -> None:
        self.requests: list[RecordedRequest] = []
        self.request_count = 0
        """The number of requests that have reached an app, including those that were not kept."""
        self._sender = Sender()
        self._write_statuses: list[int] = []
        self.last_responses: dict[str, WebExchange] = {}
        self.writing_routes: set[str] = set()
        self.gaps: list[str] = []
        self.limits: list[str] = []
        self._streams: set[str] = set()
        self._runner = runner
        self.scenario = runner.scenario
        self.deployment = runner.deployment
        application = runner.deployment.application
        assert isinstance(application, LocalApplication), "only real processes can be recorded"
        self.application = application
        self._on_request = on_request
        self._queue: deque[_Waiting] = deque()
        self._silences: dict[tuple[str, frozenset[Point]], list[float]] = defaultdict(list)
        self._seen: set[str] = set()
        self._stalled: set[str] = set()
        self._connections: set[asyncio.Task[None]] = set()
        self._earlier_writes = runner.deployment.traffic.write_count
        self._last_request_at = runner.deployment.clock.fair_time

    @property
    def seconds_without_request(self) -> float:
        return self.deployment.clock.fair_time - self._last_request_at

    @property
    def has_used_database(self) -> bool:
        """Whether an app has contacted the search's SQL server, or another of its servers if there is none."""
        started = self.application.servers.addresses.keys()
        databases = started & SQL_SERVICES or started
        return any(copy.tap.services & databases for copy in self.deployment.first_copies.values())

    @property
    def has_dropped_tables(self) -> bool:
        """Whether the tests have sent a DROP statement, as many fixtures do at their end."""
        return any(point.operation == "DROP" for point in self.application.wiring.entrances[0].tap.sent)

    @contextmanager
    def open_request(self) -> Iterator[None]:
        """Let the apps' work in the block count as that of a request, although it is not recorded."""
        token = object()
        self.application.open_requests.add(id(token))
        try:
            yield
        finally:
            self.application.open_requests.discard(id(token))

    async def send(self, request: WebRequest) -> WebExchange:
        """Send a request of the search's own, which is not recorded."""
        with self.open_request():
            return await send(request, self.application.wiring.endpoint_of(request.app, 0))

    async def record_user(self, on_ready: Callable[[Mapping[str, str]], None], has_ended: Callable[[], bool]) -> None:
        """Record what the user does in a browser. Raises ApplicationError if there is no request.

        ``on_ready`` gets the variables with the URLs of the web apps.
        """
        async with self.listening(Sender()):
            on_ready(self.application.wiring.entrances[0].environment)
            await self.record_until(has_ended)
        if not self.requests:
            raise ApplicationError("no request was recorded; use the application at its URL before you press Ctrl-C")
        await self.require_writes()

    async def require_writes(self) -> None:
        """Raise ApplicationError if the requests may have changed other data, which no replay could undo."""
        deployment, scenario = self.deployment, self.scenario

        def has_written() -> bool:
            return deployment.traffic.write_count > self._earlier_writes

        await deployment.wait_at_most(deployment.timer_wait, has_written)
        were_all_refused = min(self._write_statuses, default=0) >= 400
        if not scenario.actions and not were_all_refused:  # Some services may be only for the actions.
            survey.require_traffic([self._runner])
        if not has_written():
            raise self.no_writes_error()
        self.application.require_no_sqlite()

    def no_writes_error(self) -> NoRequestsError:
        problem = f"none of the {self.request_count} requests wrote to the search's servers, so none was replayed"
        responses = list(self.last_responses.items())
        advice = self.advice_for(self._write_statuses) if responses else "None of them had a method such as POST."
        return NoRequestsError("\n".join([self.explained(problem, responses, advice), *self.gaps]))

    def explained(self, problem: str, responses: Sequence[tuple[str, WebExchange]], advice: str) -> str:
        """Return a problem with its evidence, which is the responses and the apps' output, and then the advice."""
        return f"{self.deployment.with_outputs(with_responses(problem, responses))}\n{advice}".strip()

    def advice_for(self, statuses: Sequence[int]) -> str:
        """Return the likely reasons why requests with these statuses have not written, as far as they show any."""
        advice = []
        names = {name for gateway in self.application.servers.gateways.values() for name in gateway.databases if name}
        if len(names) > 1:
            used = ", ".join(sorted(names))
            advice.append(f"Check that schema and the apps use the same database. They have used {used}.")
        if any(status in (401, 403) for status in statuses):
            remedy = "Set login to a command that logs in" if self.scenario.openapi else "Check their login"
            advice.append(f"Status 401 or 403 usually means that the requests lack a login or a right. {remedy}.")
        variables = " or ".join(sorted({f"${SERVICES[name].variable}" for name in self.scenario.services or SERVICES}))
        remedy = f"set the variable that selects its database under [env], or pass it {variables}."
        if not self.has_used_database and (not statuses or min(statuses) < 400):
            advice.append(
                "No app has contacted the search's database. If the application keeps its data elsewhere, such as in "
                f"a SQLite file, {remedy}"
            )
        elif statuses and max(statuses) < 400:
            advice.append(f"If these responses mean success, the application writes elsewhere, so {remedy}")
        return " ".join(advice)

    @asynccontextmanager
    async def listening(self, sender: Sender) -> AsyncIterator[None]:
        """Receive the requests to the web apps' URLs. They wait until ``record_until`` is called."""
        wiring, self._sender = self.application.wiring, sender
        self._last_request_at = self.deployment.clock.fair_time
        with ExitStack() as stack:
            stack.callback(self._disconnect)
            for app in self.scenario.apps:
                if app.is_web_app:
                    server = await asyncio.start_server(partial(self._accept, app.name), HOST, 0)
                    stack.callback(server.close)
                    wiring.recorders[app.name] = Endpoint(wiring.machine, server.sockets[0].getsockname()[1])
            yield

    def _disconnect(self) -> None:
        self.application.wiring.recorders.clear()
        self._queue.clear()
        for connection in self._connections:
            connection.cancel()

    # ---- One request at a time

    async def record_until(self, has_ended: Callable[[], bool]) -> None:
        while not has_ended():
            if self._queue:
                await self._record_request(self._queue.popleft())
                self._last_request_at = self.deployment.clock.fair_time
            else:
                await self.deployment.tick()
        self.report_unrecorded()

    async def attempt(self, request: WebRequest, route: str) -> tuple[RecordedRequest, WebExchange] | None:
        """Send a generated request, which is recorded only if it is passed to ``keep``. Return None if it stalls."""
        waiting = _Waiting(request, WebExchange(request.method, request.target), route)

        async def pass_on() -> None:
            await waiting.may_start.wait()
            with suppress(OSError, h11.ProtocolError):
                async for _ in self._response_to(waiting):
                    pass

        sending = asyncio.create_task(pass_on())
        try:
            recorded = await self._perform(waiting)
        finally:
            sending.cancel()
        return (recorded, waiting.response) if recorded else None

    def keep(self, recorded: RecordedRequest) -> None:
        self.requests.append(recorded)
        if recorded.status < 400 and any(step.is_effect for step in recorded.steps):
            self.writing_routes.add(_name(recorded.request, recorded.route))

    def drop(self, route: str) -> None:
        """Forget the requests of a route."""
        self.requests = [kept for kept in self.requests if kept.route != route]
        self.writing_routes.discard(route)

    async def put_back(self, snapshot: Snapshot) -> None:
        with suppress(StoreBusyError):  # The later requests then find some more data, which their snapshots include.
            await self.application.servers.put_back(snapshot)

    async def _record_request(self, waiting: _Waiting) -> None:
        waiting.own_status = await self._sender.intercept(waiting.request)
        if waiting.own_status:
            waiting.may_start.set()
            return
        if recorded := await self._perform(waiting):
            self.keep(recorded)
        waiting.may_respond.set()

    async def _perform(self, waiting: _Waiting) -> RecordedRequest | None:
        """Let a request through, and wait for its work. Return None if it stalls."""
        deployment, servers, request = self.deployment, self._runner.servers, waiting.request
        self._on_request(request)
        await servers.mark()
        snapshot, before = await servers.save(), await servers.read()
        run = Run(deployment, self._runner.case)
        self.application.open_requests.add(id(waiting))
        waiting.may_start.set()
        await deployment.wait_until(lambda: waiting.has_ended or self._is_stalled(waiting))
        self.application.open_requests.discard(id(waiting))
        if not waiting.has_ended:
            self._set_aside(waiting)
            return None
        self._count(waiting)
        after = await servers.read() if await self._may_have_written(waiting, run) else before
        steps = list(run.trace.steps)
        return RecordedRequest(request, waiting.response.status, snapshot, before, after, steps, waiting.route)

    def _count(self, waiting: _Waiting) -> None:
        """Count a response. Raises ApplicationError if the requests seem to change the user's own data."""
        request, response = waiting.request, waiting.response
        self.request_count += 1
        if request.method not in SAFE_METHODS:
            self._write_statuses.append(response.status)
            if response.status not in (307, 308):  # The client sends the same request again.
                self.last_responses[waiting.name] = response
        is_seen = self.has_used_database or self.deployment.traffic.write_count > self._earlier_writes
        if not is_seen and sum(status < 400 for status in self._write_statuses) >= _UNSEEN_WRITES_MAX:
            raise self.no_writes_error()

    async def _may_have_written(self, waiting: _Waiting, run: Run) -> bool:
        """Wait for the work that follows a response. Return whether the data must be read again."""
        request, name = waiting.request, waiting.name
        is_file = "." in name.rpartition("/")[2]
        if request.method in SAFE_METHODS and name not in self._seen and not is_file:
            await self.deployment.wait_until_idle(waits.QUIET_MIN)  # A page may count its visit after the response.
        self._seen.add(name)
        has_written = any(step.footprint.writes for step in run.trace.steps)
        if request.method not in SAFE_METHODS or (has_written and self._runner.profile.background_apps):
            await self._wait_for_work(run, name)
        return has_written or request.method not in SAFE_METHODS

    async def _wait_for_work(self, run: Run, name: str) -> None:
        """Wait for a request's background work.

        If similar requests have been seen, wait only as long as they needed.
        """
        silences = self._silences[name, frozenset(effects_of(step for step in run.trace.steps if step.in_request))]
        starts_jobs = self._runner.profile.background_apps and any(silences)
        if len(silences) < _FAMILIAR or starts_jobs:
            await run.wait_for_unknown_work()
        else:
            await self.deployment.wait_until_idle(max(silences))
        longest_sleep = max((sleep.seconds for sleep, _ in run.trace.sleeps), default=0.0)
        has_late_effect = any(step.is_effect and not step.in_request for step in run.trace.steps)
        silences.append(waits.SETTLE + waits.SLEEP_MARGIN * longest_sleep if has_late_effect else 0.0)

    def _is_stalled(self, waiting: _Waiting) -> bool:
        if _is_stream(waiting) or waiting.name in self._stalled:
            return self.deployment.is_idle(waits.QUIET_MIN)
        limit = max(waits.STALL, self.scenario.quiet or 0.0) if self._queue else waits.CALLER_TIMEOUT
        return self.deployment.is_idle(limit)

    def _set_aside(self, waiting: _Waiting) -> None:
        (self._streams if _is_stream(waiting) else self._stalled).add(waiting.name)

    def report_unrecorded(self) -> None:
        succeeded = {_name(recorded.request, recorded.route) for recorded in self.requests if recorded.status < 400}
        for name in sorted(self._stalled):
            reason = (
                f"A request {name}, because it did not respond while the other requests had to wait. The application "
                "calls itself through $WEB, or this is a long poll."
            )
            if name in succeeded:
                self.limits.append(f"{reason} Other requests of that route were recorded.")
            elif not self.scenario.skips(name):
                self.gaps.append(
                    f'{reason} Let it call 127.0.0.1:$PORT instead, or set skip = ["{name}"]. If the request only '
                    "sleeps, set quiet to that time."
                )
        if self._streams:
            self.limits.append(f"Streams and WebSockets: {', '.join(sorted(self._streams))}.")

    # ---- Connections

    def _accept(self, app: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = asyncio.create_task(self._serve(app, reader, writer))
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)

    async def _serve(self, app: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        parser = h11.Connection(h11.SERVER, HEAD_MAX)
        with closing(writer), suppress(OSError, h11.ProtocolError):
            while True:
                request = await self._receive(app, parser, reader, writer)
                if request.header(b"upgrade").lower() == b"websocket":
                    self._streams.add(_name(request))
                    await _tunnel(request, self.application.wiring.endpoint_of(app, 0), reader, writer)
                    return
                await self._relay(request, parser, writer)
                parser.start_next_cycle()  # This raises if the connection cannot be used again.

    async def _receive(
        self, app: str, parser: h11.Connection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> WebRequest:
        body = bytearray()
        while len(body) <= _BODY_MAX:
            event = parser.next_event()
            if event is h11.NEED_DATA:
                if parser.they_are_waiting_for_100_continue:
                    writer.write(parser.send(h11.InformationalResponse(status_code=100, headers=[])))
                parser.receive_data(await reader.read(READ_BYTES))
            elif isinstance(event, h11.Request) and event.http_version.startswith(b"1"):
                head = event
            elif isinstance(event, h11.Data):
                body += event.data
            elif isinstance(event, h11.EndOfMessage):
                return WebRequest(app, head.method.decode(), head.target, head.headers.raw_items(), bytes(body))
            else:
                raise ConnectionError
        self.gaps.append(f"A request whose body has more than {_BODY_MAX >> 20} MiB. It was refused.")
        raise ConnectionError

    async def _relay(self, request: WebRequest, parser: h11.Connection, writer: asyncio.StreamWriter) -> None:
        waiting = _Waiting(request, WebExchange(request.method, request.target))
        if self.scenario.skips(_name(request)) and request.method in SAFE_METHODS:
            waiting.may_respond.set()
        else:
            self._queue.append(waiting)
            self.deployment.traffic.changed.set()
            await waiting.may_start.wait()
        if waiting.own_status:
            head = h11.Response(status_code=waiting.own_status, headers=[("Content-Length", "0")])
            writer.write(parser.send(head) + parser.send(h11.EndOfMessage()))
            return
        held = bytearray()

        async def release() -> None:
            await waiting.may_respond.wait()
            writer.write(bytes(held))

        releasing = asyncio.create_task(release())
        async with aclosing(self._response_to(waiting)) as events:
            async for event in events:
                data = parser.send(_for_client(event)) or b""
                if len(held) > _BODY_MAX:
                    await releasing
                if releasing.done():
                    writer.write(data)
                    await writer.drain()
                else:
                    held += data
        await releasing
        writer.write(parser.send(h11.EndOfMessage()))

    async def _response_to(self, waiting: _Waiting) -> AsyncGenerator[h11.Response | h11.Data]:
        try:
            async for event in response_to(
                waiting.request, self.application.wiring.endpoint_of(waiting.request.app, 0)
            ):
                waiting.response.add(event)
                waiting.has_head = True
                yield event
        finally:
            waiting.has_ended = True
            self.application.open_requests.discard(id(waiting))
            self.deployment.traffic.changed.set()


def _is_stream(waiting: _Waiting) -> bool:
    return waiting.has_head and waiting.request.method in SAFE_METHODS


def _for_client(event: h11.Response | h11.Data) -> h11.Response | h11.Data:
    if isinstance(event, h11.Data):
        return event
    headers = [(name, value) for name, value in event.headers.raw_items() if name.lower() not in _CONNECTION_HEADERS]
    return h11.Response(status_code=event.status_code, headers=headers, reason=event.reason)


async def _tunnel(
    request: WebRequest, app: Endpoint, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    async def copy(source: asyncio.StreamReader, destination: asyncio.StreamWriter) -> None:
        with closing(destination), suppress(OSError):
            while data := await source.read(READ_BYTES):
                destination.write(data)
                await destination.drain()

    app_reader, app_writer = await asyncio.open_connection(sock=await app.connect())
    head = h11.Request(method=request.method, target=request.target, headers=list(request.headers))
    app_writer.write(h11.Connection(h11.CLIENT).send(head))
    await asyncio.gather(copy(reader, app_writer), copy(app_reader, writer))
