"""Measure the faults per minute of ``quorate explore`` on ``examples/orders``, including its start and recordings.

    python -m benchmarks.explore [--baseline DIR]

The baseline is a checkout of commit 0f3bc162, which searches a test of the same programs. It runs with this Python.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from xml.etree import ElementTree

from tests.support.processes import ROOT

from quorate.testing import Cluster


def _measure(checkout: Path, arguments: list[str], **variables: str) -> float:
    """Run one search, and return its faults per minute."""
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = os.environ | {"PATH": path, "PYTHONPATH": str(checkout / "src"), "QUORATE_BUILD": "interpreted"}
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder, "result.xml")
        command = [sys.executable, "-m", "quorate", "explore", f"--junit-xml={report}", *arguments]
        started = time.monotonic()
        subprocess.run(command, cwd=checkout / "examples/orders", env=environment | variables, check=True)
        seconds = time.monotonic() - started
        faults = len(ElementTree.parse(report).findall(".//testcase")) - 1  # One case stands for the search itself.
    per_minute = 60 * faults / seconds
    print(f"{checkout.name}: {faults} faults in {seconds:.0f} s, {per_minute:.1f} per minute", flush=True)
    return per_minute


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.explore", description=__doc__)
    parser.add_argument("--baseline", metavar="DIR", type=Path, help="a checkout of commit 0f3bc162")
    baseline = parser.parse_args().baseline
    ours = _measure(ROOT, ["explore.toml"])
    if baseline:
        with Cluster(postgres=1) as cluster:
            # The baseline has no proxy in front of PostgreSQL, so it must not pay for one.
            ports = cluster.postgres.leader.ports
            url = cluster.postgres.url.replace(f":{ports['server']}/", f":{ports['backend']}/")
            theirs = _measure(baseline.resolve(), ["--services=kafka", "--", "python", "explore.py"], DATABASE_URL=url)
        print(f"{ours / theirs:.1f} times the baseline")


if __name__ == "__main__":
    main()
