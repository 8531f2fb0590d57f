"""Memory and CPU of one sentinel that watches many masters.

The masters are real Redis servers, each at a loopback address of its own (127.1.0.0/16), as idle as they can be. They have no replicas, and the sentinel has no others to talk to.
"""

import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import psutil
from tests.support.processes import free_ports, wait_until
from tests.support.redis import TIMEOUT_S, SentinelNode, client, program

SECONDS = 20.0
SETTLED_WITHIN = 2 * TIMEOUT_S


class Need(NamedTuple):
    megabytes: float
    """Resident."""
    cpu: float
    """Per cent of one core."""


class Masters:
    """``count`` servers while the block lasts."""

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

    def __enter__(self) -> "Masters":
        for host in self.hosts:
            with client(host, self.port) as one:
                wait_until(lambda server=one: _answers(server), TIMEOUT_S, f"{host} answers")  # type: ignore[misc]
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.wait()


def _answers(server: object) -> bool:
    try:
        return bool(server.ping())  # type: ignore[attr-defined]
    except OSError:
        return False
    except Exception as error:  # redis-py's own ConnectionError is no OSError
        if type(error).__module__.startswith("redis"):
            return False
        raise


def measure(kinds: Sequence[str], counts: Sequence[int], folder: Path) -> dict[int, dict[str, Need]]:
    found: dict[int, dict[str, Need]] = {}
    for count in counts:
        place = folder / f"masters-{count}"
        place.mkdir()
        with Masters(place, count) as masters:
            for kind in kinds:
                found.setdefault(count, {})[kind] = _need(kind, masters, place)
                print(f"# {kind} {count} masters {found[count][kind]}", file=sys.stderr, flush=True)
    return found


def _need(kind: str, masters: Masters, folder: Path) -> Need:
    lines = [f"sentinel monitor m{index} {host} {masters.port} 2" for index, host in enumerate(masters.hosts)]
    sentinel = SentinelNode(folder / kind, kind, lines)
    sentinel.start()
    try:

        def settled() -> bool:
            flags = [
                dict(zip(one[::2], one[1::2], strict=True))["flags"] for one in sentinel.execute("SENTINEL", "MASTERS")
            ]
            return flags == ["master"] * len(masters.hosts)

        wait_until(settled, SETTLED_WITHIN, "the sentinel is connected to all masters")
        time.sleep(SECONDS / 4)
        process = psutil.Process(sentinel.process.pid)
        before, began = sum(process.cpu_times()[:2]), time.monotonic()
        time.sleep(SECONDS)
        used = sum(process.cpu_times()[:2]) - before
        return Need(process.memory_info().rss / 1e6, 100 * used / (time.monotonic() - began))
    finally:
        sentinel.kill()


def table(found: dict[int, dict[str, Need]]) -> str:
    kinds = list(next(iter(found.values())))
    lines = [
        f"| masters | {' | '.join(f'{kind}: memory | CPU' for kind in kinds)} |",
        f"| ---: |{' ---: |' * 2 * len(kinds)}",
    ]
    for count, needs in found.items():
        cells = [f"{needs[kind].megabytes:.0f} MB | {needs[kind].cpu:.1f} %" for kind in kinds]
        lines.append(f"| {count} | {' | '.join(cells)} |")
    return "\n".join(lines)
