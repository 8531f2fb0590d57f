"""The search of a scenario: starts the runners, records the requests, and hands the experiments to the scheduler.

An application without workers is first assumed to be synchronous, which means that it works only while a request is
open. Its runs then need no waits. One runner checks that assumption while the others experiment, and if it is wrong,
the search begins again. No finding is reported before that check has passed. Recorded traffic needs no such
assumption, because each kind of request is watched by itself.
"""

import asyncio
import math
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from quorate.cluster.data_dir import reserved_ports, unavailable_reason
from quorate.cluster.description import ClusterDescription
from quorate.common import internal_errors
from quorate.errors import QuorateError, UsageError
from quorate.explore import coverage, known_findings, plan, recording, timers, waits
from quorate.explore.application.apps import HOST, ApplicationError
from quorate.explore.application.web_client import WebRequest
from quorate.explore.events import SearchEvent, StageStarted
from quorate.explore.oracle import Oracle
from quorate.explore.plan import Schedule
from quorate.explore.recorded import archive
from quorate.explore.recorded.cases import TrafficCases
from quorate.explore.recorded.kinds import RecordedTraffic, classify
from quorate.explore.recorded.recorder import Recorder
from quorate.explore.runner import Case, LateWorkError, Profile, Runner, RunnerSettings
from quorate.explore.scenario import Scenario
from quorate.explore.scheduler import Batch, Limits, Scheduler, Source
from quorate.explore.secrets import Secrets
from quorate.explore.selection import Selection
from quorate.explore.tasks import together
from quorate.explore.verdict.findings import Result
from quorate.explore.verdict.noise import Noise
from quorate.runtime.loop import log_failure
from quorate.runtime.process import faketime


@dataclass(frozen=True)
class Options:
    """The settings of a search."""

    cluster: ClusterDescription
    runners: int
    synchronous_runners: int
    """The number of runners for a synchronous application, whose runs compute more than they wait."""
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
    reset: str = ""
    """The command that resets the upstream servers."""


class Search:
    """One search. Its ``result`` is valid at all times, also after an error or a cancellation."""

    def __init__(self, scenario: Scenario, options: Options, emit: Callable[[SearchEvent], None]) -> None:
        self.result = Result(str(scenario.path))
        self.secrets = Secrets.of(scenario)
        self._scenario = scenario
        self._options = options
        self._emit = emit
        self._started_at = time.monotonic()
        self._ports = (port for port in reserved_ports() if not unavailable_reason(port, HOST))
        self._stacks: list[AsyncExitStack] = []
        self._has_traffic = bool(scenario.traffic or options.records_user or options.recording)
        self._is_recording_user = False
        self._apps: Mapping[str, plan.AppTraits] = {}

    def end_recording(self) -> bool:
        """End the recording of the user's requests, so that the search begins. Return whether it was running."""
        was_recording, self._is_recording_user = self._is_recording_user, False
        return was_recording

    async def run(self) -> None:
        """Run the search, and stop all processes afterwards. Raises QuorateError if the scenario cannot be searched."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(log_failure)
        earlier_errors = internal_errors.total()
        with (
            tempfile.TemporaryDirectory(prefix="quorate-explore-") as folder,
            internal_errors.counted(loop.call_soon_threadsafe),
        ):
            library = faketime.find_library() if self._scenario.later else None
            clock = faketime.FakeClock(library, Path(folder)) if library else None
            has_only_web_apps = all(app.is_web_app for app in self._scenario.apps)
            try:
                await self._search(clock, is_synchronous=has_only_web_apps and not self._has_traffic)
            except LateWorkError:
                self._emit(StageStarted("the application also works outside requests, so the search begins again"))
                self.result = Result(self.result.name)
                await self._search(clock, is_synchronous=False)
        if internal_errors.total() > earlier_errors:
            # A proxy that fails only drops its connection, so the experiment may have passed without its fault.
            self.result.gaps.append("The runs in which Quorate had an internal error. Please report its traceback.")

    async def _search(self, clock: faketime.FakeClock | None, *, is_synchronous: bool) -> None:
        scenario, options = self._scenario, self._options
        quiet = scenario.quiet or waits.QUIET_MIN
        profile = Profile(is_synchronous, quiet, longest_sleep=quiet)
        settings = RunnerSettings(scenario, options.cluster, self._ports, options.reset, clock, profile)
        try:
            traffic = await self._record_user(settings) if options.records_user else options.recording
            async with self._within_budget():
                runners = await self._start_runners(
                    settings, options.synchronous_runners if is_synchronous else options.runners
                )
                if traffic is None and scenario.traffic:
                    traffic = await self._record_command(runners[0])
                scheduler = Scheduler(runners[0], self.result, self._limits(), self._emit)
                cases = await self._plan_traffic(traffic, runners, scheduler) if traffic else None
                if scenario.actions:
                    await self._plan_actions(Case(scenario.actions, profile), runners, scheduler)
                if traffic and not options.selection.replay:
                    recording.require_traffic(runners)

            async def serve_further_runner() -> None:
                await scheduler.serve(await self._start_runner(settings))

            further = 0 if profile.is_synchronous else options.runners - len(runners)
            try:
                await together([*map(scheduler.serve, runners), *(serve_further_runner() for _ in range(further))])
            finally:
                scheduler.conclude()
                self.result.limits += cases.limits() if cases else ()
                coverage.describe(self.result, runners[0], profile, scheduler.workloads, self._apps, scheduler.oracles)
            self._require_experiments(scheduler)
        finally:
            self.result.duration = time.monotonic() - self._started_at
            await together(stack.aclose() for stack in self._stacks)

    def _limits(self) -> Limits:
        options = self._options
        if options.selection.shard_count > 1:
            self.result.limits.append(f"The other {options.selection.shard_count - 1} shards.")
        deadline = self._started_at + options.budget
        return Limits(deadline, options.selection, options.command, partial(known_findings.has, options.known))

    @asynccontextmanager
    async def _within_budget(self) -> AsyncIterator[None]:
        remaining = self._started_at + self._options.budget - time.monotonic()
        try:
            async with asyncio.timeout(remaining if math.isfinite(remaining) else None) as budget:
                yield
        except TimeoutError:
            if not budget.expired():
                raise
            raise QuorateError("the budget ended during the start and the recordings, so nothing was tested") from None

    async def _start_runners(self, settings: RunnerSettings, count: int) -> list[Runner]:
        self._emit(StageStarted(f"starting {', '.join(app.name for app in self._scenario.apps)} (--jobs {count})"))
        runners = await together(self._start_runner(settings) for _ in range(count))
        if not settings.profile.is_synchronous and not all(runner.knows_background for runner in runners):
            raise LateWorkError
        return runners

    async def _start_runner(self, settings: RunnerSettings) -> Runner:
        stack = AsyncExitStack()
        self._stacks.append(stack)
        return await stack.enter_async_context(Runner.started(settings))

    # ---- The scenario's actions

    async def _plan_actions(self, case: Case, runners: Sequence[Runner], scheduler: Scheduler) -> None:
        self._emit(StageStarted("recording the fault-free runs"))
        oracle = Oracle(case, Noise(self._scenario.ignore))
        await together(map(oracle.load, runners))
        try:
            survey = await recording.survey(runners, oracle)
            if not self._has_traffic:
                recording.require_traffic(runners)
        except ApplicationError:
            await runners[0].watch_for_late_work()  # The work that seems to be missing may only be late.
            raise
        self._apps = survey.apps
        await timers.learn_housekeeping(runners, oracle.noise, survey)
        experiments = partial(plan.experiments, apps=survey.apps, races=self._scenario.races)
        scheduler.add(Batch(oracle, experiments(survey.workloads), survey.workloads))
        probe = timers.TimerProbe(oracle, survey)

        async def probe_timers(actions: Schedule, runner: Runner) -> Batch | None:
            workload = await probe.probe(runner, actions)
            return Batch(oracle, experiments([*survey.workloads, workload]), [workload]) if workload else None

        if runners[0].can_pass_time and case.profile.recovering_apps:
            name = "Work that a timer starts. Set later = false to do without it. With a later clock"
            schedules = [(), *(workload.schedule for workload in survey.workloads)]
            scheduler.sources.extend(Source(name, partial(probe_timers, schedule)) for schedule in schedules)

    # ---- Recorded traffic

    async def _record_command(self, runner: Runner) -> RecordedTraffic:
        self._emit(StageStarted("recording the traffic"))
        recorder = Recorder(runner, self._note_request)
        await recorder.record_command(self._scenario.traffic)
        return self._save(recorder)

    async def _record_user(self, settings: RunnerSettings) -> RecordedTraffic:
        """Record the user's requests until Ctrl-C.

        The recording has its own runner, which is stopped afterwards, so an open browser tab cannot disturb the search.
        """

        def announce() -> None:
            environment = runner.deployment.entrances[0].environment
            urls = [f"{app.name} at {environment[app.variable]}" for app in self._scenario.apps if app.is_web_app]
            self._is_recording_user = True
            self._emit(StageStarted(f"recording {', '.join(urls)}\nUse it in a browser, then press Ctrl-C to search."))

        self._emit(StageStarted("starting the application"))
        async with Runner.started(settings) as runner:
            recorder = Recorder(runner, self._note_request)
            await recorder.record_user(announce, lambda: not self._is_recording_user)
            self._started_at = time.monotonic()
            return self._save(recorder)

    def _note_request(self, request: WebRequest) -> None:
        self.secrets.learn_request(request.target, request.headers, request.body)

    def _save(self, recorder: Recorder) -> RecordedTraffic:
        traffic = classify(recorder.requests)
        traffic = traffic._replace(gaps=recorder.gaps, limits=[*traffic.limits, *recorder.limits])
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
            self.result.not_compared.append(f"Data that even reading requests change: {', '.join(traffic.bookkeeping)}")
        cases = TrafficCases(traffic, runners, self._options.selection, self.result)
        await cases.replay()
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
