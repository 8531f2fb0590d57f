"""Runs one experiment and decides its verdict.

To avoid false alarms, a difference is reported only if it remains after three checks:

- The fault-free runs are repeated on the same processes, in case the difference is noise.
- The experiment is replayed, in case the difference was an accident.
- The apps are restarted and given time, in case they repair the data by themselves.

If a check ends with an error, the difference is still reported, together with that error. Most doubts are reported
without these checks, because they accuse nothing.

A run whose data is right is still wrong if the application does not work afterwards: see ``liveness``.
"""

import sys
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.events import Event, Operation
from quorate.explore.application.executables import FIXED_CLOCK
from quorate.explore.application.idle import now
from quorate.explore.application.workload import Later, Point
from quorate.explore.common import waits
from quorate.explore.common.data import ActionResult, ChangeKind, Observation
from quorate.explore.common.footprints import stable_name
from quorate.explore.common.language import tr
from quorate.explore.explain import library_data
from quorate.explore.explain.anomalies import explain
from quorate.explore.explain.findings import ExperimentOutcome, Severity, Verdict
from quorate.explore.explain.known_findings import Known
from quorate.explore.explain.ranking import severity_of
from quorate.explore.judge.comparison import Checker
from quorate.explore.judge.noise import is_named, stored_times
from quorate.explore.run import liveness
from quorate.explore.run.case import Case
from quorate.explore.run.experiment import NEEDLESS, Experiment
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import ExperimentRun, Runner
from quorate.explore.services.store import StoreError
from quorate.runtime.process.faketime import MISSING

_REPLAYS: Final = 2
_REAL_WAIT_MAX: Final = 3 * waits.SLOW_TIMER
"""The longest wait for timers in real time. It covers a lease, the timer that notices its end, and a delayed retry."""
RUN_ERRORS: Final = (ApplicationError, StoreError)
"""The errors that end one run, but not the search."""


class _Snapshot(NamedTuple):
    """The state of a run at one moment. It is compared again whenever the oracle has learned more."""

    run: ExperimentRun
    observation: Observation
    failed_check: str | None
    recovery: Sequence[Later]
    clock_shift: int


def untried(experiment: Experiment, case: Case, command: str) -> ExperimentOutcome:
    """Return the outcome of an experiment that has not run yet.

    ``command`` is the search's command line, from which the replay command is built.
    """
    step, task = experiment.step, experiment.schedule[-1]
    names = [name for name in (*experiment.schedule, experiment.competitor) if isinstance(name, str) and name]
    is_first_effect = step.point in list(case.effects(str(task)))[:1] and step.in_request
    return ExperimentOutcome(
        experiment.kind.label,
        str(step.point),
        Verdict.NOT_TESTED,
        actions=[ActionResult(name, False) for name in names],
        app=step.point.app,
        occurrence=step.occurrence,
        when=str(task) if isinstance(task, Later) else "",
        race=experiment.has_race,
        has_competitor=bool(experiment.competitor),
        expires_session=experiment.kind.expires_session,
        with_own_job=experiment.kind.is_race and not (experiment.competitor or experiment.second_copies),
        replay=f"{command} --replay {case.id}{experiment.id}",
        may_be_optional=case.is_recorded and not is_first_effect and step.point.app not in case.profile.background_apps,
    )


class Examination:
    """Runs and judges one experiment on one runner.

    Call ``attempt`` first. If the outcome is wrong, call ``confirm`` before the runner performs any other run.
    """

    def __init__(self, runner: Runner, oracle: Oracle, experiment: Experiment, command: str, known: Known) -> None:
        self._known = known
        self._excuses_bookkeeping = False
        self._timers_data: set[str] = set()
        """The resources that no fault-free run changes, and that have begun to differ only during the recovery."""
        self._aged_data: set[str] = set()
        """The resources that change in a fault-free run too, if it lasts as long as the experiment."""
        self._usual_events: Sequence[Event] = ()
        """The events of a fault-free run with their stacks, if those of the replay do not show who writes what."""
        self.experiment = experiment
        self.stopped_at_fault = False
        self._has_tried_recovery = False
        self._runner = runner
        self.oracle = oracle
        self._blank = untried(experiment, oracle.case, command)
        self._started_at = now()
        self._real_wait = 0.0
        """The seconds for which the recovery has waited for the timers of apps whose clocks cannot be moved."""
        self._snapshots: list[_Snapshot] = []
        """The states of the run before and during recovery. The run passes if any of these states is correct."""
        self._stall: ExperimentOutcome | None = None
        """The outcome if the application has not worked again after the run."""
        self._had_earlier_fault = False
        """Whether the run's processes had been disturbed before it."""

    async def attempt(self) -> ExperimentOutcome:
        runner = self._runner
        try:
            await self.oracle.load(runner)
            # For recorded requests, most noise is already known from replaying each request alone. A second fault-free
            # run is therefore needed only if the outcome is wrong.
            await self.oracle.prepare(runner, self.oracle.schedules(self.experiment), twice=not runner.case.is_recorded)
            await self.oracle.prepare(runner, self.experiment.overdue_schedules)
            snapshot = await self._run()
            if not snapshot.run.was_injected:
                await self.oracle.record(runner, self.experiment.schedule)
                if self.oracle.is_irregular(runner, self.experiment):
                    return replace(self._blank, verdict=Verdict.IRREGULAR)
                runner.replace_processes()  # An earlier fault may have ended a thread, or filled a cache.
                snapshot = await self._run()
            if snapshot.run.untested_reason == NEEDLESS:
                return replace(self._blank, verdict=Verdict.EQUIVALENT)
            self._snapshots, self.stopped_at_fault = [snapshot], snapshot.run.stopped_at_fault
            if not self._is_wrong():
                await self._look_for_stall(snapshot)
        except RUN_ERRORS as error:
            runner.replace_processes()
            return replace(self._blank, verdict=Verdict.UNDECIDED, failure=str(error))
        return self.verdict()

    async def confirm(self, is_explained: Callable[[ExperimentOutcome], object]) -> ExperimentOutcome:
        """Check whether a wrong outcome is a real bug, and return the final outcome.

        The replay is skipped if ``is_explained`` says that a confirmed finding has the same cause.
        """
        outcome = self._stall or await self._confirm_difference(is_explained)
        has_recovered = outcome.verdict not in (Verdict.WRONG, Verdict.UNCONFIRMED)
        try:
            if has_recovered and liveness.applies_to(self.experiment, self._runner):
                await self._look_for_stall(await self._run())  # The recovery's restart may have hidden one.
            if self._stall and self._is_wrong() and not is_explained(self._stall):
                return await self._confirm_stall()
        except RUN_ERRORS as error:
            self._runner.replace_processes()
            if self._stall is None:
                return replace(self._blank, verdict=Verdict.UNDECIDED, failure=str(error))
            return replace(self._stall, recovery=tr("The confirmation did not finish: {error}", error=error))
        return self._stall or outcome

    async def _confirm_difference(self, is_explained: Callable[[ExperimentOutcome], object]) -> ExperimentOutcome:
        try:
            # After a failure, a restart often completes the missing work, so recovery is tried first. It rarely helps
            # after a race.
            if not self.experiment.kind.is_race:
                await self._recover()
            malfunctions = self.oracle.malfunctions[self._runner]
            await self._repeat_fault_free_runs(is_explained)
            if self._is_wrong() and self.oracle.malfunctions[self._runner] > malfunctions:
                await self._run_on_new_processes()
            if self._is_wrong() and not is_explained(self.verdict()):
                if not await self._replay():
                    outcome = self._final_verdict()
                    return replace(outcome, verdict=Verdict.UNCONFIRMED) if self._is_wrong() else outcome
                # In production, no restart follows a race, so only background work could repair the damage.
                if self.experiment.kind.is_race and self._runner.profile.background_apps:
                    await self._recover()
                await self._locate_usual_writes()
        except RUN_ERRORS as error:
            self._runner.replace_processes()
            return replace(self._final_verdict(), recovery=tr("The confirmation did not finish: {error}", error=error))
        outcome = replace(self._final_verdict(), recovery=self._chances())
        return replace(outcome, repairs=self._repairs()) if outcome.verdict is Verdict.RECOVERED else outcome

    def _repairs(self) -> frozenset[Point]:
        first, last = self._snapshots[0], self._snapshots[-1]
        damaged = self._compare(first).damaged
        operations = [event.operation for event in last.run.events[len(first.run.events) :] if event.operation]
        points = {operation.point for operation in operations if operation.is_effect}
        return frozenset(point for point in points if any(is_named(name, point.names) for name in damaged))

    def _final_verdict(self) -> ExperimentOutcome:
        """Excuse the data of queues and libraries, if the run has ended without other damage.

        That cannot be done before the recovery, because a job that is left in its queue may still run again. It then
        damages the data that jobs change. Other new data may come from the later clock alone, so it is only a doubt.
        """
        if self._is_wrong():
            self._excuses_bookkeeping = True
            late = self._compare(self._snapshots[-1]).difference
            if late and not self._is_wrong():
                del self._snapshots[:-1]  # The earlier states do not show this damage.
                usual = set(map(stable_name, self.oracle.fault_free(self._runner, self.experiment).changed))
                stored = {change.entry.resource for change in late.changes if not change.entry.kind.is_message}
                self._timers_data = {resource for resource in stored if stable_name(resource) not in usual}
            self._excuses_bookkeeping = self._compare(self._snapshots[-1]).verdict is not Verdict.WRONG
        return self.verdict()

    def verdict(self) -> ExperimentOutcome:
        """Compare the run with the oracle as it is now."""
        if self._stall:
            return self._stall
        outcomes = [self._compare(snapshot) for snapshot in self._snapshots]
        excused = [outcome for outcome in outcomes if outcome.verdict is not Verdict.WRONG]
        if excused:
            return min(excused, key=lambda outcome: len(outcome.guesses))
        # Advancing the clock also starts work that is unrelated to the fault, so report the smallest difference.
        return min(reversed(outcomes), key=lambda outcome: len(outcome.difference.changes) if outcome.difference else 0)

    def _is_wrong(self) -> bool:
        return self.verdict().verdict is Verdict.WRONG

    def _compare(self, snapshot: _Snapshot) -> ExperimentOutcome:
        run = snapshot.run
        if not run.was_injected:
            return replace(self._blank, failure=run.untested_reason or "")
        checker = self.oracle.checker(self._runner, self.experiment, snapshot.recovery, snapshot.clock_shift)
        if snapshot.recovery and not self._snapshots[0].recovery:
            checker = replace(checker, before_recovery=self._snapshots[0].observation.data)
        if self._excuses_bookkeeping:
            checker = self._with_bookkeeping(checker, snapshot)
        if not snapshot.recovery:
            checker = replace(checker, library_data={*checker.library_data, *self._aged_data})
        actions, difference, excuses = checker.compare(snapshot.observation)
        verdict = Verdict.RECOVERED if snapshot.recovery else Verdict.PASSED
        duration = now() - self._started_at
        outcome = replace(self._blank, verdict=verdict, actions=actions, excuses=excuses, duration=duration)
        outcome = replace(outcome, assumption=run.assumption)
        if difference or snapshot.failed_check:
            # Only wrong outcomes keep their events, because the captured bytes use a lot of memory.
            wrong = replace(outcome, difference=difference, failure=snapshot.failed_check or "", events=run.events)
            wrong = explain(wrong, self.oracle.fault_free(self._runner, self.experiment))
            queues = self.oracle.queues(self._runner, self.experiment)
            wrong = replace(wrong, verdict=Verdict.WRONG, severity=severity_of(wrong), queues=queues)
            if broken := run.assumption:
                severity = Severity.WRONG_DATA if wrong.severity is Severity.NOT_ATOMIC else wrong.severity
                wrong = replace(wrong, cause=wrong.cause._replace(anomaly=broken.anomaly), severity=severity)
            judged = self._known.judge(wrong)
            if judged.verdict in (Verdict.WRONG, Verdict.KNOWN):
                return judged
            outcome = replace(outcome, verdict=judged.verdict, excuses=judged.excuses)
        elif outcome.guesses:
            outcome = self._known.judge(outcome)
        if run.untested_reason:
            return replace(outcome, verdict=Verdict.NOT_TESTED, failure=run.untested_reason)
        return outcome

    def _with_bookkeeping(self, checker: Checker, snapshot: _Snapshot) -> Checker:
        """Return a checker that knows which data seems to belong to a queue or to another library."""
        runner, events = self._runner, snapshot.run.events
        difference = checker.compare(snapshot.observation).difference
        changes = difference.changes if difference else ()
        entries = [*self.oracle.noise.apply(snapshot.observation.data), *(change.entry for change in changes)]
        library = library_data.without_frames([*events, *self._usual_events], entries) | self._timers_data
        queues = self.oracle.queues(runner, self.experiment, snapshot.observation.data)
        is_foreign = partial(library_data.is_foreign_script, runner.scenario.folder)
        fault_free = self.oracle.fault_free(runner, self.experiment)
        if self.experiment.competitor and not library_data.is_library_queue(events, queues, is_foreign):
            # Two actions may race for the polled data itself.
            usual = {step.point for steps in (fault_free.steps, *fault_free.second_runs.values()) for step in steps}
            renewed = library_data.renewed_in_pause(events, changes, usual) & queues
            return replace(checker, library_data=library | renewed)
        library |= library_data.of_scripts(events, changes, fault_free.changed, is_foreign)
        return replace(checker, queues=queues, library_data=library)

    async def _run(self, *, is_replay: bool = False) -> _Snapshot:
        """Run the experiment. If its outcome is wrong, give background work a little longer."""
        runner, checker = self._runner, self.oracle.checker(self._runner, self.experiment)
        self._had_earlier_fault = runner.is_disturbed and not runner.deployment.needs_new_processes
        run = await runner.run(self.experiment, checker.has_failed, is_replay=is_replay)
        snapshot = await self._snapshot(run._replace(events=list(run.events)))
        if runner.may_retry_later(self.experiment, run, checker.has_failed):
            # The failed request may have left a claim on its key. If it has left nothing, no claim can expire.
            comparison = checker.compare(snapshot.observation)
            if comparison.difference or comparison.guesses:
                run = await runner.retry_later(run, checker.has_failed)
                snapshot = await self._snapshot(run._replace(events=list(run.events)))
        if not runner.latest_run.is_synchronous and self._may_recover(self._compare(snapshot)):
            await runner.latest_run.linger(runner.latest_run.longest_sleep + waits.START_QUIET)
            snapshot = await self._snapshot(run._replace(events=list(run.events)))
        return snapshot

    async def _snapshot(self, run: ExperimentRun, recovery: Sequence[Later] = ()) -> _Snapshot:
        runner = self._runner
        observation, failed_check = await runner.observe(run.actions), await runner.check()
        # No serial run tells what a reader should get at a later time, so then only a stale cache is read again.
        if not recovery or _has_stale_cache(self._compare(self._snapshots[0])):
            observation = observation._replace(later_reads=await runner.read_caches())
        return _Snapshot(run, observation, failed_check, recovery, runner.servers.clock_shift)

    async def _look_for_stall(self, snapshot: _Snapshot) -> None:
        """Check that the application works again after the run that has just ended."""
        runner, self._stall = self._runner, None
        has_same_processes = not runner.deployment.needs_new_processes
        if snapshot.run.was_injected and has_same_processes and liveness.applies_to(self.experiment, runner):
            stall = await liveness.find_stall(runner, self.oracle, self.experiment, self._blank)
            self._stall = stall and self._known.judge(replace(stall, duration=now() - self._started_at))

    # ---- Confirming a wrong outcome

    async def _confirm_stall(self) -> ExperimentOutcome:
        """Repeat the experiment on new processes, because an earlier fault may have caused the stall."""
        first, had_earlier_fault = self.verdict(), self._had_earlier_fault
        await self._look_for_stall(await self._run(is_replay=True))
        if self._stall or had_earlier_fault:
            return self.verdict()
        self._stall = first
        return replace(first, verdict=Verdict.UNCONFIRMED)

    async def _repeat_fault_free_runs(self, is_explained: Callable[[ExperimentOutcome], object]) -> None:
        runner, oracle, experiment = self._runner, self.oracle, self.experiment
        if self._is_wrong() and experiment.competitor and not runner.latest_run.is_synchronous:
            await oracle.record_backlogs(runner, experiment)
        if not self._is_wrong() or (is_explained(self.verdict()) and oracle.knows_noise(experiment)):
            return
        await oracle.repeat(runner, experiment)
        if self._is_wrong() and not runner.profile.background_apps.isdisjoint(experiment.second_copies):
            # A second copy took part, so learn whether the data contains a process's name or PID. In a fault-free run,
            # a second copy must not race for background work, so the first copy gets a new process instead.
            if oracle.has_background_work(runner, experiment):
                await runner.replace_workers()
                await oracle.repeat(runner, experiment)
            else:
                await oracle.repeat(runner, experiment, experiment.second_copies)
        if self._is_wrong() and experiment.kind.lets_time_pass:
            await self._learn_aged_data()
        if self._is_wrong() and not experiment.has_race and self._has_time_changed_the_difference():
            recovery = self._snapshots[-1].recovery
            await oracle.prepare(runner, [(*schedule, *recovery) for schedule in experiment.serial_schedules])

    async def _learn_aged_data(self) -> None:
        """Make a difference a doubt if timers change that data. They may have caused it, or may hide real damage."""
        runner, first = self._runner, self._snapshots[0]
        # Without a competitor, the experiment waits for the timers of a successor or of a sweeper.
        speed = waits.FAST_CLOCK if runner.uses_fast_clock and not self.experiment.competitor else 1
        later = Later(first.clock_shift, speed)
        if later.moves_clock and runner.profile.recovering_apps:
            changed = await self.oracle.changed_by_time(runner, self.experiment, later)
            difference = self._compare(first).difference
            # A doubled row stays a bug, even if a retention period deletes both copies later.
            self._aged_data = changed - {
                change.entry.resource
                for change in (difference.changes if difference else ())
                if change.kind is ChangeKind.DOUBLED
            }

    async def _run_on_new_processes(self) -> None:
        """Repeat the experiment on new processes, because the old ones also failed in a fault-free run.

        This can happen, for example, if restoring the seed has broken a running process.
        """
        self._runner.replace_processes()
        self._snapshots = [await self._run()]
        if not self.experiment.kind.is_race:
            await self._recover()
        self._runner.replace_processes()

    def _has_time_changed_the_difference(self) -> bool:
        """Return whether advancing the clock has removed or changed a part of the difference.

        If so, the last state should be compared with fault-free runs in which the same time has passed.
        """
        first, last = (self._compare(self._snapshots[index]).difference for index in (0, -1))
        has_aged = any(later.seconds for later in self._snapshots[-1].recovery)
        if not (first and last and has_aged) or set(first.changes) <= set(last.changes):
            return False
        # A doubled row stays a bug, even if a retention period deletes both copies later.
        return not any(change.kind is ChangeKind.DOUBLED for change in first.changes)

    async def _replay(self) -> bool:
        """Run the experiment again, and wait long enough for any retry. Return whether it went wrong again."""
        runner = self._runner
        for _ in range(_REPLAYS):
            snapshot = await self._run(is_replay=True)
            for earlier in self._snapshots:
                _copy_sites(snapshot.run.events, earlier.run.events)
            outcome = self._compare(snapshot)
            if outcome.verdict is not Verdict.WRONG:
                continue
            if self.experiment.kind.is_race:
                self._snapshots = [snapshot]
            if self._may_recover(outcome):
                # A short wait is enough after a race in a synchronous application. Such an application retries only
                # after an error, and a race injects no error.
                is_final = self.experiment.kind.is_race and runner.latest_run.is_synchronous
                await runner.latest_run.linger(waits.START_QUIET if is_final else runner.deployment.timer_wait)
                late = await self._snapshot(snapshot.run)
                if self._compare(late).verdict is not Verdict.WRONG:
                    self._snapshots = [late]
            return True
        return False

    async def _locate_usual_writes(self) -> None:
        if self._is_wrong() and library_data.ends_before_project(self._snapshots[-1].run.events):
            unreached = self.experiment._replace(step=self.experiment.step._replace(occurrence=sys.maxsize))
            has_failed = self.oracle.checker(self._runner, self.experiment).has_failed
            self._usual_events = list((await self._runner.run(unreached, has_failed, is_replay=True)).events)

    def _may_recover(self, outcome: ExperimentOutcome) -> bool:
        """Return whether an outcome is wrong in a way that later work could repair."""
        difference = outcome.difference
        if outcome.verdict is not Verdict.WRONG or difference is None:
            return outcome.verdict is Verdict.WRONG
        if difference.has_stale_cache:
            return True
        sent = [change for change in difference.changes if change.entry.kind.is_message]
        return difference.has_wrong_data and not any(change.kind is ChangeKind.DOUBLED for change in sent)

    async def _recover(self) -> None:
        """Restart the apps, and then let time pass, until the data is correct."""
        runner, outcome = self._runner, self.verdict()
        if not runner.profile.recovering_apps or not self._may_recover(outcome):
            return
        self._has_tried_recovery = True
        due = self._due_soon()
        await runner.latest_run.let_consumers_commit()
        # A restart also clears the memory. That cannot help after a crash, and in production none follows a race.
        needs_startup = any(map(runner.latest_run.needs_startup, runner.profile.recovering_apps))
        if needs_startup or not (outcome.race or runner.latest_run.has_killed):
            await self._restart(Later())
        # Do not advance the clock if the wrong keys would simply expire, because that would hide the bug. The same
        # applies to a race in which only the user's check has failed, because an expiring key may have caused that
        # failure.
        changes = outcome.difference.changes if outcome.difference else ()
        expiring = [change.entry.ttl is not None and change.kind is not ChangeKind.MISSING for change in changes]
        time_may_hide = all(expiring) if changes and not _has_stale_cache(outcome) else outcome.race
        if runner.fixed_clocks & runner.profile.recovering_apps and runner.scenario.later and not time_may_hide:
            await self._wait_for_timers(due)
        if runner.can_pass_time and not time_may_hide:
            # A job queue may mark a job as lost in one pass, and act on that only in the next.
            if await self._restart(Later(waits.LEASE)):
                await self._restart(Later(waits.LEASE))
            if runner.uses_fast_clock and await self._restart(Later(speed=waits.FAST_CLOCK)):
                await self._restart(Later(waits.LEASE))

    def _stored_times(self) -> set[float]:
        """Return the times in the entries that the run has wrongly left, such as a retry's or the end of a lease."""
        difference = self._compare(self._snapshots[-1]).difference
        changes = difference.changes if difference else ()
        left = {change.entry for change in changes if change.kind is not ChangeKind.MISSING}
        # The changes hide the times that fault-free runs store too, such as that of a job's claim.
        data = [entry for entry in self._snapshots[-1].observation.data if not entry.kind.is_message]
        return stored_times(entry for entry in data if self.oracle.noise.mask(entry) in left)

    def _until(self, stored: float) -> float:
        return stored - self._runner.deployment.application.real_time()

    def _due_soon(self) -> set[float]:
        """Return the near times in the latest wrong data. One that has just passed may be the start of a lease."""
        return {stored for stored in self._stored_times() if abs(self._until(stored)) <= waits.SLOW_TIMER}

    async def _wait_for_timers(self, due: set[float]) -> None:
        """Wait in real time while the wrong data holds a time that is about to come, or that has only just passed."""
        deployment, started_at = self._runner.deployment, now()
        while self._is_wrong() and now() < started_at + _REAL_WAIT_MAX:
            due = (due & self._stored_times()) | self._due_soon()
            if not due or self._until(max(due)) < -waits.SLOW_TIMER:
                return
            await deployment.wait_at_most(waits.TIMER_WAIT)
            await deployment.wait_until_idle(self._runner.latest_run.quiet)
            # Drop the earlier states, so that a finding does not show work as missing that has been done since.
            previous = self._snapshots[-1]
            self._snapshots = [await self._snapshot(previous.run, previous.recovery)]
            self._real_wait = now() - started_at

    async def _restart(self, later: Later) -> bool:
        """Take one step of the recovery, if it is still needed. Return whether the apps have written anything."""
        if not self._is_wrong():
            return False
        previous = self._snapshots[-1]
        has_written = await self._runner.latest_run.pass_time(later)
        run = previous.run._replace(events=list(self._runner.latest_run.trace.events))
        self._snapshots.append(await self._snapshot(run, (*previous.recovery, later)))
        return has_written

    def _chances(self) -> str:
        runner, recovery = self._runner, self._snapshots[-1].recovery
        if not runner.profile.recovering_apps:
            return tr("No app touches the data outside a request, so a restart would repair nothing.")
        if not self._has_tried_recovery:
            return ""
        waited = tr("The search waited, and restarted the apps.") if Later() in recovery else tr("The search waited.")
        if self._real_wait:
            waited += " " + tr("It spent {seconds:.0f} s on times that the data held.", seconds=self._real_wait)
        return f"{waited} {self._chances_with_time(recovery)}"

    def _chances_with_time(self, recovery: Sequence[Later]) -> str:
        runner = self._runner
        fixed = ", ".join(sorted(runner.fixed_clocks & runner.profile.recovering_apps))
        if fixed:
            return self._chances_with_fixed_clock(fixed)
        hours = sum(later.seconds for later in recovery) // 3600
        if hours:
            text = tr("It also let {hours} hours pass.", hours=hours)
            has_upstream = runner.servers.upstream_databases
            return f"{text} {tr('It cannot move the clocks of upstream servers.')}" if has_upstream else text
        if runner.can_pass_time:
            return tr("It did not let time pass, which could hide the damage.")
        reason = tr(MISSING) if runner.scenario.later else tr("the scenario has later = false")
        return tr("It did not move the clocks, because {reason}.", reason=reason)

    def _chances_with_fixed_clock(self, apps: str) -> str:
        text = tr(
            "It could not move the clock of {apps}, because {reason}. A later timer there, such as a retry or the end "
            "of a lease, may still repair the data.",
            apps=apps,
            reason=tr(FIXED_CLOCK),
        )
        delays = [self._until(stored) for stored in self._stored_times()]
        nearest = min((delay for delay in delays if delay > waits.SLOW_TIMER), default=None)
        if nearest is None:
            return text
        return f"{text} " + tr("The wrong data holds a time that is {minutes:.0f} minutes away.", minutes=nearest / 60)


def _has_stale_cache(outcome: ExperimentOutcome) -> bool:
    return outcome.difference is not None and outcome.difference.has_stale_cache


def _copy_sites(replay: Sequence[Event], events: Sequence[Event]) -> None:
    """Give each operation of a run the source line that it has had in the run's replay."""

    def by_statement(run: Sequence[Event]) -> dict[tuple[str, Point], list[Operation]]:
        operations = defaultdict(list)
        for label, operation in dict.fromkeys((event.request, event.operation) for event in run):
            if operation:
                operations[label, operation.point].append(operation)
        return operations

    replayed = by_statement(replay)
    for statement, operations in by_statement(events).items():
        for operation, twin in zip(operations, replayed.get(statement, ()), strict=False):
            operation.site = twin.site
