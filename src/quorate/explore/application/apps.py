"""Starts and stops a scenario's short commands and long-running apps, including their child processes."""

import asyncio
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.errors import QuorateError
from quorate.explore.application.executables import ignores_preloaded_clock
from quorate.explore.application.idle import LONG_TICK, process_tree
from quorate.explore.application.jvm import UnpackedJar
from quorate.explore.application.reaped_process import ReapedProcess
from quorate.explore.network.networks import Endpoint, Network
from quorate.explore.scenario import App
from quorate.explore.stacks.processes import remove_attach_socket
from quorate.explore.stacks.sockets import listening_ports
from quorate.runtime.process import faketime
from quorate.runtime.process.syscalls import process_status, read_procfs
from quorate.runtime.process.tree import signal_group

_SHELLS: Final = ("sh", "dash", "bash")
_ARCHIVE_TIMEOUT: Final = 60.0
_LINES_SHOWN: Final = 25
_JAVA_FRAME: Final = re.compile(r"\t+(at |\.\.\. \d+ )")
"""A line of a Java stack trace. These lines are left out, because the exception's message comes before them."""
_BYTES_KEPT: Final = 64 << 10
_WATCHED: Final = 'exec 3<&0 </dev/null; ( { read -r _ <&3; kill -KILL 0; } & ); exec /bin/sh -c "$0" 3<&-'
"""A shell wrapper that runs a command, and kills the command's process group when standard input closes.

This ends the command even if the search itself is killed.
"""


class ApplicationError(QuorateError):
    """The application or one of the scenario's commands does not behave in a way that can be judged."""


def with_output(message: str, output: str) -> str:
    """Return a message, followed by the end of a process's output."""
    # Drop only whole lines, because a truncated secret could not be masked. The reports shorten long lines after
    # masking.
    lines = [line.expandtabs(4) for line in output.strip().splitlines() if not _JAVA_FRAME.match(line)][-_LINES_SHOWN:]
    return "\n    ".join([f"{message}. Its output:", *lines]) if lines else f"{message}, and printed nothing"


class Command:
    """A running shell command in its own process group.

    Unlike an app, it has no ``reaper``, because starting one would take longer than most commands run.
    """

    def __init__(self, text: str, environment: Mapping[str, str], folder: Path, network: Network) -> None:
        self._file = tempfile.TemporaryFile()  # noqa: SIM115
        self._process = subprocess.Popen(
            ["/bin/sh", "-c", _WATCHED, text],
            stdin=subprocess.PIPE,
            stdout=self._file,
            stderr=subprocess.STDOUT,
            env=environment,
            cwd=folder,
            preexec_fn=network.enter,
            start_new_session=True,
        )
        self.pid, self.network = self._process.pid, network
        self.output = ""
        """The last part of the command's output. It is empty until the command is closed."""

    @property
    def status(self) -> int | None:
        """The exit status, or None while it runs."""
        return self._process.poll()

    def close(self) -> None:
        """Kill the command and its background processes, and collect its output."""
        signal_group(self.pid)
        self._process.communicate()
        with self._file:
            start = self._file.seek(max(0, self._file.seek(0, os.SEEK_END) - _BYTES_KEPT))
            if start:
                self._file.readline()  # Skip the partial line, because a partial secret could not be masked.
            self.output = ("…\n" if start else "") + self._file.read().decode("utf-8", "replace")


class AppProcess:
    """Starts, signals and stops one copy of an app. The same object is used across restarts."""

    def __init__(
        self,
        app: App,
        endpoint: Endpoint,
        environment: Callable[[], Mapping[str, str]],
        folder: Path,
        clock: faketime.FakeClock | None = None,
        jar: UnpackedJar | None = None,
    ) -> None:
        self.app = app
        self.tree: ReapedProcess | None = None
        """The present process tree, unless the app is stopped."""
        self.endpoint = endpoint
        """The app's network, and its port, which is 0 for a worker."""
        self._environment = environment
        self._folder = folder
        self._clock = clock
        self._jar = jar
        self.writes_archive = False
        self._has_listened = False

    @property
    def is_started(self) -> bool:
        return self.tree is not None

    def exit_status(self) -> int | None:
        return self.tree.poll() if self.tree else None

    def follows_clock(self) -> bool:
        return not ignores_preloaded_clock(self.pids())

    def allows_fast_clock(self) -> bool:
        return not faketime.has_librdkafka(self.pids())

    def clock_variables(self, seconds: int, speed: int) -> Mapping[str, str]:
        assert self._clock is not None
        return self._clock.variables(self.pids(), seconds, speed)

    async def start(self, variables: Mapping[str, str]) -> None:
        """Start the app. The extra environment ``variables`` apply only to the app, and not to its reaper."""
        command, (network, port) = self.app.command, self.endpoint
        environment = {"PYTHONUNBUFFERED": "1", **self._environment(), **({"PORT": str(port)} if port else {})}
        if self._jar:
            self.writes_archive = self._jar.become_writer()
            command = self._jar.command(environment, is_writer=self.writes_archive)
        argv = ["env", *(f"{name}={value}" for name, value in variables.items()), "/bin/sh", "-c", command]
        self._has_listened = False
        self.tree = await asyncio.to_thread(ReapedProcess, argv, environment, str(self._folder), network.enter)

    async def write_archive(self) -> None:
        """If this JVM was started to write the class archive, make it exit and wait for that."""
        if not (self._jar and self.writes_archive):
            return
        self.terminate()
        with suppress(TimeoutError):
            async with asyncio.timeout(_ARCHIVE_TIMEOUT):
                while self.exit_status() is None:  # noqa: ASYNC110
                    await asyncio.sleep(LONG_TICK)
            self._jar.publish_archive()

    def is_listening(self) -> bool:
        """Return whether a web app has opened its port since its start."""
        self._has_listened = self._has_listened or self.endpoint.is_open()
        return self._has_listened

    def listening_ports(self) -> set[int]:
        return set(map(self.endpoint.network.port_of, listening_ports(self.pids())))

    def output(self) -> str:
        return self.tree.output() if self.tree else ""

    def pids(self) -> list[int]:
        """Return the ids of the app's processes, parents first."""
        return (process_tree(self.tree.root)[1:] or [self.tree.pid]) if self.tree else []

    def _main_pid(self) -> int:
        """Return the process that a container's runtime would signal: the first one that is not a shell."""
        pids = self.pids()
        return next((pid for pid in pids if read_procfs(f"{pid}/comm").strip() not in _SHELLS), pids[0])

    def handles_sigterm(self) -> bool:
        """Return whether the app may catch, block or ignore SIGTERM. If not, SIGTERM acts just like SIGKILL."""
        status = process_status(str(self._main_pid()))
        if not status:
            return True
        # Fields 32 to 34 of proc_pid_stat(5) are the masks of the blocked, ignored and caught signals.
        return any(int(mask) & 1 << (signal.SIGTERM - 1) for mask in status[29:32])

    def terminate(self) -> None:
        """Send SIGTERM to the app's main process."""
        with suppress(ProcessLookupError):
            os.kill(self._main_pid(), signal.SIGTERM)

    def freeze(self) -> None:
        self._signal_all(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal_all(signal.SIGCONT)

    def _signal_all(self, number: int) -> None:
        for pid in self.pids():
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def kill(self) -> None:
        """Kill the app's process group now. The reaper then kills the descendants that have left the group."""
        if self.tree:
            for pid in self.pids():
                remove_attach_socket(pid)
            signal_group(self.tree.pid)

    async def stop(self) -> None:
        """Kill the app, and wait until all of its processes have ended."""
        self.kill()
        tree, self.tree = self.tree, None
        if tree:
            faketime.remove_remains(tree.pid)
            await asyncio.to_thread(tree.close)
