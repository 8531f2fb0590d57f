"""Compare both builds of Quorate with Apache Kafka. All child processes are stopped on exit or interrupt."""

from contextlib import closing

from tests.support.kafka import why_no_apache

from benchmarks.comparison import ORIGINAL, Comparison, Section, options
from benchmarks.kafka import compaction, large, metadata, records, recovery, small, startup
from benchmarks.kafka.cluster import Bench
from benchmarks.programs import program

_APACHE = Section("Apache Kafka")
SECTIONS = {
    # These share the warm clusters.
    "small": (small.small, _APACHE),
    "records": (records.records, _APACHE),
    "compaction": (compaction.compaction, _APACHE),
    "large": (large.large, _APACHE),
    "latency": (small.latency, _APACHE),
    "metadata": (metadata.metadata, _APACHE),
    # These start their own.
    "start": (startup.start, _APACHE),
    "recovery": (recovery.recovery, _APACHE),
    "producers": (small.producers, _APACHE),
}


def main() -> int:
    parser = options("kafka", __doc__, SECTIONS, seconds=1.2)
    parser.add_argument(
        "--warm-up",
        type=float,
        default=660,
        help="seconds of load for Apache's JIT compiler, shared among the sections",
    )
    comparison = Comparison(parser)
    if (ORIGINAL in comparison.kinds or "large" in comparison.arguments.sections) and (reason := why_no_apache()):
        parser.error(reason)
    program("kafka-load")
    with closing(Bench(comparison)) as bench:
        return comparison.run("kafka", SECTIONS, bench, bench.note)
