"""The results of a search, and the grouping of its wrong outcomes into one finding for each cause.

Experiments share a finding if the same statement is to blame, and they damage no other data. Routes share one if the
same lines send that statement, or if they meet one deletion.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from itertools import product
from typing import Final

from quorate.explore.application.events import Event, Role
from quorate.explore.application.workload import Point
from quorate.explore.common.data import ActionResult, Change, DataEntry, Difference, EntryKind
from quorate.explore.common.footprints import stable_name
from quorate.explore.common.language import tr
from quorate.explore.explain.causes import Anomaly, Assumption, Cause
from quorate.explore.judge.tolerances import Excuse, Tolerance
from quorate.explore.stacks.frames import Frame

_NO_CAUSE: Final = Cause(Anomaly.FAILED_CHECK, "", "")


class Verdict(Enum):
    """How the search judges an experiment. The docstrings become a table in docs/reference/reports.md."""

    PASSED = "passed"
    """The result equals that of a fault-free run, or a proven tolerance excuses the difference."""
    RECOVERED = "passed after recovery"
    """The data became right only after a restart, or after the clock had moved."""
    ACCEPTED = "accepted"
    """The scenario's ``accept`` lists the difference."""
    KNOWN = "known"
    """The outcome was wrong or doubtful, but the baseline file lists it."""
    DOUBTFUL = "doubtful"
    """The run differs from every fault-free run, and only a guess excuses that."""
    EQUIVALENT = "skipped as redundant"
    """The experiment would show nothing new, as a kill after an error that has ended the request at the same step."""
    IRREGULAR = "skipped because the request is not always sent"
    """A read of background work was not paused, because the application sends it only now and then."""
    WRONG = "wrong"
    """The outcome was wrong. A replay has confirmed either this outcome or another one with the same cause."""
    UNCONFIRMED = "not repeated"
    """The outcome was wrong once, but a replay has not confirmed it."""
    NOT_TESTED = "not tested"
    """The fault was not injected, or the requests of a race did not overlap. The outcome's ``failure`` says why."""
    UNDECIDED = "undecided"
    """The run could not be judged, for example because it never became idle. The outcome's ``failure`` says why."""


class Severity(IntEnum):
    """The rank of a wrong outcome, beginning with the worst. ``ranking`` has the rules."""

    DATA_LOSS = 1
    WRONG_DATA = 2
    WRONG_RESPONSE = 3
    NOT_ATOMIC = 4
    """All such outcomes form one finding, which summarizes them."""

    @property
    def label(self) -> str:
        labels = ("lost or doubled data", "other wrong data", "wrong response", "failed requests are not atomic")
        return labels[self - 1]


@dataclass(frozen=True)
class ExperimentOutcome:
    """One run with one fault."""

    fault: str
    """The kind of fault, such as "lost response"."""
    point: str
    """The fault point, without the occurrence: ``web: postgres COMMIT orders``."""
    verdict: Verdict
    actions: Sequence[ActionResult] = ()
    """The actions that ran, beginning with the one into which the fault was injected."""
    app: str = ""
    """The app that sent the request into which the fault was injected."""
    occurrence: int = 1
    when: str = ""
    """For work that a timer starts: the time that had passed."""
    race: bool = False
    """Whether another action or a second worker ran while the request was paused."""
    has_competitor: bool = False
    """Whether another action ran during the pause."""
    expires_session: bool = False
    with_own_job: bool = False
    """Whether the only competitor in the race was the action's own background work."""
    may_be_optional: bool = False
    """Whether the step may be best-effort work, because it follows the request's first write or its response."""
    severity: Severity = Severity.DATA_LOSS
    difference: Difference | None = None
    cause: Cause = _NO_CAUSE
    """The explanation of a wrong outcome."""
    assumption: Assumption | None = None
    """The assumption whose failure has led to a difference."""
    failure: str = ""
    """The output of a failed ``check``, or the reason why the experiment is undecided or not tested."""
    events: Sequence[Event] = ()
    replay: str = ""
    """The command that repeats this experiment."""
    recovery: str = ""
    """Sentences for the report that say how the search let the application recover, and which clocks it cannot move."""
    repairs: frozenset[Point] = frozenset()
    """If the run has recovered, the writes to its damaged data during the recovery."""
    excuses: Sequence[Excuse] = ()
    """The differences that a tolerance has allowed, except for the guesses that the user has accepted."""
    queues: frozenset[str] = frozenset()
    """The resources that seem to belong to a job queue."""
    outdated: Sequence[tuple[str, str]] = ()
    """Each line of ``accept`` or of the baseline that was meant for this outcome, with the line to replace it."""
    duration: float = 0.0

    @property
    def damaged(self) -> set[str]:
        """The resources with wrong data. Those of a queue count only if all other data is right."""
        entries = [change.entry for change in self.difference.changes] if self.difference else []
        stored = [entry for entry in entries if entry.kind is not EntryKind.RESPONSE]
        return set(map(stable_resource, [entry for entry in stored if entry.resource not in self.queues] or stored))

    @property
    def assumed(self) -> Assumption | None:
        """The assumption without its size, which depends on the step."""
        return self.assumption and self.assumption._replace(seconds=0)

    @property
    def deletion(self) -> Point | None:
        """The statement that has deleted a row which another request was using, if that is the cause."""
        operations = [event.operation for event in self.events if event.role is Role.DELETE and event.operation]
        return operations[0].point if operations and self.cause.anomaly is Anomaly.DELETED_ROW else None

    @property
    def symptom(self) -> str:
        """A short description of the damage, without values."""
        return self.difference.signature if self.difference else "a failed check"

    @property
    def guesses(self) -> list[Excuse]:
        return [excuse for excuse in self.excuses if not excuse.tolerance.is_proven]

    @property
    def routes(self) -> list[str]:
        """The names of the actions, without the suffixes that tell the recorded requests of one route apart."""
        return [route_of(action.name) for action in self.actions]

    @property
    def faulty_frames(self) -> list[Frame]:
        """The line of the blamed statement, and that of the read or the other wait that belongs to it, if known.

        If both statements come from helpers, such as a repository, these are the lines of the function that calls both.
        """
        events = [event for event in self.events if event.is_blamed or event.role in (Role.READ, Role.BLOCKED)]
        stacks = [event.frames for event in sorted(events, key=lambda event: not event.is_blamed) if event.frames]
        for one, other in product(stacks[0][1:], stacks[1][1:]) if len(stacks) == 2 else ():
            if (one.path, one.function) == (other.path, other.function) and one.line != other.line:
                return [one, other]
        return [stack[0] for stack in stacks]

    @property
    def faulty_code(self) -> set[object]:
        """The evidence of which code has the bug, so that several routes can share a finding. It may be empty."""
        if self.cause.anomaly in (Anomaly.EMPTY_SUCCESS, Anomaly.FAILED_CHECK):
            return {self.cause.anomaly}  # No single route is to blame.
        events = [event for event in self.events if event.is_blamed or event.role is Role.READ]
        lines: set[object] = {frame[:2] for frame in self.faulty_frames}
        is_background = not any(event.request for event in events)
        return lines or ({self.point} if events and is_background else set())

    def fits_code_of(self, other: ExperimentOutcome) -> bool:
        """Return whether the faulty code is known, and is that of another outcome as far as it is known.

        A read gets no line if the search could not tell which thread has sent it. That is no evidence of other code.
        """
        own, others = self.faulty_code, other.faulty_code
        lacks_line = any(event.role is Role.READ and not event.frames for event in self.events)
        is_part = lacks_line and self.cause.anomaly is other.cause.anomaly and own < others
        return bool(own) and (own == others or is_part)

    def __str__(self) -> str:
        occurrence = f" #{self.occurrence}" if self.occurrence > 1 else ""
        during = f" ({tr(' and ').join(action.name for action in self.actions)})" if self.actions else ""
        where = tr("{fault} at {point}", fault=tr(self.fault), point=self.point + occurrence)
        return f"{where}{during} {self.when}".strip()


@dataclass
class Finding:
    """The wrong outcomes that have one cause, and that damage no other data than the first of them."""

    number: int
    outcome: ExperimentOutcome
    """The most severe outcome, which the report shows in full."""
    others: list[ExperimentOutcome] = field(default_factory=list)

    @property
    def outcomes(self) -> list[ExperimentOutcome]:
        return [self.outcome, *self.others]

    def explains(self, outcome: ExperimentOutcome) -> bool:
        """Return whether an outcome has the same cause, and is no worse."""
        if own := self.outcome.assumed:
            has_other_damage = own.anomaly is Anomaly.FAILED_READ and not outcome.damaged <= self.outcome.damaged
            return own == outcome.assumed and outcome.severity >= self.outcome.severity and not has_other_damage
        is_listed = Severity.NOT_ATOMIC is outcome.severity is self.outcome.severity
        has_same_cause = any(outcome.cause.id == known.cause.id for known in self.outcomes)
        return is_listed or (has_same_cause and self._is_no_worse(outcome))

    def absorbs(self, outcome: ExperimentOutcome) -> bool:
        """Return whether a confirmed outcome is explained, or is no worse and comes from the same code."""
        own = self.outcome
        if own.assumption:
            return self.explains(outcome)
        has_same_statement = outcome.cause.statement == own.cause.statement
        is_same_code = has_same_statement and (own.fits_code_of(outcome) or outcome.fits_code_of(own))
        meets_same_deletion = own.deletion is not None and own.deletion == outcome.deletion
        return self.explains(outcome) or ((is_same_code or meets_same_deletion) and self._is_no_worse(outcome))

    def _is_no_worse(self, outcome: ExperimentOutcome) -> bool:
        own = self.outcome
        is_for_all_routes = own.cause.anomaly is Anomaly.EMPTY_SUCCESS  # The cause is one error handler.
        return outcome.severity >= own.severity and (is_for_all_routes or outcome.damaged <= own.damaged)


@dataclass
class Doubt:
    """The differences in one resource that the same guess has excused."""

    tolerance: Tolerance
    changes: list[Change] = field(default_factory=list)
    outcomes: list[ExperimentOutcome] = field(default_factory=list)
    """The outcomes with these changes. The first one has the first change."""


@dataclass
class Result:
    """Everything that the search of one scenario has learned so far."""

    name: str
    outcomes: list[ExperimentOutcome] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    """The findings, most severe first. Until the search ends, only those of the highest severity have fixed numbers."""
    gaps: list[str] = field(default_factory=list)
    """The things that the search should have tested, but could not. They make it incomplete."""
    limits: list[str] = field(default_factory=list)
    """The things that the search has left out by design, or because the scenario says so."""
    not_compared: list[str] = field(default_factory=list)
    untried: int = 0
    """The number of experiments that the budget or an interruption has left without a verdict."""
    error: str = ""
    """The reason why the search could not start or finish."""
    duration: float = 0.0

    def add(self, outcome: ExperimentOutcome) -> None:
        """Record an outcome. A wrong one joins the finding that explains it, or else begins a finding."""
        self.outcomes.append(outcome)
        if outcome.verdict is not Verdict.WRONG:
            return
        known = self.finding_for(outcome) or next((found for found in self.findings if found.absorbs(outcome)), None)
        if known:
            known.others.append(outcome)
        else:
            self._add_finding(Finding(0, outcome))

    def _add_finding(self, new: Finding) -> None:
        """Insert a finding at its rank. It absorbs the milder outcomes with the same cause."""
        # Findings of the highest severity stay as they are, because they have been printed.
        for milder in [found for found in self.findings if found.outcome.severity is not Severity.DATA_LOSS]:
            remaining: list[ExperimentOutcome] = []
            for outcome in milder.outcomes:
                (new.others if new.absorbs(outcome) else remaining).append(outcome)
            if remaining:
                milder.outcome, *milder.others = remaining
            else:
                self.findings.remove(milder)
        self.findings = sorted([*self.findings, new], key=lambda finding: finding.outcome.severity)
        for number, finding in enumerate(self.findings, 1):
            finding.number = number

    def finding_for(self, outcome: ExperimentOutcome) -> Finding | None:
        """Return the finding that already explains a wrong outcome."""
        return next((finding for finding in self.findings if finding.explains(outcome)), None)

    @property
    def doubts(self) -> list[Doubt]:
        """The guesses of the doubtful outcomes, by tolerance and resource. All responses count as one resource."""
        doubts: dict[tuple[Tolerance, str], Doubt] = {}
        for outcome in self.having(Verdict.DOUBTFUL):
            for tolerance, change in outcome.guesses:
                resource = "" if change.entry.kind is EntryKind.RESPONSE else stable_resource(change.entry)
                doubt = doubts.setdefault((tolerance, resource), Doubt(tolerance))
                doubt.changes += [change] if change not in doubt.changes else []
                doubt.outcomes += [outcome] if outcome not in doubt.outcomes[-1:] else []
        return list(doubts.values())

    @property
    def repairs(self) -> set[Point]:
        return {point for outcome in self.outcomes for point in outcome.repairs}

    @property
    def is_complete(self) -> bool:
        """Whether every planned experiment was run, and was found to be right, wrong or doubtful."""
        unsettled = (Verdict.NOT_TESTED, Verdict.UNCONFIRMED, Verdict.UNDECIDED)
        return not (self.error or self.untried or self.gaps or any(map(self.having, unsettled)))

    def having(self, verdict: Verdict) -> list[ExperimentOutcome]:
        return [outcome for outcome in self.outcomes if outcome.verdict is verdict]


def stable_resource(entry: DataEntry) -> str:
    """Return the name of an entry's resource, in a form that is the same in every search."""
    if entry.kind is EntryKind.RESPONSE:
        return route_of(entry.resource)
    return entry.resource if entry.kind is EntryKind.ROW else stable_name(entry.resource)


def route_of(name: str) -> str:
    """Return ``PUT /notes/{id}`` for ``PUT /notes/{id} #2``, also inside a longer text."""
    return re.sub(r" #\d+[b-z]?", "", name)
