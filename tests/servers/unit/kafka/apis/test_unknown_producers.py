"""Tests for idempotent producers of which a partition has no batch, in virtual time."""

from tests.servers.unit.kafka.client_requests import (
    allocate_producer_ids,
    batch,
    create,
    fetch_topic,
    one_node,
    produce,
    produce_result,
    session_fetch,
    values,
)
from tests.servers.unit.kafka.cluster_operations import delete_topic, partition_state, read_records
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL

RETRY = ErrorCode.NOT_ENOUGH_REPLICAS


def send(client: Client, *sequences: int) -> list[int]:
    batches = [batch(str(each), producer_id=7, producer_epoch=0, base_sequence=each) for each in sequences]
    return [produce(client, "t", data)["error_code"] for data in batches]


def test_producer_continues_in_a_topic_that_was_created_again() -> None:
    nodes, client = one_node("t")
    assert send(client, 0, 1) == [0, 0]
    delete_topic(nodes)
    create(client, "t")
    assert send(client, 2, 3) == [RETRY, RETRY]
    assert send(client, 2, 3, 2) == [0, 0, 0]
    assert read_records(nodes) == ["2", "3"]


def test_producer_that_gave_up_a_rejected_batch_continues_with_the_next() -> None:
    nodes, client = one_node("t")
    assert send(client, 2, 3, 4) == [RETRY] * 3
    assert send(client, 3, 4) == [RETRY] * 2
    assert send(client, 3, 4) == [0, 0]
    assert send(client, 2) == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
    assert read_records(nodes) == ["3", "4"]


def test_fetch_session_by_name_follows_a_topic_that_was_created_again() -> None:
    nodes, client = one_node("t")
    session = session_fetch(client, 0, 0, fetch_topic("t", 0))["session_id"]
    delete_topic(nodes)
    create(client, "t")
    send(client, 0)
    (topic,) = session_fetch(client, session, 1)["responses"]
    assert values(topic["partitions"][0]["records"]) == ["0"]


def test_batch_does_not_overtake_a_rejected_one_after_records_were_deleted() -> None:
    nodes = Nodes(1, brokers=1, min_insync_replicas=2)
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t", num_partitions=-1, assignments=[{"partition_index": 0, "broker_ids": [1, 2]}])
    produce(client, "t", batch("old"))
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 1}]}]
    client.request(Api.DELETE_RECORDS, 2, topics=topics, timeout_ms=1000)
    nodes.stop(2)
    assert send(client, 0) == [RETRY]
    assert produce(client, "t", b"short")["error_code"] != 0
    nodes.start(2)
    nodes.until(lambda: len(partition_state(nodes).isr) == 2)
    nodes.advance(0.1)
    assert send(client, 1, 1, 0, 1) == [RETRY, RETRY, 0, 0]


def test_transaction_of_version_2_does_not_continue_without_its_first_batches() -> None:
    nodes = Nodes(transaction_state_log_replication_factor=1, transaction_state_log_num_partitions=1)
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    client.request(Api.FIND_COORDINATOR, 3, key="x", key_type=1)
    allocate_producer_ids(client)
    own = client.request(Api.INIT_PRODUCER_ID, 4, transactional_id="x", transaction_timeout_ms=60_000)
    header = {"producer_id": own["producer_id"], "producer_epoch": own["producer_epoch"], "attributes": TRANSACTIONAL}

    def code(sequence: int) -> int:
        rows = [
            {"name": "t", "partition_data": [{"index": 0, "records": batch("x", base_sequence=sequence, **header)}]}
        ]
        response = client.request(Api.PRODUCE, 12, transactional_id="x", acks=-1, timeout_ms=1000, topic_data=rows)
        return int(produce_result(response)["error_code"])

    assert [code(0), code(1)] == [0, 0]
    delete_topic(nodes)
    create(client, "t")
    assert [code(2), code(2)] == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER] * 2
