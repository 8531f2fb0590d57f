"""Atomic file replacement: a crash leaves the old or the new content, and no reader sees a partial file."""

import contextlib
import os
import stat
from collections.abc import Iterator

from quorate.runtime.process import syscalls

NEW = ".new"


class FileSystem:
    """The file operations of a replacement, which raise OSError. A simulation redirects them to its virtual disk."""

    def resolve(self, path: str) -> str:
        """Return the path without symbolic links."""
        return os.path.realpath(path)

    def fingerprint(self, path: str) -> tuple[int, ...]:
        """Return a value that changes when the file is written. It is empty if the file is inaccessible."""
        try:
            status = os.stat(path)
        except OSError:
            return ()
        return status.st_ino, status.st_mtime_ns, status.st_size

    @contextlib.contextmanager
    def create(self, path: str, data: bytes, original: str, mode: int) -> Iterator[int]:
        """Write a new file, and yield its descriptor.

        It gets the permissions and owner of ``original``. If ``original`` does not exist, the new file gets ``mode``,
        less the umask.
        """
        before = None
        with contextlib.suppress(FileNotFoundError):
            before = os.stat(original)
            mode = stat.S_IMODE(before.st_mode)
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode & 0o600)
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            if before is not None:
                copy_access(descriptor, before)
            else:
                os.fchmod(descriptor, mode & ~_umask())
            yield descriptor

    def sync(self, descriptor: int) -> None:
        syscalls.fsync(descriptor)

    def sync_folder(self, path: str) -> None:
        folder = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            syscalls.fsync(folder)
        finally:
            os.close(folder)

    def rename(self, source: str, target: str) -> None:
        os.rename(source, target)

    def remove(self, path: str) -> None:
        """Remove a file if it exists."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)


REAL_FILES = FileSystem()


def replace(path: str, data: bytes, mode: int = 0o644, files: FileSystem = REAL_FILES) -> None:
    """Durably replace the content of ``path``. Permissions, owner and symbolic links are preserved.

    A new file gets ``mode``, less the umask.

    Raises:
        OSError: The write failed. The old file is still in place.
    """
    path = files.resolve(path)
    new = path + NEW
    # A crash may have left the temporary file behind, possibly with another owner.
    files.remove(new)
    try:
        with files.create(new, data, path, mode) as descriptor:
            files.sync(descriptor)
        files.rename(new, path)
    except OSError:
        with contextlib.suppress(OSError):
            files.remove(new)
        raise
    sync_rename(path, files)


def sync_rename(path: str, files: FileSystem = REAL_FILES) -> None:
    """Make the last replacement of ``path`` durable, even if its process was killed. Raises OSError."""
    files.sync_folder(os.path.dirname(files.resolve(path)))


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
