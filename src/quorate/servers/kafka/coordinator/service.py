"""The group coordinator and the transaction coordinator of one broker, with the parts that they share."""

from collections.abc import Callable

from quorate.common.environment import Environment
from quorate.servers.kafka.config.dynamic import DynamicBrokerConfig
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.coordinator.broker_client import BrokerClient
from quorate.servers.kafka.coordinator.find_coordinator import FindCoordinatorApi, TopicCreator
from quorate.servers.kafka.coordinator.group.coordinator import GroupCoordinator
from quorate.servers.kafka.coordinator.group.settings import GroupSettings
from quorate.servers.kafka.coordinator.transaction.coordinator import TransactionCoordinator
from quorate.servers.kafka.coordinator.transaction.marker_channel import TransactionMarkerChannel
from quorate.servers.kafka.coordinator.transaction.producer_ids import ProducerIdManager
from quorate.servers.kafka.coordinator.transaction.settings import TransactionSettings
from quorate.servers.kafka.coordinator.transaction.write_txn_markers import WriteTxnMarkersApi
from quorate.servers.kafka.coordinator.transaction_verification import AddPartitionsToTxnManager
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.interfaces import MetadataSource
from quorate.servers.kafka.network.request import Handler
from quorate.servers.kafka.protocol import Api
from quorate.servers.kafka.replication.replica_manager import ReplicaManager


class CoordinatorService:
    """Builds both coordinators, and passes metadata changes to them.

    It must get these changes after ``replicas``, so that every partition that this broker leads has its replica.
    """

    def __init__(
        self,
        env: Environment,
        config: ServerConfig,
        dynamic: DynamicBrokerConfig,
        metadata: MetadataSource,
        replicas: ReplicaManager,
        broker_epoch: Callable[[], int],
        cluster_time: Callable[[], int],
        creator: TopicCreator,
    ) -> None:
        image = metadata.image
        settings = TransactionSettings(config.get)
        self._batcher = batcher = WriteBatcher(env)
        self._to_coordinators = BrokerClient(
            env,
            config,
            image,
            replicas.deadlines,
            "txn-verification",
            lambda message, respond: self.transactions.add_for_leader(message, respond),
        )
        self._to_leaders = BrokerClient(
            env,
            config,
            image,
            replicas.deadlines,
            "txn-markers",
            lambda message, respond: self._write_txn_markers.write(message, respond),
        )
        self.verifier = AddPartitionsToTxnManager(env, image, self._to_coordinators, batcher, settings.verify)
        self._finder = finder = FindCoordinatorApi(image, creator)
        self.groups = GroupCoordinator(
            env, GroupSettings(dynamic.get), image, replicas, self.verifier, finder, batcher, cluster_time
        )
        self.transactions = TransactionCoordinator(
            env,
            settings,
            image,
            replicas,
            finder,
            ProducerIdManager(config.node_id, broker_epoch, metadata.controllers),
            TransactionMarkerChannel(env, image, self._to_leaders),
            batcher,
        )
        self._write_txn_markers = WriteTxnMarkersApi(
            env, batcher, replicas, self.groups.shards, settings.commit_timeout
        )
        replicas.recovered = self._recovered

    def handlers(self) -> dict[Api, Handler]:
        return {
            **self._finder.handlers(),
            **self.groups.handlers(),
            **self.transactions.handlers(),
            **self._write_txn_markers.handlers(),
        }

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        self.groups.metadata_changed(image, delta)
        self.transactions.metadata_changed(image, delta)

    def _recovered(self) -> None:
        self.groups.shards.update()
        self.transactions.shards.update()

    def stop(self) -> None:
        """Stop both coordinators. Pending requests get NOT_COORDINATOR."""
        self.groups.stop()
        self.transactions.stop()
        self._to_coordinators.stop()
        self._to_leaders.stop()
        self._batcher.stop()
