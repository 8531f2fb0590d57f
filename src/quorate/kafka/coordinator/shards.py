"""The partitions of a coordinator's topic that this broker leads, each with its state: a *shard*."""

from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

from quorate.kafka.coordinator.internal_topics import InternalTopic, partition_of
from quorate.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.kafka.protocol import ErrorCode, KafkaError
from quorate.kafka.replication.replica import PartitionReplica
from quorate.kafka.replication.replica_manager import ReplicaManager

KEY_MAX = 8_191
"""Characters of a key. It goes into records, where its length is an int16 of UTF-8 bytes."""


class CoordinatorShard(Protocol):
    replica: PartitionReplica
    leader_epoch: int
    loaded: bool

    def close(self) -> None:
        """This broker leads the partition no longer: whoever waits is told NOT_COORDINATOR."""


S = TypeVar("S", bound=CoordinatorShard)


class CoordinatorShards(Generic[S]):
    """``by_partition`` has them by partition."""

    def __init__(
        self,
        topic: InternalTopic,
        image: MetadataImage,
        replicas: ReplicaManager,
        begin: Callable[[PartitionReplica], S],
    ) -> None:
        """``begin`` makes the state of a partition that this broker leads since now."""
        self.by_partition: dict[int, S] = {}
        self._topic = topic
        self._image = image
        self._replicas = replicas
        self._begin = begin

    def for_key(self, key: str) -> S:
        """Where the key belongs.

        Raises KafkaError: NOT_COORDINATOR if another broker has it; COORDINATOR_LOAD_IN_PROGRESS.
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

    def metadata_changed(self, delta: MetadataDelta) -> None:
        """To be told after the replicas. A registration of this broker may be what gives it its replicas, so changes of brokers count too."""
        if delta.is_snapshot or delta.brokers or delta.deleted or self._topic.name in delta.topics:
            self.update()

    def update(self) -> None:
        """Load the partitions that this broker has begun to lead, and close those that it leads no more."""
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
