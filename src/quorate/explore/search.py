"""The phases of a search: start the runners, record the requests, learn, plan, experiment and sum up."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from quorate.common import internal_errors
from quorate.errors import QuorateError, UsageError
from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.idle import now
from quorate.explore.application.interface import Application
from quorate.explore.cases import actions
from quorate.explore.cases.planner import Planner, workload_of
from quorate.explore.cases.traffic import Replays, TrafficCases
from quorate.explore.common.language import tr
from quorate.explore.common.tasks import together
from quorate.explore.explain.findings import Result, route_of
from quorate.explore.explain.known_findings import Known
from quorate.explore.learn import survey
from quorate.explore.learn.runners import Runners
from quorate.explore.learn.survey import Survey
from quorate.explore.plan.selection import Focus, Selection
from quorate.explore.reports import coverage
from quorate.explore.reports.earlier import EarlierFinding
from quorate.explore.reports.events import SearchEvent, StageStarted
from quorate.explore.requests.kinds import RecordedTraffic
from quorate.explore.requests.recording import RecordingPhase
from quorate.explore.run.runner import Runner, RunnerSettings
from quorate.explore.scenario import Scenario
from quorate.explore.scheduler import Limits, Scheduler
from quorate.explore.secrets import Secrets
from quorate.runtime.loop import log_failure

_RECORDING_SHARE: Final = 1 / 3
_REPLAY_SHARE: Final = 1 / 3
"""The shares of the remaining budget that the recording and the first replays may take."""
_OVERTIME: Final = 0.05
"""The share of the budget for which running experiments may go on after it. As much again remains for the stop."""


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
    """The time limit in seconds, without ``build`` and ``schema``. No recording or experiment begins after it."""
    selection: Selection = field(default_factory=Selection)
    known: frozenset[str] = frozenset()
    """The lines of the baseline file."""
    records_user: bool = False
    """Whether the traffic comes from the user's browser."""
    recording: RecordedTraffic | None = None
    """Traffic that an earlier search has recorded."""
    earlier: Sequence[EarlierFinding] = ()
    """The findings of the previous search, which are tried first."""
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
        self._started_at = self._schema_time = 0.0
        self._runners = Runners(scenario, options.open_application, options.settings)
        self._recording = RecordingPhase(scenario, self._runners, self.secrets, emit)

    def end_recording(self) -> bool:
        """End the recording of the user's requests, so that the search begins. Return whether it was running."""
        return self._recording.end()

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
            try:
                await self._search()
            finally:
                self.result.gaps += self._runners.gaps
                self.result.duration = now() - self._started_at
                await self._runners.stop()
        if internal_errors.total() > earlier_errors:
            # A proxy that fails only drops its connection, so the experiment may have passed without its fault.
            self.result.gaps.append("The runs in which Quorate had an internal error. Please report its traceback.")

    async def _search(self) -> None:
        traffic = self._options.recording
        if self._options.records_user:
            traffic = await self._recording.record_user()
            self._started_at = now()
        count = await self._open()
        async with self._ending_after(self._options.budget) as limit:
            runners = await self._runners.start_first(count)
            replays = await self._record(traffic, runners)
            surveyed = await self._learn(runners, replays)
            scheduler = Scheduler(self.result, self._limits(), self._emit)
            cases = self._plan(surveyed, replays, runners, scheduler)
        if limit.expired():
            raise QuorateError("the budget ended during the start and the recordings, so nothing was tested")
        try:
            async with self._ending_after(self._options.budget * (1 + _OVERTIME)):
                await self._experiment(scheduler, runners, surveyed, replays)
        finally:
            self._sum_up(scheduler, runners[0], surveyed, cases)
        self._require_experiments(scheduler)

    async def _open(self) -> int:
        """Start the servers, and create the schema outside the budget. Return the number of runners to start."""
        options, apps = self._options, self._scenario.apps
        # The runs of an application without workers seldom wait, so further runners would not find a free processor.
        count = options.first_runners if all(app.is_web_app for app in apps) else options.runners
        self._emit(StageStarted(f"starting {', '.join(app.name for app in apps)} (--jobs {count})"))
        self._schema_time = await self._runners.open_first(options.first_runners)
        if made_at := self._runners.schema_made_at:
            text = tr(
                "The command schema, whose result of {time} was reused. --rebuild-schema runs it again.",
                time=time.strftime("%H:%M", time.localtime(made_at)),
            )
            self.result.limits.append(text)
        return count

    async def _record(self, traffic: RecordedTraffic | None, runners: list[Runner]) -> Replays | None:
        """Return the requests to replay. ``traffic`` is an earlier recording, which is used if it still fits."""
        profile = runners[0].profile
        if traffic and not self._recording.fits_schema(traffic, runners[0]):
            traffic = None
        if traffic is None and self._scenario.has_sources:
            traffic = await self._recording.record_command(runners, self._time_after(_RECORDING_SHARE))
        await together(runner.write_archives() for runner in runners)
        if traffic is None:
            return None
        self._recording.announce_replay(traffic)
        if not self._options.selection.replay:
            self.result.gaps += traffic.gaps
        return Replays(traffic, self._scenario, self._options.selection, profile)

    async def _learn(self, runners: Sequence[Runner], replays: Replays | None) -> Survey:
        scenario, profile = self._scenario, runners[0].profile
        if scenario.actions:
            self._emit(StageStarted("recording the fault-free runs"))
        deadline = self._time_after(_REPLAY_SHARE)
        if replays:
            for runner in runners if scenario.setup else runners[:1]:  # The other processes have seen no request yet.
                runner.replace_processes()
            await together(map(replays.prepare, runners))
        return await survey.survey(
            runners,
            lambda: {**actions.attempts(scenario, profile), **(replays.attempts() if replays else {})},
            deadline,
        )

    def _plan(
        self, surveyed: Survey, replays: Replays | None, runners: Sequence[Runner], scheduler: Scheduler
    ) -> TrafficCases | None:
        scenario, selection, cases = self._scenario, self._options.selection, None
        ambient = {point for kind in replays.traffic.kinds for point in kind.ambient} if replays else set()
        has_clocks = runners[0].deployment.application.clocks is not None
        planner = Planner(
            scenario, surveyed, ambient, can_pass_time=runners[0].can_pass_time, has_live_clocks=has_clocks
        )
        if replays and (replays.kinds or not selection.is_narrow):
            cases = TrafficCases(replays, surveyed, planner, scenario, selection)
            self.result.gaps += cases.replay_gaps()
            cases.require_writes()
            scheduler.workloads += cases.workloads
            scheduler.sources.extend(cases.sources())
        if own := [surveyed.actions[action] for action in scenario.actions]:
            scheduler.workloads += map(workload_of, own)
            scheduler.add(planner.batch(own))
            scheduler.sources.extend(planner.probes(own))
        if not (replays and selection.is_narrow):
            survey.require_traffic(runners)
        if selection.focus:
            self._narrow(scheduler, selection.focus, has_live_clocks=has_clocks and runners[0].can_pass_time)
        return cases

    def _narrow(self, scheduler: Scheduler, focus: Focus, *, has_live_clocks: bool) -> None:
        """Drop the probes that a kept finding does not need. Raises QuorateError if it cannot be tested."""
        working = {route_of(str(workload.schedule[-1])) for workload in scheduler.workloads if workload.footprint}
        if missing := sorted(focus.routes - working):
            raise QuorateError(
                f"the test needs {' and '.join(missing)}, but the scenario sends no such request that succeeds and "
                "uses the data. If a route or an action has a new name, change it in the test's file"
            )
        if lacking := sorted({*focus.needs} - self._scenario.settings_in_use(focus.routes) - {"clocks"}):
            raise QuorateError(
                f"the test needs {' and '.join(lacking)}, as in the scenario in which its finding was made. Change the "
                "scenario. If the bug does not depend on such a setting, delete it from needs in the test's file"
            )
        if "clocks" in focus.needs and not has_live_clocks:
            raise QuorateError(
                "the test needs clocks that move without a restart. Install a C compiler, and omit --real-restarts"
            )
        for source in [source for source in scheduler.sources if source.is_probe and not focus.is_timer]:
            scheduler.sources.remove(source)
        self.result.limits.append(tr("All but the routes of the kept finding, and its kind of experiment."))

    async def _experiment(
        self, scheduler: Scheduler, runners: Sequence[Runner], surveyed: Survey, replays: Replays | None
    ) -> None:
        runs_wait = not all(action.habit.is_synchronous for action in surveyed.actions.values())

        async def serve_further_runner(total: int) -> None:
            is_cheap = runs_wait and self._runners.start_quickly
            if is_cheap or await scheduler.wait_until_runner_pays(total, self._runners.start_time):
                runner = await self._runners.start()
                if replays:
                    await replays.prepare(runner)
                await scheduler.serve(runner)

        totals = range(len(runners) + 1, self._options.runners + 1)
        await together([*map(scheduler.serve, runners), *map(serve_further_runner, totals)])

    def _sum_up(self, scheduler: Scheduler, runner: Runner, surveyed: Survey, cases: TrafficCases | None) -> None:
        selection = self._options.selection
        scheduler.conclude()
        self.result.limits += cases.limits() if cases else ()
        self.result.gaps += cases.gaps() if cases and not selection.replay else ()
        # Another shard may have the timers of a recorded request.
        is_partial = selection.replay or (cases and selection.shard_count > 1)
        if not (is_partial or scheduler.sources):
            focus = selection.focus
            apps = [app for app in self._scenario.apps if not focus or app.name == focus.worker]
            repairs = () if focus else self.result.repairs  # A kept finding needs its worker's usual job.
            self.result.gaps += coverage.idle_workers(runner, apps, surveyed.profile, scheduler.workloads, repairs)
            if focus and focus.is_timer and not any(workload.is_timer for workload in scheduler.workloads):
                self.result.gaps.append(tr("The timer of the kept finding, because it has started no work."))
        if not selection.is_narrow:
            self.result.gaps += coverage.unused_senders(self._scenario, scheduler.workloads)
        coverage.describe(self.result, runner, surveyed.profile, scheduler.workloads, surveyed.apps, scheduler.oracles)

    def _time_after(self, share: float) -> float:
        """Return the time at which this share of the remaining budget has passed."""
        return now() + share * (self._started_at + self._schema_time + self._options.budget - now())

    def _limits(self) -> Limits:
        options = self._options
        if options.selection.shard_count > 1:
            self.result.limits.append(tr("The other {count} shards.", count=options.selection.shard_count - 1))
        deadline = self._started_at + self._schema_time + options.budget
        known = Known(self._scenario.accept, options.known)
        return Limits(deadline, options.selection, options.command, known, options.first_runners, options.earlier)

    @asynccontextmanager
    async def _ending_after(self, seconds: float) -> AsyncIterator[asyncio.Timeout]:
        """Cancel the block, without an error, when the search has lasted for this long."""
        end = self._started_at + self._schema_time + seconds
        limit = asyncio.timeout(end - now() if math.isfinite(seconds) else None)
        try:
            async with limit:
                yield limit
        except TimeoutError:
            if not limit.expired():
                raise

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
        # The fix of a kept finding may have left no point at which another request could interfere.
        selection = self._options.selection
        if has_writes and (selection.shard_count > 1 or selection.focus or self.result.gaps):
            return
        raise ApplicationError(
            "no action made an app write anything, so there is no write to inject a fault into. The code to search "
            "belongs under [apps], not under [actions]. If an app sleeps before it works, set quiet to that time"
        )
