"""Defines ``Runner``, which performs fault-free runs and experiments on its own deployment, one at a time.

Before each run, the runner restores the seed of the current case.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import closing, suppress
from typing import Final, NamedTuple

from quorate.explore.application.deployment import Deployment
from quorate.explore.application.events import Event
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.traffic import Trace
from quorate.explore.application.workload import Later, Schedule, Task, Workload, effects_of
from quorate.explore.common import waits
from quorate.explore.common.data import ActionResult, DataEntry, Observation
from quorate.explore.common.footprints import union
from quorate.explore.explain.causes import Assumption
from quorate.explore.explain.findings import route_of
from quorate.explore.run.case import Case, Profile
from quorate.explore.run.experiment import Experiment
from quorate.explore.run.run import ImitationError, Run
from quorate.explore.services.store import StoreBusyError

_RETRIES: Final = 3


class RunnerSettings(NamedTuple):
    """The options of a search that its runners need."""

    reset: str = ""
    """The command that resets the upstream servers."""
    real_restarts: bool = False
    """Whether to kill processes, instead of freezing a second copy or restoring the data of a crash."""


class Recording(NamedTuple):
    """A fault-free run."""

    workload: Workload
    observation: Observation
    failure: str | None
    """The status and the output of the last task's command, if it has failed."""


class ExperimentRun(NamedTuple):
    """A run with a fault or a pause."""

    actions: Sequence[ActionResult]
    events: Sequence[Event]
    untested_reason: str | None
    """The reason why the run proves nothing: the fault was not injected, or the competitor did not overlap."""
    was_injected: bool
    stopped_at_fault: bool
    """Whether the application sent no write after the fault."""
    assumption: Assumption | None = None


class Runner:
    """Performs runs on a deployment whose apps have started.

    Args:
        deployment: The deployment, which no other runner uses.
        profile: The profile until a case is loaded.
        snapshot: The data that ``setup`` has left, which is the seed of the scenario's own actions.
        settings: The options of the search.
    """

    def __init__(self, deployment: Deployment, profile: Profile, snapshot: Snapshot, settings: RunnerSettings) -> None:
        self.deployment = deployment
        self.scenario = deployment.scenario
        self.servers = deployment.servers
        self.case = Case({}, profile)
        self.seed: Sequence[DataEntry] = ()
        self.latest_run = Run(deployment, self.case)
        self.has_had_fault = False
        """Whether a fault has been injected into the present processes."""
        self.fixed_clocks = {name for name, copy in deployment.first_copies.items() if not copy.process.follows_clock()}
        """The apps whose clocks cannot be moved."""
        self._traffic = deployment.traffic
        self.settings = settings
        self._own_snapshot = self._snapshot = snapshot
        self._fast_apps = {name for name, copy in deployment.first_copies.items() if copy.process.allows_fast_clock()}
        self._has_run: set[str] = set()
        self._began_at = self._unix_time

    @property
    def profile(self) -> Profile:
        return self.case.profile

    @property
    def can_pass_time(self) -> bool:
        return self.deployment.application.can_move_clocks

    @property
    def uses_fast_clock(self) -> bool:
        """Whether to speed up the apps' clocks to find slow timers. A scenario that sets ``quiet`` turns this off."""
        return self.can_pass_time and not self.scenario.quiet and bool(self.profile.recovering_apps & self._fast_apps)

    @property
    def polling_wait(self) -> float:
        """The seconds within which every app that can recover polls again."""
        return waits.SLEEP_MARGIN * max(map(self.deployment.poll_interval, self.profile.recovering_apps), default=0.0)

    @property
    def is_disturbed(self) -> bool:
        """Whether the present processes have had a fault or a later clock."""
        return self.has_had_fault or self.deployment.has_been_ahead

    @property
    def writes_archive(self) -> bool:
        return any(copy.process.writes_archive for copy in self.deployment.running)

    @property
    def standing_copies(self) -> list[str]:
        """The apps whose second copies can keep running between runs, because they do no background work."""
        apps = [app.name for app in self.scenario.apps if self.scenario.races and not app.one_copy]
        return [app for app in apps if app not in self.profile.background_apps]

    # ---- Between runs

    async def load(self, case: Case) -> None:
        """Switch to a case, and restore its seed."""
        self.case, self._traffic.ambient = case, case.ambient
        self._snapshot = self.servers.relocated(case.snapshot) if case.snapshot else self._own_snapshot
        await self.begin()
        self.seed = await self.servers.read()

    def replace_processes(self) -> None:
        """Restart the apps before the next run, because a fault may have left their processes in a bad state."""
        self.deployment.needs_new_processes = True

    async def replace_workers(self) -> None:
        """Give the apps that can recover new processes. If possible, the others and the second copies stay."""
        if self.profile.spared_tables or self.settings.real_restarts:
            self.replace_processes()  # The old processes' registrations must go too.
        else:
            await self.record((Later(),))

    async def write_archives(self) -> None:
        """End the processes that make later starts faster when they exit."""
        for copy in [copy for copy in self.deployment.running if copy.process.writes_archive]:
            await copy.process.write_archive()
            await self.deployment.stop(copy)
            self.replace_processes()

    def replace_disturbed_processes(self) -> bool:
        """Replace the processes if they have had a fault or a later clock. Return whether they have."""
        self.deployment.needs_new_processes |= self.is_disturbed
        return self.is_disturbed

    async def begin(self, second_copies: Collection[str] = (), *, keeps_failover: bool = False) -> Run:
        """Restore the seed and begin a run. The second copies of the apps in ``second_copies`` are started first."""
        deployment = self.deployment
        if self.servers.has_failed_over and not keeps_failover:
            self.replace_processes()
        if deployment.has_been_ahead and deployment.application.has_scratch_changed:
            self.replace_processes()
        self._traffic.begin_run()
        if deployment.needs_new_processes:
            await deployment.stop(*deployment.running, *deployment.second_copies.values())
            await self.servers.fail_back()
            await self._restore(spared_tables=())
            await deployment.forget_later_clock()
            for copy in deployment.first_copies.values():
                copy.clock_variables = {}
            await deployment.start(*deployment.first_copies.values())
            await deployment.wait_until_idle(deployment.silence_after(self.case.usual_sleep))
            await self.servers.keep_schemas()
            deployment.needs_new_processes = self.has_had_fault = False
        else:
            await self._keep_second_copies(second_copies)
            try:
                await self._restore(self.profile.spared_tables)
            except StoreBusyError:
                self.replace_processes()
                return await self.begin(second_copies)
        missing = [app for app in sorted(set(second_copies)) if not deployment.second_copies[app].is_running]
        if missing:
            writes = self._traffic.write_count
            await deployment.start_second_copies(missing)
            await deployment.wait_until_idle(waits.QUIET_MIN)
            if self._traffic.write_count > writes:
                # A start may create a row that the action creates otherwise, such as a lock's. That changes its steps.
                with suppress(StoreBusyError):
                    await self._restore(self.profile.spared_tables)
        await deployment.wait_for_discovery()
        await self.servers.forget_messages()
        self._traffic.unprompted.clear()
        self.latest_run, self._began_at = Run(deployment, self.case), self._unix_time
        return self.latest_run

    async def _keep_second_copies(self, wanted: Collection[str]) -> None:
        """Let only the wanted second copies do background work."""
        deployment = self.deployment
        unwanted = [deployment.second_copies[app] for app in sorted(self.profile.background_apps) if app not in wanted]
        await (deployment.stop if self.settings.real_restarts else deployment.freeze)(*unwanted)
        frozen = [copy for app, copy in deployment.second_copies.items() if app in wanted and copy.is_frozen]
        if frozen:
            # Their overdue timers fire at once. That must happen before the seed is restored.
            deployment.thaw(*frozen)
            await deployment.wait_until_idle(waits.QUIET_MIN)

    async def _restore(self, spared_tables: Collection[str]) -> None:
        await self.deployment.require("--reset", self.settings.reset)
        await self.servers.restore(self._snapshot, spared_tables)

    async def observe(self, actions: Sequence[ActionResult]) -> Observation:
        data = await self.servers.read()
        return Observation(tuple(actions), data, period=(self._began_at, self._unix_time))

    @property
    def _unix_time(self) -> float:
        """The time on the apps' clocks, without the jump to a later time."""
        application = self.deployment.application
        return (
            application.clocks.unix_time() - self.servers.clock_shift if application.clocks else application.real_time()
        )

    async def read_caches(self) -> list[ActionResult]:
        """Continue the latest run with the actions that read through a cache."""
        return [(await self.latest_run.act(reader)).result for reader in self.case.cached_readers]

    async def check(self) -> str | None:
        """Run the scenario's ``check``. If it fails, return a description of that."""
        return await self.deployment.execute("check", self.scenario.check)

    # ---- Fault-free runs

    async def record(
        self,
        schedule: Schedule,
        *,
        first_entrance: int = 0,
        silence: float = 0.0,
        second_copies: Collection[str] = (),
        learns_sleeps: bool = True,
    ) -> list[Recording]:
        """Run the tasks in order, and return a recording for each. Actions alternate between the two entrances."""
        action_count = sum(isinstance(task, str) for task in schedule)
        run = await self.begin([*self.standing_copies, *second_copies] if first_entrance + action_count > 1 else ())
        if not schedule:
            return [Recording(Workload((), ()), await self.observe(()), None)]
        recordings: list[Recording] = []
        actions: list[ActionResult] = []
        for length, task in enumerate(schedule, 1):
            failure = None
            if isinstance(task, Later):
                await run.pass_time(task)
            else:
                caller = await run.act(task, (first_entrance + len(actions)) % 2, silence)
                if length == 1 or effects_of(run.trace.steps):
                    await run.wait_for_usual_effects(task)
                if learns_sleeps:
                    self.learn_sleeps(task, run.trace, is_first_use=task not in self._has_run)
                self._has_run.add(task)
                actions.append(caller.result._replace(has_written=bool(effects_of(run.trace.steps))))
                failure = caller.failure
            workload = Workload(schedule[:length], list(run.trace.steps), union(run.trace.direct))
            recordings.append(Recording(workload, await self.observe(actions), failure))
            if failure and length == 1:
                break  # Each action must succeed alone, so the rest of this run would have no use.
        return recordings

    async def record_with_fast_clock(self, action: str) -> Observation:
        """Run an action on processes with a fast clock, and wait for their slow timers."""
        run = await self.begin()
        await run.move_to(Later(speed=waits.FAST_CLOCK))
        await self.deployment.wait_until(lambda: not self.deployment.is_starting)
        with closing(run):
            await self.deployment.wait_until(run.call(action).has_ended)
        await run.wait_for_fast_timers()
        return await self.observe(())

    async def record_backlog(self, actions: Sequence[str]) -> Recording:
        """Run the actions one after another while the workers are paused, and then let the workers catch up."""
        run = await self.begin()
        run.trace.defers_background = True
        for action in actions:
            with closing(run):
                caller = run.call(action)
                await run.wait_until_blocked(caller)
                if not caller.has_ended():  # The action is waiting for its background job.
                    self._traffic.release()
                await self.deployment.wait_until(caller.has_ended)
        self._traffic.release()
        await run.linger(max(run.longest_sleep, waits.START_QUIET))
        observation = await self.observe([caller.result for caller in run.callers])
        return Recording(Workload(tuple(actions), run.trace.steps), observation, None)

    async def record_graceful_restart(self) -> Observation:
        """Continue the latest run: send SIGTERM to the apps that can recover, and start them again."""
        copies = [copy for copy in self.deployment.running if copy.tap.app in self.profile.recovering_apps]
        await self.latest_run.terminate([copy for copy in copies if copy.process.handles_sigterm()])
        await self.deployment.wait_until_idle(self.latest_run.quiet)
        self._traffic.unprompted.clear()
        return await self.observe(())

    def sleeps(self, action: str, trace: Trace) -> tuple[float, float]:
        """Return the usual and the longest duration of the sleeps in a run of an action."""
        usual_effects, usual, longest = self.case.effects(action), 0.0, 0.0
        # Ignore silences that ended with an unusual effect, such as a rare heartbeat. They are not part of the action.
        sleeps = [sleep for sleep, effect in trace.sleeps if not usual_effects or effect in usual_effects]
        for app, seconds, ends_with_poll in sleeps:
            # The action arrived partway through a polling interval, so the next run may wait for the whole interval.
            whole = max(seconds, self.deployment.poll_interval(app)) if ends_with_poll else seconds
            usual = max(usual, seconds if seconds < whole * waits.WOKEN_WITHIN else whole)
            longest = max(longest, whole)
        return usual, longest

    def learn_sleeps(self, action: str, trace: Trace, *, is_first_use: bool) -> None:
        """Let the silences of the case also cover the sleeps in a run of an action."""
        usual, longest = self.sleeps(action, trace)
        self.case.usual_sleep = max(self.case.usual_sleep, 0.0 if is_first_use else usual)
        self.case.longest_sleep = max(self.case.longest_sleep, longest)

    # ---- Experiments

    async def run(
        self, experiment: Experiment, has_failed: Callable[[ActionResult], bool], *, is_replay: bool = False
    ) -> ExperimentRun:
        """Run an experiment until the application is idle. ``has_failed`` tells whether a caller would retry.

        A replay imitates nothing, so every finding has been seen with a real crash or a real start. It also finds the
        source line of each statement.
        """
        if not is_replay and not self.settings.real_restarts:
            with suppress(ImitationError):
                result = await self._run(experiment, has_failed, may_imitate=True)
                # Background work may have come from the memory that a real crash would have erased.
                if not (self.latest_run.has_imitated_crash and self.latest_run.trace.has_background_work):
                    return result
        try:
            return await self._run(experiment, has_failed, may_imitate=False, finds_lines=is_replay)
        finally:
            self.latest_run.trace.locators = {}

    async def _run(
        self,
        experiment: Experiment,
        has_failed: Callable[[ActionResult], bool],
        *,
        may_imitate: bool,
        finds_lines: bool = False,
    ) -> ExperimentRun:
        self.deployment.checks_bypasses = False  # The fault-free runs have already checked every action.
        *earlier, task = experiment.schedule
        # The competitor's copies start before the pause, because the paused request could time out during their
        # startup. Without a competing action, a second worker starts during the pause instead, because many workers
        # take over seemingly abandoned background jobs at startup.
        starts_first = experiment.competitor and isinstance(task, str)
        run = await self.begin({*self.standing_copies, *experiment.second_copies} if starts_first else ())
        if finds_lines:
            run.trace.locators = self.deployment.application.locators()
        results = [(await run.act(str(action))).result for action in earlier]
        if experiment.step.is_heartbeat:
            results.append((await run.act(str(task))).result)
        run.may_imitate, run.seed, run.assumption = may_imitate, self.seed, experiment.assumption
        self._traffic.begin_task(None if experiment.kind.reorders else await experiment.kind.prepare(experiment, run))
        had_fault, self.has_had_fault = self.has_had_fault, self.has_had_fault or not experiment.kind.is_race
        with closing(run):
            if isinstance(task, Later):
                await run.move_to(task, experiment.second_copies)
            elif experiment.step.is_heartbeat:
                await self.deployment.wait_at_most(waits.SLOW_TIMER, lambda: run.trace.hit is not None)
            elif not experiment.kind.reorders:
                run.call(task)
            was_injected = experiment.kind.reorders or await self._wait_for_injection(run, task)
            untested_reason: str | None = "the application did not send this request again"
            if was_injected:
                untested_reason = await experiment.kind.perform(experiment, run)
            await self.deployment.wait_until(run.have_callers_ended)
        if run.has_imitated_crash:
            self.has_had_fault = had_fault
        if was_injected:
            has_failure = any(has_failed(caller.result) for caller in run.callers)
            await experiment.kind.wait_for_consequences(experiment, run, has_failed=has_failure)
        else:
            await self.deployment.wait_until_idle(run.settle_time)
        stopped_at_fault = was_injected and not any(call.request.write for call in run.trace.after_hit)
        for caller in run.callers:
            result = caller.result._replace(is_response_ordered=experiment.step.in_request)
            results.append(await self._retried(result, has_failed))
        return ExperimentRun(results, run.trace.events, untested_reason, was_injected, stopped_at_fault, run.assumption)

    async def _wait_for_injection(self, run: Run, task: Task) -> bool:
        """Wait until the fault is injected, or the task has finished without it. Return whether it was injected."""
        deployment, trace = self.deployment, run.trace
        silence = run.quiet if run.is_synchronous else run.quiet + waits.TIMER_WAIT
        await deployment.wait_at_most(task.wait if isinstance(task, Later) else 0.0, lambda: trace.hit is not None)
        await deployment.wait_until(lambda: run.have_callers_ended() or trace.hit is not None)
        await deployment.wait_at_most(
            waits.CALLER_TIMEOUT + silence, lambda: trace.hit is not None or deployment.is_idle(silence)
        )
        trace.target = None
        for copy in run.senders():
            copy.is_starting = False  # The copy may be paused during its startup, so do not wait until it is ready.
        return trace.hit is not None

    async def _retried(self, result: ActionResult, has_failed: Callable[[ActionResult], bool]) -> ActionResult:
        """Return the result of an action, after repeating it if the scenario says that its callers do so."""
        for _ in range(_RETRIES):
            if self._is_retried(result, has_failed):
                result = await self._retry(result)
        return result

    def _is_retried(self, result: ActionResult, has_failed: Callable[[ActionResult], bool]) -> bool:
        return self.scenario.retries(route_of(result.name)) and has_failed(result)

    async def _retry(self, result: ActionResult) -> ActionResult:
        error = result.response if result.status >= 500 else result.retried_error
        again = await self.latest_run.act(result.name)
        return again.result._replace(is_response_ordered=False, retried_error=error)

    def may_retry_later(
        self, experiment: Experiment, run: ExperimentRun, has_failed: Callable[[ActionResult], bool]
    ) -> bool:
        """Return whether a fault has left a caller whose immediate retries have all failed."""
        has_fault = run.was_injected and not experiment.kind.is_race
        return has_fault and self.can_pass_time and any(self._is_retried(each, has_failed) for each in run.actions)

    async def retry_later(self, run: ExperimentRun, has_failed: Callable[[ActionResult], bool]) -> ExperimentRun:
        """Continue the latest run with the retries that come after a claim on an idempotency key has expired."""
        results = list(run.actions)
        for delay in waits.RETRY_DELAYS:
            failed = [index for index, result in enumerate(results) if self._is_retried(result, has_failed)]
            if failed:
                await self.latest_run.let_claims_expire(delay)
            for index in failed:
                results[index] = await self._retry(results[index])
        return run._replace(actions=results)
