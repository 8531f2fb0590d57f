"""Unix sockets that only their owner can access, at paths of any length."""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from quorate.errors import UsageError

_PATH_MAX = 100
"""The longest path that is used directly. A socket address holds 107 bytes on Linux and 103 on other systems."""


@contextmanager
def _short(path: str) -> Iterator[str]:
    """Yield an equivalent path that fits into a socket address. It is valid inside the context."""
    if len(os.fsencode(path)) <= _PATH_MAX:
        yield path
        return
    folder = os.open(os.path.dirname(path), os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{folder}/{os.path.basename(path)}"
    finally:
        os.close(folder)


def bind(path: str) -> socket.socket:
    """Bind a socket that only this user can access, replacing a stale one. Raises UsageError."""
    found = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    mask = os.umask(0o177)
    try:
        with suppress(FileNotFoundError):
            os.unlink(path)
        with _short(path) as short:
            found.bind(short)
        found.setblocking(False)
    except OSError as error:
        found.close()
        raise UsageError(f"cannot listen on {path}: {(error.strerror or str(error)).lower()}") from None
    finally:
        os.umask(mask)
    return found


def connect(path: str, seconds: float) -> socket.socket:
    """Connect a blocking socket whose operations time out after ``seconds``. Raises OSError."""
    found = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        found.settimeout(seconds)
        with _short(path) as short:
            found.connect(short)
    except BaseException:
        found.close()
        raise
    return found
