"""The events that a running search emits for its reports."""

from typing import NamedTuple

from quorate.explore.verdict.findings import ExperimentOutcome, Finding


class StageStarted(NamedTuple):
    """The search has begun a part of its work."""

    description: str


class Progressed(NamedTuple):
    """An experiment has got its verdict. The total grows if the search finds work that a timer starts."""

    finished: int
    total: int


class Suspected(NamedTuple):
    """An outcome is wrong, and its confirmation begins."""

    outcome: ExperimentOutcome


class Cleared(NamedTuple):
    """A suspected outcome has turned out to be right."""

    outcome: ExperimentOutcome


class Confirmed(NamedTuple):
    """A new finding of the first rank has been confirmed. The others get their places only at the end."""

    finding: Finding


SearchEvent = StageStarted | Progressed | Suspected | Cleared | Confirmed
