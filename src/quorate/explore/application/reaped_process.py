"""A process that leaves no descendant behind."""

import os
import re
import select
import socket
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from quorate.errors import QuorateError
from quorate.runtime.process import interpreter

_OUTPUT_MAX: Final = 1 << 20
_COLOR: Final = re.compile(r"\x1b\[[0-9;]*[A-Za-z]|\r")


class ReapedProcess:
    """A command under a ``reaper``. Close it after use.

    Any thread may create one. Raises QuorateError if the reaper does not start.
    """

    def __init__(
        self, argv: Sequence[str], environment: Mapping[str, str], cwd: str, preexec: Callable[[], None] | None
    ) -> None:
        self._output = tempfile.TemporaryFile()  # noqa: SIM115
        self._socket, theirs = socket.socketpair()
        with theirs:
            for end in (self._socket, theirs):
                end.setblocking(True)
            self._reaper = subprocess.Popen(
                # The hook for stacks has a thread in the reaper too, about which its fork would warn.
                interpreter.command("-Wignore", "-m", "quorate.explore.application.reaper", *argv),
                stdin=theirs.fileno(),
                stdout=self._output,
                stderr=subprocess.STDOUT,
                env=environment,
                cwd=cwd,
                preexec_fn=preexec,
                # The reaper must survive Ctrl-C, and a SIGKILL of the search's process group, in order to clean up.
                start_new_session=True,
            )
        self.pid = self._number()
        self._socket.send(b"\0")
        self.root = self._reaper.pid
        """The ancestor of all of the command's processes."""

    def _number(self) -> int:
        if not (line := self._socket.recv(32)):
            output = self.output()
            self.close()
            raise QuorateError(f"the process that watches the command has died: {output[-300:]}")
        return int(line)

    def poll(self) -> int | None:
        """Return the exit status if the command and its descendants have ended, or else None.

        The status can be read only once.
        """
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return self._number() if poll.poll(0) else None

    def output(self) -> str:
        """Return the end of the command's standard output and error, without colors."""
        start = max(0, os.fstat(self._output.fileno()).st_size - _OUTPUT_MAX)
        return _COLOR.sub("", os.pread(self._output.fileno(), _OUTPUT_MAX, start).decode("utf-8", "replace"))

    def close(self) -> None:
        """End the command and its descendants, and wait for that."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        self._reaper.wait()
        self._output.close()
