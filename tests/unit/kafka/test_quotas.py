"""Clients that write or read more than they may are told to wait, and have to."""

from tests.support.kafka_nodes import Client, Nodes
from tests.unit.kafka.asking import batch, begin_produce, create, fetch, produce, values

from quorate.kafka.protocol import Api


def limit(client: Client, key: str, value: float, **entity: str | None) -> None:
    rows = [{"entity_type": type_.replace("_", "-"), "entity_name": name} for type_, name in entity.items()]
    operation = {"key": key, "value": value, "remove": False}
    answer = client.request(
        Api.ALTER_CLIENT_QUOTAS, 1, entries=[{"entity": rows, "ops": [operation]}], validate_only=False
    )
    assert answer["entries"][0]["error_code"] == 0


def one_node() -> tuple[Nodes, Client]:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    return nodes, client


def test_a_producer_waits_as_long_as_with_kafka() -> None:
    """Kafka 4.4 answered 100 KB at 1024 B/s with 87,762 ms, and a second client of the same id with 185,450."""
    nodes, client = one_node()
    limit(client, "producer_byte_rate", 1024, client_id="test")
    told = []
    for one in (client, Client(nodes, 1)):
        answer = begin_produce(one, "t", batch("x" * 100_000))
        nodes.until(lambda: answer() is not None, 1)  # noqa: B023
        told.append((answer() or {})["throttle_time_ms"])
    assert 87_600 < told[0] < 88_000
    assert 185_200 < told[1] < 186_000
    begun = nodes.scheduler.now
    nodes.advance(80)
    answer = client.begin(Api.METADATA, 1, topics=[])
    nodes.until(lambda: answer() is not None)
    assert nodes.scheduler.now - begun > 87e9


def test_a_consumer_gets_nothing_until_it_has_waited() -> None:
    nodes, client = one_node()
    for _ in range(3):
        produce(client, "t", batch("x" * 30_000))
    limit(client, "consumer_byte_rate", 4000, user=None)
    assert len(values(fetch(client, "t", 0, max_bytes=10)["records"])) == 1
    wanted = {"partition": 0, "fetch_offset": 1, "partition_max_bytes": 10}
    topics = [{"topic": "t", "partitions": [wanted]}]
    answer = client.request(Api.FETCH, 11, max_wait_ms=0, min_bytes=1, max_bytes=10, session_epoch=-1, topics=topics)
    assert answer["responses"] == []
    assert 4_900 < answer["throttle_time_ms"] < 5_100
    nodes.advance(11)
    assert len(values(fetch(client, "t", 1, max_bytes=10)["records"])) == 1


def test_the_most_specific_quota_counts() -> None:
    nodes, client = one_node()
    limit(client, "producer_byte_rate", 10, client_id=None)
    limit(client, "producer_byte_rate", 1e9, client_id="test")
    answer = begin_produce(client, "t", batch("x" * 1000))
    nodes.until(lambda: answer() is not None)
    assert (answer() or {})["throttle_time_ms"] == 0
    limit(client, "producer_byte_rate", 10, user="ANONYMOUS")
    answer = begin_produce(client, "t", batch("x" * 1000))
    nodes.until(lambda: answer() is not None)
    assert (answer() or {})["throttle_time_ms"] > 0
