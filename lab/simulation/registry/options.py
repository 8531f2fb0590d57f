"""The options of a run: a store as in ``lab.simulation.paxos``, whose members run the registry."""

from collections.abc import Mapping
from typing import Any, Final

from lab.simulation.engine import nemesis, swarm
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos import options as store
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError

FAULTS: Final = (
    # A jump of a member's monotonic clock shortens every TTL, so no bound would hold.
    *(fault for fault in nemesis.FAULTS if fault != "clock"),
    "hand_over",
    "server_cut",
    "staging",
    "ensemble_dies",
    "ensemble_cut",
)


def draw(seed: int) -> dict[str, Any]:
    stream = RandomStream(seed, "registry")
    restores = stream.chance(0.25)
    return {
        **store.draw(seed),
        "members": stream.choice((1, 3, 3, 3, 3, 3, 3, 5)),
        "accept_quorum": 0,
        "heartbeat": 150 * MILLISECOND,
        "election_timeout": 500 * MILLISECOND,
        "lease": stream.choice((0, 0, 250 * MILLISECOND)),
        "drift_ppm": 0,
        "snapshot_entries": stream.choice((5, 20) if restores else (20, 100, 100_000)),
        "segment": 100_000,
        "chunk": stream.choice((1 << 16 if restores else 1_000, 1 << 20)),
        "duration": 20 * SECOND,
        "instances": stream.between(1, 4),
        "ttl": stream.choice((2, 3, 4)) * SECOND,
        "requests": stream.between(40, 200),
        "curator": stream.chance(0.3),
        "restores": restores,
        "enabled": nemesis.enabled(seed, FAULTS),
        "faults": stream.between(1, 20),
        "collisions": stream.chance(0.3),
        "eureka": stream.chance(0.5),
    }


def complete(seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
    options = swarm.complete(draw, FAULTS, seed, changes)
    if not 1 <= options["members"] <= 9 or options["ttl"] < SECOND or not options["requests"]:
        raise UsageError(
            "simulation options: expected groups 1, members from 1 to 9, ttl from 1 s, and requests above 0"
        )
    return options


def smaller(options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    reductions = swarm.Reductions(options)
    if options["schedule"] is None and options["members"] > 3:
        reductions.add("three members", members=3)
    reductions.add("one instance", instances=1)
    reductions.add("no Curator", curator=False)
    reductions.add("no Eureka", eureka=False)
    reductions.add("no restores", restores=False)
    if options["requests"] > 1:
        reductions.add("half the requests", requests=options["requests"] // 2)
    if options["duration"] > 5 * SECOND:
        reductions.add("half as long", duration=options["duration"] // 2)
    reductions.add("no split data", split=0.0)
    reductions.add("no batching", batching=0.0)
    reductions.add("no snapshots", snapshot_entries=100_000)
    return reductions.found
