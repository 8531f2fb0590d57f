"""Runs each step of a scenario once: the build, the servers, the schema, the apps and a few requests.

The requests get up to a minute. At least half of the routes with a method such as POST must write to the search's
servers. If some commands follow the search's variables while others follow the project's settings, the trial names both
databases. In a new scenario, it also points the variables at the project's database.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Final
from urllib.parse import quote

import tomli_w

from quorate.cluster.description import ClusterDescription
from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.deployment import Deployment, OtherPortError
from quorate.explore.application.idle import now
from quorate.explore.application.launcher import Launcher
from quorate.explore.application.servers import LocalServers
from quorate.explore.application.web_client import WebRequest
from quorate.explore.learn import idle_work
from quorate.explore.requests.generation import openapi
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
_ROUTES_WANTED: Final = 12
"""The number of writing routes after which the trial may stop ``traffic`` or ``har``."""
_SYSTEM_DATABASES: Final = ("", "postgres", "template1", "mysql", "information_schema")
_URLS: Final = {
    "PGDATABASE": "postgresql://$PGUSER@$PGHOST:$PGPORT/",
    "MYSQL_DATABASE": "mysql://$MYSQL_USER@$MYSQL_HOST:$MYSQL_TCP_PORT/",
}
"""The variable that names each SQL server's database, and the beginning of its URL, which needs no password."""


class TwoDatabasesError(ApplicationError):
    """A step has failed after the search's variables and the project's settings have led to different databases."""

    def __init__(self, message: str, env: Mapping[str, str]) -> None:
        super().__init__(message)
        self.env = env
        """The variables that lead to the project's database."""


class Trial:
    """Tries scenarios. ``report`` gets a line for each step that has worked.

    Attributes:
        document: The path at which the web app serves an OpenAPI document, once it has started.
        doubts: The reasons why a search may leave something out, although each step has worked.
    """

    def __init__(self, launcher: Launcher, report: Callable[[str], None]) -> None:
        self._launcher = launcher
        self._report = report
        self.document = ""
        self.doubts: list[str] = []

    async def run(self, scenario: Scenario, cluster: ClusterDescription) -> None:
        """Raise QuorateError, with what to change, if a step fails."""
        await self._launcher.build(scenario, cluster)
        if scenario.build:
            self._report("ok: build")
        async with (
            self._launcher.open(scenario, cluster) as application,
            self._in_one_database(scenario, application.servers),
        ):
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
                await self._record(recorder)
            await runner.load(Case(scenario.actions, profile))
            for action in scenario.actions:
                [recording] = await runner.record((action,))
                if recording.failure:
                    raise ApplicationError(deployment.with_outputs(recording.failure))
                self._report(f"ok: {action}")

    @asynccontextmanager
    async def _in_one_database(self, scenario: Scenario, servers: LocalServers) -> AsyncIterator[None]:
        """Add to the block's error, or to the doubts, if the search's variables have split the application."""
        self.doubts = []
        try:
            yield
        except ApplicationError as error:
            if not isinstance(error, OtherPortError) and (split := _split(scenario, servers)):
                raise TwoDatabasesError(f"{error}\n{split}", split.env) from None
            raise
        if split := _split(scenario, servers):
            self.doubts.append(str(split))

    async def _record(self, recorder: Recorder) -> None:
        """Send the first requests. Raises ApplicationError unless at least half of the routes write."""

        def progress() -> tuple[int, list[str]]:
            """Return how many routes have written, and the others. A GET that only renews a session proves nothing."""
            routes = {route for route in recorder.last_responses if not recorder.scenario.skips(route)}
            return len(routes & recorder.writing_routes), sorted(routes - recorder.writing_routes)

        def is_enough() -> bool:
            written, silent = progress()
            return written + len(silent) >= _ROUTES_WANTED and written >= len(silent)

        await record_sources(recorder, now() + _RECORDING_TIME, is_enough)
        if not recorder.writing_routes:
            raise recorder.no_writes_error()
        written, silent = progress()
        counts = f"{written} of {written + len(silent)} routes have written, in {recorder.request_count} requests"
        if written < len(silent):
            responses = [(route, recorder.last_responses[route]) for route in silent]
            advice = recorder.advice_for([response.status for _, response in responses])
            advice += " A search would leave out these routes. Send valid requests for them, or list them in skip."
            raise ApplicationError(recorder.explained(f"only {counts}", responses, advice.strip()))
        self._report(f"ok: {counts}" if written else "ok: only GET requests have written")
        self.doubts += [f"Not searched: {gap}" for gap in recorder.gaps]

    async def _find_document(self, recorder: Recorder) -> None:
        for app in [app for app in recorder.scenario.apps if app.is_web_app][:1]:
            for path in _DOCUMENT_PATHS:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_RESPONSE_TIMEOUT):
                        response = await recorder.send(WebRequest(app.name, "GET", path.encode(), (), b""))
                    if response.status == 200 and openapi.is_document(response.body.decode("utf-8-sig", "replace")):
                        self.document = path
                        return


def _split(scenario: Scenario, servers: LocalServers) -> TwoDatabasesError | None:
    """Describe the split, if clients have logged in both to the database of the variables and to one other."""
    if "DATABASE_URL" in scenario.env:  # The user has chosen. Tools such as createdb still log in to the default.
        return None
    used = {name for gateway in servers.gateways.values() for name in gateway.databases}
    for variable, url in _URLS.items():
        default = servers.variables.get(variable)
        others = used - {default, *_SYSTEM_DATABASES}
        if default in used and len(others) == 1:
            [own] = others
            env = {"DATABASE_URL": url + quote(own, safe=""), variable: own.replace("$", "$$")}
            message = (
                f"The commands have used two databases: {own}, and {default}, which the search's variables such as "
                f"DATABASE_URL name. They may need the same database. Under [env], set:\n{tomli_w.dumps(env)}"
            )
            return TwoDatabasesError(message.strip().replace("\n", "\n    "), env)
    return None
