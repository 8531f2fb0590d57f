"""Requests of Kafka clients in short, for nodes in virtual time."""

from typing import Any

from tests.support.kafka_nodes import Client, Nodes

from quorate.kafka.protocol import Api, Message
from quorate.kafka.protocol.batches import Record, batches, build, records


def batch(*values: str, **header: Any) -> bytes:
    return bytes(
        build([Record(None, value.encode(), 1_700_000_000_000 + at) for at, value in enumerate(values)], **header)
    )


def create(client: Client, topic: str, **settings: Any) -> None:
    wanted = {"name": topic, "num_partitions": 1, "replication_factor": -1, **settings}
    (answer,) = client.request(Api.CREATE_TOPICS, 7, topics=[wanted], timeout_ms=10_000)["topics"]
    assert answer["error_code"] == 0, answer


def begin_produce(
    client: Client, topic: str, data: bytes, acks: int = -1, partition: int = 0, timeout_ms: int = 5000
) -> Any:
    rows = [{"name": topic, "partition_data": [{"index": partition, "records": data}]}]
    return client.begin(Api.PRODUCE, 9, acks=acks, timeout_ms=timeout_ms, topic_data=rows)


def produced(answer: Message) -> Message:
    (topic,) = answer["responses"]
    (row,) = topic["partition_responses"]
    return row  # type: ignore[no-any-return]


def produce(client: Client, topic: str, data: bytes, **how: Any) -> Message:
    answer = begin_produce(client, topic, data, **how)
    client.nodes.until(lambda: answer() is not None)
    return produced(answer())


def fetch(client: Client, topic: str, offset: int, version: int = 11, **how: Any) -> Message:
    wanted = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    answer = client.request(
        Api.FETCH,
        version,
        **{"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 20, **how},
        topics=[{"topic": topic, "partitions": [wanted]}],
    )
    (rows,) = answer["responses"]
    (row,) = rows["partitions"]
    return row  # type: ignore[no-any-return]


def values(data: bytes) -> list[str]:
    found = []
    for at, header in batches(data):
        found += [(record.value or b"").decode() for record in records(data, at, header, 1 << 20)]
    return found


def leader_of(nodes: Nodes, topic: str, partition: int = 0) -> int:
    """As the nodes that run know it."""
    return next(iter(nodes.nodes.values())).metadata.image.topics[topic].partitions[partition].leader
