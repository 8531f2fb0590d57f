"""Short programs whose exit status and output are wanted, without a shell. Each gets a process group of its own, which ends when its time is up."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Sequence
from typing import cast

from quorate.common.environment import MILLISECOND

NOT_RUN = -1
"""The exit status of a program that could not be started. Its output is the reason."""
ExitCallback = Callable[[int | None, bytes, int], None]
"""Gets the exit status (None: its time was up), the end of the output, and how many bytes there were."""


class Script(asyncio.SubprocessProtocol):
    """Started by its construction. ``output_max``: bytes that are kept of what it writes to standard output and error. ``callback`` is called once, unless it is cancelled."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        args: Sequence[str],
        timeout_ms: int,
        output_max: int,
        callback: ExitCallback,
    ) -> None:
        self._callback: ExitCallback | None = callback
        self._output_max = output_max
        self._output = b""
        self._size = 0
        self._transport: asyncio.SubprocessTransport | None = None
        self._timer = loop.call_later(timeout_ms * MILLISECOND / 1e9, self._end, None)
        self._start = loop.create_task(self._run(loop, args))

    async def _run(self, loop: asyncio.AbstractEventLoop, args: Sequence[str]) -> None:
        try:
            await loop.subprocess_exec(
                lambda: self,
                *args,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
                start_new_session=True,
            )
        except (OSError, ValueError) as error:
            reason = (getattr(error, "strerror", None) or str(error)).lower()
            self._end(NOT_RUN, f"fork/exec {args[0]}: {reason}".encode(errors="replace"))

    def cancel(self) -> None:
        """End it without a word."""
        self._callback = None
        self._kill()

    def _end(self, status: int | None, output: bytes = b"") -> None:
        callback, self._callback = self._callback, None
        self._kill()
        if callback is not None:
            callback(status, output or self._output, len(output) or self._size)

    def _kill(self) -> None:
        self._timer.cancel()
        transport, self._transport = self._transport, None
        if transport is not None:
            # also what it has started: its group has this number while something of it lives
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(transport.get_pid(), signal.SIGKILL)
            transport.close()

    # ---- asyncio's side

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.SubprocessTransport, transport)
        if self._callback is None:
            self._kill()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self._size += len(data)
        self._output = (self._output + data)[-self._output_max :]

    def connection_lost(self, exc: Exception | None) -> None:
        """It has ended, and its output, too. Its number may be another program's from now on."""
        transport, self._transport = self._transport, None
        status = None if transport is None else transport.get_returncode()
        self._end(NOT_RUN if status is None else status)
