"""Runs each step of a scenario once: the build, the servers, the schema, the apps and a few requests."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from quorate.cluster.description import ClusterDescription
from quorate.errors import UsageError
from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.deployment import Deployment
from quorate.explore.application.idle import now
from quorate.explore.application.launcher import Launcher
from quorate.explore.application.web_client import WebRequest
from quorate.explore.learn import idle_work
from quorate.explore.requests import openapi
from quorate.explore.requests.recorder import Recorder
from quorate.explore.requests.senders import record_sources
from quorate.explore.run.case import Case
from quorate.explore.run.runner import Runner, RunnerSettings
from quorate.explore.scenario import Scenario

_DOCUMENT_PATHS: Final = (
    *("/openapi.json", "/v3/api-docs", "/v2/api-docs", "/swagger.json", "/swagger/doc.json", "/api-json", "/docs/json"),
    *(f"/api{version}/{name}" for version in ("", "/v1") for name in ("openapi.json", "swagger.json", "schema/")),
)
_RECORDING_TIME: Final = 60.0
_RESPONSE_TIMEOUT: Final = 30.0
_WRITES_NEEDED: Final = 3


class Trial:
    """Tries scenarios. ``report`` gets a line for each step that has worked.

    Attributes:
        document: The path at which the web app serves an OpenAPI document, once it has started.
    """

    def __init__(self, launcher: Launcher, report: Callable[[str], None]) -> None:
        self._launcher = launcher
        self._report = report
        self.document = ""

    async def run(self, scenario: Scenario, cluster: ClusterDescription) -> None:
        """Raise QuorateError, with what to change, if a step fails."""
        await self._launcher.build(scenario, cluster)
        if scenario.build:
            self._report("ok: build")
        async with self._launcher.open(scenario, cluster) as application:
            self._report(f"ok: {', '.join(application.servers.addresses)}")
            deployment = Deployment(scenario, application)
            await idle_work.create_schema(deployment, "", keeps_result=True)
            await idle_work.start(deployment)
            self._report(f"ok: {', '.join([*(['schema'] if scenario.schema else []), *deployment.first_copies])}")
            profile = await idle_work.learn(deployment)
            runner = Runner(deployment, profile, await application.servers.save(), RunnerSettings())
            recorder = Recorder(runner, lambda _: None)
            if not scenario.openapi:
                await self._find_document(recorder)
            if scenario.has_sources:
                await record_sources(recorder, now() + _RECORDING_TIME, lambda: _writes(recorder) >= _WRITES_NEEDED)
                if not _writes(recorder):
                    raise recorder.no_writes_error()
                self._report(f"ok: {_writes(recorder)} of the first {recorder.request_count} requests have written")
            await runner.load(Case(scenario.actions, profile))
            for action in scenario.actions:
                [recording] = await runner.record((action,))
                if recording.failure:
                    raise ApplicationError(deployment.with_outputs(recording.failure))
                self._report(f"ok: {action}")

    async def _find_document(self, recorder: Recorder) -> None:
        for app in [app for app in recorder.scenario.apps if app.is_web_app][:1]:
            for path in _DOCUMENT_PATHS:
                with suppress(UsageError, TimeoutError):
                    async with asyncio.timeout(_RESPONSE_TIMEOUT):
                        response = await recorder.send(WebRequest(app.name, "GET", path.encode(), (), b""))
                    openapi.parse(bytes(response.body), path)
                    self.document = path
                    return


def _writes(recorder: Recorder) -> int:
    return sum(each.status < 400 and any(step.is_effect for step in each.steps) for each in recorder.requests)
