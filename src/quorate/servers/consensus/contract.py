"""The interface that every replication core implements, so that any core can replicate any state machine.

A core does no I/O and reads no clock. Its driver calls:

- ``tick(now)`` at or after ``deadline()``, with ``now`` in nanoseconds;
- ``receive(sender, message)`` for a message from the channel ``sender``, after a ``tick`` with its arrival time;
- ``propose(...)`` on a leader, for each payload to replicate;
- ``persisted(token)`` when the write with that token and all earlier writes are durable.

After any number of these calls, ``drain()`` returns their output: writes, messages and committed entries. One drain may
carry hundreds of proposals. One fsync covers them, and one socket write carries their replies.

``deadline()`` returns NEVER if no ``tick`` is needed.

The core, not the driver, enforces durability. A message that makes a promise (a vote, an acknowledgement, an accepted
epoch) is queued with the token of the write that it depends on. It stays in the :class:`Outbox` until ``persisted``
reports that write, so a driver cannot send it too early.
"""

from collections import deque
from typing import Final

NEVER: Final = -1
"""A deadline that never expires."""


class Outbox[Message]:
    """Outgoing messages, in order per channel. A message that depends on a write is held until the write is durable."""

    __slots__ = ("_durable", "_held", "_issued", "_ready")

    def __init__(self) -> None:
        self._ready: dict[int, list[Message]] = {}
        self._held: deque[tuple[int, int, Message]] = deque()
        self._issued = 0
        self._durable = 0

    def token(self) -> int:
        """Return a token for a write that is about to go to the driver. Tokens increase in write order."""
        self._issued += 1
        return self._issued

    @property
    def issued(self) -> int:
        """The newest token. A message that is held on it waits for all writes so far."""
        return self._issued

    @property
    def durable(self) -> int:
        """The token of the newest durable write."""
        return self._durable

    def send(self, channel: int, message: Message) -> None:
        """Send a message that does not depend on any write."""
        queue = self._ready.get(channel)
        if queue is None:
            self._ready[channel] = [message]
        else:
            queue.append(message)

    def send_after(self, token: int, channel: int, message: Message) -> None:
        """Send a message once the write with ``token`` is durable."""
        if token <= self._durable:
            self.send(channel, message)
        else:
            assert not self._held or self._held[-1][0] <= token, "messages must be held in the order of their writes"
            self._held.append((token, channel, message))

    def persisted(self, token: int) -> None:
        """Record that all writes up to ``token`` are durable, and release the messages that waited for them."""
        assert self._durable <= token <= self._issued, f"token {token} outside {self._durable}..{self._issued}"
        self._durable = token
        held = self._held
        while held and held[0][0] <= token:
            _, channel, message = held.popleft()
            self.send(channel, message)

    def forget(self, channel: int) -> None:
        """Drop all messages for a closed channel."""
        self._ready.pop(channel, None)
        if self._held:
            self._held = deque(item for item in self._held if item[1] != channel)

    def take(self) -> dict[int, list[Message]]:
        """Remove and return the messages that are ready, by channel."""
        # Replace an empty dict too: messages that the caller sends while it iterates must not appear in it.
        ready, self._ready = self._ready, {}
        return ready
