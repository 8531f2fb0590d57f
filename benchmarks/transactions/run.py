"""Compare Quorate with manual two-phase commit over PostgreSQL and MariaDB.

A slice runs one mode with a given number of workers for up to a second. A round runs every slice once, in random order,
so that background load affects all modes equally. Ratios compare slices of the same round, and the tables show their
median. The second part delays every flush by a few milliseconds, which shows how many flushes are sequential.

CPU time is per transaction, and the figure for the servers includes the members of the key-value store. MariaDB's
binary log is off by default, because it would double the number of its flushes. The library that delays the flushes
also disables asynchronous syncs, so in the second part the store calls ``fdatasync`` in a thread instead.

``--write`` updates docs/reference/results.md. All child processes are stopped on exit or interrupt.
"""

import argparse
import random
import signal
import sys
import time

from benchmarks import report
from benchmarks.transactions import tables
from benchmarks.transactions.servers import Numbers, Servers, make_folder, remove_folders, run_slice
from benchmarks.transactions.slowsync import SlowSync
from benchmarks.transactions.tables import ASYNC, MULTI_PROCESS, SLOWED, THREADS, Load, Samples
from benchmarks.transactions.worker import WARM_UP_TOTAL

COUNTED = 40
"""The number of transactions per mode whose flushes are counted."""
SETTLE_SECONDS = 1.2
"""The time that PostgreSQL's processes need to report their statistics."""


def loads(arguments: argparse.Namespace, workers: list[int], slowed: bool) -> list[Load]:
    result: list[Load] = []
    for count in workers:
        if slowed:
            result += [(mode, count, 1) for mode in SLOWED]
            continue
        result += [(mode, count, 1) for mode in (*THREADS, *ASYNC)]
        if arguments.processes > 1 and count >= arguments.processes:
            result += [(mode, count, arguments.processes) for mode in MULTI_PROCESS]
    if arguments.modes:
        result = [load for load in result if load[0] in arguments.modes]
    return result


def measure(servers: Servers, wanted: list[Load], rounds: int, seconds: float) -> Samples:
    samples: Samples = {load: [] for load in wanted}
    for number in range(rounds):
        # Modes are compared at the same worker count, so run those close together in time.
        groups: dict[tuple[int, int], list[Load]] = {}
        for load in wanted:
            groups.setdefault(load[1:], []).append(load)
        rng = random.Random(number)
        for group in groups.values():
            rng.shuffle(group)
            for mode, workers, processes in group:
                result = run_slice(servers, mode, workers, processes, seconds)
                samples[mode, workers, processes].append(result)
                formatted = " ".join(f"{name} {value:.3g}" for name, value in result.items())
                print(f"# round {number}: {mode} {workers}/{processes}: {formatted}", file=sys.stderr, flush=True)
        servers.clean_up()
    servers.check()
    return samples


def count(servers: Servers, modes: list[str]) -> dict[str, Numbers]:
    """Return the flushes per transaction of each mode, with one worker."""
    result: dict[str, Numbers] = {}
    for mode in modes:
        before = servers.flushes()
        run_slice(servers, mode, 1, 1, 0.0, COUNTED)
        time.sleep(SETTLE_SECONDS)
        after = servers.flushes()
        result[mode] = {name: (after[name] - before[name]) / (COUNTED + WARM_UP_TOTAL) for name in after}
    return result


def _counts(text: str) -> list[int]:
    result = [int(count) for count in text.split(",") if count]
    if any(not 1 <= count <= 256 for count in result):
        raise ValueError(text)
    return result


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.transactions", description=__doc__)
    parser.add_argument(
        "--workers",
        type=_counts,
        default=[1, 8],
        help="worker counts (default: 1,8); an empty value skips the first part",
    )
    parser.add_argument("--seconds", type=float, default=0.7, help="duration of a slice")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--slow-ms", type=float, default=4.0, help="delay per flush in the second part; 0 skips that part"
    )
    parser.add_argument(
        "--slow-workers",
        type=_counts,
        default=[1],
        help="worker counts in the second part (default: 1); an empty value skips that part",
    )
    parser.add_argument("--processes", type=int, default=0, help="also spread the workers over this many processes")
    parser.add_argument("--think-ms", type=float, default=0.0, help="pause between a worker's transactions")
    parser.add_argument("--binlog", action="store_true", help="enable MariaDB's binary log with sync_binlog=1")
    parser.add_argument("--modes", default="", help=f"modes to run: any of {', '.join((*THREADS, *ASYNC))}")
    parser.add_argument("--markdown", action="store_true", help="print the tables as Markdown")
    arguments = report.parse(parser)
    arguments.modes = [mode for mode in arguments.modes.split(",") if mode]
    unknown = [mode for mode in arguments.modes if mode not in (*THREADS, *ASYNC)]
    if unknown:
        parser.error(f"unknown mode {unknown[0]!r}: expected any of {', '.join((*THREADS, *ASYNC))}")
    workers, slow_workers = arguments.workers, arguments.slow_workers
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    started = time.monotonic()
    points: list[report.Point] = []
    try:
        text = [tables.machine(arguments)]
        if workers:
            with Servers(
                make_folder("fast"), max(workers), None, arguments.binlog, arguments.think_ms / 1000
            ) as servers:
                wanted = loads(arguments, workers, False)
                samples = measure(servers, wanted, arguments.rounds, arguments.seconds)
            text += tables.speed(samples)
            points += tables.points("this disk", samples)
        if arguments.slow_ms and slow_workers:
            folder = make_folder("slow")
            slow = SlowSync(make_folder("library"))
            with Servers(folder, max(slow_workers), slow, arguments.binlog, arguments.think_ms / 1000) as servers:
                counted = count(servers, [mode for mode, workers_, _ in loads(arguments, [1], True)])
                slow.slow_down(arguments.slow_ms)
                wanted = loads(arguments, slow_workers, True)
                slowed = measure(servers, wanted, arguments.rounds, max(arguments.seconds, 1.0))
            slow.close()
            text += tables.slowed(slowed, counted, arguments.slow_ms, arguments.binlog)
            if len(slow_workers) > 1:
                points += tables.points(f"every flush {arguments.slow_ms:g} ms slower", slowed)
    finally:
        remove_folders()
    print(f"# {time.monotonic() - started:.0f} s", file=sys.stderr)
    formatted = "\n\n".join(text)
    print(formatted if arguments.markdown else tables.plain(formatted))
    if arguments.write:
        report.write("transactions", formatted, report.Plot("workers", "transactions per second", points))
    return 0


if __name__ == "__main__":
    sys.exit(main())
