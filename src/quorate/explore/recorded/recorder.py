"""Records the requests to ``$WEB``, each with the data from before and after it.

Only one request is passed at a time, so that every statement and every change belongs to a known request. The response
is held back until the recorder has read the data, because a client that has its response may write to the database
directly.

A request that stays open while the application is idle would stop all others. It is set aside, and reported.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

import h11

from quorate.explore import waits
from quorate.explore.application.apps import HOST, ApplicationError, Command, with_output
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.local import LocalApplication
from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import HEAD_MAX, READ_BYTES, WebRequest, response_to
from quorate.explore.data import DataEntry
from quorate.explore.footprints import stable_name
from quorate.explore.run import Run
from quorate.explore.runner import Runner
from quorate.explore.workload import Point, Step, effects_of
from quorate.faults.protocols.http import SAFE_METHODS

_FAMILIAR: Final = 2
"""After this many requests with the same route and writes, the recorder assumes that the next one behaves alike."""
_BODY_MAX: Final = 64 << 20
_CONNECTION_HEADERS: Final = (b"connection", b"keep-alive")


class RecordedRequest(NamedTuple):
    """A request with its steps, and the data before and after it."""

    request: WebRequest
    status: int
    snapshot: Snapshot
    before: Sequence[DataEntry]
    after: Sequence[DataEntry]
    steps: Sequence[Step]


@dataclass
class _Waiting:
    """A request on its way through the recorder."""

    request: WebRequest
    response: WebExchange
    has_head: bool = False
    has_ended: bool = False
    may_start: asyncio.Event = field(default_factory=asyncio.Event)
    may_respond: asyncio.Event = field(default_factory=asyncio.Event)


class Recorder:
    """Records the traffic of one runner.

    Attributes:
        gaps: The reasons why the recording lacks something, which make the search incomplete.
        limits: The other requests that were passed on without a record.
    """

    def __init__(self, runner: Runner, on_request: Callable[[WebRequest], None]) -> None:
        self.requests: list[RecordedRequest] = []
        self.gaps: list[str] = []
        self.limits: list[str] = []
        self._streams: set[str] = set()
        self._runner = runner
        self._deployment = runner.deployment
        application = runner.deployment.application
        assert isinstance(application, LocalApplication), "only real processes can be recorded"
        self._application = application
        self._on_request = on_request
        self._queue: deque[_Waiting] = deque()
        self._silences: dict[tuple[str, frozenset[Point]], list[float]] = defaultdict(list)
        self._seen: set[str] = set()
        self._stalled: set[str] = set()
        self._connections: set[asyncio.Task[None]] = set()
        self._last_request_at = runner.deployment.clock.fair_time

    async def record_command(self, text: str) -> None:
        """Record the requests of the scenario's ``traffic``. Raises ApplicationError if there is none."""
        scenario, clock = self._runner.scenario, self._deployment.clock

        def has_ended() -> bool:
            return command.status is not None or clock.fair_time > self._last_request_at + scenario.timeout

        with ExitStack() as stack:
            await self._listen(stack)
            command = Command(text, self._application.entrances[0].environment, scenario.folder)
            with closing(command):
                await self._record(has_ended)
                status = command.status
        ending = f"exited with status {status}"
        if status is None:
            ending = f"was stopped after the timeout of {scenario.timeout:g} s without a request"
        if not self.requests:
            variables = " or ".join(f"${app.variable}" for app in scenario.apps if app.is_web_app)
            problem = (
                f"traffic sent no request to {variables} that could be recorded. It must use HTTP/1 on that URL, and "
                f"not a test client inside its own process. It {ending}"
            )
            raise ApplicationError("\n".join([with_output(problem, command.output), *self.gaps]))
        if status != 0:
            problem = (
                "The requests that a successful run of traffic would send. Check that it passes outside the search, "
                f"and that its timeouts allow for one request at a time. It {ending}"
            )
            self.gaps.append(self._deployment.with_outputs(with_output(problem, command.output)))

    async def record_user(self, on_ready: Callable[[Mapping[str, str]], None], has_ended: Callable[[], bool]) -> None:
        """Record what the user does in a browser. Raises ApplicationError if there is no request.

        ``on_ready`` gets the variables with the URLs of the web apps.
        """
        with ExitStack() as stack:
            await self._listen(stack)
            on_ready(self._application.entrances[0].environment)
            await self._record(has_ended)
        if not self.requests:
            raise ApplicationError("no request was recorded; use the application at its URL before you press Ctrl-C")

    async def _listen(self, stack: ExitStack) -> None:
        stack.callback(self._disconnect)
        for app in self._runner.scenario.apps:
            if app.is_web_app:
                server = await asyncio.start_server(partial(self._accept, app.name), HOST, 0)
                stack.callback(server.close)
                self._application.recorder_ports[app.name] = server.sockets[0].getsockname()[1]

    def _disconnect(self) -> None:
        self._application.recorder_ports.clear()
        for connection in self._connections:
            connection.cancel()

    # ---- One request at a time

    async def _record(self, has_ended: Callable[[], bool]) -> None:
        while not has_ended():
            if self._queue:
                await self._record_request(self._queue.popleft())
                self._last_request_at = self._deployment.clock.fair_time
            else:
                await self._deployment.tick()
        self._report_unrecorded()

    async def _record_request(self, waiting: _Waiting) -> None:
        deployment, servers, request = self._deployment, self._runner.servers, waiting.request
        await servers.mark()
        snapshot, before = await servers.save(), await servers.read()
        run = Run(deployment, self._runner.case)
        self._application.open_requests.add(id(waiting))
        waiting.may_start.set()
        await deployment.wait_until(lambda: waiting.has_ended or self._is_stalled(waiting))
        self._application.open_requests.discard(id(waiting))
        if waiting.has_ended:
            name = _name(request)
            is_file = "." in name.rpartition("/")[2]
            if request.method in SAFE_METHODS and name not in self._seen and not is_file:
                await deployment.wait_until_idle(waits.QUIET_MIN)  # A page may count its visit after the response.
            self._seen.add(name)
            has_written = any(step.footprint.writes for step in run.trace.steps)
            if request.method not in SAFE_METHODS or (has_written and self._runner.profile.background_apps):
                await self._wait_for_work(run, name)
            after = await servers.read() if has_written or request.method not in SAFE_METHODS else before
            status = waiting.response.status
            self.requests.append(RecordedRequest(request, status, snapshot, before, after, list(run.trace.steps)))
        else:
            self._set_aside(waiting)
        waiting.may_respond.set()

    async def _wait_for_work(self, run: Run, name: str) -> None:
        """Wait for a request's background work.

        If similar requests have been seen, wait only as long as they needed.
        """
        silences = self._silences[name, frozenset(effects_of(step for step in run.trace.steps if step.in_request))]
        starts_jobs = self._runner.profile.background_apps and any(silences)
        if len(silences) < _FAMILIAR or starts_jobs:
            await run.wait_for_unknown_work()
        else:
            await self._deployment.wait_until_idle(max(silences))
        longest_sleep = max((sleep.seconds for sleep, _ in run.trace.sleeps), default=0.0)
        has_late_effect = any(step.is_effect and not step.in_request for step in run.trace.steps)
        silences.append(waits.SETTLE + waits.SLEEP_MARGIN * longest_sleep if has_late_effect else 0.0)

    def _is_stalled(self, waiting: _Waiting) -> bool:
        if _is_stream(waiting) or _name(waiting.request) in self._stalled:
            return self._deployment.is_idle(waits.QUIET_MIN)
        limit = max(waits.STALL, self._runner.scenario.quiet or 0.0) if self._queue else waits.CALLER_TIMEOUT
        return self._deployment.is_idle(limit)

    def _set_aside(self, waiting: _Waiting) -> None:
        (self._streams if _is_stream(waiting) else self._stalled).add(_name(waiting.request))

    def _report_unrecorded(self) -> None:
        succeeded = {_name(recorded.request) for recorded in self.requests if recorded.status < 400}
        for name in sorted(self._stalled):
            reason = (
                f"A request {name}, because it did not respond while the other requests had to wait. The application "
                "calls itself through $WEB, or this is a long poll."
            )
            if name in succeeded:
                self.limits.append(f"{reason} Other requests of that route were recorded.")
            elif not self._runner.scenario.skips(name):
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
                self._on_request(request)
                if request.header(b"upgrade").lower() == b"websocket":
                    self._streams.add(_name(request))
                    await _tunnel(request, self._application.port_of(app, 0), reader, writer)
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
        if self._runner.scenario.skips(_name(request)) and request.method in SAFE_METHODS:
            waiting.may_respond.set()
        else:
            self._queue.append(waiting)
            self._deployment.traffic.changed.set()
            await waiting.may_start.wait()
        held = bytearray()

        async def release() -> None:
            await waiting.may_respond.wait()
            writer.write(bytes(held))

        releasing = asyncio.create_task(release())
        try:
            async for event in response_to(request, self._application.port_of(request.app, 0)):
                waiting.response.add(event)
                waiting.has_head = True
                data = parser.send(_for_client(event)) or b""
                if len(held) > _BODY_MAX:
                    await releasing
                if releasing.done():
                    writer.write(data)
                    await writer.drain()
                else:
                    held += data
        finally:
            waiting.has_ended = True
            self._application.open_requests.discard(id(waiting))
            self._deployment.traffic.changed.set()
        await releasing
        writer.write(parser.send(h11.EndOfMessage()))


def _name(request: WebRequest) -> str:
    return f"{request.method} {stable_name(request.target.decode().partition('?')[0])}"


def _is_stream(waiting: _Waiting) -> bool:
    return waiting.has_head and waiting.request.method in SAFE_METHODS


def _for_client(event: h11.Response | h11.Data) -> h11.Response | h11.Data:
    if isinstance(event, h11.Data):
        return event
    headers = [(name, value) for name, value in event.headers.raw_items() if name.lower() not in _CONNECTION_HEADERS]
    return h11.Response(status_code=event.status_code, headers=headers, reason=event.reason)


async def _tunnel(request: WebRequest, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async def copy(source: asyncio.StreamReader, destination: asyncio.StreamWriter) -> None:
        with closing(destination), suppress(OSError):
            while data := await source.read(READ_BYTES):
                destination.write(data)
                await destination.drain()

    app_reader, app_writer = await asyncio.open_connection(HOST, port)
    head = h11.Request(method=request.method, target=request.target, headers=list(request.headers))
    app_writer.write(h11.Connection(h11.CLIENT).send(head))
    await asyncio.gather(copy(reader, app_writer), copy(app_reader, writer))
