"""A program that signals a process's children when that process ends, on systems without a parent-death signal.

Its argument is the PID of that process, which is also the watchdog's parent. Its input is a pipe, to which each child
writes a ``RECORD``. It runs with ``python -I -S``, so that it starts fast, and can import only the standard library.
"""

import os
import select
import struct
import sys

RECORD = struct.Struct("ii")
"""A child's PID and the signal that it gets."""


def _signal(pid: int, number: int) -> bool:
    """Send a signal, and return whether the process exists."""
    try:
        os.kill(pid, number)
    except OSError:
        return False
    return True


def main(parent: int) -> None:
    """Collect the children until the parent has ended, then signal them."""
    children: dict[int, int] = {}
    while True:
        # Check the parent's PID, because EOF is not reliable: a forked copy of the parent may keep the pipe open.
        orphaned = os.getppid() != parent
        # A child that has ended is forgotten within half a second, long before the system reuses its PID.
        if select.select([0], [], [], 0 if orphaned else 0.5)[0]:
            records = os.read(0, RECORD.size * 512)
            if not records:
                break
            children.update(RECORD.iter_unpack(records))
        elif orphaned:
            break
        children = {pid: number for pid, number in children.items() if _signal(pid, 0)}
    for pid, number in children.items():
        _signal(pid, number)


if __name__ == "__main__":
    main(int(sys.argv[1]))
