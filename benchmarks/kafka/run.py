"""Compare Quorate with Apache Kafka 4.4.0 on this machine, with three brokers and three replicas per topic.

    python -m benchmarks.kafka                                  # all parts: at most 30 minutes on an idle machine
    python -m benchmarks.kafka --quick                          # a short run of a few minutes
    python -m benchmarks.kafka --parts start,failover --write   # update these tables in docs/benchmarks/kafka.md

The samples are saved in build/kafka-benchmarks.json. All child processes are stopped on exit or interrupt.
"""

import argparse
import json
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from tests.support.kafka import APACHE, OURS, why_no_apache

from benchmarks import report
from benchmarks.kafka.parts import KINDS, PARTS, ClusterUnderTest, Options, Sample

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "build" / "kafka-benchmarks.json"

Rows = dict[str, dict[str, list[dict[str, float]]]]
"""The figures, by case and implementation."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.kafka", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--parts", default=",".join(PARTS), help="any of %(default)s")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per implementation and case")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each produce load")
    parser.add_argument("--warm-up", type=float, default=240, help="seconds of load for the JIT compiler")
    parser.add_argument("--minutes", type=float, default=20, help="time after which no further round starts")
    parser.add_argument("--sizes", default="100,1024,10240", help="record sizes in bytes")
    parser.add_argument("--partitions", default="1,12", help="partition counts of the topics")
    parser.add_argument("--kinds", default=",".join(KINDS), help="implementations to measure: any of %(default)s")
    parser.add_argument("--quick", action="store_true", help="one round, half a second, three partitions")
    arguments = report.parse(parser)
    selected = arguments.parts.split(",")
    if unknown := [name for name in selected if name not in PARTS]:
        parser.error(f"unknown part {unknown[0]}: expected any of {', '.join(PARTS)}")
    if reason := why_no_apache():
        raise SystemExit(reason)
    if arguments.quick:
        arguments.rounds, arguments.seconds, arguments.partitions, arguments.warm_up = 1, 0.5, "3", 0
    for number in (signal.SIGINT, signal.SIGTERM):  # A shell starts background jobs with SIGINT ignored.
        signal.signal(number, signal.default_int_handler)
    sizes, partitions = (_numbers(text) for text in (arguments.sizes, arguments.partitions))
    deadline = time.monotonic() + 60 * arguments.minutes
    options = Options(arguments.rounds, arguments.seconds, arguments.warm_up, deadline, sizes, partitions)
    machine = report.machine("Apache Kafka 4.4.0 with the Java options of its start script")
    machine += f"; medians of up to {options.rounds} rounds, {options.seconds:g} s per load"
    # Only the load part warms up Apache Kafka.
    machine += f", after {options.warm_up:g} s of warm-up." if selected[0] == "load" else ", without a warm-up."
    samples: dict[str, list[Sample]] = {}
    with tempfile.TemporaryDirectory(prefix="quorate-kafka-") as folder, ExitStack() as stack:
        targets = {
            kind: stack.enter_context(ClusterUnderTest(kind, Path(folder))) for kind in arguments.kinds.split(",")
        }
        for part in selected:
            started = time.monotonic()
            part_samples = samples[part] = []
            for sample in PARTS[part](targets, options):
                rounded = {name: round(value, 3) for name, value in sample.figures.items()}
                print(f"# {sample.part} {sample.case} {sample.kind} {rounded}", file=sys.stderr, flush=True)
                part_samples.append(sample)
            print(f"# {part}: {time.monotonic() - started:.0f} s", file=sys.stderr, flush=True)
            RESULTS.parent.mkdir(exist_ok=True)
            RESULTS.write_text(json.dumps(samples, indent=1))
            text = f"{_tables(part_samples)}\n\n{machine}"
            print(f"{text}\n", flush=True)
            if arguments.write:
                report.write(f"kafka {part}", text, _plot(part_samples, options))
    return 0


def _numbers(text: str) -> Sequence[int]:
    return [int(word) for word in text.split(",")]


def _plot(samples: list[Sample], options: Options) -> report.Plot:
    points = []
    for sample in samples:
        if sample.plot_key is not None:
            panel, size = sample.plot_key
            points.append(report.Point(panel, sample.kind, size, sample.figures["per_second"] * size / 1e6))
    return report.Plot(f"bytes of a record ({max(options.partitions)} partitions, acks=all)", "MB per second", points)


def _tables(samples: list[Sample]) -> str:
    """Return the Markdown tables. A cell with two figures shows Quorate / Apache Kafka."""
    loads: Rows = {}
    others: Rows = {}
    for sample in samples:
        if sample.case:
            loads.setdefault(sample.case, {}).setdefault(sample.kind, []).append(sample.figures)
        else:
            for name, value in sample.figures.items():
                others.setdefault(name, {}).setdefault(sample.kind, []).append({"value": value})
    lines = []
    if others:
        lines += ["| | Quorate | Apache Kafka | ratio |", "| --- | ---: | ---: | ---: |"]
        for case, kinds in others.items():
            ours, theirs = (_median(kinds.get(kind, []), "value") for kind in (OURS, APACHE))
            lines.append(f"| {case} | {_format(ours)} | {_format(theirs)} | {_ratio(ours, theirs)} |")
        lines.append("")
    if loads:
        lines += [
            "| load | records/s | records per CPU second | ratio | CPU s per GB | median ms | p99 ms |",
            "| --- | ---: | ---: | ---: | ---: | ---: | ---: |",
        ]
        for case, kinds in loads.items():
            cells = [case]
            for name in ("per_second", "per_cpu", "ratio", "cpu_per_gb", "p50_ms", "p99_ms"):
                ours, theirs = (
                    _median(kinds.get(kind, []), name.replace("ratio", "per_cpu")) for kind in (OURS, APACHE)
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
