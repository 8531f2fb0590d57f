"""The options of a run, drawn from its seed.

Each run enables a random subset of the faults. All values are plain, and times are nanoseconds.
"""

from collections.abc import Mapping
from typing import Any, Final

from lab.simulation.engine import nemesis, swarm
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.transactions.kafka_workload import SMALL_RETAIN_BYTES
from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND
from quorate.transactions.participants.kafka.participant import RETAIN_BYTES

KAFKA_FAULTS: Final = (
    "kafka_loss",
    "late_requests",
    "refused_records",
    "slow_markers",
    "no_read_right",
    "old_epochs",
    "leader_change",
    "deposed",
    "silent_broker",
    "terminate",
    "early_timeout",
    "expire",
    "retention",
    "rebalance",
)
"""The faults that have an effect only with the option ``kafka``."""
LOG_FAULTS: Final = ("empty_log", "old_log")
"""The faults that no seed enables by itself. Only with one of them do transaction ids have enrollments."""
OPTIONAL_FAULTS: Final = (*LOG_FAULTS, "failover")
"""A failover loses commits. The checks allow for that only without clock skew and branches that end by hand.

Of Kafka, they then check only that its commits are reported if the log has lost their decisions.
"""
FAULTS: Final = (
    "die",
    "sleep",
    "crash",
    "store_away",
    "reset",
    "slow",
    "lost_answers",
    "late_writes",
    "votes_no",
    "skew",
    "by_hand",
    "silent",
    "locked",
    "late_errors",
    *KAFKA_FAULTS,
    *OPTIONAL_FAULTS,
)


def draw(seed: int) -> dict[str, Any]:
    stream = RandomStream(seed, "options")
    kafka = RandomStream(seed, "kafka options")
    return {
        "processes": stream.between(1, 4),
        "strands": stream.between(1, 3),
        "postgres": stream.between(0, 2),
        "mariadb": stream.between(1, 2),
        # True replaces the MariaDB servers by MySQL.
        "mysql": False,
        # "postgres" or "mariadb" puts the decision log into the first such server, instead of the store.
        "log_in": "",
        # True makes the first process a service that lacks Kafka, or else the last database, and outlives the log's.
        "second_service": False,
        "transactions": stream.between(20, 120),
        "timeout": stream.choice((500, 1000, 3000)) * MILLISECOND,
        "keep": stream.choice((1, 5, 60)) * SECOND,
        "sweep_every": stream.choice((500, 1000, 5000)) * MILLISECOND,
        "delay": stream.log_uniform(50 * MICROSECOND, 5 * MILLISECOND),
        "think": stream.choice((1, 20, 200)) * MILLISECOND,
        "impatient": stream.choice((0.0, 0.3, 1.0)),
        "read_only": stream.choice((0.0, 0.2)),
        "effects": stream.choice((0.0, 0.2)),
        "ends_itself": stream.choice((0.0, 0.0, 0.05)),
        "riding": stream.choice((0.0, 0.3)),
        "reset_rate": stream.choice((0.005, 0.02, 0.1)),
        "slow_rate": stream.choice((0.005, 0.05)),
        "loss_rate": stream.choice((0.01, 0.1)),
        "late_rate": stream.choice((0.2, 1.0)),
        "late_error_rate": RandomStream(seed, "late errors").choice((0.005, 0.05)),
        "no_rate": 0.05,
        "skew": stream.choice((100, 1000, 5000)) * MILLISECOND,
        "duration": stream.between(5, 40) * SECOND,
        "faults": stream.between(2, 30),
        "kafka": kafka.chance(0.5),
        "kafka_timeout": kafka.choice((200, 1000, 4000, 20_000)) * MILLISECOND,
        "retain_bytes": kafka.choice((0, SMALL_RETAIN_BYTES, SMALL_RETAIN_BYTES, RETAIN_BYTES)),
        "max_open": kafka.choice((2, 16)),
        "large_events": kafka.choice((0.0, 0.1)),
        "consumers": kafka.chance(0.7),
        "kafka_loss_rate": kafka.choice((0.005, 0.05)),
        "enabled": [fault for fault in nemesis.enabled(seed, FAULTS) if fault not in OPTIONAL_FAULTS],
        "schedule": None,
    }


def complete(seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
    return swarm.complete(draw, FAULTS, seed, changes)


def smaller(options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    reductions = swarm.Reductions(options)
    change = reductions.add
    if options["transactions"] > 1:
        change("half the transactions", transactions=options["transactions"] // 2)
    change("no Kafka", kafka=False)
    change("no consumers", consumers=False)
    change("no large events", large_events=0.0)
    change("one process", processes=1)
    change("one task per process", strands=1)
    change("one of each database", postgres=min(1, options["postgres"]), mariadb=1)
    if options["duration"] > 2 * SECOND:
        change("half as long", duration=options["duration"] // 2)
    change("consumers wait for their commits", impatient=0.0)
    change("no readers", read_only=0.0)
    change("no effects without a transaction id", effects=0.0)
    change("no commits that bypass the coordinator", ends_itself=0.0)
    change("no key writes with the decision", riding=0.0)
    change("decisions kept for a minute", keep=60 * SECOND)
    return reductions.found
