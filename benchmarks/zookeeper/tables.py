"""Computes the medians of the samples, and formats them as Markdown tables and a plot."""

import statistics
from collections.abc import Iterable, Sequence

from tests.support.ensembles import OURS, THEIRS

from benchmarks import report
from benchmarks.zookeeper.parts import APACHE, MANY, PLOTTED_DEPTH, WORKLOADS, Sample

TITLES = {
    "start": "Start",
    "warm-up": "Warm-up",
    "load": "Load",
    "memory": "Memory after the load",
    "nodes": "Many nodes (standalone)",
    "sessions": f"{MANY:,} idle sessions (standalone)",
    "watchers": f"{MANY:,} watchers of one node (standalone)",
    "recovery": "kill -9 of the leader (three members)",
    "reconfig": "Growing from three to five members and back",
}
_PAGE_LOADS = tuple(
    f"{name} 100 B, {load}" for name in WORKLOADS for load in ("1 × 1", "16 × 10", "64 × 1", "64 × 100")
)
"""The loads that docs/benchmarks/zookeeper.md shows. They include those in which Quorate is furthest behind."""

Medians = dict[str, dict[str, float]]
"""The medians over the rounds, by figure and implementation."""


def medians(samples: Iterable[Sample]) -> Medians:
    collected: dict[str, dict[str, list[float]]] = {}
    for sample in samples:
        for figure, value in sample.figures.items():
            collected.setdefault(figure, {}).setdefault(sample.kind, []).append(value)
    return {
        figure: {kind: statistics.median(values) for kind, values in kinds.items()}
        for figure, kinds in collected.items()
    }


def for_page(samples: Sequence[Sample]) -> list[Sample]:
    """Return the samples without the loads that are only printed."""
    return [sample for sample in samples if sample.part != "load" or sample.case.endswith(_PAGE_LOADS)]


def tables(samples: Sequence[Sample]) -> str:
    """Return one section per part, in the order in which the parts ran."""
    sections = []
    for part in dict.fromkeys(sample.part for sample in samples):
        part_samples = [sample for sample in samples if sample.part == part]
        lines = _load_lines(part_samples) if part == "load" else _plain_lines(part_samples)
        sections.append("\n".join([f"### {TITLES[part]}", "", *lines]))
    return "\n\n".join(sections)


def _plain_lines(samples: list[Sample]) -> list[str]:
    lines = [f"| figure | Quorate | {APACHE} | Quorate / Apache |", "| --- | ---: | ---: | ---: |"]
    for figure, kinds in medians(samples).items():
        ours, theirs = kinds.get(OURS), kinds.get(THEIRS)
        lines.append(f"| {figure} | {_number(ours)} | {_number(theirs)} | {_ratio(ours, theirs)} |")
    return lines


def _load_lines(samples: list[Sample]) -> list[str]:
    lines = [
        "Each cell shows Quorate / Apache. Latencies are in milliseconds.",
        "",
        "| load | op per server-CPU-s | ratio | op/s | ratio | p50 | p99 |",
        "| --- | ---: | ---: | ---: | ---: | ---: | ---: |",
    ]
    for case in dict.fromkeys(sample.case for sample in samples):
        figures = medians(sample for sample in samples if sample.case == case)
        if len(figures["rate"]) < 2:
            continue  # The run was interrupted in this case.

        def cell(figure: str, divisor: float = 1.0, figures: Medians = figures) -> str:
            return " / ".join(_number(figures[figure][kind] / divisor) for kind in (OURS, THEIRS))

        def ratio(figure: str, figures: Medians = figures) -> str:
            return _ratio(figures[figure][OURS], figures[figure][THEIRS])

        latencies = " | ".join(cell(name, 1000) for name in ("p50", "p99"))
        rates = f"{cell('per_cpu')} | {ratio('per_cpu')} | {cell('rate')} | {ratio('rate')}"
        lines.append(f"| {case} | {rates} | {latencies} |")
    return lines


def _ratio(ours: float | None, theirs: float | None) -> str:
    return f"{ours / theirs:.2f}" if ours is not None and theirs else ""


def _number(value: float | None) -> str:
    if value is None:
        return "–"
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.2f}"


def plot(samples: Sequence[Sample]) -> report.Plot:
    points = []
    for sample in samples:
        if sample.plot_key is not None:
            panel, connections = sample.plot_key
            line = "Quorate" if sample.kind == OURS else APACHE
            points.append(report.Point(panel, line, connections, sample.figures["rate"]))
    return report.Plot(f"connections, each with {PLOTTED_DEPTH} requests in flight", "operations per second", points)
