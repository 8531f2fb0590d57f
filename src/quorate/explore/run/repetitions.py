"""Decides whether two equal fault-free runs differ because a query has found other rows in the same data.

A restore may move the rows of a PostgreSQL table, so this can happen to a query without a unique ORDER BY. Such a
difference must not pass for noise, because its mask would also hide wrong values.
"""

from collections import Counter

from quorate.explore.common.data import Observation
from quorate.explore.common.footprints import Footprint, union
from quorate.explore.judge.noise import Noise, is_named, without_ids_and_times
from quorate.explore.run.runner import Recording


def has_unstable_query(first: Recording, second: Recording, noise: Noise) -> bool:
    """Return whether the runs differ in more than ids and times, and in a query's result that no write explains."""
    digests = {(step.point, step.occurrence): step.digest for step in first.workload.steps}
    differing = {entry.resource for entry in set(first.observation.data) ^ set(second.observation.data)}
    written = Footprint()
    for step in second.workload.steps:
        written = union([written, Footprint(writes=step.footprint.writes)])
        if (
            step.in_request
            and step.footprint
            and digests.get((step.point, step.occurrence), step.digest) != step.digest
        ):
            follows_write = len(second.workload.schedule) > 1 or written.conflicts_with(step.footprint)
            has_other_rows = any(is_named(name, step.point.names) or not step.footprint.is_exact for name in differing)
            if not (follows_write and has_other_rows):
                return _values(first.observation, noise) != _values(second.observation, noise)
    return False


def _values(run: Observation, noise: Noise) -> Counter[tuple[str, str, str]]:
    entries = [*run.data, *(action.response for action in run.actions if action.response)]
    return Counter(
        (entry.resource, name, without_ids_and_times(value))
        for entry in filter(None, map(noise.normalize, entries))
        for name, value in entry.fields.items()
    )
