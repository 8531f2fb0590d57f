"""The output of a connection once it contains parts of files: those parts and the bytes behind them, in order.

Over plain TCP the system sends a file's data itself (sendfile(2)), as much as the socket takes at once. Measured, that
costs a quarter of the CPU time of reading and writing. When the socket is full, the next piece is read and written
instead, because the transport reports when the socket has taken it. The same goes for every piece with TLS, and for
data that is not in memory.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.common.disk import File
from quorate.errors import StorageError
from quorate.runtime.disk.file_disk import DiskFile
from quorate.runtime.process import syscalls

_AT_ONCE: Final = 1 << 20
_PIECE: Final = 1 << 17


class _Part:
    """Of a file: from ``offset`` to ``end``."""

    __slots__ = ("end", "file", "offset")

    def __init__(self, file: File, offset: int, end: int) -> None:
        self.file = file
        self.offset = offset
        self.end = end


class FileSender:
    """``moved()`` is called when some of it was sent or added, ``failed(why)`` when a file does not have what is to be sent.

    The transport must call for a pause whenever it keeps anything back, and its owner must set ``blocked`` then."""

    __slots__ = ("_failed", "_items", "_moved", "_reading", "_socket", "_transport", "_write", "blocked", "size")

    def __init__(
        self,
        transport: asyncio.Transport,
        write: Callable[[bytes], None],
        encrypted: bool,
        moved: Callable[[], None],
        failed: Callable[[str], None],
    ) -> None:
        """``write`` gives bytes to the transport, ``encrypted`` or as they are."""
        self._write = write
        self.size = 0
        """Bytes that the transport has not got yet."""
        self.blocked = False
        self._transport = transport
        self._moved = moved
        self._failed = failed
        self._socket = -1 if encrypted else transport.get_extra_info("socket").fileno()
        self._items: deque[_Part | bytes] = deque()
        self._reading = False

    @property
    def over(self) -> bool:
        return not (self._items or self.blocked)

    def write(self, data: bytes) -> None:
        self._items.append(data)
        self.size += len(data)
        self._moved()

    def send(self, file: File, offset: int, length: int) -> None:
        self._items.append(_Part(file, offset, offset + length))
        self.size += length
        self.resume()

    def stop(self) -> None:
        self._items.clear()
        self.size = 0

    def resume(self) -> None:
        items = self._items
        while items and not (self.blocked or self._reading):
            item = items[0]
            if not isinstance(item, _Part):
                items.popleft()
                self.size -= len(item)
                self._write(item)
            elif item.offset == item.end:
                items.popleft()
            elif sent := self._send_straight(item):
                item.offset += sent
                self.size -= sent
            else:
                self._reading = True
                item.file.read(item.offset, min(item.end - item.offset, _PIECE), self._read)
        self._moved()

    def _send_straight(self, part: _Part) -> int:
        """How many bytes the system has sent."""
        if self._socket < 0 or not isinstance(part.file, DiskFile) or self._transport.get_write_buffer_size():
            return 0
        file = part.file.file
        length = min(part.end - part.offset, _AT_ONCE)
        if not file.in_memory(part.offset, length):
            return 0
        return syscalls.send_file(self._socket, file.fd, part.offset, length)

    def _read(self, data: bytes | StorageError) -> None:
        self._reading = False
        if not self._items:
            return  # stopped
        part = self._items[0]
        assert isinstance(part, _Part)
        if isinstance(data, StorageError):
            self._failed(str(data))
        elif not data:
            self._failed(f"a file to be sent ends at {part.offset}, expected {part.end - part.offset} bytes more")
        else:
            part.offset += len(data)
            self.size -= len(data)
            self._write(data)
            self.resume()
