"""Runs the scenario's sources of requests, one after another, while a ``Recorder`` records them."""

import json
import shlex
from collections.abc import Callable, Mapping
from contextlib import closing
from http import HTTPStatus

from quorate.explore.application.apps import Command, with_output
from quorate.explore.application.idle import now
from quorate.explore.application.web_client import WebRequest
from quorate.explore.requests import har
from quorate.explore.requests.generation.sender import GeneratedRequests
from quorate.explore.requests.plugins import with_plugins
from quorate.explore.requests.recorder import NoRequestsError, Recorder, Sender
from quorate.explore.services import SQL_SERVICES
from quorate.runtime.process import interpreter


async def record_sources(recorder: Recorder, deadline: float, is_enough: Callable[[], bool] | None = None) -> None:
    """Record all sources of the scenario. They share the time until the event loop's time reaches ``deadline``.

    With ``is_enough``, a sample of ``traffic`` and ``har`` is wanted, so their remaining requests are no gap.

    Raises:
        ApplicationError: A source has sent no request, or the application has not used the search's servers.
    """
    scenario = recorder.scenario
    senders: list[_CommandSender | GeneratedRequests] = [
        *([TrafficCommand(recorder, is_enough)] if scenario.traffic else []),
        *([HarFile(recorder, is_enough)] if scenario.har else []),
        *([GeneratedRequests(recorder)] if scenario.openapi else []),
    ]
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
            await self._recorder.put_back(self._seed)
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
                "The tests that ran were chosen from all files, and by route."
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
