"""Cluster metadata without a network. Each request's records are serialized and applied to the image at once."""

from collections.abc import Callable
from random import Random
from typing import Any

from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.controller import alter_partition, bootstrap, brokers, topics
from quorate.servers.kafka.controller.result_builder import ResultBuilder
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.metadata.records import pack_entry, unpack_entry
from quorate.servers.kafka.metadata.replay import replay
from quorate.servers.kafka.protocol import ErrorCode, Message


def settings(**values: Any) -> ServerConfig:
    """Return a server configuration. ``values`` are its settings, with ``_`` in place of ``.``."""
    named = {name.replace("_", "."): value for name, value in values.items()}
    return ServerConfig(1, voters={1: ("host", 1)}, log_dirs=["logs"], values=named)


def registration(broker: int, incarnation: int = 0, **others: Any) -> Message:
    """Return a BrokerRegistration request. ``incarnation`` differs for each start of the broker process."""
    return {
        "broker_id": broker,
        "cluster_id": "cluster",
        "incarnation_id": bytes((broker, incarnation)) * 8,
        "listeners": [{"name": "PLAINTEXT", "host": f"host{broker}", "port": 9092, "security_protocol": 0}],
        "features": [
            {"name": name, "min_supported_version": least, "max_supported_version": most}
            for name, (least, most) in bootstrap.SUPPORTED.items()
        ],
        "rack": None,
        "log_dirs": [bytes((broker, 255)) * 8],
        "previous_broker_epoch": -1,
        "min_leader_epoch": 0,
        "replaced_broker_epoch": brokers.ANY_EPOCH,
        **others,
    }


class Metadata:
    """A metadata image that starts with ``brokers_`` unfenced brokers, numbered from 1."""

    def __init__(self, brokers_: int = 3, **values: Any) -> None:
        """``values`` are the controller's settings, with ``_`` in place of ``.``."""
        self.image = MetadataImage("cluster")
        self.get = settings(**values).get
        self.alive: set[int] = set()
        self._random = Random(1)
        self.execute(bootstrap.first_records, MetadataImage(self.image.cluster_id))
        for broker in range(1, brokers_ + 1):
            self.start(broker)

    def builder(self) -> ResultBuilder:
        return ResultBuilder(self.image, self._random, self.get, lambda broker: broker in self.alive)

    def execute(self, operation: Callable[..., Any], *arguments: Any) -> Any:
        """Run a controller operation, apply its records and return its response. The operation may raise KafkaError."""
        builder = self.builder()
        response = operation(builder, *arguments)
        replay(self.image, unpack_entry(pack_entry(builder.records)), MetadataDelta())
        return response

    def start(self, broker: int, incarnation: int = 0, **others: Any) -> None:
        self.execute(brokers.register, registration(broker, incarnation, **others))
        self.execute(brokers.unfence, self.image.brokers[broker])

    def fence(self, broker: int) -> None:
        self.execute(brokers.fence, self.image.brokers[broker])

    def create(self, name: str, *assignments: list[int], **others: Any) -> Message:
        """Create one topic and return its row of the response."""
        wanted = {
            "name": name,
            "num_partitions": -1,
            "replication_factor": -1,
            "assignments": [
                {"partition_index": number, "broker_ids": replicas} for number, replicas in enumerate(assignments)
            ],
            "configs": [],
            **others,
        }
        row: Message = self.execute(topics.create, {"topics": [wanted]})["topics"][0]
        return row

    def partition(self, topic: str = "t", number: int = 0) -> PartitionState:
        found = self.image.partition(topic, number)
        assert found is not None
        return found


def alter_isr(metadata: Metadata, leader: int, isr: list[int], *, topic: str = "t", **others: int) -> ErrorCode:
    """Send AlterPartition for partition 0 and return the error code. ``others`` overrides request fields."""
    state = metadata.partition(topic)
    partition = {
        "partition_index": 0,
        "leader_epoch": state.leader_epoch,
        "partition_epoch": state.partition_epoch,
        "leader_recovery_state": 0,
        "new_isr": [],
        "new_isr_with_epochs": [
            {"broker_id": member, "broker_epoch": metadata.image.brokers[member].epoch if member < 9 else 0}
            for member in isr
        ],
        **others,
    }
    request = {
        "broker_id": leader,
        "broker_epoch": metadata.image.brokers[leader].epoch,
        "topics": [{"topic_id": metadata.image.topics[topic].id, "partitions": [partition]}],
    }
    response = metadata.execute(alter_partition.alter, request)
    return ErrorCode(response["topics"][0]["partitions"][0]["error_code"])
