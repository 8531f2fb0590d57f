"""Finds the messages in the bytes of a connection."""

from collections.abc import Callable
from typing import Final

from quorate.faults.adapter import MALFORMED, AnyAdapter

MESSAGE_MAX: Final = 16 << 20
"""The size of the largest request into which a fault can be injected.

A larger size may also mean that the bytes are not a length at all, as with ZooKeeper's four-letter commands.
"""
_BUDGET: Final = 64 << 20
_UNCOUNTED_BYTES: Final = 64 << 10
"""Each connection may buffer this much outside the budget, so that rules always apply to small requests."""


class InputBudget:
    """Limits the memory that a group of connections uses for incomplete requests.

    A request that does not fit is forwarded immediately, without a fault.
    """

    def __init__(self) -> None:
        self._held: dict[object, int] = {}

    def reserve(self, owner: object, size: int) -> bool:
        """Reserve ``size`` bytes for a connection, in place of its previous reservation.

        Return False, and reserve nothing, if there is no room.
        """
        self.release(owner)
        if size > _UNCOUNTED_BYTES:
            if sum(self._held.values()) + size > _BUDGET:
                return False
            self._held[owner] = size
        return True

    def release(self, owner: object) -> None:
        """End the reservation of a connection, if it has one."""
        self._held.pop(owner, None)


class Messages:
    """Cuts one direction of a connection into messages."""

    def __init__(self, size_of: Callable[[bytearray], int], adapter: AnyAdapter) -> None:
        self._size_of, self._adapter = size_of, adapter
        self._size = 0
        self.buffer = bytearray()
        self.rest = 0
        """The number of bytes that are still missing from a message whose start ``take`` has already returned."""

    def take(self, *, incomplete: bool = False) -> tuple[bytes, bool]:
        """Remove the next message from the buffer. Return its bytes, and whether they are the start of a message.

        The flag is False for bytes that cannot be parsed, such as the rest of a large message. The bytes are empty if
        more input is needed. With ``incomplete``, the start of a message is returned without waiting for the rest.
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

    def take_start(self) -> tuple[bytes, bool]:
        """Take the start of an incomplete message.

        If its size is still unknown, the next message cannot be located, so the connection becomes opaque.
        """
        if not self._size:
            self._adapter.opaque = True
        return self.take(incomplete=True)

    def put_back(self, message: bytes) -> None:
        """Undo the ``take`` of a whole message."""
        self.buffer[:0] = message
        self._size = len(message)
