"""A pytest plugin that leaves no process behind, even after Ctrl-C or ``kill -9`` of pytest.

Every descendant of the run inherits a marker. The marker is a resource limit, because PostgreSQL and Redis overwrite
their environment with the process title, and some tests pass an environment of their own. ``RLIMIT_RTTIME`` affects
only real-time processes. A watchdog process kills all marked processes when pytest ends.
"""

import contextlib
import os
import re
import resource
import secrets
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

EXIT_TIMEOUT = 30.0
"""Seconds that a process may take to exit after the last test."""


def marked_processes(marker: int) -> dict[int, str]:
    """Return the command line of each live process that has the marker, by process id."""
    found = {}
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if re.search(rf"Max realtime timeout +{marker} ", (folder / "limits").read_text()):
                found[int(folder.name)] = (
                    (folder / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
                )
    # A zombie has no command line.
    return {pid: command for pid, command in found.items() if command}


def kill_marked_processes(marker: int, pytest_pid: int) -> None:
    """Kill the marked processes, including those that a dying supervisor starts in the meantime."""
    deadline = time.monotonic() + EXIT_TIMEOUT
    while (pids := marked_processes(marker).keys() - {pytest_pid}) and time.monotonic() < deadline:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)


class Watchdog:
    """Marks the run's processes, and fails a complete run that leaves one behind."""

    def __init__(self) -> None:
        self._session: pytest.Session | None = None
        self._marker = 2**60 + secrets.randbits(48)
        # Its own session keeps Ctrl-C away from the watchdog.
        self._process = subprocess.Popen(
            [sys.executable, "-P", __file__, str(self._marker), str(os.getpid())],
            stdin=subprocess.PIPE,
            start_new_session=True,
        )
        _, hard_limit = resource.getrlimit(resource.RLIMIT_RTTIME)
        resource.setrlimit(resource.RLIMIT_RTTIME, (self._marker, hard_limit))

    def _leftovers(self) -> dict[int, str]:
        # These live as long as pytest does. The fork server's children have other names.
        helpers = "multiprocessing.resource_tracker", "quorate.cluster.fork_server"
        return {
            pid: command
            for pid, command in marked_processes(self._marker).items()
            if pid != os.getpid() and not any(helper in command for helper in helpers)
        }

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        self._session = session

    @pytest.hookimpl(trylast=True)
    def pytest_unconfigure(self) -> None:
        """Run after Quorate's plugin has closed its clusters."""
        if self._session is not None and self._session.exitstatus == pytest.ExitCode.OK:
            deadline = time.monotonic() + EXIT_TIMEOUT
            while (leftovers := self._leftovers()) and time.monotonic() < deadline:
                time.sleep(0.05)
            for pid, command in leftovers.items():
                sys.stdout.write(f"\nleft behind: process {pid}: {command}\n")
                self._session.exitstatus = pytest.ExitCode.TESTS_FAILED
        self._process.communicate()


def pytest_configure(config: pytest.Config) -> None:
    if sys.platform == "linux" and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Watchdog())


if __name__ == "__main__":
    # The pipe closes when pytest ends, for whatever reason.
    sys.stdin.read()
    kill_marked_processes(int(sys.argv[1]), int(sys.argv[2]))
