"""The playground's Kafka controller: the production handlers, on an image whose records are committed at once."""

from collections.abc import Callable
from random import Random
from typing import Final, TypeVar

from quorate.servers.kafka.controller import alter_partition, brokers, leader_election
from quorate.servers.kafka.controller.result_builder import ELR_FEATURE, MIN_ISR, UNCLEAN, ResultBuilder
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.partition_state import DAMAGED, PartitionState
from quorate.servers.kafka.metadata.replay import partition_record, replay
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.replication.contract import ProposeIsr

_NAME: Final = "playground"
_TOPIC_ID: Final = b"playground topic"
_Result = TypeVar("_Result")


class Controller:
    """The metadata of one partition, which has a replica on each broker.

    Attributes:
        image: The committed metadata.
        min_isr: The topic's ``min.insync.replicas``.
    """

    def __init__(self, replicas: tuple[int, ...]) -> None:
        self.image = MetadataImage(_NAME)
        self.min_isr = 1
        self.image.features[ELR_FEATURE] = 1
        for broker in replicas:
            self.admit(broker, 0)
        first = partition_record(_TOPIC_ID, 0, PartitionState(replicas[0], 0, 0, replicas, replicas))
        replay(self.image, [("TopicRecord", {"name": _NAME, "topic_id": _TOPIC_ID}), first], MetadataDelta())

    @property
    def partition(self) -> PartitionState:
        return self.image.topics[_NAME].partitions[0]

    def epochs(self) -> dict[int, int]:
        """Return the epoch of each broker that is not fenced."""
        return {broker.id: broker.epoch for broker in self.image.brokers.values() if broker.active}

    def is_registered(self, broker: int, incarnation: int) -> bool:
        known = self.image.brokers.get(broker)
        return known is not None and known.incarnation == incarnation.to_bytes(16)

    def _commit(self, handle: Callable[[ResultBuilder], _Result]) -> _Result:
        settings = {MIN_ISR: self.min_isr, UNCLEAN: False}
        builder = ResultBuilder(self.image, Random(0), settings.__getitem__, has_session=lambda broker: False)
        result = handle(builder)
        replay(self.image, builder.records, MetadataDelta())
        return result

    def admit(self, broker: int, incarnation: int) -> None:
        """Register a broker's process if it is new, and unfence it. Its predecessor has always crashed."""
        request = {
            "cluster_id": _NAME,
            "broker_id": broker,
            "incarnation_id": incarnation.to_bytes(16),
            "replaced_broker_epoch": brokers.ANY_EPOCH,
            "previous_broker_epoch": -1,
            "min_leader_epoch": 0,
            "log_dirs": [bytes([broker]) * 16],
            "features": [{"name": ELR_FEATURE, "min_supported_version": 0, "max_supported_version": 1}],
            "listeners": [],
            "rack": None,
        }
        if not self.is_registered(broker, incarnation):
            self._commit(lambda builder: brokers.register(builder, request))
        self._commit(lambda builder: brokers.unfence(builder, self.image.brokers[broker]))

    def fence(self, broker: int) -> None:
        self._commit(lambda builder: brokers.fence(builder, self.image.brokers[broker]))

    def elect_uncleanly(self) -> None:
        request = {"election_type": leader_election.UNCLEAN, "topic_partitions": None}
        self._commit(lambda builder: leader_election.elect(builder, request))

    def alter(self, broker: int, broker_epoch: int, proposal: ProposeIsr) -> PartitionState | ErrorCode:
        """Handle AlterPartition."""
        members = ((member, broker_epoch if member == broker else epoch) for member, epoch in proposal.isr)
        partition = {
            "partition_index": 0,
            "leader_epoch": proposal.leader_epoch,
            "partition_epoch": proposal.partition_epoch,
            "new_isr": [],
            "new_isr_with_epochs": [{"broker_id": member, "broker_epoch": epoch} for member, epoch in members],
            "leader_recovery_state": DAMAGED if proposal.damaged else 0,
        }
        topics = [{"topic_id": _TOPIC_ID, "partitions": [partition]}]
        request = {"broker_id": broker, "broker_epoch": broker_epoch, "topics": topics}
        try:
            response = self._commit(lambda builder: alter_partition.alter(builder, request))
        except KafkaError as error:
            return error.code
        return ErrorCode(response["topics"][0]["partitions"][0]["error_code"]) or self.partition
