"""A clock that runs only while an application has nothing to compute.

On a loaded machine, a second without a request says nothing: the process may be waiting for a processor. So the search
measures silence in idle time, in which no thread of the application, its actions or its servers could run. Without
procfs(5), all time is idle time.
"""

import os
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from quorate.runtime.process.syscalls import read_procfs

TICK: Final = 0.025
"""The seconds between two samples. A late sample counts no more, because the proxies were delayed with it."""
_POLLING_RATE: Final = 0.1
"""The clock's speed while a busy application repeats an empty poll. A loop without a sleep is never idle."""


def _listed(folder: str) -> set[int]:
    try:
        return {int(name) for name in os.listdir(folder) if name.isdigit()}
    except OSError:
        return set()


def _status(name: str) -> tuple[str, int]:
    """Return the state and the parent of a process or thread, or ("", 0) if it has ended."""
    fields = read_procfs(f"{name}/stat").rpartition(")")[2].split(maxsplit=2)
    return (fields[0], int(fields[1])) if fields else ("", 0)


def _can_run(pid: int) -> bool:
    """Return whether a thread is running, or is waiting for a processor or for the disk."""
    return any(_status(f"{pid}/task/{thread}")[0] in ("R", "D") for thread in _listed(f"/proc/{pid}/task"))


class IdleClock:
    """The idle time of some process trees, in seconds."""

    def __init__(self) -> None:
        self.now = 0.0
        self._parents: dict[int, int] = {}

    def sample(self, roots: Iterable[int], *, has_polled: bool) -> None:
        """Account for one tick."""
        if not any(_can_run(pid) for pid in self.trees(roots)):
            self.now += TICK
        elif has_polled:
            self.now += TICK * _POLLING_RATE

    def trees(self, roots: Iterable[int]) -> list[int]:
        """Return these processes and their descendants."""
        alive = _listed("/proc")
        parents = {}
        children = defaultdict(list)
        for pid in alive:
            # A process gets another parent only when its own ends.
            known = self._parents.get(pid)
            parents[pid] = known if known is not None and known in alive else _status(str(pid))[1]
            children[parents[pid]].append(pid)
        self._parents = parents
        found = list(roots)
        for pid in found:
            found += children.pop(pid, ())
        return found
