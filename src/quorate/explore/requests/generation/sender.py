"""Records the requests that are generated for the scenario's ``openapi``.

Up to four successful requests are recorded for each route. A request that deletes the initial rows or ends a login is
undone. If the process remembers that a login or its rights have ended, it is restarted. A route that does this twice is
left out, and the report says so.
"""

import codecs
from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from pathlib import Path
from typing import Final

from quorate.common import user_files
from quorate.errors import ConfigError, UsageError
from quorate.explore.application.apps import ApplicationError, with_output
from quorate.explore.application.idle import now
from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import WebRequest
from quorate.explore.common import waits
from quorate.explore.requests.changes import EntryChange, matched
from quorate.explore.requests.evidence import summary_of
from quorate.explore.requests.generation import openapi
from quorate.explore.requests.generation.effects import Effects
from quorate.explore.requests.generation.known_ids import KnownIds
from quorate.explore.requests.generation.login import ApiLogin, probed, verified_login
from quorate.explore.requests.generation.openapi import ApiOperation
from quorate.explore.requests.generation.strategy import RequestResult, Strategy
from quorate.explore.requests.generation.tables import Tables
from quorate.explore.requests.generation.values import Filler
from quorate.explore.requests.recorder import RecordedRequest, Recorder
from quorate.faults.protocols.http import SAFE_METHODS

_SAMPLES_MAX: Final = 4
"""The successful requests that are recorded for a route. More would differ only in their values."""
_FIRST_READS: Final = 5
"""The GET routes that are sent first, to learn which statements and changes all requests have."""


class _StoppedError(Exception):
    """The time has run out."""


class GeneratedRequests:
    """The scenario's ``openapi``."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._scenario = recorder.scenario
        self._app = next(app for app in self._scenario.apps if app.is_web_app).name
        self._logins: list[ApiLogin] = []
        self._ids = KnownIds()
        self._effects = Effects()
        self._responses: dict[str, WebExchange] = {}
        """The last response of each route. The refusal of one login does not replace the response to another."""
        self._successes: Counter[str] = Counter()
        self._pages: list[tuple[WebRequest, int]] = []
        """The first reading requests that have succeeded, with their logins."""
        self._ending_login: set[str] = set()
        self._users: dict[str, set[str]] = {}
        """The routes that have used each table."""

    async def record(self, deadline: float) -> None:
        recorder = self._recorder
        await self._read_document()
        for command in self._scenario.logins:
            self._logins.append(await self._log_in(command))
            self._effects.refusal_fields |= self._logins[-1].refusal_fields
        await self._require_temporary_data()
        self._deadline = deadline
        self._tables = Tables(recorder.deployment.traffic.catalog, await recorder.application.servers.read())
        operations = self._document.usable
        reads = [each for each in self._document.plain_operations if each in operations]
        reads = [each for each in reads if not each.needs_input][:_FIRST_READS]
        filler = Filler(self._app, self._tables, self._ids)
        probes = [login.probe.target.decode() for login in self._logins]
        has_finished = False
        with suppress(_StoppedError):
            for some in reads, [each for each in operations if each not in reads]:
                await Strategy(some, filler, probes, self._send).run()
            has_finished = True
        recorder.report_unrecorded()
        self._report(has_finished=has_finished)

    # ---- The document and the logins

    async def _read_document(self) -> None:
        where = f"{self._scenario.path}: openapi: {self._scenario.openapi}"
        scratch = Path(self._recorder.application.wiring.entrances[0].environment["SCRATCH"])
        path, result = await self._document_file(where, scratch), scratch / "routes.json"
        status, output = await self._run(openapi.reading_command(path, result), "reading the OpenAPI document")
        if status:
            raise UsageError(f"{where}: {output.strip()}")
        document = openapi.load(result)
        wanted = [each for each in document.operations if not self._scenario.skips(str(each))]
        self._document = document._replace(operations=wanted)
        unread = [f"{route} ({reason})" for route, reason in self._document.unread if not self._scenario.skips(route)]
        if unread:
            self._recorder.gaps.append(
                f"These routes, whose part of the document is invalid. Repair or skip them: {'; '.join(unread)}."
            )

    async def _document_file(self, where: str, scratch: Path) -> Path:
        """Return the project's file, or a copy if the app serves the document or it has a byte order mark."""
        name = self._scenario.openapi
        path = (self._scenario.folder / name).absolute()
        if not path.is_file() and name.startswith("/"):
            response = await self._recorder.send(WebRequest(self._app, "GET", name.encode(), (), b""))
            if response.status != HTTPStatus.OK:
                raise UsageError(f"{where}: expected the document, but the app responds with {summary_of(response)}")
            content = bytes(response.body)
        else:
            try:
                content = user_files.read_bytes(path, user_files.DATA_BYTES)
            except ConfigError as error:
                expected = "expected a file, or a path such as /openapi.json"
                raise UsageError(f"{where}: {error.reason}; {expected}") from None
            if not content.startswith(codecs.BOM_UTF8):  # Schemathesis refuses that mark in JSON.
                return path
        content = content.removeprefix(codecs.BOM_UTF8)
        path = scratch / ("openapi.json" if content.lstrip().startswith(b"{") else "openapi.yaml")
        path.write_bytes(content)
        return path

    async def _run(self, text: str, name: str) -> tuple[int | None, str]:
        """Run a command whose requests are not recorded. Return its exit status and its output."""
        recorder = self._recorder
        # The second entrance leads to the same process, but not through the recorder.
        with recorder.open_request(), closing(recorder.application.act(text, 1, {})) as command:
            await recorder.deployment.wait_until(lambda: command.status is not None, f"{name} did not end")
            status = command.status
        return status, command.output

    async def _log_in(self, command: str) -> ApiLogin:
        recorder, commands = self._recorder, self._scenario.logins
        name = f"login {commands.index(command) + 1}" if len(commands) > 1 else "login"
        status, output = await self._run(command, name)
        login = None if status else await verified_login(output, self._document, self._app, recorder.send)
        if login is None:
            problem = (
                f"{name} exited with status {status}"
                if status
                else (
                    f"no GET route of the document responds differently with what {name} has printed. Expected a "
                    "successful response with a token, one with cookies from curl -i, or lines such as Authorization: …"
                )
            )
            raise ApplicationError(recorder.deployment.with_outputs(with_output(problem, output)))
        return login

    async def _restart(self) -> None:
        """Make the apps forget the settings and rights that they keep in memory, which restoring the data misses."""
        deployment = self._recorder.deployment
        await deployment.stop(*deployment.running)
        await deployment.start(*deployment.first_copies.values())
        await deployment.wait_until_idle(waits.QUIET_MIN)

    async def _require_temporary_data(self) -> None:
        """Raise ApplicationError unless reading shows that the app uses the search's servers.

        Generated requests would otherwise change and delete the developer's own data.
        """
        responses = []
        for request in self._document.plain_reads(self._app):
            if self._recorder.has_used_database:
                return
            if response := await probed(self._with_login(request, 0), self._recorder.send):
                responses.append((f"GET {request.target.decode()}", response))
        if not self._recorder.has_used_database:
            problem = (
                "no request was generated, because the app has not contacted the search's database, not even for the "
                f"document's {len(responses)} GET routes without parameters"
            )
            advice = self._recorder.advice_for([response.status for _, response in responses])
            raise ApplicationError(self._recorder.explained(problem, responses, advice))

    def _with_login(self, request: WebRequest, login: int) -> WebRequest:
        return self._logins[login].added_to(request) if self._logins else request

    async def _ended_logins(self) -> list[int]:
        return [index for index, login in enumerate(self._logins) if not await login.is_accepted(self._recorder.send)]

    async def _has_lost_access(self) -> bool:
        """Return whether a login has ended, or one of the first pages is now refused."""
        for request, login in self._pages:
            response = await probed(self._with_login(request, login), self._recorder.send)
            if response and (self._is_refusal(response) or self._effects.reports_failure(response)):
                return True
        return bool(await self._ended_logins())

    # ---- One request

    async def _send(
        self, operation: ApiOperation, request: WebRequest, login: int, is_needed: bool, *, has_new_login: bool = False
    ) -> RequestResult | None:
        recorder, route = self._recorder, str(operation)
        is_late = now() > self._deadline and recorder.writing_routes
        if is_late or now() > self._deadline + self._scenario.timeout:
            raise _StoppedError
        attempt = await recorder.attempt(self._with_login(request, login), route)
        if attempt is None:
            return None
        recorded, response = attempt
        before, after = set(recorded.before), set(recorded.after)
        changes = matched(before - after, sorted(after - before, key=repr))
        own = self._effects.judge(route, response, changes)
        has_succeeded = bool(own) or response.status == HTTPStatus.ACCEPTED  # That promises work for later.
        is_refused = not has_succeeded and self._is_refusal(response)
        is_first = route not in self._responses
        if not is_refused or is_first or self._is_refusal(self._responses[route]):
            self._responses[route] = response
        if route in recorder.last_responses:
            recorder.last_responses[route] = self._responses[route]

        is_read = operation.method in SAFE_METHODS
        is_undone = self._is_harmful(own, is_needed=is_needed) if has_succeeded else bool(changes) and not is_read
        may_end_login = bool(changes) or not (is_read or is_refused or response.status >= 400)
        has_ended_login = may_end_login and bool(await self._ended_logins())
        if is_undone or has_ended_login:
            await recorder.put_back(recorded.snapshot)
            self._tables.update(await recorder.application.servers.read(), ())
        else:
            self._tables.update(recorded.after, [new for old, new in own if new and not old])
            if has_succeeded or (is_read and response.status < 300):
                self._ids.learn(response)
        may_end_rights = is_undone and any(not change.new for change in changes)
        if (has_ended_login or may_end_rights) and await self._has_lost_access():
            await self._restart()
            for index in await self._ended_logins():
                self._logins[index] = await self._log_in(self._scenario.logins[index])
            if await self._has_lost_access():  # These pages are refused for another reason.
                self._pages.clear()
            if not has_new_login:  # The token may just have expired.
                return await self._send(operation, request, login, is_needed, has_new_login=True)
            # The process remembers the loss, so a replay would break all later ones.
            self._ending_login.add(route)
            self._successes.pop(route, None)
            recorder.drop(route)
            return None

        self._successes[route] += has_succeeded
        is_page = is_read and response.status < 400 and not is_refused
        if (has_succeeded and self._successes[route] <= _SAMPLES_MAX) or (is_page and not has_succeeded):
            recorder.keep(recorded)
        if is_page and not operation.needs_input and len(self._pages) < _FIRST_READS and is_first:
            self._pages.append((request, login))
        return RequestResult(response, own, has_succeeded, is_refused, self._own_tables(recorded))

    def _is_refusal(self, response: WebExchange) -> bool:
        is_forbidden = response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
        return is_forbidden or any(login.is_refusal(response) for login in self._logins)

    def _is_harmful(self, changes: Sequence[EntryChange], *, is_needed: bool) -> bool:
        """Return whether a success may hinder later requests, as by deleting a role or by changing a setting."""
        of_seed = [change for change in changes if change.old and self._tables.is_seed(change.old)]
        has_added = any(not change.old for change in changes)
        return any(not change.new for change in of_seed) or (bool(of_seed) and not has_added and not is_needed)

    def _own_tables(self, recorded: RecordedRequest) -> set[str]:
        tables = {name for step in recorded.steps for _, name in step.footprint.reads | step.footprint.writes}
        for table in tables:
            self._users.setdefault(table, set()).add(recorded.route)
        return {table for table in tables if len(self._users[table]) <= len(self._responses) / 3}

    # ---- The report

    def _report(self, *, has_finished: bool) -> None:
        recorder, document = self._recorder, self._document
        routes = {str(each) for each in document.operations if each.method not in SAFE_METHODS}
        # The other sources have been recorded earlier.
        others = [each for each in recorder.requests if not each.route and each.status < HTTPStatus.BAD_REQUEST]
        writes = [each.request for each in others if any(step.is_effect for step in each.steps)]
        done = {*+self._successes, *(str(document.operation_of(request)) for request in writes)}
        wanted = sorted(routes - done - self._ending_login)
        failed = {route: self._responses[route] for route in wanted if route in self._responses}
        success_count = len(routes & done)
        if failed:
            problem = (
                f"Routes for which no generated request has changed any data. {success_count} of the {len(routes)} "
                "writing routes have succeeded. Send requests for the others from traffic or har, or list them in "
                "skip. The last responses:"
            )
            lines = [f"{route}: {summary_of(response)}" for route, response in failed.items()]
            recorder.gaps.append("\n".join([problem, *lines]))
        if self._ending_login:
            recorder.limits.append(
                f"Routes that have ended the login or its rights: {', '.join(sorted(self._ending_login))}."
            )
        usable = set(map(str, document.usable))
        if not has_finished and (untried := [route for route in wanted if route in usable - failed.keys()]):
            recorder.gaps.append(f"These routes, because the time for recording had ended: {', '.join(untried)}.")
        refused = [response for response in failed.values() if self._is_refusal(response)]
        if len(refused) > success_count:
            recorder.gaps.append(
                f"{len(refused)} routes, because they have refused the caller. Set login to a list of commands that "
                "log in, such as one for a customer and one for an administrator."
            )
