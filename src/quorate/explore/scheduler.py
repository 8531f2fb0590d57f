"""Distributes the experiments among the runners, and skips the runs whose results are already known.

A budget may end the search at any time, so the order matters. The findings of the previous search come first. In the
first round, every route, worker and timer gets its most promising race. Every worker also gets a race at its claim, a
crash and a refusal, and every heartbeat and effect gets a lost response. The other races follow, and then the other
faults. With a budget, races and faults share the time.
"""

import asyncio
import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Hashable, Sequence, Set
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Final, NamedTuple

from quorate.explore.application.idle import now
from quorate.explore.application.workload import Workload
from quorate.explore.explain.findings import ExperimentOutcome, Result, Severity, Verdict
from quorate.explore.explain.known_findings import Known
from quorate.explore.plan import order
from quorate.explore.plan.selection import Selection, routes_of
from quorate.explore.reports.earlier import EarlierFinding
from quorate.explore.reports.events import Cleared, Confirmed, Progressed, SearchEvent, StageStarted, Suspected
from quorate.explore.run.examination import RUN_ERRORS, Examination, untried
from quorate.explore.run.experiment import Experiment
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Runner

_START_PAYBACK: Final = 3
"""The factor by which the remaining work must exceed a runner's start. A new runner must also record its own runs."""
_RACE_SHARE: Final = 2 / 3
"""The share of a budget for races, while both kinds remain. Races have found most of the bugs in public projects."""
_PROBING_ALLOWANCE: Final = 30.0
"""The seconds that the search may look in vain for background work, beyond the time that its other work has taken."""


class Limits(NamedTuple):
    """The options of a search that select its experiments."""

    deadline: float
    """The monotonic time after which no experiment begins."""
    selection: Selection
    command: str
    known: Known
    processors: int
    """The number of runners that can compute at the same time."""
    earlier: Sequence[EarlierFinding] = ()


class Batch(NamedTuple):
    """Some experiments of one case."""

    oracle: Oracle
    experiments: Sequence[Experiment]
    workloads: Sequence[Workload] = ()
    """The workloads from which the experiments were planned. The coverage report needs them."""
    sources: Sequence[Source] = ()
    """The further experiments that can be planned now."""


class Source(NamedTuple):
    """Experiments that can be planned only after some further runs."""

    name: str
    prepare: Callable[[Runner], Awaitable[Batch | None]]
    subjects: Set[order.Subject]
    """The parts of the application that its experiments may test."""
    case_id: str
    is_probe: bool = False
    """Whether it looks for timers, which takes long and often finds none."""
    is_pair: bool = False
    """Whether it must first find data on which two recorded requests both work."""


@dataclass(frozen=True)
class _Entry:
    oracle: Oracle
    experiment: Experiment

    @property
    def priority(self) -> tuple[int, ...]:
        return order.priority(self.experiment, self.oracle.case.profile.polled)

    @cached_property
    def id(self) -> str:
        return self.oracle.case.id + self.experiment.id

    @cached_property
    def subjects(self) -> set[order.Subject]:
        return order.subjects(self.experiment, self.oracle.case.profile.polled)


@dataclass
class _Suspicion:
    """A wrong outcome that needs confirmation. Outcomes with the same cause and symptom share one confirmation."""

    outcome: ExperimentOutcome
    confirmed: ExperimentOutcome | None = None
    """The result of the confirmation, once it has ended."""
    similar: list[Examination] = field(default_factory=list)
    """The outcomes that wait for that result."""


class _Cost(NamedTuple):
    """The seconds that one experiment or source has taken, and for how many of them the application was idle."""

    elapsed: float
    idle: float


class Scheduler:
    """The queue of one search. Each runner calls ``serve``."""

    def __init__(self, result: Result, limits: Limits, emit: Callable[[SearchEvent], None]) -> None:
        self.sources: deque[Source] = deque()
        self.workloads: list[Workload] = []
        self.oracles: set[Oracle] = set()
        self._result = result
        self._limits = limits
        self._emit = emit
        self._queue: list[_Entry] = []
        self._planned: set[_Entry] = set()
        self._suspicions: list[_Suspicion] = []
        self._unconfirmed: list[tuple[Examination, ExperimentOutcome]] = []
        self._prepared_sources = 0
        self._shown_properties: set[Hashable] = set()
        self._tested: set[order.Subject] = set()
        self._spent = {True: 0.0, False: 0.0}
        """The seconds spent on races, and on faults and probes."""
        self._pair_yields: Counter[bool] = Counter()
        """The number of prepared pairs that have given races, and of those that have not."""
        self._work: dict[Runner, _Entry | Source] = {}
        """The present work of each busy runner."""
        self._runners: set[Runner] = set()
        self._costs: list[_Cost] = []
        self._probed_in_vain = 0.0
        """The seconds spent on probes that have found no timer."""
        self._changed = asyncio.Event()
        self._reported = 0

    def add(self, batch: Batch) -> None:
        """Queue the experiments that are selected, unless they have been planned before."""
        case, selection = batch.oracle.case, self._limits.selection
        self.workloads += batch.workloads
        self.oracles.add(batch.oracle)
        for experiment in batch.experiments:
            entry = _Entry(batch.oracle, experiment)
            is_chosen = selection.has_experiment(experiment, entry.id, is_recorded=case.is_recorded)
            if is_chosen and entry not in self._planned:
                self._planned.add(entry)
                self._queue.append(entry)
        self._queue.sort(key=lambda entry: entry.priority)

    async def serve(self, runner: Runner) -> None:
        """Keep a runner busy until all experiments have their verdicts, or the budget has ended."""
        self._runners.add(runner)
        self._report()
        while now() < self._limits.deadline:
            if self._limits.selection.replay and self._planned:
                self.sources.clear()
            if not self._queue and not self.sources:
                if not self._work:
                    break
                self._changed.clear()
                await self._changed.wait()  # A busy runner may still add experiments.
                continue
            work = self._earlier_finding() or self._first_round(runner) or self._other_work(runner)
            self._work[runner] = self._take(work)
            clock = runner.deployment.clock
            started_at, idle_before = now(), clock.now - clock.skipped
            await (self._examine(runner, work) if isinstance(work, _Entry) else self._prepare(runner, work))
            self._costs.append(_Cost(now() - started_at, clock.now - clock.skipped - idle_before))
            self._spent[_is_for_races(work)] += now() - started_at
            del self._work[runner]
            self._changed.set()
        self._changed.set()

    async def wait_until_runner_pays(self, total: int, start_time: float) -> bool:
        """Wait until it is worth ``start_time`` seconds to raise the number of runners to ``total``.

        That is so if the others leave a processor unused, and much work remains. Return False if the search ends first.
        """
        while now() < self._limits.deadline and (self._queue or self.sources or self._work):
            elapsed = sum(cost.elapsed for cost in self._costs)
            if len(self._runners) == total - 1 and elapsed > start_time:
                busy_share = 1 - sum(cost.idle for cost in self._costs) / elapsed
                work = (len(self._queue) + len(self.sources)) * elapsed / len(self._costs)
                remaining = min(work / len(self._runners), self._limits.deadline - now())
                if total * busy_share <= self._limits.processors and remaining > _START_PAYBACK * start_time:
                    return True
            self._changed.clear()
            await self._changed.wait()
        return False

    def conclude(self) -> None:
        """Complete the result, also if the search was interrupted."""
        result = self._result
        self.sources.extend(work for work in self._work.values() if isinstance(work, Source))
        for examination, outcome in self._unconfirmed:
            # Judge the run again, because the oracle may meanwhile have learned that the difference is noise.
            latest = examination.verdict()
            result.add(outcome if latest.verdict is Verdict.WRONG and not result.finding_for(latest) else latest)
        for suspicion in self._suspicions:
            if suspicion.confirmed is None:
                result.add(replace(suspicion.outcome, verdict=Verdict.UNCONFIRMED))
            # These outcomes were wrong and still await confirmation. Report them even though the time budget has ended.
            for other in suspicion.similar:
                if _entry_of(other) in self._queue:
                    self._queue.remove(_entry_of(other))
                    result.add(replace(other.verdict(), verdict=Verdict.UNCONFIRMED))
        result.untried = len(self._planned) - len(result.outcomes) + len(self.sources)

    @property
    def _has_budget(self) -> bool:
        return math.isfinite(self._limits.deadline)

    @property
    def _are_races_due(self) -> bool:
        """Whether races remain, and have had less than their share of the time."""
        has_races = any(map(_is_for_races, self._queue)) or any(map(_is_for_races, self.sources))
        return has_races and self._spent[True] <= _RACE_SHARE * sum(self._spent.values())

    def _take(self, work: _Entry | Source) -> _Entry | Source:
        if isinstance(work, Source):
            self.sources.remove(work)
        else:
            self._queue.remove(work)
            self._tested |= work.subjects
        return work

    def _earlier_finding(self) -> _Entry | Source | None:
        """Return the experiment of an earlier finding, or a source that may have it.

        A fix often changes the statement at which the experiment was. Then those of the same routes take its place.
        """
        planned = {entry.id for entry in self._planned} if self._limits.earlier else set()
        for earlier in self._limits.earlier:
            if earlier.id in planned:
                found = [entry for entry in self._queue if entry.id == earlier.id]
                if found:
                    return found[0]
                continue
            for source in self.sources:
                if source.case_id == earlier.case_id and (earlier.is_timer or not source.is_probe):
                    return source
        for earlier in self._limits.earlier:
            for entry in () if earlier.id in planned else self._queue:
                if earlier.is_about(routes_of(entry.experiment), is_race=entry.experiment.has_race):
                    return entry
        return None

    def _first_round(self, runner: Runner) -> _Entry | Source | None:
        """Return an experiment for a part of the application that has had none yet, or a source that may have one."""
        covered = self._tested.union(*(work.subjects for work in self._work.values() if isinstance(work, Source)))
        # An app may have no timers at all, and looking for them after each of its routes takes several restarts.
        other_time = sum(cost.elapsed for cost in self._costs) - self._probed_in_vain
        may_probe = self._probed_in_vain <= other_time + _PROBING_ALLOWANCE
        # Preparing a pair takes several runs. If most pairs give no race, begin with those of a request with itself.
        avoids_pairs = self._pair_yields[False] > self._pair_yields[True]
        # There may be hundreds of effects, and a fault may need a restart, so they must leave time for races.
        effects = () if self._has_budget and self._are_races_due else ("effect",)
        for kinds in ("route", "jobs", "claim", "crash", "error", "loop", "timers"), effects:
            entries = [
                entry for entry in self._queue if any(part.kind in kinds for part in entry.subjects - self._tested)
            ]
            if entries:
                return _best(entries, runner)
            sources = [
                source
                for source in self.sources
                if (may_probe or not source.is_probe) and any(part.kind in kinds for part in source.subjects - covered)
            ]
            if sources:
                return min(sources, key=lambda source: avoids_pairs and source.is_pair)
        return None

    def _other_work(self, runner: Runner) -> _Entry | Source:
        """Return the most promising work. A runner stays with its recorded case, because that saves fault-free runs."""
        wants_race = self._are_races_due or not self._has_budget
        in_use = {other.case for other in self._work if other.case.is_recorded}
        early = [entry for entry in self._queue if not entry.experiment.kind.comes_last]
        queue = early if early or self.sources else self._queue
        for is_race in wants_race, not wants_race:
            entries = [entry for entry in queue if _is_for_races(entry) == is_race]
            own = [entry for entry in entries if entry.oracle.case is runner.case and runner.case.is_recorded]
            if free := own or [entry for entry in entries if entry.oracle.case not in in_use]:
                return _best(free, runner)
            if source := next((source for source in self.sources if _is_for_races(source) == is_race), None):
                return source
        return _best(queue, runner)

    async def _prepare(self, runner: Runner, source: Source) -> None:
        started_at = now()
        try:
            batch = await source.prepare(runner)
        except RUN_ERRORS as error:
            runner.replace_processes()
            self._result.gaps.append(f"{source.name}: {error}")
            return
        self._prepared_sources += 1
        if source.is_pair:
            self._pair_yields[bool(batch and batch.experiments)] += 1
        if source.is_probe and not (batch and batch.workloads):
            self._probed_in_vain += now() - started_at
        if batch:
            self.add(batch)
            self.sources.extendleft(batch.sources)
        self._report()

    async def _examine(self, runner: Runner, entry: _Entry) -> None:
        tested = entry.experiment.kind.shared_property(entry.experiment)
        if tested is not None and tested in self._shown_properties and not runner.settings.real_restarts:
            self._add_equivalent(entry)
            return
        examination = Examination(runner, entry.oracle, entry.experiment, self._limits.command, self._limits.known)
        outcome = await examination.attempt()
        if outcome.verdict is Verdict.PASSED and all(action.succeeded for action in outcome.actions):
            self._shown_properties.add(tested)
        self._skip_equivalent_kill(examination, outcome)
        for earlier in self._limits.earlier:
            if earlier.id == entry.id and outcome.verdict is Verdict.PASSED:
                self._emit(StageStarted(f"the experiment of an earlier finding now passes: {earlier.title}"))
        if outcome.verdict is not Verdict.WRONG:
            self._add(examination, outcome)
            return
        known = [suspicion for suspicion in self._suspicions if _resembles(outcome, suspicion.outcome)]
        confirmed = [suspicion.confirmed for suspicion in known if suspicion.confirmed]
        wrong = next((other for other in confirmed if other.verdict is Verdict.WRONG), None)
        if wrong:
            self._add_similar(examination, wrong)
        elif known and not confirmed:
            known[0].similar.append(examination)
        else:
            await self._confirm(examination, outcome, is_new=not known and not self._result.finding_for(outcome))

    async def _confirm(self, examination: Examination, outcome: ExperimentOutcome, *, is_new: bool) -> None:
        suspicion = _Suspicion(outcome)
        self._suspicions.append(suspicion)
        is_new &= outcome.severity is Severity.DATA_LOSS or not examination.oracle.case.is_recorded
        if is_new:
            self._emit(Suspected(outcome))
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
                self._queue.insert(0, _entry_of(other))

    def _add(self, examination: Examination, outcome: ExperimentOutcome) -> None:
        if outcome.verdict is Verdict.UNCONFIRMED:
            self._unconfirmed.append((examination, outcome))
        else:
            self._result.add(outcome)
        self._report()

    def _add_similar(self, examination: Examination, confirmed: ExperimentOutcome) -> None:
        outcome = examination.verdict()
        # The confirmation may have shown another cause or a milder result. That holds for this outcome too.
        if outcome.symptom != confirmed.symptom:
            outcome = replace(outcome, difference=confirmed.difference, queues=confirmed.queues)
        self._result.add(replace(outcome, cause=confirmed.cause, severity=max(outcome.severity, confirmed.severity)))
        self._report()

    def _skip_equivalent_kill(self, examination: Examination, outcome: ExperimentOutcome) -> None:
        """Skip the kill experiment at this step if an injected error has already stopped the action there.

        The application wrote nothing after the error, so a kill would leave the same data.
        """
        experiment, case = examination.experiment, examination.oracle.case
        kill = experiment._replace(kind=experiment.kind.equivalent_kill or experiment.kind)
        entry = _Entry(examination.oracle, kill)
        has_ended = examination.stopped_at_fault and not any(action.succeeded for action in outcome.actions)
        if has_ended and case.is_synchronous and not case.profile.recovering_apps and entry in self._queue:
            self._queue.remove(entry)
            self._add_equivalent(entry)

    def _add_equivalent(self, entry: _Entry) -> None:
        outcome = untried(entry.experiment, entry.oracle.case, self._limits.command)
        self._result.add(replace(outcome, verdict=Verdict.EQUIVALENT))
        self._report()

    def _report(self) -> None:
        findings = [found for found in self._result.findings if found.outcome.severity is Severity.DATA_LOSS]
        while self._reported < len(findings):
            self._emit(Confirmed(findings[self._reported]))
            self._reported += 1
        recorded = sum(entry.oracle.case.is_recorded for entry in self._planned)
        expected = len(self.sources) * recorded // max(1, self._prepared_sources)
        if self._planned:
            self._emit(Progressed(len(self._result.outcomes) + len(self._unconfirmed), len(self._planned) + expected))


def _is_for_races(work: _Entry | Source) -> bool:
    return work.experiment.kind.is_race if isinstance(work, _Entry) else not work.is_probe


def _best(entries: Sequence[_Entry], runner: Runner) -> _Entry:
    """Return an entry with the priority of the first, for which the runner lacks the fewest fault-free runs."""
    equals = [entry for entry in entries if entry.priority == entries[0].priority]
    return min(equals, key=lambda entry: entry.oracle.cost(runner, entry.experiment))


def _entry_of(examination: Examination) -> _Entry:
    return _Entry(examination.oracle, examination.experiment)


def _resembles(outcome: ExperimentOutcome, other: ExperimentOutcome) -> bool:
    def evidence(wrong: ExperimentOutcome) -> object:
        # A confirmation can revise the cause. That must not carry over from a false success to an honest failure.
        return wrong.cause.id, wrong.symptom, wrong.severity, all(action.succeeded for action in wrong.actions)

    return evidence(outcome) == evidence(other) and outcome.assumed == other.assumed
