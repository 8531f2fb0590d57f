"""A test's process, which leaves no descendant behind."""

import os
import re
import select
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from quorate.errors import QuorateError
from quorate.runtime.process import interpreter

_OUTPUT_MAX: Final = 1 << 20
_COLOR: Final = re.compile(r"\x1b\[[0-9;]*[A-Za-z]|\r")
_POLL: Final = 0.1


class KeptProcess:
    """A command under ``explore.keeper``. It has its ``pid`` at once, but does not start yet. Close it after use.

    Any thread may create one. Raises QuorateError if the keeper does not start.
    """

    def __init__(self, words: Sequence[str], environment: Mapping[str, str], cwd: str | None = None) -> None:
        self._output = tempfile.TemporaryFile()  # noqa: SIM115
        self._socket, theirs = socket.socketpair()
        with theirs:
            for end in (self._socket, theirs):
                end.setblocking(True)
            self._keeper = subprocess.Popen(
                interpreter.command("-m", "quorate.explore.keeper", *words),
                stdin=theirs.fileno(),
                stdout=self._output,
                stderr=subprocess.STDOUT,
                env=environment,
                cwd=cwd,
                # It must survive Ctrl-C, and a SIGKILL of this group.
                start_new_session=True,
            )
        self.pid = self._number()
        self.root = self._keeper.pid
        """The ancestor of all of the command's processes."""

    def _number(self) -> int:
        if not (line := self._socket.recv(32)):
            output = self.output()
            self.close()
            raise QuorateError(f"the process that watches the command has died: {output[-300:]}")
        return int(line)

    def run(self, limit: float, stopped: Callable[[], bool] = lambda: False) -> int | None:
        """Start the command, and return its exit status, which is negative for a signal.

        Return None if it still runs after ``limit`` seconds, or when ``stopped`` returns True.
        """
        deadline = time.monotonic() + limit
        self.start()
        while (status := self.poll(_POLL)) is None:
            if stopped() or time.monotonic() > deadline:
                return None
        return status

    def start(self) -> None:
        """Start the command without waiting for it."""
        self._socket.send(b"\0")

    def poll(self, timeout: float = 0.0) -> int | None:
        """Return the exit status, once, when the command and its descendants have ended. Until then, return None."""
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return self._number() if poll.poll(timeout * 1000) else None

    def output(self) -> str:
        """Return the end of the command's standard output and error, without colors."""
        start = max(0, os.fstat(self._output.fileno()).st_size - _OUTPUT_MAX)
        return _COLOR.sub("", os.pread(self._output.fileno(), _OUTPUT_MAX, start).decode("utf-8", "replace"))

    def close(self) -> None:
        """End the command and its descendants, and wait for that."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        self._keeper.wait()
        self._output.close()
