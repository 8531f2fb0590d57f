"""The internal topics that hold the coordinators' state, and the mapping of a key to one of their partitions."""

from functools import lru_cache

from quorate.common.java_hashes import java_hash
from quorate.servers.kafka.protocol import Message

OFFSETS_TOPIC = "__consumer_offsets"
STATE_TOPIC = "__transaction_state"

_cached_hash = lru_cache(maxsize=4096)(java_hash)
"""The hash is cached, because every request of a group or a transaction needs the hash of its id."""
_CACHED_MAX = 256
"""The length of the longest key to cache, which bounds the cache's memory."""


def partition_of(key: str, partitions: int) -> int:
    """Return the partition of an internal topic that ``key`` belongs to."""
    value = _cached_hash(key) if len(key) <= _CACHED_MAX else java_hash(key)
    # Integer.MIN_VALUE has no positive counterpart, so Kafka uses 0 for it.
    return (0 if value == -(1 << 31) else abs(value)) % partitions


class InternalTopic:
    """A topic in which a coordinator keeps its state. It is created on first use."""

    def __init__(self, name: str, partitions: int, replication_factor: int, segment_bytes: int, **configs: str) -> None:
        """Describe the topic. ``configs`` are additional topic configs, with ``_`` in place of ``.``."""
        self.name = name
        self.partitions = partitions
        self.replication_factor = replication_factor
        self.configs = {"cleanup.policy": "compact", "segment.bytes": str(segment_bytes)}
        self.configs.update((key.replace("_", "."), value) for key, value in configs.items())

    def create_topics_entry(self) -> Message:
        """Return the topic's entry for a CreateTopics request."""
        return {
            "name": self.name,
            "num_partitions": self.partitions,
            "replication_factor": self.replication_factor,
            "assignments": [],
            "configs": [{"name": name, "value": value} for name, value in self.configs.items()],
        }
