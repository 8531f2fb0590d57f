"""Runs other programs for an event loop, and reports how they end.

A program inherits standard output and error, environment and folder, but no connection and no open file. A thread
starts the program and waits for it, so that the loop does not block. The program goes on if this process ends.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Sequence

NOT_STARTED = 2
"""The exit status that stands for a program that cannot be started."""


class Programs:
    """``loop`` is told what becomes of them."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def start(self, command: Sequence[str], started: Callable[[int], None], ended: Callable[[int, int], None]) -> None:
        """``started(process id)``, then ``ended(signal or 0, exit status)``; where the program cannot be started ``ended(0, NOT_STARTED)`` alone. Never at once."""
        threading.Thread(target=self._run, args=(command, started, ended), name=command[0], daemon=True).start()

    def kill(self, process_id: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process_id, signal.SIGKILL)

    def _run(self, command: Sequence[str], started: Callable[[int], None], ended: Callable[[int, int], None]) -> None:
        # the loop may be closed by the time the program ends; then nobody asks how
        with contextlib.suppress(RuntimeError):
            try:
                process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
            except (OSError, ValueError):
                self._loop.call_soon_threadsafe(ended, 0, NOT_STARTED)
                return
            self._loop.call_soon_threadsafe(started, process.pid)
            status = process.wait()
            self._loop.call_soon_threadsafe(ended, max(-status, 0), max(status, 0))
