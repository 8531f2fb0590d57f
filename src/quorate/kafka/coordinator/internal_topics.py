"""The internal topics that hold the coordinators' state, and the mapping of a key to one of their partitions."""

from quorate.kafka.protocol import Message

OFFSETS_TOPIC = "__consumer_offsets"
STATE_TOPIC = "__transaction_state"


def java_hash(text: str) -> int:
    """``String.hashCode``: over UTF-16, as a signed 32-bit number."""
    value = 0
    if text.isascii():
        for unit in text.encode():
            value = (31 * value + unit) & 0xFFFFFFFF
    else:
        units = text.encode("utf-16-be", "surrogatepass")
        for at in range(0, len(units), 2):
            value = (31 * value + (units[at] << 8 | units[at + 1])) & 0xFFFFFFFF
    return value - (value >> 31 << 32)


def partition_of(key: str, partitions: int) -> int:
    """The partition of a coordinator's topic that ``key`` belongs to."""
    value = java_hash(key)
    # Java's least integer has no positive counterpart; Kafka takes 0 for it.
    return (0 if value == -(1 << 31) else abs(value)) % partitions


class InternalTopic:
    """A topic in which coordinators keep their state; it is made at its first use."""

    __slots__ = ("configs", "name", "partitions", "replication_factor")

    def __init__(self, name: str, partitions: int, replication_factor: int, segment_bytes: int, **configs: str) -> None:
        """``configs``: further ones, with ``_`` for ``.``."""
        self.name = name
        self.partitions = partitions
        self.replication_factor = replication_factor
        self.configs = {"cleanup.policy": "compact", "segment.bytes": str(segment_bytes)}
        self.configs.update((key.replace("_", "."), value) for key, value in configs.items())

    def create_topics_entry(self) -> Message:
        """A row of CreateTopics."""
        return {
            "name": self.name,
            "num_partitions": self.partitions,
            "replication_factor": self.replication_factor,
            "assignments": [],
            "configs": [{"name": name, "value": value} for name, value in self.configs.items()],
        }
