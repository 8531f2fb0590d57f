"""Records a test, runs it once for each fault, and replays the failures (decision 52)."""

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass, field
from itertools import dropwhile
from typing import Final, NamedTuple, TypeVar

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError
from quorate.explore import plan, state
from quorate.explore.plan import Fault, Kind
from quorate.explore.subject import Ending, Run, Subject

NO_VERDICT: Final = 3
_RECORDING_LIMIT: Final = 600.0
_INTERRUPTED: Final = "The search was interrupted."
_REPLAYS: Final = 3
"""The attempts to repeat a failure. A fault can need a certain order of the application's threads."""
_RETRY_MARGIN: Final = 100 * MILLISECOND

Item = TypeVar("Item")
Value = TypeVar("Value")


class Options(NamedTuple):
    """The settings of a search. Times are in seconds."""

    jobs: int = 1
    budget: float = 0.0
    """The time after which no further fault is tried, or 0 for no limit. Failures are still replayed."""
    all_requests: bool = False
    limit: float = 0.0
    """The time after which a run counts as stalled, or 0 to derive it from the recordings."""
    late: float = 8.0
    """The longest delay of a response. It exceeds the common timeouts of 1 to 5 s."""
    stopped: Callable[[], bool] = lambda: False
    """Returns whether the user has interrupted the search."""


class Trial(NamedTuple):
    """A run with a fault."""

    fault: Fault
    run: Run
    warnings: Sequence[str] = ()
    """The differences between the servers' final state and that of the recordings, if the test passed."""

    @property
    def verdict(self) -> str:
        return self.run.outcome.value if self.run.fired else "not reached"

    def ended(self, outcome: Ending) -> bool:
        """Return whether the fault happened, and the run had this outcome."""
        return self.run.fired and self.run.outcome is outcome


class Finding(NamedTuple):
    """A wrong outcome."""

    trial: Trial
    """The replay, which ran alone."""
    others: Sequence[Trial]
    """The further faults at the same requests that probably expose the same bug."""


@dataclass
class Result:
    """The runs and the findings of a search."""

    name: str
    error: str = ""
    """The reason why the test could not be searched, or ""."""
    recordings: list[Run] = field(default_factory=list)
    trials: list[Trial] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    unconfirmed: list[Trial] = field(default_factory=list)
    """The failed assertions that no replay has repeated."""
    notes: list[str] = field(default_factory=list)
    """Sentences about what could not be tried."""
    planned: int = 0
    """The number of faults that were to be tried."""
    runs: int = 0
    """The number of all runs, including recordings and replays."""
    duration: float = 0.0

    @property
    def status(self) -> int:
        """The exit status."""
        return 1 if self.findings else NO_VERDICT if self.error or self.having(Ending.UNCLASSIFIED) else 0

    def having(self, outcome: Ending) -> list[Trial]:
        return [trial for trial in self.trials if trial.ended(outcome)]


def search(subject: Subject, options: Options, progress: Callable[[str], None]) -> Result:
    """Search one test. ``progress`` gets a line for each step. Errors of ``subject.run`` pass through."""
    return _Search(subject, options, progress).run()


class _Search:
    def __init__(self, subject: Subject, options: Options, progress: Callable[[str], None]) -> None:
        self._subject = subject
        self._options = options
        self._progress = progress
        self._result = Result(subject.name)
        self._started = time.monotonic()
        self._jobs = options.jobs
        self._limit = options.limit or _RECORDING_LIMIT
        self._runs: list[Run] = []

    def run(self) -> Result:
        result = self._result
        self._record()
        if not result.error:
            self._try_faults()
            self._confirm()
        if self._options.stopped():
            result.error = "" if result.trials else _INTERRUPTED
            result.notes.insert(0, _INTERRUPTED)
        result.runs, result.duration = len(self._runs), time.monotonic() - self._started
        return result

    def _run(self, fault: Fault | None = None) -> Run:
        """Run the test once. An interrupted run has no verdict, because Ctrl-C may also have stopped its cluster."""
        stopped = self._options.stopped
        try:
            if not stopped():
                self._runs.append(run := self._subject.run(fault.rule if fault else None, self._limit))
        except (QuorateError, OSError):
            if not stopped():
                raise
        return Run(Ending.STALLED) if stopped() else run

    def _each(self, work: Callable[[Item], Value], items: Sequence[Item]) -> Iterator[Value]:
        """Yield the results as they arrive. A single job runs on the caller's thread."""
        if self._jobs == 1:
            yield from map(work, items)
            return
        pool = ThreadPoolExecutor(self._jobs)
        try:
            yield from (future.result() for future in as_completed([pool.submit(work, item) for item in items]))
        finally:
            pool.shutdown(cancel_futures=True)

    def _record(self) -> None:
        result = self._result
        self._progress("recording the test without faults")
        result.recordings = [first := self._run()]
        if first.outcome is not Ending.PASSED:
            result.error = f"The test fails without any fault, so it cannot be searched.\n{first.failure}"
            if not any(request.write for request in first.requests):
                result.error += "\nIt has sent no write. Check its addresses and its login. --upstream has no TLS."
            return
        if not first.requests:
            result.error = "The test passes, but sends no request to the cluster. Does it use the cluster's addresses?"
            return
        self._limit = self._options.limit or 20 + self._options.late + 5 * first.duration
        if self._jobs > 1:
            pair = list(self._each(self._run, [None, None]))
            if all(run.outcome is Ending.PASSED for run in pair):
                result.recordings += pair
                return
            self._jobs = 1
            result.notes.append("Two runs at once failed, so one ran at a time. They may share a file or a port.")
        result.recordings.append(second := self._run())
        if second.outcome is not Ending.PASSED:
            result.error = (
                "The test passed once, and then failed without any fault. It is flaky, or it depends on data that an "
                f"earlier run has left.\n{second.failure}"
            )

    def _try_faults(self) -> None:
        result, options = self._result, self._options
        faults = plan.faults(result.recordings, all_requests=options.all_requests, late=options.late)
        requests = result.recordings[0].requests
        if not faults:
            result.error = "The test sends no write that succeeds. To give faults to its reads, search all requests."
            return
        writes = sum(request.write for request in requests)
        self._progress(f"{len(requests)} requests, {writes} of them writes; trying {len(faults)} faults")
        result.planned = len(faults)
        for trial in filter(None, self._each(self._try, faults)):
            result.trials.append(trial)
            self._progress(f"[{len(result.trials)}/{len(faults)}] {trial.verdict}: {trial.fault}")
        result.trials.sort(key=lambda trial: (list(Kind).index(trial.fault.kind), trial.fault.target, trial.fault.skip))
        if left := len(faults) - len(result.trials):
            reason = "" if options.stopped() else ", because the time budget was used up"
            result.notes.append(f"{left} of {len(faults)} faults were not tried{reason}.")
        if not any(trial.run.fired for trial in result.trials):
            result.error = (
                "The time budget was used up before any fault was reached. The runs without faults count toward it."
                if left
                else f"None of the {len(result.trials)} faults was reached. The test's requests differ in each run, or "
                "it ends all rules, for example with `quorate fault heal`."
            )
        if sum(trial.fault.kind in plan.KILLS for trial in result.trials) == len(result.having(Ending.NOT_RESTARTED)):
            result.notes.append("Kills need an application that the test runs in a child process, and restarts.")
        if not options.all_requests:
            result.notes.append("Reads, and the writes between the first and the last of each kind, got no faults.")

    def _try(self, fault: Fault, *, may_shorten: bool = True) -> Trial | None:
        """Return the fault's trial, or None if there is no time for it."""
        options, recordings = self._options, self._result.recordings
        if 0 < options.budget < time.monotonic() - self._started:
            return None
        run = self._run(fault)
        if options.stopped():
            return None
        if not run.fired and fault.earlier:
            return self._try(fault._replace(skip=fault.earlier[0], earlier=fault.earlier[1:]))
        later = list(dropwhile(lambda request: not request.fault, run.requests))
        if later and run.outcome is Ending.ERROR:  # Any other failure may be a wrong outcome, and must stay.
            if fault.kind in plan.KILLS and all(request.pid == later[0].pid for request in later):
                return Trial(fault, run._replace(outcome=Ending.NOT_RESTARTED))
            # The retries wait behind a late response, so all of them may time out. Release it at the first.
            retry = next(filter(fault.target.matches, later[1:]), None)
            if fault.kind is Kind.LATE_RESPONSE and retry and may_shorten:
                ms = round(((retry.time - later[0].time) * SECOND + _RETRY_MARGIN) / MILLISECOND)
                return self._try(fault._replace(action={**fault.action, "ms": ms}), may_shorten=False)
        states = [recording.state for recording in recordings if recording.state is not None]
        if run.fired and run.outcome is Ending.PASSED and states and run.state is not None:
            return Trial(fault, run._replace(state=run.state._replace(entries=())), state.compare(states, run.state))
        return Trial(fault, run)

    def _confirm(self) -> None:
        """Replay one fault of each cause while nothing else runs, so that neither load nor a collision is reported."""
        result = self._result
        causes: dict[object, list[Trial]] = {}
        for trial in result.having(Ending.ASSERTION_FAILED):
            causes.setdefault((trial.fault.target, trial.fault.kind in plan.EXECUTED), []).append(trial)
        for trials in causes.values():
            if finding := self._replay(trials):
                result.findings.append(finding)
            else:
                result.unconfirmed += trials
        if result.findings and not self._options.stopped():
            self._progress("checking that the test still passes without faults")
            if (run := self._run()).outcome is not Ending.PASSED and not self._options.stopped():
                result.findings.clear()
                result.error = (
                    "The test no longer passes without faults, so its failures prove nothing. It is flaky, or it "
                    f"depends on data that an earlier run has left.\n{run.failure}"
                )

    def _replay(self, trials: Sequence[Trial]) -> Finding | None:
        for trial in (list(trials) * _REPLAYS)[:_REPLAYS]:
            if self._options.stopped():
                break
            self._progress(f"replaying: {trial.fault}")
            if (replay := Trial(trial.fault, self._run(trial.fault))).ended(Ending.ASSERTION_FAILED):
                return Finding(replay, [other for other in trials if other is not trial])
        return None
