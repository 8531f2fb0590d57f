"""Ends a process together with the processes that it has started.

Start the process in a group of its own, and call ``signal_group``. Some programs have children that leave the group,
as those of PostgreSQL do. Such a program needs a parent process of its own, which calls ``syscalls.adopt_orphans``
before it starts the program, and ``end_descendants`` afterwards.
"""

import os
import signal
from contextlib import suppress

from quorate.runtime.process import syscalls


def signal_group(leader: int, number: int = signal.SIGKILL) -> None:
    """Signal a process group, unless it has ended. A group keeps its leader's id as long as it has any process."""
    with suppress(ProcessLookupError, PermissionError):  # macOS refuses if the group has only zombies.
        os.killpg(leader, number)


def signal_descendants(ancestor: int, number: int) -> bool:
    """Signal the descendants of a process. Return False if some were left out because they belong to another user."""
    reached_all = True
    for _ in range(2):  # The second pass finds the processes that were forked during the first.
        for pid in _descendants(ancestor):
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                continue
            except PermissionError:
                reached_all = False
    return reached_all


def end_descendants() -> None:
    """Kill the descendants of this process, and wait for them. Do not wait if one of them cannot be killed."""
    with suppress(ChildProcessError):  # No child is left.
        while True:
            ended_pid, _ = os.waitpid(-1, os.WNOHANG)
            if ended_pid:
                continue
            if not signal_descendants(os.getpid(), signal.SIGKILL):
                return
            os.wait()


def _descendants(ancestor: int) -> list[int]:
    """Return the descendants of a process, parents first."""
    parents, generation = _parents(), {ancestor}
    found: list[int] = []
    while generation := {pid for pid, parent in parents.items() if parent in generation}:
        found += generation
    return found


def _parents() -> dict[int, int]:
    """Return the parent of each process."""
    if pids := syscalls.process_ids():
        statuses = {pid: syscalls.process_status(str(pid)) for pid in pids}
        return {pid: int(fields[1]) for pid, fields in statuses.items() if fields}
    # Only systems without procfs need this import, which would delay each start of an app in the search.
    import subprocess

    lines = subprocess.check_output(["ps", "-A", "-o", "pid=", "-o", "ppid="]).splitlines()
    return {int(pid): int(parent) for pid, parent in map(bytes.split, lines)}
