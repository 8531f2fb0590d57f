"""The compiled build beside the pure one, or any two packages: CPU time of the servers for each operation, in short pairs, as a table.

``make build/compiled COMPILED=1`` builds and installs the compiled one for it. ``--beside`` takes another folder that holds the
package, such as ``src`` of an older revision, or what was built from it.
"""

import argparse
import os
import statistics
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from tests.support.ensembles import OURS, Ensemble

from benchmarks.zookeeper import generator
from benchmarks.zookeeper.parts import SETTINGS, WORKLOADS, where


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.zookeeper.compiled", description=__doc__)
    parser.add_argument("--folder", type=Path, default=generator.ROOT / "build" / "compiled", help="%(default)s")
    parser.add_argument("--beside", type=Path, default=generator.ROOT / "src", help="%(default)s")
    parser.add_argument("--members", default="1,3", help="of each ensemble; %(default)s")
    parser.add_argument("--connections", default="16,64", help="%(default)s")
    parser.add_argument(
        "--workloads", default=",".join(WORKLOADS), help="any of get, exists, ping, set, create; %(default)s"
    )
    parser.add_argument("--pairs", type=int, default=5, help="of each load; %(default)s")
    parser.add_argument("--seconds", type=float, default=0.6, help="counted in each measurement; %(default)s")
    arguments = parser.parse_args()
    folders = [arguments.beside.resolve(), arguments.folder.resolve()]
    for folder in folders:
        if not (folder / "quorate").is_dir():
            parser.error(f"{folder} holds no package, expected a folder with quorate in it")
    generator.build()
    print(
        f"Load average {os.getloadavg()[0]:.1f} when the run began; {arguments.pairs} pairs of {arguments.seconds:g} s."
    )
    names = [_name(folder) for folder in folders]
    print(
        f"\n| load | {names[0]}, server-CPU µs | {names[1]}, server-CPU µs | operations per CPU-second, second / first |"
    )
    print("| --- | ---: | ---: | ---: |")
    for members in map(int, arguments.members.split(",")):
        _compare(folders, members, arguments)
    return 0


def _name(folder: Path) -> str:
    return "compiled" if any(folder.glob("quorate/**/*.so")) else "pure"


def _compare(folders: list[Path], members: int, arguments: argparse.Namespace) -> None:
    with ExitStack() as stack:
        loads = [stack.enter_context(_Servers(folder, members)) for folder in folders]
        for load in loads:
            load.run("set", 16, 10, 100, 0, 0.5)
        for workload in arguments.workloads.split(","):
            for connections in map(int, arguments.connections.split(",")):
                for depth in (1, 10):
                    costs: tuple[list[float], list[float]] = ([], [])
                    for index in _turns(arguments.pairs):
                        figures = loads[index].run(workload, connections, depth, 100, 0.1, arguments.seconds)
                        costs[index].append(figures["server_cpu"] / figures["operations"] * 1e6)
                    first, second = map(statistics.median, costs)
                    ratio = statistics.median([one / other for one, other in zip(*costs, strict=True)])
                    case = f"{where(members)}: {workload}, {connections} × {depth}"
                    print(f"| {case} | {first:.1f} | {second:.1f} | {ratio:.2f} |", flush=True)


class _Servers:
    """An ensemble that runs the package in ``folder``."""

    def __init__(self, package: Path, members: int) -> None:
        self._folder = tempfile.TemporaryDirectory()
        prefix = ["env", f"PYTHONPATH={package}"]
        self._ensemble = Ensemble([OURS] * members, Path(self._folder.name), SETTINGS, prefixes=[prefix] * members)

    def __enter__(self) -> generator.Generator:
        self._ensemble.start()
        pids = [member.process.pid for member in self._ensemble.members]
        return generator.Generator(self._ensemble.addresses, pids)

    def __exit__(self, *_: object) -> None:
        self._ensemble.close()
        self._folder.cleanup()


def _turns(pairs: int) -> Iterator[int]:
    for number in range(pairs):
        yield from (0, 1) if number % 2 == 0 else (1, 0)


if __name__ == "__main__":
    sys.exit(main())
