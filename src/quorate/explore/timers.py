"""Finds the work that time starts, such as a job that becomes due, so that faults can be injected into it too.

The search runs an action, and restarts the apps with a later clock. Most schedulers look for due work when they start,
or poll for it. Some sleep for a minute first, so the search then restarts them once more, with a fast clock. That run
only shows that there is such work: the experiments wait for it in real time, because a pause would end every lease.
"""

import asyncio
from collections.abc import Sequence

from quorate.explore import timings
from quorate.explore.application.apps import ApplicationError
from quorate.explore.baseline import Baseline
from quorate.explore.data import Change, ChangeKind, DataEntry
from quorate.explore.plan import Later, Point, Schedule, Workload
from quorate.explore.recording import Survey, common_steps
from quorate.explore.runner import Job, Recording, effects_of
from quorate.explore.verdict.comparison import Checker
from quorate.explore.verdict.noise import without_ids_and_times


class TimerProbe:
    """Lets time pass after the seed, which must come first, and after each action."""

    def __init__(self, baseline: Baseline, survey: Survey) -> None:
        self._baseline = baseline
        self._survey = survey
        self._start_effects = effects_of(survey.start.steps)
        self._seed_effects: set[tuple[Point, int]] = set()
        self._has_probed_seed = asyncio.Event()

    async def probe(self, job: Job, actions: Schedule) -> Workload | None:
        """Return the work that time starts after some actions, unless the seed alone leads to the same work."""
        try:
            return await self._probe(job, actions)
        finally:
            if not actions:
                self._has_probed_seed.set()

    async def _probe(self, job: Job, actions: Schedule) -> Workload | None:
        polling = max(map(job.poll_interval, job.profile.recovering_apps))
        later = Later(job.scenario.later, wait=timings.SLEEP_MARGIN * polling)
        fast = () if job.scenario.quiet else (Later(speed=timings.FAST_CLOCK),)
        recordings = await job.record((*actions, later, *fast))
        if actions:
            await self._has_probed_seed.wait()
        before = recordings[len(actions) - 1].observation.data if actions else job.seed
        prompt, slow = recordings[len(actions)], recordings[-1]
        has_prompt_work = self._has_new_work(job, before, prompt, is_slow=False)
        if fast and self._has_new_work(job, prompt.observation.data, slow, is_slow=True):
            later = await self._measure_sleep(job, actions, slow)
            prompt = await self._baseline.record(job, (*actions, later))
        elif has_prompt_work:
            self._baseline.add(job, prompt)
        else:
            return None
        again = await self._baseline.record(job, (*actions, later))
        workload = common_steps(prompt.workload, again.workload)
        at_each_start = {(step.point, step.occurrence, step.is_effect) for step in self._survey.start.steps}
        # A read at the start may be the one that finds the work, so the plan needs it as a conflict.
        own = [step for step in workload.steps if (step.point, step.occurrence, True) not in at_each_start]
        return workload._replace(steps=own)

    async def _measure_sleep(self, job: Job, actions: Schedule, fast: Recording) -> Later:
        """Wait in real time for the work that the fast clock has shown."""
        longest = Later(job.scenario.later, wait=timings.FAST_CLOCK * timings.TIMER_WAIT)
        expected = job.profile.effects[longest] = effects_of(fast.workload.steps) - self._start_effects
        started = job.deployment.clock.now
        recordings = await job.record((*actions, longest))
        if not expected & effects_of(recordings[-1].workload.steps):
            raise ApplicationError("the apps wrote under a fast clock, but did not repeat that in real time")
        return longest._replace(wait=job.deployment.clock.now - started)

    def _has_new_work(self, job: Job, before: Sequence[DataEntry], recording: Recording, *, is_slow: bool) -> bool:
        """Return whether time has started work. This also learns the fields that mere housekeeping changes."""
        checker = Checker(self._baseline.noise, job.seed, ())
        by_actions = {change.entry.resource for write in self._survey.writes for change in checker.changes(*write)}
        has_work = False
        for change in checker.changes(before, recording.observation.data):
            is_own_record = change.expected is not None and change.entry.resource not in by_actions
            if is_own_record and (is_slow or _changes_only_ids_and_times(change)):
                for column in change.columns:
                    self._baseline.noise.learn_housekeeping(change.entry.resource, column)
            elif change.entry.ttl is None and not (is_slow and change.kind is ChangeKind.MISSING):
                has_work = True

        steps = recording.workload.steps
        effects = {(step.point, step.occurrence) for step in steps if step.is_effect}
        is_new = not effects <= self._seed_effects
        if has_work and isinstance(recording.workload.schedule[0], Later):
            self._seed_effects |= effects
        return has_work and is_new


def _changes_only_ids_and_times(change: Change) -> bool:
    assert change.expected is not None
    versions = [change.entry.fields, change.expected.fields]
    return all(
        len({without_ids_and_times(fields.get(name, "")) for fields in versions}) == 1 for name in change.columns
    )
