"""The events that a running search emits for its reports."""

from typing import NamedTuple

from quorate.explore.explain.findings import ExperimentOutcome, Finding


class StageStarted(NamedTuple):
    """The search has begun a part of its work."""

    description: str


class Progressed(NamedTuple):
    """The number of finished experiments has changed. The total can grow as the search discovers more work."""

    finished: int
    total: int


class Suspected(NamedTuple):
    """An outcome is wrong, and its confirmation begins."""

    outcome: ExperimentOutcome


class Cleared(NamedTuple):
    """A suspected outcome has turned out to be right."""

    outcome: ExperimentOutcome


class Confirmed(NamedTuple):
    """A new finding of the highest severity has been confirmed.

    Less severe findings are reported at the end, because their order can still change.
    """

    finding: Finding


SearchEvent = StageStarted | Progressed | Suspected | Cleared | Confirmed
