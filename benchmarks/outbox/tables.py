"""Formats the results of a run as tables."""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from benchmarks.outbox.servers import Delivery, Memory
from benchmarks.transactions.tables import table

NAMES = {
    "relay": "**outbox, Quorate's relay**",
    "tuned": "outbox, Debezium tuned",
    "default": "outbox, Debezium's defaults",
    "store": "two-phase commit, key-value store",
}


class Load(NamedTuple):
    """The number of workers, their mean pause between transactions in seconds, and a slice's relative duration."""

    title: str
    workers: int
    pause: float
    duration: float


PACED = Load("1 worker that pauses 20 ms on average", 1, 0.02, 1)
LOADS = (Load("8 workers without pauses", 8, 0.0, 1), PACED, Load("1 worker that pauses 500 ms on average", 1, 0.5, 2))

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
    head = ["", "to consumer, p50 ms", "p50 of the rounds", "p99 ms", "commit call, p50 ms"]
    result = []
    for load in LOADS:
        rows = []
        for mode, loads in samples.items():
            slices = loads[load]
            medians = [latency([slice_]) for slice_ in slices]
            call = _ms(commit.returned - commit.started for slice_ in slices for commit, _ in slice_)
            times = [f"{latency(slices):.1f}", f"{min(medians):.1f} to {max(medians):.1f}"]
            times += [f"{latency(slices, 99):.1f}", f"{call:.1f}"]
            rows.append([NAMES[mode], *times])
            if not load.pause:
                rates = [statistics.median(_rate(one, delivered) for one in slices) for delivered in (False, True)]
                ours = statistics.median(_rate(one, True) for one in samples["relay"][load])
                rows[-1] += [*(f"{rate:,.0f}" for rate in rates), f"{ours / rates[1]:.2f}"]
        rate_head = [] if load.pause else ["commits/s", "delivered/s", "Quorate's relay ÷ this"]
        result += [f"**{load.title}**", table([*head, *rate_head], rows)]
    return result


def memory(sizes: Mapping[str, Memory]) -> list[str]:
    rows = [[name, *(f"{figure:.0f}" for figure in sizes[mode])] for mode, name in NAMES.items()]
    return ["**Memory after the load, MiB**", table(["", "relay or store, RSS", "its PSS", "application, RSS"], rows)]
