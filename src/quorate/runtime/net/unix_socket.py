"""Unix sockets in a folder, for what only its owner may ask."""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from quorate.errors import UsageError

_PATH_MAX = 100
"""Bytes of a path that a socket's address has room for: 107 on Linux, 103 on others."""


@contextmanager
def _short(path: str) -> Iterator[str]:
    """A path that fits, for as long as the folder is open."""
    if len(os.fsencode(path)) <= _PATH_MAX:
        yield path
        return
    folder = os.open(os.path.dirname(path), os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{folder}/{os.path.basename(path)}"
    finally:
        os.close(folder)


def bind(path: str) -> socket.socket:
    """A socket that listens, for this process's user alone; it replaces one that a process before left. Raises UsageError."""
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
    """Raises OSError. ``seconds``: how long this and each answer may take."""
    found = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        found.settimeout(seconds)
        with _short(path) as short:
            found.connect(short)
    except BaseException:
        found.close()
        raise
    return found
