"""Child processes that end with this one, even if it is killed with SIGKILL. Only Linux can do that."""

import os
import signal
import sys
from collections.abc import Callable

from quorate.runtime.process import syscalls


def die_with_parent(number: signal.Signals = signal.SIGKILL) -> Callable[[], None] | None:
    """For ``preexec_fn``: the child gets the signal ``number`` when the thread that started it ends. None where the system cannot do that."""
    if sys.platform != "linux":
        return None
    parent = os.getpid()

    def adopt() -> None:
        syscalls.signal_on_parent_death(number)
        # the parent may have died before the call above
        if os.getppid() != parent:
            os._exit(1)

    return adopt
