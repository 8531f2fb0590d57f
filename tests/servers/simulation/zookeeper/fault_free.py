"""A simulated ZooKeeper world without random faults, for directed tests."""

from lab.checkers.history import Operation
from lab.simulation.zookeeper import options as swarm
from lab.simulation.zookeeper.world import World
from quorate.common.time_units import MICROSECOND, MILLISECOND


def quiet(seed: int, members: int, **changes: object) -> World:
    options = swarm.complete(
        seed,
        {
            "voters": members,
            "observers": 0,
            "tick": 2000 * MILLISECOND,
            "delay": 100 * MICROSECOND,
            "disk_latency": MILLISECOND,
            "split": 0.0,
            "batching": 0.0,
            "drift_ppm": 0,
            "blind": False,
            "enabled": [],
            **swarm.GLOBAL_SESSIONS,
            **changes,
        },
    )
    return World(seed, options, keep_trace=False)


def ignore(operation: Operation) -> None:
    """Discard a completed operation."""
