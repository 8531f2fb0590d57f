"""The coordinator's Prometheus metrics, read back with the Prometheus client's parser."""

from collections.abc import Callable

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.libraries.unit.transactions.fake_participant import NO, FakeParticipant
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.transactions import AbortedError, HeuristicOutcomeError, Outcome
from quorate.transactions.metrics import BOUNDS, Metrics
from quorate.transactions.protocol.recovery import SweepReport
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

PREFIX = "quorate_transactions_"


def scraped(metrics: Metrics) -> dict[str, dict[tuple[str, ...], float]]:
    """Return the samples by metric name and then by label values, in the order of the label names."""
    found: dict[str, dict[tuple[str, ...], float]] = {}
    for family in text_string_to_metric_families(metrics.exposition().decode()):
        for sample in family.samples:
            found.setdefault(sample.name.removeprefix(PREFIX), {})[tuple(sample.labels.values())] = sample.value
    return found


def move(coordinator: Coordinator, *participants: FakeParticipant, fails: bool = False) -> None:
    with coordinator.transaction() as tx:
        for participant in participants:
            tx.enlist(participant)
        if fails:
            raise ZeroDivisionError


def test_initial_values() -> None:
    found = scraped(Metrics())
    assert found["begun_total"] == {(): 0}
    assert found["ended_total"] == {
        (outcome,): 0 for outcome in ("committed", "aborted", "in doubt", "not yet applied", "heuristic")
    }
    assert found["commit_seconds_count"] == {(): 0}
    assert "in_doubt" not in found
    assert "process_cpu_seconds_total" in found


def test_transactions_are_counted_and_phases_timed() -> None:
    one, other, dissenter = FakeParticipant("one"), FakeParticipant("other"), FakeParticipant("against", NO)
    with Coordinator(MemoryLog(), [one, other, dissenter], sweep_every=None) as coordinator:
        for _ in range(3):
            move(coordinator, one, other)
        with pytest.raises(AbortedError):
            move(coordinator, one, dissenter)
        with pytest.raises(ZeroDivisionError):
            move(coordinator, one, fails=True)
        # an operator rolls the branch back first
        one.commit = _commit_after_manual_rollback(one)  # type: ignore[assignment]
        with pytest.raises(HeuristicOutcomeError):
            move(coordinator, one, other)
        found = scraped(coordinator.metrics)
    assert found["begun_total"] == {(): 6}
    assert found["ended_total"] == {
        ("committed",): 3, ("aborted",): 2, ("heuristic",): 1, ("in doubt",): 0, ("not yet applied",): 0,
    }  # fmt: skip
    assert found["commit_seconds_count"] == {(): 5}
    assert found["phase_seconds_count"] == {
        ("one", "prepare"): 5, ("other", "prepare"): 4, ("against", "prepare"): 1, ("", "decide"): 4,
        ("one", "commit"): 4, ("other", "commit"): 4, ("one", "rollback"): 2, ("against", "rollback"): 1,
    }  # fmt: skip
    for phase in found["phase_seconds_count"]:
        assert found["phase_seconds_bucket"][("+Inf", *phase)] == found["phase_seconds_count"][phase]
    total = found["commit_seconds_sum"][()]
    assert total >= found["phase_seconds_sum"]["", "decide"] > 0


def _commit_after_manual_rollback(participant: FakeParticipant) -> Callable[[object], None]:
    def commit(branch: object) -> None:
        for name, prepared in list(participant.prepared.items()):
            if prepared is branch:
                del participant.prepared[name]
                participant.outcomes[name] = Outcome.ABORTED
        FakeParticipant.commit(participant, branch)  # type: ignore[arg-type]  # the coordinator passes a Branch

    return commit


def test_buckets_are_cumulative_with_inclusive_bounds() -> None:
    metrics = Metrics()
    for seconds in (0.0, BOUNDS[0], BOUNDS[0] + 1e-9, 29.0, 31.0):
        metrics.ended("committed", seconds)
    buckets = scraped(metrics)["commit_seconds_bucket"]
    assert [buckets[str(bound),] for bound in (*BOUNDS[:2], *BOUNDS[-2:])] == [2, 3, 3, 4]
    assert buckets["+Inf",] == 5
    assert scraped(metrics)["commit_seconds_sum"] == {(): pytest.approx(60.001)}


def test_sweep_report_is_exported() -> None:
    metrics = Metrics(lambda: 1234.5)
    report = SweepReport()
    report.committed = [("g", "orders"), ("h", "orders")]
    report.aborted = [("i", "stock")]
    report.in_doubt = [("j", "orders", 5.0), ("k", "orders", 65.0), ("k", "stock", 65.0)]
    report.foreign = [("stock", "theirs")]
    report.unknown = [("l", "stock")]
    report.heuristic = [("m", "orders", "rolled back")]
    report.unresolved = [("m", "orders", "rolled back"), ("n", "stock", "committed")]
    report.unreachable = {"gone": "connection refused"}
    metrics.swept(
        report,
        ["orders", "stock", "gone"],
        {"orders": {"prepared_slots_used": 2.0, "prepared_slots_max": 64.0}, "stock": {"lost_branches": 1.0}},
    )
    metrics.sweep_failed()
    found = scraped(metrics)
    assert found["sweeps_total"] == {("made",): 1, ("failed",): 1}
    assert found["last_sweep_timestamp_seconds"] == {(): 1234.5}
    assert found["recovered_total"] == {("committed", "orders"): 2, ("rolled back", "stock"): 1}
    # An unreachable participant has no sample.
    assert found["in_doubt"] == {("orders",): 2, ("stock",): 1}
    assert found["oldest_in_doubt_seconds"] == {("orders",): 65, ("stock",): 65}
    assert found["foreign"] == {("orders",): 0, ("stock",): 1}
    assert found["unreachable"] == {("orders",): 0, ("stock",): 0, ("gone",): 1}
    assert found["unknown"] == {("orders",): 0, ("stock",): 1}
    assert found["unresolved"] == {("orders",): 1, ("stock",): 1, ("gone",): 0}
    assert found["heuristic_total"] == {("rolled back", "orders"): 1, ("committed", "stock"): 1}
    assert found["prepared_slots_used"] == {("orders",): 2}
    assert found["prepared_slots_max"] == {("orders",): 64}
    assert found["lost_branches"] == {("stock",): 1}


def test_heuristic_outcome_is_counted_once_and_gauges_reset() -> None:
    metrics = Metrics()
    for heuristic in ([("m", "orders", "rolled back")], []):
        report = SweepReport()
        report.heuristic = list(heuristic)
        report.unresolved = [("m", "orders", "rolled back")]
        report.in_doubt = [("j", "orders", 5.0)]
        metrics.swept(report, ["orders"], {})
    assert scraped(metrics)["heuristic_total"] == {("rolled back", "orders"): 1}
    metrics.swept(SweepReport(), ["orders"], {})
    found = scraped(metrics)
    assert (found["in_doubt"], found["oldest_in_doubt_seconds"]) == ({("orders",): 0}, {("orders",): 0})
    assert found["unresolved"] == {("orders",): 0}
    assert found["heuristic_total"] == {("rolled back", "orders"): 1}


def test_participant_that_fails_after_listing_keeps_in_doubt_gauges() -> None:
    metrics = Metrics()
    report = SweepReport()
    report.in_doubt = [("j", "orders", 5.0)]
    report.unreachable = {
        "orders": "the connection 7 was killed, and the server has not let go of it",
        "stock": "refused",
    }
    metrics.swept(report, ["orders", "stock"], {})
    found = scraped(metrics)
    assert found["in_doubt"] == {("orders",): 1}
    assert found["oldest_in_doubt_seconds"] == {("orders",): 5}
    assert found["unreachable"] == {("orders",): 1, ("stock",): 1}


def test_sweep_exports_participant_gauges() -> None:
    one, other = FakeParticipant("one"), FakeParticipant("other")
    one.foreign = [
        "theirs",
        "q.shop.01kbn5x0000000000000000000.1e8/other",
        "q.shop.01kbn5x0000000000000000000.1e8/third",
    ]
    with Coordinator(MemoryLog(), [one, other], sweep_every=None, space="shop") as coordinator:
        other.vote = NO
        one.rollback = _unreachable  # type: ignore[method-assign]  # simulates an outage during the rollback
        tx = coordinator.transaction()
        tx.enlist(one)
        tx.enlist(other)
        with pytest.raises(AbortedError):
            tx.commit()
        coordinator.sweep()
        found = scraped(coordinator.metrics)
    assert found["in_doubt"] == {("one",): 1, ("other",): 0}
    assert found["oldest_in_doubt_seconds"]["one",] >= 0
    # A branch of another participant on the same server is not foreign.
    assert found["foreign"] == {("one",): 2, ("other",): 0}
    assert found["prepared_slots_used"] == {("one",): 1, ("other",): 0}
    assert found["prepared_slots_max"] == {("one",): 5, ("other",): 5}


def _unreachable(branch: object) -> None:
    raise OSError("unreachable")
