"""Measure how the cost of a service grows over three sizes, a factor of ten apart.

    python -m benchmarks.growth zookeeper kv
    python -m benchmarks.growth kv --sizes 1000

``--write`` updates the section of each table in docs/benchmarks/growth.md. Each table has a module in this package with
``UNIT`` (what a size counts), ``SIZES`` and ``measure(measurement, folder)``, which stops the servers that it starts.
"""

import argparse
import importlib
import tempfile
from pathlib import Path

from benchmarks import report
from benchmarks.growth.measurement import Measurement, table

TABLES = (
    "zookeeper",
    "kafka_partitions",
    "kafka_groups",
    "kv",
    "registry",
    "sentinel",
)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.growth", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("tables", nargs="*", metavar="TABLE", help=f"any of {', '.join(TABLES)} (default: all)")
    parser.add_argument("--sizes", type=int, nargs="+", help="the sizes to measure (default: those of each table)")
    arguments = report.parse(parser)
    if unknown := [name for name in arguments.tables if name not in TABLES]:
        parser.error(f"unknown table {unknown[0]}: expected any of {', '.join(TABLES)}")
    for name in arguments.tables or TABLES:
        module = importlib.import_module(f"benchmarks.growth.{name}")
        machine = report.machine()
        measurements = [Measurement(size) for size in arguments.sizes or module.SIZES]
        for measurement in measurements:
            with tempfile.TemporaryDirectory(prefix="quorate-growth-") as folder:
                module.measure(measurement, Path(folder))
        text = f"{table(module.UNIT, measurements)}\n\n{machine}."
        print(text, flush=True)
        if arguments.write:
            report.write(f"growth {name}", text)
    return 0
