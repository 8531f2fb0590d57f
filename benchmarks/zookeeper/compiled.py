"""Compare the server CPU time per operation of the compiled build, another Quorate build, and Apache ZooKeeper.

The servers alternate in short rounds. ``make build/compiled COMPILED=1`` builds and installs the compiled build.
The other build is this checkout in pure Python, unless ``--beside`` names another directory. ``--write`` updates
docs/benchmarks/zookeeper.md.
"""

import argparse
import statistics
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from tests.support.ensembles import OURS, THEIRS

from benchmarks import report
from benchmarks.zookeeper import generator, parts

Costs = dict[str, list[float]]
"""The server CPU time per operation in microseconds: for each server, one value per round."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.zookeeper.compiled", description=__doc__)
    parser.add_argument(
        "--folder",
        type=Path,
        default=generator.ROOT / "build" / "compiled",
        help="the compiled build (default: %(default)s)",
    )
    parser.add_argument(
        "--beside", type=Path, default=generator.ROOT / "src", help="the other build (default: %(default)s)"
    )
    parser.add_argument("--name", default="pure", help="the other build's name in the table (default: %(default)s)")
    parser.add_argument("--members", default="1,3", help="ensemble sizes (default: %(default)s)")
    parser.add_argument("--connections", default="16,64", help="connection counts (default: %(default)s)")
    parser.add_argument(
        "--workloads",
        default=",".join(parts.WORKLOADS),
        help="any of get, exists, ping, set, create (default: %(default)s)",
    )
    parser.add_argument("--rounds", type=int, default=5, help="rounds per load (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.6, help="duration of a measurement (default: %(default)s)")
    arguments = report.parse(parser)
    if arguments.write and arguments.beside != parser.get_default("beside"):
        parser.error("--write cannot be combined with --beside: the page shows only this checkout")
    packages = {"compiled": arguments.folder.resolve(), arguments.name: arguments.beside.resolve()}
    if len(packages) != 2:
        parser.error("--name is 'compiled', expected a name that differs from the compiled build's")
    for folder in packages.values():
        if not (folder / "quorate").is_dir():
            parser.error(f"{folder} contains no package, expected a directory that contains quorate/")
    generator.build()
    lines = [
        f"{report.machine()}; medians of {arguments.rounds} rounds of {arguments.seconds:g} s.",
        "",
        f"| load | compiled, µs | {arguments.name}, µs | {parts.APACHE}, µs | × {arguments.name} | × Apache |",
        "| --- | ---: | ---: | ---: | ---: | ---: |",
    ]
    print("\n".join(lines))
    points: list[report.Point] = []
    for members in map(int, arguments.members.split(",")):
        for workload, connections, depth, costs in _compare(packages, members, arguments):
            case = f"{parts.topology(members)}: {workload}"
            lines.append(_row(f"{case}, {connections} × {depth}", costs))
            print(lines[-1], flush=True)
            if depth == parts.PLOTTED_DEPTH:
                points += [report.Point(case, name, connections, 1e6 / cost) for name in costs for cost in costs[name]]
    if arguments.write:
        x = f"connections, each with {parts.PLOTTED_DEPTH} requests in flight"
        report.write("zookeeper compiled", "\n".join(lines), report.Plot(x, "operations per CPU-second", points))
    return 0


def _compare(
    packages: dict[str, Path], members: int, arguments: argparse.Namespace
) -> Iterator[tuple[str, int, int, Costs]]:
    """Yield (workload, connections, requests in flight per connection, costs) for each load."""
    workloads = arguments.workloads.split(",")
    with ExitStack() as stack:
        servers = {name: stack.enter_context(parts.ensemble(OURS, members, path)) for name, path in packages.items()}
        servers[parts.APACHE] = stack.enter_context(parts.ensemble(THEIRS, members))
        for each in servers.values():
            parts.warm_up(each, parts.WARM_UP_SECONDS)
        for workload, connections, depth in product(workloads, map(int, arguments.connections.split(",")), (1, 10)):
            costs: Costs = {name: [] for name in servers}
            for number in range(arguments.rounds):
                for name in servers if number % 2 == 0 else reversed(servers):
                    figures = parts.measure(servers[name], workload, connections, depth, 100, arguments.seconds)
                    costs[name].append(figures["server_cpu"] / figures["operations"] * 1e6)
            yield workload, connections, depth, costs


def _row(case: str, costs: Costs) -> str:
    """Format a table row. The ratios compare operations per CPU-second, and are medians of the per-round ratios."""
    compiled, *others = costs.values()
    ratios = [[theirs / ours for ours, theirs in zip(compiled, other, strict=True)] for other in others]
    cells = [f"{statistics.median(values):.1f}" for values in costs.values()]
    return f"| {' | '.join([case, *cells, *[f'{statistics.median(values):.2f}' for values in ratios]])} |"


if __name__ == "__main__":
    sys.exit(main())
