"""Requests that come late or twice must not lose records, commit half a transaction, or leave one open."""

from typing import Any

import pytest
from tests.support.kafka_nodes import Client
from tests.unit.kafka.asking import batch, begin_produce, create, produce, produced
from tests.unit.kafka.test_transaction_rules import PLACES, code, state
from tests.unit.kafka.test_transactions import Producer, read, serve

from quorate.kafka.coordinator.transaction import transitions
from quorate.kafka.coordinator.transaction.metadata import COMPLETE_ABORT, EPOCH_MAX
from quorate.kafka.coordinator.transaction_verification import AddPartitionsToTxnManager
from quorate.kafka.protocol import Api, ErrorCode
from quorate.kafka.protocol.batches import TRANSACTIONAL


def begun(renews: bool = False) -> tuple[Producer, Client]:
    nodes = serve(transaction_state_log_num_partitions=1)
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes, renews=renews)
    assert producer.begin() == 0
    assert renews or producer.add("t", 0) == 0
    return producer, client


def begin_send(producer: Producer, client: Client, epoch: int) -> Any:
    data = batch("a", attributes=TRANSACTIONAL, producer_id=producer.id, producer_epoch=epoch, base_sequence=0)
    rows = [{"name": "t", "partition_data": [{"index": 0, "records": data}]}]
    return client.begin(Api.PRODUCE, 11, transactional_id=producer.name, acks=-1, timeout_ms=5000, topic_data=rows)


def test_an_old_duplicate_is_acknowledged_only_when_it_is_committed() -> None:
    """Clients take DUPLICATE_SEQUENCE_NUMBER for success."""
    nodes = serve(3)
    client = Client(nodes, 1)
    create(client, "t", num_partitions=-1, assignments=[{"partition_index": 0, "broker_ids": [1, 2]}])
    nodes.advance(0.5)
    follower = nodes.nodes[2].broker
    assert follower is not None
    follower.fetchers.stop()
    sent = [batch("a", producer_id=7, producer_epoch=0, base_sequence=number) for number in range(6)]
    for data in (*sent, sent[0]):
        assert produce(client, "t", data, timeout_ms=10)["error_code"] == ErrorCode.REQUEST_TIMED_OUT
    answer = begin_produce(client, "t", sent[0], timeout_ms=60_000)
    nodes.kill(2)
    nodes.until(answer)
    assert produced(answer())["error_code"] == ErrorCode.DUPLICATE_SEQUENCE_NUMBER


def test_a_late_end_does_not_commit_the_next_transaction() -> None:
    producer, client = begun(renews=True)
    before = producer.who()
    assert producer.send(client, "t", "whole") == 0
    assert producer.end(True) == 0
    assert producer.send(client, "t", "half") == 0
    late = client.request(Api.END_TXN, 5, committed=True, **before)
    producer.nodes.advance(1)
    assert read(client, "t") == ["whole"]
    assert late["error_code"] == ErrorCode.PRODUCER_FENCED
    assert producer.end(False) == 0


def test_a_marker_overtakes_the_verification_of_a_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    producer, client = begun()
    held: list[Any] = []
    with monkeypatch.context() as patch:
        patch.setattr(AddPartitionsToTxnManager, "_decide", lambda *arguments: held.extend(arguments))
        answer = begin_send(producer, client, producer.epoch)
        producer.nodes.until(lambda: bool(held))
    assert producer.end(False) == 0
    producer.nodes.advance(1)
    AddPartitionsToTxnManager._decide(*held)
    producer.nodes.until(answer)
    produce(client, "t", batch("later"))
    assert read(client, "t") == ["later"]


def test_a_verification_counts_for_its_own_epoch_only() -> None:
    producer, client = begun()
    first, second = (begin_send(producer, client, producer.epoch + step) for step in (0, 1))
    producer.nodes.until(second)
    assert produced(first())["error_code"] == 0
    assert produced(second())["error_code"] == ErrorCode.INVALID_PRODUCER_EPOCH


def test_a_plain_batch_is_refused_within_a_transaction() -> None:
    producer, client = begun()
    assert producer.send(client, "t", "a") == 0
    plain = batch("b", producer_id=producer.id, producer_epoch=producer.epoch + 1, base_sequence=0)
    answer = produce(client, "t", plain)
    assert producer.end(True) == 0
    producer.nodes.advance(1)
    assert read(client, "t") == ["a"]
    assert answer["error_code"] == ErrorCode.INVALID_TXN_STATE


def test_the_last_epoch_is_for_fencing_only() -> None:
    fenced = state(COMPLETE_ABORT, EPOCH_MAX)
    assert code(transitions.add_partitions, fenced, 1, 7, EPOCH_MAX, PLACES, 0) == ErrorCode.PRODUCER_FENCED
    assert code(transitions.end, fenced, 1, 7, EPOCH_MAX, False, 2) == ErrorCode.PRODUCER_FENCED
