"""Drops the races that must give the same result as a serial run or another race. This module does no I/O.

Footprints name whole tables, so most of their conflicts are not real: the statements use different rows or columns. The
two serial runs of a pair show which conflicts are real. If a statement returns the same result whether or not the other
request ran first, that request does not affect it. This rule is applied only to SQL. It is not applied to a table that
a request may change and then change back, because a serial run hides the intermediate state.

Prior art: Flanagan and Godefroid, "Dynamic Partial-Order Reduction for Model Checking Software" (2005).
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from quorate.explore.application.workload import Step, Workload
from quorate.explore.common.footprints import Footprint, union
from quorate.explore.experiments.kill import KILL_AFTER, KILL_BEFORE
from quorate.explore.experiments.race import PAUSE_COMMIT
from quorate.explore.experiments.sigterm import SIGTERM
from quorate.explore.run.experiment import Experiment

_LOOP_MIN: Final = 3
"""A statement that is sent at least this often counts as a loop, and only its first occurrence is paused.

Two occurrences are not enough, because they are often the debit and the credit of a transfer.
"""


class SerialRuns(NamedTuple):
    """The steps of a request when it runs first, and when it follows the other request."""

    alone: Workload
    following: Sequence[Step]


def dependent_steps(first: SerialRuns, second: SerialRuns) -> tuple[Workload, Workload]:
    """Return the workloads of a pair. Steps that cannot conflict get empty footprints, so they cause no races."""
    unsettled = union([_rewritten(first.alone.steps), _rewritten(second.alone.steps)])
    steps = [_without_unaffected(runs, unsettled) for runs in (first, second)]
    # A new row matters only to a statement that reads or changes it.
    contested = [union(step.footprint for step in own if not _only_publishes(step)) for own in steps]
    workloads = []
    for runs, own, other in zip((first, second), steps, reversed(contested), strict=True):
        kept = []
        for step in own:
            is_unseen = _only_publishes(step) and not step.footprint.conflicts_with(union([other, unsettled]))
            kept.append(_without_footprint(step) if is_unseen and _is_unaffected(step, runs) else step)
        workloads.append(runs.alone._replace(steps=kept))
    return workloads[0], workloads[1]


def _without_unaffected(runs: SerialRuns, unsettled: Footprint) -> list[Step]:
    steps: list[Step] = []
    for step in runs.alone.steps:
        # Keep a read that follows the request's own update. It returns the same in both serial runs, but the other
        # request could still write between the update and the read.
        own_updates = union(earlier.footprint for earlier in steps if not _only_publishes(earlier))
        is_plain_read = not step.footprint.writes and not step.footprint.conflicts_with(union([unsettled, own_updates]))
        steps.append(_without_footprint(step) if is_plain_read and _is_unaffected(step, runs) else step)
    return steps


def _is_unaffected(step: Step, runs: SerialRuns) -> bool:
    results = [
        other.digest for other in runs.following if (other.point, other.occurrence) == (step.point, step.occurrence)
    ]
    return step.digest is not None and results == [step.digest] and step.in_request and step.footprint.is_exact


def _rewritten(steps: Sequence[Step]) -> Footprint:
    """Return the tables whose rows a request may change and then change back, as it does with a lock or a status."""
    committed: set[tuple[str, str]] = set()
    deleted: set[tuple[str, str]] = set()
    rewritten: set[tuple[str, str]] = set()
    for step in steps:
        rewritten |= step.footprint.writes & (committed & deleted if _only_publishes(step) else committed)
        if step.point.operation == "DELETE":
            deleted |= step.footprint.writes
        if step.is_effect:
            committed |= step.footprint.writes
    return Footprint(writes=frozenset(rewritten))


def _only_publishes(step: Step) -> bool:
    """Return whether a step adds rows without using others, or commits the earlier steps."""
    return step.point.operation in ("INSERT", "COMMIT") and not step.reads_rows


def _without_footprint(step: Step) -> Step:
    return step._replace(footprint=Footprint())


def is_needed(race: Experiment, paused: Sequence[Step], competitor: Footprint) -> bool:
    """Return whether a race can give a result that the pair's other races cannot.

    ``paused`` holds the steps of the paused request. A pause between new rows and their commit is redundant, because
    the competitor sees the same data as during a pause before them. The competitor may also have to wait for their
    locks, but the races that pause the competitor cover that. Any other write reads rows, if only for its condition,
    and so misses what the competitor changes during the pause.
    """
    step = race.step
    if step.occurrence > 1 and Counter(other.point for other in paused)[step.point] >= _LOOP_MIN:
        return False
    if race.kind is PAUSE_COMMIT:
        return not _is_blind_write(step)
    is_bare_commit = step.point.operation == "COMMIT" and not step.point.variant
    if not is_bare_commit:
        return True
    transaction = takewhile(lambda other: other.point.operation != "COMMIT", reversed(paused[: paused.index(step)]))
    conflicting = [other for other in transaction if other.footprint.conflicts_with(competitor)]
    writes = [other for other in conflicting if other.footprint.writes]
    return not (conflicting and all(map(_is_blind_write, [conflicting[0], *writes])))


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
