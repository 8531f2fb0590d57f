"""The random operator in virtual time. The drivers and the commands are those of the real processes."""

import contextlib
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.random_operator.system import Process, System

from lab.simulation.system.kernel import Kernel


class VirtualSystem(System):
    """From the constructor until ``close``, the calling thread runs in virtual time too."""

    timeout_s = 60.0
    settle_s = 4.0

    def __init__(self, seed: int = 0) -> None:
        super().__init__()
        self._kernel = Kernel(seed).__enter__()

    def pause_s(self, waited_s: float) -> float:
        """A poll costs more CPU time than the wait for it."""
        return min(0.1 + waited_s / 2, 5.0)

    def spawn(self, command: Sequence[str], log: Path) -> Process:
        return self._kernel.spawn(_arguments(command), log)

    def run(self, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        if command[0] == "mv":
            return subprocess.run(command, capture_output=True, text=True, check=False)
        return self._kernel.run(_arguments(command), 10 * self.timeout_s)

    @contextlib.contextmanager
    def frozen(self, process: Process) -> Iterator[None]:
        """No process runs while the caller copies files."""
        yield

    def free_port(self) -> int:
        return next(self._kernel.network.ports)

    def slow_link(self, port: int, bytes_per_s: int) -> int:
        return self._kernel.network.slow_link(port, bytes_per_s)

    def close(self) -> None:
        """Return to real time. Raises AssertionError if a process has had an unexpected exception."""
        self._kernel.__exit__()
        assert not self._kernel.failures, f"an internal error: {self._kernel.failures[0]}"


def _arguments(command: Sequence[str]) -> Sequence[str]:
    assert command[0] == "quorate", f"{command[0]} cannot run in virtual time"
    return command[1:]
