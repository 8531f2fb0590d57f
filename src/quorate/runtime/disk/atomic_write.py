"""Replaces a whole file so that a crash leaves the old one or the new one, and no other program ever reads half of it."""

import contextlib
import os
import stat

NEW = ".new"
_MODE = 0o644


def replace(path: str, data: bytes) -> None:
    """Durable when it returns. The file keeps its permissions and owner, and a symbolic link its place. Raises OSError; the old file is still there then."""
    path = os.path.realpath(path)
    new = path + NEW
    mode, owner = _MODE, None
    with contextlib.suppress(FileNotFoundError):
        before = os.stat(path)
        mode, owner = stat.S_IMODE(before.st_mode), (before.st_uid, before.st_gid)
    with contextlib.suppress(FileNotFoundError):
        # left by a crash, and maybe somebody else's
        os.unlink(new)
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode & 0o600)
    try:
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            if owner is not None:
                with contextlib.suppress(PermissionError):
                    os.fchown(descriptor, *owner)
                os.fchmod(descriptor, mode)
            else:
                os.fchmod(descriptor, mode & ~_umask())
            os.fsync(descriptor)
        os.rename(new, path)
    except OSError:
        with contextlib.suppress(OSError):
            os.unlink(new)
        raise
    folder = os.open(os.path.dirname(path), os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


def _umask() -> int:
    """There is no way to ask for it without changing it."""
    mask = os.umask(0o077)
    os.umask(mask)
    return mask
