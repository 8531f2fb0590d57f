"""Regenerate the summary table and plot of docs/benchmarks.md from the recorded tables in docs/benchmarks/.

Run ``python -m benchmarks.summary`` after a benchmark's ``--write``. It measures nothing.
"""

import argparse
import re
from importlib.util import find_spec
from typing import NamedTuple

from benchmarks import report

IMAGE = "images/benchmark-summary.svg"
SIMILAR = (0.8, 1.2)
"""Ratios in this range count as similar, because the measurements are noisy."""
COLOURS = {"ahead": "#0072b2", "similar": "#999999", "behind": "#d55e00"}


class Row(NamedTuple):
    """One comparison. The two figures are kept as text, exactly as they were recorded."""

    label: str
    quorate: str
    original: str
    ratio: float
    higher_is_better: bool

    @property
    def advantage(self) -> float:
        """The factor by which Quorate is better. It is below 1 if Quorate is worse."""
        return self.ratio if self.higher_is_better else 1 / self.ratio

    @property
    def verdict(self) -> str:
        if SIMILAR[0] <= self.ratio <= SIMILAR[1]:
            return "similar"
        return "ahead" if self.advantage > 1 else "behind"


class Service(NamedTuple):
    title: str
    page: str
    rows: list[Row]


def cells(page: str, row: str, after: str = "") -> list[str]:
    """Return the remaining cells of the first table row that starts with ``row`` and follows the text ``after``."""
    path = report.DOCS / "benchmarks" / f"{page}.md"
    match = re.search(rf"{re.escape(after)}(?s:.*?)^\| {re.escape(row)} \|(.*)\|$", path.read_text(), re.MULTILINE)
    if match is None:
        raise SystemExit(f"{path}: expected a table row that starts with {row!r}")
    return [cell.strip() for cell in match[1].split("|")]


def compare(label: str, quorate: str, original: str, ratio: str = "") -> Row:
    """Build a row, using the recorded ratio if there is one. Only rates ("/s") are better when higher."""
    ours, theirs = (cell.split()[0] for cell in (quorate, original))
    quotient = float(ratio) if ratio else float(ours.replace(",", "")) / float(theirs.replace(",", ""))
    return Row(label, ours, theirs, quotient, "/s" in label)


def pair(cell: str) -> tuple[str, str]:
    """Split a cell such as "pure / compiled / etcd" into its first and last figures."""
    figures = cell.split(" / ")
    return figures[0], figures[-1]


def zookeeper() -> list[Row]:
    def load(label: str, row: str) -> Row:
        _, _, rate, ratio, *_ = cells("zookeeper", f"{row} 100 B, 16 × 10")
        return compare(f"{label}, 160 in flight", *pair(rate), ratio)

    def single(label: str, row: str) -> Row:
        return compare(label, *cells("zookeeper", row))

    return [
        load("reads/s, standalone", "standalone: get"),
        load("writes/s, standalone", "standalone: set"),
        load("writes/s, three members", "three members: set"),
        single("memory per member after load, MiB", "three members: memory after the load (MiB, largest member)"),
        single("startup of three members, s", "three members: exec to first response (s)"),
        single("leader failover, s", "kill -9 to the next acknowledged write (s)"),
    ]


def kafka() -> list[Row]:
    def load(label: str, row: str) -> Row:
        return compare(label, *pair(cells("kafka", f"1,024 B, {row}")[0]))

    def single(label: str, row: str) -> Row:
        return compare(label, *cells("kafka", row))

    return [
        load("produced 1 KiB records/s, 12 partitions, acks=all", "12 partitions, acks=all: ProducerPerformance"),
        load("produced 1 KiB records/s, 1 partition, acks=1", "1 partition, acks=1: ProducerPerformance"),
        load("consumed 1 KiB records/s, Java client", "12 partitions, acks=all: ConsumerPerformance"),
        load("consumed 1 KiB records/s, confluent-kafka", "12 partitions, acks=all: confluent-kafka, reading"),
        single("memory per broker after load, MiB", "memory, after the load (MiB, largest node)"),
        single("startup of three brokers, s", "first acknowledged record (s)"),
        single("leader failover, s", "kill -9 of the leader to the next acknowledged record (s)"),
    ]


def kv() -> list[Row]:
    return [
        compare("puts/s, 64 clients", *pair(cells("kv", "put | 64 | 1000")[0])),
        compare("gets/s, 64 clients", *pair(cells("kv", "get | 64 | 1000")[0])),
        compare("compare-and-sets/s, 8 clients on one key", *pair(cells("kv", "cas | 8 | 1")[0])),
    ]


def sentinel() -> list[Row]:
    ours, theirs = (cells("sentinel", f"1000 ms | {kind}")[3] for kind in ("quorate", "redis"))
    our_memory, our_cpu, their_memory, their_cpu = cells("sentinel", "100")
    return [
        compare("failover (down-after 1 s), ms", ours, theirs),
        compare("memory with 100 masters, MB", our_memory, their_memory),
        compare("CPU with 100 masters, % of a core", our_cpu, their_cpu),
    ]


def registry(api: str) -> list[Row]:
    rows = {
        "service reads/s": "read a service of 10 instances: per second",
        "registrations/s, 10,000 in bulk": "register 10,000: per second",
        "total memory with 10,000 instances, MiB": "final memory: MiB",
    }
    if api == "Consul":
        rows["notifying 1,000 watchers, ms"] = "1,000 watchers: ms to the last"
    return [compare(label, *cells("registry", row, f"through {api}'s API")) for label, row in rows.items()]


def transactions() -> list[Row]:
    def slice_(label: str, table: str, column: int, ratio_column: int) -> Row:
        ours, manual = (cells("transactions", row, table) for row in ("**Quorate**, local log", "manual, unsafe"))
        return compare(label, ours[column], manual[column], ours[ratio_column])

    return [
        slice_("median latency, 1 worker, ms", "**1 worker, one process**", 0, 2),
        slice_("transactions/s, 8 workers", "**8 workers, one process**", 3, 4),
        slice_("median latency, 1 worker, flushes 4 ms slower, ms", "**Every flush 4 ms slower, 1 worker**", 0, 2),
    ]


def services() -> list[Service]:
    return [
        Service("ZooKeeper vs. Apache ZooKeeper", "zookeeper", zookeeper()),
        Service("Kafka vs. Apache Kafka", "kafka", kafka()),
        Service("Key-value store vs. etcd", "kv", kv()),
        Service("Sentinel vs. Redis Sentinel", "sentinel", sentinel()),
        Service("Registry vs. Consul", "registry", registry("Consul")),
        Service("Registry vs. Eureka", "registry", registry("Eureka")),
        Service("Two-phase commit (local log) vs. manual", "transactions", transactions()),
    ]


def table(summary: list[Service]) -> str:
    lines = [
        "| service | figure | Quorate | original | ratio | Quorate is |",
        "| --- | --- | ---: | ---: | ---: | --- |",
    ]
    for service in summary:
        for index, row in enumerate(service.rows):
            title = "" if index else f"[{service.title}](benchmarks/{service.page}.md)"
            verdict = "**behind**" if row.verdict == "behind" else row.verdict
            lines.append(f"| {title} | {row.label} | {row.quorate} | {row.original} | {row.ratio:.2f} | {verdict} |")
    return "\n".join(lines)


def draw(summary: list[Service]) -> None:
    """Draw one bar per row on a logarithmic axis, so that twice as good and twice as bad are equally long."""
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    with rc_context(report.SVG_STYLE):
        figure = Figure(figsize=(8, 7.5), layout="constrained")
        heights = [len(service.rows) for service in summary]
        panels = figure.subplots(len(summary), sharex=True, height_ratios=heights)
        for axes, service in zip(panels, summary, strict=True):
            for index, row in enumerate(service.rows):
                bar = axes.barh(index, row.advantage - 1, left=1, height=0.7, color=COLOURS[row.verdict])
                axes.bar_label(bar, [f"{row.quorate} vs. {row.original}"], padding=3)
            axes.set_title(service.title, loc="left", fontsize=9, fontweight="bold", pad=3)
            axes.set_yticks(range(len(service.rows)), [row.label for row in service.rows])
            axes.set(xscale="log", xlim=(1 / 12, 120), ylim=(len(service.rows) - 0.5, -0.5))
            axes.axvline(1, color="black", lw=0.8)
            axes.tick_params(which="both", length=0)
            axes.spines[:].set_visible(False)
            axes.grid(axis="x", alpha=0.3)
            axes.set_axisbelow(True)
        panels[-1].set_xticks([1 / 3, 1, 3, 10, 30], ["3× worse", "equal", "3× better", "10×", "30×"])
        panels[-1].set_xlabel("Quorate relative to the original (log scale; grey: within 20 %)")
        figure.savefig(report.DOCS / IMAGE, metadata=report.SVG_METADATA)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.summary", description=__doc__)
    parser.parse_args()
    if find_spec("matplotlib") is None:
        parser.error("the plot needs matplotlib: run `make bench-deps`")
    summary = services()
    draw(summary)
    text = f"{table(summary)}\n\n![Quorate relative to the original, for each row of the table]({IMAGE})"
    report.replace_section(report.DOCS / "benchmarks.md", "summary", text)


if __name__ == "__main__":
    main()
