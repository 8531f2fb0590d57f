"""What a broker's configuration says of groups."""

from collections.abc import Callable
from typing import Any

from quorate.kafka.metadata.image import GROUP, MetadataImage


class GroupSettings:
    """Times are in milliseconds."""

    __slots__ = (
        "_get",
        "commit_timeout",
        "consumer_session_timeout",
        "expiry_interval",
        "initial_rebalance_delay",
        "load_buffer",
        "max_consumers",
        "max_metadata",
        "max_session_timeout",
        "max_size",
        "migration",
        "min_session_timeout",
        "partitions",
        "replication_factor",
        "retention",
        "segment_bytes",
    )

    def __init__(self, get: Callable[[str], Any]) -> None:
        """``get``: ``ServerConfig.get``, the value of a broker's setting by Kafka's name."""
        self._get = get
        self.min_session_timeout: int = get("group.min.session.timeout.ms")
        self.max_session_timeout: int = get("group.max.session.timeout.ms")
        self.initial_rebalance_delay: int = get("group.initial.rebalance.delay.ms")
        self.max_size: int = get("group.max.size")
        """Members of one group."""
        self.max_consumers: int = get("group.consumer.max.size")
        """Members of one group of the newer protocol."""
        self.migration: str = get("group.consumer.migration.policy").lower()
        """Whether groups with members change their protocol: ``upgrade`` to the newer one, ``downgrade``, ``bidirectional``, ``disabled``."""
        self.consumer_session_timeout: int = get("group.consumer.session.timeout.ms")
        self.max_metadata: int = get("offset.metadata.max.bytes")
        """Characters that a client may store with an offset."""
        self.load_buffer: int = get("offsets.load.buffer.size")
        """Bytes that are read at a time when a partition is loaded."""
        self.commit_timeout: int = get("offsets.commit.timeout.ms")
        """How long a client waits for the replicas."""
        self.retention: int = get("offsets.retention.minutes") * 60_000
        """How long an offset lives without a commit or without members."""
        self.expiry_interval: int = get("offsets.retention.check.interval.ms")
        self.partitions: int = get("offsets.topic.num.partitions")
        self.replication_factor: int = get("offsets.topic.replication.factor")
        self.segment_bytes: int = get("offsets.topic.segment.bytes")

    def of_group(self, image: MetadataImage, group: str, name: str) -> int:
        """A group's own setting, such as ``consumer.session.timeout.ms``, or the brokers'."""
        value = image.config(GROUP, group).get(name)
        return self._get(f"group.{name}") if value is None else int(value)
