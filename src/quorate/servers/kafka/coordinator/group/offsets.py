"""The committed offsets of the groups in one partition of ``__consumer_offsets``.

An offset that a transaction commits is *pending*. It takes effect when the transaction commits, and is dropped when it
aborts. If the same offset was also committed outside a transaction in the meantime, the later record in the log wins.
So the result does not depend on when the log was compacted.
"""

from collections.abc import Iterator

from quorate.servers.kafka.metadata.image import MetadataImage

NO_OFFSET = -1


class CommittedOffset:
    """A committed offset. Times are milliseconds of the wall clock. ``leader_epoch`` is -1 if the client sent none."""

    __slots__ = ("commit_time", "expiry_time", "leader_epoch", "metadata", "offset", "record", "topic_id")

    def __init__(
        self,
        offset: int,
        leader_epoch: int,
        metadata: str,
        commit_time: int,
        expiry_time: int = -1,
        topic_id: bytes = b"",
    ) -> None:
        self.offset = offset
        self.leader_epoch = leader_epoch
        self.metadata = metadata
        self.commit_time = commit_time
        self.expiry_time = expiry_time
        """The expiry time that an old client has requested, or -1 for the broker's retention."""
        self.topic_id = topic_id
        """The topic's id (16 bytes), or empty if the record has none."""
        self.record = -1
        """The offset of this commit's record in the log."""


TopicOffsets = dict[str, dict[int, CommittedOffset]]
Key = tuple[str, str, int]
"""A group id, a topic name and a partition index."""
_EMPTY: TopicOffsets = {}


class OffsetStore:
    """The committed and the pending offsets of one shard."""

    __slots__ = ("_groups", "_pending", "_producers")

    def __init__(self) -> None:
        self._groups: dict[str, TopicOffsets] = {}
        self._pending: dict[int, dict[Key, CommittedOffset]] = {}
        """The offsets of open transactions, by producer id."""
        self._producers: dict[str, dict[Key, set[int]]] = {}
        """The producer ids that have a pending offset, by group and key."""

    def count(self) -> int:
        """Return the number of committed offsets of all groups."""
        return sum(len(partitions) for topics in self._groups.values() for partitions in topics.values())

    def of_group(self, group: str) -> TopicOffsets:
        """Return the group's committed offsets. The caller must not change them."""
        return self._groups.get(group, _EMPTY)

    def get(self, key: Key) -> CommittedOffset | None:
        group, topic, partition = key
        return self._groups.get(group, _EMPTY).get(topic, {}).get(partition)

    def groups(self) -> Iterator[str]:
        return iter(self._groups)

    def put(self, key: Key, offset: CommittedOffset) -> None:
        """Store a committed offset, unless the current one comes from a later record."""
        group, topic, partition = key
        partitions = self._groups.setdefault(group, {}).setdefault(topic, {})
        present = partitions.get(partition)
        if present is None or present.record <= offset.record:
            partitions[partition] = offset

    def remove(self, key: Key) -> None:
        """Apply a tombstone, which also removes the pending offsets for this key."""
        group, topic, partition = key
        topics = self._groups.get(group)
        if topics is not None and topic in topics:
            topics[topic].pop(partition, None)
            if not topics[topic]:
                del topics[topic]
                if not topics:
                    del self._groups[group]
        if self.unstable(key):
            for producer_id in self._take_producers(key):
                del self._pending[producer_id][key]

    # ---- transactions

    def put_pending(self, producer_id: int, key: Key, offset: CommittedOffset) -> None:
        self._pending.setdefault(producer_id, {})[key] = offset
        self._producers.setdefault(key[0], {}).setdefault(key, set()).add(producer_id)

    def end(self, producer_id: int, commit: bool) -> None:
        """Commit or drop the producer's pending offsets, once its transaction marker is in the log."""
        for key, offset in self._pending.pop(producer_id, {}).items():
            producers = self._producers[key[0]][key]
            producers.remove(producer_id)
            if not producers:
                self._take_producers(key)
            if commit:
                self.put(key, offset)

    def _take_producers(self, key: Key) -> set[int]:
        """Remove and return the ids of the producers that have a pending offset for this key."""
        keys = self._producers[key[0]]
        if len(keys) == 1:
            del self._producers[key[0]]
        return keys.pop(key)

    def unstable(self, key: Key) -> bool:
        """Return whether an open transaction may still change this offset."""
        return key in self._producers.get(key[0], ())

    def in_transaction(self, group: str) -> bool:
        return group in self._producers

    def pending_of(self, group: str) -> set[Key]:
        return set(self._producers.get(group, ()))


def topic_deleted(image: MetadataImage, topic: str, offset: CommittedOffset) -> bool:
    """Return whether the offset's topic has been deleted, even if a newer topic has the same name."""
    found = image.topics.get(topic)
    return found is None or (bool(offset.topic_id) and offset.topic_id != found.id)
