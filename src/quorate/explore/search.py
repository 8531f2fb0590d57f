"""The search of a scenario: starts the runners, records the requests, and hands the experiments to the scheduler.

An application without workers is first assumed to be synchronous, which means that it works only while a request is
open. Its runs then need no waits. One runner checks that assumption while the others experiment, and if it is wrong,
the search begins again. No finding is reported before that check has passed. Recorded traffic needs no such
assumption, because each kind of request is watched by itself.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from quorate.common import internal_errors
from quorate.errors import QuorateError, UsageError
from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.deployment import Deployment
from quorate.explore.application.idle import now
from quorate.explore.application.interface import Application
from quorate.explore.application.secrets import Secrets
from quorate.explore.application.web_client import WebRequest
from quorate.explore.application.workload import AppTraits, Schedule
from quorate.explore.cases.traffic import TrafficCases
from quorate.explore.common import waits
from quorate.explore.common.language import tr
from quorate.explore.common.tasks import together
from quorate.explore.explain.findings import Result
from quorate.explore.explain.known_findings import Known
from quorate.explore.judge.noise import Noise
from quorate.explore.learn import idle_work, restarts, survey, timers
from quorate.explore.plan import order
from quorate.explore.plan.selection import Selection
from quorate.explore.reports import coverage
from quorate.explore.reports.events import SearchEvent, StageStarted
from quorate.explore.requests import archive
from quorate.explore.requests.kinds import RecordedTraffic, classify
from quorate.explore.requests.recorder import Recorder
from quorate.explore.requests.senders import record_sources
from quorate.explore.run.case import Case, LateWorkError, Profile
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Runner, RunnerSettings
from quorate.explore.scenario import Scenario
from quorate.explore.scheduler import Batch, Limits, Scheduler, Source
from quorate.runtime.loop import log_failure

_RECORDING_SHARE: Final = 1 / 3
_REPLAY_SHARE: Final = 1 / 3
"""The shares of the remaining budget that the recording and the first replays may take."""


@dataclass(frozen=True)
class Options:
    """The settings of a search."""

    open_application: Callable[[], AbstractAsyncContextManager[Application]]
    """Provides another application, with its own servers."""
    runners: int
    """The largest number of runners."""
    first_runners: int
    """The number of runners that start in any case. They can keep the processors busy if their runs never wait."""
    command: str
    """The command line, for the reports."""
    budget: float = math.inf
    """The time limit in seconds, counted from the start of the search. No recording or experiment begins after it."""
    selection: Selection = field(default_factory=Selection)
    known: frozenset[str] = frozenset()
    """The lines of the baseline file."""
    records_user: bool = False
    """Whether the traffic comes from the user's browser."""
    recording: RecordedTraffic | None = None
    """Traffic that an earlier search has recorded."""
    settings: RunnerSettings = field(default_factory=RunnerSettings)
    build: Callable[[], Awaitable[None]] | None = None
    """Builds the application before the budget begins."""


class Search:
    """One search. Its ``result`` is valid at all times, also after an error or a cancellation."""

    def __init__(self, scenario: Scenario, options: Options, emit: Callable[[SearchEvent], None]) -> None:
        self.result = Result(str(scenario.path))
        self.secrets = Secrets.of(scenario)
        self._scenario = scenario
        self._options = options
        self._emit = emit
        self._started_at = 0.0
        self._stacks: list[AsyncExitStack] = []
        self._has_traffic = bool(scenario.has_sources or options.records_user or options.recording)
        self._is_recording_user = False
        self._start_time = 0.0
        """The real seconds that the slowest deployment has needed for its schema and its apps."""
        self._skips_silence = False
        self._apps: Mapping[str, AppTraits] = {}

    def end_recording(self) -> bool:
        """End the recording of the user's requests, so that the search begins. Return whether it was running."""
        was_recording, self._is_recording_user = self._is_recording_user, False
        return was_recording

    async def run(self) -> None:
        """Run the search, and stop all processes afterwards. Raises QuorateError if the scenario cannot be searched."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(log_failure)
        earlier_errors = internal_errors.total()
        if self._options.build:
            if self._scenario.build:
                self._emit(StageStarted("building"))
            await self._options.build()
        self._started_at = now()
        with internal_errors.counted(loop.call_soon_threadsafe):
            has_only_web_apps = all(app.is_web_app for app in self._scenario.apps)
            try:
                await self._search(is_synchronous=has_only_web_apps and not self._has_traffic)
            except LateWorkError:
                self._emit(StageStarted("the application also works outside requests, so the search begins again"))
                self.result = Result(self.result.name)
                await self._search(is_synchronous=False)
        if internal_errors.total() > earlier_errors:
            # A proxy that fails only drops its connection, so the experiment may have passed without its fault.
            self.result.gaps.append("The runs in which Quorate had an internal error. Please report its traceback.")

    async def _search(self, *, is_synchronous: bool) -> None:
        """Run the phases in order: start, record, plan, experiment and report."""
        scenario, options = self._scenario, self._options
        quiet = scenario.quiet or waits.QUIET_MIN
        assumed = Profile(is_synchronous, quiet, longest_sleep=quiet)
        try:
            traffic = await self._record_user(assumed) if options.records_user else options.recording
            async with self._within_budget():
                runners = await self._start_runners(assumed)
                profile = runners[0].profile
                if traffic and not self._fits_schema(traffic, runners[0]):
                    traffic = None
                if traffic is None and scenario.has_sources:
                    traffic = await self._record_command(runners)
                await together(runner.write_archives() for runner in runners)
                scheduler = Scheduler(runners[0], self.result, self._limits(), self._emit)
                cases = await self._plan_traffic(traffic, runners, scheduler) if traffic else None
                if scenario.actions:
                    await self._plan_actions(Case(scenario.actions, profile), runners, scheduler)
                if traffic and not options.selection.replay:
                    survey.require_traffic(runners)
            try:
                await self._experiment(scheduler, runners, profile, cases)
            finally:
                scheduler.conclude()
                self.result.limits += cases.limits() if cases else ()
                self.result.gaps += cases.gaps() if cases and not options.selection.replay else ()
                # Another shard may have the timers of a recorded request.
                is_partial = options.selection.replay or (cases and options.selection.shard_count > 1)
                if not (is_partial or scheduler.sources):
                    self.result.gaps += coverage.idle_workers(runners[0], profile, scheduler.workloads)
                coverage.describe(self.result, runners[0], profile, scheduler.workloads, self._apps, scheduler.oracles)
            self._require_experiments(scheduler)
        finally:
            self.result.duration = now() - self._started_at
            await together(stack.aclose() for stack in self._stacks)

    async def _experiment(
        self, scheduler: Scheduler, runners: Sequence[Runner], profile: Profile, cases: TrafficCases | None
    ) -> None:
        async def serve_further_runner(total: int) -> None:
            if self._starts_quickly or await scheduler.wait_until_runner_pays(total, self._start_time):
                runner = await self._start_runner(profile, self._new_stack())
                if cases:
                    await cases.learn_polls(runner)
                await scheduler.serve(runner)

        totals = () if profile.is_synchronous else range(len(runners) + 1, self._options.runners + 1)
        await together([*map(scheduler.serve, runners), *map(serve_further_runner, totals)])

    def _time_after(self, share: float) -> float:
        """Return the time at which this share of the remaining budget has passed."""
        return now() + share * (self._started_at + self._options.budget - now())

    def _limits(self) -> Limits:
        options = self._options
        if options.selection.shard_count > 1:
            self.result.limits.append(tr("The other {count} shards.", count=options.selection.shard_count - 1))
        deadline = self._started_at + options.budget
        known = Known(self._scenario.accept, options.known)
        return Limits(deadline, options.selection, options.command, known, options.first_runners)

    @asynccontextmanager
    async def _within_budget(self) -> AsyncIterator[None]:
        remaining = self._started_at + self._options.budget - now()
        try:
            async with asyncio.timeout(remaining if math.isfinite(remaining) else None) as budget:
                yield
        except TimeoutError:
            if not budget.expired():
                raise
            raise QuorateError("the budget ended during the start and the recordings, so nothing was tested") from None

    # ---- The start

    async def _start_runners(self, assumed: Profile) -> list[Runner]:
        """Start the first runners, and give them all one profile."""
        first = self._options.first_runners
        count = first if assumed.is_synchronous else self._options.runners
        self._emit(StageStarted(f"starting {', '.join(app.name for app in self._scenario.apps)} (--jobs {count})"))
        deployments = await together(self._start_deployment(self._new_stack()) for _ in range(first))
        starting = [self._runner_for(deployment, assumed) for deployment in deployments]
        self._skips_silence = deployments[0].can_skip_silence
        if self._starts_quickly:
            starting += [self._start_runner(assumed, self._new_stack()) for _ in range(count - first)]
        # The first runner records the traffic, so it should be the one whose JVM then archives the classes in use.
        runners = sorted(await together(starting), key=lambda runner: not runner.writes_archive)
        profile = assumed.with_idle_work(runner.profile for runner in runners)
        if any(runner.profile.is_synchronous != profile.is_synchronous for runner in runners):
            raise LateWorkError  # One runner has not learned the polls that another has seen.
        for runner in runners:
            runner.case.profile = profile
        return runners

    @property
    def _starts_quickly(self) -> bool:
        """Whether a further runner can start in the time for which the first ones only watch for polls."""
        return not self._skips_silence and self._start_time <= waits.TIMER_WAIT

    async def _start_runner(self, assumed: Profile, stack: AsyncExitStack) -> Runner:
        return await self._runner_for(await self._start_deployment(stack), assumed)

    async def _start_deployment(self, stack: AsyncExitStack) -> Deployment:
        """Start servers and apps, which end when ``stack`` closes."""
        deployment = Deployment(self._scenario, await stack.enter_async_context(self._options.open_application()))
        started_at = now()
        await idle_work.start(deployment, self._options.settings.reset)
        self._start_time = max(self._start_time, now() - started_at)
        return deployment

    async def _runner_for(self, deployment: Deployment, assumed: Profile) -> Runner:
        profile = await idle_work.learn(deployment, assumed)
        return Runner(deployment, profile, await deployment.servers.save(), self._options.settings)

    def _new_stack(self) -> AsyncExitStack:
        self._stacks.append(AsyncExitStack())
        return self._stacks[-1]

    # ---- The scenario's actions

    async def _plan_actions(self, case: Case, runners: Sequence[Runner], scheduler: Scheduler) -> None:
        self._emit(StageStarted("recording the fault-free runs"))
        oracle = Oracle(case, Noise(self._scenario.ignore))
        await together(map(oracle.load, runners))
        try:
            surveyed = await survey.survey(runners, oracle)
            if not self._has_traffic:
                survey.require_traffic(runners)
        except ApplicationError:
            await runners[0].watch_for_late_work()  # The work that seems to be missing may only be late.
            raise
        self._apps = surveyed.apps
        learned = await restarts.learn(runners[0])
        case.profile = replace(case.profile, restarts=learned)
        await timers.learn_housekeeping(runners, oracle.noise, surveyed)
        experiments = partial(order.experiments, apps=surveyed.apps, races=self._scenario.races)
        scheduler.add(Batch(oracle, experiments(surveyed.workloads), surveyed.workloads))
        probe = timers.TimerProbe(oracle, surveyed)

        async def probe_timers(actions: Schedule, runner: Runner) -> Batch:
            workloads = [workload] if (workload := await probe.probe(runner, actions)) else []
            further = probe.stored_time_sources(actions, workload, experiments)
            return Batch(oracle, experiments([*surveyed.workloads, *workloads]), workloads, further)

        if runners[0].can_pass_time and case.profile.recovering_apps:
            name = "Work that a timer starts. Set later = false to do without it. With a later clock"
            schedules = [(), *(workload.schedule for workload in surveyed.workloads)]
            subjects = {order.Subject("timers", app) for app in case.profile.recovering_apps}
            scheduler.sources.extend(Source(name, partial(probe_timers, schedule), subjects) for schedule in schedules)

    # ---- Recorded traffic

    def _fits_schema(self, traffic: RecordedTraffic, runner: Runner) -> bool:
        """Return whether the saved data fits the tables. Raises UsageError if it does not, and cannot be replaced."""
        if traffic.schema == runner.deployment.traffic.catalog.digest:
            return True
        if not self._scenario.has_sources:
            raise UsageError("the tables have changed since the traffic was recorded; record again with --record")
        self._emit(StageStarted("the tables have changed since the traffic was recorded, so it is recorded again"))
        return False

    async def _record_command(self, runners: list[Runner]) -> RecordedTraffic:
        """Record on the first runner, and replace it in the list if the tests have dropped its tables."""
        self._emit(StageStarted("recording the traffic"))
        runner = runners[0]
        recorder = Recorder(runner, self._note_request)
        await record_sources(recorder, self._time_after(_RECORDING_SHARE))
        if recorder.has_dropped_tables:
            await runner.write_archives()
            await runner.deployment.stop(*runner.deployment.running)
            runners[0] = await self._start_runner(runner.profile, self._new_stack())
        return self._save(recorder)

    async def _record_user(self, assumed: Profile) -> RecordedTraffic:
        """Record the user's requests until Ctrl-C.

        The recording has its own runner, which is stopped afterwards, so an open browser tab cannot disturb the search.
        """

        def announce(environment: Mapping[str, str]) -> None:
            urls = [f"{app.name} at {environment[app.variable]}" for app in self._scenario.apps if app.is_web_app]
            self._is_recording_user = True
            self._emit(StageStarted(f"recording {', '.join(urls)}"))
            self._emit(StageStarted("use it in a browser, then press Ctrl-C to search"))

        self._emit(StageStarted("starting the application"))
        async with AsyncExitStack() as stack:
            recorder = Recorder(await self._start_runner(assumed, stack), self._note_request)
            await recorder.record_user(announce, lambda: not self._is_recording_user)
            self._started_at = now()
            return self._save(recorder)

    def _note_request(self, request: WebRequest) -> None:
        self.secrets.learn_request(request.target, request.headers, request.body)

    def _save(self, recorder: Recorder) -> RecordedTraffic:
        traffic = classify(recorder.requests, recorder.deployment.traffic.catalog.unique)
        traffic = traffic._replace(
            gaps=recorder.gaps,
            limits=[*traffic.limits, *recorder.limits],
            schema=recorder.deployment.traffic.catalog.digest,
        )
        path = archive.default_path(self._scenario.path)
        try:
            archive.write(path, traffic)
        except OSError as error:
            self._emit(StageStarted(f"cannot save {path} ({error.strerror}), so a replay will have to record again"))
        else:
            self._emit(StageStarted(f"saved the recording as {path}"))
        return traffic

    async def _plan_traffic(
        self, traffic: RecordedTraffic, runners: Sequence[Runner], scheduler: Scheduler
    ) -> TrafficCases:
        counts = f"requests: {traffic.request_count}, distinct writes: {len(traffic.kinds)}"
        self._emit(StageStarted(f"replaying the traffic ({counts})"))
        for kind in traffic.kinds:
            for sample in kind.samples:
                self._note_request(sample.request)
                if sample.request.app not in runners[0].deployment.first_copies:
                    raise UsageError(
                        f"the recording has requests to {sample.request.app}, expected an app of the scenario"
                    )
        if not self._options.selection.replay:
            self.result.gaps += traffic.gaps
        if traffic.bookkeeping:
            names = ", ".join(traffic.bookkeeping)
            self.result.not_compared.append(
                tr("Logs, and data that even reading requests change: {names}", names=names)
            )
        cases = TrafficCases(traffic, runners, self._options.selection, self.result)
        await cases.replay(self._time_after(_REPLAY_SHARE))
        self._apps = cases.apps
        scheduler.workloads += cases.workloads
        scheduler.sources.extend(cases.sources())
        return cases

    def _require_experiments(self, scheduler: Scheduler) -> None:
        if self.result.outcomes:
            return
        if self.result.untried:
            raise QuorateError("the budget ended before the first experiment, so nothing was tested")
        if self._options.selection.replay and not self.result.gaps:
            raise UsageError(
                f"--replay {self._options.selection.replay}: the application does not send that fault's request; "
                "search it again"
            )
        has_writes = any(step.is_effect for workload in scheduler.workloads for step in workload.steps)
        if has_writes and (self._options.selection.shard_count > 1 or self.result.gaps):
            return
        raise ApplicationError(
            "no action made an app write anything, so there is no write to inject a fault into. The code to search "
            "belongs under [apps], not under [actions]. If an app sleeps before it works, set quiet to that time"
        )
