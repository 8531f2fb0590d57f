"""Compare Quorate with Apache Kafka 4.4.0 on this machine, with three brokers and three replicas per topic.

    python -m benchmarks.kafka                                  # all parts: about 45 minutes on an idle machine
    python -m benchmarks.kafka --quick                          # a short run of a few minutes
    python -m benchmarks.kafka --parts start,failover --write   # update these tables in docs/benchmarks/kafka.md
    python -m benchmarks.kafka --kinds quorate --baseline DIR   # compare with another checkout, without Apache Kafka

The samples are saved in build/kafka-benchmarks.json. All child processes are stopped on exit or interrupt.
"""

import argparse
import json
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

from tests.support.kafka import APACHE, OURS, why_no_apache

from benchmarks import report
from benchmarks.kafka import parts, recovery, small
from benchmarks.kafka.parts import BASELINE, KINDS, Clusters, ClusterUnderTest, Options, Sample

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "build" / "kafka-benchmarks.json"

PARTS: dict[str, Callable[[Clusters, Options], Iterator[Sample]]] = {
    "load": parts.load,
    "latency": parts.latency,
    "small": small.small,
    "producers": small.producers,
    "failover": parts.failover,
    "start": parts.start,
    "recovery": recovery.recovery,
}
WARM_UP = {"load": 240.0, "small": 200.0}
"""The parts that warm up Apache Kafka, and the default seconds."""
UNPUBLISHED_CASES = (" 1 partition, acks=all:", " 12 partitions, acks=1:")
"""The large-batch loads that are printed, but not written to the page."""
NAMES = {APACHE: "Apache Kafka", BASELINE: "baseline"}
COLUMNS = {
    "per_second": "records/s",
    "cpu_us": "CPU µs per record",
    "per_cpu": "records per CPU second",
    "ratio": "ratio",
    "cpu_per_gb": "CPU s per GB",
    "p50_ms": "median ms",
    "p99_ms": "p99 ms",
}
"""The headings of a load's figures. The ratio is that of the records per CPU second."""

Rows = dict[str, dict[str, list[dict[str, float]]]]
"""The figures, by case and implementation."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.kafka", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--parts", default=",".join(PARTS), help="any of %(default)s")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per implementation and case")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each produce load")
    parser.add_argument("--warm-up", type=float, help=f"seconds of load for the JIT compiler (default: {WARM_UP})")
    parser.add_argument("--minutes", type=float, default=20, help="time after which a part starts no further round")
    parser.add_argument("--sizes", default="100,1024,10240", help="record sizes in bytes")
    parser.add_argument("--partitions", default="1,12", help="partition counts of the topics")
    parser.add_argument("--kinds", default=",".join(KINDS), help="implementations to measure: any of %(default)s")
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="another checkout of Quorate to compare with")
    parser.add_argument("--quick", action="store_true", help="one round, half a second, three partitions")
    arguments = report.parse(parser)
    selected = arguments.parts.split(",")
    if unknown := [name for name in selected if name not in PARTS]:
        parser.error(f"unknown part {unknown[0]}: expected any of {', '.join(PARTS)}")
    kinds = arguments.kinds.split(",")
    baseline = arguments.baseline and arguments.baseline.resolve()
    if baseline:
        if arguments.write:
            parser.error("--write cannot be combined with --baseline: the page shows only this checkout")
        # Without this check, the baseline would silently run the installed package.
        if not (baseline / "src" / "quorate").is_dir():
            parser.error(f"--baseline {baseline}: expected a checkout that contains src/quorate")
        kinds.insert(1, BASELINE)
    if (APACHE in kinds or "load" in selected) and (reason := why_no_apache()):
        raise SystemExit(reason)
    if arguments.quick:
        arguments.rounds, arguments.seconds, arguments.partitions, arguments.warm_up = 1, 0.5, "3", 0
    for number in (signal.SIGINT, signal.SIGTERM):  # A shell starts background jobs with SIGINT ignored.
        signal.signal(number, signal.default_int_handler)
    sizes, partitions = (_numbers(text) for text in (arguments.sizes, arguments.partitions))
    machine = report.machine(*["Apache Kafka 4.4.0 with the Java options of its start script"] * (APACHE in kinds))
    machine += f"; medians of up to {arguments.rounds} rounds, {arguments.seconds:g} s per load"
    warmed_up = 0.0
    samples = json.loads(RESULTS.read_text()) if RESULTS.exists() else {}
    with tempfile.TemporaryDirectory(prefix="quorate-kafka-") as folder, ExitStack() as stack:
        targets = {kind: stack.enter_context(ClusterUnderTest(kind, Path(folder), baseline)) for kind in kinds}
        for part in selected:
            started = time.monotonic()
            warm_up = WARM_UP.get(part, 0) if arguments.warm_up is None else arguments.warm_up * (part in WARM_UP)
            warmed_up += warm_up
            deadline = started + 60 * arguments.minutes
            options = Options(arguments.rounds, arguments.seconds, warm_up, deadline, sizes, partitions, baseline)
            part_samples: list[Sample] = []
            samples[part] = part_samples
            for sample in PARTS[part](targets, options):
                rounded = {name: round(value, 3) for name, value in sample.figures.items()}
                print(f"# {sample.part} {sample.case} {sample.kind} {rounded}", file=sys.stderr, flush=True)
                part_samples.append(sample)
            print(f"# {part}: {time.monotonic() - started:.0f} s", file=sys.stderr, flush=True)
            RESULTS.parent.mkdir(exist_ok=True)
            RESULTS.write_text(json.dumps(samples, indent=1))
            note = f", after {warmed_up:g} s of warm-up." if warmed_up else ", without a warm-up."
            _report(part, part_samples, options, machine + (note if APACHE in kinds else "."), arguments.write)
    return 0


def _report(part: str, samples: list[Sample], options: Options, machine: str, write: bool) -> None:
    """Print one comparison for each other implementation. With ``write``, also update the page."""
    for other in [kind for kind in NAMES if any(sample.kind == kind for sample in samples)] or [APACHE]:
        print(f"Quorate / {NAMES[other]}:\n\n{_tables(samples, other)}\n\n{machine}\n", flush=True)
    if write:
        published = [sample for sample in samples if not any(case in sample.case for case in UNPUBLISHED_CASES)]
        report.write(f"kafka {part}", f"{_tables(published, APACHE)}\n\n{machine}", _plot(samples, options))


def _numbers(text: str) -> Sequence[int]:
    return [int(word) for word in text.split(",")]


def _plot(samples: list[Sample], options: Options) -> report.Plot:
    points = []
    for sample in samples:
        if sample.plot_key is not None:
            panel, size = sample.plot_key
            points.append(report.Point(panel, sample.kind, size, sample.figures["per_second"] * size / 1e6))
    return report.Plot(f"bytes of a record ({max(options.partitions)} partitions, acks=all)", "MB per second", points)


def _tables(samples: list[Sample], other: str) -> str:
    """Return the Markdown tables. A cell with two figures shows Quorate / ``other``."""
    loads: Rows = {}
    others: Rows = {}
    for sample in samples:
        if sample.case:
            loads.setdefault(sample.case, {}).setdefault(sample.kind, []).append(sample.figures)
        else:
            for name, value in sample.figures.items():
                others.setdefault(name, {}).setdefault(sample.kind, []).append({"value": value})
    lines = []
    if others and all(sample.kind == OURS for sample in samples):
        lines += ["| | Quorate |", "| --- | ---: |"]
        lines += [f"| {case} | {_format(_median(kinds[OURS], 'value'))} |" for case, kinds in others.items()]
        lines.append("")
    elif others:
        lines += [f"| | Quorate | {NAMES[other]} | ratio |", "| --- | ---: | ---: | ---: |"]
        for case, kinds in others.items():
            ours, theirs = (_median(kinds.get(kind, []), "value") for kind in (OURS, other))
            lines.append(f"| {case} | {_format(ours)} | {_format(theirs)} | {_ratio(ours, theirs)} |")
        lines.append("")
    if loads:
        measured = {name for sample in samples for name in sample.figures}
        columns = [name for name in COLUMNS if name.replace("ratio", "per_cpu") in measured]
        lines += [f"| load | {' | '.join(COLUMNS[name] for name in columns)} |", "| --- |" + " ---: |" * len(columns)]
        for case, kinds in loads.items():
            cells = [case]
            for name in columns:
                ours, theirs = (
                    _median(kinds.get(kind, []), name.replace("ratio", "per_cpu")) for kind in (OURS, other)
                )
                cells.append(_ratio(ours, theirs) if name == "ratio" else f"{_format(ours)} / {_format(theirs)}")
            lines.append(f"| {' | '.join('' if cell in ('- / -', '-') else cell for cell in cells)} |")
    return "\n".join(lines).strip()


def _median(runs: list[dict[str, float]], name: str) -> float | None:
    values = [run[name] for run in runs if name in run]
    return statistics.median(values) if values else None


def _format(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}"


def _ratio(ours: float | None, theirs: float | None) -> str:
    return f"{ours / theirs:.2f}" if ours is not None and theirs else "-"


if __name__ == "__main__":
    raise SystemExit(main())
