"""The broker's settings for groups. Mirrors Kafka's ``GroupCoordinatorConfig``."""

from collections.abc import Callable
from typing import Any

from quorate.servers.kafka.config import definitions, groups
from quorate.servers.kafka.metadata.image import GROUP, MetadataImage


class GroupSettings:
    """The settings of the group coordinator. Times are in milliseconds."""

    def __init__(self, get: Callable[[str], Any]) -> None:
        """Read the settings with ``get`` (``DynamicBrokerConfig.get``), which takes Kafka's name of a setting."""
        self._get = get
        self.safeguards: bool = get("quorate.safeguards")
        self.min_session_timeout: int = get("group.min.session.timeout.ms")
        self.max_session_timeout: int = get("group.max.session.timeout.ms")
        self.initial_rebalance_delay: int = get("group.initial.rebalance.delay.ms")
        self.max_size: int = get("group.max.size")
        """The maximum number of members of a classic group."""
        self.max_consumers: int = get("group.consumer.max.size")
        """The maximum number of members of a consumer group."""
        self.migration: str = get("group.consumer.migration.policy").lower()
        """How a group with members may change protocol: ``upgrade``, ``downgrade``, ``bidirectional``, ``disabled``."""
        self.assignors = definitions.assignor_names(get("group.consumer.assignors"))
        """The names of the assignors that members of consumer groups may choose. The first is the default."""
        self.consumer_protocol = "consumer" in get("group.coordinator.rebalance.protocols")
        """Whether the consumer protocol (KIP-848) is enabled."""
        self.max_metadata: int = get("offset.metadata.max.bytes")
        """The maximum length, in characters, of the metadata that a client stores with an offset."""
        self.load_buffer: int = get("offsets.load.buffer.size")
        """The bytes per read when a partition is loaded."""
        self.codec: int = get("offsets.topic.compression.codec")
        """The id of the codec for the coordinator's batches."""
        self.commit_timeout: int = get("offsets.commit.timeout.ms")
        """The time that a write waits for the replicas before the client gets an error."""
        self.retention: int = get("offsets.retention.minutes") * 60_000
        """The time for which an offset is kept after its last commit, or after the last member has left."""
        self.expiry_interval: int = get("offsets.retention.check.interval.ms")
        self.partitions: int = get("offsets.topic.num.partitions")
        self.replication_factor: int = get("offsets.topic.replication.factor")
        self.segment_bytes: int = get("offsets.topic.segment.bytes")

    def of_group(self, image: MetadataImage, group: str, name: str) -> int:
        """Return a group's setting, such as ``consumer.session.timeout.ms``, or else the broker's default."""
        return groups.effective(image.config(GROUP, group), name, self._get)
