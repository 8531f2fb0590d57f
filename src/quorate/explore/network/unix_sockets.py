"""Decides which Unix sockets a command may use. A database may listen at any path, so the default is to refuse."""

import errno
import glob
import logging
import os
import socket
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from quorate.explore.network.seccomp import SystemCall, refusal
from quorate.runtime.process.syscalls import read_procfs

log = logging.getLogger(__name__)

_OF_SYSTEM: Final = (
    *("/dev/log", "/run/systemd/journal/*"),
    *("/run/systemd/userdb/*", "/run/nslcd/*", "/var/lib/sss/*"),
    *("/tmp/.X11-unix/*", "/run/user/*/wayland-*"),
    "/tmp/.java_pid*",
)
"""The sockets for logs, for looking up users, for windows, and for attaching to a JVM. They lead to no data."""
RESOLVERS: Final = ("/run/nscd/*", "/run/systemd/resolve/*", "/run/avahi-daemon/*")
"""The daemons that resolve host names. If they are refused, the C library sends DNS queries instead."""
_USUAL: Final = ("/tmp/*.sock", "/tmp/.s.PGSQL.*", "/var/lib/mysql/mysql.sock", "/run/*.sock")
"""The sockets that procfs does not list if their server runs in another container."""
_SERVER_FOLDERS: Final = ("/run/nscd", "/run/postgresql", "/run/mysqld", "/run/redis", "/run/valkey")
"""The folders in which a socket may also appear after the search has begun."""


def _bound_names() -> set[str]:
    """Return the names of this network's Unix sockets. An abstract name begins with @."""
    rows = [line.split(None, 7) for line in read_procfs("self/net/unix").split("\n")[1:]]
    return {os.fsdecode(row[7].encode("latin-1")) for row in rows if len(row) == 8}


def _matches(path: str, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(path, pattern) for pattern in patterns)


class UnixSockets:
    """Allows the system's sockets, those that match ``allowed``, and those that the filtered processes have bound."""

    def __init__(self, allowed: Sequence[str]) -> None:
        self._allowed = [*_OF_SYSTEM, *(os.path.realpath(path) if path[0] == "/" else path for path in allowed)]
        self._own: set[str] = set()
        self._reported: set[str] = set()

    def foreign(self, in_project: Iterable[Path]) -> Iterator[str]:
        """Yield the paths that namespaces must hide: the sockets that are in use and not allowed, and then folders."""
        names = [*map(str, in_project), *(path for pattern in _USUAL for path in glob.glob(pattern))]
        for name in _bound_names():
            # procfs does not say in which folder a relative name was bound. Most servers stay in it.
            names += glob.glob(os.path.join("/proc/[0-9]*/cwd", glob.escape(name))) if name[0] != "@" else ()
        for path in set(map(os.path.realpath, names)):
            if _is_in_use(path) and not _matches(path, self._allowed):
                yield path
        for folder in filter(os.path.isdir, _SERVER_FOLDERS):
            if not any(pattern.startswith(f"{folder}/") for pattern in self._allowed):
                yield folder

    def note_bind(self, call: SystemCall, name: bytes) -> None:
        address = _address(call, name)
        if not _exists(address):  # Otherwise the call will fail, and the socket is another program's.
            self._own.add(address)

    def check_connect(self, call: SystemCall, name: bytes) -> None:
        """Raise OSError unless the caller may connect to a socket."""
        address = _address(call, name)
        if address in self._own or _matches(address, self._allowed):
            return
        if not _exists(address):
            raise refusal(errno.ECONNREFUSED if address.startswith("@") else errno.ENOENT)
        if address.startswith("/") and not _is_in_use(address):
            raise refusal(errno.ECONNREFUSED)
        if address not in self._reported and address.startswith("/") and not _matches(address, RESOLVERS):
            self._reported.add(address)
            log.warning(
                "quorate: a connection to %s was refused, because that socket may belong to your own server. "
                "Use 127.0.0.1 to reach the search's servers, or else list the path in outside",
                address,
            )
        raise refusal(errno.EACCES)  # After ECONNREFUSED, a client may take the socket for stale, and delete it.


def is_socket(path: str) -> bool:
    with suppress(OSError):
        return stat.S_ISSOCK(os.stat(path).st_mode)
    return False


def _is_in_use(path: str) -> bool:
    """Return False for a file that a dead server has left. A server does not notice this probe of another type."""
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        if probe.connect_ex(path) == errno.ECONNREFUSED:
            return False
    return is_socket(path)


def _address(call: SystemCall, name: bytes) -> str:
    if name.startswith(b"\0"):
        return os.fsdecode(name.replace(b"\0", b"@"))
    return os.path.realpath(call.path(name))


def _exists(address: str) -> bool:
    return address in _bound_names() if address.startswith("@") else os.path.lexists(address)
