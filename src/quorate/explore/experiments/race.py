"""A race pauses one request, and lets a competitor run meanwhile.

One such preemption exposes most concurrency bugs (Musuvathi and Qadeer, "Iterative Context Bounding", 2007). A pause is
planned only where it can change the result: the competitor must conflict both with something before the pause and with
something after it. A competitor that has seen one of the request's writes may run code that no recording covers, so
it then counts as conflicting with everything up to the request's last write.

The response is paused instead of the app's next request if that request polls for work, or could block a connection
that both actions share. It is also paused after a query whose result is then cached. An autocommit statement, such as
``INSERT … WHERE NOT EXISTS``, can be paused before its commit.

A race counts as tested only if the competitor sent a conflicting request during the pause, even if that request then
had to wait for a lock. A second worker must have looked for work during the pause, or its start must have waited for a
lock in a statement that a running worker sends too.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Final

from quorate.explore.application import traffic
from quorate.explore.application.deployment import SecondCopyError
from quorate.explore.application.traffic import Call
from quorate.explore.application.workload import OCCURRENCES, AppTraits, Later, Point, Step, Workload
from quorate.explore.common import waits
from quorate.explore.common.footprints import Footprint, union
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Run
from quorate.explore.services import SQL_SERVICES


class Race(ExperimentKind):
    """Pauses a request, its response, or its commit."""

    is_race = True

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        if surroundings.allows_races:
            yield from _races_with_own_work(workload, surroundings.apps)
            for competitor in () if workload.is_punctual else surroundings.competitors:
                yield from _races_with_action(workload, competitor, surroundings.apps)

    async def perform(self, experiment: Experiment, run: Run) -> str | None:
        untested_reason = await compete(experiment, run)
        run.resume()
        return untested_reason

    async def wait_for_consequences(self, experiment: Experiment, run: Run, *, has_failed: bool) -> None:
        await run.deployment.wait_until_idle(run.settle_time)


PAUSE: Final = Race("PAUSE", "pause", rank=0)
PAUSE_RESPONSE: Final = Race("PAUSE_RESPONSE", "paused response", rank=0, at_response=True)
PAUSE_COMMIT: Final = Race("PAUSE_COMMIT", "pause before the commit", rank=0, injection=traffic.PAUSE_COMMIT)


def races_between(first: Workload, second: Workload, apps: Mapping[str, AppTraits]) -> Iterator[Experiment]:
    """Yield the races in which one of two actions is paused, and the other runs meanwhile. Some may be equal."""
    for paused, competitor in (first, second), (second, first):
        races = _races_with_action(paused, competitor, apps)
        yield from (race for race in races if race.step.occurrence <= OCCURRENCES)


def _races_with_action(workload: Workload, competitor: Workload, apps: Mapping[str, AppTraits]) -> Iterator[Experiment]:
    used = list(dict.fromkeys(step.point.app for step in competitor.steps))
    senders, contested = {step.point.app for step in workload.steps}, workload.footprint
    for name, app in apps.items():
        if name not in senders:
            continue
        # A worker with only one copy handles the competitor's background jobs after the paused one, so they cannot
        # race.
        is_only_worker = not app.is_web_app and not app.has_second_copy
        concurrent = [step for step in competitor.steps if not (is_only_worker and step.point.app == name)]
        footprint = competitor._replace(steps=concurrent).footprint
        for kind, step in _pauses(workload, name, footprint, shares_process=app.is_web_app and not app.has_second_copy):
            occupied = [other for other in used if other == name or (step.in_request and apps[other].is_web_app)]
            copies = tuple(other for other in occupied if apps[other].has_second_copy)
            yield Experiment(workload.schedule, kind, step, str(competitor.schedule[-1]), copies, contested)


def _races_with_own_work(workload: Workload, apps: Mapping[str, AppTraits]) -> Iterator[Experiment]:
    """Yield the races that need no second action.

    Either two workers take the same background job, or a background job overtakes the request that created it.
    """
    for name, app in apps.items():
        own = [step for step in workload.steps if step.point.app == name]
        pauses: dict[tuple[ExperimentKind, Step], tuple[str, ...]] = {}
        for index, step in enumerate(own[1:], 1):
            following = workload.steps[workload.steps.index(own[0]) :]
            background = [other for other in following if not other.in_request]
            concurrent = [other for other in background if other.point.app != name or step.in_request]
            may_have_started = any(other.is_effect for other in own[:index]) or not own[-1].in_request
            conflicts = any(step.footprint.conflicts_with(other.footprint) for other in concurrent)
            if may_have_started and conflicts and not step.is_poll:
                pauses[PAUSE, step] = ()
        if (app.works_in_background or workload.is_timer) and app.has_second_copy:
            job_steps = [step for step in own if not step.in_request]
            footprint = union(step.footprint for step in job_steps)
            pauses |= dict.fromkeys(_pauses(workload._replace(steps=job_steps), name, footprint), (name,))
        for (kind, step), copies in pauses.items():
            yield Experiment(workload.schedule, kind, step, second_copies=copies)


def _pauses(
    workload: Workload, app: str, competitor: Footprint, *, shares_process: bool = False
) -> Iterator[tuple[ExperimentKind, Step]]:
    """Yield one pause for each gap between an app's requests in which a competitor can change the result."""
    has_conflicted = workload.direct.conflicts_with(competitor)
    previous: Step | None = None
    exposed = _exposed(workload.steps, competitor)
    for index, step in enumerate(workload.steps):
        if step.point.app == app and step.footprint.conflicts_with(competitor) and _is_then_cached(step, workload):
            yield PAUSE_RESPONSE, step
        conflicts = step.footprint.conflicts_with(competitor) or (index in exposed and step.in_request)
        if step.point.app == app:
            follows_write = bool(previous and previous.is_effect and previous.footprint.conflicts_with(competitor))
            # Requests of one process may share a connection, on which the competitor would wait behind the paused one.
            may_block = shares_process and step.point.traits.shares_connections
            if has_conflicted and (conflicts or follows_write):
                if previous and (step.is_poll or may_block):
                    yield PAUSE_RESPONSE, previous
                elif not step.is_poll:
                    yield PAUSE, step
            if conflicts and step.is_effect and step.is_transaction:
                yield PAUSE_COMMIT, step
            previous = step
        has_conflicted |= conflicts


def published(steps: Sequence[Step]) -> list[Footprint]:
    """Return for each step the data that it makes visible. That of a commit includes what its deletions cascade to."""
    uncommitted: dict[tuple[str, str], Footprint] = {}
    footprints = []
    for step in steps:
        connection = step.point.app, step.point.service
        written = union([uncommitted.pop(connection, Footprint()), Footprint(writes=step.footprint.writes)])
        footprints.append(written if step.is_effect else Footprint())
        if not step.is_effect:
            uncommitted[connection] = written
    return footprints


def _exposed(steps: Sequence[Step], competitor: Footprint) -> range:
    """Return the indexes after the first effect that the competitor can see, up to the last effect of the request."""
    seen = [index for index, data in enumerate(published(steps)) if data.conflicts_with(competitor)]
    effects = [index for index, step in enumerate(steps) if step.is_effect and step.in_request]
    return range(seen[0] + 1, effects[-1] + 1) if seen and effects else range(0)


def _is_then_cached(step: Step, workload: Workload) -> bool:
    """Return whether a step is a query of a task that writes only to Redis, and does so afterwards.

    Some caches stamp an entry with the time at which they get the result, so a pause at the store comes too late.
    """
    if step.point.service not in SQL_SERVICES or step.is_poll:
        return False
    effects = workload.effects
    only_stores = {effect.point.service for effect in effects} == {"redis"}
    return only_stores and workload.steps.index(effects[-1]) > workload.steps.index(step)


async def compete(experiment: Experiment, run: Run) -> str | None:
    """Let the competitor run until it ends or is blocked.

    Return None if it really raced with the paused request, and otherwise the reason why it did not.
    """
    job = {step.point for step in run.trace.steps if not step.in_request}
    usual = run.case.effects(str(experiment.schedule[-1]))
    has_work_left = not run.has_had(usual)
    try:
        await run.deployment.start_second_copies(experiment.second_copies, run.thawable(experiment.second_copies))
    except SecondCopyError as error:
        if not experiment.competitor and _waits_like_a_worker(experiment, run, job):
            return None
        if run.deployment.is_starting:
            await run.deployment.stop(*run.deployment.second_copies.values())
        return str(error)
    if experiment.competitor:
        return await _run_action(experiment, run)
    return await _let_workers_run(experiment, run, job, lambda: has_work_left and run.has_had(usual))


def _waits_like_a_worker(experiment: Experiment, run: Run, job: Collection[Point]) -> bool:
    """Return whether the start of a second worker waits in a statement that a running worker sends too.

    A start that waits elsewhere, for example in a migration, shows nothing about two running workers.
    """
    taps = [run.deployment.second_copies[app].tap for app in experiment.second_copies]
    waiting = [call for call in run.traffic.pending if call.tap in taps and call is not run.trace.hit]
    return any(_is_like_a_worker(call, run, job) for call in waiting)


def _is_like_a_worker(call: Call, run: Run, job: Collection[Point]) -> bool:
    return bool(call.footprint) and (call.point in job or run.traffic.is_polled(call.point))


async def _run_action(experiment: Experiment, run: Run) -> str | None:
    run.trace.after_hit.clear()
    caller = run.call(experiment.competitor, entrance=1)
    await run.wait_until_blocked(caller)
    if _has_overlapped(experiment, run):
        return None
    await run.deployment.wait_at_most(run.deployment.timer_wait, lambda: _has_overlapped(experiment, run))
    await run.wait_until_blocked(caller)
    if _has_overlapped(experiment, run):
        return None
    state = "ended" if caller.has_ended() else "waited inside the application"
    return f"{experiment.competitor} {state}, and sent no conflicting request during the pause"


async def _let_workers_run(
    experiment: Experiment, run: Run, job: Collection[Point], is_taken_over: Callable[[], bool]
) -> str | None:
    deployment, task = run.deployment, experiment.schedule[-1]
    await deployment.wait_at_most(task.wait if isinstance(task, Later) else 0.0)
    # A pause that outlasts its client's timeout shows a failed request, so it ends once the others have done its work.
    await deployment.wait_until(
        lambda: deployment.is_idle(waits.QUIET_MIN if is_taken_over() else run.longest_sleep), sleep=run.longest_sleep
    )
    for app in experiment.second_copies:
        copy = deployment.second_copies[app]
        sent = [call for call in run.trace.after_hit if call.tap is copy.tap and call.footprint]
        # A worker has no port, so its start seems to have ended even while it waits for a lock.
        is_blocked = any(call in run.traffic.pending for call in sent)
        has_looked = any(not is_blocked or _is_like_a_worker(call, run, job) for call in sent)
        # At a stored time, the copy was ready in advance. It may be the paused one, or a standby that rightly sleeps.
        had_its_chance = isinstance(task, Later) and task.is_punctual and copy.is_running
        if not has_looked and not had_its_chance:
            return str(SecondCopyError(app, "did not look for work" if copy.is_running else copy.last_exit))
    return None


def _has_overlapped(experiment: Experiment, run: Run) -> bool:
    hit = run.trace.hit
    calls = [call for call in run.trace.after_hit if not call.is_empty_poll]
    if hit and experiment.step.in_request and experiment.step.point.app in experiment.second_copies:
        # Requests from the paused copy do not come from the competitor.
        calls = [call for call in calls if call.tap is not hit.tap]
    return any(call.footprint.conflicts_with(experiment.contested) for call in calls)
