"""The disk space that a broker sets aside, so that it can start and delete records after its disk has filled up.

Retention itself needs some space: for the recovery of the logs, for checkpoints, and for the metadata log.

The file ``quorate-reserve`` has up to 16 MiB. A node that starts on a full disk releases it, and serves again when
twice that space is free.
"""

import contextlib
import os
import shutil
from typing import Final

from quorate.runtime.process import syscalls

FILE: Final = "quorate-reserve"
_SIZE_MAX: Final = 16 << 20
_DISK_SHARE: Final = 32
"""On a small disk, the size of the reserve is the size of the disk divided by this number."""


class DiskReserve:
    """The reserve of the log directory ``folder``. Errors are ignored, because the logs' own I/O reports them."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self._path = os.path.join(folder, FILE)

    def _size(self) -> int:
        return min(_SIZE_MAX, shutil.disk_usage(self.folder).total // _DISK_SHARE)

    def is_disk_full(self) -> bool:
        """Return whether the free space, including the reserve itself, is less than twice the reserve's size."""
        try:
            held = os.path.getsize(self._path) if os.path.exists(self._path) else 0
            disk = os.statvfs(self.folder)
            free_blocks = disk.f_bavail if os.geteuid() else disk.f_bfree  # File systems keep some blocks for root.
            return free_blocks * disk.f_frsize + held < 2 * self._size()
        except OSError:
            return False

    def hold(self) -> None:
        """Create the file, unless the disk is full."""
        if not self.is_disk_full():
            with contextlib.suppress(OSError):
                descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
                try:
                    syscalls.allocate(descriptor, self._size())
                finally:
                    os.close(descriptor)

    def release(self) -> None:
        """Remove the file."""
        with contextlib.suppress(OSError):
            os.unlink(self._path)
