"""Compare both builds of Quorate with Apache ZooKeeper. All child processes are stopped on exit or interrupt."""

from contextlib import closing
from functools import partial

from tests.support.processes import APACHE_VERSION, why_no_apache

from benchmarks.comparison import ORIGINAL, Comparison, Section, Sections, options
from benchmarks.programs import program
from benchmarks.zookeeper import sections

_APACHE = Section(f"Apache {APACHE_VERSION}", "requests in flight")
SECTIONS: Sections[sections.Bench] = {
    "standalone": (partial(sections.load, members=1), _APACHE),
    "sessions": (sections.sessions, _APACHE),
    "ensemble": (partial(sections.load, members=3), _APACHE),
    "start": (sections.start, _APACHE),
    "nodes": (sections.nodes, _APACHE),
}


def main() -> int:
    parser = options("zookeeper", __doc__, SECTIONS, seconds=0.5)
    parser.add_argument("--warm-up", type=float, default=35, help="the most seconds of warm-up per JVM")
    comparison = Comparison(parser)
    if ORIGINAL in comparison.kinds and (reason := why_no_apache()):
        parser.error(reason)
    program("zookeeper-load")
    with closing(sections.Bench(comparison)) as bench:
        return comparison.run("zookeeper", SECTIONS, bench, bench.note)
