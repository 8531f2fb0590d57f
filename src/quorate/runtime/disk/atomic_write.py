"""Atomic file replacement: a crash leaves the old or the new content, and no reader sees a partial file."""

import contextlib
import os
import stat

from quorate.runtime.process import syscalls

NEW = ".new"


def replace(path: str, data: bytes, mode: int = 0o644) -> None:
    """Durably replace the content of ``path``. Permissions, owner and symbolic links are preserved.

    A new file gets ``mode``, less the umask.

    Raises:
        OSError: The write failed. The old file is still in place.
    """
    path = os.path.realpath(path)
    new = path + NEW
    before = None
    with contextlib.suppress(FileNotFoundError):
        before = os.stat(path)
        mode = stat.S_IMODE(before.st_mode)
    with contextlib.suppress(FileNotFoundError):
        # A crash may have left it behind, possibly with another owner.
        os.unlink(new)
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode & 0o600)
    try:
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            if before is not None:
                copy_access(descriptor, before)
            else:
                os.fchmod(descriptor, mode & ~_umask())
            syscalls.fsync(descriptor)
        os.rename(new, path)
    except OSError:
        with contextlib.suppress(OSError):
            os.unlink(new)
        raise
    sync_rename(path)


def sync_rename(path: str) -> None:
    """Make the last replacement of ``path`` durable, even if its process was killed. Raises OSError."""
    folder = os.open(os.path.dirname(os.path.realpath(path)), os.O_RDONLY | os.O_CLOEXEC)
    try:
        syscalls.fsync(folder)
    finally:
        os.close(folder)


def copy_access(descriptor: int, original: os.stat_result) -> None:
    """Give an open file the permissions of another, and its owner if this process may. Raises OSError."""
    with contextlib.suppress(PermissionError):
        os.fchown(descriptor, original.st_uid, original.st_gid)
    os.fchmod(descriptor, stat.S_IMODE(original.st_mode))


def _umask() -> int:
    """Return the umask, which cannot be read without setting it."""
    mask = os.umask(0o077)
    os.umask(mask)
    return mask
