"""The search of a scenario: starts the jobs, records the actions, and hands the experiments to the scheduler.

An application without workers is first assumed to be synchronous, which means that it works only while a request is
open. Its runs then need no waits. One job checks that assumption while the others experiment, and if it is wrong, the
search begins again. No finding is reported before that check has passed.
"""

import asyncio
import math
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

from quorate.cluster.data_dir import reserved_ports, unavailable_reason
from quorate.cluster.description import ClusterDescription
from quorate.errors import QuorateError, UsageError
from quorate.explore import coverage, recording, timers, waits
from quorate.explore.application.apps import HOST, ApplicationError
from quorate.explore.baseline import Baseline
from quorate.explore.events import SearchEvent, StageStarted
from quorate.explore.runner import Job, JobSettings, LateWorkError, Profile
from quorate.explore.scenario import Scenario
from quorate.explore.scheduler import Limits, Scheduler
from quorate.explore.secrets import Secrets
from quorate.explore.tasks import together
from quorate.explore.verdict.findings import Result
from quorate.runtime.process import faketime


@dataclass(frozen=True)
class Options:
    """The settings of a search."""

    cluster: ClusterDescription
    jobs: int
    synchronous_jobs: int
    """The number of jobs for a synchronous application, whose runs compute more than they wait."""
    command: str
    """The command line, for the reports."""
    budget: float = math.inf
    """The seconds after the start of the search in which recordings and experiments may begin."""
    replay: str = ""
    """The id of the only experiment to run."""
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

    async def run(self) -> None:
        """Search, and end all processes. Raises QuorateError if the scenario cannot be searched."""
        with tempfile.TemporaryDirectory(prefix="quorate-explore-") as folder:
            library = faketime.find_library() if self._scenario.later else None
            clock = faketime.FakeClock(library, Path(folder)) if library else None
            try:
                await self._search(clock, is_synchronous=all(app.is_server for app in self._scenario.apps))
            except LateWorkError:
                self._emit(StageStarted("the application also works outside requests, so the search begins again"))
                self.result = Result(self.result.name)
                await self._search(clock, is_synchronous=False)

    async def _search(self, clock: faketime.FakeClock | None, *, is_synchronous: bool) -> None:
        scenario, options = self._scenario, self._options
        quiet = scenario.quiet or waits.QUIET_MIN
        profile = Profile(is_synchronous, quiet, longest_sleep=quiet)
        settings = JobSettings(scenario, options.cluster, self._ports, options.reset, clock, profile)
        baseline = Baseline(scenario.ignore)
        try:
            jobs, survey = await self._prepare(settings, baseline)
            limits = Limits(self._started_at + options.budget, options.replay, options.command)
            scheduler = Scheduler(jobs[0], baseline, survey, self.result, limits, self._emit)

            async def serve_further_job() -> None:
                await scheduler.serve(await self._start_job(settings, baseline))

            further = 0 if profile.is_synchronous else options.jobs - len(jobs)
            try:
                await together([*map(scheduler.serve, jobs), *(serve_further_job() for _ in range(further))])
            finally:
                scheduler.conclude()
                coverage.describe(self.result, jobs[0], scheduler.workloads, survey.apps, baseline)
            self._require_experiments()
        finally:
            self.result.duration = time.monotonic() - self._started_at
            await together(stack.aclose() for stack in self._stacks)

    async def _prepare(self, settings: JobSettings, baseline: Baseline) -> tuple[Sequence[Job], recording.Survey]:
        options = self._options
        count = options.synchronous_jobs if settings.profile.is_synchronous else options.jobs
        remaining = self._started_at + options.budget - time.monotonic()
        try:
            async with asyncio.timeout(remaining if math.isfinite(remaining) else None) as budget:
                self._emit(
                    StageStarted(f"starting {', '.join(app.name for app in self._scenario.apps)} (--jobs {count})")
                )
                jobs = await together(self._start_job(settings, baseline) for _ in range(count))
                if not settings.profile.is_synchronous and not all(job.knows_background for job in jobs):
                    raise LateWorkError
                self._emit(StageStarted("recording the fault-free runs"))
                try:
                    survey = await recording.survey(jobs, baseline)
                except ApplicationError:
                    await jobs[0].watch_for_late_work()  # The work that seems to be missing may only be late.
                    raise
                await timers.learn_housekeeping(jobs, baseline.noise, survey)
                return jobs, survey
        except TimeoutError:
            if not budget.expired():
                raise
            raise QuorateError("the budget ended during the start and the recordings, so nothing was tested") from None

    async def _start_job(self, settings: JobSettings, baseline: Baseline) -> Job:
        stack = AsyncExitStack()
        self._stacks.append(stack)
        job = await stack.enter_async_context(Job.started(settings))
        baseline.add_job(job)
        return job

    def _require_experiments(self) -> None:
        if self.result.trials:
            return
        if self.result.untried:
            raise QuorateError("the budget ended before the first experiment, so nothing was tested")
        if self._options.replay:
            raise UsageError(
                f"--replay {self._options.replay}: the application does not send that fault's request; search it again"
            )
        raise ApplicationError(
            "no action made an app write anything, so there is no write to inject a fault into. The code to search "
            "belongs under [apps], not under [actions]. If an app sleeps before it works, set quiet to that time"
        )
