"""The report for programs. docs/testing/findings.md documents its shape, to which a release may only add fields."""

import json
from typing import Final

from quorate.explore.data import Change, ChangeKind
from quorate.explore.reports import text
from quorate.explore.verdict.advice import diagnose
from quorate.explore.verdict.findings import Event, Finding, Result, Trial, Verdict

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
        "trials": [_trial(trial) for trial in result.trials],
        "gaps": result.gaps,
        "limits": result.limits,
        "not_compared": result.not_compared,
    }
    return json.dumps(report) + "\n"


def _finding(finding: Finding) -> dict[str, object]:
    trial = finding.trial
    return {
        "number": finding.number,
        "rank": trial.severity.value,
        "severity": trial.severity.name.lower(),
        "title": text.title(finding),
        "fix": diagnose(trial).fix,
        "recovery": trial.recovery,
        "accept": text.accept_patterns(finding),
        "routes": text.damage_by_route(finding),
        "changes": [_change(change) for change in trial.difference.changes] if trial.difference else [],
        "steps": [_step(event) for event in trial.events],
        "trial": _trial(trial),
        "others": [_trial(other) for other in finding.others],
    }


def _trial(trial: Trial) -> dict[str, object]:
    return {
        "verdict": trial.verdict.name.lower(),
        "fault": trial.fault,
        "point": trial.point,
        "occurrence": trial.occurrence,
        "race": trial.race,
        "actions": [
            {"name": action.name, "succeeded": action.succeeded, "status": action.status or None}
            for action in trial.actions
        ],
        "signature": trial.difference.signature if trial.difference else None,
        "failure": trial.failure or None,
        "replay": trial.replay,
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
    }
