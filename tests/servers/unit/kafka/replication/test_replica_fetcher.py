"""Tests for replica fetchers in virtual time. An idle long poll must not delay other replication."""

from typing import Any
from unittest.mock import patch

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, leader_of, produce
from tests.servers.unit.kafka.cluster_operations import log_of, start_cluster
from tests.support.kafka_nodes import Client, Nodes

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError
from quorate.servers.kafka.protocol.replica_fetch import write_request
from quorate.servers.kafka.replication import replica_fetcher

pytestmark = pytest.mark.slow


def three_nodes() -> tuple[Nodes, Client]:
    nodes = Nodes(3, default_replication_factor=3, min_insync_replicas=2)
    nodes.serve()
    create(Client(nodes, 1), "first")
    nodes.advance(2)
    return nodes, Client(nodes, 1)


def test_new_partition_is_replicated_while_the_others_are_idle() -> None:
    nodes, client = three_nodes()
    for topic in ("a", "b", "c"):
        create(client, topic)
        leader = Client(nodes, leader_of(nodes, topic))
        begun = nodes.scheduler.now
        assert produce(leader, topic, batch("x"))["error_code"] == 0
        # A follower's fetch of idle partitions waits for 500 ms.
        assert nodes.scheduler.now - begun < 50 * MILLISECOND


def test_idle_followers_stay_in_sync() -> None:
    nodes, _ = three_nodes()
    leader = nodes.nodes[leader_of(nodes, "first")]
    before = leader.metadata.image.topics["first"].partitions[0].partition_epoch
    nodes.advance(100)  # This is three times replica.lag.time.max.ms.
    state = leader.metadata.image.topics["first"].partitions[0]
    assert (len(state.isr), state.partition_epoch) == (3, before)


def test_restarted_follower_catches_up_and_rejoins_the_isr() -> None:
    nodes, _ = three_nodes()
    leader = leader_of(nodes, "first")
    away = leader % 3 + 1
    nodes.kill(away)
    client = Client(nodes, leader)
    for number in range(30):
        assert produce(client, "first", batch(f"{number}" * 1000))["error_code"] == 0
    nodes.start(away)
    partitions = nodes.nodes[leader].metadata.image.topics
    nodes.until(lambda: len(partitions["first"].partitions[0].isr) == 3, 5)
    broker = nodes.nodes[away].broker
    assert broker is not None
    assert broker.replicas.all["first", 0].log.end_offset == 30


@pytest.mark.patches
def test_follower_sends_no_fetch_while_all_partitions_back_off() -> None:
    nodes, _ = three_nodes()
    client = Client(nodes, leader_of(nodes, "first"))
    with (
        patch.object(replica_fetcher, "_check", side_effect=KafkaError(ErrorCode.CORRUPT_MESSAGE)),
        patch.object(replica_fetcher, "write_request", wraps=write_request) as sent,
    ):
        produce(client, "first", batch("x"), acks=1)
        nodes.advance(1)
    # Each of the two followers backs off six times, doubling from 20 ms.
    assert 0 < sent.call_count < 40
    assert produce(client, "first", batch("y"))["error_code"] == 0


@pytest.mark.patches
def test_divergence_in_the_response_to_an_earlier_fetch_is_ignored(caplog: pytest.LogCaptureFixture) -> None:
    """Two fetches get the same divergence. The follower has truncated and fetches again before the second response."""
    nodes, _ = three_nodes()
    leader = leader_of(nodes, "first")
    assert produce(Client(nodes, leader), "first", batch("x"))["error_code"] == 0
    broker = nodes.nodes[leader % 3 + 1].broker
    assert broker is not None
    fetcher, replica = broker.fetchers._by_leader[leader], broker.replicas.all["first", 0]
    nodes.advance(1)
    key = (replica.log.topic_id, 0)
    with patch.object(fetcher._partitions[key], "moved_in", fetcher._sent + 1):
        fetcher._on_row((key, 0, 1, 0, (0, 0), b""))
    assert (replica.log.truncating, replica.log.end_offset, caplog.text) == (False, 1, "")


def test_records_for_a_stale_fetch_offset_are_ignored(caplog: pytest.LogCaptureFixture) -> None:
    """Two fetches are in flight and get the same records. The follower sends a third before the second response."""
    nodes, client = three_nodes()
    on_response, last = replica_fetcher.ReplicaFetcher._on_response, dict[replica_fetcher.ReplicaFetcher, int]()

    def delayed(fetcher: replica_fetcher.ReplicaFetcher, *arguments: Any) -> None:
        env = fetcher._manager.env
        last[fetcher] = max(last.get(fetcher, 0), env.now()) + 5 * MILLISECOND
        env.call_at(last[fetcher], lambda: on_response(fetcher, *arguments))

    leader = Client(nodes, leader_of(nodes, "first"))
    with patch.object(replica_fetcher.ReplicaFetcher, "_on_response", delayed):
        for number in range(10):
            # A new partition makes the follower send a second fetch.
            wanted = {"name": f"new-{number}", "num_partitions": 3, "replication_factor": 3}
            client.begin(Api.CREATE_TOPICS, 7, topics=[wanted], timeout_ms=10_000)
            for _ in range(5):
                assert produce(leader, "first", batch("x"))["error_code"] == 0
    assert caplog.text == ""


def test_fetcher_continues_when_the_partition_whose_write_it_awaits_is_removed() -> None:
    nodes = Nodes(1, brokers=1)
    nodes.serve()
    client = Client(nodes, 1)
    assignments = [{"partition_index": number, "broker_ids": [1, 2]} for number in range(2)]
    topic = {"name": "t", "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
    client.request(Api.CREATE_TOPICS, 7, topics=[topic], timeout_ms=10_000)
    nodes.advance(1)
    broker = nodes.nodes[2].broker
    assert broker is not None
    leaving, staying = broker.replicas.all["t", 0], broker.replicas.all["t", 1]
    for disk in nodes._disks[2]:
        disk.slowdown = 1_000_000
    produce(client, "t", batch("x"), acks=1)
    nodes.advance(1)
    assert leaving.log.durable_offset < leaving.log.end_offset

    broker.fetchers._by_leader[1].remove_partition(leaving)
    for disk in nodes._disks[2]:
        disk.restore_speed()
    produce(client, "t", batch("y"), acks=1, partition=1)
    nodes.advance(1)
    assert staying.log.end_offset == 1


def test_divergence_at_a_negative_offset_is_rejected(caplog: pytest.LogCaptureFixture) -> None:
    nodes, _ = three_nodes()
    leader = leader_of(nodes, "first")
    assert produce(Client(nodes, leader), "first", batch("x"))["error_code"] == 0
    broker = nodes.nodes[leader % 3 + 1].broker
    assert broker is not None
    fetcher, replica = broker.fetchers._by_leader[leader], broker.replicas.all["first", 0]
    nodes.advance(1)
    fetcher._on_row(((replica.log.topic_id, 0), 0, 1, 0, (0, -5), b""))
    assert (replica.log.truncating, replica.log.end_offset) == (False, 1)
    assert "invalid end of the diverging epoch -5" in caplog.text


def follower_of_one_record() -> tuple[Nodes, replica_fetcher.ReplicaFetcher, PartitionLog]:
    nodes = start_cluster(1, brokers=1)
    create(Client(nodes, 1), "t", num_partitions=-1, assignments=[{"partition_index": 0, "broker_ids": [1, 2]}])
    assert produce(Client(nodes, 1), "t", batch("x"))["error_code"] == 0
    nodes.advance(1)
    broker = nodes.nodes[2].broker
    assert broker is not None
    return nodes, broker.fetchers._by_leader[1], log_of(nodes, 2)


@pytest.mark.parametrize(("high_watermark", "log_start"), [(-2, 0), (1, -2), (1, (1 << 63) - 1)])
def test_response_with_an_impossible_offset_is_not_applied(
    high_watermark: int, log_start: int, caplog: pytest.LogCaptureFixture
) -> None:
    _, fetcher, log = follower_of_one_record()
    fetcher._on_row(((log.topic_id, 0), 0, high_watermark, log_start, None, b""))
    assert (log.start_offset, "cannot apply the fetch response" in caplog.text) == (0, True)


def test_follower_backs_off_if_a_divergence_repeats(caplog: pytest.LogCaptureFixture) -> None:
    _, fetcher, log = follower_of_one_record()
    for repeated in (False, True):
        fetcher._on_row(((log.topic_id, 0), 0, 1, 0, (0, 1), b""))
        assert ("reports the same divergence again" in caplog.text) == repeated
    fetcher._on_row(((log.topic_id, 0), 0, 1, 1, None, b""))
    assert log.start_offset == 0, "a partition ignores responses while it backs off"


def test_follower_with_a_full_disk_appends_nothing_until_there_is_space() -> None:
    nodes, _, log = follower_of_one_record()
    log.volume.full = True
    produce(Client(nodes, 1), "t", batch("y"), acks=1)
    nodes.advance(1)
    assert log.end_offset == 1
    log.volume.full = False
    nodes.until(lambda: log.durable_offset == 2)


@pytest.mark.patches
def test_error_in_the_response_to_an_earlier_fetch_is_ignored() -> None:
    _, fetcher, log = follower_of_one_record()
    key = (log.topic_id, 0)
    with patch.object(fetcher._partitions[key], "moved_in", fetcher._sent + 1):
        fetcher._on_row((key, ErrorCode.OFFSET_OUT_OF_RANGE, 9, 9, None, b""))
    assert (log.truncating, log.start_offset) == (False, 0)
