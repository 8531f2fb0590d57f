"""Tests that late or duplicate requests do not lose records, commit half a transaction, or leave one open."""

from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import batch, begin_produce, create, produce, produce_result
from tests.servers.unit.kafka.coordinator.transaction.transaction_states import PARTITIONS, error_code, state
from tests.servers.unit.kafka.coordinator.transaction.transactional_client import Producer, read, start_cluster
from tests.support.kafka_nodes import Client

from quorate.servers.kafka.coordinator.transaction import transitions
from quorate.servers.kafka.coordinator.transaction.metadata import COMPLETE_ABORT, EPOCH_MAX
from quorate.servers.kafka.coordinator.transaction_verification import AddPartitionsToTxnManager
from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL


def start_producer(bumps_epoch: bool = False) -> tuple[Producer, Client]:
    nodes = start_cluster(transaction_state_log_num_partitions=1)
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes, bumps_epoch=bumps_epoch)
    assert producer.begin() == 0
    assert bumps_epoch or producer.add("t", 0) == 0
    return producer, client


def begin_send(producer: Producer, client: Client, epoch: int) -> Any:
    data = batch("a", attributes=TRANSACTIONAL, producer_id=producer.id, producer_epoch=epoch, base_sequence=0)
    rows = [{"name": "t", "partition_data": [{"index": 0, "records": data}]}]
    return client.begin(Api.PRODUCE, 11, transactional_id=producer.name, acks=-1, timeout_ms=5000, topic_data=rows)


def test_duplicate_is_acknowledged_only_when_it_is_committed() -> None:
    nodes = start_cluster(3)
    client = Client(nodes, 1)
    create(client, "t", num_partitions=-1, assignments=[{"partition_index": 0, "broker_ids": [1, 2]}])
    nodes.advance(0.5)
    follower = nodes.nodes[2].broker
    assert follower is not None
    follower.fetchers.stop()
    sent = [batch("a", producer_id=7, producer_epoch=0, base_sequence=number) for number in range(5)]
    for data in (*sent, sent[0]):
        assert produce(client, "t", data, timeout_ms=10)["error_code"] == ErrorCode.REQUEST_TIMED_OUT
    response = begin_produce(client, "t", sent[0], timeout_ms=60_000)
    nodes.kill(2)
    nodes.until(response)
    assert produce_result(response())["error_code"] == ErrorCode.NONE


def test_late_end_txn_does_not_commit_the_next_transaction() -> None:
    producer, client = start_producer(bumps_epoch=True)
    before = producer.identity()
    assert producer.send(client, "t", "whole") == 0
    assert producer.end(True) == 0
    assert producer.send(client, "t", "half") == 0
    late = client.request(Api.END_TXN, 5, committed=True, **before)
    producer.nodes.advance(1)
    assert read(client, "t") == ["whole"]
    assert late["error_code"] == ErrorCode.PRODUCER_FENCED
    assert producer.end(False) == 0


@pytest.mark.patches
def test_batch_is_dropped_if_a_marker_overtakes_its_verification(monkeypatch: pytest.MonkeyPatch) -> None:
    producer, client = start_producer()
    held: list[Any] = []
    with monkeypatch.context() as patch:
        patch.setattr(AddPartitionsToTxnManager, "_decide", lambda *arguments: held.extend(arguments))
        response = begin_send(producer, client, producer.epoch)
        producer.nodes.until(lambda: bool(held))
    assert producer.end(False) == 0
    producer.nodes.advance(1)
    AddPartitionsToTxnManager._decide(*held)
    producer.nodes.until(response)
    produce(client, "t", batch("later"))
    assert read(client, "t") == ["later"]


def test_verification_counts_for_its_own_epoch_only() -> None:
    producer, client = start_producer()
    first, second = (begin_send(producer, client, producer.epoch + step) for step in (0, 1))
    producer.nodes.until(second)
    assert produce_result(first())["error_code"] == 0
    assert produce_result(second())["error_code"] == ErrorCode.INVALID_PRODUCER_EPOCH


def test_non_transactional_batch_is_rejected_within_a_transaction() -> None:
    producer, client = start_producer()
    assert producer.send(client, "t", "a") == 0
    plain = batch("b", producer_id=producer.id, producer_epoch=producer.epoch + 1, base_sequence=0)
    response = produce(client, "t", plain)
    assert producer.end(True) == 0
    producer.nodes.advance(1)
    assert read(client, "t") == ["a"]
    assert response["error_code"] == ErrorCode.INVALID_TXN_STATE


@pytest.mark.parametrize("bumps_epoch", [False, True])
def test_producer_continues_after_a_timeout_at_the_last_epoch(bumps_epoch: bool) -> None:
    nodes = start_cluster(
        transaction_state_log_num_partitions=1, transaction_abort_timed_out_transaction_cleanup_interval_ms=100
    )
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes, bumps_epoch=bumps_epoch, timeout=500)
    assert producer.begin() == 0
    broker = nodes.nodes[1].broker
    assert broker is not None
    entry = broker.coordinators.transactions.shards.for_key(producer.name).get(producer.name)
    producer.epoch = EPOCH_MAX - 1
    entry.state = entry.state._replace(epoch=producer.epoch)
    assert bumps_epoch or producer.add("t", 0) == 0
    assert producer.send(client, "t", "aborted") == 0
    nodes.advance(1)
    if bumps_epoch:
        assert producer.end(False) == 0
    else:
        assert producer.begin(producer_id=producer.id, producer_epoch=producer.epoch) == 0
        assert producer.add("t", 0) == 0
    assert producer.send(client, "t", "committed") == 0
    assert producer.end(True) == 0
    nodes.advance(0.2)
    assert read(client, "t") == ["committed"]


def test_last_epoch_is_for_fencing_only() -> None:
    fenced = state(COMPLETE_ABORT, EPOCH_MAX)
    assert error_code(transitions.add_partitions, fenced, 1, 7, EPOCH_MAX, PARTITIONS, 0) == ErrorCode.PRODUCER_FENCED
    assert error_code(transitions.end, fenced, 1, 7, EPOCH_MAX, False, 2) == ErrorCode.PRODUCER_FENCED
