"""The options of a run, drawn from its seed: ensemble size and timing, machines, clients and enabled faults.

Each run enables a random subset of the faults (swarm testing), because some bugs need the absence of one fault as much
as the presence of another. All values are plain, so that they can be printed, changed and passed back. Times are
nanoseconds.
"""

from collections.abc import Mapping
from typing import Any, Final

from lab.simulation.engine import nemesis, swarm
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.time_units import MICROSECOND, MILLISECOND
from quorate.errors import UsageError

FAULTS: Final = (
    *nemesis.FAULTS,
    "bit_flip",
    "wipe",
    "sniper",
    "silent_client",
    "cut_client",
    "lagging",
    "failing_read",
    "liar",
    "reconfig",
)
"""The fault kinds. ``reconfig`` also turns on reconfigEnabled, and adds spare machines and an operator."""

GLOBAL_SESSIONS: Final = {"local_sessions": False, "upgrading": False, "read_only": False}
"""The options that turn off local sessions and read-only mode."""


def draw(seed: int) -> dict[str, Any]:
    stream = RandomStream(seed, "options")
    voters = 1 if stream.chance(0.04) else 5 if stream.chance(0.25) else 3
    tick = stream.choice((50, 100, 200, 500, 2000)) * MILLISECOND
    options: dict[str, Any] = {
        "voters": voters,
        "observers": 1 if voters > 1 and stream.chance(0.4) else 0,
        "tick": tick,
        "init_limit": 10,
        "sync_limit": 5,
        "commit_log": stream.choice((1, 2, 5, 20, 500)),
        "snap_count": stream.choice((4, 10, 30, 100, 100_000)),
        "snapshot_turn": RandomStream(seed, "snapshot turn").choice((400, 1 << 18)),
        "preallocate": stream.choice((0, 4096, 65536)),
        "two_disks": stream.chance(0.5),
        "delay": stream.log_uniform(50 * MICROSECOND, 5 * MILLISECOND),
        "disk_latency": stream.log_uniform(50 * MICROSECOND, 10 * MILLISECOND),
        "split": stream.choice((0.0, 0.0, 0.1, 0.5)),
        "batching": stream.choice((0.0, 0.0, 0.3, 1.0)),
        "drift_ppm": stream.choice((0, 0, 100, 50_000)),
        "duration": tick * stream.between(20, 80),
        "clients": stream.between(1, 5),
        "requests": stream.between(50, 300),
        "session_ticks": stream.choice((4, 4, 8, 20)),
        "faults": stream.between(2, 40),
        "enabled": nemesis.enabled(seed, FAULTS),
        "sniper": stream.choice((0.005, 0.03, 0.1)),
        "core_only": stream.chance(0.3),
        "blind": stream.chance(0.25),
        "expiry": stream.chance(0.3),
        "lasting_watches": RandomStream(seed, "addWatch").chance(0.3),
        "spares": RandomStream(seed, "spares").between(1, 3 if voters < 5 else 1),
        "reconfigs": RandomStream(seed, "reconfigs").log_uniform(4, 40),
        "terms": False,
        "schedule": None,
    }
    return options | _draw_sessions(RandomStream(seed, "local sessions"))


def _draw_sessions(stream: RandomStream) -> dict[str, bool]:
    if not stream.chance(0.25):
        return GLOBAL_SESSIONS
    return {"local_sessions": True, "upgrading": stream.chance(0.8), "read_only": stream.chance(0.7)}


def complete(seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
    options = swarm.complete(draw, FAULTS, seed, changes)
    if options["voters"] < 1:
        raise UsageError("simulation option voters: at least one is needed")
    return options


def smaller(options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    reductions = swarm.Reductions(options)
    change = reductions.add
    if options["voters"] == 5:
        change("three voters", voters=3)
    change("no observers", observers=0)
    if options["duration"] > 5 * options["tick"]:
        change("half as long", duration=options["duration"] // 2)
        change("a tenth shorter", duration=options["duration"] * 9 // 10)
    if "reconfig" in options["enabled"] and options["schedule"] is None and options["reconfigs"] > 1:
        change("half the reconfigs", reconfigs=options["reconfigs"] // 2)
    if options["clients"] > 1:
        change("one client", clients=1)
    if options["requests"] > 4:
        change("half the requests", requests=options["requests"] // 2)
    change("no drift", drift_ppm=0)
    change("no split data", split=0.0)
    change("no batching", batching=0.0)
    change("no persistent watches", lasting_watches=False)
    change("no read-only mode", read_only=False)
    change("no local sessions", **GLOBAL_SESSIONS)
    change("no comparison of histories and member lists", terms=False)
    change("honest votes", blind=False)
    change("no quorum-only recovery", core_only=False)
    change("no wait for sessions to expire", expiry=False)
    change("one disk", two_disks=False)
    change("no preallocation", preallocate=0)
    change("a long commit log", commit_log=500)
    change("snapshots in one piece", snapshot_turn=1 << 18)
    change("no snapshots", snap_count=100_000)
    return reductions.found
