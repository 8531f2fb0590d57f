"""The options of a run, drawn from its seed.

Each run enables a random subset of the faults. All values are plain, and times are nanoseconds.
"""

from collections.abc import Mapping
from typing import Any, Final

from lab.simulation.engine import nemesis, swarm
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos.amnesia import KINDS
from quorate.common.time_units import MICROSECOND, MILLISECOND
from quorate.errors import UsageError

FAULTS: Final = (
    *nemesis.FAULTS,
    "members",
    "hand_over",
    "crash_at_adoption",
    "lost_promise",
    "deaf_leader",
    "late_answers",
    "stranded",
    "delayed_leader_messages",
    "sleeping_leader",
    "forgetful_voter",
    "failing_read",
    "liar",
    "swap_disk",
)


def draw(seed: int) -> dict[str, Any]:
    stream = RandomStream(seed, "options")
    members = 1 if stream.chance(0.03) else stream.choice((3, 3, 3, 4, 5))
    heartbeat = stream.choice((5, 20, 50)) * MILLISECOND
    timeout = heartbeat * stream.choice((4, 8))
    return {
        "members": members,
        "core_only": stream.chance(0.4),
        # Flexible quorums, for the sizes at which a majority is not the only choice.
        "accept_quorum": stream.choice((0, 0, 2)) if members in (4, 5) else 0,
        "heartbeat": heartbeat,
        "election_timeout": timeout,
        # This is on only when it is set explicitly.
        "eager": False,
        "lease": timeout * stream.choice((0, 0, 1, 2)) // 2,
        "clock_error": 10_000,
        "drift_ppm": stream.choice((0, 0, 100, 4_000)),
        "snapshot_entries": stream.choice((5, 20, 100, 100_000)),
        "kept_entries": stream.choice((0, 2, 10, 100)),
        "chunk": RandomStream(seed, "chunk").choice((100, 1_000, 1 << 20)),
        "segment": stream.choice((500, 3_000, 100_000)),
        "preallocate": stream.choice((0, 4096)),
        "history": stream.choice((5, 50, 10_000)),
        "delay": stream.log_uniform(50 * MICROSECOND, 3 * MILLISECOND),
        "disk_latency": stream.log_uniform(50 * MICROSECOND, 5 * MILLISECOND),
        "split": stream.choice((0.0, 0.0, 0.1, 0.5)),
        "batching": stream.choice((0.0, 0.0, 0.3, 1.0)),
        "duration": timeout * stream.between(10, 60),
        "clients": stream.between(1, 6),
        "sharing": RandomStream(seed, "sharing").choice((1, 1, 3)),
        "keys": stream.between(1, 4),
        "holders": _holders(RandomStream(seed, "leases")),
        "requests": stream.between(50, 400),
        "faults": stream.between(2, 40),
        "enabled": nemesis.enabled(seed, FAULTS),
        "amnesia": RandomStream(seed, "volumes").choice((*KINDS, *[""] * 7)),
        "schedule": None,
    }


def _holders(stream: RandomStream) -> int:
    """Draw the number of lease holders, which is 0 in most runs."""
    return stream.between(2, 4) if stream.chance(0.3) else 0


def complete(seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
    options = swarm.complete(draw, FAULTS, seed, changes)
    if not all(1 <= options[name] <= 9 for name in ("members", "sharing")):
        raise UsageError("simulation options members and sharing: expected 1 to 9")
    if options["amnesia"] not in ("", *KINDS):
        raise UsageError(f"simulation option amnesia: expected one of {', '.join(KINDS)}, or nothing")
    return options


def smaller(options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    reductions = swarm.Reductions(options)
    change = reductions.add
    if options["members"] > 3:
        change("three members", members=3, accept_quorum=0)
    if options["duration"] > 5 * options["election_timeout"]:
        change("half as long", duration=options["duration"] // 2)
        change("a tenth shorter", duration=options["duration"] * 9 // 10)
    if options["clients"] > 1:
        change("one client", clients=1)
    if options["requests"] > 4:
        change("half the requests", requests=options["requests"] // 2)
    change("one session per client", sharing=1)
    change("one key", keys=1)
    change("no keys with leases", holders=0)
    change("no lease", lease=0)
    change("no drift", drift_ppm=0)
    change("no split data", split=0.0)
    change("no batching", batching=0.0)
    change("no quorum-only recovery", core_only=False)
    change("no amnesia", amnesia="")
    change("no preallocation", preallocate=0)
    change("snapshots in one piece", chunk=1 << 20)
    change("no snapshots", snapshot_entries=100_000)
    return reductions.found
