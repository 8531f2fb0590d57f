"""The framing of requests and responses: an int32 length, followed by that many bytes."""

from collections import deque
from struct import Struct

from quorate.errors import RemoteProtocolError

_LENGTH = Struct(">i")


class FrameReader:
    """A buffer that splits a byte stream into frames.

    ``complete`` holds the received frames without their lengths. The owner pops them from the left. Memory is allocated
    as bytes arrive, never for an announced length. Each byte is copied once.
    """

    __slots__ = ("_missing", "_pieces", "_size", "buffered_bytes", "complete", "max_bytes")

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self._pieces: list[bytes | memoryview] = []
        """The received parts of the incomplete frame, or of its length."""
        self._missing = 0
        """The bytes of that frame that are still missing, or 0 while its length is unknown."""
        self._size = 0
        self.buffered_bytes = 0
        """The bytes of the incomplete frame that have been received."""
        self.complete: deque[bytes] = deque()

    @property
    def incomplete(self) -> bool:
        """Whether a frame has been partly received."""
        return bool(self._missing or self._pieces)

    def add(self, data: bytes) -> None:
        """Add received bytes. Raises RemoteProtocolError for an invalid frame length."""
        at, end = 0, len(data)
        missing = self._missing
        if missing:
            if end < missing:
                self._pieces.append(data)
                self._missing -= end
                self.buffered_bytes += end
                return
            self._pieces.append(memoryview(data)[:missing])
            self.complete.append(b"".join(self._pieces))
            self._pieces = []
            self._missing = self.buffered_bytes = 0
            at = missing
        elif self._pieces:
            data = bytes(self._pieces.pop()) + data
            end = len(data)
        while end - at >= 4:
            (size,) = _LENGTH.unpack_from(data, at)
            if not 0 < size <= self.max_bytes:
                raise RemoteProtocolError(f"invalid frame size {size}, expected 1 to {self.max_bytes}")
            at += 4
            if end - at < size:
                if at < end:
                    self._pieces.append(memoryview(data)[at:])
                self._size = size
                self._missing = size - (end - at)
                self.buffered_bytes = end - at
                return
            self.complete.append(data[at : at + size])
            at += size
        if at < end:
            self._pieces.append(data[at:])

    def take(self) -> bytes:
        """Remove and return all buffered bytes, as they were received."""
        parts = [_LENGTH.pack(len(frame)) + frame for frame in self.complete]
        data = b"".join([*parts, _LENGTH.pack(self._size) if self._missing else b"", *self._pieces])
        self.clear()
        return data

    def clear(self) -> None:
        self._pieces = []
        self._missing = self.buffered_bytes = 0
        self.complete.clear()
