"""Finds the process behind a local connection, and decides whether a rule may kill it.

Any HTTP client can add a rule, so a rule's ``ancestor`` is not trusted and can only narrow the choice. The process must
also descend from the *owner*, which is the process that started the cluster, and must not be part of the cluster.

This needs Linux. On other systems, every sender is unknown, and ``kill_client`` is refused.
"""

import os
import socket
from collections import deque
from itertools import chain
from typing import Final

from quorate.errors import UsageError
from quorate.runtime.process import syscalls

_Address = tuple[str, int]
_DEPTH_MAX: Final = 256
"""The maximum number of ancestors to follow. PIDs that are reused during the walk could otherwise form a cycle."""

_recent: Final[deque[int]] = deque(maxlen=4)
"""The PIDs of the latest clients. They are checked first, because one of them probably opens the next connection."""


def pid_of(peer: _Address, local: _Address) -> int:
    """Return the process at the other end of a TCP connection, or 0 if it is remote, another user's, or has ended.

    This searches the processes' descriptors, so call it once for each connection.
    """
    inode = syscalls.socket_inode(peer, local)
    if not inode:
        return 0
    newest_first = chain.from_iterable(reversed(listing()) for listing in (lambda: _recent, syscalls.process_ids))
    pid = next((pid for pid in newest_first if syscalls.has_socket(pid, inode)), 0)
    # Choose the oldest ancestor that has the socket, because a forked child has copies of its parent's sockets.
    while pid and syscalls.has_socket(parent := _stat(pid, 1), inode):
        pid = parent
    if pid and pid not in _recent:
        _recent.append(pid)
    return pid


def identity(pid: int) -> str:
    """Return a name for a running process that stays unique even if its PID is reused."""
    return f"{pid}-{_stat(pid, 19)}"


def check_ancestor(ancestor: int, owner: int) -> None:
    """Raise UsageError unless a rule can kill the descendants of ``ancestor``. ``owner`` is 0 if there is none."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        if not pid_of(client.getsockname(), client.getpeername()):
            raise UsageError("kill_client needs Linux: this system does not tell which process has sent a request")
    if not owner:
        raise UsageError(
            "kill_client kills only processes below the one that started the cluster, and this cluster is on its own; "
            "start it with a fixture, `quorate run` or `quorate up --with-parent`"
        )
    if owner not in (ancestor, *_ancestors(ancestor)):
        raise UsageError(
            f"the rule's ancestor is {ancestor}, expected {owner}, which started the cluster, or a process below it"
        )


def may_kill(pid: int, ancestor: int, owner: int) -> bool:
    """Return whether a rule may kill ``pid``. The calling process must be a child of the supervisor."""
    above = _ancestors(pid)
    return owner in above and ancestor in above[: above.index(owner) + 1] and os.getppid() not in (pid, *above)


def kill(pid: int, peer: _Address, local: _Address, ancestor: int, owner: int) -> None:
    """Kill ``pid`` if that is still allowed, and it is still at the other end of the connection."""
    syscalls.kill_if(pid, lambda: pid_of(peer, local) == pid and may_kill(pid, ancestor, owner))


def _ancestors(pid: int) -> list[int]:
    """Return the parent, its parent, and so on."""
    found: list[int] = []
    while (pid := _stat(pid, 1)) and len(found) < _DEPTH_MAX:
        found.append(pid)
    return found


def _stat(pid: int, index: int) -> int:
    """Return a field of proc_pid_stat(5), or 0 if the process has ended. Index 0 is the field ``state``."""
    fields = syscalls.read_procfs(f"{pid}/stat").rpartition(")")[2].split()
    return int(fields[index]) if fields else 0
