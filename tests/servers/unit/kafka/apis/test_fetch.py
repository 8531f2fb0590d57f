"""Tests for Fetch: long polling, sessions, size limits, and fetching from followers."""

import gc

import pytest
from tests.servers.unit.kafka.client_requests import (
    batch,
    create,
    fetch,
    fetch_topic,
    leader_of,
    one_node,
    produce,
    session_fetch,
    values,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.log.reader import FileSlice
from quorate.servers.kafka.protocol import Api, ErrorCode, Message

pytestmark = pytest.mark.slow


def values_by_topic(response: Message) -> dict[str, list[str]]:
    """Return the record values of a response, by topic."""
    assert response["error_code"] == 0
    return {topic["topic"]: values(topic["partitions"][0]["records"]) for topic in response["responses"]}


def test_fetch_waits_for_records() -> None:
    nodes, client = one_node("t")
    begun = nodes.scheduler.now
    assert values(fetch(client, "t", 0, max_wait_ms=300)["records"]) == []
    assert 300e6 <= nodes.scheduler.now - begun < 310e6
    response = client.begin(
        Api.FETCH,
        11,
        max_wait_ms=60_000,
        min_bytes=1,
        max_bytes=1 << 20,
        session_epoch=-1,
        topics=[fetch_topic("t", 0)],
    )
    nodes.advance(1)
    assert response() is None
    produce(Client(nodes, 1), "t", batch("a"))
    nodes.until(lambda: response() is not None, 0.01)


def test_completed_fetch_keeps_no_segment_open() -> None:
    """A deleted segment takes disk space for as long as it is open, and servers seldom run the garbage collector."""

    def slices() -> int:
        return sum(type(found) is FileSlice for found in gc.get_objects())

    nodes, client = one_node("t")
    gc.collect()
    gc.disable()
    try:
        before = slices()
        response = client.begin(
            Api.FETCH,
            11,
            max_wait_ms=60_000,
            min_bytes=1,
            max_bytes=1 << 20,
            session_epoch=-1,
            topics=[fetch_topic("t", 0)],
        )
        produce(Client(nodes, 1), "t", batch("a" * 100_000))
        nodes.until(lambda: response() is not None)
        assert values(fetch(client, "t", 0)["records"])
        assert slices() == before
    finally:
        gc.enable()


def test_fetch_waits_for_min_bytes() -> None:
    nodes, client = one_node("t", "u")
    other = Client(nodes, 1)
    size = len(batch("a"))
    topics = [fetch_topic("t", 0), fetch_topic("u", 0)]
    response = client.begin(
        Api.FETCH, 11, max_wait_ms=60_000, min_bytes=3 * size, max_bytes=1 << 20, session_epoch=-1, topics=topics
    )
    produce(other, "t", batch("a"))
    produce(other, "u", batch("b"))
    nodes.advance(1)
    assert response() is None
    produce(other, "t", batch("c"))
    nodes.until(lambda: response() is not None, 0.01)
    assert values_by_topic(response() or {}) == {"t": ["a", "c"], "u": ["b"]}


def test_next_request_completes_a_waiting_fetch() -> None:
    nodes, client = one_node("t")
    response = client.begin(
        Api.FETCH,
        11,
        max_wait_ms=60_000,
        min_bytes=1,
        max_bytes=1 << 20,
        session_epoch=-1,
        topics=[fetch_topic("t", 0)],
    )
    nodes.advance(1)
    client.request(Api.METADATA, 1, topics=[])
    assert values_by_topic(response() or {}) == {"t": []}


def test_incremental_fetch_returns_only_changes() -> None:
    _, client = one_node("t", "u", "v")
    produce(client, "t", batch("a"))
    response = session_fetch(client, 0, 0, fetch_topic("t", 0), fetch_topic("u", 0), fetch_topic("v", 0))
    session = response["session_id"]
    assert session > 0
    assert values_by_topic(response) == {"t": ["a"], "u": [], "v": []}
    produce(client, "u", batch("b"))
    assert values_by_topic(session_fetch(client, session, 1, fetch_topic("t", 1))) == {"u": ["b"]}
    # The client has not advanced its fetch offset, so it gets the record again.
    assert values_by_topic(session_fetch(client, session, 2)) == {"u": ["b"]}
    assert values_by_topic(session_fetch(client, session, 3, fetch_topic("u", 1))) == {}
    produce(client, "t", batch("c"))
    produce(client, "v", batch("d"))
    forgotten = [{"topic": "v", "partitions": [0]}]
    assert values_by_topic(session_fetch(client, session, 4, forgotten_topics_data=forgotten)) == {"t": ["c"]}
    assert session_fetch(client, session, 4)["error_code"] == ErrorCode.INVALID_FETCH_SESSION_EPOCH
    assert session_fetch(client, session, -1)["error_code"] == 0
    assert session_fetch(client, session, 5)["error_code"] == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_partitions_rotate_when_the_response_is_full() -> None:
    _, client = one_node("t", "u", "v")
    for topic in ("t", "u", "v"):
        for _ in range(3):
            produce(client, topic, batch("x" * 1000))
    response = session_fetch(
        client, 0, 0, fetch_topic("t", 0), fetch_topic("u", 0), fetch_topic("v", 0), max_bytes=1100
    )
    session = response["session_id"]
    seen: dict[str, int] = {"t": 0, "u": 0, "v": 0}
    order = []
    for epoch in range(1, 10):
        (topic,) = [topic for topic, found in values_by_topic(response).items() if found]
        order.append(topic)
        seen[topic] += 1
        response = session_fetch(client, session, epoch, fetch_topic(topic, seen[topic]), max_bytes=1100)
    assert order == ["t", "u", "v"] * 3
    assert values_by_topic(response) == {}


def test_first_batch_is_returned_even_above_max_bytes() -> None:
    _, client = one_node("t")
    produce(client, "t", batch("x" * 5000))
    produce(client, "t", batch("y" * 5000))
    assert values(fetch(client, "t", 0, max_bytes=10)["records"]) == ["x" * 5000]


def test_consumers_may_read_from_followers_since_version_11() -> None:
    nodes = Nodes(2)
    nodes.serve()
    create(Client(nodes, 1), "t", replication_factor=2)
    leader = leader_of(nodes, "t")
    follower = 3 - leader
    nodes.until(lambda: "t" in nodes.nodes[leader].metadata.image.topics)
    assert produce(Client(nodes, leader), "t", batch("a"))["error_code"] == ErrorCode.NONE
    nodes.advance(1)
    client = Client(nodes, follower)
    assert values(fetch(client, "t", 0)["records"]) == ["a"]
    assert fetch(client, "t", 0, version=10)["error_code"] == ErrorCode.NOT_LEADER_OR_FOLLOWER


@pytest.mark.parametrize(
    ("topic", "more", "code"),
    [
        ("no", {}, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ("t", {"partition": 1}, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ("t", {"fetch_offset": 7}, ErrorCode.OFFSET_OUT_OF_RANGE),
        ("t", {"fetch_offset": -1}, ErrorCode.OFFSET_OUT_OF_RANGE),
        ("t", {"current_leader_epoch": 9}, ErrorCode.UNKNOWN_LEADER_EPOCH),
    ],
)
def test_invalid_fetch_gets_a_partition_error(topic: str, more: dict[str, int], code: ErrorCode) -> None:
    _, client = one_node("t")
    response = session_fetch(client, 0, -1, fetch_topic(topic, 0, **more), max_wait_ms=10_000)
    assert [row["error_code"] for row in response["responses"][0]["partitions"]] == [code]


def test_topics_are_fetched_by_id() -> None:
    nodes, client = one_node("t")
    produce(client, "t", batch("a"))
    ids = [nodes.nodes[1].metadata.image.topics["t"].id, b"0123456789abcdef"]
    topics = [{"topic_id": id_, "partitions": fetch_topic("", 0)["partitions"]} for id_ in ids]
    response = client.request(
        Api.FETCH, 13, max_wait_ms=0, min_bytes=1, max_bytes=1 << 20, session_id=0, session_epoch=-1, topics=topics
    )
    rows = {row["topic_id"]: row["partitions"][0] for row in response["responses"]}
    assert values(rows[ids[0]]["records"]) == ["a"]
    assert rows[ids[1]]["error_code"] == ErrorCode.UNKNOWN_TOPIC_ID


def test_session_ends_with_its_connection() -> None:
    nodes, client = one_node("t")
    session = session_fetch(client, 0, 0, fetch_topic("t", 0))["session_id"]
    broker = nodes.nodes[1].broker
    assert broker is not None
    replica = broker.replicas.all["t", 0]
    assert len(replica.consumers) == 1
    client.close()
    nodes.until(lambda: not replica.consumers, 1)
    assert session_fetch(Client(nodes, 1), session, 1)["error_code"] == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_consumer_is_redirected_to_the_replica_in_its_rack() -> None:
    selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
    nodes = Nodes(3, replica_selector_class=selector)
    nodes.serve()
    create(Client(nodes, 1), "t", replication_factor=2)
    nodes.advance(1)
    leader = leader_of(nodes, "t")
    (follower,) = set(nodes.nodes[leader].metadata.image.topics["t"].partitions[0].replicas) - {leader}
    client = Client(nodes, leader)
    produce(client, "t", batch("a"))
    sent = fetch(client, "t", 0, rack_id=f"rack{follower}")
    assert (sent["preferred_read_replica"], sent["records"]) == (follower, b"")
    for rack in (f"rack{leader}", "elsewhere", ""):
        row = fetch(client, "t", 0, rack_id=rack)
        assert (row["preferred_read_replica"], values(row["records"])) == (-1, ["a"])
    nodes.advance(0.01)  # A follower that serves consumers learns the high watermark at once.
    assert values(fetch(Client(nodes, follower), "t", 0, rack_id=f"rack{follower}")["records"]) == ["a"]


def test_full_session_cache_falls_back_to_sessionless_fetch() -> None:
    nodes = Nodes(max_incremental_fetch_session_cache_slots=2)
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    sessions = [session_fetch(client, 0, 0, fetch_topic("t", 0))["session_id"] for _ in range(3)]
    assert [id_ > 0 for id_ in sessions] == [True, True, False]
    nodes.advance(121)  # Sessions that were unused for two minutes can be evicted.
    assert session_fetch(client, 0, 0, fetch_topic("t", 0))["session_id"] > 0
    assert session_fetch(client, sessions[0], 1)["error_code"] == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
