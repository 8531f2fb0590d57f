"""Regenerate the summary plot, and the tables of both READMEs, from docs/reference/results.md.

Run ``python -m benchmarks.summary`` after a benchmark's ``--write``. It measures nothing. If a row is missing from
the page, it changes nothing, and exits with status 1.
"""

import argparse
import re
import sys
from collections.abc import Callable, Sequence
from functools import partial
from importlib.util import find_spec
from typing import NamedTuple

from benchmarks import report

IMAGE = "images/benchmark-summary.svg"
SIMILAR = (0.8, 1.2)
"""Ratios in this range count as similar, because the measurements are noisy."""
COLOURS = {"ahead": "#0072b2", "similar": "#999999", "behind": "#d55e00"}


class MissingRowError(Exception):
    """The page has no such row."""


class Result(NamedTuple):
    """The figures of one comparison as they were recorded: one for each measured build, and the original's."""

    ours: Sequence[str]
    original: str
    ratios: Sequence[float]


class Row(NamedTuple):
    label: str
    result: Result

    def advantage(self, ratio: float) -> float:
        """Return the factor by which Quorate is better. Only rates are better when higher."""
        return ratio if "/s" in self.label or "per CPU-s" in self.label else 1 / ratio

    def verdict(self, ratio: float) -> str:
        if SIMILAR[0] <= ratio <= SIMILAR[1]:
            return "similar"
        return "ahead" if self.advantage(ratio) > 1 else "behind"


def cells(section: str, row: str, after: str = "") -> list[str]:
    """Return the remaining cells of the section's first table row that starts with ``row`` and follows ``after``."""
    path = report.RESULTS
    text = path.read_text().partition(f"<!-- {section}: begin -->")[2].partition(f"<!-- {section}: end -->")[0]
    match = re.search(rf"{re.escape(after)}(?s:.*?)^\| {re.escape(row)} \|(.*)\|$", text, re.MULTILINE)
    if match is None:
        raise MissingRowError(f"{path}: expected a row {row!r} in the section {section!r}")
    return [cell.strip() for cell in match[1].split("|")]


def _number(text: str) -> float:
    return float(text.replace(",", ""))


def _compared(section: str, row: str, figures: Sequence[str], ratios: str) -> Result:
    if len(figures) != 3 or ratios.count(" / ") != 1:
        raise MissingRowError(f"{section}: {row!r} has {figures}, expected both builds and the original")
    measured = 1 if figures[1] == "–" else 2
    return Result(figures[:measured], figures[2], [_number(ratio) for ratio in ratios.split(" / ")[:measured]])


def load(column: int, section: str, row: str) -> Result:
    """Return a rate from a table of loads. Its ratios are in the next column."""
    figures, ratios = cells(section, row)[column : column + 2]
    return _compared(section, row, figures.split(" / "), ratios)


per_cpu, per_second = partial(load, 0), partial(load, 2)


def figure(section: str, row: str) -> Result:
    """Return a row that has one column for each kind of server."""
    *figures, ratios = cells(section, row)
    return _compared(section, row, figures, ratios)


def _quotient(ours: str, original: str) -> Result:
    ours, original = ours.split()[0], original.split()[0]
    return Result([ours], original, [_number(ours) / _number(original)])


def sentinel_failover() -> Result:
    return _quotient(*(cells("sentinel failover", f"1000 ms | {kind}")[3] for kind in ("quorate", "redis")))


def sentinel_footprint(column: int) -> Result:
    return _quotient(*cells("sentinel footprint", "100")[column::2])


def transactions(table: str, column: int, ratio_column: int) -> Result:
    ours, manual = (cells("transactions", row, table) for row in ("**Quorate**, log in PostgreSQL", "manual, unsafe"))
    return Result([ours[column]], manual[column], [float(ours[ratio_column])])


def outbox(table: str, column: int) -> Result:
    rows = ("**outbox, Quorate's relay**", "outbox, Debezium tuned")
    return _quotient(*(cells("transactions outbox", row, table)[column] for row in rows))


def outbox_backlog(column: int) -> Result:
    rows = ("**Quorate's relay**", "Debezium, tuned for throughput")
    return _quotient(*(cells("transactions outbox", row, "**Draining")[column] for row in rows))


Source = tuple[Callable[..., Result], *tuple[str | int, ...]]
"""The function that reads a result, and its arguments."""

_MEMORY = "memory with 10,000 instances (MiB)"
_PRODUCING = "producing 100-byte records, 2,000 per batch{} (CPU µs per record)"
_KAFKA_START: Source = (figure, "kafka start", "start to the first acknowledged record (s)")
_KAFKA_MEMORY: Source = (figure, "kafka start", "memory at startup (MiB, largest node)")
_KAFKA_FAILOVER: Source = (figure, "kafka start", "kill -9 of the leader to the next acknowledged record (s)")
_KAFKA_SMALL: Source = (per_cpu, "kafka small", "64 producers")
_KAFKA_OLD_RECORDS: Source = (figure, "kafka records", "reading old batches of 16 KB (MB per CPU-second)")
_ZOOKEEPER_WRITES: Source = (per_second, "zookeeper ensemble", "set, 16 × 10")

SERVICES: dict[str, dict[str, Source]] = {
    "ZooKeeper vs. Apache ZooKeeper": {
        "reads/s, standalone, 160 in flight": (per_second, "zookeeper standalone", "get, 16 × 10"),
        "writes/s, standalone, 160 in flight": (per_second, "zookeeper standalone", "set, 16 × 10"),
        "writes/s, standalone, 64 × 1 in flight": (per_second, "zookeeper standalone", "set, 64 × 1"),
        "writes/s, three members, 160 in flight": _ZOOKEEPER_WRITES,
        "writes per CPU-second, standalone, 160 in flight": (per_cpu, "zookeeper standalone", "set, 16 × 10"),
        "writes per CPU-second, three members, 160 in flight": (per_cpu, "zookeeper ensemble", "set, 16 × 10"),
        "memory per member after load, MiB": (
            figure,
            "zookeeper ensemble",
            "memory after the loads (MiB, largest member)",
        ),
        "startup of three members, s": (figure, "zookeeper start", "start to the first response (s)"),
        "leader failover, s": (figure, "zookeeper start", "kill -9 of the leader to the next acknowledged write (s)"),
    },
    "Kafka vs. Apache Kafka": {
        "small requests per CPU-second, 64 producers": _KAFKA_SMALL,
        "transactions per CPU-second": (per_cpu, "kafka small", "16 producers, one transaction per record"),
        "produced 1 KiB records/s, 12 partitions, acks=all": (
            per_second,
            "kafka large",
            "1,024 B, 12 partitions, acks=all: Java producer",
        ),
        "produced 1 KiB records/s, 1 partition, acks=1": (
            per_second,
            "kafka large",
            "1,024 B, 1 partition, acks=1: Java producer",
        ),
        "consumed 1 KiB records/s, Java client": (
            per_second,
            "kafka large",
            "1,024 B, 12 partitions, acks=all: Java consumer",
        ),
        "consumed 1 KiB records/s, confluent-kafka": (
            per_second,
            "kafka large",
            "1,024 B, 12 partitions, acks=all: confluent-kafka consumer",
        ),
        "a 100-byte record in a large batch, CPU µs": (figure, "kafka records", _PRODUCING.format("")),
        "the same with three headers, CPU µs": (figure, "kafka records", _PRODUCING.format(", three headers")),
        "old records read, MB per CPU-second": _KAFKA_OLD_RECORDS,
        "compacting 1 million keys, CPU µs per record": (
            figure,
            "kafka compaction",
            "compacting 1,000,000 keys (CPU µs per record)",
        ),
        "Metadata for 1,000 partitions, CPU ms": (figure, "kafka metadata", "Metadata for 1,000 partitions (CPU ms)"),
        "a join to a group of 500, CPU ms": (
            figure,
            "kafka metadata",
            "joining a group of 500 with another subscription (CPU ms)",
        ),
        "memory per broker after load, MiB": (figure, "kafka large", "memory after the loads (MiB, largest node)"),
        "startup of three brokers, s": _KAFKA_START,
        "leader failover, s": _KAFKA_FAILOVER,
    },
    "Key-value store vs. etcd": {
        "puts/s, 64 clients": (per_second, "kv loads", "put, 64 clients"),
        "gets/s, 64 clients": (per_second, "kv loads", "get, 64 clients"),
        "compare-and-sets/s, 8 clients on one key": (per_second, "kv loads", "cas, 8 clients, one key"),
    },
    "Registry vs. Consul": {
        "service reads/s": (per_second, "registry consul", "read a service of 10 instances"),
        "registrations/s, 10,000 in bulk": (per_second, "registry consul", "register 10,000"),
        "memory with 10,000 instances, MiB": (figure, "registry consul", _MEMORY),
        "notifying 1,000 watchers, ms": (
            figure,
            "registry consul",
            "1,000 watchers: a change until the last is notified (ms)",
        ),
    },
    "Registry vs. Eureka": {
        "service reads/s": (per_second, "registry eureka", "read a service of 10 instances"),
        "registrations/s, 10,000 in bulk": (per_second, "registry eureka", "register 10,000"),
        "heartbeats/s": (per_second, "registry eureka", "heartbeats of 10,000"),
        "memory with 10,000 instances, MiB": (figure, "registry eureka", _MEMORY),
    },
    "Sentinel vs. Redis Sentinel": {
        "failover (down-after 1 s), ms": (sentinel_failover,),
        "memory with 100 masters, MB": (sentinel_footprint, 0),
        "CPU with 100 masters, % of a core": (sentinel_footprint, 1),
    },
    "Two-phase commit (log in PostgreSQL) vs. manual": {
        "median latency, 1 worker, ms": (transactions, "**1 worker, one process**", 0, 2),
        "transactions/s, 8 workers": (transactions, "**8 workers, one process**", 3, 4),
        "median latency, 1 worker, flushes 4 ms slower, ms": (
            transactions,
            "**Every flush 4 ms slower, 1 worker**",
            0,
            2,
        ),
    },
    "Outbox relay vs. tuned Debezium": {
        "events/s, 8 workers": (outbox, "**8 workers without pauses**", 5),
        "median latency at low load, ms": (outbox, "**1 worker that pauses 500 ms", 0),
        "events/s from a backlog": (outbox_backlog, 0),
        "events/s from a backlog with one key": (outbox_backlog, 1),
        "memory, MiB": (outbox, "**Memory after the load", 0),
    },
}
"""The rows of the summary, by the service's title."""

READMES = {
    "README.md": "| Three nodes on two cores | Quorate | Quorate, full build | The original |",
    "README.zh-CN.md": "| 双核机器上的三个节点 | Quorate | Quorate（完整编译） | 原版 |",
}
README_ROWS: list[tuple[Source, str, tuple[str, str]]] = [
    (_KAFKA_START, " s", ("Kafka: start, until the first acknowledged record", "Kafka：从启动到第一条消息得到确认")),
    (_KAFKA_MEMORY, " MiB", ("Kafka: memory per node after the start", "Kafka：启动后每个节点的内存")),
    (
        _KAFKA_FAILOVER,
        " s",
        ("Kafka: failover, as confluent-kafka sees it", "Kafka：confluent-kafka 看到的故障转移耗时"),
    ),
    (_KAFKA_SMALL, "", ("Kafka: small requests per CPU-second", "Kafka：每 CPU 秒处理的小请求数")),
    (_KAFKA_OLD_RECORDS, " MB", ("Kafka: old records read per CPU-second", "Kafka：每 CPU 秒读取的旧消息")),
    (_ZOOKEEPER_WRITES, "", ("ZooKeeper: writes per second", "ZooKeeper：每秒写入次数")),
    (
        (sentinel_failover,),
        " ms",
        (
            "Sentinel: failover, with `down-after-milliseconds 1000`",
            "哨兵：故障转移耗时（`down-after-milliseconds 1000`）",
        ),
    ),
]
"""The source, the unit, and the label in each README."""

Summary = dict[str, list[Row]]


def _read(source: Source) -> Result:
    return source[0](*source[1:])


def _figures(result: Result, unit: str) -> str:
    """Return the cells of both builds and the original. A service without compiled modules has only one build."""
    default, full, *_ = *(f"{one}{unit}" for one in result.ours), "–"
    return f"{default} | {full} | {result.original}{unit}"


def readme_table(language: int) -> str:
    """Return the table of the README that has this position in ``READMES``. Raises MissingRowError."""
    lines = [list(READMES.values())[language], "| --- | ---: | ---: | ---: |"]
    lines += [f"| {labels[language]} | {_figures(_read(source), unit)} |" for source, unit, labels in README_ROWS]
    return "\n".join(["", *lines, ""])


def read_summary() -> Summary:
    """Return the rows of the plot. Raises MissingRowError."""
    return {
        title: [Row(label, _read(source)) for label, source in sources.items()] for title, sources in SERVICES.items()
    }


def draw(summary: Summary) -> None:
    """Draw one bar per build on a logarithmic axis, so that twice as good and twice as bad are equally long."""
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    heights = [len(rows) for rows in summary.values()]
    with rc_context(report.SVG_STYLE):
        image = Figure(figsize=(8, 2 + 0.24 * sum(heights)), layout="constrained")
        panels = image.subplots(len(summary), sharex=True, height_ratios=heights, squeeze=False)[:, 0]
        for axes, (title, rows) in zip(panels, summary.items(), strict=True):
            for index, row in enumerate(rows):
                height = 0.8 / len(row.result.ratios)
                for build, ratio in enumerate(row.result.ratios):
                    top, colour = index - 0.4 + build * height, COLOURS[row.verdict(ratio)]
                    axes.barh(top, row.advantage(ratio) - 1, 0.9 * height, left=1, align="edge", color=colour)
            axes.set_title(title, loc="left", fontsize=9, fontweight="bold", pad=3)
            axes.set_yticks(range(len(rows)), [row.label for row in rows])
            axes.set(xscale="log", xlim=(1 / 6, 50), ylim=(len(rows) - 0.5, -0.5))
            axes.axvline(1, color="black", lw=0.8)
            axes.tick_params(which="both", length=0)
            axes.spines[:].set_visible(False)
            axes.grid(axis="x", alpha=0.3)
            axes.set_axisbelow(True)
        panels[-1].set_xticks([1 / 3, 1, 3, 10, 30], ["3× worse", "equal", "3× better", "10×", "30×"])
        panels[-1].set_xlabel(
            "Quorate relative to the original (grey: within 20 %)\nupper bar: default build; lower bar: full build"
        )
        image.savefig(report.DOCS / IMAGE, metadata=report.SVG_METADATA)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.summary", description=__doc__)
    parser.parse_args()
    if find_spec("matplotlib") is None:
        parser.error("the plot needs matplotlib: run `make bench-deps`")
    try:
        summary = read_summary()
        tables = {name: readme_table(language) for language, name in enumerate(READMES)}
    except MissingRowError as error:
        print(error, file=sys.stderr)
        return 1
    draw(summary)
    for name, table in tables.items():
        report.replace_section(report.DOCS.parent / name, "summary", table)
    return 0


if __name__ == "__main__":
    sys.exit(main())
