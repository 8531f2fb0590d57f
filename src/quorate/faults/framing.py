"""Finds the messages in the bytes of a connection."""

from collections.abc import Callable
from typing import Final

from quorate.faults.adapter import MALFORMED, AnyAdapter

MESSAGE_MAX: Final = 16 << 20
"""No rule applies to a larger request, which may also be something else, such as a four-letter word."""


class Messages:
    """Cuts one direction of a connection into messages."""

    def __init__(self, size_of: Callable[[bytearray], int], adapter: AnyAdapter) -> None:
        self._size_of, self._adapter = size_of, adapter
        self._size = 0
        self.buffer = bytearray()
        self.rest = 0
        """The bytes that are still to come of a message whose start has been taken."""

    def take(self, *, incomplete: bool = False) -> tuple[bytes, bool]:
        """Remove the next message, and return it with True. Bytes that cannot be inspected come with False.

        The result is empty if more bytes are needed. With ``incomplete``, the start of a message is enough.
        """
        buffer = self.buffer
        if buffer and not (self._size or self.rest or self._adapter.opaque):
            try:
                self._size = self._size_of(buffer)
            except MALFORMED:
                self._adapter.opaque = True
            if not self._size and len(buffer) > MESSAGE_MAX:
                self._adapter.opaque = True
        starts = not (self.rest or self._adapter.opaque)
        if starts:
            if not self._size or (len(buffer) < self._size <= MESSAGE_MAX and not incomplete):
                return b"", False
            self.rest, self._size = self._size, 0
        data = bytes(memoryview(buffer)[: self.rest or None])
        del buffer[: len(data)]
        self.rest = max(self.rest - len(data), 0)
        return data, starts

    def put_back(self, message: bytes) -> None:
        """Undo the ``take`` of a whole message."""
        self.buffer[:0] = message
        self._size = len(message)
