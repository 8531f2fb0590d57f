"""Compare Quorate's commit of a PostgreSQL row and a Kafka event with an outbox table that Debezium relays.

All modes use the same PostgreSQL server, Apache Kafka broker and read_committed consumer. After a warm-up of the JVMs,
the run searches for Debezium's fastest settings. Then each round gives every mode a turn, in random order. The run
fails unless rows and events match one to one.

The first run downloads Debezium (scripts/deps/debezium). ``--write`` updates docs/benchmarks/transactions.md.
"""

import argparse
import random
import signal
import sys
import time
from collections.abc import Mapping
from contextlib import ExitStack, nullcontext

from benchmarks import report
from benchmarks.outbox import tables
from benchmarks.outbox.debezium import TUNINGS
from benchmarks.outbox.servers import TRACED, Delivery, Servers
from benchmarks.outbox.tables import LOADS, NAMES, PACED, Load, Samples
from benchmarks.transactions.servers import make_folder, remove_folders
from benchmarks.transactions.tables import plain

SETTLE_SECONDS = 0.5
"""The unmeasured load at the start of a turn, which opens connections and initializes a new connector."""


def warm_up(servers: Servers, seconds: float) -> None:
    """Make the JVMs compile Debezium's code, and the broker's code for plain and for transactional writes."""
    # With the defaults, waiting dominates, and compiled code matters less.
    with servers.connect["default"].relaying({}):
        servers.run("default", 8, seconds / 2)
    with servers.connect["tuned"].relaying(TUNINGS[0]):
        relayed = len(servers.run("tuned", 8, seconds))
    # The first transactions wait for the broker to create its transaction log.
    for mode in ("store", "file"):
        servers.run(mode, 8, SETTLE_SECONDS)
    committed = len(servers.run("store", 8, seconds))
    print(f"# warm-up: {relayed} events from the outbox, {committed} from Quorate", file=sys.stderr, flush=True)


def tune(servers: Servers, seconds: float) -> Mapping[str, str]:
    """Return the connector settings with the lowest median latency on this machine."""

    def latency(settings: Mapping[str, str]) -> float:
        with servers.connect["tuned"].relaying(settings):
            servers.run("tuned", 1, SETTLE_SECONDS)
            median = tables.latency([servers.run("tuned", PACED.workers, seconds, PACED.pause)])
        print(f"# tuning: {settings}: p50 {median:.1f} ms", file=sys.stderr, flush=True)
        return median

    return min(TUNINGS, key=latency)


def measure(servers: Servers, tuned: Mapping[str, str], rounds: int, seconds: float) -> Samples:
    connectors: dict[str, Mapping[str, str]] = {"default": {}, "tuned": tuned}
    samples: dict[str, dict[Load, list[list[Delivery]]]] = {mode: {load: [] for load in LOADS} for mode in NAMES}
    for number in range(rounds):
        for mode in random.Random(number).sample(list(NAMES), len(NAMES)):
            with servers.connect[mode].relaying(connectors[mode]) if mode in connectors else nullcontext():
                servers.run(mode, 8, SETTLE_SECONDS)
                for load in LOADS:
                    found = servers.run(mode, load.workers, seconds * (2 if load.pause else 1), load.pause)
                    samples[mode][load].append(found)
                    progress = f"{len(found)} events, p50 {tables.latency([found]):.1f} ms"
                    print(f"# round {number}: {mode}, {load.title}: {progress}", file=sys.stderr, flush=True)
    return samples


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.outbox", description=__doc__)
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of a slice; twice that with pauses")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-up", type=float, default=20.0, help="seconds of warm-up for each side")
    parser.add_argument("--quick", action="store_true", help="one round, one second, and JVMs that are not yet warm")
    parser.add_argument("--write", action="store_true", help="write the results to the page in docs/benchmarks/")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rounds, arguments.seconds, arguments.warm_up = 1, 1.0, 4.0
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    started = time.monotonic()
    machine = report.machine()
    with ExitStack() as stack:
        stack.callback(remove_folders)
        servers = Servers(stack, make_folder("outbox"))
        warm_up(servers, arguments.warm_up)
        tuned = tune(servers, arguments.seconds)
        samples = measure(servers, tuned, arguments.rounds, arguments.seconds)
        memory = servers.memory()
        servers.run(TRACED, 1, SETTLE_SECONDS)
        traced = servers.run(TRACED, PACED.workers, arguments.seconds * 2, PACED.pause)
        events = servers.check()
    setup = (
        f"{machine}. PostgreSQL {servers.postgres_version}, Debezium {servers.connect['tuned'].version}; "
        f"{arguments.warm_up:g} s of warm-up for each side, {arguments.rounds} rounds of "
        f"slices of {arguments.seconds:g} s. Each of the {events:,} rows had exactly one event. "
        f"The fastest tuning was {', '.join(f'`{name}={value}`' for name, value in tuned.items())}."
    )
    text = "\n\n".join([setup, *tables.speed(samples), *tables.extra_memory(memory)])
    print(f"# {time.monotonic() - started:.0f} s", file=sys.stderr)
    print(plain("\n\n".join([text, *tables.steps(traced)])))
    if arguments.write:
        report.write("transactions outbox", text)
    return 0
