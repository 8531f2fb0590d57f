"""A coordinator's metrics. They are thread-safe.

``Metrics`` is a prometheus_client collector: use ``REGISTRY.register(coordinator.metrics)``. prometheus_client is
imported only when the metrics are scraped.

Each participant has gauges for its in-doubt branches, its foreign branches and whether it is unreachable, and may add
gauges of its own. All of these come from the last sweep of *this* coordinator. Among coordinators with the same log and
participants, only one sweeps at a time. So the current values are those of the coordinator that swept last, or of
``quorate txn serve``, which always sweeps.
"""

import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from quorate.common.extras import importing
from quorate.transactions.protocol.recovery import SweepReport

if TYPE_CHECKING:
    from prometheus_client import Metric

BOUNDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""The upper bounds of the histogram buckets in seconds, from one flush of a fast disk to a lock timeout."""
HEURISTICS_MAX = 1000
OUTCOMES = ("committed", "aborted", "in doubt", "not yet applied", "heuristic")
Labels = tuple[tuple[str, str], ...]


class Histogram:
    """A histogram, guarded by the metrics' lock. ``counts`` is not cumulative, and its last bucket is unbounded."""

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS) + 1)
        self.sum = 0.0

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS, seconds)] += 1
        self.sum += seconds


class Metrics:
    """The counters, histograms and gauges of one coordinator."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        """Create the metrics. ``clock`` returns the Unix time in seconds."""
        self._clock = clock
        self.forked()

    def forked(self) -> None:
        """Reset all metrics, so that a forked child counts only its own work."""
        self._lock = threading.Lock()
        self.begun_total = 0
        self.ended_total = dict.fromkeys(OUTCOMES, 0)
        self.commit_seconds = Histogram()
        self.phase_seconds: dict[tuple[str, str], Histogram] = {}
        """The durations by phase and participant. The participant is "" for the decision log."""
        self.heuristic_total: dict[tuple[str, str], int] = {}
        """The heuristic outcomes, by participant and outcome."""
        self._heuristics: dict[tuple[str, str, str], None] = {}
        """The (transaction, participant, outcome) triples that are counted and that a sweep may report again."""
        self.sweeps_total = {"made": 0, "failed": 0}
        self.last_sweep = 0.0
        """The Unix time of the last sweep in seconds, or 0."""
        self.recovered_total: dict[tuple[str, str], int] = {}
        """The branches that recovery ended, by participant and action."""
        self.report: SweepReport | None = None
        """The report of the last sweep."""
        self.measured: dict[str, Mapping[str, float]] = {}
        """The participants' own gauges at the last sweep."""
        self._participants: list[str] = []

    # ---- Recording

    def begun(self) -> None:
        with self._lock:
            self.begun_total += 1

    def ended(self, outcome: str, seconds: float | None = None) -> None:
        """Count a transaction with one of ``OUTCOMES``. ``seconds`` is the duration of its commit, if it had one."""
        with self._lock:
            self.ended_total[outcome] += 1
            if seconds is not None:
                self.commit_seconds.observe(seconds)

    def heuristic(self, gtid: str, others: Mapping[str, str]) -> None:
        """Count the heuristic outcomes of a transaction. ``others`` has the outcomes by participant."""
        with self._lock:
            for participant, what in others.items():
                self._heuristic((gtid, participant, what))

    def _heuristic(self, found: tuple[str, str, str]) -> None:
        """Count a heuristic outcome once, however often it is reported."""
        if found not in self._heuristics:
            self._heuristics[found] = None
            self.heuristic_total[found[1:]] = self.heuristic_total.get(found[1:], 0) + 1

    def phase(self, phase: str, participant: str, seconds: float) -> None:
        with self._lock:
            histogram = self.phase_seconds.get((phase, participant))
            if histogram is None:
                histogram = self.phase_seconds[phase, participant] = Histogram()
            histogram.observe(seconds)

    def swept(
        self, report: SweepReport, participants: Iterable[str], measured: Mapping[str, Mapping[str, float]]
    ) -> None:
        with self._lock:
            self.sweeps_total["made"] += 1
            self.last_sweep = self._clock()
            self._participants = list(participants)
            self.measured = dict(measured)
            for how, ended in (("committed", report.committed), ("rolled back", report.aborted)):
                for _, participant in ended:
                    key = (participant, how)
                    self.recovered_total[key] = self.recovered_total.get(key, 0) + 1
            self.report = report
            # Every sweep reports a heuristic outcome again until an operator acknowledges it.
            reported = dict.fromkeys([*report.heuristic, *report.unresolved])
            for found in reported:
                self._heuristic(found)
            if len(self._heuristics) > HEURISTICS_MAX:
                self._heuristics = {found: None for found in self._heuristics if found in reported}

    def sweep_failed(self) -> None:
        with self._lock:
            self.sweeps_total["failed"] += 1

    # ---- Prometheus

    def exposition(self) -> bytes:
        """Return these metrics and those of the process, in Prometheus' text format."""
        with importing("metrics", "the exposition of metrics"):
            from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest

        registry: CollectorRegistry = CollectorRegistry(auto_describe=False)
        registry.register(self)
        ProcessCollector(registry=registry)
        return generate_latest(registry)

    def collect(self) -> Iterator[Metric]:
        with self._lock:
            families = [*self._of_transactions(), *self._of_recovery()]
        yield from families

    def _of_transactions(self) -> Iterator[Metric]:
        yield _family("begun", "Transactions begun", "counter", [((), self.begun_total)])
        yield _family(
            "ended",
            "Transactions ended, by the outcome reported to the application",
            "counter",
            _by(self.ended_total, "outcome"),
        )
        yield _histogram("commit_seconds", "Duration of commits, as seen by their callers", [((), self.commit_seconds)])
        yield _histogram(
            "phase_seconds",
            "Duration of each phase, by participant; the decide phase has no participant",
            [((("phase", phase), ("participant", of)), found) for (phase, of), found in self.phase_seconds.items()],
        )
        yield _family(
            "heuristic",
            "Branches that were ended against the decision",
            "counter",
            [((("participant", of), ("outcome", what)), count) for (of, what), count in self.heuristic_total.items()],
        )

    def _of_recovery(self) -> Iterator[Metric]:
        yield _family("sweeps", "Rounds of recovery", "counter", _by(self.sweeps_total, "result"))
        yield _family("last_sweep_timestamp_seconds", "Unix time of the last sweep", "gauge", [((), self.last_sweep)])
        yield _family(
            "recovered",
            "Branches that recovery ended",
            "counter",
            [((("participant", of), ("how", how)), count) for (of, how), count in self.recovered_total.items()],
        )
        report = self.report
        if report is None:
            return
        names = self._participants
        oldest = dict.fromkeys(names, 0.0)
        for _, name, age in report.in_doubt:
            oldest[name] = max(age, oldest.get(name, 0.0))
        unreachable = {name: float(name in report.unreachable) for name in names}
        # An unreachable participant gets no value, which is better than a stale value or 0. A participant that listed a
        # branch but failed to end it counts as reachable.
        listing = {name for _, name, _ in report.in_doubt}
        reachable = [name for name in names if name not in report.unreachable or name in listing]
        gauges = (
            (
                "in_doubt",
                "Branches prepared and not ended",
                _count(reachable, [name for _, name, _ in report.in_doubt]),
            ),
            (
                "oldest_in_doubt_seconds",
                "Age of the oldest prepared branch",
                {name: oldest[name] for name in reachable},
            ),
            ("foreign", "Prepared branches that are not ours", _count(reachable, [name for name, _ in report.foreign])),
            ("unreachable", "1 if the participant was unreachable", unreachable),
            (
                "unknown",
                "Branches of decided transactions whose outcome is unknown",
                _count(reachable, [name for _, name in report.unknown]),
            ),
            (
                "unresolved",
                "Heuristic outcomes on record that no operator has acknowledged",
                _count(names, [name for _, name, _ in report.unresolved]),
            ),
        )
        for name, text, values in gauges:
            yield _family(name, f"{text}, at the last sweep", "gauge", _by(values, "participant"))
        for gauge in sorted({gauge for measured in self.measured.values() for gauge in measured}):
            values = {name: measured[gauge] for name, measured in self.measured.items() if gauge in measured}
            yield _family(gauge, _TEXTS.get(gauge, gauge), "gauge", _by(values, "participant"))


_TEXTS = {
    "prepared_slots_used": "Prepared transactions of the whole server",
    "prepared_slots_max": "Limit of prepared transactions (max_prepared_transactions)",
    "oldest_prepared_age_transactions": "Age of the server's oldest prepared transaction, which holds back vacuum",
    "prepared_branches": "Prepared branches of the whole server",
    "lost_branches": "Branches that the server keeps locked and does not list, until it restarts",
}


def _count(names: Iterable[str], found: Iterable[str]) -> dict[str, float]:
    counts = dict.fromkeys(names, 0.0)
    for name in found:
        counts[name] = counts.get(name, 0.0) + 1
    return counts


def _by(values: Mapping[str, float], label: str) -> list[tuple[Labels, float]]:
    return [(((label, of),), value) for of, value in values.items()]


def _family(name: str, text: str, kind: str, samples: Iterable[tuple[Labels, float]]) -> Metric:
    from prometheus_client import Metric

    full = f"quorate_transactions_{name}"
    family = Metric(full, text, kind)
    for labels, value in samples:
        family.add_sample(f"{full}_total" if kind == "counter" else full, dict(labels), float(value))
    return family


def _histogram(name: str, text: str, found: Iterable[tuple[Labels, Histogram]]) -> Metric:
    from prometheus_client import Metric

    full = f"quorate_transactions_{name}"
    family = Metric(full, text, "histogram")
    for labels, histogram in found:
        below = 0
        for bound, count in zip([*map(str, BOUNDS), "+Inf"], histogram.counts, strict=True):
            below += count
            family.add_sample(f"{full}_bucket", {**dict(labels), "le": bound}, float(below))
        family.add_sample(f"{full}_sum", dict(labels), histogram.sum)
        family.add_sample(f"{full}_count", dict(labels), float(below))
    return family
