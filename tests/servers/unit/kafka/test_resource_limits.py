"""Tests for limits on the resources that one client can use. The tests lower the limits to keep their input small."""

import weakref
from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import (
    batch,
    begin_produce,
    create,
    fetch_topic,
    one_node,
    produce,
    produce_result,
    session_fetch,
)
from tests.servers.unit.kafka.controller.metadata_bench import Metadata
from tests.servers.unit.kafka.coordinator.group.group_requests import coordinator
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.apis import fetch_session
from quorate.servers.kafka.controller import topics
from quorate.servers.kafka.network.purgatory import Purgatory
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message, batches
from quorate.servers.kafka.protocol.batches import Record, build, read_batch, records
from quorate.servers.kafka.protocol.compression import GZIP

pytestmark = pytest.mark.slow

LONG = "x" * 32_768


def dropped(api: Api, version: int, message: Message) -> bool:
    nodes, client = one_node()
    response = client.begin(api, version, **message)
    nodes.until(lambda: bool(response() or client.close_reason))
    return response() is None


@pytest.mark.parametrize(
    ("api", "version", "message"),
    [
        (Api.HEARTBEAT, 4, {"group_id": "g", "member_id": LONG}),
        (Api.DESCRIBE_GROUPS, 5, {"groups": [LONG]}),
        (Api.PRODUCE, 9, {"acks": 1, "transactional_id": LONG}),
        (Api.FETCH, 12, {"topics": [fetch_topic(LONG, 0)]}),
    ],
)
def test_strings_have_kafka_length_limit(api: Api, version: int, message: Message) -> None:
    assert dropped(api, version, message)


@pytest.mark.parametrize("version", [8, 12])
@pytest.mark.parametrize(
    ("api", "message"),
    [
        (Api.PRODUCE, {"acks": 1, "topic_data": [{}] * 5}),
        (Api.FETCH, {"topics": [{}] * 5}),
        (Api.FETCH, {"forgotten_topics_data": [{}] * 5}),
    ],
)
@pytest.mark.patches
def test_topics_without_partitions_count_against_the_limit(
    api: Api, version: int, message: Message, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("produce", "fetch.request"):
        monkeypatch.setattr(f"quorate.servers.kafka.protocol.{module}.PARTITIONS_MAX", 3)
    assert dropped(api, version, message)


@pytest.mark.parametrize(
    ("api", "version", "field", "row", "responses"),
    [
        (Api.METADATA, 12, "topics", {"name": "t"}, "topics"),
        (Api.DESCRIBE_GROUPS, 5, "groups", "g", "groups"),
        (Api.CONSUMER_GROUP_DESCRIBE, 0, "group_ids", "g", "groups"),
        (Api.DESCRIBE_TRANSACTIONS, 0, "transactional_ids", "x", "transaction_states"),
        (Api.OFFSET_FETCH, 8, "groups", {"group_id": "g", "topics": None}, "groups"),
        (Api.DESCRIBE_CONFIGS, 4, "resources", {"resource_type": 2, "resource_name": "t"}, "results"),
    ],
)
def test_duplicate_entry_gets_one_response(api: Api, version: int, field: str, row: Any, responses: str) -> None:
    _, client = one_node("t")
    assert len(client.request(api, version, **{field: [row, row]})[responses]) == 1


def test_partition_limit_applies_to_the_whole_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topics, "PARTITIONS_MAX", 3)
    cluster = Metadata()
    assert cluster.create("t", *[[1]] * 4)["error_code"] == ErrorCode.POLICY_VIOLATION
    for name in "abc":
        cluster.create(name, [1])
    assignments = {"a": None, "b": None, "c": [{"broker_ids": [1]}] * 2}
    rows = [{"name": name, "count": 3, "assignments": each} for name, each in assignments.items()]
    responses = cluster.execute(topics.create_partitions, {"topics": rows})["results"]
    assert [row["error_code"] for row in responses] == [0, ErrorCode.POLICY_VIOLATION, ErrorCode.POLICY_VIOLATION]


def test_fetch_sessions_per_connection_are_limited() -> None:
    nodes, client = one_node("t")
    other = Client(nodes, 1)
    kept = session_fetch(other, 0, 0, fetch_topic("t", 0))["session_id"]
    made = [session_fetch(client, 0, 0, fetch_topic("t", 0))["session_id"] for _ in range(10)]
    assert session_fetch(client, made[0], 1)["error_code"] == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert session_fetch(client, made[-1], 1)["error_code"] == 0
    assert session_fetch(other, kept, 1)["error_code"] == 0


@pytest.mark.patches
def test_fetch_session_size_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch_session, "PARTITIONS_MAX", 2)
    _, client = one_node("t")
    session = session_fetch(client, 0, 0, fetch_topic("t", 0))["session_id"]
    codes = [session_fetch(client, session, epoch, fetch_topic("t", 0, epoch))["error_code"] for epoch in (1, 2)]
    assert codes == [0, ErrorCode.FETCH_SESSION_ID_NOT_FOUND]


def test_fetch_session_is_not_created_for_an_overlong_topic_name() -> None:
    _, client = one_node()
    assert session_fetch(client, 0, 0, fetch_topic("x" * 250, 0))["session_id"] == 0


def test_completed_requests_are_freed_behind_a_pending_one() -> None:
    class Waiting:
        completed = False

        def on_expiration(self) -> None: ...

    purgatory = Purgatory(Nodes().client_env)
    alive: weakref.WeakSet[Waiting] = weakref.WeakSet()
    for number in range(5000):
        waiting = Waiting()
        alive.add(waiting)
        purgatory.add(1 << 50, waiting)
        waiting.completed = number > 0
    assert len(alive) < 500
    assert not all(each.completed for each in alive)


@pytest.mark.parametrize("content", [[Record(b"k", b"")] * 11, [Record(b"k", b"", headers=[("h", None)] * 5)] * 2])
def test_records_and_headers_in_a_compressed_batch_are_limited(
    content: list[Record], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "ITEMS_MAX", 10)
    data = build(content, attributes=GZIP)
    with pytest.raises(KafkaError) as raised:
        list(records(data, 0, read_batch(data), 1 << 20))
    assert raised.value.code == ErrorCode.MESSAGE_TOO_LARGE


def test_record_errors_in_a_response_are_limited() -> None:
    _, client = one_node()
    create(client, "t", configs=[{"name": "cleanup.policy", "value": "compact"}])
    assert len(produce(client, "t", batch(*"a" * 1001))["record_errors"]) == 1000


def test_produce_accepts_one_batch_per_partition() -> None:
    _, client = one_node("t")
    rows = [{"name": "t", "partition_data": [{"index": 0, "records": batch("a")}] * 2}]
    (response,) = client.request(Api.PRODUCE, 9, acks=1, topic_data=rows)["responses"]
    assert [row["error_code"] for row in response["partition_responses"]] == [0, ErrorCode.INVALID_REQUEST]


@pytest.mark.parametrize(
    ("api", "version"), [(Api.DESCRIBE_PRODUCERS, 0), (Api.OFFSET_FETCH, 7), (Api.OFFSET_FETCH, 8)]
)
def test_duplicate_partition_gets_one_response(api: Api, version: int) -> None:
    nodes, client = one_node("t")
    for group in "gh":
        coordinator(nodes, group)
    rows = [{"name": "t", "partition_indexes": numbers} for numbers in ([0, 0], [0, 1])]
    if version < 8:
        responses, expected = [client.request(api, version, topics=rows)], [0, 1]
    else:
        groups = [{"group_id": group, "topics": [row]} for group in "gh" for row in rows]
        responses, expected = client.request(api, version, groups=groups)["groups"], [0, 1, 0, 1]
    indexes = [row["partition_index"] for each in responses for topic in each["topics"] for row in topic["partitions"]]
    assert indexes == expected


@pytest.mark.patches
def test_long_produce_yields_to_other_work_and_keeps_its_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.kafka.apis.produce.SLICE", 0)
    nodes, client = one_node(*"tuv")
    broker = nodes.nodes[1].broker
    assert broker is not None
    logs = [broker.replicas.get(name, 0).log for name in "tuv"]
    rows = [{"name": name, "partition_data": [{"index": 0, "records": batch("a")}]} for name in "tuv"]
    first = client.begin(Api.PRODUCE, 9, acks=1, topic_data=rows)
    second = begin_produce(client, "v", batch("b"))
    seen: list[list[int]] = []

    def run(request: Request) -> None:
        """Queue other work, as if another client were waiting for a time slice."""
        broker.connections.arrivals.wait(lambda: seen.append([log.end_offset for log in logs]))
        broker.dispatcher.run(request)

    broker.connections.run = run
    nodes.until(lambda: bool(first() and second()))
    assert seen[0] == [1, 0, 0]
    assert produce_result(second())["base_offset"] == 1
    assert [log.end_offset for log in logs] == [1, 1, 2]
