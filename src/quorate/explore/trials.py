"""Turns an experiment into a verdict. No run is wrong before recovery has had its chance, and a replay agrees."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

from quorate.explore.clock import MISSING, Clock
from quorate.explore.findings import ActionResult, Trial, Verdict, same_cause
from quorate.explore.job import TIMER_WAIT, Job
from quorate.explore.plan import Experiment, Kind
from quorate.explore.processes import ApplicationError
from quorate.explore.stores.store import StoreBusyError
from quorate.explore.verdict import DataChecker

_LATER: Final = 2 * 3600
_SHIFTS: Final = (_LATER, 2 * _LATER)
"""A job queue may mark a job as lost in one pass, and act on that only in the next."""
_RECOVERY_WAIT: Final = 1.0


def _symptom(trial: Trial) -> str:
    return trial.difference.signature if trial.difference else ""


@dataclass(frozen=True)
class Examiner:
    """Runs and judges experiments."""

    checker: DataChecker
    clock: Clock | None
    replay: str
    """The command of the search, to which ``--replay`` is added."""
    is_explained: Callable[[Trial], object]
    """Whether a confirmed finding has the same cause as a wrong outcome, which then needs no replay."""
    _confirmed: list[Trial] = field(default_factory=list)
    """The confirmed wrong outcomes, as they were before any recovery."""

    async def examine(self, job: Job, experiment: Experiment, *, may_postpone: bool) -> Trial | None:
        """Return the verdict, or None to postpone the restarts for an outcome that resembles a confirmed one."""
        started = time.monotonic()
        try:
            trial = first = await self._reach(job, experiment)
            if first.verdict is Verdict.WRONG:
                if may_postpone and any(same_cause(first, known) for known in self._confirmed):
                    return None
                trial = await self._confirm(job, experiment, first)
            if trial.verdict is Verdict.WRONG:
                self._confirmed.append(first)
        except (ApplicationError, StoreBusyError) as error:
            job.needs_restart = True
            trial = replace(self._blank(experiment), verdict=Verdict.UNDECIDED, failure=str(error))
        return replace(trial, duration=time.monotonic() - started)

    async def _reach(self, job: Job, experiment: Experiment) -> Trial:
        first = await self._attempt(job, experiment, _RECOVERY_WAIT)
        if first.verdict is Verdict.NOT_REACHED:
            # An earlier fault may have ended a thread, or filled a cache.
            job.needs_restart = True
            first = await self._attempt(job, experiment, _RECOVERY_WAIT)
        return first

    async def _confirm(self, job: Job, experiment: Experiment, first: Trial) -> Trial:
        trial = await self._recovered(job, first)
        if trial.verdict is not Verdict.WRONG or self.is_explained(trial):
            return trial

        # This would be a new finding, which is worth a long wait, and a replay on new processes.
        wait = _RECOVERY_WAIT if job.scenario.quiet else TIMER_WAIT
        await job.linger(wait)
        if (late := await self._checked(job, first, Verdict.RECOVERED)).verdict is not Verdict.WRONG:
            return late
        job.needs_restart = True
        again = await self._attempt(job, experiment, wait)
        job.needs_restart = True
        if again.verdict is Verdict.WRONG and _symptom(again) != _symptom(first):
            again = await self._recovered(job, again)
        return trial if again.verdict is Verdict.WRONG else replace(trial, verdict=Verdict.UNCONFIRMED)

    def _blank(self, experiment: Experiment) -> Trial:
        step = experiment.step
        return Trial(
            experiment.kind.value,
            str(step.point),
            Verdict.NOT_REACHED,
            actions=[ActionResult(experiment.action, False)],
            process=step.point.process,
            occurrence=step.occurrence,
            race=experiment.kind is Kind.RACE,
            replay=f"{self.replay} --replay {experiment.id}",
        )

    async def _attempt(self, job: Job, experiment: Experiment, wait: float) -> Trial:
        """Run an experiment. If the data is wrong, wait longer and look again."""
        trial = self._blank(experiment)
        run, results = await job.perform(experiment)
        if not run.fired:
            return trial
        trial = await self._checked(job, replace(trial, actions=results), Verdict.PASSED)
        if trial.verdict is Verdict.WRONG:
            await job.linger(job.quiet + job.longest_sleep + wait)
            trial = await self._checked(job, trial, Verdict.PASSED)
        return replace(trial, events=list(run.events))

    async def _checked(self, job: Job, trial: Trial, if_right: Verdict) -> Trial:
        checked = self.checker.check(await job.observe(trial.actions))
        failure = await job.check()
        difference = checked.difference
        if failure:
            verdict, difference = Verdict.WRONG, None if checked.accepted else difference
        elif checked.accepted:
            verdict = Verdict.ACCEPTED
        else:
            verdict = Verdict.WRONG if difference else if_right
        return replace(trial, verdict=verdict, difference=difference, failure=failure, repeated=checked.repeated)

    async def _recovered(self, job: Job, trial: Trial) -> Trial:
        """Restart the apps, first now and then later, until the data is right."""
        await job.let_consumers_commit()
        outcomes = []
        for shift in (0, *_SHIFTS) if self.clock else (0,):
            job.application.set_clock(self.clock if shift else None, shift)
            await job.restart(_LATER if shift else 0)
            await job.linger(max(job.longest_sleep, _RECOVERY_WAIT))
            outcome = await self._checked(job, trial, Verdict.RECOVERED)
            if outcome.verdict is not Verdict.WRONG:
                return outcome
            outcomes.append(outcome)
        # A later clock also starts work that has nothing to do with the fault, so the smallest difference is shown.
        clearest = min(reversed(outcomes), key=lambda one: len(one.difference.changes) if one.difference else 0)
        return replace(clearest, recovery=self._chances(job))

    def _chances(self, job: Job) -> str:
        if self.clock:
            return (
                "The search waited, and restarted the apps at once, 2 hours later and 4 hours later. It cannot move "
                "the clocks of Go, of Node.js with librdkafka, of static programs, and of servers, such as SQL's now()."
            )
        reason = "the scenario has later = false" if job.scenario.later is False else MISSING
        return f"The search waited, and restarted the apps. It did not move their clock, because {reason}."
