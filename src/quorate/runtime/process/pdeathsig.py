"""Child processes that die with their parent, even if the parent is killed with SIGKILL.

On Linux, the kernel signals the children. On other systems, a watchdog process does that
(``runtime.process.orphan_watchdog``).
"""

import contextlib
import functools
import os
import signal
import subprocess
from collections.abc import Callable

from quorate.runtime.process import interpreter, orphan_watchdog, syscalls


def die_with_parent(number: signal.Signals = signal.SIGKILL) -> Callable[[], None]:
    """Return a ``preexec_fn`` that makes the child receive the signal ``number`` when this process ends.

    Start the child from the main thread, because Linux sends the signal when the starting thread ends.
    """
    parent = os.getpid()
    watchdog = None if syscalls.has_parent_death_signal() else _watchdog(parent)

    def adopt() -> None:
        if watchdog is None:
            syscalls.signal_on_parent_death(number)
        else:
            watchdog.register(number)
        # The parent may have died before the call above.
        if os.getppid() != parent:
            os._exit(1)

    return adopt


class _Watchdog:
    """The parent's handle on its watchdog process."""

    def __init__(self, parent: int) -> None:
        # The read end stays open here, so that children can still start if the watchdog was killed.
        reader, self._writer = os.pipe()
        os.set_blocking(self._writer, False)
        self._process = subprocess.Popen(
            interpreter.command("-I", "-S", orphan_watchdog.__file__, str(parent)),
            stdin=reader,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            # Signals for the parent's process group must not reach the watchdog.
            start_new_session=True,
        )

    def register(self, number: int) -> None:
        """Register the calling process, which is a forked child."""
        with contextlib.suppress(BlockingIOError):
            os.write(self._writer, orphan_watchdog.RECORD.pack(os.getpid(), number))
        os.close(self._writer)


_watchdog = functools.cache(_Watchdog)
