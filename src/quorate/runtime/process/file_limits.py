"""The limit on open files and connections of this process (``ulimit -n``).

Clients must not use up all descriptors. A member whose log cannot open its next file stops, and a member that cannot
connect to the others is isolated. So a client is refused while KEPT or fewer descriptors are left, and a caller at a
port for members while half of that are left. Many clients may
connect at once, before the first can be refused: for that case some descriptors are reserved for files.
"""

import contextlib
import errno
import os
import resource
from collections.abc import Callable
from typing import Final, TypeVar

KEPT: Final = 32
"""For files and members' connections; a quarter of all where there are few."""
_HELD: Final = 8
_held: list[int] = []
Value = TypeVar("Value")


def raise_limit() -> None:
    """Take as many as the system lets this process have (its hard limit)."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def for_clients() -> int:
    """Descriptors below this number may be clients'. The system gives each new one the lowest free number, so one beyond it tells that few are left."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 31 if limit == resource.RLIM_INFINITY else limit - min(KEPT, limit // 4)


def for_members() -> int:
    """The same for connections at ports for members: anybody can call there."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 31 if limit == resource.RLIM_INFINITY else limit - min(KEPT, limit // 4) // 2


def for_files() -> int:
    """Files that may stay open in each of the few places that keep some."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 16 if limit == resource.RLIM_INFINITY else max(limit // 16, 4)


def reserve() -> None:
    """Hold some open for files, or those again that were given up."""
    with contextlib.suppress(OSError):
        while len(_held) < _HELD:
            _held.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))


def open_with_reserve(open_file: Callable[[], Value], give_up: Callable[[], bool] = lambda: False) -> Value:
    """What ``open_file`` returns. Where no descriptor is left it gets one that ``give_up`` closes, or one that was held.

    ``give_up`` returns whether it closed any. Call ``reserve`` when a file was closed.
    """
    while True:
        try:
            return open_file()
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise
            if not give_up():
                if not _held:
                    raise
                os.close(_held.pop())
