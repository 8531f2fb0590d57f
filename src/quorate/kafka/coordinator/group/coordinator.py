"""The group coordinator of one broker: which partitions of ``__consumer_offsets`` it leads, and so which groups are its own."""

from quorate.common.environment import Environment
from quorate.kafka.coordinator.find_coordinator import GROUP, Finder
from quorate.kafka.coordinator.group.consumer.topics import Topics
from quorate.kafka.coordinator.group.handlers.admin import Administration
from quorate.kafka.coordinator.group.handlers.consumer_group import ConsumerRequests
from quorate.kafka.coordinator.group.handlers.membership import Membership
from quorate.kafka.coordinator.group.handlers.offset_commit import Commits
from quorate.kafka.coordinator.group.handlers.offset_fetch import Lookups
from quorate.kafka.coordinator.group.offsets import topic_deleted
from quorate.kafka.coordinator.group.settings import GroupSettings
from quorate.kafka.coordinator.group.shard import Shard
from quorate.kafka.coordinator.internal_topics import OFFSETS_TOPIC, InternalTopic
from quorate.kafka.coordinator.shards import Shards
from quorate.kafka.coordinator.transaction_verification import Admission
from quorate.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.kafka.network.request import Handler
from quorate.kafka.protocol import Api
from quorate.kafka.replication.replica import PartitionReplica
from quorate.kafka.replication.replica_manager import Replicas


class GroupCoordinator:
    """A listener of the metadata. It has to be told after ``replicas``, so that a partition that this broker leads has its replica."""

    def __init__(
        self,
        env: Environment,
        settings: GroupSettings,
        image: MetadataImage,
        replicas: Replicas,
        admission: Admission,
        finder: Finder,
    ) -> None:
        self.env = env
        self.settings = settings
        self.admission = admission
        self.image = image
        self.topics = Topics(image)
        topic = InternalTopic(
            OFFSETS_TOPIC,
            settings.partitions,
            settings.replication_factor,
            settings.segment_bytes,
            compression_type="producer",
        )
        self.shards: Shards[Shard] = Shards(topic, self.image, replicas, self._begin)
        self._membership = Membership(env, settings, self.topics, self.shards)
        finder.add(GROUP, topic)

    def handlers(self) -> dict[Api, Handler]:
        return {
            **self._membership.handlers(),
            **ConsumerRequests(self.env, self.settings, self.image, self.topics, self.shards).handlers(),
            **Commits(self.env, self.settings, self.image, self.shards, self.admission).handlers(),
            **Lookups(self.image, self.shards).handlers(),
            **Administration(self.shards).handlers(),
        }

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if delta.is_snapshot or delta.topics or delta.deleted or delta.acls:
            self.topics.version += 1
        self.shards.metadata_changed(delta)
        if delta.is_snapshot or delta.deleted:
            # A tombstone also removes newer offsets that are not committed yet. For these names, there can be none.
            deleted = {topic.name for topic in delta.deleted.values()}
            for shard in self.shards.led.values():
                if shard.loaded:
                    shard.forget(lambda key, offset: key[1] in deleted or key[1] not in image.topics)

    def _begin(self, replica: PartitionReplica) -> Shard:
        return Shard(self.env, self.settings, self.topics, replica, self._loaded, self._membership.join_again)

    def _loaded(self, shard: Shard) -> None:
        # Whatever an offset was committed for was in the metadata before this broker came to lead: what is missing was deleted since.
        # An open transaction may hold an offset of a newer topic with that name, which a tombstone would remove.
        shard.forget(lambda key, offset: topic_deleted(self.image, key[1], offset) and not shard.offsets.unstable(key))

    def stop(self) -> None:
        """Requests that wait are answered with NOT_COORDINATOR."""
        self.shards.close()
