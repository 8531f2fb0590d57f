"""The output queue of a connection that sends file ranges, interleaved with ordinary bytes.

Over plain TCP, sendfile(2) sends as much as the socket accepts at once. In measurements, that costs a quarter of the
CPU time of reading and writing. When the socket is full, the next piece is read and written instead, because the
transport then reports when it has been sent. Ordinary reads and writes are also used with TLS, and for data that is not
in the page cache.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.common.disk import File
from quorate.errors import StorageError
from quorate.runtime.disk.file_disk import DiskFile
from quorate.runtime.process import syscalls

_SENDFILE_MAX_BYTES: Final = 1 << 20
_READ_CHUNK_BYTES: Final = 1 << 17


class _Part:
    """A range of a file, from ``offset`` to ``end``."""

    def __init__(self, file: File, offset: int, end: int) -> None:
        self.file = file
        self.offset = offset
        self.end = end


class FileSender:
    """Sends queued file ranges and bytes in order.

    The transport must request a pause whenever it buffers anything, and its owner must then set ``blocked``.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        write: Callable[[bytes], None],
        encrypted: bool,
        moved: Callable[[], None],
        failed: Callable[[str], None],
    ) -> None:
        """Create an empty queue.

        Args:
            transport: The connection's transport.
            write: Passes bytes to the transport.
            encrypted: True if ``write`` encrypts, which rules out sendfile.
            moved: Called when data was sent or added.
            failed: Called with a reason if a file range cannot be read.
        """
        self._write = write
        self.size = 0
        """The number of bytes not yet passed to the transport."""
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
            elif sent := self._send_zero_copy(item):
                item.offset += sent
                self.size -= sent
            else:
                self._reading = True
                item.file.read(item.offset, min(item.end - item.offset, _READ_CHUNK_BYTES), self._read)
        self._moved()

    def _send_zero_copy(self, part: _Part) -> int:
        """Try sendfile, and return the number of bytes sent."""
        if self._socket < 0 or not isinstance(part.file, DiskFile) or self._transport.get_write_buffer_size():
            return 0
        file = part.file.file
        length = min(part.end - part.offset, _SENDFILE_MAX_BYTES)
        if not file.in_memory(part.offset, length):
            return 0
        return syscalls.send_file(self._socket, file.fd, part.offset, length)

    def _read(self, data: bytes | StorageError) -> None:
        self._reading = False
        if not self._items:
            return  # ``stop`` was called during the read.
        part = self._items[0]
        assert isinstance(part, _Part)
        if isinstance(data, StorageError):
            self._failed(str(data))
        elif not data:
            self._failed(
                f"sendfile: unexpected end of file at {part.offset}, expected {part.end - part.offset} bytes more"
            )
        else:
            part.offset += len(data)
            self.size -= len(data)
            self._write(data)
            self.resume()
