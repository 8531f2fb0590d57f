"""Measures the memory and CPU usage of one sentinel that monitors many masters.

The masters are idle Redis servers, each on its own loopback address in 127.1.0.0/16. There are no replicas and no other
sentinels.
"""

import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import psutil
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.redis import SentinelNode, client, program

from benchmarks.usage import cpu_seconds

SECONDS = 10.0
"""One period of the INFO requests."""
SETTLE_TIMEOUT = 2 * TIMEOUT_S


class Usage(NamedTuple):
    megabytes: float
    """The resident memory."""
    cpu: float
    """The CPU usage in percent of one core."""


class Masters:
    """A context manager that runs ``count`` Redis servers."""

    def __init__(self, folder: Path, count: int) -> None:
        (self.port,) = free_ports(1)
        self.hosts = [f"127.1.{index // 250}.{index % 250 + 1}" for index in range(count)]
        quiet = ["--save", "", "--hz", "1", "--maxclients", "64", "--daemonize", "no", "--protected-mode", "no"]
        with open(folder / "servers.log", "ab") as log:
            self._processes = [
                subprocess.Popen(
                    [program("redis-server"), "--port", str(self.port), "--bind", host, *quiet],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd=folder,
                )
                for host in self.hosts
            ]

    def __enter__(self) -> Masters:
        for host in self.hosts:
            with client(host, self.port) as one:
                wait_until(lambda server=one: _responds(server), TIMEOUT_S, f"{host} responds")  # type: ignore[misc]
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.wait()


def _responds(server: object) -> bool:
    try:
        return bool(server.ping())  # type: ignore[attr-defined]
    except OSError:
        return False
    except Exception as error:  # redis-py's ConnectionError is not an OSError.
        if type(error).__module__.startswith("redis"):
            return False
        raise


def measure(kinds: Sequence[str], counts: Sequence[int], folder: Path) -> dict[int, dict[str, Usage]]:
    results: dict[int, dict[str, Usage]] = {}
    for count in counts:
        directory = folder / f"masters-{count}"
        directory.mkdir()
        with Masters(directory, count) as masters:
            for kind in kinds:
                results.setdefault(count, {})[kind] = _measure_usage(kind, masters, directory)
                print(f"# {kind} {count} masters {results[count][kind]}", file=sys.stderr, flush=True)
    return results


def _measure_usage(kind: str, masters: Masters, folder: Path) -> Usage:
    lines = [f"sentinel monitor m{index} {host} {masters.port} 2" for index, host in enumerate(masters.hosts)]
    sentinel = SentinelNode(folder / kind, kind, lines)
    sentinel.start()
    try:

        def settled() -> bool:
            flags = [
                dict(zip(one[::2], one[1::2], strict=True))["flags"] for one in sentinel.execute("SENTINEL", "MASTERS")
            ]
            return flags == ["master"] * len(masters.hosts)

        wait_until(settled, SETTLE_TIMEOUT, "the sentinel is connected to all masters")
        time.sleep(SECONDS / 4)
        process = psutil.Process(sentinel.process.pid)
        before, started = cpu_seconds([process.pid]), time.monotonic()
        time.sleep(SECONDS)
        used = cpu_seconds([process.pid]) - before
        return Usage(process.memory_info().rss / 1e6, 100 * used / (time.monotonic() - started))
    finally:
        sentinel.kill()


def table(results: dict[int, dict[str, Usage]]) -> str:
    kinds = list(next(iter(results.values())))
    lines = [
        f"| masters | {' | '.join(f'{kind}: memory | {kind}: CPU' for kind in kinds)} |",
        f"| ---: |{' ---: |' * 2 * len(kinds)}",
    ]
    for count, usages in results.items():
        cells = [f"{usages[kind].megabytes:.0f} MB | {usages[kind].cpu:.1f} %" for kind in kinds]
        lines.append(f"| {count} | {' | '.join(cells)} |")
    return "\n".join(lines)
