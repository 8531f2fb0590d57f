"""Runs the scenario's sources of requests, one after another, while a ``Recorder`` records them."""

import codecs
import json
import shlex
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from http import HTTPStatus
from pathlib import Path
from typing import Final

from quorate.errors import UsageError
from quorate.explore.application.apps import ApplicationError, Command, with_output
from quorate.explore.application.idle import now
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import WebRequest
from quorate.explore.requests import har, openapi
from quorate.explore.requests.evidence import summary_of
from quorate.explore.requests.known_ids import KnownIds
from quorate.explore.requests.login import ApiLogin, probed, verified_login
from quorate.explore.requests.plugins import with_plugins
from quorate.explore.requests.recorder import NoRequestsError, Recorder, Sender
from quorate.explore.services import SQL_SERVICES
from quorate.explore.services.store import StoreBusyError
from quorate.faults.protocols.http import SAFE_METHODS
from quorate.runtime.process import interpreter

_WRITES_MAX: Final = 4
_READS_MAX: Final = 2
"""The successful requests that are generated for a route. More would differ only in their random values."""


async def record_sources(recorder: Recorder, deadline: float, is_enough: Callable[[], bool] | None = None) -> None:
    """Record all sources of the scenario. They share the time until the event loop's time reaches ``deadline``.

    With ``is_enough``, only a sample is wanted, so the requests for which no time is left are no gap.

    Raises:
        ApplicationError: A source has sent no request, or the application has not used the search's servers.
    """
    scenario = recorder.scenario
    kinds = [(scenario.traffic, TrafficCommand), (scenario.har, HarFile), (scenario.openapi, GeneratedRequests)]
    senders: list[_CommandSender] = [kind(recorder, is_enough) for setting, kind in kinds if setting]
    for index, sender in enumerate(senders):
        await sender.record(now() + (deadline - now()) / (len(senders) - index))
    await recorder.require_writes()


class _CommandSender(Sender):
    """A source whose requests come from a shell command."""

    key: str
    """The source's key in the scenario."""

    def __init__(self, recorder: Recorder, is_enough: Callable[[], bool] | None) -> None:
        self._recorder = recorder
        self._is_sample = is_enough is not None
        self._is_enough = is_enough or (lambda: False)
        self._scenario = recorder.scenario
        self._entrance = recorder.application.wiring.entrances[0]
        self._app = next(app for app in self._scenario.apps if app.is_web_app)
        self._url = self._entrance.environment[self._app.variable]

    async def prepare(self, seconds: float) -> tuple[str, Mapping[str, str]]:
        """Return the command and its environment."""
        raise NotImplementedError

    def report(self, status: int | None, output: str) -> None:
        """Add the gaps and limits to the recorder. ``status`` is None if the time has run out."""
        raise NotImplementedError

    async def record(self, deadline: float) -> None:
        recorder, scenario = self._recorder, self._scenario
        text, environment = await self.prepare(deadline - now())
        earlier = recorder.request_count

        def is_late() -> bool:
            return recorder.request_count > earlier and (now() > deadline or self._is_enough())

        def has_ended() -> bool:
            return command.status is not None or is_late() or recorder.seconds_without_request > scenario.timeout

        async with recorder.listening(self):
            with closing(Command(text, environment, scenario.folder, self._entrance.network)) as command:
                await recorder.record_until(has_ended)
                status = command.status
        stopped = f"was stopped after the timeout of {scenario.timeout:g} s without a request"
        if recorder.request_count == earlier:
            variables = " or ".join(f"${app.variable}" for app in scenario.apps if app.is_web_app)
            problem = (
                f"{self.key} sent no request to {variables} that could be recorded. It must use HTTP/1 on that URL, "
                f"or a test client under pytest. It {stopped if status is None else f'exited with status {status}'}"
            )
            raise NoRequestsError("\n".join([with_output(problem, command.output), *recorder.gaps]))
        if status is None and not is_late():
            recorder.gaps.append(with_output(f"The remaining requests of {self.key}, which {stopped}", command.output))
        elif status is not None or not self._is_sample:
            self.report(status, command.output)

    async def _put_back(self, snapshot: Snapshot) -> None:
        with suppress(StoreBusyError):  # The later requests then find some more data, which their snapshots include.
            await self._recorder.application.servers.put_back(snapshot)

    def _report_cut(self) -> None:
        self._recorder.gaps.append(
            f"The requests of {self.key} after the first {self._recorder.request_count}, because recording them took "
            "a third of the budget. Raise the budget, or send fewer requests."
        )


class TrafficCommand(_CommandSender):
    """The scenario's ``traffic``. If that runs pytest, the plugins send commands of their own."""

    key = "traffic"

    async def prepare(self, seconds: float) -> tuple[str, Mapping[str, str]]:
        self._seed = await self._recorder.application.servers.save()
        return self._scenario.traffic, with_plugins(self._entrance.environment, self._url, seconds)

    async def intercept(self, request: WebRequest) -> int | None:
        if request.target == b"/.quorate/restore":
            await self._put_back(self._seed)
        elif request.target == b"/.quorate/seen":
            # Tell whether the tests have sent anything to one of the search's SQL servers since they last asked.
            services, self._entrance.tap.services = self._entrance.tap.services, set()
            if services.isdisjoint(SQL_SERVICES):
                return HTTPStatus.NOT_FOUND
        elif request.target == b"/.quorate/tests":
            self._report_tests(**json.loads(request.body))
        else:
            return None
        return HTTPStatus.NO_CONTENT

    def _report_tests(self, tests: int, failed: int, skipped: int) -> None:
        if skipped and not self._is_sample:
            self._recorder.gaps.append(
                f"The requests of {skipped} of the {tests} tests, which did not fit into a third of the budget. "
                "The tests that ran were chosen by route."
            )
        if failed:
            self._recorder.limits.append(
                f"The requests that {failed} of the {tests - skipped} tests would have sent after their failure. "
                "A test fails if it depends on a mock, on other settings, or on data that it does not commit."
            )

    def report(self, status: int | None, output: str) -> None:
        if status is None:
            self._report_cut()
        elif status:
            problem = (
                "The requests that a successful run of traffic would send. Check that it passes outside the search, "
                f"and that its timeouts allow for one request at a time. It exited with status {status}"
            )
            self._recorder.gaps.append(self._recorder.deployment.with_outputs(with_output(problem, output)))


class HarFile(_CommandSender):
    """The scenario's ``har``."""

    key = "har"

    async def prepare(self, seconds: float) -> tuple[str, Mapping[str, str]]:
        path, base = self._scenario.folder / self._scenario.har, self._scenario.har_base
        session = har.read(path, base)
        if session.other_writes:
            skipped = f"The writing requests in {self._scenario.har} outside {session.base}: "
            skipped += f"{', '.join(session.other_writes)}."
            if base:
                self._recorder.limits.append(skipped)
            else:
                self._recorder.gaps.append(f"{skipped} Set har_base to confirm which URL is the application's.")
        return shlex.join(
            interpreter.command("-m", har.__name__, str(path), base, self._url)
        ), self._entrance.environment

    def report(self, status: int | None, output: str) -> None:
        if status is None:
            self._report_cut()
        elif status:
            problem = (
                f"Some requests in {self._scenario.har}, because they have failed. The file must begin with the login, "
                "include its headers and cookies, and use only data that it creates itself or that setup creates"
            )
            self._recorder.gaps.append(with_output(problem, output))


class GeneratedRequests(_CommandSender):
    """The requests that Schemathesis generates for the scenario's ``openapi``.

    A request that ends the login is undone, and its route is refused from then on.
    """

    key = "openapi"

    def __init__(self, recorder: Recorder, is_enough: Callable[[], bool] | None) -> None:
        super().__init__(recorder, is_enough)
        self._login: ApiLogin | None = None
        self._ids = KnownIds()
        self._statuses: dict[str, int] = {}
        """The latest status of each route that has been tried."""
        self._successes: Counter[str] = Counter()
        self._is_latest_rejected = False
        self._ending_login: set[str] = set()

    async def prepare(self, seconds: float) -> tuple[str, Mapping[str, str]]:
        where = f"{self._scenario.path}: openapi: {self._scenario.openapi}"
        path, result = await self._document_file(where), Path(self._entrance.environment["SCRATCH"], "routes.json")
        status, output = await self._run(openapi.reading_command(path, result), "reading the OpenAPI document")
        if status:
            raise UsageError(f"{where}: {output.strip()}")
        self._document = openapi.load(result)
        unread = [f"{route} ({reason})" for route, reason in self._document.unread if not self._scenario.skips(route)]
        if unread:
            self._recorder.gaps.append(
                f"These routes, whose part of the document is invalid. Repair or skip them: {'; '.join(unread)}."
            )
        if self._scenario.login:
            self._login = await self._log_in()
        await self._require_temporary_data()
        return openapi.command(path, self._url), self._entrance.environment

    async def _document_file(self, where: str) -> Path:
        """Return the project's file, or a copy if the app serves the document or it has a byte order mark."""
        name = self._scenario.openapi
        path = (self._scenario.folder / name).absolute()
        if not path.is_file() and name.startswith("/"):
            response = await self._recorder.send(WebRequest(self._app.name, "GET", name.encode(), (), b""))
            if response.status != HTTPStatus.OK:
                raise UsageError(f"{where}: expected the document, but the app responds with {summary_of(response)}")
            content = bytes(response.body)
        else:
            try:
                content = path.read_bytes()
            except OSError as error:
                expected = "expected a file, or a path such as /openapi.json"
                raise UsageError(f"{where}: {error.strerror}, {expected}") from None
            if not content.startswith(codecs.BOM_UTF8):  # Schemathesis refuses that mark in JSON.
                return path
        return _saved(content.removeprefix(codecs.BOM_UTF8), Path(self._entrance.environment["SCRATCH"]))

    async def _run(self, text: str, name: str) -> tuple[int | None, str]:
        """Run a command whose requests are not recorded. Return its exit status and its output."""
        recorder = self._recorder
        # The second entrance leads to the same process, but not through the recorder.
        with recorder.open_request(), closing(recorder.application.act(text, 1, {})) as command:
            await recorder.deployment.wait_until(lambda: command.status is not None, f"{name} did not end")
            status = command.status
        return status, command.output

    async def _require_temporary_data(self) -> None:
        """Raise ApplicationError unless reading shows that the app uses the search's servers.

        Generated requests would otherwise change and delete the developer's own data.
        """
        responses = []
        for request in self._document.plain_reads(self._app.name):
            if self._recorder.has_used_database:
                return
            if response := await probed(self.adapted(request), self._recorder.send):
                responses.append((f"GET {request.target.decode()}", response))
        if not self._recorder.has_used_database:
            problem = (
                "no request was generated, because the app has not contacted the search's database, not even for the "
                f"document's {len(responses)} GET routes without parameters"
            )
            advice = self._recorder.advice_for([response.status for _, response in responses])
            raise ApplicationError(self._recorder.explained(problem, responses, advice))

    async def _log_in(self) -> ApiLogin:
        recorder = self._recorder
        status, output = await self._run(self._scenario.login, "login")
        login = None if status else await verified_login(output, self._document, self._app.name, recorder.send)
        if login is None:
            problem = (
                f"login exited with status {status}"
                if status
                else (
                    "no GET route of the document responds differently with what login has printed. Expected a "
                    "successful response with a token, one with cookies from curl -i, or lines such as Authorization: …"
                )
            )
            raise ApplicationError(recorder.deployment.with_outputs(with_output(problem, output)))
        return login

    def route_of(self, request: WebRequest) -> str:
        return str(self._document.operation_of(request) or "")

    def adapted(self, request: WebRequest) -> WebRequest:
        if operation := self._document.operation_of(request):
            request = self._ids.applied(request, operation)
        return self._login.added_to(request) if self._login else request

    async def intercept(self, request: WebRequest) -> int | None:
        route = self.route_of(request)
        is_refused = not route or route in self._ending_login or self._scenario.skips(route)
        has_enough = self._successes[route] >= (_READS_MAX if request.method in SAFE_METHODS else _WRITES_MAX)
        return HTTPStatus.FORBIDDEN if is_refused or has_enough else None

    async def undo_harm(self, request: WebRequest, before: Snapshot, *, has_written: bool) -> bool:
        login, route = self._login, self.route_of(request)
        if has_written and self._is_latest_rejected:
            await self._put_back(before)  # A log of all requests would make every later snapshot larger.
        may_have_changed = has_written or request.method not in SAFE_METHODS
        if not login or not may_have_changed or await login.is_accepted(self._recorder.send):
            return False
        self._ending_login.add(route)
        self._successes.pop(route, None)
        await self._put_back(before)
        if not await login.is_accepted(self._recorder.send):
            self._login = await self._log_in()
        return True

    def keeps(self, request: WebRequest, response: WebExchange) -> bool:
        route, login = self.route_of(request), self._login
        self._statuses[route] = response.status
        self._is_latest_rejected = response.status >= 400 or bool(login and login.is_error(response))
        if not self._is_latest_rejected:
            self._ids.learn(response)
            self._successes[route] += 1
        return not self._is_latest_rejected

    def report(self, status: int | None, output: str) -> None:
        recorder = self._recorder
        routes = {str(each) for each in self._document.operations if each.method not in SAFE_METHODS}
        wanted = {route for route in routes - self._ending_login if not self._scenario.skips(route)}
        # The other sources have been recorded earlier.
        writes = [each.request for each in recorder.requests if any(step.is_effect for step in each.steps)]
        wanted -= set(map(self.route_of, writes))
        failed = {
            route: self._statuses[route] for route in sorted(wanted & self._statuses.keys() - self._successes.keys())
        }
        success_count = len(routes & self._successes.keys())
        if failed:
            names = ", ".join(f"{route} ({status})" for route, status in failed.items())
            recorder.gaps.append(
                f"Routes for which no generated request has succeeded. {success_count} of the {len(routes)} "
                "writing routes have succeeded. Send requests for the others from traffic or har, or list them in "
                f"skip. Each is shown with its last status: {names}."
            )
        if self._ending_login:
            recorder.limits.append(f"Routes that have ended the login: {', '.join(sorted(self._ending_login))}.")
        if untried := sorted(wanted - self._statuses.keys()):
            reason = (
                "a third of the budget had passed" if status is None else "Schemathesis has sent no request for them"
            )
            recorder.gaps.append(f"These routes, because {reason}: {', '.join(untried)}.")
        refused = [status for status in failed.values() if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)]
        if len(refused) > success_count:
            recorder.gaps.append(
                f"{len(refused)} routes, because they have refused the caller. Set login to a command that logs in as "
                "an administrator, and prints the response."
            )


def _saved(document: bytes, folder: Path) -> Path:
    path = folder / ("openapi.json" if document.lstrip().startswith(b"{") else "openapi.yaml")
    path.write_bytes(document)
    return path
