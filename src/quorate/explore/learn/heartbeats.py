"""Finds the periodic writes that the recordings of an action have caught by chance.

The first watch of the idle apps misses a heartbeat whose interval is longer than that watch, such as asynq's cleanup
every eight seconds. It also misses a heartbeat whose response changes once the seed has been restored. Repeating the
action does not expose them: a recording ends a fixed time after the latest write, so the next recording tends to catch
the next heartbeat. The search therefore compares with a control run, which has the same seed but no action. That run
cannot show whether the action's job sends the same write too, so the report has a gap if the action changes its data.

Heartbeats get a lost response and a refusal too. If no action shows whether an app still works afterwards, the report
lists its heartbeats as not tested.

During a pause, the requests that the paused process repeats, such as the renewals of its lease, do not interrupt a
silence.
"""

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from itertools import pairwise

from quorate.explore.application.traffic import Signature, Trace, Traffic
from quorate.explore.application.workload import Point, Step, Workload, effects_of
from quorate.explore.common import waits
from quorate.explore.common.data import DataEntry
from quorate.explore.common.footprints import Footprint
from quorate.explore.judge.noise import Noise, is_named
from quorate.explore.run.runner import Runner


async def find(runner: Runner, first: Trace, second: Trace, duration: float) -> frozenset[Signature]:
    """Return the requests of two recordings that the apps send just as often without the action.

    The control run is skipped if no write is suspect, and it lasts only until each suspect write is due.

    Args:
        runner: The runner that has just made both recordings.
        first: The trace of the first recording.
        second: The trace of the second recording.
        duration: The idle seconds that both have taken. A write that occurs in both has no longer interval.
    """
    deployment = runner.deployment
    intervals = _suspects(deployment.traffic, first, second, duration)
    if not intervals:
        return frozenset()
    await runner.record(())
    control, started_at = runner.latest_run.trace, deployment.clock.now
    for point, interval in intervals.items():
        remaining = started_at + waits.SLEEP_MARGIN * interval - deployment.clock.now
        await deployment.wait_at_most(remaining, partial(_has_sent, control, point))
    recorded = first.signatures & second.signatures
    # A recording may have caught one heartbeat several times, for example from both copies of an app.
    repeated = {each: count for each, count in recorded.items() if each.point in intervals}
    await deployment.wait_at_most(
        started_at + duration / 2 - deployment.clock.now,
        lambda: all(not 0 < control.signatures[each] < count for each, count in repeated.items()),
    )
    await deployment.wait_until_idle(waits.QUIET_MIN)  # A heartbeat may consist of several requests.
    return frozenset(signature for signature, count in recorded.items() if control.signatures[signature] >= count)


def ambiguous(found: Collection[Signature], first: Trace, second: Trace, changed: Collection[str]) -> set[Point]:
    """Return the heartbeats that may also be a late step of a job, because the action has ``changed`` their data."""
    late = _after_silence(first, second).intersection(signature.point for signature in found)
    return {point for point in late if any(is_named(resource, point.names) for resource in changed)}


def changed_by_action(noise: Noise, control: Sequence[DataEntry], runs: Sequence[Sequence[DataEntry]]) -> set[str]:
    """Return the resources in which all runs of an action differ from the control run. ``noise`` must be blank."""
    for data in runs:
        noise.learn((), data)
    idle, *results = (set(noise.apply(data)) for data in (control, *runs))
    return {entry.resource for entry in (set.intersection(*results) - idle) | idle.difference(*results)}


def assign(runners: Sequence[Runner], workloads: Mapping[str, Workload]) -> dict[str, Workload]:
    """Add each heartbeat to the first workload for which its app works in the background.

    A write that is also an effect of that workload is left out, because it gets its faults there.
    """
    remaining = {point for runner in runners for point in runner.deployment.traffic.heartbeats}
    assigned = {}
    for name, workload in workloads.items():
        workers = {step.point.app for step in workload.effects if not step.in_request}
        own = {point for point in remaining if point.app in workers}
        remaining -= own
        points = sorted(own - effects_of(workload.steps).keys())
        steps = [Step(point, 1, Footprint(), is_effect=True, in_request=False, is_heartbeat=True) for point in points]
        assigned[name] = workload._replace(heartbeats=steps)
    return assigned


def _suspects(traffic: Traffic, first: Trace, second: Trace, duration: float) -> dict[Point, float]:
    """Return the background writes that a timer may have caused, each with the longest interval that it can have.

    A write is suspect if it follows an unexplained silence, or if the idle app writes the same data. For example, a
    heartbeat becomes an insertion if the restored seed lacks its process's row. A write after a silence may have a
    timer of its own, so the intervals of the other writes of its data say nothing about it.
    """
    after_silence = _after_silence(first, second)
    idle_writes = {point: times for (point, outcome), times in traffic.background.items() if outcome.effect}
    intervals = {}
    for point in effects_of(first.steps) & effects_of(step for step in second.steps if not step.in_request):
        related = [times for idle, times in idle_writes.items() if idle == point or _share_data(idle, point)]
        if point in after_silence:
            intervals[point] = duration
        elif related:
            gaps = [later - earlier for times in related for earlier, later in pairwise(times)]
            intervals[point] = max(gaps, default=duration)
    return intervals


def _after_silence(first: Trace, second: Trace) -> set[Point]:
    return {
        effect
        for sleep, effect in [*first.sleeps, *second.sleeps]
        if sleep.seconds > waits.QUIET_MIN and not sleep.ends_with_poll
    }


def _share_data(one: Point, other: Point) -> bool:
    return (one.app, one.service) == (other.app, other.service) and not set(one.names).isdisjoint(other.names)


def _has_sent(trace: Trace, point: Point) -> bool:
    return point in effects_of(trace.steps)
