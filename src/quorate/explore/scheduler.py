"""Hands the experiments to the jobs, and spares them the runs whose results are already known."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from quorate.explore import plan
from quorate.explore.baseline import Baseline
from quorate.explore.events import Cleared, Confirmed, Progressed, SearchEvent, Suspected
from quorate.explore.plan import Experiment, Kind, Schedule
from quorate.explore.recording import Survey
from quorate.explore.runner import Job
from quorate.explore.timers import TimerProbe
from quorate.explore.trials import RUN_ERRORS, Examination, untried
from quorate.explore.verdict.findings import Result, Severity, Trial, Verdict, same_cause

_EQUIVALENT_KILLS: Final = {Kind.ERROR: Kind.KILL_BEFORE, Kind.LOST_RESPONSE: Kind.KILL_AFTER}


class Limits(NamedTuple):
    """The options of a search that select its experiments."""

    deadline: float
    """The monotonic time after which no experiment begins."""
    replay: str
    command: str


@dataclass
class _Suspicion:
    """A wrong outcome before any recovery. Outcomes with the same cause and symptom share its confirmation."""

    trial: Trial
    confirmed: Trial | None = None
    """The result of the confirmation, once it has ended."""
    similar: list[Examination] = field(default_factory=list)
    """The outcomes that wait for that result."""


class Scheduler:
    """The queue of one search. Each job calls ``serve``. ``first_job`` must be the one that has recorded first."""

    def __init__(
        self,
        first_job: Job,
        baseline: Baseline,
        survey: Survey,
        result: Result,
        limits: Limits,
        emit: Callable[[SearchEvent], None],
    ) -> None:
        self.workloads = list(survey.workloads)
        self._first_job = first_job
        self._baseline = baseline
        self._survey = survey
        self._result = result
        self._limits = limits
        self._emit = emit
        self._queue: list[Experiment] = []
        self._planned: set[Experiment] = set()
        self._suspicions: list[_Suspicion] = []
        self._unconfirmed: list[tuple[Examination, Trial]] = []
        self._busy_jobs = 0
        self._changed = asyncio.Event()
        self._may_report = False
        self._reported = 0
        self._plan()

        self._timer_probe = TimerProbe(baseline, survey)
        self._unprobed: list[Schedule] = []
        has_found_replay = limits.replay and self._queue
        if first_job.can_pass_time and first_job.profile.recovering_apps and not has_found_replay:
            self._unprobed = [(), *(workload.schedule for workload in survey.workloads)]

    def _plan(self) -> None:
        for experiment in plan.experiments(self.workloads, self._survey.apps, races=self._first_job.scenario.races):
            is_chosen = not self._limits.replay or experiment.id == self._limits.replay
            if is_chosen and experiment not in self._planned:
                self._planned.add(experiment)
                self._queue.append(experiment)
        self._queue.sort(key=plan.priority)
        self._report()

    async def serve(self, job: Job) -> None:
        """Keep a job busy until all experiments have their verdicts, or the budget has ended."""
        if job is self._first_job:
            await job.watch_for_late_work()
            self._may_report = True
            self._report()
        while time.monotonic() < self._limits.deadline:
            if not self._queue and not self._unprobed:
                if not self._busy_jobs:
                    return
                self._changed.clear()
                await self._changed.wait()  # A busy job may still add experiments.
                continue
            self._busy_jobs += 1
            has_races = self._queue and self._queue[0].kind.is_race
            if self._unprobed and not has_races:
                await self._probe_timers(job, self._unprobed.pop(0))
            else:
                await self._examine(job, self._take(job))
            self._busy_jobs -= 1
            self._changed.set()

    def conclude(self) -> None:
        """Complete the result, also if the search was interrupted."""
        result = self._result
        for examination, trial in self._unconfirmed:
            latest = examination.verdict()  # The baseline may have learned the noise since then.
            result.add(trial if latest.verdict is Verdict.WRONG and not result.finding_for(latest) else latest)
        for suspicion in self._suspicions:
            if suspicion.confirmed is None:
                result.add(replace(suspicion.trial, verdict=Verdict.UNCONFIRMED))
            # A budget must not excuse an outcome that was wrong, and was still waiting for its own confirmation.
            for other in suspicion.similar:
                if other.experiment in self._queue:
                    self._queue.remove(other.experiment)
                    result.add(replace(other.verdict(), verdict=Verdict.UNCONFIRMED))
        result.untried = len(self._planned) - len(result.trials) + len(self._unprobed)

    def _take(self, job: Job) -> Experiment:
        """Remove the next experiment from the queue. A job stays with the pairs that it has already recorded."""
        rank = plan.priority(self._queue[0])
        equals = [experiment for experiment in self._queue if plan.priority(experiment) == rank]
        chosen = min(equals, key=lambda experiment: self._baseline.cost(job, experiment))
        self._queue.remove(chosen)
        return chosen

    async def _probe_timers(self, job: Job, actions: Schedule) -> None:
        try:
            workload = await self._timer_probe.probe(job, actions)
        except RUN_ERRORS as error:
            job.replace_processes()
            self._result.gaps.append(
                f"Work that a timer starts. Set later = false to do without it. With a later clock, {error}"
            )
            return
        if workload:
            self.workloads.append(workload)
            self._plan()

    async def _examine(self, job: Job, experiment: Experiment) -> None:
        examination = Examination(job, self._baseline, experiment, self._limits.command)
        trial = await examination.attempt()
        self._skip_equivalent_kill(examination, trial)
        if trial.verdict is not Verdict.WRONG:
            self._add(examination, trial)
            return
        known = [suspicion for suspicion in self._suspicions if _resembles(trial, suspicion.trial)]
        confirmed = [suspicion.confirmed for suspicion in known if suspicion.confirmed]
        wrong = next((other for other in confirmed if other.verdict is Verdict.WRONG), None)
        if wrong:
            self._add_similar(examination, wrong)
        elif known and not confirmed:
            known[0].similar.append(examination)
        else:
            await self._confirm(examination, trial, is_new=not known and not self._result.finding_for(trial))

    async def _confirm(self, examination: Examination, trial: Trial, *, is_new: bool) -> None:
        suspicion = _Suspicion(trial)
        self._suspicions.append(suspicion)
        if is_new:
            self._emit(Suspected(trial))
        confirmed = suspicion.confirmed = await examination.confirm(self._result.finding_for)
        self._add(examination, confirmed)
        if is_new and confirmed.verdict not in (Verdict.WRONG, Verdict.UNCONFIRMED):
            self._emit(Cleared(confirmed))
        for other in suspicion.similar:
            latest = other.verdict()
            if latest.verdict is not Verdict.WRONG:
                self._add(other, latest)
            elif confirmed.verdict is Verdict.WRONG:
                self._add_similar(other, confirmed)
            else:
                self._queue.insert(0, other.experiment)

    def _add(self, examination: Examination, trial: Trial) -> None:
        if trial.verdict is Verdict.UNCONFIRMED:
            self._unconfirmed.append((examination, trial))
        else:
            self._result.add(trial)
        self._report()

    def _add_similar(self, examination: Examination, confirmed: Trial) -> None:
        self._result.add(examination.verdict(), like=confirmed)
        self._report()

    def _skip_equivalent_kill(self, examination: Examination, trial: Trial) -> None:
        """Skip a kill if the error at its step has ended the request, because the kill would leave the same data."""
        experiment, profile = examination.experiment, self._first_job.profile
        kill = experiment._replace(kind=_EQUIVALENT_KILLS.get(experiment.kind, experiment.kind))
        has_ended = examination.stopped_at_fault and not any(action.succeeded for action in trial.actions)
        if has_ended and profile.is_synchronous and not profile.recovering_apps and kill in self._queue:
            self._queue.remove(kill)
            self._result.add(replace(untried(kill, self._limits.command), verdict=Verdict.EQUIVALENT))

    def _report(self) -> None:
        findings = [found for found in self._result.findings if found.trial.severity is Severity.DATA_LOSS]
        while self._may_report and self._reported < len(findings):
            self._emit(Confirmed(findings[self._reported]))
            self._reported += 1
        self._emit(Progressed(len(self._result.trials) + len(self._unconfirmed), len(self._planned)))


def _resembles(trial: Trial, other: Trial) -> bool:
    return same_cause(trial, other) and (trial.symptom, trial.severity) == (other.symptom, other.severity)
