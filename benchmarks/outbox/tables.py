"""Formats the results of a run as tables."""

import statistics
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from benchmarks.outbox.debezium import WORKERS
from benchmarks.outbox.servers import Delivery, Memory
from benchmarks.transactions.tables import table

NAMES = {
    "default": "outbox, Debezium's defaults",
    "tuned": "outbox, Debezium tuned",
    "store": "**Quorate**, key-value store",
    "file": "**Quorate**, file log",
}


class Load(NamedTuple):
    """The number of workers, and their mean pause between transactions in seconds."""

    title: str
    workers: int
    pause: float


PACED = Load("1 worker that pauses 20 ms on average", 1, 0.02)
LOADS = (PACED, Load("1 worker without pauses", 1, 0.0), Load("8 workers without pauses", 8, 0.0))

Samples = Mapping[str, Mapping[Load, Sequence[Sequence[Delivery]]]]
"""The slices of each mode and load, one per round."""


def _ms(seconds: Iterable[float], percentile: int = 50) -> float:
    ordered = sorted(seconds)
    return ordered[len(ordered) * percentile // 100] * 1000


def latency(slices: Iterable[Sequence[Delivery]], percentile: int = 50) -> float:
    """Return a percentile of the milliseconds from the start of the commit to the consumer."""
    return _ms((arrived - commit.started for slice_ in slices for commit, arrived in slice_), percentile)


def _rate(slice_: Sequence[Delivery], delivered: bool) -> float:
    end = max(arrived if delivered else commit.returned for commit, arrived in slice_)
    return len(slice_) / (end - min(commit.started for commit, _ in slice_))


def speed(samples: Samples) -> list[str]:
    head = ["", "to consumer, p50 ms", "p50 of the rounds", "p99 ms", "commit call, p50 ms", "commits/s", "delivered/s"]
    result = []
    for load in LOADS:
        rows = []
        for mode, loads in samples.items():
            slices = loads[load]
            medians = [latency([slice_]) for slice_ in slices]
            call = _ms(commit.returned - commit.started for slice_ in slices for commit, _ in slice_)
            times = [f"{latency(slices):.1f}", f"{min(medians):.1f} to {max(medians):.1f}"]
            times += [f"{latency(slices, 99):.1f}", f"{call:.1f}"]
            rates = [statistics.median(_rate(slice_, delivered) for slice_ in slices) for delivered in (False, True)]
            rows.append([NAMES[mode], *times, *(f"{rate:,.0f}" for rate in rates)])
        result += [f"**{load.title}**", table(head, rows)]
    return result


def _extra(mode: str, memory: Mapping[str, Memory]) -> tuple[Memory, Memory]:
    """Return the memory of a mode's additional server, and the growth of its application over the outbox's."""
    nothing = Memory(0.0, 0.0)
    growth = Memory(memory[mode].rss - memory["tuned"].rss, memory[mode].pss - memory["tuned"].pss)
    return memory.get(f"{mode} server", nothing), nothing if mode in WORKERS else growth


def extra_memory(memory: Mapping[str, Memory]) -> list[str]:
    rows = []
    for mode, name in NAMES.items():
        server, growth = _extra(mode, memory)
        figures = (server.rss, growth.rss, server.rss + growth.rss, server.pss + growth.pss)
        rows.append([name, *(f"{figure:.0f}" for figure in figures)])
    head = ["", "Connect or store, RSS", "growth of the application, RSS", "total RSS", "total PSS"]
    return ["**Extra memory after the load, MiB**", table(head, rows)]


def steps(traced: Sequence[Delivery]) -> list[str]:
    """Return the median start, end and duration of each step that at least half of the commits ran."""
    spans: dict[tuple[str, int], list[tuple[float, float]]] = defaultdict(list)
    for commit, _ in traced:
        starts: dict[str, list[float]] = defaultdict(list)
        repeats: Counter[str] = Counter()
        for when, point, time in commit.steps:
            if when == "before":
                starts[point].append(time - commit.started)
            elif starts[point]:
                repeats[point] += 1
                spans[point, repeats[point]].append((starts[point].pop(), time - commit.started))
    spans["the commit call", 1] = [(0.0, commit.returned - commit.started) for commit, _ in traced]
    spans["to the consumer", 1] = [(0.0, arrived - commit.started) for commit, arrived in traced]
    medians = sorted(
        (_ms(start for start, _ in found), _ms(end for _, end in found), _ms(b - a for a, b in found), point)
        for (point, _), found in spans.items()
        if 2 * len(found) >= len(traced)
    )
    rows = [[point, *(f"{figure:.2f}" for figure in figures)] for *figures, point in medians]
    title = f"**Steps of Quorate's commit with the key-value store, {PACED.title}**"
    return [title, table(["step", "starts at, ms", "ends at, ms", "takes, ms"], rows)]
