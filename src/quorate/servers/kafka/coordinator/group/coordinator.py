"""The group coordinator of one broker. Mirrors Kafka's ``GroupCoordinatorService``.

It has one shard for each partition of ``__consumer_offsets`` that the broker leads.
"""

from collections.abc import Callable

from quorate.common.environment import Environment
from quorate.servers.kafka.coordinator.find_coordinator import GROUP, FindCoordinatorApi
from quorate.servers.kafka.coordinator.group.consumer.topics import TopicResolver
from quorate.servers.kafka.coordinator.group.handlers.admin import GroupAdminApis
from quorate.servers.kafka.coordinator.group.handlers.consumer_group import ConsumerGroupApis
from quorate.servers.kafka.coordinator.group.handlers.membership import MembershipApis
from quorate.servers.kafka.coordinator.group.handlers.offset_commit import OffsetCommitApis
from quorate.servers.kafka.coordinator.group.handlers.offset_fetch import OffsetFetchApis
from quorate.servers.kafka.coordinator.group.offsets import topic_deleted
from quorate.servers.kafka.coordinator.group.settings import GroupSettings
from quorate.servers.kafka.coordinator.group.shard import GroupShard
from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC, InternalTopic
from quorate.servers.kafka.coordinator.shards import CoordinatorShards
from quorate.servers.kafka.coordinator.transaction_verification import AddPartitionsToTxnManager
from quorate.servers.kafka.coordinator.turn_queue import TurnQueue
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.network.request import Handler
from quorate.servers.kafka.protocol import Api
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_manager import ReplicaManager


class GroupCoordinator:
    """The owner of the group shards and their handlers.

    It must get metadata changes after ``replicas``, so that every partition that this broker leads has its replica.
    """

    def __init__(
        self,
        env: Environment,
        settings: GroupSettings,
        image: MetadataImage,
        replicas: ReplicaManager,
        verifier: AddPartitionsToTxnManager,
        finder: FindCoordinatorApi,
        batcher: WriteBatcher,
        cluster_time: Callable[[], int],
    ) -> None:
        self.env = env
        self._turns = TurnQueue(env)
        self.settings = settings
        self.verifier = verifier
        self._batcher = batcher
        self._cluster_time = cluster_time
        self.image = image
        self.topics = TopicResolver(image)
        topic = InternalTopic(
            OFFSETS_TOPIC,
            settings.partitions,
            settings.replication_factor,
            settings.segment_bytes,
            compression_type="producer",
        )
        self.shards: CoordinatorShards[GroupShard] = CoordinatorShards(topic, self.image, replicas, self._begin)
        self._membership = MembershipApis(env, settings, self.topics, self.shards)
        finder.add(GROUP, topic)

    def handlers(self) -> dict[Api, Handler]:
        return {
            **self._membership.handlers(),
            **ConsumerGroupApis(self.env, self.settings, self.image, self.topics, self.shards).handlers(),
            **OffsetCommitApis(self.env, self.settings, self.image, self.shards, self.verifier).handlers(),
            **OffsetFetchApis(self.image, self.shards).handlers(),
            **GroupAdminApis(self.shards).handlers(),
        }

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        self.topics.metadata_changed(delta)
        self.shards.metadata_changed(delta)
        if delta.is_snapshot or delta.deleted:
            # Delete only the offsets of topics that are gone. A tombstone also removes any newer offset whose write is
            # still in flight. That is safe here, because no newer offset can exist for these topics.
            deleted = {topic.name for topic in delta.deleted.values()}
            known = set(image.topics) if delta.is_snapshot else image.topics
            for shard in self.shards.by_partition.values():
                if shard.loaded:
                    shard.topics_deleted(lambda name: name in deleted or name not in known)

    def _begin(self, replica: PartitionReplica) -> GroupShard:
        return GroupShard(
            self.env,
            self._turns,
            self.settings,
            self.topics,
            replica,
            self._loaded,
            self._membership.rejoin,
            self._batcher,
            cluster_time=self._cluster_time,
        )

    def _loaded(self, shard: GroupShard) -> None:
        # Delete the offsets of deleted topics. The topic of every loaded offset was in the metadata before this broker
        # became the leader, so a missing topic has been deleted since. Skip the keys that are in an open transaction:
        # it may hold an offset for a newer topic with the same name, which the tombstone would remove too.
        shard.delete_offsets_if(
            lambda key, offset: topic_deleted(self.image, key[1], offset) and not shard.offsets.unstable(key)
        )

    def stop(self) -> None:
        """Close all shards. Pending requests get NOT_COORDINATOR."""
        self.shards.close()
