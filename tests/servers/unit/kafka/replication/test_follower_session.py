"""The leader's responses to a follower, in virtual time. The test sends the requests of broker 2."""

from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest
from tests.servers.unit.kafka.client_requests import batch, produce, values
from tests.support.kafka_nodes import Client, Nodes

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.replica_fetch import VERSION


class Follower:
    """Takes the place of broker 2's fetcher for the topic ``t``, which broker 1 leads."""

    def __init__(self, partitions: int = 2, **settings: Any) -> None:
        self.nodes = nodes = Nodes(1, brokers=1, **settings)
        nodes.serve()
        self.producer, self.client = Client(nodes, 1), Client(nodes, 1)
        assignments = [{"partition_index": number, "broker_ids": [1, 2]} for number in range(partitions)]
        topic = {"name": "t", "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
        self.producer.request(Api.CREATE_TOPICS, 7, topics=[topic], timeout_ms=10_000)
        nodes.advance(1)
        leader, broker = nodes.nodes[1].broker, nodes.nodes[2].broker
        assert leader is not None
        assert broker is not None
        broker.fetchers.stop()
        self.leader = leader
        self._state = {"replica_id": 2, "replica_epoch": broker.epoch()}
        self.epoch = 0
        self.fetch(dict.fromkeys(range(partitions), 0))

    def begin(self, offsets: dict[int, int], last_epoch: int = -1, **options: Any) -> Callable[[], Message | None]:
        common = {"last_fetched_epoch": last_epoch, "log_start_offset": 0, "partition_max_bytes": 1 << 20}
        rows = [{"partition": number, "fetch_offset": offset, **common} for number, offset in offsets.items()]
        topics = [{"topic_id": self.leader.replicas.image.topics["t"].id, "partitions": rows}]
        options = {"max_wait_ms": 500, "min_bytes": 1, "max_bytes": 1 << 20, "replica_state": self._state, **options}
        self.epoch += 1
        return self.client.begin(Api.FETCH, VERSION, session_epoch=self.epoch - 1, topics=topics, **options)

    def rows(self, response: Callable[[], Message | None]) -> dict[int, Message]:
        self.nodes.until(lambda: response() is not None)
        message = response()
        assert message is not None
        self.error_code = message["error_code"]
        return {row["partition_index"]: row for topic in message["responses"] for row in topic["partitions"]}

    def fetch(self, offsets: dict[int, int], **options: Any) -> dict[int, list[str]]:
        rows = self.rows(self.begin(offsets, **options))
        return {number: values(row["records"]) for number, row in rows.items() if row["records"]}

    def write(self, partition: int, value: str) -> None:
        assert produce(self.producer, "t", batch(value), acks=1, partition=partition)["error_code"] == 0


def test_records_are_sent_once_for_each_position() -> None:
    follower = Follower()
    follower.write(0, "a")
    assert follower.fetch({}) == {0: ["a"]}
    follower.write(0, "b")
    follower.write(1, "c")
    assert follower.fetch({}) == {1: ["c"]}
    assert follower.fetch({0: 1, 1: 1}) == {0: ["b"]}
    assert follower.fetch({0: 1}) == {0: ["b"]}


def test_high_watermark_of_an_idle_partition_arrives_while_another_is_busy() -> None:
    follower = Follower()
    follower.write(0, "a")
    follower.fetch({})
    follower.fetch({0: 1}, max_wait_ms=0)
    follower.write(0, "b")
    follower.fetch({})
    begun, offsets = follower.nodes.scheduler.now, {0: 2}
    for offset in range(1, 100):
        follower.write(1, "x")
        rows, offsets = follower.rows(follower.begin(offsets)), {1: offset}
        if 0 in rows:
            break
        follower.nodes.advance(0.05)
    assert rows[0]["high_watermark"] == 2
    assert follower.nodes.scheduler.now - begun < 600 * MILLISECOND


@pytest.mark.parametrize("by_rack", [False, True])
def test_follower_that_serves_consumers_gets_the_high_watermark_at_once(by_rack: bool) -> None:
    selector = {"replica_selector_class": "org.apache.kafka.common.replica.RackAwareReplicaSelector"}
    follower = Follower(1, **(selector if by_rack else {}))
    follower.write(0, "a")
    follower.fetch({})
    begun = follower.nodes.scheduler.now
    assert follower.rows(follower.begin({0: 1}))[0]["high_watermark"] == 1
    assert (follower.nodes.scheduler.now - begun < 100 * MILLISECOND) == by_rack


def test_high_watermark_is_sent_again_after_a_divergence() -> None:
    """A follower that must truncate its log ignores the rest of that row."""
    follower = Follower(1)
    follower.write(0, "a")
    follower.fetch({})
    follower.fetch({0: 1})
    assert follower.rows(follower.begin({0: 5}, last_epoch=0))[0]["diverging_epoch"]["end_offset"] == 1
    rows = follower.rows(follower.begin({0: 1}, last_epoch=0))
    assert [row["high_watermark"] for row in rows.values()] == [1]


def test_partition_that_did_not_fit_comes_first_in_the_next_response() -> None:
    follower = Follower()
    for partition, value in ((0, "a"), (1, "b")):
        follower.write(partition, value)
    assert follower.fetch({}, max_bytes=1) == {0: ["a"]}
    follower.write(0, "c")
    assert follower.fetch({0: 1}, max_bytes=1) == {1: ["b"]}
    assert follower.fetch({1: 1}, max_bytes=1) == {0: ["c"]}


def test_response_waits_for_its_minimum_size() -> None:
    follower = Follower()
    response = follower.begin({}, min_bytes=1000)
    follower.write(0, "a")
    follower.nodes.advance(0.1)
    assert response() is None
    follower.write(0, "b" * 1000)
    assert values(follower.rows(response)[0]["records"]) == ["a", "b" * 1000]


def test_new_log_start_offset_is_sent_at_once() -> None:
    follower = Follower(1)
    follower.write(0, "a")
    follower.fetch({})
    response = follower.begin({0: 1})
    follower.nodes.advance(0.01)
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 1}]}]
    follower.producer.begin(Api.DELETE_RECORDS, 2, topics=topics, timeout_ms=1000)
    follower.nodes.advance(0.05)
    assert response() is not None
    assert follower.rows(response)[0]["log_start_offset"] == 1


def test_waiting_follower_learns_that_its_topic_is_deleted() -> None:
    follower = Follower(1)
    response = follower.begin({}, max_wait_ms=10_000)
    follower.producer.request(Api.DELETE_TOPICS, 6, topics=[{"name": "t"}], timeout_ms=1000)
    follower.nodes.advance(0.1)
    assert response() is not None
    assert follower.rows(response)[0]["error_code"] == ErrorCode.UNKNOWN_TOPIC_ID


def test_session_ends_with_its_connection() -> None:
    follower = Follower(1)
    replica = follower.leader.replicas.all["t", 0]
    follower.begin({})
    assert len(replica.followers) == 1
    follower.client.close()
    follower.nodes.advance(1)
    assert not replica.followers


def test_invalid_requests_are_refused() -> None:
    follower = Follower(1)
    follower.epoch += 1
    assert (follower.fetch({}), follower.error_code) == ({}, ErrorCode.INVALID_FETCH_SESSION_EPOCH)
    follower.epoch = 0
    follower.fetch({0: 0}, replica_state={"replica_id": 2, "replica_epoch": (1 << 63) - 1})
    assert follower.error_code == ErrorCode.INVALID_RECORD
    older = Client(follower.nodes, 1).request(Api.FETCH, 11, replica_id=2)
    assert older["error_code"] == ErrorCode.UNSUPPORTED_VERSION


def test_request_without_a_session_is_told_so() -> None:
    follower = Follower(1)
    follower.client = Client(follower.nodes, 1)
    assert (follower.fetch({}), follower.error_code) == ({}, ErrorCode.FETCH_SESSION_ID_NOT_FOUND)


def test_error_of_a_partition_is_not_replaced_by_its_high_watermark() -> None:
    follower = Follower(1)
    follower.write(0, "a")
    follower.fetch({})
    follower.fetch({0: 1}, max_wait_ms=0)
    assert follower.rows(follower.begin({0: 9}))[0]["error_code"] == ErrorCode.OFFSET_OUT_OF_RANGE


def test_one_response_has_the_records_of_several_partitions() -> None:
    follower = Follower()
    for partition, value in ((0, "a"), (1, "b")):
        follower.write(partition, value)
    assert follower.fetch({}) == {0: ["a"], 1: ["b"]}


@pytest.mark.patches
@pytest.mark.planted_bugs
def test_internal_error_fails_the_request_and_ends_the_session() -> None:
    follower = Follower(1)
    response = follower.begin({})
    follower.nodes.advance(0.01)
    with patch.object(PartitionLog, "read_tail", side_effect=RuntimeError):
        follower.write(0, "a")
        follower.rows(response)
    assert follower.error_code == ErrorCode.UNKNOWN_SERVER_ERROR
    assert (follower.fetch({}), follower.error_code) == ({}, ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
