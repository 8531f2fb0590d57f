"""How long after ``kill -9`` of the master the sentinels name the new one, and a client writes there.

A fleet of one master, two replicas and three sentinels, on loopback, without persistence. The client is redis-py's ``Sentinel``, in a process of its own, which writes one key after the other.
The moment of the kill is random within the sentinels' periods. The killed server comes back as a replica before the next round.
"""

import random
import statistics
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tests.faults.chaos.sentinel_cases import Writer
from tests.support.processes import wait_until
from tests.support.redis import TIMEOUT_S, Address, DataServer, Events, Fleet

SENTINELS = 3
WATCHED_SECONDS = 3.0
"""After a failover, for a second one that nobody needed."""
SPREAD_SECONDS = 2.0
SOONEST = 0.1
"""No write is acknowledged by a new master before; what is noted earlier came from the old one."""


class Round(NamedTuple):
    switched: float
    """Seconds from the kill to the first +switch-master of any sentinel."""
    all_switched: float
    written: float
    """Seconds from the kill to the next acknowledged write."""
    doubled: bool


def measure(kind: str, down_after_ms: int, rounds: int, folder: Path, found: list[Round]) -> None:
    """Adds to ``found``."""
    with Fleet(folder, [kind] * SENTINELS, down_after_ms=down_after_ms) as fleet:
        events = [sentinel.events() for sentinel in fleet.sentinels]
        fleet.ready()
        writer = Writer(folder, "client:", 0, "sentinel", fleet.addresses)
        try:
            for _ in range(rounds):
                found.append(_round(fleet, events, writer))
                print(f"# {kind} {down_after_ms} ms {found[-1]}", file=sys.stderr, flush=True)
        finally:
            writer.process.kill()
            for one in events:
                one.close()


def _round(fleet: Fleet, events: Sequence[Events], writer: Writer) -> Round:
    master = fleet.ready()
    time.sleep(random.uniform(0, SPREAD_SECONDS))
    seen = [len(one.seen) for one in events]

    def switches(index: int) -> list[float]:
        return [event.at for event in events[index].seen[seen[index] :] if event.channel == "+switch-master"]

    killed = time.monotonic()
    master.kill()
    wait_until(lambda: all(switches(index) for index in range(len(events))), TIMEOUT_S, "all sentinels switch")
    writer.going(killed + SOONEST)
    time.sleep(max(0.0, killed + WATCHED_SECONDS - time.monotonic()))
    firsts = [switches(index)[0] for index in range(len(events))]
    # the original's leader tells the one switch later than the others, but once
    doubled = any(len(switches(index)) > 1 for index in range(len(events)))
    written = min(at for _, at in writer.acknowledged() if at > killed + SOONEST)
    master.start()
    _rejoin(fleet, master)
    return Round(min(firsts) - killed, max(firsts) - killed, written - killed, doubled)


def _rejoin(fleet: Fleet, old: DataServer) -> None:
    """Make ``old`` a replica, which the original's sentinels do after ten seconds. They may fail over once more meanwhile."""
    told: Address | None = None

    def condition() -> bool:
        nonlocal told
        master = fleet.master()
        if master is not old and master.address != told and old.try_execute("REPLICAOF", *master.address):
            told = master.address
        return master is old or old.follows(master.address)

    wait_until(condition, TIMEOUT_S, "the killed server is back as a replica")


def table(results: dict[int, dict[str, list[Round]]]) -> str:
    lines = [
        "| down-after | | first +switch-master | beyond down-after | last sentinel | next write of the client | failed over twice |",
        "| ---: | --- | ---: | ---: | ---: | ---: | ---: |",
    ]
    for down_after_ms, kinds in results.items():
        for kind, rounds in kinds.items():
            if not rounds:
                continue
            first = [one.switched * 1000 for one in rounds]
            lines.append(
                f"| {down_after_ms} ms | {kind} | {_spread(first)} | {statistics.median(first) - down_after_ms:.0f} | {_spread([one.all_switched * 1000 for one in rounds])}"
                f" | {_spread([one.written * 1000 for one in rounds])} | {sum(one.doubled for one in rounds)} of {len(rounds)} |"
            )
    return "\n".join(lines)


def _spread(values: Sequence[float]) -> str:
    return f"{statistics.median(values):.0f} ({min(values):.0f} to {max(values):.0f})"
