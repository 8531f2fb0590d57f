"""Finds work that a timer starts, such as a scheduled job, so that faults can be injected into it too.

The search runs an action, and sets the clocks forward. Most schedulers look for due work at startup, or poll for it.
Some sleep for a minute first, so the search then lets the next few minutes pass quickly. That is used only to discover
the work. The experiments wait for it at the usual speed, because otherwise every lease would expire during a pause.

Some schedulers drop a job that is overdue: APScheduler allows one second. So if the action has stored a future time,
the search also lets the clocks run up to that time.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.workload import Later, Point, Schedule, Workload, effects_of
from quorate.explore.common import waits
from quorate.explore.common.data import Change, ChangeKind, DataEntry
from quorate.explore.common.footprints import Footprint, union
from quorate.explore.common.tasks import together
from quorate.explore.judge.comparison import changes_between
from quorate.explore.judge.noise import Noise, Writes, stored_times, without_ids_and_times
from quorate.explore.learn.alone import common_steps
from quorate.explore.plan.order import Subject
from quorate.explore.run.experiment import Experiment
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Recording, Runner
from quorate.explore.scheduler import Batch, Source

_STORED_TIMES_MAX: Final = 3
"""The number of an action's future times that are tried. Most are only expiry times."""


class TimerProbe:
    """Advances the clock after an action, to see which work becomes due.

    Args:
        oracle: The oracle of the case.
        writes: The changes that its actions make.
        start: The requests that the apps send whenever they start.
        plan: Returns the experiments of the case, given the work that was found.
    """

    def __init__(
        self,
        oracle: Oracle,
        writes: Sequence[Writes],
        start: Workload,
        plan: Callable[[Sequence[Workload]], Sequence[Experiment]],
    ) -> None:
        self._oracle = oracle
        self._writes = writes
        self._start = start
        self._plan = plan
        self._start_effects = effects_of(start.steps)
        self._seed_effects: Counter[Point] = Counter()
        self._has_probed_seed = asyncio.Event()

    def sources(self) -> list[Source]:
        """Return the probes of the case.

        The work that the seed alone causes is probed first, so that it is not tested again with each action. A recorded
        request has a seed of its own, so there that would save nothing.
        """
        case = self._oracle.case
        schedules: list[Schedule] = [(action,) for action in case.actions]
        if case.is_recorded:
            self._has_probed_seed.set()
        else:
            schedules.insert(0, ())
        name = "Work that a timer starts after {}. Set later = false to do without it. With a later clock"
        return [
            Source(
                name.format(next(iter(schedule), "the setup")),
                partial(self._prepare, schedule),
                self._subjects,
                case.id,
                is_probe=True,
            )
            for schedule in schedules
        ]

    @property
    def _subjects(self) -> set[Subject]:
        return {Subject("timers", app) for app in self._oracle.case.profile.recovering_apps}

    async def _prepare(self, actions: Schedule, runner: Runner) -> Batch:
        try:
            overdue = await self._probe(runner, actions)
        finally:
            if not actions:
                self._has_probed_seed.set()
        name = f"The work at the future times that {', '.join(map(str, actions))} stores"
        further = (
            [Source(name, partial(self._prepare_stored_times, actions, overdue), self._subjects, self._oracle.case.id)]
            if actions
            else []
        )
        workloads = [overdue] if overdue else []
        return Batch(self._oracle, self._plan(workloads), workloads, further)

    async def _prepare_stored_times(self, actions: Schedule, overdue: Workload | None, runner: Runner) -> Batch:
        workloads = await self._probe_stored_times(runner, actions, overdue)
        return Batch(self._oracle, self._plan(workloads), workloads)

    async def _probe(self, runner: Runner, actions: Schedule) -> Workload | None:
        """Return the work that becomes due after the actions, or None if they add nothing to the seed's own work."""
        await self._oracle.load(runner)
        later = Later(runner.scenario.later, wait=runner.polling_wait)
        fast = (Later(speed=waits.FAST_CLOCK),) if runner.uses_fast_clock else ()
        recordings = await runner.record((*actions, later, *fast))
        if recordings[0].failure and runner.replace_disturbed_processes():
            recordings = await runner.record((*actions, later, *fast))
        if recordings[0].failure:
            raise ApplicationError(recordings[0].failure)
        if actions:
            await self._has_probed_seed.wait()
        before = recordings[len(actions) - 1].observation.data if actions else runner.seed
        prompt, slow = recordings[len(actions)], recordings[-1]
        has_prompt_work = self._has_new_work(runner, before, prompt, is_slow=False)
        slow_later = None
        if fast and self._has_new_work(runner, prompt.observation.data, slow, is_slow=True):
            slow_later = await self._measure_sleep(runner, actions, slow, before)
        if slow_later:
            later = slow_later
            prompt = await self._oracle.record(runner, (*actions, later))
        elif has_prompt_work:
            self._oracle.add(runner, prompt)
        else:
            return None
        again = await self._oracle.record(runner, (*actions, later))
        workload = common_steps(prompt.workload, again.workload)
        if not actions:
            self._seed_effects = effects_of(workload.steps)
        at_each_start = {(step.point, step.occurrence, step.is_effect) for step in self._start.steps}
        # Drop the effects that every startup has, but keep the reads. One of them may find the due work, and the plan
        # needs it to detect conflicts.
        own = [step for step in workload.steps if (step.point, step.occurrence, True) not in at_each_start]
        return workload._replace(steps=own)

    async def _probe_stored_times(self, runner: Runner, actions: Schedule, overdue: Workload | None) -> list[Workload]:
        """Return the work at the future times that the actions store, unless ``overdue`` has the same effects."""
        clocks = runner.deployment.application.clocks
        if clocks is None or not runner.profile.recovering_apps - runner.fixed_clocks:
            return []
        await self._oracle.load(runner)
        data = (await runner.record(actions))[-1].observation.data
        times = stored_times(entry for entry in data if entry.ttl is None) - stored_times(runner.seed)
        future = [time for time in times if time > clocks.unix_time() + waits.TIMER_WAIT]
        # The run has lasted for some seconds, which must not change the delays.
        began_at = clocks.unix_time() - (runner.deployment.clock.elapsed - runner.latest_run.began_at)
        delays = {_rounded(time - began_at) for time in future}
        known = set(effects_of(overdue.steps if overdue else ())) | set(self._seed_effects)
        workloads = []
        for delay in sorted(delay for delay in delays if delay <= runner.scenario.later)[:_STORED_TIMES_MAX]:
            schedule = (*actions, Later(delay, wait=runner.polling_wait, is_punctual=True))
            *_, before, first = await runner.record(schedule)
            is_known = set(effects_of(first.workload.steps)) <= known
            if not is_known and self._has_new_work(runner, before.observation.data, first, is_slow=False):
                self._oracle.add(runner, first)
                workloads.append(common_steps(first.workload, (await self._oracle.record(runner, schedule)).workload))
        return workloads

    async def _measure_sleep(
        self, runner: Runner, actions: Schedule, fast: Recording, before: Sequence[DataEntry]
    ) -> Later | None:
        """Wait in real time for the work that the fast clock has shown. Return None if it does not come in time."""
        expected = frozenset(effects_of(fast.workload.steps) - self._start_effects)
        longest = Later(runner.scenario.later, wait=waits.SLOW_TIMER, until=expected)
        started = runner.deployment.clock.now
        recordings = await runner.record((*actions, longest))
        if not self._has_new_work(runner, before, recordings[-1], is_slow=True):
            return None
        return Later(runner.scenario.later, wait=runner.deployment.clock.now - started)

    def _has_new_work(
        self, runner: Runner, before: Sequence[DataEntry], recording: Recording, *, is_slow: bool
    ) -> bool:
        """Return whether advancing the clock has started real work.

        Renewing a lease does not count as work. With ``is_slow``, deleting old data does not count either.
        """
        noise = self._oracle.noise
        by_actions = _written_by_actions(noise, self._writes)
        changes = changes_between(noise, before, recording.observation.data)
        in_use = by_actions | {change.entry.resource for change in changes if not _changes_only_ids_and_times(change)}
        noise.housekeeping |= {change.entry.resource for change in changes} - in_use
        lasting = [change for change in changes if change.entry.resource in in_use and change.entry.ttl is None]
        has_work = any(not (is_slow and change.kind is ChangeKind.MISSING) for change in lasting)
        return has_work and not effects_of(recording.workload.steps) <= self._seed_effects


async def learn_housekeeping(runners: Sequence[Runner], noise: Noise, writes: Sequence[Writes]) -> None:
    """Learn which data slow timers change by themselves, and exclude it from comparisons.

    Such a timer could fire during any experiment and cause a false alarm. Three runs with a fast clock find this data:

    1. The apps stay idle. Anything that they write, such as a leader's lease, is housekeeping.
    2. An action runs, and then the apps are restarted. Anything that they write is the action's real work.
    3. An action runs without a restart afterwards. Anything beyond the second run was flushed from memory, as metrics
       are, and is housekeeping too.
    """
    profile = runners[0].profile
    if not (runners[0].uses_fast_clock and profile.background_apps and profile.restarts.may_write_later):
        return
    action, fast = next(iter(runners[0].case.actions)), Later(speed=waits.FAST_CLOCK)
    idle, from_data, from_memory = (fast,), (action, Later(), fast), (fast, action)
    waiting: list[Schedule] = [idle, from_data, from_memory]
    changed: dict[Schedule, set[str]] = {}

    async def serve(runner: Runner) -> None:
        while waiting:
            schedule = waiting.pop()
            # Some programs do not run under a fast clock. The probe reports that.
            with suppress(ApplicationError):
                if schedule is from_memory:
                    observation = await runner.record_with_fast_clock(action)
                else:
                    observation = (await runner.record(schedule))[-1].observation
                entries = [change.entry for change in changes_between(noise, runner.seed, observation.data)]
                if schedule is from_memory and _has_other_result(noise, writes, observation.data):
                    entries = []  # The fast clock has changed the action's result, so this run cannot be trusted.
                changed[schedule] = {entry.resource for entry in entries if not entry.kind.is_message}
            if runner.deployment.needs_new_processes:  # They may have a fast clock, which keeps a processor busy.
                await runner.deployment.stop(*runner.deployment.running)

    await together(map(serve, runners))
    if changed.keys() == {idle, from_data, from_memory}:
        unprompted = changed[idle] | (changed[from_memory] - changed[from_data])
        noise.housekeeping |= unprompted - _written_by_actions(noise, writes)


async def idle_footprint(runner: Runner) -> Footprint | None:
    """Return the data that the idle apps touch at a later time and in the minutes after it, or None if that fails."""
    if not runner.can_pass_time:
        return Footprint()
    fast = (Later(speed=waits.FAST_CLOCK),) if runner.uses_fast_clock else ()
    try:
        recordings = await runner.record((Later(runner.scenario.later, wait=runner.polling_wait), *fast))
    except ApplicationError:  # Some programs do not run with a later clock. The probes report that.
        runner.replace_processes()
        return None
    return union(recording.workload.footprint for recording in recordings)


def _rounded(delay: float) -> int:
    """Return a delay in round seconds or minutes, so that the ids of its experiments are the same in every search."""
    unit = 10 if delay < 100 else 60
    return round(delay / unit) * unit


def _has_other_result(noise: Noise, writes: Sequence[Writes], data: Sequence[DataEntry]) -> bool:
    """Return whether a run of the first action has left more or fewer entries than its recording has."""
    return not _written_by_actions(noise, writes).isdisjoint(noise.uneven(writes[0].after, data))


def _written_by_actions(noise: Noise, writes: Sequence[Writes]) -> set[str]:
    return {change.entry.resource for write in writes for change in changes_between(noise, *write)}


def _changes_only_ids_and_times(change: Change) -> bool:
    if change.expected is None:
        return False
    versions = [change.entry.fields, change.expected.fields]
    return all(
        len({without_ids_and_times(fields.get(name, "")) for fields in versions}) == 1 for name in change.columns
    )
