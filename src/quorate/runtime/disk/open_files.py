"""An LRU cache of open files."""

import errno
import os
from collections import OrderedDict
from typing import Final

from quorate.runtime.disk.atomic_write import copy_access
from quorate.runtime.process import file_limits, syscalls

_READ_AHEAD: Final = 1 << 16
"""The kernel reads and evicts file data in units of at least this size."""
_some_byte: Final = bytearray(1)


class OpenFile:
    """A file or directory that stays open as long as this object is referenced."""

    def __init__(self, fd: int, folder: bool) -> None:
        self.fd = fd
        self.folder = folder

    def __del__(self) -> None:
        os.close(self.fd)

    def read(self, offset: int, length: int) -> bytes:
        """Read ``length`` bytes, or fewer at the end of the file. Raises OSError."""
        data = os.pread(self.fd, length, offset)
        if not 0 < len(data) < length:
            return data
        pieces = [data]
        while data:  # one call reads 2 GB at most
            offset += len(data)
            length -= len(data)
            data = os.pread(self.fd, length, offset)
            pieces.append(data)
        return b"".join(pieces)

    def peek(self, offset: int, length: int) -> memoryview | None:
        """Return the whole range if it is in the page cache, otherwise None."""
        data = memoryview(bytearray(length))
        return data if syscalls.read_cached(self.fd, data, offset) == length else None

    def in_memory(self, offset: int, length: int) -> bool:
        """Return whether the range appears to be in the page cache, by sampling single bytes."""
        probes = (*range(offset, offset + length, _READ_AHEAD), offset + length - 1)
        return all(syscalls.read_cached(self.fd, _some_byte, at) >= 0 for at in probes)


class OpenFiles:
    """The cache of the files under ``root``, opened with ``flags``.

    Files whose descriptor number is below ``spare`` do not count towards its capacity. Only one thread may use the
    cache at a time, but any thread may use a file from it. If ``like`` is given, new files get its owner and
    permissions.
    """

    def __init__(self, root: str, flags: int, spare: int = 0, like: os.stat_result | None = None) -> None:
        self._like = like
        self._root = root
        self._flags = flags
        self._spare = spare
        self._max_open = file_limits.for_files()
        self._counted = 0
        """The number of cached files whose descriptor number is ``spare`` or higher."""
        self._open: OrderedDict[str, OpenFile] = OrderedDict()
        self._below: dict[str, set[str]] = {}
        """The cached paths under each directory, at any depth. The root is not a key."""

    def get(self, path: str, create: bool = False) -> OpenFile:
        """Return the open file or directory. Raises OSError."""
        file = self._open.get(path)
        if file is not None:
            self._open.move_to_end(path)
            return file
        full = f"{self._root}/{path}"
        folder = os.path.isdir(full)
        flags = os.O_RDONLY if folder else self._flags | os.O_CREAT if create else self._flags
        keep = file_limits.KEPT_FOR_WRITES if self._flags == os.O_RDONLY else 0
        flags |= os.O_CLOEXEC
        like = self._like if flags & os.O_CREAT else None
        mode = 0o644 if like is None else 0o600
        fd = file_limits.open_with_reserve(lambda: os.open(full, flags, mode), self._close_oldest, keep)
        if fd >= self._spare:
            while self._counted >= self._max_open:
                self._close_oldest()
            self._counted += 1
        file = self._open[path] = OpenFile(fd, folder)
        for ancestor in _ancestors(path):
            self._below.setdefault(ancestor, set()).add(path)
        file_limits.reserve()
        if like is not None:
            copy_access(fd, like)
        return file

    def get_file(self, path: str, create: bool = False) -> OpenFile:
        """Like :meth:`get`, but a directory is an error."""
        file = self.get(path, create)
        if file.folder:
            raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
        return file

    def _close_oldest(self) -> bool:
        if not self._open:
            return False
        self._drop(next(iter(self._open)))
        return True

    def _drop(self, path: str) -> None:
        if self._open.pop(path).fd >= self._spare:
            self._counted -= 1
        for ancestor in _ancestors(path):
            self._below[ancestor].remove(path)
            if not self._below[ancestor]:
                del self._below[ancestor]

    def forget(self, path: str, folder: bool = False) -> None:
        """Drop ``path`` from the cache, and for a ``folder`` everything under it, after a rename or removal."""
        if path in self._open:
            self._drop(path)
            file_limits.reserve()
        if folder:
            for below in [*self._below.get(path, ())]:
                self.forget(below)

    def close(self) -> None:
        self._open.clear()
        self._below.clear()
        self._counted = 0


def _ancestors(path: str) -> list[str]:
    """Return the directories that contain a relative path, except for the root."""
    found = []
    while path := path.rpartition("/")[0]:
        found.append(path)
    return found
