"""The JSON report. Its format is documented in docs/reference/reports.md, and later releases may only add fields."""

import json
from typing import Final

from quorate.explore.application.events import Event
from quorate.explore.common.data import Change, ChangeKind
from quorate.explore.common.language import tr
from quorate.explore.explain.advice import assumption_of, fix_for, recipe_for
from quorate.explore.explain.findings import Doubt, ExperimentOutcome, Finding, Result, Verdict
from quorate.explore.reports import text
from quorate.explore.stacks.frames import Frame

_VERSION: Final = 1


def render(result: Result) -> str:
    """Return one object on one line, as the ``--json`` of the other commands does."""
    report = {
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


def _finding(finding: Finding) -> dict[str, object]:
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


def _assumption(outcome: ExperimentOutcome) -> dict[str, object] | None:
    broken = outcome.assumption
    return broken and {"text": assumption_of(outcome), "subject": broken.subject, "seconds": broken.seconds or None}


def _doubt(number: int, doubt: Doubt) -> dict[str, object]:
    return {
        "number": number,
        "tolerance": doubt.tolerance.name.lower(),
        "title": tr(doubt.tolerance.reason),
        "accept": text.doubt_accept_lines(doubt),
        "changes": [_change(change) for change in doubt.changes],
        "outcome": _outcome(doubt.outcomes[0]),
        "others": [_outcome(other) for other in doubt.outcomes[1:]],
    }


def _outcome(outcome: ExperimentOutcome) -> dict[str, object]:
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


def _change(change: Change) -> dict[str, object]:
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


def _step(event: Event) -> dict[str, object]:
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


def _frame(frame: Frame) -> dict[str, object]:
    return {"path": frame.path, "line": frame.line, "function": frame.function, "code": frame.code}
