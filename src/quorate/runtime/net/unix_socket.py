"""Unix sockets that only their owner can access, at paths of any length."""

import os
import socket
from contextlib import suppress

from quorate.errors import UsageError
from quorate.runtime.process import syscalls


def bind(path: str) -> socket.socket:
    """Bind a socket that only this user can access, replacing a stale one. Raises UsageError."""
    found = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    mask = os.umask(0o177)
    try:
        with suppress(FileNotFoundError):
            os.unlink(path)
        with syscalls.short_socket_path(path) as short:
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
        with syscalls.short_socket_path(path) as short:
            found.connect(short)
    except BaseException:
        found.close()
        raise
    return found
