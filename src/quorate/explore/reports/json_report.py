"""The JSON report, to which later releases may only add fields.

The docstrings of its types become docs/reference/reports.md.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Final, TypedDict

from quorate.explore.application.events import Event
from quorate.explore.common.data import Change, ChangeKind
from quorate.explore.common.language import tr
from quorate.explore.explain.advice import assumption_of, fix_for, recipe_for
from quorate.explore.explain.findings import Doubt, ExperimentOutcome, Finding, Result, Verdict
from quorate.explore.reports import text
from quorate.explore.stacks.frames import Frame

_VERSION: Final = 1


class JsonReport(TypedDict):
    """The whole report."""

    version: int
    """The version of the format, which is 1."""
    scenario: str
    """The scenario's path."""
    summary: str
    """The last line of the text report."""
    complete: bool
    """Whether there is no gap, and every experiment was run and judged. Findings and doubts leave it true."""
    error: str | None
    """The error that stopped the search."""
    duration_ms: int
    """The time that the search took, in milliseconds."""
    counts: Mapping[str, int]
    """The number of outcomes with each verdict. See docs/reference/reports.md#verdicts."""
    untried: int
    """The number of experiments that the budget or an interruption has left without a verdict."""
    findings: Sequence[JsonFinding]
    """The findings, worst first."""
    doubts: Sequence[JsonDoubt]
    """The differences that only a guess excuses."""
    outcomes: Sequence[JsonOutcome]
    """The result of each experiment."""
    gaps: Sequence[str]
    """Sentences about what should have been tested, but was not. See docs/search/findings.md#coverage."""
    limits: Sequence[str]
    """Sentences about what was not tested by design."""
    not_compared: Sequence[str]
    """Sentences about the data that was not compared."""


class JsonFinding(TypedDict):
    """An item of ``findings``."""

    number: int
    """The finding's position in the report."""
    rank: int
    """From 1 for the worst damage to 4. See docs/search/findings.md#ranks."""
    severity: str
    """The name of the rank: ``data_loss``, ``wrong_data``, ``wrong_response`` or ``not_atomic``."""
    anomaly: str
    """The kind of bug. See docs/reference/reports.md#anomalies."""
    assumption: JsonAssumption | None
    """The assumption that the experiment has broken."""
    location: JsonLocation | None
    """The line of your project to look at first."""
    package_location: JsonLocation | None
    """If ``location`` is null, the line in an installed package."""
    title: str
    """The title, as in the other reports."""
    fix: str
    """The advice, as in the other reports."""
    recipe: str
    """The argument for ``quorate explore --recipe``, or an empty string."""
    recovery: str
    """Sentences that say how the search let the application recover."""
    accept: Sequence[str]
    """The items to add to the scenario's ``accept`` if this finding is harmless."""
    replacements: Mapping[str, Sequence[str]]
    """For each line of ``accept`` or of the baseline that no longer matches, the lines that replace it. The other
    reports show them as ``Outdated``."""
    routes: Mapping[str, Sequence[str]]
    """The damaged resources for each route or action."""
    changes: Sequence[JsonChange]
    """The differences from the expected data."""
    steps: Sequence[JsonStep]
    """All steps of the run."""
    outcome: JsonOutcome
    """The worst outcome among the finding's experiments."""
    others: Sequence[JsonOutcome]
    """The other outcomes with this cause."""


class JsonAssumption(TypedDict):
    """An assumption that the application makes. See docs/search/findings.md#assumptions."""

    text: str
    """The assumption as a sentence."""
    subject: str
    """The name of the affected resource, such as a lock, a topic or a replica."""
    seconds: int | None
    """The shortest delay that breaks the assumption, or null if any does."""


class JsonDoubt(TypedDict):
    """An item of ``doubts``."""

    number: int
    """The doubt's position in the report."""
    tolerance: str
    """The name of the guess. See docs/reference/tolerances.md#guesses."""
    title: str
    """The title, as in the other reports."""
    accept: Sequence[str]
    """The items to add to the scenario's ``accept`` if the guess holds."""
    changes: Sequence[JsonChange]
    """The differences that the guess has excused."""
    outcome: JsonOutcome
    """The outcome with the first of these differences."""
    others: Sequence[JsonOutcome]
    """The other outcomes with these differences."""


class JsonOutcome(TypedDict):
    """The result of one experiment."""

    verdict: str
    """How the search has judged it. See docs/reference/reports.md#verdicts."""
    fault: str
    """The kind of fault, such as ``lost response``."""
    point: str
    """The statement or call at which the fault was injected."""
    occurrence: int
    """If the app sends that statement several times, which one got the fault."""
    race: bool
    """Whether the experiment was a race."""
    actions: Sequence[JsonAction]
    """The actions that ran."""
    signature: str | None
    """A summary of the wrong data, such as ``extra refunds``."""
    failure: str | None
    """The output of a failed ``check``, or the reason why the outcome was not judged."""
    replay: str
    """The command that repeats the experiment."""


class JsonAction(TypedDict):
    """The result of one action of an experiment."""

    name: str
    """The name of the action, or its route."""
    succeeded: bool
    """Whether it reported success."""
    status: int | None
    """The HTTP status of its response."""


class JsonChange(TypedDict):
    """An entry that differs from the most similar fault-free run."""

    kind: str
    """``missing``, ``extra``, ``doubled``, ``stale`` or ``changed``. A stale entry should have changed, but did not."""
    type: str
    """``row``, ``key`` in Redis, ``znode``, ``consul_key``, ``record``, ``publication``, ``call``, ``mail`` or
    ``response``."""
    resource: str
    """The table, key, path, topic or channel, or the method and path of a call."""
    columns: Sequence[str]
    """The fields in which a stale or changed entry differs."""
    expected: Mapping[str, str] | None
    """The value of each field in the fault-free run."""
    actual: Mapping[str, str] | None
    """The value of each field after the experiment."""


class JsonStep(TypedDict):
    """A statement or a call, or an event such as the start of an action."""

    request: str | None
    """The letter of the request to which the step belongs, such as ``A``."""
    sender: str
    """The process or the action."""
    receiver: str | None
    """The service, or null for what happens to the sender itself."""
    text: str
    """The statement with its values, shortened to 400 characters. The values come from only the first 64 KiB of a
    request or response, and one that is longer than 4,096 characters is replaced by its length."""
    result: str | None
    """The response, with at most its first three rows."""
    fault: str | None
    """The search's intervention, such as ``paused``."""
    role: str | None
    """If the step causes the bug, the name of its part in it, such as ``stale_write``."""
    stack: Sequence[JsonLocation]
    """Up to three lines of your project that have sent the statement, innermost first."""
    package_stack: Sequence[JsonLocation]
    """If ``stack`` is empty, such lines in installed packages."""


class JsonLocation(TypedDict):
    """A line of code. See docs/search/findings.md#source-lines."""

    path: str
    """The file's path from the top of the project. In an installed package, it begins at the package, and is only the
    file's name for the JVM."""
    line: int
    """The line's number."""
    function: str
    """The function that has the line."""
    code: str
    """The line's text."""


def render(result: Result) -> str:
    """Return one object on one line, as the ``--json`` of the other commands does."""
    report: JsonReport = {
        "version": _VERSION,
        "scenario": result.name,
        "summary": text.summary(result),
        "complete": result.is_complete,
        "error": result.error or None,
        "duration_ms": round(result.duration * 1000),
        "counts": {verdict.name.lower(): len(result.having(verdict)) for verdict in Verdict},
        "untried": result.untried,
        "findings": [_finding(finding) for finding in result.findings],
        "doubts": [_doubt(number, doubt) for number, doubt in enumerate(result.doubts, 1)],
        "outcomes": [_outcome(outcome) for outcome in result.outcomes],
        "gaps": result.gaps,
        "limits": result.limits,
        "not_compared": result.not_compared,
    }
    return json.dumps(report) + "\n"


def _finding(finding: Finding) -> JsonFinding:
    outcome, blamed = finding.outcome, text.blamed_frame(finding.outcome)
    installed = text.blamed_package_frame(outcome)
    return {
        "number": finding.number,
        "rank": outcome.severity.value,
        "severity": outcome.severity.name.lower(),
        "anomaly": outcome.cause.anomaly.name.lower(),
        "assumption": _assumption(outcome),
        "location": _frame(blamed) if blamed else None,
        "package_location": _frame(installed) if installed else None,
        "title": text.title(finding),
        "fix": fix_for(outcome),
        "recipe": recipe_for(outcome),
        "recovery": outcome.recovery,
        "accept": text.accept_lines(finding),
        "replacements": text.replacements(finding),
        "routes": text.damage_by_route(finding),
        "changes": [_change(change) for change in outcome.difference.changes] if outcome.difference else [],
        "steps": [_step(event) for event in outcome.events],
        "outcome": _outcome(outcome),
        "others": [_outcome(other) for other in finding.others],
    }


def _assumption(outcome: ExperimentOutcome) -> JsonAssumption | None:
    broken = outcome.assumption
    return broken and {"text": assumption_of(outcome), "subject": broken.subject, "seconds": broken.seconds or None}


def _doubt(number: int, doubt: Doubt) -> JsonDoubt:
    return {
        "number": number,
        "tolerance": doubt.tolerance.name.lower(),
        "title": tr(doubt.tolerance.reason),
        "accept": text.doubt_accept_lines(doubt),
        "changes": [_change(change) for change in doubt.changes],
        "outcome": _outcome(doubt.outcomes[0]),
        "others": [_outcome(other) for other in doubt.outcomes[1:]],
    }


def _outcome(outcome: ExperimentOutcome) -> JsonOutcome:
    return {
        "verdict": outcome.verdict.name.lower(),
        "fault": outcome.fault,
        "point": outcome.point,
        "occurrence": outcome.occurrence,
        "race": outcome.race,
        "actions": [
            {"name": action.name, "succeeded": action.succeeded, "status": action.status or None}
            for action in outcome.actions
        ],
        "signature": outcome.difference.signature if outcome.difference else None,
        "failure": outcome.failure or None,
        "replay": outcome.replay,
    }


def _change(change: Change) -> JsonChange:
    is_missing = change.kind is ChangeKind.MISSING
    expected = change.entry if is_missing else change.expected
    return {
        "kind": change.kind.value,
        "type": change.entry.kind.name.lower(),
        "resource": change.entry.resource,
        "columns": change.columns,
        "expected": dict(expected.fields) if expected else None,
        "actual": None if is_missing else dict(change.entry.fields),
    }


def _step(event: Event) -> JsonStep:
    return {
        "request": event.request or None,
        "sender": event.sender,
        "receiver": event.receiver or None,
        "text": event.detail or event.text,
        "result": event.result or None,
        "fault": event.fault or None,
        "role": event.role.name.lower() if event.role else None,
        "stack": [_frame(frame) for frame in event.site.frames] if event.site else [],
        "package_stack": [_frame(frame) for frame in event.site.package_frames] if event.site else [],
    }


def _frame(frame: Frame) -> JsonLocation:
    return {"path": frame.path, "line": frame.line, "function": frame.function, "code": frame.code}
