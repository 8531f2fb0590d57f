"""Shorthands for the requests that tests send to Kafka nodes in virtual time."""

from typing import Any

from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.batches import Record, batches, build, records


def batch(*values: str, **header: Any) -> bytes:
    return bytes(
        build([Record(None, value.encode(), 1_700_000_000_000 + at) for at, value in enumerate(values)], **header)
    )


def create(client: Client, topic: str, **settings: Any) -> None:
    row = {"name": topic, "num_partitions": 1, "replication_factor": -1, **settings}
    (response,) = client.request(Api.CREATE_TOPICS, 7, topics=[row], timeout_ms=10_000)["topics"]
    assert response["error_code"] == 0, response


def allocate_producer_ids(client: Client) -> None:
    """Have a broker that has just started get its first block of producer ids. As in Kafka, this request fails."""
    response = client.request(Api.INIT_PRODUCER_ID, 4, transactional_id=None, transaction_timeout_ms=1000)
    assert response["error_code"] == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    client.nodes.advance(1)


def begin_produce(
    client: Client, topic: str, data: bytes, acks: int = -1, partition: int = 0, timeout_ms: int = 5000
) -> Any:
    rows = [{"name": topic, "partition_data": [{"index": partition, "records": data}]}]
    return client.begin(Api.PRODUCE, 9, acks=acks, timeout_ms=timeout_ms, topic_data=rows)


def produce_result(response: Message) -> Message:
    (topic,) = response["responses"]
    (row,) = topic["partition_responses"]
    return row  # type: ignore[no-any-return]


def produce(client: Client, topic: str, data: bytes, **options: Any) -> Message:
    response = begin_produce(client, topic, data, **options)
    client.nodes.until(lambda: response() is not None)
    return produce_result(response())


def fetch(client: Client, topic: str, offset: int, version: int = 11, **options: Any) -> Message:
    partition = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    response = client.request(
        Api.FETCH,
        version,
        **{"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 20, **options},
        topics=[{"topic": topic, "partitions": [partition]}],
    )
    (rows,) = response["responses"]
    (row,) = rows["partitions"]
    return row  # type: ignore[no-any-return]


def values(data: bytes) -> list[str]:
    found = []
    for at, header in batches(data):
        found += [(record.value or b"").decode() for record in records(data, at, header, 1 << 20)]
    return found


def leader_of(nodes: Nodes, topic: str, partition: int = 0) -> int:
    """Return the partition's leader according to the first running node."""
    return next(iter(nodes.nodes.values())).metadata.image.topics[topic].partitions[partition].leader


def fetch_topic(topic: str, offset: int, partition: int = 0, **more: Any) -> Message:
    row = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20, **more}
    return {"topic": topic, "partitions": [row]}


def session_fetch(client: Client, id_: int, epoch: int, *topics: Message, **options: Any) -> Message:
    options = {"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 20, **options}
    return client.request(Api.FETCH, 11, session_id=id_, session_epoch=epoch, topics=list(topics), **options)


def one_node(*topics: str) -> tuple[Nodes, Client]:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    for topic in topics:
        create(client, topic)
    return nodes, client


def set_quota(client: Client, key: str, value: float, **entity: str | None) -> None:
    rows = [{"entity_type": type_.replace("_", "-"), "entity_name": name} for type_, name in entity.items()]
    operation = {"key": key, "value": value, "remove": False}
    response = client.request(
        Api.ALTER_CLIENT_QUOTAS, 1, entries=[{"entity": rows, "ops": [operation]}], validate_only=False
    )
    assert response["entries"][0]["error_code"] == 0
