"""The coordinators of one broker, for groups and for transactions, and what they share."""

from collections.abc import Callable

from quorate.common.environment import Environment
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.coordinator.broker_client import Peers
from quorate.kafka.coordinator.find_coordinator import Finder, TopicCreator
from quorate.kafka.coordinator.group.coordinator import GroupCoordinator
from quorate.kafka.coordinator.group.settings import GroupSettings
from quorate.kafka.coordinator.transaction.coordinator import TransactionCoordinator
from quorate.kafka.coordinator.transaction.marker_channel import Markers
from quorate.kafka.coordinator.transaction.producer_ids import ProducerIds
from quorate.kafka.coordinator.transaction.settings import TransactionSettings
from quorate.kafka.coordinator.transaction.write_txn_markers import Marking
from quorate.kafka.coordinator.transaction_verification import Admission
from quorate.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.kafka.metadata.interfaces import MetadataSource
from quorate.kafka.network.request import Handler
from quorate.kafka.protocol import Api
from quorate.kafka.replication.replica_manager import Replicas


class Coordinators:
    """A listener of the metadata, to be told after ``replicas``, so that a partition that this broker leads has its replica."""

    def __init__(
        self,
        env: Environment,
        config: ServerConfig,
        metadata: MetadataSource,
        replicas: Replicas,
        broker_epoch: Callable[[], int],
        creator: TopicCreator,
    ) -> None:
        image = metadata.image
        settings = TransactionSettings(config.get)
        self._peers = Peers(env, config, image, "coordinator")
        self.admission = Admission(env, image, self._peers, settings.verify)
        self._finder = finder = Finder(image, creator)
        self.groups = GroupCoordinator(env, GroupSettings(config.get), image, replicas, self.admission, finder)
        self.transactions = TransactionCoordinator(
            env,
            settings,
            image,
            replicas,
            finder,
            ProducerIds(config.node_id, broker_epoch, metadata.controllers),
            Markers(env, image, self._peers),
        )
        self._marking = Marking(env, replicas, self.groups.shards, settings.commit_timeout)
        replicas.recovered = self._recovered

    def handlers(self) -> dict[Api, Handler]:
        return {
            **self._finder.handlers(),
            **self.groups.handlers(),
            **self.transactions.handlers(),
            **self._marking.handlers(),
        }

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        self.groups.metadata_changed(image, delta)
        self.transactions.metadata_changed(image, delta)

    def _recovered(self) -> None:
        self.groups.shards.update()
        self.transactions.shards.update()

    def stop(self) -> None:
        """Requests that wait are answered with NOT_COORDINATOR."""
        self.groups.stop()
        self.transactions.stop()
        self._peers.stop()
