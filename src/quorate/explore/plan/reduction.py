"""Drops the races that must give the same result as a serial run or another race. This module does no I/O.

Footprints name whole tables, so most of their conflicts are not real: the statements use different rows or columns. The
two serial runs of a pair show which conflicts are real. A SQL query is independent of the other request if:

- it returns the same result whether or not the other request ran first,
- the other request changes its tables in a single commit, because a serial run hides any state between two, and
- nothing before it conflicts with the other request, which could change its parameters or what that request does.

``tests/explore/simulation/test_pruning.py`` compares the result with an exhaustive search.

Prior art: Flanagan and Godefroid, "Dynamic Partial-Order Reduction for Model Checking Software" (2005).
"""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import NamedTuple

from quorate.explore.application.workload import Step, Workload
from quorate.explore.common.footprints import Footprint, union
from quorate.explore.experiments.kill import KILL_AFTER, KILL_BEFORE
from quorate.explore.experiments.race import PAUSE_COMMIT, published
from quorate.explore.experiments.sigterm import SIGTERM
from quorate.explore.run.experiment import Experiment


class SerialRuns(NamedTuple):
    """The steps of a request when it runs first, and when it follows the other request."""

    alone: Workload
    following: Sequence[Step]

    @property
    def footprint(self) -> Footprint:
        """The data that the request uses in either order."""
        return union([self.alone.footprint, *(step.footprint for step in self.following)])


def dependent_steps(first: SerialRuns, second: SerialRuns) -> tuple[Workload, Workload]:
    """Return the workloads of a pair. Steps that cannot conflict get empty footprints, so they cause no races."""
    steps = [_without_independent_reads(first, second), _without_independent_reads(second, first)]
    # A new row matters only to a statement that reads or changes its table. That includes the request's own deletion,
    # because the row may have blocked another insertion until then.
    used = [union(step.footprint for step in own if not _only_publishes(step)) for own in steps]
    workloads = []
    for runs, own, own_used, other_used in zip((first, second), steps, used, reversed(used), strict=True):
        contested = union([other_used, Footprint(writes=own_used.writes)])
        kept = []
        for step in own:
            is_unseen = _only_publishes(step) and not step.footprint.conflicts_with(contested)
            kept.append(_without_footprint(step) if is_unseen and _is_unaffected(step, runs) else step)
        workloads.append(runs.alone._replace(steps=kept))
    return workloads[0], workloads[1]


def _without_independent_reads(runs: SerialRuns, other: SerialRuns) -> list[Step]:
    steps, competitor, commits = list(runs.alone.steps), other.footprint, published(other.alone.steps)
    for index, step in enumerate(steps):
        if not step.footprint.conflicts_with(competitor):
            continue
        changes = sum(map(step.footprint.conflicts_with, commits))
        if step.footprint.writes or changes > 1 or not _is_unaffected(step, runs):
            break
        steps[index] = _without_footprint(step)
    return steps


def _is_unaffected(step: Step, runs: SerialRuns) -> bool:
    results = [
        other.digest for other in runs.following if (other.point, other.occurrence) == (step.point, step.occurrence)
    ]
    return step.digest is not None and results == [step.digest] and step.in_request and step.footprint.is_exact


def _only_publishes(step: Step) -> bool:
    """Return whether a step adds rows without using others, or commits the earlier steps."""
    return step.point.operation in ("INSERT", "COMMIT") and not step.reads_rows


def _without_footprint(step: Step) -> Step:
    return step._replace(footprint=Footprint())


def is_needed(race: Experiment, paused: Sequence[Step], competitor: Footprint) -> bool:
    """Return whether a race can give a result that the pair's other races cannot.

    ``paused`` holds the steps of the paused request. A pause between new rows and their commit is redundant, because
    the competitor sees the same data as during a pause before them. The competitor may also have to wait for their
    locks. The races that pause the competitor cover that, but only if the request has done nothing else that conflicts.
    Any other write reads rows, if only for its condition, and so misses what the competitor changes during the pause.
    """
    step = race.step
    earlier = paused[: paused.index(step)]
    if race.kind is PAUSE_COMMIT:
        transaction = [step]
    elif step.point.operation == "COMMIT" and not step.point.variant:
        transaction = list(takewhile(lambda other: other.point.operation != "COMMIT", reversed(earlier)))
    else:
        return True
    conflicting = [other for other in transaction if other.footprint.conflicts_with(competitor)]
    writes = [other for other in conflicting if other.footprint.writes]
    if not conflicting or not all(map(_is_blind_write, [conflicting[0], *writes])):
        return True
    may_block = conflicting[0].footprint.conflicts_with(Footprint(writes=competitor.writes))
    noticeable = [other.footprint for other in earlier if not _is_blind_write(other)]
    return may_block and union([*noticeable, *published(earlier)]).conflicts_with(competitor)


def needless_kills(experiments: Sequence[Experiment], workload: Workload) -> Iterator[Experiment]:
    """Yield the kills that show nothing new, for a request that is not retried and has no background work.

    Such a request can be left half done only between two effects, and one kill in each of these gaps is enough.
    """
    effects = [step for step in workload.steps if step.is_effect]
    for experiment in experiments:
        is_after_last = experiment.kind is KILL_AFTER and experiment.step == effects[-1]
        has_no_gap = experiment.kind is SIGTERM and len(effects) == 1
        if experiment.kind is KILL_BEFORE or is_after_last or has_no_gap:
            yield experiment


def _is_blind_write(step: Step) -> bool:
    return step.point.operation == "INSERT" and not step.reads_rows and step.footprint.is_exact
