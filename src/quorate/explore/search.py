"""The search of a scenario: starts the jobs, records, and then tries one fault after another."""

import tempfile
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from quorate.cluster.data_dir import reserved_ports, unavailable_reason
from quorate.cluster.description import ClusterDescription
from quorate.errors import UsageError
from quorate.explore import clock, recording
from quorate.explore.findings import Finding, Result, Verdict
from quorate.explore.job import Job
from quorate.explore.plan import Experiment
from quorate.explore.pool import together
from quorate.explore.processes import HOST
from quorate.explore.scenario import Scenario
from quorate.explore.trials import Examiner

_PROGRESS_INTERVAL: Final = 15.0
_JOBS_PER_KILLER: Final = 3
"""Every third job begins with the kills, so that their long waits overlap with the quick faults."""


@dataclass(frozen=True)
class Options:
    """The settings of a search."""

    cluster: ClusterDescription
    jobs: int
    command: str
    """The command line, for the reports."""
    budget: float = 0.0
    """The seconds after the recordings in which trials may begin, or 0 for no limit."""
    replay: str = ""
    """The id of the only experiment to run."""
    reset: str = ""
    """The command that resets the upstream servers."""


class Search:
    """One search. Its ``result`` is valid at all times, also after an error or a cancellation."""

    def __init__(
        self, scenario: Scenario, options: Options, progress: Callable[[str], None], found: Callable[[Finding], None]
    ) -> None:
        self.result = Result(str(scenario.path))
        self._scenario = scenario
        self._options = options
        self._progress = progress
        self._found = found
        self._planned = 0
        self._reported_at = 0.0

    async def run(self) -> None:
        """Search, and end all processes. Raises QuorateError if the scenario cannot be searched."""
        scenario, options = self._scenario, self._options
        started = time.monotonic()
        ports = (port for port in reserved_ports() if not unavailable_reason(port, HOST))
        stacks = [AsyncExitStack() for _ in range(options.jobs)]
        with tempfile.TemporaryDirectory(prefix="quorate-explore-") as folder:
            later = self._clock(Path(folder))
            try:
                self._progress(f"starting {', '.join(app.name for app in scenario.apps)} (--jobs {options.jobs})")
                jobs = await together(
                    stack.enter_async_context(Job.created(scenario, options.cluster, ports, options.reset))
                    for stack in stacks
                )
                self._progress("recording the actions without faults")
                baseline = await recording.record(scenario, jobs)
                self.result.notes += baseline.notes
                examiner = Examiner(baseline.checker, later, options.command, self.result.finding_for)
                await self._try_all(jobs, examiner, self._chosen(baseline.experiments))
            finally:
                self.result.duration = time.monotonic() - started
                await together(stack.aclose() for stack in stacks)

    def _clock(self, folder: Path) -> clock.Clock | None:
        library = clock.find_library()
        if self._scenario.later and not library:
            self.result.notes.append(f"The scenario has later = true, but {clock.MISSING}.")
        return clock.Clock(library, folder) if library and self._scenario.later is not False else None

    def _chosen(self, experiments: list[Experiment]) -> list[Experiment]:
        replayed_id = self._options.replay
        chosen = [one for one in experiments if replayed_id in ("", one.id)]
        if replayed_id and not chosen:
            raise UsageError(
                f"--replay {replayed_id}: the application does not send that fault's request; search it again"
            )
        return chosen

    async def _try_all(self, jobs: Sequence[Job], examiner: Examiner, experiments: Sequence[Experiment]) -> None:
        self._planned = len(experiments)
        self._progress(f"faults to try: {self._planned} (quiet = {jobs[0].quiet:.2g})")
        started = self._reported_at = time.monotonic()
        quick = deque(one for one in experiments if not one.kind.kills)
        kills = deque(one for one in experiments if one.kind.kills)
        # A budget is spent on new causes first. Most wrong outcomes repeat one, and their restarts are slow.
        postponed: deque[Experiment] = deque()

        async def serve(job: Job, number: int) -> None:
            preferred, other = (quick, kills) if number % _JOBS_PER_KILLER else (kills, quick)
            while queue := preferred or other or postponed:
                experiment = queue.popleft()
                may_postpone = self._options.budget > 0 and queue is not postponed
                trial = await examiner.examine(job, experiment, may_postpone=may_postpone)
                if trial is None:
                    postponed.append(experiment)
                elif finding := self.result.add(trial):
                    self._found(finding)
                self._report_progress()
                if 0 < self._options.budget < time.monotonic() - started:
                    return

        await together(serve(job, number) for number, job in enumerate(jobs, 1))
        self.result.explain_unconfirmed()
        if left := len(quick) + len(kills):
            self.result.notes.append(f"The budget ended before {left} of {self._planned} faults were tried.")
        if postponed:
            self.result.notes.append(f"The budget left {len(postponed)} similar wrong outcomes unconfirmed.")
        self.result.untried = self._planned - len(self.result.trials)
        missed, tried = len(self.result.having(Verdict.NOT_REACHED)), len(self.result.trials)
        if missed > tried / 2:
            self.result.error = (
                f"{missed} of {tried} faults were not reached: the apps did not repeat the writes that were recorded"
            )

    def _report_progress(self) -> None:
        if time.monotonic() - self._reported_at > _PROGRESS_INTERVAL:
            self._reported_at = time.monotonic()
            self._progress(f"tried {len(self.result.trials)} of {self._planned} faults")
