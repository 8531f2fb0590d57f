"""Formats the results of a run as tables and plot points."""

import argparse
import statistics
import subprocess
from collections.abc import Callable, Sequence

from tests.support.databases import MariaDB, Postgres

from benchmarks import report
from benchmarks.transactions.servers import Numbers

Load = tuple[str, int, int]
"""A load, as (mode, workers, processes)."""
Samples = dict[Load, list[Numbers]]
"""The samples of each load, one per round."""


THREADS = ("alone", "dual", "hand", "hand-log", "database", "replicated")
ASYNC = ("aio-hand", "aio-database", "aio-replicated")
MULTI_PROCESS = ("hand", "hand-log", "database", "replicated")
SLOWED = (*THREADS, "aio-hand", "aio-database")

NAMES = {
    "alone": "PostgreSQL alone",
    "dual": "dual write, not atomic",
    "hand": "manual, unsafe",
    "hand-log": "manual, with a log",
    "database": "**Quorate**, log in PostgreSQL",
    "replicated": "**Quorate**, replicated log",
    "aio-hand": "asyncio: manual, unsafe",
    "aio-database": "asyncio: **Quorate**, log in PostgreSQL",
    "aio-replicated": "asyncio: **Quorate**, replicated log",
}
_SEQUENCES = {
    "alone": ["commit"],
    "dual": ["PG commit", "MariaDB commit"],
    "hand": ["PG prepare", "MariaDB prepare", "PG commit", "MariaDB commit"],
    "hand-log": ["PG prepare", "MariaDB prepare", "log", "PG commit", "MariaDB commit"],
    "database": ["MariaDB prepare", "PG commit", "MariaDB commit"],
    "replicated": ["both prepare", "log quorum", "both commit"],
}
"""The sequential steps of each mode, according to ``transactions.protocol.commit`` and ``modes``.

Each step is one flush. With a binary log, a MariaDB step is two.
"""


def baseline(mode: str) -> str:
    return "aio-hand" if mode.startswith("aio-") else "hand"


def _median(result: Sequence[Numbers], name: str) -> float:
    return statistics.median(numbers[name] for numbers in result)


def ratio(samples: Samples, load: Load, name: str, other: str) -> float | None:
    """Return the median of the per-round ratios."""
    base = samples.get((other, *load[1:]))
    if not base:
        return None
    return statistics.median(
        ours[name] / theirs[name] for ours, theirs in zip(samples[load], base, strict=True) if theirs[name]
    )


def _format(value: float | None, digits: int = 2) -> str:
    return "" if value is None else f"{value:.{digits}f}"


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(head)} |", f"| --- |{' ---: |' * (len(head) - 1)}"]
    return "\n".join([*lines, *[f"| {' | '.join(row)} |" for row in rows]])


def speed(samples: Samples) -> list[str]:
    result: list[str] = []
    for workers, processes in dict.fromkeys(load[1:] for load in samples):
        where = "one process" if processes == 1 else f"{processes} processes"
        result.append(f"**{workers} worker{'s' if workers > 1 else ''}, {where}**")
        group = {load: numbers for load, numbers in samples.items() if load[1:] == (workers, processes)}
        result.append(_speed(group))
    return result


def _speed(samples: Samples) -> str:
    rows = []
    for load, numbers in samples.items():
        base = baseline(load[0])
        rows.append(
            [
                NAMES[load[0]],
                _format(_median(numbers, "p50_ms")),
                _format(_median(numbers, "p99_ms"), 1),
                _format(ratio(samples, load, "p50_ms", base)),
                f"{_median(numbers, 'per_second'):,.0f}",
                _format(ratio(samples, load, "per_second", base)),
                _format(_median(numbers, "client_cpu_ms")),
                _format(_median(numbers, "server_cpu_ms")),
            ]
        )
    head = ["", "p50 ms", "p99 ms", "p50 ÷ manual", "per second", "÷ manual", "client CPU ms", "server CPU ms"]
    return table(head, rows)


def slowed(samples: Samples, counted: dict[str, Numbers], ms: float, binlog: bool) -> list[str]:
    rows = []
    for mode, numbers in counted.items():
        steps = _SEQUENCES.get(mode.removeprefix("aio-"), [])
        alone = samples.get((mode, 1, 1))
        rows.append(
            [
                NAMES[mode],
                _format(numbers["postgres"], 1),
                _format(numbers["wal_sync"], 1),
                _format(numbers["mariadb"], 1),
                _format(numbers["log"], 1),
                _format(numbers["store"], 1),
                f"{_depth(steps, binlog)}",
                "" if alone is None else _format(_median(alone, "p50_ms") / ms, 1),
                " → ".join(steps),
            ]
        )
    result = [
        "**Flushes per transaction, one worker.** The preloaded library counts them, including some background\n"
        "flushes. `wal_sync` is PostgreSQL's own count. `in sequence` is the number of sequential flushes in the\n"
        f"protocol. The next column estimates that number from the latency when every flush takes {ms:g} ms longer.",
        table(
            [
                "",
                "PostgreSQL",
                "`wal_sync`",
                "MariaDB",
                "manual log",
                "three members",
                "in sequence",
                f"p50 ÷ {ms:g} ms",
                "",
            ],
            rows,
        ),
    ]
    for workers, processes in dict.fromkeys(load[1:] for load in samples):
        result.append(f"**Every flush {ms:g} ms slower, {workers} worker{'s' if workers > 1 else ''}**")
        group = {load: numbers for load, numbers in samples.items() if load[1:] == (workers, processes)}
        head = ["", "p50 ms", "p99 ms", "p50 ÷ unsafe", "p50 ÷ with a log", "per second", "÷ unsafe", "÷ with a log"]
        result.append(table(head, [_slow_row(group, load) for load in group]))
    return result


def _depth(steps: Sequence[str], binlog: bool) -> int:
    return sum(2 if binlog and ("MariaDB" in step or "both" in step) else 1 for step in steps)


def _slow_row(samples: Samples, load: Load) -> list[str]:
    numbers = samples[load]
    return [
        NAMES[load[0]],
        _format(_median(numbers, "p50_ms")),
        _format(_median(numbers, "p99_ms"), 1),
        _format(ratio(samples, load, "p50_ms", "hand")),
        _format(ratio(samples, load, "p50_ms", "hand-log")),
        f"{_median(numbers, 'per_second'):,.0f}",
        _format(ratio(samples, load, "per_second", "hand")),
        _format(ratio(samples, load, "per_second", "hand-log")),
    ]


def machine(arguments: argparse.Namespace) -> str:
    def version(find: Callable[[str], str], program: str) -> str:
        output = subprocess.run([find(program), "--version"], capture_output=True, text=True).stdout.split()
        return next((word for word in output if word[0].isdigit()), "unknown")

    postgres = f"PostgreSQL {version(Postgres.program, 'postgres')}"
    binlog = "on, synced" if arguments.binlog else "off"
    mariadb = f"MariaDB {version(MariaDB.program, 'mariadbd')} (binary log {binlog})"
    return f"{report.machine(postgres, mariadb)}; {arguments.rounds} rounds of slices of {arguments.seconds:g} s."


def points(panel: str, samples: Samples) -> list[report.Point]:
    """Return the plot points: the throughput of the threaded modes in one process."""
    return [
        report.Point(panel, NAMES[mode].replace("**", ""), workers, numbers["per_second"])
        for (mode, workers, processes), rounds in samples.items()
        if processes == 1 and mode in ("hand", "hand-log", "database", "replicated")
        for numbers in rounds
    ]


def plain(text: str) -> str:
    """Convert Markdown tables to aligned columns for a terminal."""
    result: list[str] = []
    block: list[list[str]] = []
    for line in [*text.replace("**", "").split("\n"), ""]:
        if line.startswith("| "):
            cells = [cell.strip() for cell in line.strip("|").split("|")]
            if not cells[0].startswith("---"):
                block.append(cells)
            continue
        if block:
            widths = [max(len(row[column]) for row in block) for column in range(len(block[0]))]
            for row in block:
                result.append(
                    "  ".join(
                        cell.ljust(width) if not column else cell.rjust(width)
                        for column, (cell, width) in enumerate(zip(row, widths, strict=True))
                    ).rstrip()
                )
            block = []
        result.append(line)
    return "\n".join(result)
