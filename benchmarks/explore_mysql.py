"""Compare the cost of a search on MySQL and MariaDB with that of the same search on PostgreSQL.

    python -m benchmarks.explore_mysql

The programs mysqld and mariadbd must be on the PATH.

Each round searches the fixed recipe of a lost update once on each server, with one job, in a rotating order. A second
search runs one shard of very many, which is empty, so the difference between the two is the time of the experiments.
"""

import re
import tempfile
import time
from pathlib import Path
from statistics import median

from tests.explore.support.mysql_recipes import port_recipe
from tests.explore.support.scenarios import explore
from tests.support.processes import ROOT

RECIPE = "sql_stale_row_saved"
SERVICES = ["postgres", "mysql", "mariadb"]


def _search(scenario: Path, *options: str) -> tuple[float, int]:
    """Return the seconds of a search, and the number of its experiments."""
    started = time.monotonic()
    summary = explore(scenario, 0, "--jobs=1", *options, FIXED="1").splitlines()[-1]
    return time.monotonic() - started, sum(map(int, re.findall(r"(\d+) (?:race|fault)", summary)))


def main() -> None:
    costs: dict[str, list[float]] = {service: [] for service in SERVICES}
    for number in range(len(SERVICES)):
        for service in SERVICES[number:] + SERVICES[:number]:
            with tempfile.TemporaryDirectory() as folder:
                original = ROOT / f"examples/recipes/{RECIPE}.toml"
                scenario = original if service == "postgres" else port_recipe(RECIPE, Path(folder), service)
                seconds, experiments = _search(scenario)
                fixed_seconds, skipped = _search(scenario, "--shard=999999/999999")
            costs[service].append((seconds - fixed_seconds) / (experiments - skipped))
            print(f"# {service}: {experiments} experiments in {seconds:.1f} s, {skipped} in {fixed_seconds:.1f} s")
    for service, own in costs.items():
        ratios = [cost / base for cost, base in zip(own, costs["postgres"], strict=True)]
        spread = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"{service}: {median(own) * 1000:.0f} ms for each experiment, {spread} times PostgreSQL's")


if __name__ == "__main__":
    main()
