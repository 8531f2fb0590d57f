"""Cuts a stream into frames: an int32 length, then so many bytes. Requests and responses travel alike."""

from collections import deque
from struct import Struct

from quorate.errors import RemoteProtocolError

_LENGTH = Struct(">i")


class FrameReader:
    """``whole``: frames that have come, without their lengths; the owner takes them from the left.

    Memory is taken as bytes come, never for a length that was only announced. Every byte is copied once.
    """

    __slots__ = ("_missing", "_pieces", "_size", "complete", "max_bytes")

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self._pieces: list[bytes | memoryview] = []
        """Of the frame that is incomplete, or of its length."""
        self._missing = 0
        """Bytes of that frame that are to come; 0 while its length is not known."""
        self._size = 0
        self.complete: deque[bytes] = deque()

    @property
    def incomplete(self) -> bool:
        """A frame has come in part."""
        return bool(self._missing or self._pieces)

    @property
    def buffered_bytes(self) -> int:
        """Bytes that have come of the incomplete frame."""
        return self._size - self._missing if self._missing else 0

    def add(self, data: bytes) -> None:
        """Raises RemoteProtocolError for a length that no frame has."""
        at, end = 0, len(data)
        missing = self._missing
        if missing:
            if end < missing:
                self._pieces.append(data)
                self._missing -= end
                return
            self._pieces.append(memoryview(data)[:missing])
            self.complete.append(b"".join(self._pieces))
            self._pieces = []
            self._missing = 0
            at = missing
        elif self._pieces:
            data = bytes(self._pieces.pop()) + data
            end = len(data)
        while end - at >= 4:
            (size,) = _LENGTH.unpack_from(data, at)
            if not 0 < size <= self.max_bytes:
                raise RemoteProtocolError(f"a frame of {size} bytes, expected 1 to {self.max_bytes}")
            at += 4
            if end - at < size:
                if at < end:
                    self._pieces.append(memoryview(data)[at:])
                self._size = size
                self._missing = size - (end - at)
                return
            self.complete.append(data[at : at + size])
            at += size
        if at < end:
            self._pieces.append(data[at:])

    def clear(self) -> None:
        self._pieces = []
        self._missing = 0
        self.complete.clear()
