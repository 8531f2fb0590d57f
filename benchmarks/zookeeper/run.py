"""Compare both builds of Quorate with Apache ZooKeeper. All child processes are stopped on exit or interrupt."""

from contextlib import closing
from functools import partial

from tests.support.processes import APACHE_VERSION, why_no_apache

from benchmarks.comparison import ORIGINAL, Comparison, Part, Parts, options
from benchmarks.programs import program
from benchmarks.zookeeper import parts

_APACHE = Part(f"Apache {APACHE_VERSION}", "requests in flight")
PARTS: Parts[parts.Bench] = {
    "standalone": (partial(parts.load, members=1), _APACHE),
    "sessions": (parts.sessions, _APACHE),
    "ensemble": (partial(parts.load, members=3), _APACHE),
    "start": (parts.start, _APACHE),
    "nodes": (parts.nodes, _APACHE),
}


def main() -> int:
    parser = options("zookeeper", __doc__, PARTS, seconds=0.5)
    parser.add_argument("--warm-up", type=float, default=35, help="the most seconds of warm-up per JVM")
    comparison = Comparison(parser)
    if ORIGINAL in comparison.kinds and (reason := why_no_apache()):
        parser.error(reason)
    program("zookeeper-load")
    with closing(parts.Bench(comparison)) as bench:
        return comparison.run("zookeeper", PARTS, bench, bench.note)
