"""The process's limit on open files and connections (``ulimit -n``).

Clients must not use up all descriptors: a member stops if its log cannot open the next file, and is isolated if it
cannot connect to its peers. So clients are rejected when ``RESERVED`` or fewer descriptors are left, and connections to
member ports are rejected when half as many are left. Files and outgoing connections may still use up the rest. For that
case, a few descriptors are held open as a reserve for files.
"""

import contextlib
import errno
import os
import resource
from collections.abc import Callable
from typing import Final

RESERVED: Final = 32
"""The number of descriptors kept for files and member connections. At most a quarter of the limit is kept."""
EXHAUSTED: Final = (errno.EMFILE, errno.ENFILE)
"""The error numbers that mean that no descriptor is left."""
_SPARE_DESCRIPTORS: Final = 8
KEPT_FOR_WRITES: Final = _SPARE_DESCRIPTORS // 2
"""The part of the reserve that read handles may not take. A read can wait, but a failed write is permanent."""
_held: list[int] = []


def for_clients() -> int:
    """Return the lowest descriptor number that clients may not use.

    The kernel assigns the lowest free number, so a high number means that few descriptors are left.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 31 if limit == resource.RLIM_INFINITY else limit - min(RESERVED, limit // 4)


def for_members() -> int:
    """Return the lowest descriptor number that incoming connections on member ports may not use.

    Those need a limit too, because any host can connect there.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 31 if limit == resource.RLIM_INFINITY else limit - min(RESERVED, limit // 4) // 2


def for_files() -> int:
    """Return the capacity of each cache of open files."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 16 if limit == resource.RLIM_INFINITY else max(limit // 16, 4)


def for_written_files() -> int:
    """Return the descriptor number below which files stay open for writing, even if their cache is at its capacity.

    A broker writes to all of its partitions in turn, and would otherwise open a file for most writes. The extra files
    of all caches together use at most a quarter of the process's limit.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 0 if limit == resource.RLIM_INFINITY else limit // 4


def for_responses() -> int:
    """Return the descriptor number below which responses may keep any number of files open until they are sent."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 31 if limit == resource.RLIM_INFINITY else limit // 2


def reserve() -> None:
    """Fill the reserve of descriptors for files."""
    with contextlib.suppress(OSError):
        while len(_held) < _SPARE_DESCRIPTORS:
            _held.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))


def release() -> None:
    """Close the reserve."""
    while _held:
        os.close(_held.pop())


def open_with_reserve[Value](
    open_file: Callable[[], Value], give_up: Callable[[], bool] = lambda: False, keep: int = 0
) -> Value:
    """Return the result of ``open_file``, freeing a descriptor and retrying if none is left.

    To free one, ``give_up`` is called first, and returns whether it closed a file. After that, the reserve is used,
    except for ``keep`` descriptors. Call ``reserve`` after closing a file.
    """
    while True:
        try:
            return open_file()
        except OSError as error:
            if error.errno not in EXHAUSTED:
                raise
            if not give_up():
                if len(_held) <= keep:
                    raise
                os.close(_held.pop())
