"""Measure the throughput of ``python -m lab simulate``. ``--write`` updates docs/internals/benchmarks/simulation.md."""

import argparse
import subprocess
import sys
import textwrap

from benchmarks import report


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.simulation", description=__doc__)
    parser.add_argument("--seeds", type=int, default=60, help="the number of seeds (default: %(default)s)")
    arguments = report.parse(parser)
    machine = report.machine()
    command = ["python", "-m", "lab", "simulate", "zab", "--seeds", f"1..{arguments.seeds}", "--workers", "1"]
    output = subprocess.run([sys.executable, *command[1:]], check=True, stdout=subprocess.PIPE, text=True).stdout
    transcript = textwrap.indent(f"$ {' '.join(command)}\n{output}", "    ")
    text = f"{machine}.\n\n{transcript}"
    print(text)
    if arguments.write:
        report.write("simulation", text)


if __name__ == "__main__":
    main()
