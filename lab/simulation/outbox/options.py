"""The options of a run, drawn from its seed. Times are nanoseconds."""

from collections.abc import Mapping
from typing import Any, Final

from lab.simulation.engine import swarm
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError

LOCAL_FAULTS: Final = ("denied-topic", "slow-topic", "unavailable-key", "refused-key", "burst", "long-transaction")
"""These concern one topic or key, and must not delay the others."""
FAULTS: Final = (*LOCAL_FAULTS, "crash", "pause", "isolated-relay", "lost-responses", "database-errors", "failover")


def draw(seed: int) -> dict[str, Any]:
    stream = RandomStream(seed, "outbox")
    kinds = LOCAL_FAULTS if stream.chance(0.3) else FAULTS
    return {
        "enabled": [fault for fault in kinds if stream.chance(0.6)],
        "schedule": None,
        "faults": stream.between(1, 25),
        "duration": stream.between(5, 30) * SECOND,
        "relays": stream.between(1, 3),
        "keys": stream.choice((1, 3, 30)),
        "think": stream.choice((30, 200)) * MILLISECOND,
        "query_time": stream.choice((1, 5)) * MILLISECOND,
        "batch_events": stream.choice((10, 50)),
        "children": stream.choice((5, 2000)),
        "long_polls": stream.chance(0.5),
    }


def complete(seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
    options = swarm.complete(draw, FAULTS, seed, changes)
    for name in "relays", "keys", "think", "query_time", "batch_events", "children":
        if not options[name]:
            raise UsageError(f"simulation option {name}: invalid value 0, expected a positive number")
    return options


def smaller(options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    reductions = swarm.Reductions(options)
    if options["duration"] > SECOND:
        reductions.add("half as long", duration=options["duration"] // 2)
    reductions.add("one relay", relays=1)
    reductions.add("one key", keys=1)
    return reductions.found
