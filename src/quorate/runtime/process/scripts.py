"""Runs short programs without a shell, and collects their exit status and output.

Each program gets its own process group, which is killed on timeout.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import cast

from quorate.common.time_units import MILLISECOND
from quorate.runtime.process.tree import signal_group

NOT_RUN = -1
"""The exit status of a program that could not be started. The output then contains the reason."""
ExitCallback = Callable[[int | None, bytes, int], None]
"""Receives the exit status (None after a timeout), the tail of the output, and the total output size in bytes."""


class Script(asyncio.SubprocessProtocol):
    """A program that starts on construction. ``callback`` is called once, unless the script is cancelled.

    The last ``output_max`` bytes of its standard output and standard error are kept. The program reads ``stdin`` as its
    input. Its environment is ``variables``, or by default the environment of this process. Without ``timeout_ms``, it
    may run indefinitely.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        args: Sequence[str],
        timeout_ms: int | None,
        output_max: int,
        callback: ExitCallback,
        stdin: bytes = b"",
        variables: Mapping[str, str] | None = None,
    ) -> None:
        self._callback: ExitCallback | None = callback
        self._output_max = output_max
        self._output = b""
        self._size = 0
        self._transport: asyncio.SubprocessTransport | None = None
        self._timer = None if timeout_ms is None else loop.call_later(timeout_ms * MILLISECOND / 1e9, self._end, None)
        self._start = loop.create_task(self._run(loop, args, stdin, variables))

    async def _run(
        self, loop: asyncio.AbstractEventLoop, args: Sequence[str], stdin: bytes, variables: Mapping[str, str] | None
    ) -> None:
        # If the loop ends while a program starts, asyncio kills only the program, and leaves its children running.
        if self._callback is None:
            return
        try:
            transport, _ = await loop.subprocess_exec(
                lambda: self,
                *args,
                stdin=asyncio.subprocess.PIPE if stdin else asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
                start_new_session=True,
                env=variables,
            )
        except (OSError, ValueError) as error:
            reason = (getattr(error, "strerror", None) or str(error)).lower()
            self._end(NOT_RUN, f"fork/exec {args[0]}: {reason}".encode(errors="replace"))
            return
        pipe = cast(asyncio.WriteTransport, transport.get_pipe_transport(0))
        if stdin and not pipe.is_closing():
            pipe.write(stdin)
            pipe.close()

    def cancel(self) -> None:
        """Kill the program without calling the callback."""
        self._callback = None
        self._kill()

    def _end(self, status: int | None, output: bytes = b"") -> None:
        callback, self._callback = self._callback, None
        self._kill()
        if callback is not None:
            callback(status, output or self._output, len(output) or self._size)

    def _kill(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        transport, self._transport = self._transport, None
        if transport is not None:
            signal_group(transport.get_pid())
            transport.close()

    # ---- The asyncio protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.SubprocessTransport, transport)
        if self._callback is None:
            self._kill()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self._size += len(data)
        self._output = (self._output + data)[-self._output_max :]

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the exit, after all output has been read. The process ID may be reused from now on."""
        transport, self._transport = self._transport, None
        status = None if transport is None else transport.get_returncode()
        self._end(NOT_RUN if status is None else status)
