"""Child processes that die with their parent, even if it is killed with SIGKILL. This requires Linux."""

import os
import signal
import sys
from collections.abc import Callable

from quorate.runtime.process import syscalls


def die_with_parent(number: signal.Signals = signal.SIGKILL) -> Callable[[], None] | None:
    """Return a ``preexec_fn`` that sends the child the signal ``number`` when the thread that started it ends.

    Return None on systems other than Linux.
    """
    if sys.platform != "linux":
        return None
    parent = os.getpid()

    def adopt() -> None:
        syscalls.signal_on_parent_death(number)
        # The parent may have died before the call above.
        if os.getppid() != parent:
            os._exit(1)

    return adopt
