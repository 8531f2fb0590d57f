"""The options of a run: a store as in ``lab.simulation.paxos``, whose members are servers, and client agents."""

from collections.abc import Mapping
from typing import Any, Final

from lab.simulation.engine import nemesis, swarm
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos import options as store
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError

FAULTS: Final = (
    # A jump of a server's monotonic clock shortens every TTL, so no bound would hold.
    *(fault for fault in nemesis.FAULTS if fault != "clock"),
    "host_dies",
    "host_cut",
    "host_delayed",
    "leave",
    "outage",
    "server_dies",
    "server_hangs",
    "server_cut",
)


def draw(seed: int) -> dict[str, Any]:
    stream = RandomStream(seed, "agents")
    return {
        **store.draw(seed),
        "members": 3,
        "accept_quorum": 0,
        "heartbeat": 300 * MILLISECOND,
        "election_timeout": 1200 * MILLISECOND,
        "lease": 0,
        "drift_ppm": 0,
        "snapshot_entries": stream.choice((50, 100_000)),
        "segment": 100_000,
        "chunk": stream.choice((1_000, 1 << 20)),
        "agents": stream.between(1, 3),
        "think": stream.choice((1, 2, 5)) * SECOND,
        "duration": 60 * SECOND,
        "enabled": nemesis.enabled(seed, FAULTS),
        "faults": stream.between(2, 16),
    }


def complete(seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
    options = swarm.complete(draw, FAULTS, seed, changes)
    if options["members"] != 3 or not 1 <= options["agents"] <= 200 or not options["think"]:
        raise UsageError("simulation options: expected members 3, groups 1, agents from 1 to 200, and think above 0")
    return options


def smaller(options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    reductions = swarm.Reductions(options)
    if options["schedule"] is None:
        reductions.add("one client agent", agents=1)
    if options["duration"] > 5 * SECOND:
        reductions.add("half as long", duration=options["duration"] // 2)
    if options["think"] < options["duration"]:
        reductions.add("half the requests", think=options["think"] * 2)
    reductions.add("no split data", split=0.0)
    reductions.add("no batching", batching=0.0)
    reductions.add("no snapshots", snapshot_entries=100_000)
    return reductions.found
