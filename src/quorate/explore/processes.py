"""The processes of a scenario: short commands, and the apps, whose whole trees the search owns."""

import asyncio
import os
import signal
import socket
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.errors import QuorateError
from quorate.explore import clock
from quorate.explore.process import KeptProcess
from quorate.explore.scenario import App

HOST: Final = "127.0.0.1"
_LINES_SHOWN: Final = 25
_BYTES_SHOWN: Final = 4000
_WATCHED: Final = 'exec 3<&0 </dev/null; ( { read -r _ <&3; kill -KILL 0; } & ); exec /bin/sh -c "$0" 3<&-'
"""Runs its argument, and kills its process group when standard input closes, as it does if the search is killed."""


class ApplicationError(QuorateError):
    """The application or one of the scenario's commands does not behave in a way that can be judged."""


def with_output(message: str, output: str) -> str:
    """Return a message, followed by the end of a process's output."""
    lines = output[-_BYTES_SHOWN:].strip().splitlines()[-_LINES_SHOWN:]
    return "\n    ".join([f"{message}. Its output:", *lines]) if lines else f"{message}, and printed nothing"


def _kill_group(pid: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)


class Command:
    """A running shell command in a process group of its own. A keeper would take longer to start than most run."""

    def __init__(self, text: str, environment: Mapping[str, str], folder: Path) -> None:
        self._file = tempfile.TemporaryFile()  # noqa: SIM115
        self._process = subprocess.Popen(
            ["/bin/sh", "-c", _WATCHED, text],
            stdin=subprocess.PIPE,
            stdout=self._file,
            stderr=subprocess.STDOUT,
            env=environment,
            cwd=folder,
            start_new_session=True,
        )
        self.pid = self._process.pid
        self.output = ""
        """The end of its output, once it is closed."""

    @property
    def status(self) -> int | None:
        """The exit status, or None while it runs."""
        return self._process.poll()

    def close(self) -> None:
        """End the command and what it has left in the background."""
        _kill_group(self.pid)
        self._process.communicate()
        with self._file:
            self._file.seek(max(0, self._file.seek(0, os.SEEK_END) - _BYTES_SHOWN))
            self.output = self._file.read().decode("utf-8", "replace")


class AppProcess:
    """An app, across its restarts."""

    def __init__(self, app: App, port: int, environment: Mapping[str, str], folder: Path) -> None:
        self.app = app
        self.kept: KeptProcess | None = None
        """The present process tree, unless the app is stopped."""
        self._port = port
        self._environment = {"PYTHONUNBUFFERED": "1", **environment, **({"PORT": str(port)} if port else {})}
        self._folder = folder
        self._has_listened = False

    async def start(self, variables: Mapping[str, str]) -> None:
        """Start the app with further ``variables``, which its keeper does not get."""
        words = ["env", *(f"{name}={value}" for name, value in variables.items()), "/bin/sh", "-c", self.app.command]
        self._has_listened = False
        self.kept = await asyncio.to_thread(KeptProcess, words, self._environment, str(self._folder))
        self.kept.start()

    def is_listening(self) -> bool:
        """Return whether a server has opened its port since its start."""
        if not self._has_listened:
            with suppress(OSError), socket.create_connection((HOST, self._port), timeout=0.1):
                self._has_listened = True
        return self._has_listened

    def output(self) -> str:
        return self.kept.output() if self.kept else ""

    def kill(self) -> None:
        """Kill the app's process group now. The keeper then kills the descendants that have left the group."""
        if self.kept:
            _kill_group(self.kept.pid)

    async def stop(self) -> None:
        """Kill the app, and wait until all of its processes have ended."""
        self.kill()
        kept, self.kept = self.kept, None
        if kept:
            clock.remove_remains(kept.pid)
            await asyncio.to_thread(kept.close)
