"""Compare this checkout with another one and with Debezium, in short runs that alternate.

The measures are the events per second of outbox.Consumer, the relay's latency at low load, and the rate at which it
drains a backlog. Each takes a minute or two.
"""

import argparse
import signal
import statistics
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from tests.support.processes import ROOT

from benchmarks import report
from benchmarks.outbox import backlogs, drains, handlers, relays, tables
from benchmarks.outbox.run import SETTLE_SECONDS
from benchmarks.outbox.servers import Servers
from benchmarks.transactions.servers import make_folder, remove_folders
from benchmarks.transactions.tables import plain, table

_OURS, _BASELINE = "this checkout", "the baseline"
_WARM_UP_SECONDS, _LATENCY_SECONDS, _DRAIN_SECONDS = 20.0, 6.0, 3.0


def _table(title: str, samples: Mapping[str, Sequence[float]]) -> list[str]:
    """Format one figure for each round. The ratio is the median of the rounds' ratios."""
    rows = []
    for name, figures in samples.items():
        ratio = statistics.median(ours / other for ours, other in zip(samples[_OURS], figures, strict=True))
        spread = f"{min(figures):,.1f} to {max(figures):,.1f}"
        rows.append([name, f"{statistics.median(figures):,.1f}", spread, f"{ratio:.2f}"])
    return [f"**{title}**", table(["", "median", "rounds", f"{_OURS} ÷ this"], rows)]


def _consumer(servers: Servers, _folder: Path, baseline: Path, rounds: int) -> list[str]:
    servers.create_topic(handlers.TOPIC)
    handlers.fill_topic(servers.kafka.bootstrap)
    samples: dict[str, list[float]] = {}
    for _ in range(rounds):
        for name, checkout in (_OURS, ROOT), (_BASELINE, baseline):
            samples.setdefault(name, []).append(handlers.rate(servers.postgres.url, servers.kafka.bootstrap, checkout))
    return _table("`outbox.Consumer`, events per second", samples)


def _latency(servers: Servers, folder: Path, baseline: Path, rounds: int) -> list[str]:
    load = tables.LOADS[-1]
    with servers.turn("tuned", relays.TUNINGS[0]):
        servers.run("relay", 8, _WARM_UP_SECONDS)
    samples: dict[str, list[float]] = {}
    for _ in range(rounds):
        turns = {
            _OURS: relays.relay(servers.postgres.url, servers.kafka.bootstrap, folder),
            "Debezium tuned": servers.turn("tuned", relays.TUNINGS[-1]),
            _BASELINE: relays.relay(servers.postgres.url, servers.kafka.bootstrap, folder, baseline),
        }
        for name, turn in turns.items():
            with turn:
                servers.run("relay", 1, SETTLE_SECONDS)
                deliveries = servers.run("relay", load.workers, _LATENCY_SECONDS, load.pause)
            samples.setdefault(name, []).append(tables.latency([deliveries]))
    servers.check()
    return _table(f"{load.title}: to consumer, p50 ms", samples)


def _drain(servers: Servers, folder: Path, baseline: Path, rounds: int) -> list[str]:
    servers.create_topic(backlogs.TOPIC)
    return drains.measure(servers, folder, baseline, rounds, _DRAIN_SECONDS)


def main() -> None:
    measures = {"consumer": _consumer, "latency": _latency, "drain": _drain}
    parser = argparse.ArgumentParser(prog="python -m benchmarks.outbox.paired", description=__doc__)
    parser.add_argument("baseline", type=Path, help="the directory of the other checkout")
    parser.add_argument("--only", nargs="+", choices=measures, default=list(measures))
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    if not (arguments.baseline / "src/quorate").is_dir():
        parser.error(f"{arguments.baseline} has no src/quorate, expected a checkout")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(report.machine(), flush=True)
    with ExitStack() as stack:
        stack.callback(remove_folders)
        folder = make_folder("outbox")
        servers = Servers(stack, folder)
        servers.connect.wait_until_serving()
        for name, measure in measures.items():
            if name in arguments.only:
                results = measure(servers, folder, arguments.baseline.resolve(), arguments.rounds)
                print(plain("\n\n".join(results)), flush=True)


if __name__ == "__main__":
    main()
