"""Compare three ways to commit a row and a Kafka event: the outbox with our relay or Debezium, and two-phase commit.

All modes use the same PostgreSQL server, Apache Kafka broker and read_committed consumer. After a warm-up of the JVMs,
the run searches for Debezium's fastest settings. Then each round gives every mode a turn, in random order. The run
fails unless rows and events match one to one. At the end, it measures the relay alone, when idle and with a backlog.

Each event has 200 bytes, and all go to one partition. The outbox commits once, whereas two-phase commit waits for four
steps in sequence: recording the Kafka transaction in the decision log, producing the records, writing the decision, and
EndTxn. Its decisions are in a store with one member.

The three modes of the outbox use the same table and the same ``outbox.add``. Debezium has the documented configuration,
in a standalone Kafka Connect worker with ``plugin.discovery=service_load``. The JVMs have the options of Kafka's start
scripts. Our relay runs only while it is being measured. The same holds for Debezium's connector and its replication
slot.

The memory does not count PostgreSQL's backends and WAL sender, or the broker's transaction state. The run injects no
faults. After a crash, both relays may deliver an event again.

The first run downloads Debezium (scripts/deps/debezium). ``--write`` updates docs/reference/results.md.
"""

import argparse
import random
import signal
import sys
import time
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from benchmarks import report
from benchmarks.outbox import backlogs, drains, tables
from benchmarks.outbox.relays import TUNINGS
from benchmarks.outbox.servers import TWO_PHASE, Delivery, Memory, Servers
from benchmarks.outbox.tables import LOADS, NAMES, PACED, Load, Samples
from benchmarks.transactions.servers import make_folder, remove_folders
from benchmarks.transactions.tables import plain

SETTLE_SECONDS = 0.5
"""The unmeasured load at the start of a turn, which opens connections and initializes a new connector."""


def warm_up(servers: Servers, seconds: float) -> None:
    """Make the JVMs compile Debezium's code, and the broker's code for plain and for transactional writes."""
    with servers.turn("tuned", TUNINGS[0]):
        servers.run("tuned", 8, seconds)
    servers.run(TWO_PHASE, 8, seconds / 4)


def tune(servers: Servers, seconds: float) -> Mapping[str, str]:
    """Return the connector settings with the lowest median latency on this machine."""

    def latency(settings: Mapping[str, str]) -> float:
        with servers.turn("tuned", settings):
            servers.run("tuned", 1, SETTLE_SECONDS)
            median = tables.latency([servers.run("tuned", PACED.workers, seconds, PACED.pause)])
        print(f"# tuning: {settings}: p50 {median:.1f} ms", file=sys.stderr, flush=True)
        return median

    return min(TUNINGS, key=latency)


def measure(
    servers: Servers, tuned: Mapping[str, str], rounds: int, seconds: float
) -> tuple[Samples, dict[str, Memory]]:
    sizes = {}
    samples: dict[str, dict[Load, list[list[Delivery]]]] = {mode: {load: [] for load in LOADS} for mode in NAMES}
    for number in range(rounds):
        for mode in random.Random(number).sample(list(NAMES), len(NAMES)):
            with servers.turn(mode, tuned) as pid:
                servers.run(mode, 8, SETTLE_SECONDS)
                for load in LOADS:
                    found = servers.run(mode, load.workers, seconds * load.duration, load.pause)
                    samples[mode][load].append(found)
                    progress = f"{len(found)} events, p50 {tables.latency([found]):.1f} ms"
                    print(f"# round {number}: {mode}, {load.title}: {progress}", file=sys.stderr, flush=True)
                sizes[mode] = servers.memory(mode, pid)
    return samples, sizes


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.outbox", description=__doc__)
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of a slice; twice that with long pauses")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-up", type=float, default=20.0, help="seconds of warm-up for Debezium")
    parser.add_argument(
        "--quick", action="store_true", help="one round, one second, cold JVMs and no search for settings"
    )
    parser.add_argument("--write", action="store_true", help="write the results to docs/reference/results.md")
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="also drain with the relay of another checkout")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.rounds, arguments.seconds, arguments.warm_up = 1, 1.0, 4.0
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    started = time.monotonic()
    machine = report.machine()
    with ExitStack() as stack:
        stack.callback(remove_folders)
        folder = make_folder("outbox")
        servers = Servers(stack, folder)
        warm_up(servers, arguments.warm_up)
        tuned = TUNINGS[3] if arguments.quick else tune(servers, arguments.seconds)
        samples, sizes = measure(servers, tuned, arguments.rounds, arguments.seconds)
        events = servers.check()
        servers.create_topic(backlogs.TOPIC)
        drained = drains.measure(servers, folder, arguments.baseline, arguments.rounds, arguments.seconds * 2)
        alone = backlogs.measure(servers.kafka.bootstrap, folder, arguments.seconds * 2)
    setup = (
        f"{machine}. PostgreSQL {servers.postgres_version}, Debezium {servers.connect.version}; "
        f"{arguments.warm_up:g} s of warm-up, {arguments.rounds} rounds of "
        f"slices of {arguments.seconds:g} s. Each of the {events:,} rows had exactly one event. "
        f"The fastest tuning was {', '.join(f'`{name}={value}`' for name, value in tuned.items())}."
    )
    text = "\n\n".join([setup, *tables.speed(samples), *tables.memory(sizes), *drained, *alone])
    print(f"# {time.monotonic() - started:.0f} s", file=sys.stderr)
    print(plain(text))
    if arguments.write:
        report.write("transactions outbox", text)
    return 0
