"""The events and consumer offsets of a branch. They are buffered until the branch is prepared."""

import re
import sys
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from quorate.errors import UsageError
from quorate.transactions.writers import running

_TOPIC = re.compile(r"[a-zA-Z0-9._-]{1,249}\Z")
_INT32_MAX = 2**31 - 1
_INT64_MAX = 2**63 - 1
_LIBRDKAFKA_METADATA = re.compile(rb"CGMDv2:(.{4})([^\0]*)\0([^\0]*)\0(?:\x01|\0([^\0]*)\0)\Z", re.DOTALL)
"""The result of confluent-kafka's ``consumer_group_metadata()``: generation, group, member and instance id."""
NOT_A_MEMBER = -2
"""The generation of a consumer that is not in its group.

Client libraries report -1 for such a consumer, but with -1 Kafka would not check the consumer's membership.
"""


class Event(NamedTuple):
    """A record for a topic. ``partition`` and ``timestamp_ms`` are -1 until the branch chooses them."""

    topic: str
    partition: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...]

    @property
    def size(self) -> int:
        """The bytes of the key, the value and the headers."""
        headers = sum(len(name) + len(value or b"") for name, value in self.headers)
        return len(self.key or b"") + len(self.value or b"") + headers


class Group(NamedTuple):
    """A consumer group, and the member that commits offsets. With the defaults, Kafka does not check the member."""

    id: str
    generation: int = -1
    member_id: str = ""
    instance_id: str | None = None


class Offset(NamedTuple):
    """The offset of the next record that a group will consume from a partition."""

    group: Group
    topic: str
    partition: int
    offset: int
    leader_epoch: int = -1
    metadata: str = ""

    @property
    def key(self) -> tuple[str, str, int]:
        return self.group.id, self.topic, self.partition


class Events:
    """The object that ``enlist`` returns for Kafka. Its methods only buffer, so they are not awaited on asyncio."""

    def __init__(self, participant: str) -> None:
        self._participant = participant
        self._events: list[Event] = []
        self._offsets: list[Offset] = []
        self.writers: list[object] = []
        self._sealed = False

    def send(
        self,
        topic: str,
        value: bytes | str | None = None,
        *,
        key: bytes | str | None = None,
        headers: Mapping[str, bytes | str | None] | Iterable[tuple[str, bytes | str | None]] = (),
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> None:
        """Publish a record if the transaction commits. If Kafka refuses the record, the transaction aborts.

        Args:
            topic: The name of an existing topic.
            value: The value, or None for a tombstone. Text is encoded as UTF-8, also in the key and the headers.
            key: The key, which selects the partition as in the Java client. A transaction's records without a key go
                to one partition of their topic.
            headers: The headers, as a mapping or as (name, value) pairs.
            partition: The partition, if the key should not select it.
            timestamp_ms: The timestamp in milliseconds since the Unix epoch. The default is the time of the commit.

        Raises:
            UsageError: An argument is invalid, or the transaction is no longer active.
        """
        self._check_open()
        self.writers.append(running())
        self._events.append(
            Event(
                _topic(topic),
                -1 if partition is None else _number("partition", partition, _INT32_MAX),
                -1 if timestamp_ms is None else _number("timestamp_ms", timestamp_ms, _INT64_MAX),
                _bytes("key", key),
                _bytes("value", value),
                _headers(headers),
            )
        )

    def send_offsets(self, offsets: Mapping[Any, Any] | Iterable[Any], group: Any) -> None:
        """Commit a consumer's offsets if the transaction commits.

        After an AbortedError, the consumer must go back to its committed offsets.

        Args:
            offsets: The offset of the *next* record to consume from each partition. Either a mapping from (topic,
                partition) to a number or an ``OffsetAndMetadata``, or confluent-kafka's list of ``TopicPartition``, as
                ``consumer.position(consumer.assignment())`` returns it. Partitions without a position are skipped.
            group: The result of confluent-kafka's ``consumer_group_metadata()`` or kafka-python's ``group_metadata()``.
                The transaction then aborts if the consumer has lost its partitions, or is not in the group. A consumer
                that uses ``assign`` passes a plain group id, which has no such check.

        Raises:
            UsageError: An argument is invalid, or the transaction is no longer active.
        """
        self._check_open()
        member = _group(group)
        try:
            if isinstance(offsets, Mapping):
                rows = [(topic, partition, position) for (topic, partition), position in offsets.items()]
            else:
                rows = [(one.topic, one.partition, one) for one in offsets if one.offset != _NO_POSITION]
        except TypeError, ValueError, AttributeError:
            raise UsageError(
                f"offsets is {offsets!r}, expected {{(topic, partition): offset}} or confluent-kafka's TopicPartitions"
            ) from None
        self.writers.append(running())
        self._offsets += [_offset(member, *row) for row in rows]

    def mark(self) -> Callable[[], None]:
        """Return a function that discards all events and offsets sent after this call, like a savepoint's rollback."""
        events, offsets = len(self._events), len(self._offsets)

        def undo() -> None:
            del self._events[events:], self._offsets[offsets:]

        return undo

    def clear(self) -> None:
        """Discard all events and offsets that were sent so far."""
        self._check_open()
        del self._events[:], self._offsets[:]

    def seal(self) -> tuple[list[Event], list[Offset]]:
        """Refuse further calls. Return the events, and the last offset of each group and partition."""
        self._sealed = True
        return self._events, list({offset.key: offset for offset in self._offsets}.values())

    def _check_open(self) -> None:
        if self._sealed:
            raise UsageError(f"{self._participant}: the transaction is no longer active, so nothing can be sent in it")


_NO_POSITION = -1001
"""confluent-kafka's OFFSET_INVALID."""


def _topic(topic: object) -> str:
    if not isinstance(topic, str) or not _TOPIC.match(topic):
        raise UsageError(f"{topic!r} is not a valid topic name, expected 1 to 249 of a-z, A-Z, 0-9, '.', '_' and '-'")
    return topic


def _number(what: str, number: object, maximum: int) -> int:
    if not isinstance(number, int) or isinstance(number, bool) or not 0 <= number <= maximum:
        raise UsageError(f"{what} is {number!r}, expected an integer from 0 to {maximum}")
    return int(number)


def _bytes(what: str, data: object) -> bytes | None:
    if data is None:
        return None
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    if not isinstance(data, str):
        raise UsageError(f"{what} is of type {type(data).__name__}, expected bytes, str or None")
    try:
        return data.encode()
    except UnicodeEncodeError as error:
        raise UsageError(f"{what} cannot be encoded as UTF-8: {error.reason}") from None


def _headers(headers: Any) -> tuple[tuple[str, bytes | None], ...]:
    try:
        pairs = [(name, value) for name, value in (headers.items() if isinstance(headers, Mapping) else headers or ())]
    except TypeError, ValueError:
        raise UsageError("headers must be a mapping, or a sequence of (name, value) pairs") from None
    for name, _ in pairs:
        if not isinstance(name, str):
            raise UsageError(f"a header's name is of type {type(name).__name__}, expected str")
        _bytes("a header's name", name)
    return tuple((name, _bytes(f"the header {name!r}", value)) for name, value in pairs)


def _group(group: Any) -> Group:
    if isinstance(group, str) and group:
        return Group(group)
    if isinstance(group, bytes) and (match := _LIBRDKAFKA_METADATA.match(group)):
        name, member, instance = (None if part is None else part.decode() for part in match.groups()[1:])
        found = Group(name or "", int.from_bytes(match[1], sys.byteorder, signed=True), member or "", instance)
    else:
        try:
            found = Group(group.group_id, group.generation_id, group.member_id or "", group.group_instance_id)
        except AttributeError:
            raise UsageError(f"group is {group!r}, expected a consumer's group metadata or a group id") from None
    return found if found.generation >= 0 and found.member_id else found._replace(generation=NOT_A_MEMBER)


def _offset(group: Group, topic: object, partition: object, position: Any) -> Offset:
    """Return the offset for ``position``, which is a number or a client's object with an attribute ``offset``."""
    leader_epoch, metadata = getattr(position, "leader_epoch", None), getattr(position, "metadata", None) or ""
    if not isinstance(metadata, str):
        raise UsageError(f"an offset's metadata is of type {type(metadata).__name__}, expected str")
    return Offset(
        group,
        _topic(topic),
        _number("partition", partition, _INT32_MAX),
        _number(f"the offset of {topic}-{partition}", getattr(position, "offset", position), _INT64_MAX),
        -1 if leader_epoch in (None, -1) else _number("leader_epoch", leader_epoch, _INT32_MAX),
        metadata,
    )
