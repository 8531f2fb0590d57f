"""Runs one process of the load generator (load.c) per measurement, and parses its results."""

import json
import subprocess
from collections.abc import Callable, Sequence

from benchmarks.programs import program

TIMEOUT_SECONDS = 1800.0

Numbers = dict[str, float]


class LoadError(Exception):
    """The load generator failed, for example on a wrong reply. The message contains its error output."""


class Generator:
    """Generates load on the servers at ``addresses`` (``host:port,...``), whose process ids are ``pids``.

    Every method may raise LoadError.
    """

    def __init__(self, addresses: str, pids: Sequence[int]) -> None:
        self.addresses = addresses
        self.pids = ",".join(map(str, pids))

    def run(
        self, workload: str, connections: int, in_flight: int, payload: int, warm_up: float, seconds: float
    ) -> Numbers:
        """Run ``get``, ``set``, ``create``, ``exists`` or ``ping``. Latencies are in microseconds.

        ``create`` alternates create and delete, and counts each as an operation.
        """
        return self._json("run", workload, connections, in_flight, payload, warm_up, seconds)

    def fill(self, nodes: int, connections: int, in_flight: int, payload: int) -> Numbers:
        """Create znodes under /fill, 1,000 per parent."""
        return self._json("fill", nodes, connections, in_flight, payload)

    def watch(self, watchers: int, rounds: int) -> Numbers:
        """Return the median milliseconds from a set to its reply and to its last watch notification."""
        return self._json("watch", watchers, rounds)

    def idle(self, sessions: int, seconds: float, while_open: Callable[[], float]) -> tuple[Numbers, float]:
        """Open sessions and keep them alive. Also return the result of ``while_open``, called before they close."""
        command = [program("zookeeper-load"), "idle", self.addresses, str(sessions), str(seconds), self.pids]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            assert process.stdin is not None
            assert process.stdout is not None
            assert process.stderr is not None
            line = process.stdout.readline()
            measured = while_open() if line else 0.0
            process.stdin.close()
            output = process.stderr.read()
        if process.returncode or not line:
            raise LoadError(output.strip())
        return _numbers(line), measured

    def _json(self, mode: str, *arguments: object) -> Numbers:
        return _numbers(_call([program("zookeeper-load"), mode, self.addresses, *map(str, arguments), self.pids]))


def _numbers(line: str) -> Numbers:
    return {name: float(value) for name, value in json.loads(line).items()}


def _call(command: list[str]) -> str:
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS
        )
    except subprocess.TimeoutExpired as error:
        raise LoadError(f"{' '.join(command)}: timed out after {TIMEOUT_SECONDS:g} s") from error
    if done.returncode:
        raise LoadError(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout
