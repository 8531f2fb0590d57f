"""The results of a search, and the grouping of its wrong outcomes into one finding for each cause."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final, NamedTuple

from quorate.explore.data import ChangeKind, Difference

ANY_APP: Final = "an app"
"""The sender of the calls to a URL that a command has stored, such as that of a webhook."""


class ActionResult(NamedTuple):
    """An action of a run, and whether it reported success."""

    name: str
    succeeded: bool


@dataclass(frozen=True)
class Event:
    """One step of a run's interleaving."""

    sender: str
    """The process or the action."""
    receiver: str
    """The service. It is empty for what happens to the sender itself, such as "starts" or "is killed"."""
    text: str
    fault: str = ""
    """The search's intervention, such as "response lost", "held" or "released"."""


class Verdict(Enum):
    """The result of a trial."""

    PASSED = "passed"
    RECOVERED = "passed after recovery"
    """The data became right only after a restart, or after the clock had moved."""
    ACCEPTED = "accepted"
    RAISED = "raised an error"
    """An exception ended a pytest test before its assertions could judge the data."""
    WRONG = "wrong"
    """The outcome was wrong, and a replay has confirmed it, or another outcome with the same cause."""
    UNCONFIRMED = "not repeated"
    NOT_REACHED = "not reached"
    UNDECIDED = "undecided"
    """The run could not be judged, for example because it never came to rest. ``Trial.failure`` says why."""


@dataclass(frozen=True)
class Trial:
    """One run with one fault."""

    fault: str
    """The kind of fault, such as "lost response"."""
    point: str
    """The fault point, without the occurrence: ``web: postgres COMMIT orders``."""
    verdict: Verdict
    actions: Sequence[ActionResult] = ()
    """The actions that ran, beginning with the one that met the fault."""
    process: str = ""
    """The process that met the fault."""
    occurrence: int = 1
    race: bool = False
    """Whether another action or a second worker ran while the request was held."""
    difference: Difference | None = None
    failure: str = ""
    """The output of a failed ``check`` or assertion, or the reason why the trial is undecided."""
    events: Sequence[Event] = ()
    replay: str = ""
    """The command that repeats this trial."""
    recovery: str = ""
    """The chances that the application had to recover, and any clock that could not be moved, as sentences."""
    repeated: Sequence[str] = ()
    """The destinations that got a message again with the same ids, which is allowed."""
    duration: float = 0.0

    def __str__(self) -> str:
        occurrence = f" #{self.occurrence}" if self.occurrence > 1 else ""
        during = f" ({' and '.join(action.name for action in self.actions)})" if self.actions else ""
        return f"{self.fault} at {self.point}{occurrence}{during}"


@dataclass
class Finding:
    """The wrong outcomes that seem to have one cause."""

    number: int
    trial: Trial
    """The first of them, which the report shows in full."""
    others: list[Trial] = field(default_factory=list)

    @property
    def trials(self) -> list[Trial]:
        return [self.trial, *self.others]


@dataclass
class Result:
    """Everything that the search of one scenario or test has learned so far."""

    name: str
    trials: list[Trial] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    """Sentences about what was not tried or not compared."""
    untried: int = 0
    """The number of faults that the budget has left without a verdict."""
    error: str = ""
    """The reason why the search could not start or finish."""
    duration: float = 0.0

    def add(self, trial: Trial) -> Finding | None:
        """Record a trial. Return its finding if that is new, so that the caller can print it at once."""
        self.trials.append(trial)
        if trial.verdict is not Verdict.WRONG:
            return None
        if known := self.finding_for(trial):
            known.others.append(trial)
            return None
        self.findings.append(Finding(len(self.findings) + 1, trial))
        return self.findings[-1]

    def explain_unconfirmed(self) -> None:
        """Add to each finding the outcomes that would have needed no replay if it had been confirmed earlier."""
        for trial in self.having(Verdict.UNCONFIRMED):
            if self.finding_for(trial):
                self.trials.remove(trial)
                self.add(replace(trial, verdict=Verdict.WRONG))

    def finding_for(self, trial: Trial) -> Finding | None:
        """Return the finding that already explains a wrong outcome."""
        for finding in self.findings:
            if any(same_cause(trial, known) for known in finding.trials):
                return finding
        return None

    @property
    def is_complete(self) -> bool:
        """Whether every planned fault was reached, and was found to be either right or wrong."""
        unsettled = (Verdict.NOT_REACHED, Verdict.UNCONFIRMED, Verdict.UNDECIDED)
        return not self.error and not self.untried and not any(trial.verdict in unsettled for trial in self.trials)

    def having(self, verdict: Verdict) -> list[Trial]:
        return [trial for trial in self.trials if trial.verdict is verdict]


def same_cause(one: Trial, other: Trial) -> bool:
    """Return whether one change of the application would probably cure both outcomes.

    A cause is a gap in one piece of code. Different faults in that gap damage the same data, and an earlier fault
    damages more of it than a later one. A race and a failure need different cures, even in the same place.
    """
    if one.race != other.race:
        return False
    if one.difference is None or other.difference is None:
        same_message = one.failure.partition("\n")[0] == other.failure.partition("\n")[0]
        return one.difference is other.difference and (same_message or one.point == other.point)

    names, other_names = ([action.name for action in trial.actions] for trial in (one, other))
    same_action = names[:1] == other_names[:1]
    same_process = one.process == other.process or ANY_APP in (one.process, other.process)
    same_symptom = one.difference.signature == other.difference.signature
    resources, other_resources = _resources(one.difference), _resources(other.difference)
    # Columns count, so that a finding about a number of attempts does not hide real damage to the same table.
    share_damage = bool(_damage(one.difference) & _damage(other.difference))
    if one.race:
        # Either side of a race can be the one that is held, and a stale write undoes whatever its rival wrote.
        both_undo = bool(_stale(one.difference) & _stale(other.difference))
        same_write = one.point == other.point and (both_undo or share_damage)
        same_pair = sorted(names) == sorted(other_names)
        if same_pair and same_process and both_undo:
            return True
        same_code = same_process and (same_action or same_pair)
        return not set(names).isdisjoint(other_names) and (same_symptom or same_write or (same_code and share_damage))

    if _doubles(one.difference) != _doubles(other.difference):
        return False  # Work that is lost and work that is repeated have opposite cures.
    if _only_adds(one.difference) != _only_adds(other.difference):
        return False  # A logged error comes with every failure, and explains none.
    if same_action and not any(action.succeeded for action in [*one.actions, *other.actions]):
        return True  # The action is not atomic, in whichever step and service it stops.
    if not same_process or not share_damage:
        return False
    if same_action:
        return resources <= other_resources or other_resources <= resources
    # Several actions can share the code, such as the loop of a worker or an error handler.
    return one.point == other.point or (same_symptom and _only_adds(one.difference))


def _resources(difference: Difference) -> set[str]:
    return {change.entry.resource for change in difference.changes}


def _stale(difference: Difference) -> set[str]:
    return {change.entry.resource for change in difference.changes if change.kind is ChangeKind.STALE}


def _only_adds(difference: Difference) -> bool:
    return all(change.kind is ChangeKind.EXTRA for change in difference.changes)


def _doubles(difference: Difference) -> bool:
    return any(change.kind is ChangeKind.DOUBLED for change in difference.changes)


def _damage(difference: Difference) -> set[str]:
    return {location for change in difference.changes for location in change.locations} or set(difference.impossible)
