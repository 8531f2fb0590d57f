"""The results of a search, and the grouping of its wrong outcomes into one finding for each cause."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import Final

from quorate.explore.data import ActionResult, ChangeKind, DataEntry, Difference, EntryKind
from quorate.explore.verdict.comparison import Tolerated
from quorate.faults.capture import Capture

ANY_APP: Final = "an app"
"""The name that is shown for an unknown sender. For example, any app may call a webhook URL that a command stored."""


@dataclass(frozen=True)
class Event:
    """One step of a run's interleaving."""

    sender: str
    """The process or the action."""
    receiver: str
    """The service. It is empty for what happens to the sender itself, such as "starts" or "is killed"."""
    text: str
    fault: str = ""
    """The search's intervention, such as "response lost", "paused" or "resumed"."""
    request: str = ""
    """The letter of the action to which the step belongs. It is empty for background work, and if that is unknown."""
    error: str = ""
    """The name of the server's error."""
    capture: Capture | None = field(default=None, compare=False)
    response: DataEntry | None = None
    """For the end of an action: its HTTP response."""
    detail: str = ""
    """The text with its values. ``reports.steps`` fills in this field and the following ones."""
    result: str = ""
    touches_damage: bool = False


class Verdict(Enum):
    """How the search judges an experiment."""

    PASSED = "passed"
    RECOVERED = "passed after recovery"
    """The data became right only after a restart, or after the clock had moved."""
    ACCEPTED = "accepted"
    KNOWN = "known"
    """The outcome was wrong, but the baseline file lists it."""
    EQUIVALENT = "skipped as redundant"
    """A kill was not run, because an error at the same step has already ended the request with the same data."""
    IRREGULAR = "skipped because the request is not always sent"
    """A read of background work was not paused, because the application sends it only now and then."""
    WRONG = "wrong"
    """The outcome was wrong. A replay has confirmed either this outcome or another one with the same cause."""
    UNCONFIRMED = "not repeated"
    NOT_TESTED = "not tested"
    """The fault was not injected, or the requests of a race did not overlap. ``ExperimentOutcome.failure`` says why."""
    UNDECIDED = "undecided"
    """The run could not be judged, for example because it never became idle. ``ExperimentOutcome.failure`` says why."""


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
    with_own_job: bool = False
    """Whether the only competitor in the race was the action's own background work."""
    may_be_optional: bool = False
    """Whether the step may be best-effort work, because it follows the request's first write or its response."""
    severity: Severity = Severity.DATA_LOSS
    difference: Difference | None = None
    failure: str = ""
    """The output of a failed ``check``, or the reason why the experiment is undecided or not tested."""
    events: Sequence[Event] = ()
    replay: str = ""
    """The command that repeats this experiment."""
    recovery: str = ""
    """Sentences for the report that say how the search let the application recover, and which clocks it cannot move."""
    tolerated: frozenset[Tolerated] = frozenset()
    duration: float = 0.0

    @property
    def symptom(self) -> str:
        """A short description of the damage, without values."""
        return self.difference.signature if self.difference else "a failed check"

    @property
    def routes(self) -> list[str]:
        """The names of the actions, without the suffixes that tell the recorded requests of one route apart."""
        return [route_of(action.name) for action in self.actions]

    def __str__(self) -> str:
        occurrence = f" #{self.occurrence}" if self.occurrence > 1 else ""
        during = f" ({' and '.join(action.name for action in self.actions)})" if self.actions else ""
        return f"{self.fault} at {self.point}{occurrence}{during} {self.when}".strip()


@dataclass
class Finding:
    """The wrong outcomes that seem to have one cause."""

    number: int
    outcome: ExperimentOutcome
    """The most severe outcome, which the report shows in full."""
    others: list[ExperimentOutcome] = field(default_factory=list)

    @property
    def outcomes(self) -> list[ExperimentOutcome]:
        return [self.outcome, *self.others]

    def explains(self, outcome: ExperimentOutcome) -> bool:
        """Return whether an outcome has the same cause, and is no worse."""
        if Severity.NOT_ATOMIC is outcome.severity is self.outcome.severity:
            return True
        # Compare only with the most severe outcomes. Matching the milder ones would pull in unrelated bugs.
        worst = [known for known in self.outcomes if known.severity <= self.outcome.severity]
        return outcome.severity >= self.outcome.severity and any(same_cause(outcome, known) for known in worst)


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

    def add(self, outcome: ExperimentOutcome, like: ExperimentOutcome | None = None) -> None:
        """Record an outcome. A wrong one joins the finding that explains it, or the finding of ``like``."""
        self.outcomes.append(outcome)
        if outcome.verdict is not Verdict.WRONG:
            return
        known = self.finding_for(like or outcome)
        if known:
            known.others.append(outcome)
        else:
            self._add_finding(Finding(0, outcome))

    def _add_finding(self, new: Finding) -> None:
        """Insert a finding at its rank. It absorbs the milder findings of the same cause."""
        for milder in list(self.findings):
            if new.outcome.severity < milder.outcome.severity:
                explained = [outcome for outcome in milder.outcomes if new.explains(outcome)]
                remaining = [outcome for outcome in milder.outcomes if outcome not in explained]
                new.others += explained
                if remaining:
                    milder.outcome, *milder.others = remaining
                else:
                    self.findings.remove(milder)
        self.findings = sorted([*self.findings, new], key=lambda finding: finding.outcome.severity)
        for number, finding in enumerate(self.findings, 1):
            finding.number = number

    def finding_for(self, outcome: ExperimentOutcome) -> Finding | None:
        """Return the finding that already explains a wrong outcome."""
        for finding in self.findings:
            if any(outcome is known for known in finding.outcomes) or finding.explains(outcome):
                return finding
        return None

    @property
    def is_complete(self) -> bool:
        """Whether every planned experiment was run, and was found to be either right or wrong."""
        unsettled = (Verdict.NOT_TESTED, Verdict.UNCONFIRMED, Verdict.UNDECIDED)
        return not (self.error or self.untried or self.gaps or any(map(self.having, unsettled)))

    def having(self, verdict: Verdict) -> list[ExperimentOutcome]:
        return [outcome for outcome in self.outcomes if outcome.verdict is verdict]


def route_of(name: str) -> str:
    """Return ``PUT /notes/{id}`` for ``PUT /notes/{id} #2``, also inside a longer text."""
    return re.sub(r" #\d+[b-z]?", "", name)


def same_cause(outcome: ExperimentOutcome, other: ExperimentOutcome) -> bool:
    """Return whether one code change would probably fix both ``outcome`` and the earlier ``other``.

    A typical cause is two steps in the application that should be atomic but are not. Different faults between these
    steps damage the same data, and an earlier fault damages more of it than a later one. A race and a failure never
    have the same cause, because they need different fixes.
    """
    if outcome.race != other.race:
        return False
    if outcome.difference is None or other.difference is None:
        same_message = outcome.failure.partition("\n")[0] == other.failure.partition("\n")[0]
        return outcome.difference is other.difference and (same_message or outcome.point == other.point)

    names, other_names = outcome.routes, other.routes
    same_action = names[:1] == other_names[:1]
    same_app = outcome.app == other.app or ANY_APP in (outcome.app, other.app)
    same_symptom = outcome.difference.signature == other.difference.signature
    resources, other_resources = _resources(outcome.difference), _resources(other.difference)
    # Compare columns rather than tables, so that a finding about a retry counter does not hide real damage in its
    # table.
    share_damage = bool(_damage(outcome.difference) & _damage(other.difference))
    if outcome.race:
        if _doubled_rows(outcome.difference) & _doubled_rows(other.difference):
            return True  # One unique constraint would fix both outcomes.
        if not outcome.difference.has_wrong_data and (outcome.point == other.point or same_action):
            return True  # A wrong response is a milder symptom of the same race.
        # One bug can appear in two outcomes, because either request of a race can be paused. One sign of this is that
        # the same data is stale in both outcomes: each time, the paused request has undone the other request's write.
        both_undo = bool(_stale(outcome.difference) & _stale(other.difference))
        same_write = outcome.point == other.point and (both_undo or share_damage)
        same_pair = sorted(names) == sorted(other_names)
        is_mirrored = not same_action and resources == other_resources
        if same_pair and same_app and (both_undo or is_mirrored or not outcome.difference.has_wrong_data):
            return True
        same_code = same_app and (same_action or same_pair)
        share_action = same_pair or not set(names).isdisjoint(other_names)
        return share_action and (same_symptom or same_write or (same_code and share_damage))

    if _doubles(outcome.difference) != _doubles(other.difference):
        return False  # Work that is lost and work that is repeated have opposite fixes.
    if _only_adds(outcome.difference) != _only_adds(other.difference):
        return False  # Extra data alone, such as a logged error, can follow any failure, whatever its cause.
    if same_action and not any(action.succeeded for action in [*outcome.actions, *other.actions]):
        return True  # The common cause is that the action is not atomic, no matter at which step it stops.
    if not same_app or not share_damage:
        return False
    if same_action:
        return resources <= other_resources or other_resources <= resources
    # Several actions can run the same faulty code, such as the loop of a worker or an error handler.
    return outcome.point == other.point or (same_symptom and _only_adds(outcome.difference))


def _resources(difference: Difference) -> set[str]:
    return {change.entry.resource for change in difference.changes}


def _stale(difference: Difference) -> set[str]:
    return {change.entry.resource for change in difference.changes if change.kind is ChangeKind.STALE}


def _doubled_rows(difference: Difference) -> set[str]:
    rows = [change for change in difference.changes if change.entry.kind is EntryKind.ROW]
    return {change.entry.resource for change in rows if change.kind is ChangeKind.DOUBLED}


def _only_adds(difference: Difference) -> bool:
    return all(change.kind is ChangeKind.EXTRA for change in difference.changes)


def _doubles(difference: Difference) -> bool:
    return any(change.kind is ChangeKind.DOUBLED for change in difference.changes)


def _damage(difference: Difference) -> set[str]:
    return {location for change in difference.changes for location in change.locations} or set(difference.impossible)
