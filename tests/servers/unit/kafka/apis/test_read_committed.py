"""Tests for ``read_committed`` fetches: open and aborted transactions are hidden, and markers take up offsets."""

from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, fetch, values
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, Message
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL


class Producer:
    """A producer for ``transaction.version`` 2, in which partition leaders add their partitions to the transaction."""

    def __init__(self, client: Client, name: str) -> None:
        self.client = client
        self.name = name
        self.sequence = 0
        client.request(Api.FIND_COORDINATOR, 4, key_type=1, coordinator_keys=[name])
        client.request(Api.INIT_PRODUCER_ID, 5, transactional_id=None)  # A new broker now requests producer ids.
        client.nodes.advance(1)
        response = client.request(
            Api.INIT_PRODUCER_ID,
            5,
            transactional_id=name,
            transaction_timeout_ms=60_000,
            producer_id=-1,
            producer_epoch=-1,
        )
        assert response["error_code"] == 0
        self.id, self.epoch = response["producer_id"], response["producer_epoch"]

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
        response = self.client.request(
            Api.PRODUCE, 12, transactional_id=self.name, acks=-1, timeout_ms=5000, topic_data=rows
        )
        (row,) = response["responses"][0]["partition_responses"]
        assert row["error_code"] == 0, row
        return row  # type: ignore[no-any-return]

    def end(self, commit: bool) -> None:
        response = self.client.request(
            Api.END_TXN, 5, transactional_id=self.name, producer_id=self.id, producer_epoch=self.epoch, committed=commit
        )
        assert response["error_code"] == 0
        self.id, self.epoch, self.sequence = response["producer_id"], response["producer_epoch"], 0


@pytest.fixture
def client() -> Client:
    nodes = Nodes(transaction_state_log_replication_factor=1, transaction_state_log_min_isr=1)
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    return client


def committed(client: Client, offset: int = 0, **options: Any) -> tuple[list[str], int, list[Message]]:
    """Fetch with ``read_committed``. Return the values, the last stable offset and the aborted transactions."""
    row = fetch(client, "t", offset, isolation_level=1, **options)
    return values(row["records"]), row["last_stable_offset"], row["aborted_transactions"]


def test_open_transaction_holds_back_the_last_stable_offset(client: Client) -> None:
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


def test_fetch_lists_aborted_transactions(client: Client) -> None:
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


def test_last_stable_offset_is_not_below_the_log_start(client: Client) -> None:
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


def test_transaction_index_is_read_only_if_an_abort_marker_follows(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    producer = Producer(client, "first")
    for text, commit in (("a", False), ("b", True)):
        producer.send("t", text)
        producer.end(commit)
        client.nodes.advance(1)
    for offset in (0, 1):  # the aborted record, and its marker
        assert committed(client, offset)[1:] == (4, [{"producer_id": producer.id, "first_offset": 0}])
    monkeypatch.delattr("quorate.servers.kafka.log.read_committed.read_aborted")
    found, stable, aborted = committed(client, 2)
    assert (found[0], stable, aborted) == ("b", 4, [])
