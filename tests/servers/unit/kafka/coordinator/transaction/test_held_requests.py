"""Tests that requests wait for a transition instead of getting CONCURRENT_TRANSACTIONS, and of the Complete record."""

from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import create
from tests.servers.unit.kafka.coordinator.transaction.transactional_client import Producer, read, start_cluster
from tests.support.kafka_nodes import Client, Nodes

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.internal_topics import STATE_TOPIC
from quorate.servers.kafka.coordinator.transaction import shard
from quorate.servers.kafka.coordinator.transaction.metadata import STATE_NAMES, unpack_state
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import batches, records
from quorate.servers.kafka.replication.partition import Partition
from quorate.servers.kafka.timings import VERIFICATION_BACKOFF

pytestmark = pytest.mark.slow


def start(bumps_epoch: bool = False, safeguards: bool = True) -> tuple[Nodes, Producer, Client, int]:
    """Return a producer with an open transaction, a client of its partition's leader, and that partition's follower."""
    nodes = start_cluster(
        3,
        transaction_state_log_num_partitions=1,
        transaction_state_log_replication_factor=1,
        transaction_state_log_min_isr=1,
        quorate_safeguards=safeguards,
    )
    producer = Producer(nodes, bumps_epoch=bumps_epoch)
    assert producer.begin() == 0
    leader, follower = sorted({1, 2, 3} - {coordinator_id(nodes)})
    client = Client(nodes, leader)
    create(client, "t", num_partitions=-1, assignments=[{"partition_index": 0, "broker_ids": [leader, follower]}])
    nodes.advance(0.5)
    assert bumps_epoch or producer.add("t", 0) == 0
    assert producer.send(client, "t", "first") == 0
    return nodes, producer, client, follower


def coordinator_id(nodes: Nodes) -> int:
    client = Client(nodes, 1)
    return int(
        client.request(Api.FIND_COORDINATOR, 4, key_type=1, coordinator_keys=["x"])["coordinators"][0]["node_id"]
    )


def begin_add(producer: Producer, client: Client) -> Any:
    identity = {f"v3_and_below_{key}": value for key, value in producer.identity().items()}
    topics = [{"name": "t", "partitions": [0]}]
    return client.begin(Api.ADD_PARTITIONS_TO_TXN, 3, v3_and_below_topics=topics, **identity)


def add_once(producer: Producer) -> int:
    response = begin_add(producer, producer.client)
    producer.nodes.until(response)
    return int(response()["results_by_topic_v3_and_below"][0]["results_by_partition"][0]["partition_error_code"])


def stored_states(nodes: Nodes) -> list[str]:
    client = Client(nodes, coordinator_id(nodes))
    topics = [{"topic": STATE_TOPIC, "partitions": [{"partition": 0, "partition_max_bytes": 1 << 20}]}]
    data = client.request(Api.FETCH, 11, max_bytes=1 << 20, topics=topics)["responses"][0]["partitions"][0]["records"]
    values = [record.value for at, batch in batches(data) for record in records(data, at, batch, 1 << 20)]
    return [STATE_NAMES[unpack_state(value).status] for value in values if value is not None]


@pytest.mark.parametrize("bumps_epoch", [False, True])
def test_next_transaction_begins_without_a_backoff_and_replaces_the_complete_record(bumps_epoch: bool) -> None:
    nodes, producer, client, _ = start(bumps_epoch)
    assert producer.end(True) == 0
    ended = nodes.client_env.now()
    assert bumps_epoch or add_once(producer) == 0
    assert producer.send(client, "t", "second") == 0
    assert nodes.client_env.now() - ended < VERIFICATION_BACKOFF
    assert producer.end(False) == 0
    nodes.advance(1)
    assert read(client, "t") == ["first"]
    assert stored_states(nodes) == ["Empty", "Ongoing", "PrepareCommit", "Ongoing", "PrepareAbort", "CompleteAbort"]


def test_request_is_not_held_without_safeguards() -> None:
    nodes, producer, _, _ = start(safeguards=False)
    assert producer.end(True) == 0
    assert add_once(producer) == ErrorCode.CONCURRENT_TRANSACTIONS
    nodes.advance(1)
    assert add_once(producer) == 0


def test_new_producer_aborts_the_open_transaction_and_needs_one_retry() -> None:
    _, producer, client, _ = start()
    message = {"transactional_id": "x", "transaction_timeout_ms": 1000}
    first, response = (producer.client.request(Api.INIT_PRODUCER_ID, 4, **message) for _ in range(2))
    assert first["error_code"] == ErrorCode.CONCURRENT_TRANSACTIONS
    assert (response["error_code"], response["producer_epoch"]) == (0, producer.epoch + 2)
    assert read(client, "t") == []


def test_stuck_transition_holds_a_request_once_and_for_a_bounded_time() -> None:
    nodes, producer, _, follower = start()
    nodes.kill(follower)
    assert producer.end(True) == 0
    for least, most in ((shard.HOLD_MAX, 2 * shard.HOLD_MAX), (0, shard.HOLD_MAX // 2)):
        began = nodes.client_env.now()
        assert add_once(producer) == ErrorCode.CONCURRENT_TRANSACTIONS
        assert least <= nodes.client_env.now() - began < most


def test_duplicate_end_txn_does_not_wait_for_the_next_transaction() -> None:
    nodes, producer, _, _ = start()
    other = Client(nodes, coordinator_id(nodes))
    other.request(Api.API_VERSIONS, 0)
    assert producer.end(True) == 0
    added = begin_add(producer, producer.client)
    late = other.begin(Api.END_TXN, 4, committed=True, **producer.identity())
    nodes.until(lambda: bool(added() and late()))
    nodes.advance(1)
    assert stored_states(nodes)[-2:] == ["PrepareCommit", "Ongoing"]


@pytest.mark.parametrize("bumps_epoch", [False, True])
def test_lost_complete_state_only_repeats_the_markers(bumps_epoch: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes, producer, client, _ = start(bumps_epoch)
    with monkeypatch.context() as patch:
        patch.setattr(shard, "_COMPLETE_DELAY", 60_000 * MILLISECOND)
        assert producer.end(True) == 0
        nodes.advance(1)
    assert stored_states(nodes)[-1] == "PrepareCommit"
    node = coordinator_id(nodes)
    nodes.kill(node)
    nodes.start(node)
    nodes.serve()
    nodes.advance(2)
    producer.client = Client(nodes, node)
    assert bumps_epoch or producer.add("t", 0) == 0
    assert producer.send(client, "t", "second") == 0
    assert producer.end(False) == 0
    nodes.advance(1)
    assert read(client, "t") == ["first"]
    assert stored_states(nodes)[-1] == "CompleteAbort"


@pytest.mark.patches
def test_complete_state_is_written_if_the_next_state_is_not(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes, producer, _, _ = start()
    coordinator = coordinator_id(nodes)
    assert producer.end(True) == 0

    def refuse(self: Partition, acks: int) -> None:
        if self.broker == coordinator:
            raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS)

    with monkeypatch.context() as patch:
        patch.setattr(Partition, "check_append", refuse)
        assert add_once(producer) == ErrorCode.COORDINATOR_NOT_AVAILABLE
        nodes.advance(0.1)
    nodes.advance(0.1)
    assert stored_states(nodes)[-2:] == ["PrepareCommit", "CompleteCommit"]
