"""The search for a seed with which a simulation detects a planted bug.

``seeds.json`` records such a seed for each bug. It is tried first, so a search ends at once unless the protocol or its
simulation has changed. After such a change, ``python -m tests.servers.mutation.search [PROTOCOL ...]`` rewrites the
file.
"""

import json
import os
import sys
from concurrent.futures import ProcessPoolExecutor
from itertools import chain
from multiprocessing import get_context
from pathlib import Path

from tests.servers.mutation.bugs import bugs

RUNS_MAX = 250
"""The number of seeds to try if the recorded one does not detect the bug."""
SEEDS_FILE = Path(__file__).with_name("seeds.json")
SEEDS: dict[str, dict[str, int]] = json.loads(SEEDS_FILE.read_text())
"""The recorded seed of each detected bug, by protocol and name."""


def find_seed(protocol: str, name: str) -> int | None:
    """Return the first seed whose run fails or raises with the bug applied, or None."""
    bug = bugs(protocol)[name]
    recorded = SEEDS[protocol].get(name)
    for seed in chain([] if recorded is None else [recorded], range(1, RUNS_MAX + 1)):
        try:
            if bug.run(seed).failure:
                return seed
        except AttributeError, NameError, TypeError:
            # The patch no longer fits the code, which proves nothing about the simulation.
            raise
        except Exception:
            return seed
    return None


def main() -> None:
    """Search seeds for all bugs of the given protocols. An undetected bug stays in the file and is reported."""
    missed: list[str] = []
    with ProcessPoolExecutor(len(os.sched_getaffinity(0)), get_context("spawn")) as pool:
        for protocol in sys.argv[1:] or SEEDS:
            searches = {name: pool.submit(find_seed, protocol, name) for name in bugs(protocol)}
            seeds = {name: search.result() for name, search in searches.items()}
            recorded = {name: seed for name, seed in SEEDS[protocol].items() if name in seeds}
            missed += [f"{protocol}:{name}" for name in recorded if seeds[name] is None]
            SEEDS[protocol] = recorded | {name: seed for name, seed in seeds.items() if seed is not None}
            SEEDS_FILE.write_text(json.dumps(SEEDS, indent=2, sort_keys=True) + "\n")
    if missed:
        sys.exit(f"no longer detected in {RUNS_MAX} runs: {', '.join(missed)}; give each the faults that it needs")


if __name__ == "__main__":
    main()
