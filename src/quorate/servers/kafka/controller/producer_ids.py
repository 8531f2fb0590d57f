"""AllocateProducerIds (KIP-730). Mirrors Kafka's ``ProducerIdControlManager``.

Kafka counts from 0, so metadata that is restored from a backup issues ids again that logs and producers still use. Here
the counter also keeps up with the clock, by one block per millisecond. The ids stay below 2^53 until the year 2255.
"""

from quorate.servers.kafka.controller.result_builder import ResultBuilder
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

ID_BLOCK = 1000
"""The number of producer ids in one block."""


def allocate_producer_ids(builder: ResultBuilder, request: Message) -> Message:
    """Allocate a block of ids that no other broker ever gets. Raises KafkaError."""
    broker = builder.broker(request["broker_id"], request["broker_epoch"])
    start = max(builder.image.next_producer_id, builder.wall_ms * ID_BLOCK)
    if start > (1 << 63) - 1 - ID_BLOCK:
        raise KafkaError(
            ErrorCode.UNKNOWN_SERVER_ERROR,
            "Exhausted all producerIds as the next block's end producerId has exceeded long type limit",
        )
    builder.add(
        "ProducerIdsRecord",
        {"broker_id": broker.id, "broker_epoch": broker.epoch, "next_producer_id": start + ID_BLOCK},
    )
    return {"error_code": ErrorCode.NONE, "producer_id_start": start, "producer_id_len": ID_BLOCK}
