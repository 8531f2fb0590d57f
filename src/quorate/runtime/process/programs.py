"""Runs external programs for an event loop, and reports their exit status.

A program inherits standard output, standard error, the environment and the working directory, but no other descriptors.
A thread starts it and waits for it, so that the loop does not block. The program keeps running if this process exits.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Sequence

NOT_STARTED = 2
"""The exit status that is reported for a program that cannot be started."""


class Programs:
    """Starts and kills programs, with callbacks on ``loop``."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def start(self, command: Sequence[str], started: Callable[[int], None], ended: Callable[[int, int], None]) -> None:
        """Start ``command``. The callbacks are always called later, never during this call.

        Args:
            command: The program and its arguments.
            started: Called with the process ID, unless the program cannot be started.
            ended: Called with the signal number (or 0) and the exit status, which may be ``NOT_STARTED``.
        """
        threading.Thread(target=self._run, args=(command, started, ended), name=command[0], daemon=True).start()

    def kill(self, process_id: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process_id, signal.SIGKILL)

    def _run(self, command: Sequence[str], started: Callable[[int], None], ended: Callable[[int, int], None]) -> None:
        # The loop may be closed by the time the program exits. The result is then no longer needed.
        with contextlib.suppress(RuntimeError):
            try:
                process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
            except OSError, ValueError:
                self._loop.call_soon_threadsafe(ended, 0, NOT_STARTED)
                return
            self._loop.call_soon_threadsafe(started, process.pid)
            status = process.wait()
            self._loop.call_soon_threadsafe(ended, max(-status, 0), max(status, 0))
