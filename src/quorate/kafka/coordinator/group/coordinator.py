"""The group coordinator of one broker: which partitions of ``__consumer_offsets`` it leads, and so which groups are its own."""

from quorate.common.environment import Environment
from quorate.kafka.coordinator.find_coordinator import GROUP, Finder, InternalTopic
from quorate.kafka.coordinator.group.admin import Administration
from quorate.kafka.coordinator.group.consumer.requests import ConsumerRequests
from quorate.kafka.coordinator.group.consumer.topics import Topics
from quorate.kafka.coordinator.group.membership import Membership
from quorate.kafka.coordinator.group.offset_commit import Commits
from quorate.kafka.coordinator.group.offset_fetch import Lookups
from quorate.kafka.coordinator.group.offsets import CommittedOffset
from quorate.kafka.coordinator.group.settings import GroupSettings
from quorate.kafka.coordinator.group.shard import Shard
from quorate.kafka.coordinator.shards import Shards
from quorate.kafka.coordinator.transaction_verification import Admission
from quorate.kafka.coordinator.writer import Answered
from quorate.kafka.metadata.image import Delta, Image
from quorate.kafka.network.request import Handler
from quorate.kafka.protocol import Api, ErrorCode, KafkaError
from quorate.kafka.replication.replica import PartitionReplica
from quorate.kafka.replication.replica_manager import Replicas

OFFSETS_TOPIC = "__consumer_offsets"


class GroupCoordinator:
    """A listener of the metadata. It has to be told after ``replicas``, so that a partition that this broker leads has its replica."""

    def __init__(
        self,
        env: Environment,
        settings: GroupSettings,
        image: Image,
        replicas: Replicas,
        admission: Admission,
        finder: Finder,
    ) -> None:
        self.env = env
        self.settings = settings
        self.admission = admission
        self.image = image
        self.topics = Topics(image)
        self._membership = Membership(self)
        topic = InternalTopic(
            OFFSETS_TOPIC,
            settings.partitions,
            settings.replication_factor,
            settings.segment_bytes,
            compression_type="producer",
        )
        self.shards: Shards[Shard] = Shards(topic, self.image, replicas, self._begin)
        finder.add(GROUP, topic)

    def handlers(self) -> dict[Api, Handler]:
        return {
            **self._membership.handlers(),
            **ConsumerRequests(self).handlers(),
            **Commits(self).handlers(),
            **Lookups(self).handlers(),
            **Administration(self).handlers(),
        }

    def end_transaction(
        self,
        partition: int,
        producer_id: int,
        commit: bool,
        marker: tuple[bytes, bytes],
        header: dict[str, int],
        answered: Answered,
    ) -> None:
        """A transaction that committed offsets in that partition of ``__consumer_offsets`` is over.

        Raises KafkaError: NOT_LEADER_OR_FOLLOWER, also while the partition is being loaded.
        """
        shard = self.shards.led.get(partition)
        if shard is None or not shard.loaded:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        shard.end_transaction(producer_id, commit, marker, header, answered)

    def metadata_changed(self, image: Image, delta: Delta) -> None:
        if delta.everything or delta.topics or delta.deleted or delta.acls:
            self.topics.version += 1
        self.shards.metadata_changed(delta)
        if delta.everything or delta.deleted:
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
        shard.forget(lambda key, offset: self.gone(key[1], offset) and not shard.offsets.unstable(key))

    def gone(self, topic: str, offset: CommittedOffset) -> bool:
        """Whether the topic that the offset was committed for is no more. Another one may have its name."""
        found = self.image.topics.get(topic)
        return found is None or (bool(offset.topic_id) and offset.topic_id != found.id)

    def stop(self) -> None:
        """Requests that wait are answered with NOT_COORDINATOR."""
        self.shards.close()
