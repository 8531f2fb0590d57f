"""Keeps the findings of a search beside its recording, so that the next search tries them first.

That search says which of them are fixed, unless a setting such as ``ignore`` or ``later`` has changed.
"""

import hashlib
import json
import os
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from quorate import formats
from quorate.common import user_files
from quorate.errors import ConfigError, UsageError
from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.findings import ExperimentOutcome, Finding, Result, Verdict
from quorate.explore.reports import text
from quorate.explore.scenario import Scenario

_RIGHT: Final = (Verdict.PASSED, Verdict.RECOVERED, Verdict.EQUIVALENT, Verdict.IRREGULAR)


class EarlierFinding(NamedTuple):
    """A finding of an earlier search, in one set of routes. A fix may reach only some of a finding's routes."""

    id: str
    """The argument of ``--replay``."""
    title: str
    routes: Sequence[str]
    is_race: bool
    is_timer: bool
    number: int = 0
    """The finding's number in the latest search, or 0 if that has not found it."""
    settings: str = ""
    """The ``settings_of`` its scenario."""
    anomaly: str = ""
    worker: str = ""
    """The app in whose background work the fault was injected."""
    needs: Sequence[str] = ()
    """See ``Focus.needs``."""
    other_anomalies: Sequence[str] = ()
    other_data: Sequence[str] = ()
    """The anomalies and the damaged resources that only the search's other findings had in the same routes."""
    own_data: Sequence[str] = ()
    """The resources that only this finding has damaged there."""

    def is_other_bug(self, outcome: ExperimentOutcome) -> bool:
        """Return whether a wrong outcome is like one that the search reported separately from this finding."""
        has_other_data = bool(outcome.damaged) and outcome.damaged <= set(self.other_data)
        is_like_other = has_other_data or _anomaly_of(outcome) in self.other_anomalies
        return is_like_other and outcome.damaged.isdisjoint(self.own_data)

    @property
    def case_id(self) -> str:
        return self.id[: self.id.rfind("-") + 1]

    def is_about(self, routes: Iterable[str], *, is_race: bool) -> bool:
        """Return whether an experiment has the same routes as this finding, and is a race if this is one."""
        return (sorted(routes), is_race) == (self.routes, self.is_race)


class Progress(NamedTuple):
    """What a search has shown about the earlier findings. Those that it has found again are in neither list."""

    fixed: list[EarlierFinding]
    untested: list[EarlierFinding]


def settings_of(scenario: Scenario) -> str:
    """Return a checksum of the settings that can make a finding disappear without a fix."""
    tested = scenario.races, scenario.later, scenario.quiet, sorted(scenario.retry), scenario.skip
    one_copy = [app.name for app in scenario.apps if app.one_copy]
    return hashlib.sha256(repr((tested, one_copy, scenario.ignore, scenario.check)).encode()).hexdigest()[:8]


def findings_of(result: Result, scenario: Scenario) -> list[EarlierFinding]:
    """Split each finding by its routes. The parts that the report shows come first."""
    shown, others = [], []
    for finding in result.findings:
        parts = defaultdict(list)
        for outcome in finding.outcomes:
            parts[frozenset(outcome.routes), outcome.race, bool(outcome.when)].append(outcome)
        first, *rest = (_describe(outcomes, finding, result, scenario) for outcomes in parts.values())
        shown.append(first)
        others += rest
    return shown + others


def _describe(part: list[ExperimentOutcome], finding: Finding, result: Result, scenario: Scenario) -> EarlierFinding:
    outcome, own = part[0], finding.outcomes
    wrong = [other for found in result.findings for other in found.outcomes]
    beside = [other for other in wrong if (set(other.routes), other.race) == (set(outcome.routes), outcome.race)]
    is_in_background = any(event.fault and not event.request for event in outcome.events)
    senders = [app for app in scenario.apps if any(app.name == other.app for other in part)]
    needs = replace(scenario, apps=senders).settings_in_use(outcome.routes)
    needs |= {"clocks"} if outcome.cause.anomaly is Anomaly.EXPIRED_LEASE else set()
    return EarlierFinding(
        _id_of(outcome),
        text.title(Finding(finding.number, outcome, part[1:])),
        sorted(outcome.routes),
        outcome.race,
        bool(outcome.when),
        finding.number,
        settings_of(scenario),
        _anomaly_of(outcome),
        outcome.app if is_in_background else "",
        sorted(needs),
        sorted(set(map(_anomaly_of, beside)) - set(map(_anomaly_of, own))),
        sorted(_damaged(beside) - _damaged(own)),
        sorted(_damaged(own) - _damaged(other for other in beside if other not in own)),
    )


def progress(earlier: Sequence[EarlierFinding], result: Result, scenario: Scenario) -> Progress:
    """Sort the earlier findings. One is fixed only if an equally strict, complete search finds its routes right."""
    fixed, untested, settings = [], [], settings_of(scenario)
    for finding in earlier:
        related = [outcome for outcome in result.outcomes if finding.is_about(outcome.routes, is_race=outcome.race)]
        is_tested = settings == finding.settings and any(bool(outcome.when) == finding.is_timer for outcome in related)
        if is_tested and result.is_complete and all(outcome.verdict in _RIGHT for outcome in related):
            fixed.append(finding)
        elif not result.is_complete and not any(outcome.verdict is Verdict.WRONG for outcome in related):
            untested.append(finding._replace(number=0))
    return Progress(fixed, untested)


def _damaged(outcomes: Iterable[ExperimentOutcome]) -> set[str]:
    return {resource for outcome in outcomes for resource in outcome.damaged}


def _anomaly_of(outcome: ExperimentOutcome) -> str:
    return outcome.cause.anomaly.name.lower()


def _id_of(outcome: ExperimentOutcome) -> str:
    return outcome.replay.rpartition(" ")[2]


def read(path: Path) -> list[EarlierFinding]:
    """Return the findings in a file, which need not exist. Raises UsageError."""
    if not path.exists():
        return []
    try:
        document = user_files.read_json(path)
        formats.check_object(str(path), document)
        return [
            EarlierFinding(**{name: finding[name] for name in EarlierFinding._fields if name in finding})
            for finding in document["findings"]
        ]
    except (ConfigError, TypeError, LookupError) as error:
        raise UsageError(f"{path}: expected the findings of an earlier search ({error}); delete the file") from None


def write(path: Path, findings: Sequence[EarlierFinding]) -> None:
    """Replace the file, or remove it if there are no findings. Raises OSError."""
    if not findings:
        path.unlink(missing_ok=True)
        return
    path.parent.mkdir(exist_ok=True)
    (path.parent / ".gitignore").write_text("*\n")
    with tempfile.NamedTemporaryFile("w", dir=path.parent, delete=False) as file:
        json.dump({"version": 1, "findings": [finding._asdict() for finding in findings]}, file, indent=1)
    os.replace(file.name, path)
