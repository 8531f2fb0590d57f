"""Makes a Python process on Linux look like one on macOS, as far as Python can tell. Tests use it as ``sitecustomize``.

It hides what macOS lacks and enforces its limits. The kernel is still Linux's, so this shows that the portable path is
complete and works, but not how macOS behaves.
"""

import ctypes
import errno
import fcntl
import os
import resource
import select
import selectors
import signal
import socket
import sys
from typing import Any

HIDDEN = {
    os: "fdatasync eventfd memfd_ pidfd_ timerfd_ sched_getaffinity sched_setaffinity pipe2 posix_fa splice waitid "
    "copy_file_range getrandom getresuid getxattr listxattr setxattr RWF_ EFD_ MFD_ O_NOATIME O_PATH O_TMPFILE",
    socket: "TCP_KEEPIDLE TCP_CORK TCP_INFO TCP_QUICKACK TCP_USER_TIMEOUT "
    "SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED MSG_MORE",
    select: "epoll",
    signal: "sigwaitinfo sigtimedwait pidfd_send_signal",
    resource: "prlimit",
}
"""The prefixes of the names that each module lacks."""
F_FULLFSYNC = 51
SOCKET_PATH_MAX = 103
OPEN_MAX = 10_240
DEFAULT_OPEN_FILES = 256
MARKER = "LOOKS_LIKE_MACOS"
"""An environment variable that tells the first process from its descendants, which inherit its limits."""

_fsync, _fcntl, _stat, _function = os.fsync, fcntl.fcntl, os.stat, ctypes.CDLL.__getitem__
_getrlimit, _setrlimit = resource.getrlimit, resource.setrlimit


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


def _in_procfs(path: object) -> bool:
    return isinstance(path, str | bytes | os.PathLike) and f"{os.fsdecode(path)}/".startswith("/proc/")


def audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir") and _in_procfs(arguments[0]):
        raise _error(errno.ENOENT)
    if event == "socket.bind" and isinstance(arguments[1], tuple):
        host = str(arguments[1][0])
        if host.startswith("127.") and host != "127.0.0.1":
            raise _error(errno.EADDRNOTAVAIL)
    if event in ("socket.bind", "socket.connect", "socket.sendto") and isinstance(path := arguments[1], str | bytes):
        if len(os.fsencode(path)) > SOCKET_PATH_MAX:
            raise OSError("AF_UNIX path too long")
        if _in_procfs(path) or os.fsencode(path).startswith((b"\0", b"/dev/fd/")):
            raise _error(errno.ENOENT)


def stat(path: Any, **options: Any) -> os.stat_result:
    if _in_procfs(path):
        raise _error(errno.ENOENT)
    if isinstance(path, str) and not os.access(path, os.F_OK):
        # The file system ignores case.
        path = os.path.join(os.path.dirname(path), os.path.basename(path).lower())
    return _stat(path, **options)


def fsync(fd: int) -> None:
    raise AssertionError("fsync(2) leaves the data in the drive's cache; expected F_FULLFSYNC")


def control(fd: int, command: int, *arguments: Any) -> Any:
    return _fsync(fd) if command == F_FULLFSYNC else _fcntl(fd, command, *arguments)


def function(library: ctypes.CDLL, name: str) -> Any:
    if name in ("prctl", "unshare", "mallopt", "malloc_trim"):
        raise AttributeError(name)
    return _function(library, name)


def getrlimit(kind: int) -> tuple[int, int]:
    soft, hard = _getrlimit(kind)
    return soft, resource.RLIM_INFINITY if kind == resource.RLIMIT_NOFILE else hard


def setrlimit(kind: int, limits: tuple[int, int]) -> None:
    if kind == resource.RLIMIT_NOFILE:
        if not 0 <= limits[0] <= OPEN_MAX:
            raise ValueError("current limit exceeds maximum limit")
        hard = _getrlimit(kind)[1]
        limits = min(limits[0], hard), hard
    _setrlimit(kind, limits)


def install() -> None:
    keep_idle = socket.TCP_KEEPIDLE
    for module, prefixes in HIDDEN.items():
        for name in [name for name in vars(module) if name.startswith(tuple(prefixes.split()))]:
            delattr(module, name)
            if name in getattr(module, "__all__", ()):
                module.__all__.remove(name)
    # These modules have already chosen epoll and sched_getaffinity.
    vars(selectors).update(DefaultSelector=selectors.PollSelector)
    del vars(selectors)["EpollSelector"]
    vars(os).update(process_cpu_count=os.cpu_count)
    vars(socket).update(TCP_KEEPALIVE=keep_idle)
    vars(fcntl).update(F_FULLFSYNC=F_FULLFSYNC, fcntl=control)
    vars(os).update(stat=stat, fsync=fsync)
    vars(resource).update(getrlimit=getrlimit, setrlimit=setrlimit)
    ctypes.CDLL.__getitem__ = function  # type: ignore[method-assign]
    sys.addaudithook(audit)
    if MARKER not in os.environ:
        os.environ[MARKER] = "1"
        setrlimit(resource.RLIMIT_NOFILE, (DEFAULT_OPEN_FILES, resource.RLIM_INFINITY))


if __name__ == "sitecustomize":
    install()
