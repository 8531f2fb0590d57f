"""Measures the time from ``kill -9`` of the master until the sentinels announce a new master and a client writes to it.

One master, two replicas and three sentinels run on loopback, without persistence. The client is redis-py's
``Sentinel``, which writes keys one after another in its own process. The kill comes at a random point in the sentinels'
periods. The killed server rejoins as a replica before the next round.

The times run until the first sentinel announces the new master (``+switch-master``), until the last one does, and until
the client's next write is acknowledged.
"""

import random
import statistics
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tests.servers.faults.chaos.sentinel.scenarios import Writer
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import Address, DataServer, Events, Fleet

SENTINELS = 3
OBSERVE_SECONDS = 3.0
"""The time to watch for a second, unnecessary failover."""
JITTER_SECONDS = 2.0
MIN_FAILOVER_SECONDS = 0.1
"""No new master acknowledges a write sooner than this. Earlier acknowledgements came from the old master."""


class Round(NamedTuple):
    switched: float
    """Seconds from the kill to the first +switch-master event of any sentinel."""
    all_switched: float
    written: float
    """Seconds from the kill to the next acknowledged write."""
    failed_over_twice: bool


def measure(kind: str, down_after_ms: int, rounds: int, folder: Path, results: list[Round]) -> None:
    """Run the rounds and append their results to ``results``."""
    with Fleet(folder, [kind] * SENTINELS, down_after_ms=down_after_ms) as fleet:
        events = [sentinel.events() for sentinel in fleet.sentinels]
        fleet.ready()
        writer = Writer(folder, "client:", 0, "sentinel", fleet.addresses)
        try:
            for _ in range(rounds):
                results.append(_round(fleet, events, writer))
                print(f"# {kind} {down_after_ms} ms {results[-1]}", file=sys.stderr, flush=True)
        finally:
            writer.process.kill()
            for one in events:
                one.close()


def _round(fleet: Fleet, events: Sequence[Events], writer: Writer) -> Round:
    master = fleet.ready()
    time.sleep(random.uniform(0, JITTER_SECONDS))
    seen = [len(one.seen) for one in events]

    def switches(index: int) -> list[float]:
        return [event.at for event in events[index].seen[seen[index] :] if event.channel == "+switch-master"]

    killed = time.monotonic()
    master.kill()
    wait_until(lambda: all(switches(index) for index in range(len(events))), TIMEOUT_S, "all sentinels switch")
    writer.wait_for_write(killed + MIN_FAILOVER_SECONDS)
    time.sleep(max(0.0, killed + OBSERVE_SECONDS - time.monotonic()))
    firsts = [switches(index)[0] for index in range(len(events))]
    # In Redis Sentinel the leader announces the switch later than the others, but only once.
    failed_over_twice = any(len(switches(index)) > 1 for index in range(len(events)))
    written = min(at for _, at in writer.acknowledged() if at > killed + MIN_FAILOVER_SECONDS)
    master.start()
    _rejoin(fleet, master)
    return Round(min(firsts) - killed, max(firsts) - killed, written - killed, failed_over_twice)


def _rejoin(fleet: Fleet, old: DataServer) -> None:
    """Make ``old`` a replica. Redis Sentinel would take ten seconds to do so, and may fail over again meanwhile.

    In strict mode, only the sentinels can attach a replica.
    """
    target: Address | None = None

    def condition() -> bool:
        nonlocal target
        master = fleet.master()
        misplaced = not fleet.strict and master is not old and master.address != target
        if misplaced and old.try_execute("REPLICAOF", *master.address):
            target = master.address
        return master is old or old.follows(master.address)

    wait_until(condition, TIMEOUT_S, "the killed server is back as a replica")


def table(results: dict[int, dict[str, list[Round]]]) -> str:
    lines = [
        "| down-after | | first +switch-master | beyond down-after | last sentinel | next client write"
        " | failed over twice |",
        "| ---: | --- | ---: | ---: | ---: | ---: | ---: |",
    ]
    for down_after_ms, kinds in results.items():
        for kind, rounds in kinds.items():
            if not rounds:
                continue
            first = [one.switched * 1000 for one in rounds]
            lines.append(
                f"| {down_after_ms} ms | {kind} | {_median_and_range(first)}"
                f" | {statistics.median(first) - down_after_ms:.0f}"
                f" | {_median_and_range([one.all_switched * 1000 for one in rounds])}"
                f" | {_median_and_range([one.written * 1000 for one in rounds])}"
                f" | {sum(one.failed_over_twice for one in rounds)} of {len(rounds)} |"
            )
    return "\n".join(lines)


def _median_and_range(values: Sequence[float]) -> str:
    return f"{statistics.median(values):.0f} ({min(values):.0f} to {max(values):.0f})"
