"""A cluster's metadata without a network: requests are decided and what they come to is applied at once, through the bytes of the log."""

from collections.abc import Callable
from random import Random
from typing import Any

from quorate.kafka.config.server import ServerConfig
from quorate.kafka.controller import bootstrap, brokers, topics
from quorate.kafka.controller.result_builder import ResultBuilder
from quorate.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.kafka.metadata.partition_state import PartitionState
from quorate.kafka.metadata.records import pack_entry, unpack_entry
from quorate.kafka.metadata.replay import replay
from quorate.kafka.protocol import Message


def settings(**values: Any) -> ServerConfig:
    """``values``: of the file, with ``_`` for ``.``."""
    named = {name.replace("_", "."): value for name, value in values.items()}
    return ServerConfig(1, voters={1: ("host", 1)}, log_dirs=["logs"], values=named)


def registration(broker: int, life: int = 0, **others: Any) -> Message:
    """``life``: another one for each start of the broker's process."""
    return {
        "broker_id": broker,
        "cluster_id": "cluster",
        "incarnation_id": bytes((broker, life)) * 8,
        "listeners": [{"name": "PLAINTEXT", "host": f"host{broker}", "port": 9092, "security_protocol": 0}],
        "features": [
            {"name": name, "min_supported_version": least, "max_supported_version": most}
            for name, (least, most) in bootstrap.SUPPORTED.items()
        ],
        "rack": None,
        "log_dirs": [bytes((broker, 255)) * 8],
        "previous_broker_epoch": -1,
        "seen_metadata_offset": -1,
        **others,
    }


class Metadata:
    """``brokers``: so many are there and serve, numbered from 1."""

    def __init__(self, brokers_: int = 3, **values: Any) -> None:
        """``values``: of the controllers' file, with ``_`` for ``.``."""
        self.image = MetadataImage("cluster")
        self.get = settings(**values).get
        self.alive: set[int] = set()
        self._random = Random(1)
        self.do(bootstrap.first_records)
        for broker in range(1, brokers_ + 1):
            self.start(broker)

    def builder(self) -> ResultBuilder:
        return ResultBuilder(self.image, self._random, self.get, lambda broker: broker in self.alive)

    def do(self, decide: Callable[..., Any], *arguments: Any) -> Any:
        """Raises KafkaError."""
        builder = self.builder()
        answer = decide(builder, *arguments)
        replay(self.image, unpack_entry(pack_entry(builder.records)), MetadataDelta())
        return answer

    def start(self, broker: int, life: int = 0, **others: Any) -> None:
        self.do(brokers.register, registration(broker, life, **others))
        self.do(brokers.unfence, self.image.brokers[broker])

    def fence(self, broker: int) -> None:
        self.do(brokers.fence, self.image.brokers[broker])

    def create(self, name: str, *assignments: list[int], **others: Any) -> Message:
        """One topic; the answer's row."""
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
        row: Message = self.do(topics.create, {"topics": [wanted]})["topics"][0]
        return row

    def partition(self, topic: str = "t", number: int = 0) -> PartitionState:
        found = self.image.partition(topic, number)
        assert found is not None
        return found
