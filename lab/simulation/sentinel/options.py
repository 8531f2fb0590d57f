"""The options of a run, drawn from its seed: sentinels, servers, timing, writers and faults. Times are nanoseconds."""

from collections.abc import Mapping
from typing import Any, Final

from lab.simulation.engine import nemesis, swarm
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND

FAULTS: Final = (
    *nemesis.FAULTS,
    "switchover",
    "lagging",
    "isolated",
    "reunion",
    "ambush",
    "misled",
    "rogue_client",
    "liar",
    "resolver",
    "handover",
    "rollback",
    "amnesia",
    "late_order",
    "absence",
    "unseen",
    "restarts",
    "replacement",
    "long_load",
    "upgrade",
)
CALM: Final = ["switchover"]
"""The faults of a calm run, in which no write may be lost, with or without WAIT."""
CRASH, QUICK_RESTART, REPLICA_GONE, REPLICA_LOADING, ROLLING_RESTART = ENDINGS = range(5)
"""The ``ending`` of a strict run with ``again``. The master crashes, or restarts empty, or crashes after a replica has
died, or while one loads a snapshot. Or all servers restart in turn."""
RETURNS, RESTARTS_TWICE, REPLICAS_EMPTY, SUCCESSOR_EMPTY, ADDRESS_REUSED = range(5)
"""The ``default_ending`` of any other run with ``again``, in which the master crashes. It just returns, or it restarts
twice from a snapshot, or its replicas restart empty as it crashes, or its successor does before it returns. The last
is never drawn: another deployment takes over its address while ``protect-data`` is on."""
REPLICAS_DIE, SENTINELS_DIE, STATE_LOST, WRONG_USERS, ALL_RESTART = DAMAGES = range(1, 6)
"""The ``damage`` after which the health checks are tested, unless it is 0. The last three are for strict mode."""


def draw(seed: int) -> dict[str, Any]:
    stream = RandomStream(seed, "options")
    sentinels = stream.choice((3, 3, 3, 5))
    down_after = stream.choice((200, 500, 1000, 3000)) * MILLISECOND
    drawn: dict[str, Any] = {
        "sentinels": sentinels,
        "replicas": stream.choice((1, 2, 2, 3)),
        "quorum": stream.choice((sentinels // 2 + 1, sentinels // 2 + 1, 1, sentinels)),
        "down_after": down_after,
        "failover_timeout": stream.choice((2, 5, 20)) * SECOND,
        "parallel_syncs": stream.choice((1, 1, 3)),
        "strict": stream.chance(0.6),
        "keeps_data": stream.chance(0.7),
        "priorities": stream.chance(0.3),
        "backlog": stream.choice((1 << 20, 1 << 20, 2000)),
        "link_timeout": stream.choice((3, 10)) * SECOND,
        "sync_delay": stream.choice((0, 0, 500, 3000)) * MILLISECOND,
        "loading": stream.choice((0, 0, 1000)) * MILLISECOND,
        "delay": stream.log_uniform(50 * MICROSECOND, 5 * MILLISECOND),
        "disk_latency": stream.log_uniform(50 * MICROSECOND, 10 * MILLISECOND),
        "split": stream.choice((0.0, 0.0, 0.1, 0.5)),
        "batching": stream.choice((0.0, 0.0, 0.3)),
        "drift_ppm": stream.choice((0, 0, 100, 10_000)),
        "duration": stream.between(5, 25) * SECOND,
        "writers": stream.between(1, 2),
        "think": stream.choice((20, 100, 400)) * MILLISECOND,
        "wait": stream.choice((100, 1000)) * MILLISECOND,
        "again": stream.chance(0.5),
        "faults": stream.between(2, 20),
        "residents": RandomStream(seed, "residents").chance(0.5),
        "sync_loading": 0,
        "cold": False,
        "ending": CRASH,
        "default_ending": RandomStream(seed, "default ending").between(RETURNS, SUCCESSOR_EMPTY),
        "hostnames": False,
        "enabled": CALM if stream.chance(0.1) else nemesis.enabled(seed, FAULTS),
        "schedule": None,
    }
    if drawn["strict"]:
        drawn["sync_loading"] = stream.choice((0, 0, 50, 1000)) * MILLISECOND
        drawn["cold"] = stream.chance(0.15) and drawn["enabled"] != CALM
        drawn["ending"] = stream.choice(ENDINGS)
    health = RandomStream(seed, "damage")
    drawn["damage"] = health.choice(DAMAGES if drawn["strict"] else DAMAGES[:2]) if health.chance(0.3) else 0
    return drawn


def complete(seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
    return swarm.complete(draw, FAULTS, seed, changes)


def smaller(options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    reductions = swarm.Reductions(options)
    change = reductions.add
    change("three sentinels", sentinels=3, quorum=min(options["quorum"], 3))
    if options["replicas"] > 1:
        change("one replica less", replicas=options["replicas"] - 1)
    if options["duration"] > 2 * SECOND:
        change("half as long", duration=options["duration"] // 2)
        change("a tenth shorter", duration=options["duration"] * 9 // 10)
    if options["writers"] > 1:
        change("one writer", writers=1)
    change("no residents", residents=False)
    change("no host names", hostnames=False)
    change("fewer writes", think=200 * MILLISECOND)
    change("no more failure in the end", again=False)
    change("a plain crash in the end", default_ending=RETURNS)
    change("no test of the health checks", damage=0)
    change("no faults before the set has formed", cold=False)
    change("equal priorities", priorities=False)
    change("a long backlog", backlog=1 << 20)
    change("snapshots at once", sync_delay=0)
    change("no loading", loading=0, sync_loading=0)
    change("no drift", drift_ppm=0)
    change("no split data", split=0.0)
    change("no batching", batching=0.0)
    return reductions.found
