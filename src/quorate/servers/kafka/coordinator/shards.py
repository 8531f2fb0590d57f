"""The shards of a coordinator: one for each partition of its internal topic that this broker leads."""

from collections.abc import Callable
from typing import Protocol

from quorate.servers.kafka.coordinator.internal_topics import InternalTopic, partition_of
from quorate.servers.kafka.coordinator.loader import CoordinatorLoader
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

KEY_MAX = 8_191
"""The maximum length of a key in characters. Records store its length in UTF-8 bytes as an int16."""


class CoordinatorShard(Protocol):
    """A coordinator's state for one partition during one leader epoch."""

    replica: PartitionReplica
    leader_epoch: int
    loaded: bool
    loader: CoordinatorLoader

    def close(self) -> None:
        """Stop, because this broker no longer leads the partition. Pending requests get NOT_COORDINATOR."""


class CoordinatorShards[S: CoordinatorShard]:
    """Creates and closes shards as this broker gains and loses the leadership of their partitions."""

    def __init__(
        self,
        topic: InternalTopic,
        image: MetadataImage,
        replicas: ReplicaManager,
        begin: Callable[[PartitionReplica], S],
    ) -> None:
        """Start without shards. ``begin`` creates the shard of a partition that this broker has begun to lead."""
        self.by_partition: dict[int, S] = {}
        self._topic = topic
        self._image = image
        self._replicas = replicas
        self._begin = begin

    def for_key(self, key: str) -> S:
        """Return the shard that a group id or transactional id belongs to.

        Raises:
            KafkaError: NOT_COORDINATOR if another broker has it, COORDINATOR_LOAD_IN_PROGRESS, or INVALID_REQUEST if
                the key is too long.
        """
        if len(key) > KEY_MAX:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        topic = self._image.topics.get(self._topic.name)
        shard = self.by_partition.get(
            partition_of(key, self._topic.partitions if topic is None else len(topic.partitions))
        )
        if shard is None:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        if not shard.loaded:
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        return shard

    def unloadable(self) -> list[str]:
        """Return the partitions whose load has failed, and has not succeeded since."""
        shards = self.by_partition.values()
        return [shard.replica.log.folder for shard in shards if shard.loader.has_failed and not shard.loaded]

    def metadata_changed(self, delta: MetadataDelta) -> None:
        """Follow the metadata. Call this after the replicas have seen the change.

        A change of brokers also causes an update, because this broker may not get its replicas until its own
        registration appears in the metadata.
        """
        if delta.is_snapshot or delta.brokers or delta.deleted or self._topic.name in delta.topics:
            self.update()

    def update(self) -> None:
        """Load the partitions that this broker has begun to lead, and close those that it no longer leads."""
        name = self._topic.name
        topic = self._image.topics.get(name)
        for number in sorted({*self.by_partition, *range(0 if topic is None else len(topic.partitions))}):
            replica = self._replicas.find(name, number)
            if replica is not None and not replica.partition.leading:
                replica = None
            shard = self.by_partition.get(number)
            if shard is not None:
                if replica is shard.replica and replica.partition.leader_epoch == shard.leader_epoch:
                    continue
                shard.close()
                del self.by_partition[number]
            if replica is not None:
                self.by_partition[number] = self._begin(replica)

    def close(self) -> None:
        for shard in self.by_partition.values():
            shard.close()
        self.by_partition.clear()
