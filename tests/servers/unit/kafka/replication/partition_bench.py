"""A test harness for one replica of a partition, on an in-memory log."""

import pytest
from tests.support.replication_model import Log

from quorate.servers.kafka.config.replication import ReplicationSettings
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.servers.kafka.replication.contract import (
    DivergingEpoch,
    ProposeIsr,
)
from quorate.servers.kafka.replication.partition import Partition

LAG = 100


class Bench:
    """Broker 1's replica of a partition with three replicas. ``alive`` has the broker epochs of the unfenced
    brokers.
    """

    def __init__(self, records: int = 0, epoch: int = 0, min_isr: int = 2) -> None:
        self.log = Log()
        self.log.append([(epoch, value) for value in range(records)])
        self.partition = Partition(1, ReplicationSettings(min_isr, LAG), self.log)
        self.alive = {1: 10, 2: 20, 3: 30}
        self.now = 0

    def lead(self, isr: tuple[int, ...] = (1, 2, 3), leader_epoch: int = 5, partition_epoch: int = 7) -> bool:
        return self.apply_state(PartitionState(1, leader_epoch, partition_epoch, isr, (1, 2, 3)))

    def follow(self, leader_epoch: int = 5) -> bool:
        return self.apply_state(PartitionState(2, leader_epoch, 7, (1, 2, 3), (1, 2, 3)))

    def apply_state(self, state: PartitionState) -> bool:
        return self.partition.state_changed(self.now, state, self.alive.get)

    def write(self, records: int) -> None:
        self.log.append([(self.partition.leader_epoch, value) for value in range(records)])
        self.partition.stored(self.now)

    def fetch(
        self, follower: int, offset: int, epoch: int = 5, broker_epoch: int | None = None
    ) -> DivergingEpoch | None:
        known = self.alive.get(follower, -1) if broker_epoch is None else broker_epoch
        return self.partition.on_fetch(self.now, follower, known, offset, epoch, 5, 0)

    def proposal(self) -> ProposeIsr:
        (proposal,) = self.proposals()
        return proposal

    def proposals(self) -> list[ProposeIsr]:
        return [event for event in self.partition.drain() if isinstance(event, ProposeIsr)]

    @property
    def committed(self) -> int:
        return self.partition.high_watermark


def error_code(call: object, *arguments: object) -> ErrorCode:
    assert callable(call)
    with pytest.raises(KafkaError) as caught:
        call(*arguments)
    return caught.value.code
