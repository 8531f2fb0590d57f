"""The options of a run: an ensemble as in ``simulation.zookeeper``, whose clients are the registry's nodes."""

from collections.abc import Mapping
from typing import Any, Final

from quorate.simulation.engine import nemesis, swarm
from quorate.simulation.engine.scheduler import MILLISECOND, SECOND, RandomStream
from quorate.simulation.zookeeper import options as ensemble

FAULTS: Final = (
    *(fault for fault in ensemble.FAULTS if fault not in ("bit_flip", "wipe", "sniper", "reconfig")),
    "node_dies",
    "node_cut",
)
_DURATION: Final = 60 * SECOND


def draw(seed: int) -> dict[str, Any]:
    stream = RandomStream(seed, "registry")
    return {
        **ensemble.draw(seed),
        **ensemble.GLOBAL_SESSIONS,
        "tick": 500 * MILLISECOND,
        "duration": _DURATION,
        "nodes": stream.choice((1, 2, 3, 3, 4)),
        "instances": stream.between(1, 8),
        "changes": stream.between(20, 200),
        "curator": stream.chance(0.5),
        "ttl": stream.choice((4, 6, 12)) * SECOND,
        "loyal": stream.chance(0.5),
        "enabled": nemesis.enabled(seed, FAULTS),
        "faults": stream.between(1, 20),
    }


def complete(seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
    return swarm.complete(draw, FAULTS, seed, changes)


def smaller(options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    reductions = swarm.Reductions(options)
    reductions.add("one member", voters=1, observers=0)
    reductions.add("no observers", observers=0)
    reductions.add("one node", nodes=1)
    reductions.add("one instance", instances=1)
    reductions.add("no Curator", curator=False)
    if options["changes"] > 1:
        reductions.add("half the changes", changes=options["changes"] // 2)
    if options["duration"] > 5 * SECOND:
        reductions.add("half as long", duration=options["duration"] // 2)
    return reductions.found
