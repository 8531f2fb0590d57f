"""Fetch: waiting for records, sessions, limits, and who may read where."""

import gc
from typing import Any

import pytest
from tests.support.kafka_nodes import Client, Nodes
from tests.unit.kafka.asking import batch, create, fetch, leader_of, produce, values

from quorate.kafka.log import FileSlice
from quorate.kafka.protocol import Api, ErrorCode, Message


def wanted(topic: str, offset: int, partition: int = 0, **more: Any) -> Message:
    row = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20, **more}
    return {"topic": topic, "partitions": [row]}


def of_session(client: Client, id_: int, epoch: int, *topics: Message, **how: Any) -> Message:
    how = {"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 20, **how}
    return client.request(Api.FETCH, 11, session_id=id_, session_epoch=epoch, topics=list(topics), **how)


def told(answer: Message) -> dict[str, list[str]]:
    """The records that an answer has, by topic."""
    assert answer["error_code"] == 0
    return {topic["topic"]: values(topic["partitions"][0]["records"]) for topic in answer["responses"]}


def one_node(*topics: str) -> tuple[Nodes, Client]:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    for topic in topics:
        create(client, topic)
    return nodes, client


def test_a_fetch_waits_for_records() -> None:
    nodes, client = one_node("t")
    begun = nodes.scheduler.now
    assert values(fetch(client, "t", 0, max_wait_ms=300)["records"]) == []
    assert 300e6 <= nodes.scheduler.now - begun < 310e6
    answer = client.begin(
        Api.FETCH, 11, max_wait_ms=60_000, min_bytes=1, max_bytes=1 << 20, session_epoch=-1, topics=[wanted("t", 0)]
    )
    nodes.advance(1)
    assert answer() is None
    produce(Client(nodes, 1), "t", batch("a"))
    nodes.until(lambda: answer() is not None, 0.01)


def test_an_answered_fetch_keeps_no_segment_open() -> None:
    """A deleted segment takes disk space for as long as it is open, and servers seldom run the garbage collector."""

    def slices() -> int:
        return sum(type(found) is FileSlice for found in gc.get_objects())

    nodes, client = one_node("t")
    gc.collect()
    gc.disable()
    try:
        before = slices()
        answer = client.begin(
            Api.FETCH, 11, max_wait_ms=60_000, min_bytes=1, max_bytes=1 << 20, session_epoch=-1, topics=[wanted("t", 0)]
        )
        produce(Client(nodes, 1), "t", batch("a" * 100_000))
        nodes.until(lambda: answer() is not None)
        assert values(fetch(client, "t", 0)["records"])
        assert slices() == before
    finally:
        gc.enable()


def test_a_fetch_waits_for_as_much_as_it_wants() -> None:
    nodes, client = one_node("t", "u")
    other = Client(nodes, 1)
    size = len(batch("a"))
    topics = [wanted("t", 0), wanted("u", 0)]
    answer = client.begin(
        Api.FETCH, 11, max_wait_ms=60_000, min_bytes=3 * size, max_bytes=1 << 20, session_epoch=-1, topics=topics
    )
    produce(other, "t", batch("a"))
    produce(other, "u", batch("b"))
    nodes.advance(1)
    assert answer() is None
    produce(other, "t", batch("c"))
    nodes.until(lambda: answer() is not None, 0.01)
    assert told(answer() or {}) == {"t": ["a", "c"], "u": ["b"]}


def test_a_request_behind_it_ends_the_wait() -> None:
    nodes, client = one_node("t")
    answer = client.begin(
        Api.FETCH, 11, max_wait_ms=60_000, min_bytes=1, max_bytes=1 << 20, session_epoch=-1, topics=[wanted("t", 0)]
    )
    nodes.advance(1)
    client.request(Api.METADATA, 1, topics=[])
    assert told(answer() or {}) == {"t": []}


def test_a_session_tells_only_what_is_new() -> None:
    _, client = one_node("t", "u", "v")
    produce(client, "t", batch("a"))
    answer = of_session(client, 0, 0, wanted("t", 0), wanted("u", 0), wanted("v", 0))
    session = answer["session_id"]
    assert session > 0
    assert told(answer) == {"t": ["a"], "u": [], "v": []}
    produce(client, "u", batch("b"))
    assert told(of_session(client, session, 1, wanted("t", 1))) == {"u": ["b"]}
    # it was not said that the client has it
    assert told(of_session(client, session, 2)) == {"u": ["b"]}
    assert told(of_session(client, session, 3, wanted("u", 1))) == {}
    produce(client, "t", batch("c"))
    produce(client, "v", batch("d"))
    forgotten = [{"topic": "v", "partitions": [0]}]
    assert told(of_session(client, session, 4, forgotten_topics_data=forgotten)) == {"t": ["c"]}
    assert of_session(client, session, 4)["error_code"] == ErrorCode.INVALID_FETCH_SESSION_EPOCH
    assert of_session(client, session, -1)["error_code"] == 0
    assert of_session(client, session, 5)["error_code"] == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_partitions_take_turns_when_not_everything_fits() -> None:
    _, client = one_node("t", "u", "v")
    for topic in ("t", "u", "v"):
        for _ in range(3):
            produce(client, topic, batch("x" * 1000))
    answer = of_session(client, 0, 0, wanted("t", 0), wanted("u", 0), wanted("v", 0), max_bytes=1100)
    session = answer["session_id"]
    seen: dict[str, int] = {"t": 0, "u": 0, "v": 0}
    order = []
    for epoch in range(1, 10):
        (topic,) = [topic for topic, found in told(answer).items() if found]
        order.append(topic)
        seen[topic] += 1
        answer = of_session(client, session, epoch, wanted(topic, seen[topic]), max_bytes=1100)
    assert order == ["t", "u", "v"] * 3
    assert told(answer) == {}


def test_at_least_one_batch_comes_however_large() -> None:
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
    produce(Client(nodes, leader), "t", batch("a"))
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
def test_errors(topic: str, more: dict[str, int], code: ErrorCode) -> None:
    _, client = one_node("t")
    answer = of_session(client, 0, -1, wanted(topic, 0, **more), max_wait_ms=10_000)
    assert [row["error_code"] for row in answer["responses"][0]["partitions"]] == [code]


def test_topics_by_their_ids() -> None:
    nodes, client = one_node("t")
    produce(client, "t", batch("a"))
    ids = [nodes.nodes[1].metadata.image.topics["t"].id, b"0123456789abcdef"]
    topics = [{"topic_id": id_, "partitions": wanted("", 0)["partitions"]} for id_ in ids]
    answer = client.request(
        Api.FETCH, 13, max_wait_ms=0, min_bytes=1, max_bytes=1 << 20, session_id=0, session_epoch=-1, topics=topics
    )
    rows = {row["topic_id"]: row["partitions"][0] for row in answer["responses"]}
    assert values(rows[ids[0]]["records"]) == ["a"]
    assert rows[ids[1]]["error_code"] == ErrorCode.UNKNOWN_TOPIC_ID


def test_a_session_ends_with_its_connection() -> None:
    nodes, client = one_node("t")
    session = of_session(client, 0, 0, wanted("t", 0))["session_id"]
    broker = nodes.nodes[1].broker
    assert broker is not None
    replica = broker.replicas.all["t", 0]
    assert len(replica.consumers) == 1
    client.close()
    nodes.until(lambda: not replica.consumers, 1)
    assert of_session(Client(nodes, 1), session, 1)["error_code"] == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_a_consumer_is_sent_to_the_replica_in_its_rack() -> None:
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
    nodes.advance(0.01)  # a follower that is read from is told at once what is committed
    assert values(fetch(Client(nodes, follower), "t", 0, rack_id=f"rack{follower}")["records"]) == ["a"]


def test_sessions_are_limited_and_clients_go_on_without() -> None:
    nodes = Nodes(max_incremental_fetch_session_cache_slots=2)
    nodes.serve()
    client = Client(nodes, 1)
    create(client, "t")
    sessions = [of_session(client, 0, 0, wanted("t", 0))["session_id"] for _ in range(3)]
    assert [id_ > 0 for id_ in sessions] == [True, True, False]
    nodes.advance(121)  # those that were not used for two minutes make room
    assert of_session(client, 0, 0, wanted("t", 0))["session_id"] > 0
    assert of_session(client, sessions[0], 1)["error_code"] == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
