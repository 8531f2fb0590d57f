"""``quorate explore --init``: the dialogue that writes a scenario and tries it."""

import asyncio
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from quorate.cli import output
from quorate.cluster.description import ClusterDescription
from quorate.errors import QuorateError, UsageError
from quorate.explore.application.deployment import OtherPortError
from quorate.explore.application.launcher import Launcher
from quorate.explore.init import downloads
from quorate.explore.init.draft import Draft
from quorate.explore.init.project import Project
from quorate.explore.init.recognize import draft_for
from quorate.explore.init.trial import Trial, TwoDatabasesError
from quorate.explore.network.isolation import IsolationError
from quorate.explore.requests.recorder import NoRequestsError
from quorate.explore.scenario import TEMPLATE, Scenario, load
from quorate.explore.secrets import Secrets

_FAILED: Final = 3


def run(path: Path, launcher: Launcher, cluster_of: Callable[[Scenario], ClusterDescription], *, agreed: bool) -> int:
    """Write the scenario unless it exists, try it, and return the exit status. Raises UsageError."""
    argument = "" if str(path) == "explore.toml" else f" {shlex.quote(str(path))}"
    argument += " --host-network" if launcher.host_network else ""
    again = f"quorate explore --init{argument}"
    draft = None
    if not path.exists():
        project = Project(path.parent)
        draft = draft_for(project)
        _write(path, draft.text() if draft else TEMPLATE)
        if draft is None:
            for note in project.notes:
                _report(note)
            output.print_text(
                f"Found no Django, FastAPI, Flask, Spring Boot, Node.js or Go server here, so {path} is only a "
                f"template. Edit it, and try it with: {again}\n"
            )
            return 0
    scenario = load(path, has_recording=True)
    output.print_text(f"{'Wrote' if draft else 'Read'} {path}:\n\n{path.read_text(encoding='utf-8-sig')}\n")
    sys.stdout.flush()
    with launcher:
        if not _confirm("Run these commands once, to try the scenario?", agreed=agreed):
            output.print_text(f"The scenario has not been tried. To try it, run: {again} --yes\n")
            return 0
        _provide_servers(scenario, agreed=agreed)
        trial = Trial(launcher, _report)
        try:
            _try(path, draft, trial, cluster_of)
        except IsolationError:
            raise  # No edit of the scenario would help.
        except (QuorateError, OSError) as error:
            output.print_text(f"\n{Secrets.of(scenario).mask(str(error))}\n")
            output.print_text(f"\nThe scenario does not work yet. Edit {path}, and try it again with: {again}\n")
            return _FAILED
    for doubt in trial.doubts:
        output.print_text(f"\n{Secrets.of(scenario).mask(doubt)}\n")
    verdict = "runs, with the limits above. To search it as it is," if trial.doubts else "works. Now"
    output.print_text(f"\nThe scenario {verdict} run: quorate explore{argument}\n")
    return 0


def _try(path: Path, draft: Draft | None, trial: Trial, cluster_of: Callable[[Scenario], ClusterDescription]) -> None:
    """Try the scenario. If it is a new draft, correct it with what the trial shows, and try again."""
    while True:
        scenario = load(path, has_recording=True)
        try:
            asyncio.run(trial.run(scenario, cluster_of(scenario)))
            if not scenario.has_sources and not scenario.actions:
                raise NoRequestsError("the application starts, but the scenario has no requests")
            return
        except OtherPortError as error:
            if draft is None or draft.port:
                raise
            draft.port, draft.web = error.ports[0], draft.web.replace("PORT=$PORT ", "")
            _report(f"web listens on port {draft.port}, so the scenario now says so")
        except TwoDatabasesError as error:
            if draft is None:
                raise
            draft.env |= error.env
            _report("the commands have used two databases, so the scenario's variables now name the project's own")
        except NoRequestsError as error:
            if draft is None or not trial.document or draft.openapi:
                raise NoRequestsError(f"{error}\n{_other_sources(trial.document)}") from None
            if draft.traffic:
                draft.notes.append(f"These tests have written nothing to the search's servers: {draft.traffic}")
            draft.traffic, draft.openapi = "", trial.document
            _report(f"the scenario now generates requests from {trial.document}")
        _write(path, draft.text())


def _report(line: str) -> None:
    output.print_text(f"{line}\n")
    sys.stdout.flush()


def _other_sources(document: str) -> str:
    if document:
        return f'The app serves a document from which requests can be generated: openapi = "{document}"'
    return (
        "Requests can come from traffic, openapi or har in the scenario. You can also run `quorate explore --record`, "
        "and use the application in a browser."
    )


def _provide_servers(scenario: Scenario, *, agreed: bool) -> None:
    """Offer to download the missing servers. If that fails, the trial says how to install them."""
    for service in scenario.services:
        download = downloads.missing(service, wants_mariadb=scenario.wants_mariadb)
        if download and _confirm(f"{download.name} is missing. Download it into ~/.cache/quorate?", agreed=agreed):
            downloads.install(download)


def _confirm(question: str, *, agreed: bool) -> bool:
    if agreed or not sys.stdin.isatty():
        return agreed
    try:
        return input(f"{question} [y/N] ").strip().lower() in ("y", "yes")
    except EOFError:
        return False


def _write(path: Path, content: str) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content, encoding="utf-8")
    except OSError as error:
        raise UsageError(f"--init {path}: {error.strerror}") from None
