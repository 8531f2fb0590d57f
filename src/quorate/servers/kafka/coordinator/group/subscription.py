"""The only part of a classic member's opaque metadata that the coordinator reads: the subscribed topics."""

from collections.abc import Iterable
from struct import Struct

from quorate.errors import RemoteProtocolError

CONSUMER = "consumer"
"""The protocol type of Kafka's consumers."""

_HEAD = Struct(">hi")
_LENGTH = Struct(">h")


def all_subscribed_topics(subscriptions: Iterable[bytes]) -> frozenset[str]:
    """Return the topics of all subscriptions. Raises RemoteProtocolError as ``subscribed_topics`` does.

    Most members list the same topics, so a list that equals the previous one is not decoded again.
    """
    found: set[str] = set()
    previous: bytes | None = None
    for metadata in subscriptions:
        if previous is None or not metadata.startswith(previous):
            topics = subscribed_topics(metadata)
            found.update(topics)
            previous = metadata[: _HEAD.size + len(topics) * _LENGTH.size + len("".join(topics).encode())]
    return frozenset(found)


def subscribed_topics(metadata: bytes) -> list[str]:
    """Return the topics of a ``ConsumerProtocolSubscription``.

    Every version begins with the fields of version 0, and only these are read.

    Raises:
        RemoteProtocolError: The metadata is not a subscription.
    """
    if len(metadata) < _HEAD.size:
        raise RemoteProtocolError(f"subscription too short: {len(metadata)} bytes, need {_HEAD.size}")
    version, count = _HEAD.unpack_from(metadata)
    if version < 0 or count < 0 or count * _LENGTH.size > len(metadata):
        raise RemoteProtocolError(f"subscription of version {version} claims {count} topics in {len(metadata)} bytes")
    at = _HEAD.size
    topics = []
    for _ in range(count):
        start = at + _LENGTH.size
        if start > len(metadata):
            raise RemoteProtocolError(f"subscription is truncated at byte {len(metadata)}, in the topic list")
        at = start + _LENGTH.unpack_from(metadata, at)[0]
        if not start <= at <= len(metadata):
            raise RemoteProtocolError(f"topic at byte {start} of a subscription ends at byte {at} of {len(metadata)}")
        try:
            topics.append(str(metadata[start:at], "utf-8"))
        except UnicodeDecodeError:
            raise RemoteProtocolError(f"topic at byte {start} of a subscription is not UTF-8") from None
    return topics
