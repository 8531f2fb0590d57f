"""The options of a run, drawn from its seed: nodes and their timing, the topic, clients and enabled faults.

Times are nanoseconds.
"""

from collections.abc import Mapping
from typing import Any, Final

from lab.simulation.engine import nemesis, swarm
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND

FAULTS: Final = (*nemesis.FAULTS, "wipe", "lagging", "rolling", "reassign", "prefer", "liar", "bit_rot")


def draw(seed: int) -> dict[str, Any]:
    stream = RandomStream(seed, "options")
    session = stream.choice((1000, 2000, 4000)) * MILLISECOND
    return {
        "nodes": stream.choice((3, 3, 4)),
        "apart": RandomStream(seed, "controllers").chance(0.2),
        "partitions": stream.choice((1, 2, 3)),
        "fsync": stream.chance(0.4),
        "session": session,
        "lag": session * stream.choice((1, 2, 5)),
        "segment": stream.choice((100, 2000, 3_600_000)) * MILLISECOND,
        "recovery_bytes": RandomStream(seed, "recovery").choice((0, 20_000, 200_000, 2 << 30)),
        "delay": stream.log_uniform(50 * MICROSECOND, 5 * MILLISECOND),
        "disk_latency": stream.log_uniform(50 * MICROSECOND, 10 * MILLISECOND),
        "split": stream.choice((0.0, 0.0, 0.1, 0.5)),
        "batching": stream.choice((0.0, 0.0, 0.3)),
        "drift_ppm": stream.choice((0, 0, 100, 10_000)),
        "duration": stream.between(5, 15) * SECOND,
        "producers": stream.between(1, 4),
        "consumers": stream.between(0, 2),
        "think": stream.choice((20, 50, 200)) * MILLISECOND,
        "delivery_timeout": stream.choice((2, 10, 60)) * SECOND,
        "faults": stream.between(2, 20),
        "transactors": stream.between(0, 2),
        "old_transactors": RandomStream(seed, "protocol").choice((0, 0, 1, 2)),
        "members": stream.choice((0, 0, 1, 2, 3)),
        "assigned": stream.choice((0, 0, 1, 2, 3)),
        "enabled": nemesis.enabled(seed, FAULTS),
        "busy": RandomStream(seed, "busy").chance(0.4),  # Brokers delay appends and fetches at any load.
        "small_sweeps": RandomStream(seed, "sweeps").chance(0.4),  # Fencing takes one entry per partition.
        "wrong_clock": RandomStream(seed, "wrong clock").chance(0.1),  # One broker is eight days ahead.
        "schedule": None,
    }


def complete(seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
    return swarm.complete(draw, FAULTS, seed, changes)


def smaller(options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    reductions = swarm.Reductions(options)
    change = reductions.add
    change("three nodes", nodes=3)
    change("no dedicated controllers", apart=False)
    change("one partition", partitions=1)
    if options["duration"] > 2 * SECOND:
        change("half as long", duration=options["duration"] // 2)
        change("a tenth shorter", duration=options["duration"] * 9 // 10)
    change("no consumers", consumers=0)
    change("no transactions", transactors=0)
    change("only transaction.version 2", old_transactors=0)
    change("no groups", members=0, assigned=0)
    change("only classic members", assigned=0)
    change("no classic members", members=0)
    if options["producers"] > 1:
        change("one producer fewer", producers=options["producers"] - 1)
    change("fewer writes", think=200 * MILLISECOND)
    change("one segment", segment=3600 * SECOND)
    change("no checkpoints within segments", recovery_bytes=2 << 30)
    change("no busy brokers", busy=False)
    change("fencing in one entry", small_sweeps=False)
    change("no wrong clock", wrong_clock=False)
    change("no drift", drift_ppm=0)
    change("no split data", split=0.0)
    change("no batching", batching=0.0)
    return reductions.found
