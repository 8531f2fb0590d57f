"""Tests for the shortcuts of Fetch at the end of a log: skipped polls, shared results and delayed responses."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import batch, fetch_topic, one_node, produce, session_fetch, values
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.apis.busy_thresholds import DEFAULT_THRESHOLDS
from quorate.servers.kafka.apis.fetch import LINGER_MAX, FetchLinger
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.replication.replica import PartitionReplica


def rows(response: Message | None) -> dict[str, Message]:
    assert response is not None
    return {topic["topic"]: topic["partitions"][0] for topic in response["responses"]}


def begin(client: Client, *topics: Message, version: int = 11, **options: Any) -> Callable[[], Message | None]:
    options = {"max_wait_ms": 60_000, "min_bytes": 1, "max_bytes": 1 << 20, "session_epoch": -1, **options}
    return client.begin(Api.FETCH, version, topics=list(topics), **options)


def replica_of(nodes: Nodes, topic: str) -> PartitionReplica:
    broker = nodes.nodes[1].broker
    assert broker is not None
    return broker.replicas.all[topic, 0]


def test_sessionless_fetch_lists_all_partitions_but_polls_only_changed_ones() -> None:
    nodes, client = one_node("t", "u")
    produce(client, "t", batch("a"))
    assert values(rows(session_fetch(client, 0, -1, fetch_topic("t", 0), fetch_topic("u", 0)))["t"]["records"]) == ["a"]
    produce(client, "u", batch("b"))
    polls = replica_of(nodes, "t").traffic.fetches
    found = rows(session_fetch(client, 0, -1, fetch_topic("u", 0), fetch_topic("t", 1)))
    assert [(topic, values(row["records"])) for topic, row in found.items()] == [("u", ["b"]), ("t", [])]
    assert replica_of(nodes, "t").traffic.fetches == polls
    assert found == rows(session_fetch(Client(nodes, 1), 0, -1, fetch_topic("u", 0), fetch_topic("t", 1)))
    assert list(rows(session_fetch(client, 0, -1, fetch_topic("u", 1)))) == ["u"]
    assert len(replica_of(nodes, "t").consumers) == 1  # only the second client
    client.close()
    nodes.until(lambda: len(replica_of(nodes, "u").consumers) == 1, 1)


@pytest.mark.patches
def test_sessionless_fetch_notices_what_wakes_no_consumer(monkeypatch: pytest.MonkeyPatch) -> None:
    _, client = one_node("t")
    produce(client, "t", batch("a"))

    def row(offset: int = 1, epoch: int = -1, **options: Any) -> Message:
        return rows(session_fetch(client, 0, -1, fetch_topic("t", offset, current_leader_epoch=epoch), **options))["t"]

    assert row()["aborted_transactions"] is None
    assert row(isolation_level=1)["aborted_transactions"] == row(isolation_level=1)["aborted_transactions"] == []
    assert [row()["error_code"], row(epoch=9)["error_code"]] == [0, ErrorCode.UNKNOWN_LEADER_EPOCH]
    assert [values(row(offset)["records"]) for offset in (1, 0, 0, 1)] == [[], ["a"], ["a"], []]
    partitions = [{"partition_index": 0, "offset": 1}]
    client.request(Api.DELETE_RECORDS, 2, topics=[{"name": "t", "partitions": partitions}], timeout_ms=5000)
    assert row()["log_start_offset"] == 1
    # Any change of the metadata may have changed the ACLs.
    client.request(Api.CREATE_TOPICS, 7, topics=[{"name": "u", "num_partitions": 1, "replication_factor": 1}])
    client.nodes.advance(1)
    monkeypatch.setattr(Request, "authorize", lambda *_: False)
    assert row()["error_code"] == ErrorCode.TOPIC_AUTHORIZATION_FAILED


@pytest.mark.patches
def test_consumers_that_are_woken_together_keep_their_own_version_limits_and_rights(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    nodes, producer = one_node("t")
    produce(producer, "t", batch("a"))
    size = len(batch("a"))
    variants: list[dict[str, int]] = [{}, {}, {"version": 4}, {"version": 12}, {"isolation_level": 1}]
    waiting = [begin(Client(nodes, 1), fetch_topic("t", 0), min_bytes=size + 1, **each) for each in variants]
    small = begin(Client(nodes, 1), fetch_topic("t", 0), min_bytes=size + 1, max_bytes=size, max_wait_ms=2000)
    denied = begin(Client(nodes, 1), fetch_topic("t", 0), min_bytes=size + 1, version=9)
    nodes.advance(1)
    monkeypatch.setattr(Request, "authorize", lambda self, *_: (self.header.api, self.header.version) != (Api.FETCH, 9))
    produce(producer, "t", batch("b"))
    nodes.advance(2)
    assert [values(rows(response())["t"]["records"]) for response in waiting] == [["a", "b"]] * 5
    assert [rows(response())["t"]["aborted_transactions"] for response in waiting] == [None] * 4 + [[]]
    assert values(rows(small())["t"]["records"]) == ["a"]
    assert rows(denied())["t"]["error_code"] == ErrorCode.TOPIC_AUTHORIZATION_FAILED


@pytest.mark.parametrize(("commits", "max_wait_ms", "delayed"), [(3, 500, True), (3, 1, False), (1, 500, False)])
@pytest.mark.patches
def test_busy_broker_delays_only_busy_consumers(
    commits: int, max_wait_ms: int, delayed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes, client = one_node("t")
    producer = Client(nodes, 1)
    responded = FetchLinger.responded

    def overloaded(linger: FetchLinger, now: int) -> None:
        for _ in range(200):
            responded(linger, now)

    def round_trip(offset: int) -> int:
        for _ in range(commits):
            produce(producer, "t", batch("a"))
        session_fetch(client, 0, -1, fetch_topic("t", offset))
        begun = nodes.scheduler.now
        response = begin(client, fetch_topic("t", offset), max_wait_ms=max_wait_ms)
        nodes.until(lambda: response() is not None)
        assert values(rows(response())["t"]["records"]) == ["a"] * commits
        return nodes.scheduler.now - begun

    session_fetch(client, 0, -1, fetch_topic("t", 0))
    assert round_trip(0) < LINGER_MAX / 2
    monkeypatch.setattr(FetchLinger, "responded", overloaded)
    took = round_trip(commits)
    assert (took > LINGER_MAX / 2) == delayed
    assert took < 1.5 * LINGER_MAX


def test_linger_begins_above_500_responses_per_second_and_is_bounded() -> None:
    linger, second = FetchLinger(DEFAULT_THRESHOLDS), 1_000_000_000
    for now in range(0, second, second // 500):
        linger.responded(now)
        assert linger.until <= now
    for now in range(second, 2 * second, second // 1000):
        linger.responded(now)
    assert linger.until == now + LINGER_MAX
