"""A ``quorate up`` process for tests."""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Sequence

import psutil
import pytest
from tests.support.limits import TIMEOUT_S


class Up:
    """A running `quorate up`."""

    def __init__(self, *words: str, lines: int = 1, program: Sequence[str] = ("-m", "quorate")) -> None:
        """Start the command. ``lines`` is the number of lines that follow ``ready``."""
        self.lines = lines
        self.process = subprocess.Popen(
            [sys.executable, *program, "up", *words],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            # The output is buffered, as it is for users, even if CI's is not.
            env={name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"},
        )

    def services(self) -> dict[str, list[str]]:
        """Wait for the output, which arrives in one write. Return the addresses of each service."""
        assert self.process.stdout is not None
        if not select.select([self.process.stdout], [], [], TIMEOUT_S)[0]:
            pytest.fail(f"not ready within {TIMEOUT_S:g} s: {self.end()}")
        first = self.process.stdout.readline()
        if not first:
            pytest.fail(f"ended without being ready: {self.ended()}")
        assert first == "ready\n"
        found: dict[str, list[str]] = {}
        while len(found) < self.lines:
            name, _, addresses = self.process.stdout.readline().strip().partition(" ")
            found[name] = addresses.split(",")
        return found

    def addresses(self) -> list[str]:
        """Wait for the output and return ZooKeeper's addresses."""
        return self.services()["zookeeper"]

    def members(self) -> list[psutil.Process]:
        return psutil.Process(self.process.pid).children()

    def end(self, number: signal.Signals = signal.SIGTERM) -> tuple[int, str, str]:
        self.process.send_signal(number)
        return self.ended()

    def ended(self) -> tuple[int, str, str]:
        out, err = self.process.communicate(timeout=TIMEOUT_S)
        return self.process.returncode, out, err
