"""Chooses the faults to try, from the effects that runs without a fault had."""

import hashlib
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import Enum
from typing import Final, NamedTuple

OCCURRENCES: Final = 3
"""The number of a point's occurrences that get faults."""
_LITERAL_SELECTORS: Final = ("table", "script", "command", "topic")
_INCIDENTAL_SELECTORS: Final = ("client", "partition", "host")
_GENERATED: Final = re.compile(
    r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|(?<![^\W_])(?!v\d\b)[^\W_\d]*\d[^\W_]*", re.I
)
"""A UUID, or a word with a digit that is not the version of an API."""


class Kind(Enum):
    """The kinds of faults, the most productive first."""

    LOST_RESPONSE = "lost response"
    RACE = "hold"
    ERROR = "refusal"
    KILL_BEFORE = "kill before the request"
    KILL_AFTER = "kill after the request"
    # Only pytest tests get these two.
    EXPIRY = "expiry of the session"
    LATE_RESPONSE = "late response"

    @property
    def kills(self) -> bool:
        return self in (Kind.KILL_BEFORE, Kind.KILL_AFTER)


class Point(NamedTuple):
    """The requests of one process that do the same thing, under a name that is the same in every run."""

    process: str
    service: str
    operation: str
    resources: str

    @classmethod
    def of(cls, process: str, service: str, operation: str, names: Mapping[str, Sequence[str]]) -> "Point":
        resources = []
        for selector, values in names.items():
            if values and selector not in _INCIDENTAL_SELECTORS:
                stable = {name if selector in _LITERAL_SELECTORS else _GENERATED.sub("*", name) for name in values}
                resources.append(",".join(sorted(stable)))
        return cls(process, service, operation, " ".join(resources))

    def __str__(self) -> str:
        return f"{self.process}: {self.service} {self.operation} {self.resources}".strip()


class Step(NamedTuple):
    """One occurrence of a point in a run."""

    point: Point
    occurrence: int
    is_effect: bool
    """Whether others can see it. Otherwise it is only a point for races, as FOR UPDATE is."""
    is_poll: bool
    """Whether only the response tells it from the requests that find no work. It gets no fault before that."""


class Experiment(NamedTuple):
    """An action with one fault."""

    action: str
    kind: Kind
    step: Step
    rival: str = ""
    """The action that runs during a hold. In a race without one, a second copy of the process runs."""

    @property
    def id(self) -> str:
        """The argument of ``--replay``."""
        parts = self.action, self.kind.name, str(self.step.point), self.step.occurrence, self.rival
        return hashlib.sha256(repr(parts).encode()).hexdigest()[:8]

    @property
    def at_response(self) -> bool:
        """Whether the fault hits after the server has executed the request."""
        return self.step.is_poll or self.kind in (Kind.LOST_RESPONSE, Kind.KILL_AFTER)


def without_final_reads(steps: Sequence[Step]) -> list[Step]:
    """Leave out the read-only transactions that no effect follows, because no write depends on their rows."""
    last_effect = max((index for index, step in enumerate(steps) if step.is_effect), default=-1)
    return [step for index, step in enumerate(steps) if index <= last_effect or step.point.operation != "COMMIT"]


def experiments(
    steps: Mapping[str, Sequence[Step]], rivals: Sequence[str], workers: Collection[str]
) -> list[Experiment]:
    """Return the experiments in the order in which to try them.

    Args:
        steps: The steps of each action.
        rivals: The actions that may run during a hold.
        workers: The processes of which a second copy may run during a hold.
    """
    planned: list[Experiment] = []
    for action, its_steps in steps.items():
        for step in its_steps:
            if step.occurrence <= OCCURRENCES:
                planned += _at_step(action, step, rivals, workers)
    return sorted(planned, key=lambda one: (list(Kind).index(one.kind), one.step.occurrence))


def _at_step(action: str, step: Step, rivals: Sequence[str], workers: Collection[str]) -> Iterator[Experiment]:
    for rival in rivals:
        yield Experiment(action, Kind.RACE, step, rival)
    if step.point.process in workers:
        yield Experiment(action, Kind.RACE, step)
    if step.is_effect:
        yield Experiment(action, Kind.LOST_RESPONSE, step)
        yield Experiment(action, Kind.KILL_AFTER, step)
        if not step.is_poll:
            yield Experiment(action, Kind.ERROR, step)
            yield Experiment(action, Kind.KILL_BEFORE, step)
