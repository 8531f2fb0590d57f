"""Transactions as consumers see them: with read_committed nothing of an open or aborted one, and its markers count as offsets."""

from typing import Any

import pytest
from tests.support.kafka_nodes import Client, Nodes
from tests.unit.kafka.asking import batch, create, fetch, values

from quorate.kafka.protocol import Api, Message
from quorate.kafka.protocol.batches import TRANSACTIONAL


class Producer:
    """Follows ``transaction.version`` 2: its partitions' leaders add them to its transaction."""

    def __init__(self, client: Client, name: str) -> None:
        self.client = client
        self.name = name
        self.sequence = 0
        client.request(Api.FIND_COORDINATOR, 4, key_type=1, coordinator_keys=[name])
        client.nodes.advance(1)
        answer = client.request(
            Api.INIT_PRODUCER_ID,
            5,
            transactional_id=name,
            transaction_timeout_ms=60_000,
            producer_id=-1,
            producer_epoch=-1,
        )
        assert answer["error_code"] == 0
        self.id, self.epoch = answer["producer_id"], answer["producer_epoch"]

    def send(self, topic: str, *texts: str) -> Message:
        data = batch(
            *texts,
            attributes=TRANSACTIONAL,
            producer_id=self.id,
            producer_epoch=self.epoch,
            base_sequence=self.sequence,
        )
        self.sequence += len(texts)
        rows = [{"name": topic, "partition_data": [{"index": 0, "records": data}]}]
        answer = self.client.request(
            Api.PRODUCE, 12, transactional_id=self.name, acks=-1, timeout_ms=5000, topic_data=rows
        )
        (row,) = answer["responses"][0]["partition_responses"]
        assert row["error_code"] == 0, row
        return row  # type: ignore[no-any-return]

    def end(self, commit: bool) -> None:
        answer = self.client.request(
            Api.END_TXN, 5, transactional_id=self.name, producer_id=self.id, producer_epoch=self.epoch, committed=commit
        )
        assert answer["error_code"] == 0
        self.id, self.epoch, self.sequence = answer["producer_id"], answer["producer_epoch"], 0


@pytest.fixture
def client() -> Client:
    nodes = Nodes(transaction_state_log_replication_factor=1, transaction_state_log_min_isr=1)
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    return client


def committed(client: Client, offset: int = 0, **how: Any) -> tuple[list[str], int, list[Message]]:
    """Records, last stable offset and aborted transactions."""
    row = fetch(client, "t", offset, isolation_level=1, **how)
    return values(row["records"]), row["last_stable_offset"], row["aborted_transactions"]


def test_an_open_transaction_holds_readers_back(client: Client) -> None:
    first, second = Producer(client, "first"), Producer(client, "second")
    first.send("t", "a")
    second.send("t", "b")
    assert committed(client) == ([], 0, [])
    assert values(fetch(client, "t", 0)["records"]) == ["a", "b"]
    second.end(True)
    client.nodes.advance(1)
    assert committed(client) == ([], 0, [])
    first.end(True)
    client.nodes.advance(1)
    found, stable, aborted = committed(client)
    assert ([text for text in found if text in "ab"], stable, aborted) == (["a", "b"], 4, [])


def test_readers_are_told_what_was_aborted(client: Client) -> None:
    producer = Producer(client, "p")
    begins = []
    for commit in (False, True, False):
        begins.append(producer.send("t", "x", "y")["base_offset"])
        producer.send("t", "z")
        producer.end(commit)
        client.nodes.advance(0.1)
    _, stable, aborted = committed(client)
    assert stable == 12
    assert [row["first_offset"] for row in aborted] == [begins[0], begins[2]]
    assert committed(client, begins[1])[2] == [{"producer_id": producer.id, "first_offset": begins[2]}]
    assert fetch(client, "t", 0)["aborted_transactions"] is None


def test_the_last_stable_offset_is_not_below_the_log_start(client: Client) -> None:
    """Otherwise a consumer that seeks to the end gets an offset that is out of range."""
    producer = Producer(client, "p")
    producer.send("t", "a", "b")
    producer.send("t", "c")
    rows = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 2}]}]
    client.request(Api.DELETE_RECORDS, 2, topics=rows, timeout_ms=5000)
    assert committed(client, 2) == ([], 2, [])
    producer.end(False)
    client.nodes.advance(1)
    assert committed(client, 2)[1:] == (4, [{"producer_id": producer.id, "first_offset": 0}])
