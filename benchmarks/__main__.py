"""Run the published benchmarks, write their results, and regenerate the summary.

Each benchmark is a separate process, so that a failure does not lose the others.
"""

import argparse
import subprocess
import sys
import time

from tests.support.processes import ROOT

COMMANDS = {
    "kafka": "kafka",
    "zookeeper": "zookeeper",
    "kv": "kv",
    "registry": "registry",
    "failover": "sentinel failover",
    "footprint": "sentinel footprint",
    "transactions": "transactions",
    "optimistic": "optimistic",
    "tls": "tls",
    "up": "up",
    "faults": "faults",
    "outbox": "outbox",
    "losses": "sentinel losses",
}
"""The module and the arguments of each benchmark."""


def _run(module: str, *arguments: str) -> bool:
    command = [sys.executable, "-m", f"benchmarks.{module}", *arguments]
    started = time.monotonic()
    status = subprocess.run(command, cwd=ROOT, check=False).returncode
    print(f"# {' '.join(command[2:])}: status {status} after {time.monotonic() - started:.0f} s", file=sys.stderr)
    return status == 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of {', '.join(COMMANDS)} (default: all)")
    names = parser.parse_args().names or list(COMMANDS)
    if unknown := [name for name in names if name not in COMMANDS]:
        parser.error(f"unknown benchmark {unknown[0]}: expected any of {', '.join(COMMANDS)}")
    failed = [name for name in names if not _run(*COMMANDS[name].split(), "--write")]
    if not _run("summary"):
        failed.append("summary")
    if failed:
        print(f"benchmarks: these failed: {', '.join(failed)}", file=sys.stderr)
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
