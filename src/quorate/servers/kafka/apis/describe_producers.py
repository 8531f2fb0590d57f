"""DescribeProducers (version 0, KIP-664): a partition's idempotent producers, and their open transactions."""

from quorate.servers.kafka.controller.topics import check_name
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

_UNKNOWN_TOPIC = "This server does not host this topic-partition."


class DescribeProducersApi:
    """The DescribeProducers handler."""

    def __init__(self, replicas: ReplicaManager) -> None:
        self._replicas = replicas

    def handlers(self) -> dict[Api, Handler]:
        return {Api.DESCRIBE_PRODUCERS: self.describe}

    def describe(self, request: Request) -> None:
        topics = [
            {
                "name": topic["name"],
                "partitions": [self._producers(topic["name"], number) for number in topic["partition_indexes"]],
            }
            for topic in request.message["topics"]
        ]
        request.respond({"topics": topics})

    def _producers(self, topic: str, partition: int) -> Message:
        try:
            if topic not in self._replicas.image.topics:
                check_name(topic)
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, _UNKNOWN_TOPIC)
            states = self._replicas.any(topic, partition).log.producers.states
        except KafkaError as error:
            return {"partition_index": partition, "error_code": error.code, "error_message": error.message}
        producers = [
            {
                "producer_id": producer_id,
                "producer_epoch": state.epoch,
                "last_sequence": state.batches[-1][1] if state.batches else -1,
                "last_timestamp": state.timestamp,
                "coordinator_epoch": state.coordinator_epoch,
                "current_txn_start_offset": state.txn_first_offset,
            }
            for producer_id, state in states.items()
        ]
        return {"partition_index": partition, "active_producers": producers}
