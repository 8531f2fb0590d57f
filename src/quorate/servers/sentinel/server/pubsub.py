"""Pub/Sub: the subscriptions of clients to channels and patterns.

Every event is a message on the channel of its name (``+sdown``, ``+switch-master``). A client receives it once for the
channel, and once for each matching pattern. A message is encoded once for all subscribers of a protocol version.
"""

from typing import Protocol

from quorate.servers.sentinel.protocol.glob import GlobPattern
from quorate.servers.sentinel.protocol.resp import Push, Value, encode


class Subscriber(Protocol):
    """A client's connection."""

    protocol: int
    """The RESP version: 2 or 3."""

    def deliver(self, data: bytes) -> None:
        """Send an encoded message."""


class Channels:
    """All subscriptions of one sentinel."""

    def __init__(self) -> None:
        self._channels: dict[bytes, dict[Subscriber, None]] = {}
        self._patterns: dict[bytes, tuple[GlobPattern, dict[Subscriber, None]]] = {}

    @property
    def channels(self) -> int:
        return len(self._channels)

    @property
    def patterns(self) -> int:
        return len(self._patterns)

    def subscribe(self, subscriber: Subscriber, channel: bytes) -> None:
        self._channels.setdefault(channel, {})[subscriber] = None

    def unsubscribe(self, subscriber: Subscriber, channel: bytes) -> None:
        subscribers = self._channels.get(channel, {})
        subscribers.pop(subscriber, None)
        if not subscribers:
            self._channels.pop(channel, None)

    def subscribe_pattern(self, subscriber: Subscriber, pattern: bytes) -> None:
        if pattern not in self._patterns:
            self._patterns[pattern] = GlobPattern(pattern), {}
        self._patterns[pattern][1][subscriber] = None

    def unsubscribe_pattern(self, subscriber: Subscriber, pattern: bytes) -> None:
        found = self._patterns.get(pattern)
        if found is not None:
            found[1].pop(subscriber, None)
            if not found[1]:
                del self._patterns[pattern]

    def publish(self, channel: str, message: str) -> int:
        """Deliver a message to all subscribers. Return the number of deliveries."""
        name = channel.encode("utf-8", "surrogateescape")
        body = message.encode("utf-8", "surrogateescape")
        count = 0
        subscribers = self._channels.get(name)
        if subscribers:
            count += _deliver(subscribers, [b"message", name, body])
        for text, (pattern, followers) in list(self._patterns.items()):
            if pattern.matches(name):
                count += _deliver(followers, [b"pmessage", text, name, body])
        return count


def _deliver(subscribers: dict[Subscriber, None], message: list[Value]) -> int:
    encoded: dict[int, bytes] = {}
    recipients = list(subscribers)  # Copy the list, because a delivery can drop a slow subscriber.
    for subscriber in recipients:
        data = encoded.get(subscriber.protocol)
        if data is None:
            data = encoded[subscriber.protocol] = encode(Push(message), subscriber.protocol)
        subscriber.deliver(data)
    return len(recipients)
