"""Simulates two-phase commit under faults. See ``support.simulation_seeds``."""

from collections.abc import Sequence

import pytest
from tests.servers.mutation.bugs import bugs
from tests.servers.mutation.bugs.txn import FAILOVERS, LOG_FAILOVERS, TWO_SERVICES
from tests.support.matrices import few_or_many
from tests.support.simulation_seeds import passed

from lab.simulation.transactions.options import LOG_FAULTS
from lab.simulation.transactions.run import SIMULATION
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.transactions.participants.kafka.entries import Status

pytestmark = pytest.mark.slow

RARE = (65, 72, 73, 112)
"""The seeds that cover rare events."""

PROBES = (
    "prepared and committed",
    "prepared and rolled back",
    "told committed",
    "told aborted",
    "told doubt",
    "recovery committed",
    "recovery aborted",
    "left to recovery",
    "forgotten",
    "heuristic, commit",
    "heuristic, abort",
    *[f"fault: {fault}" for fault in ("die", "sleep", "crash", "store_away", "by_hand")],
    *[f"{what} {point}" for what in ("die", "sleep") for point in ("before decide", "after commit", "before prepare")],
)
"""Events that the seeds must reach for the run to be meaningful."""

INTERRUPTED = {
    "kafka": False,
    "enabled": ["die", "sleep"],
    "faults": 100,
    "processes": 12,
    "strands": 1,
    "postgres": 0,
    "mariadb": 2,
    "transactions": 4,
    "think": 200 * MILLISECOND,
    "duration": 2 * SECOND,
    "sweep_every": 5 * SECOND,
}
"""The options of short runs in which many coordinators die or sleep during a transaction."""

KAFKA = {"kafka": True, "consumers": True, "transactions": 15, "duration": 5 * SECOND, "faults": 20}
"""The options of short runs with Kafka."""
KAFKA_SEEDS = range(1, 13)
KAFKA_PROBES = (
    *[f"kafka: entry {status.value}" for status in Status],
    "kafka: timeout",
    "kafka: epochs used up",
    "kafka: response from old state",
    "kafka: outcome read from the partition",
    "kafka: input processed",
    "kafka: rewind",
)


@few_or_many("seeds", range(1, 13), range(13, 51))
def test_fixed_seeds_are_atomic_and_reach_all_probes(seeds: range) -> None:
    totals = passed("txn", (*RARE, *seeds), kafka=False)
    interrupted = passed("txn", range(1, 21), 0.0, **INTERRUPTED)
    missing = [probe for probe in PROBES if probe not in totals.probes and probe not in interrupted.probes]
    assert not missing


def test_events_and_offsets_follow_the_decision() -> None:
    totals = passed("txn", KAFKA_SEEDS, 0.0, **KAFKA)
    assert not [probe for probe in KAFKA_PROBES if probe not in totals.probes]


def test_retry_of_a_forgotten_commit_is_not_reported_as_aborted() -> None:
    """The response to a COMMIT is lost, and its coordinator sleeps until recovery has applied and deleted it."""
    options = {
        "processes": 2,
        "strands": 1,
        "postgres": 0,
        "mariadb": 2,
        "transactions": 5,
        "timeout": SECOND,
        "keep": 100 * MILLISECOND,
        "sweep_every": 500 * MILLISECOND,
        "delay": MILLISECOND // 10,
        "think": 50 * MILLISECOND,
        "impatient": 1.0,
        "read_only": 0.2,
        "effects": 0.2,
        "ends_itself": 0.05,
        "riding": 0.0,
        "reset_rate": 0.02,
        "slow_rate": 0.005,
        "loss_rate": 0.1,
        "late_rate": 1.0,
        "no_rate": 0.05,
        "skew": SECOND,
        "duration": 15 * SECOND,
        "faults": 4,
        "kafka": False,
        "enabled": [],
        "schedule": [
            [125 * MILLISECOND, "store_away", 200 * MILLISECOND],
            [200 * MILLISECOND, "sleep", 0, 4, 12 * SECOND],
        ],
    }
    assert SIMULATION.run(3, options).failure == ""
    assert "got 'aborted', but the branches are" in bugs("txn")["forgotten-means-aborted"].run(3, options).failure


@few_or_many("seeds", range(1, 3), range(3, 500))
def test_mysql_in_place_of_mariadb(seeds: range) -> None:
    for seed in seeds:
        assert not SIMULATION.run(seed, {"mysql": True, "kafka": False}).failure, seed


@few_or_many("seeds", (3, 7, 9, 10, 19, 28, 72), range(25, 42))
def test_recovery_with_an_empty_or_old_log(seeds: Sequence[int]) -> None:
    """With seeds 3 and 19, recovery finds orphans."""
    orphaned = 0
    for seed in seeds:
        result = SIMULATION.run(seed, {"enabled": [*SIMULATION.options(seed)["enabled"], *LOG_FAULTS], "faults": 10})
        assert not result.failure, seed
        orphaned += result.probes.get("orphaned", 0)
    assert orphaned


@few_or_many("seeds", range(1, 5), range(5, 300))
def test_decision_log_inside_a_database(seeds: range) -> None:
    """About half of the seeds have Kafka."""
    for seed in seeds:
        options = {"log_in": ("postgres", "mariadb")[seed % 2], "mysql": seed % 4 == 3, "transactions": 25}
        assert not SIMULATION.run(seed, options).failure, seed


@few_or_many("seeds", range(1, 7), range(7, 60))
def test_failovers_lose_no_branch_without_a_report(seeds: range) -> None:
    probes: set[str] = set()
    for seed in seeds:
        enabled = [fault for fault in SIMULATION.options(seed)["enabled"] if fault not in ("by_hand", "skew")]
        options = {**FAILOVERS, "kafka": False, "mysql": seed % 2 == 0, "enabled": [*enabled, "failover"]}
        result = SIMULATION.run(seed, options)
        assert not result.failure, seed
        probes |= result.probes.keys()
    assert {"failover: prepared again", "failover: lost and reported", "failover: noticed by a mark"} <= probes


@few_or_many("seeds", range(1, 7), range(7, 200))
def test_errors_after_their_effect(seeds: range) -> None:
    """The seeds take turns with the places of the log, and with a single branch, which commits in one phase."""
    setups: list[dict[str, object]] = [{"log_in": log_in, "postgres": 1} for log_in in ("", "postgres", "mariadb")]
    setups.append({"mysql": True})
    setups += [{"postgres": count, "mariadb": 1 - count, "kafka": False} for count in (0, 1)]
    for seed in seeds:
        options = {"enabled": ["late_errors", "votes_no"], "late_error_rate": 0.05, "transactions": 15}
        assert not SIMULATION.run(seed, options | setups[seed % len(setups)]).failure, seed


@few_or_many("seeds", (3, 13, 50), range(1, 120))
def test_failover_of_the_log_splits_no_transaction_without_a_report(seeds: range) -> None:
    """The only other participant is PostgreSQL, MariaDB or MySQL, or Kafka."""
    probes: set[str] = set()
    for seed in seeds:
        enabled = [fault for fault in SIMULATION.options(seed)["enabled"] if fault not in ("by_hand", "skew")]
        postgres, mariadb, kafka = ((2, 0, False), (1, 1, False), (1, 0, True))[seed % 3]
        options = {**LOG_FAILOVERS, "postgres": postgres, "mariadb": mariadb, "kafka": kafka, "mysql": seed % 4 == 0}
        options |= {"log_in": ("postgres", "mariadb")[seed % 2], "enabled": [*enabled[: seed // 7], "failover"]}
        result = SIMULATION.run(seed, options)
        assert not result.failure, seed
        probes |= result.probes.keys()
    assert "failover: decision restored from a witness" in probes


@few_or_many("seeds", range(1, 4), range(4, 60))
def test_second_service_hides_no_loss(seeds: range) -> None:
    """It lacks PostgreSQL, MariaDB or MySQL, or Kafka. The later seeds have random faults."""
    probes: set[str] = set()
    for seed in seeds:
        postgres, mariadb, kafka = ((3, 0, False), (2, 1, False), (1, 1, True))[seed % 3]
        options = {**TWO_SERVICES, "postgres": postgres, "mariadb": mariadb, "kafka": kafka, "mysql": seed % 2 == 0}
        options |= {"enabled": ["failover", "crash", "die", "reset"][: 1 + seed // 15]}
        result = SIMULATION.run(seed, options | ({"schedule": None} if seed > 9 else {}))
        assert not result.failure, seed
        probes |= result.probes.keys()
    assert {"failover: decision restored from a witness", "forgotten"} <= probes


def test_same_seed_gives_same_run() -> None:
    first, second = SIMULATION.run(7, KAFKA), SIMULATION.run(7, KAFKA)
    assert (first.digest, first.events, dict(first.probes)) == (second.digest, second.events, dict(second.probes))
    scheduled = SIMULATION.run(7, dict(first.options))
    assert scheduled.digest == first.digest
