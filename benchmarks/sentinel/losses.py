"""Counts the acknowledged writes that each fault loses.

It runs the cases of tests/servers/faults/chaos for each sentinel implementation, with plain writes and with WAIT 1.

``down-after-milliseconds`` is 1000. When the master is isolated (for 8 s) or stopped (paused with SIGSTOP), one client
keeps writing to the old master, and another finds the master through the sentinels. Quorate demotes the old master as
soon as a sentinel reaches it again. Redis Sentinel does so later.

The servers have no persistence, so a killed server restarts empty. In the case "one of three replicas long gone", the
benchmark starts three replicas instead of two. It kills one of them, and later kills the master.
"""

import statistics
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.servers.faults.chaos.sentinel.scenarios import CASES, Result, processes, run
from tests.support.namespaces import Network
from tests.support.redis import OURS, REDIS, STRICT

KINDS = (REDIS, OURS, STRICT)
TITLES = {REDIS: "redis-sentinel", OURS: "Quorate", STRICT: "Quorate, strict"}
WAITS = (0, 1)

Results = dict[tuple[str, str, int], list[Result]]


def measure(rounds: int, folder: Path, cases: Sequence[str] = ()) -> Results:
    all_results: Results = {}
    for number in range(rounds):
        for case in cases or CASES:
            for wait in WAITS:
                for kind in KINDS:
                    directory = folder / f"{number}-{case.replace(' ', '-')}-{wait}-{kind}"
                    with Network(processes(case)) as network:
                        result = run(case, kind, wait, directory, network)
                    all_results.setdefault((case, kind, wait), []).append(result)
                    print(f"# {result}", file=sys.stderr, flush=True)
    return all_results


def table(all_results: Results) -> str:
    titles = [f"{TITLES[kind]}{', WAIT 1' if wait else ''}" for wait in WAITS for kind in KINDS]
    lines = [f"| | {' | '.join(titles)} |", f"| --- |{' ---: |' * len(titles)}"]
    for case in dict.fromkeys(case for case, _, _ in all_results):
        cells = []
        for wait in WAITS:
            for kind in KINDS:
                results = all_results[case, kind, wait]
                lost = [result.lost for result in results]
                acknowledged = statistics.median(result.acknowledged for result in results)
                text = f"{min(lost):,} to {max(lost):,}" if min(lost) != max(lost) else f"{lost[0]:,}"
                cells.append(f"**0** of {acknowledged:,.0f}" if not any(lost) else f"{text} of {acknowledged:,.0f}")
        lines.append(f"| {case} | {' | '.join(cells)} |")
    return "\n".join(lines)
