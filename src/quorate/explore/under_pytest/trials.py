"""The search of one pytest test. It has the plan and the findings of a scenario, but the test's assertions judge."""

import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import dropwhile
from typing import Final, NamedTuple, Protocol

from quorate.common.time_units import MILLISECOND
from quorate.errors import QuorateError
from quorate.explore.findings import Event, Result, Trial, Verdict
from quorate.explore.plan import Experiment, Kind
from quorate.explore.under_pytest.endings import Ending
from quorate.explore.under_pytest.rules import PytestRun, RuleFields, rules
from quorate.faults import rule_text

_RECORDING_LIMIT: Final = 600.0
_RETRY_MARGIN: Final = 100 * MILLISECOND
_REPLAYS: Final = 3
"""The attempts to repeat a failure. A fault can need a certain order of the application's threads."""
_VERDICTS: Final = {
    Ending.PASSED: Verdict.PASSED,
    Ending.ASSERTION_FAILED: Verdict.UNCONFIRMED,
    Ending.ERROR: Verdict.RAISED,
    Ending.UNKNOWN: Verdict.UNDECIDED,
}


class Subject(Protocol):
    """A test that can run many times, also on several threads at once."""

    name: str
    fixture_of: dict[str, str]
    """The name of the fixture for each service."""

    def run(self, rule: RuleFields | None, limit: float) -> PytestRun:
        """Run the test from empty clusters, for at most ``limit`` seconds."""


class PytestOptions(NamedTuple):
    """The settings of a search. Times are in seconds."""

    jobs: int = 1
    budget: float = 0.0
    """The time after the recordings in which trials may begin, or 0 for no limit."""
    limit: float = 0.0
    """The time after which a run is ended, or 0 to derive it from the first recording."""
    stopped: Callable[[], bool] = lambda: False
    """Returns whether the user has interrupted the search."""


class _NoVerdictError(Exception):
    """The search cannot go on."""


class PytestSearch:
    """Records a test, runs it once for each fault, and replays the failures. ``progress`` gets a line for each step."""

    def __init__(self, subject: Subject, options: PytestOptions, progress: Callable[[str], None]) -> None:
        self._subject = subject
        self._options = options
        self._progress = progress
        self._result = Result(subject.name)
        self._jobs = options.jobs
        self._limit = options.limit or _RECORDING_LIMIT
        self._suspects: dict[Experiment, Trial] = {}
        """The failed assertions that no replay has confirmed yet."""

    def run(self) -> Result:
        """Return the result, also after an interruption. Errors of the subject pass through."""
        result, started = self._result, time.monotonic()
        try:
            planned = rules(*self._record())
            self._try_all(planned)
            self._confirm(planned)
        except _NoVerdictError as error:
            result.error = str(error)
        result.trials += self._suspects.values()
        result.explain_unconfirmed()
        if result.having(Verdict.RAISED):
            result.notes.append("A run that raised an error may have left wrong data. A scenario would judge that too.")
        result.duration = time.monotonic() - started
        return result

    def _run(self, rule: RuleFields | None = None) -> PytestRun:
        """Run the test once. An interrupted run has no verdict, because Ctrl-C may also have stopped its cluster."""
        self._check_interruption()
        try:
            run = self._subject.run(rule, self._limit)
        except (QuorateError, OSError):
            self._check_interruption()
            raise
        self._check_interruption()
        return run

    def _check_interruption(self) -> None:
        if self._options.stopped():
            raise _NoVerdictError("the search was interrupted")

    def _record(self) -> tuple[PytestRun, PytestRun]:
        self._progress("recording the test without faults")
        first = self._run()
        if first.ending is not Ending.PASSED:
            raise _NoVerdictError(f"the test fails without any fault:\n{first.failure}")
        if not first.requests:
            raise _NoVerdictError(
                "the test sends no request to the cluster; expected it to use the fixture's addresses"
            )
        self._limit = self._options.limit or 30 + 5 * first.duration
        if self._jobs > 1:
            with ThreadPoolExecutor(2) as pool:
                pair = list(pool.map(self._run, [None, None]))
            if all(run.ending is Ending.PASSED for run in pair):
                return first, pair[0]
            self._jobs = 1
            self._result.notes.append("Two runs at once failed, so one ran at a time. They may share a file or a port.")
        return first, self._pass_again()

    def _pass_again(self) -> PytestRun:
        run = self._run()
        if run.ending is not Ending.PASSED:
            self._result.findings.clear()
            raise _NoVerdictError(
                "the test no longer passes without faults. It is flaky, or it depends on data that an earlier run has "
                f"left:\n{run.failure}"
            )
        return run

    def _try_all(self, planned: Mapping[Experiment, RuleFields]) -> None:
        if not planned:
            raise _NoVerdictError(
                "two runs of the test have no write in common, so there is nothing to give a fault to"
            )
        result, started = self._result, time.monotonic()

        def within_budget(experiment: Experiment) -> Trial | None:
            is_late = 0 < self._options.budget < time.monotonic() - started
            return None if is_late else self._try(experiment, planned[experiment])

        tried = 0
        with ThreadPoolExecutor(self._jobs) as pool:
            for experiment, trial in zip(planned, pool.map(within_budget, planned), strict=True):
                if trial is None:
                    continue
                tried += 1
                self._progress(f"[{tried}/{len(planned)}] {trial}")
                if trial.verdict is Verdict.UNCONFIRMED:
                    self._suspects[experiment] = trial
                else:
                    result.add(trial)
        if left := len(planned) - tried:
            result.untried = left
            result.notes.append(f"The budget ended before {left} of {len(planned)} faults were tried.")
        if len(result.having(Verdict.NOT_REACHED)) == tried:
            raise _NoVerdictError("no fault was reached")

    def _try(self, experiment: Experiment, rule: RuleFields) -> Trial:
        run = self._run(rule)
        if experiment.kind is Kind.LATE_RESPONSE and run.ending is Ending.ERROR and (ms := _ms_until_retry(run)):
            # The retries wait behind a late response, so all of them may time out. Release it at the first.
            rule = {**rule, "ms": ms + _RETRY_MARGIN // MILLISECOND}
            run = self._run(rule)
        point = experiment.step.point
        # The number of empty polls varies, so a rule may hit one of them instead of the poll that finds work.
        has_missed = run.ending is not Ending.ASSERTION_FAILED and any(
            request.fault and request.ineffective for request in run.requests
        )
        return Trial(
            experiment.kind.value,
            str(point),
            _VERDICTS[run.ending] if run.fired and not has_missed else Verdict.NOT_REACHED,
            process=point.process,
            occurrence=experiment.step.occurrence,
            failure=run.failure,
            events=_events(run, experiment.kind.value),
            replay=rule_text.render(rule, self._subject.fixture_of[point.service]),
            duration=run.duration,
        )

    def _confirm(self, planned: Mapping[Experiment, RuleFields]) -> None:
        """Replay one fault of each cause while nothing else runs, so that neither load nor a collision is reported."""
        for experiment, trial in list(self._suspects.items()):
            self._progress(f"replaying: {trial}")
            replays = (self._try(experiment, planned[experiment]) for _ in range(_REPLAYS))
            if self._result.finding_for(trial) or any(replay.verdict is trial.verdict for replay in replays):
                self._result.add(replace(self._suspects.pop(experiment), verdict=Verdict.WRONG))
        if self._result.findings:
            self._progress("checking that the test still passes without faults")
            self._pass_again()


def _ms_until_retry(run: PytestRun) -> int:
    """Return the time from the request with the fault to its first repetition, or 0 if there is none."""
    later = list(dropwhile(lambda request: not request.fault, run.requests))
    for request in later[1:]:
        if (request.operation, request.names) == (later[0].operation, later[0].names):
            return round((request.time - later[0].time) * 1000)
    return 0


def _events(run: PytestRun, fault: str) -> list[Event]:
    """Return the requests that are more than the heartbeats and handshakes of a client."""
    events = []
    for request in run.requests:
        if request.write or request.fault or request.names.keys() & {"key", "path", "table"}:
            text = " ".join([request.operation, *map(",".join, request.names.values())])
            text += f": {request.outcome}" if request.outcome else ""
            events.append(Event(run.sender(request), request.service, text, fault if request.fault else ""))
    return events
