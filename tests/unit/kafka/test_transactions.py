"""Transactions within whole nodes, in virtual time: what is committed comes whole, what is aborted is skipped, and old producers are fenced."""

from typing import Any

import pytest
from tests.support.kafka_nodes import Client, Nodes
from tests.unit.kafka.groups.test_coordinator import committed, coordinator, create

from quorate.common.environment import MILLISECOND
from quorate.kafka.coordinator.internal_topics import partition_of
from quorate.kafka.protocol import Api, ErrorCode, Message
from quorate.kafka.protocol.batches import TRANSACTIONAL, Record, batches, build, records

COMMITTED = 1
"""Isolation level."""


class Producer:
    """A transactional producer, as its requests have it. ``renews``: it follows ``transaction.version`` 2."""

    def __init__(
        self, nodes: Nodes, name: str = "x", *, renews: bool = False, node: int = 1, timeout: int = 60_000
    ) -> None:
        self.nodes = nodes
        self.name = name
        self.renews = renews
        self.timeout = timeout
        self.sequence = 0
        client = Client(nodes, node)
        while True:
            (row,) = client.request(Api.FIND_COORDINATOR, 4, key_type=1, coordinator_keys=[name])["coordinators"]
            if row["error_code"] == 0:
                break
            nodes.advance(0.1)
        self.client = Client(nodes, row["node_id"])
        self.id, self.epoch = -1, -1

    def begin(self, **more: Any) -> int:
        """InitProducerId, as often as it takes."""
        while True:
            answer = self.client.request(
                Api.INIT_PRODUCER_ID,
                4,
                transactional_id=self.name,
                transaction_timeout_ms=self.timeout,
                **{"producer_id": -1, "producer_epoch": -1, **more},
            )
            code = answer["error_code"]
            if code not in (
                ErrorCode.CONCURRENT_TRANSACTIONS,
                ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
                ErrorCode.NOT_COORDINATOR,
            ):
                break
            self.nodes.advance(0.05)
        if not code:
            self.id, self.epoch, self.sequence = answer["producer_id"], answer["producer_epoch"], 0
        return int(code)

    def who(self) -> Message:
        return {"transactional_id": self.name, "producer_id": self.id, "producer_epoch": self.epoch}

    def add(self, topic: str, *numbers: int) -> int:
        who = {f"v3_and_below_{key}": value for key, value in self.who().items()}
        topics = [{"name": topic, "partitions": list(numbers)}]
        while True:
            answer = self.client.request(Api.ADD_PARTITIONS_TO_TXN, 3, v3_and_below_topics=topics, **who)
            row = answer["results_by_topic_v3_and_below"][0]["results_by_partition"][0]
            if row["partition_error_code"] != ErrorCode.CONCURRENT_TRANSACTIONS:
                return int(row["partition_error_code"])
            self.nodes.advance(0.01)

    def send(self, client: Client, topic: str, *values: str, partition: int = 0, version: int = 0) -> int:
        """Append one batch."""
        data = build(
            [Record(None, value.encode(), self.nodes.client_env.wall_ms()) for value in values],
            attributes=TRANSACTIONAL,
            producer_id=self.id,
            producer_epoch=self.epoch,
            base_sequence=self.sequence,
        )
        answer = client.request(
            Api.PRODUCE,
            version or (12 if self.renews else 11),
            transactional_id=self.name,
            acks=-1,
            timeout_ms=5000,
            topic_data=[{"name": topic, "partition_data": [{"index": partition, "records": data}]}],
        )
        code = int(answer["responses"][0]["partition_responses"][0]["error_code"])
        if not code:
            self.sequence += len(values)
        return code

    def end(self, commit: bool) -> int:
        while True:
            answer = self.client.request(Api.END_TXN, 5 if self.renews else 4, committed=commit, **self.who())
            if answer["error_code"] != ErrorCode.CONCURRENT_TRANSACTIONS:
                break
            self.nodes.advance(0.05)
        if self.renews and not answer["error_code"]:
            self.id, self.epoch, self.sequence = answer["producer_id"], answer["producer_epoch"], 0
        return int(answer["error_code"])


def read(client: Client, topic: str, offset: int = 0, level: int = COMMITTED) -> list[str]:
    """What a consumer gives to its user: without aborted transactions, as the answer tells of them."""
    wanted = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    answer = client.request(
        Api.FETCH,
        11,
        max_wait_ms=0,
        min_bytes=1,
        max_bytes=1 << 20,
        isolation_level=level,
        topics=[{"topic": topic, "partitions": [wanted]}],
    )
    (row,) = answer["responses"][0]["partitions"]
    assert row["error_code"] == 0
    aborted = sorted((each["first_offset"], each["producer_id"]) for each in row["aborted_transactions"] or ())
    skipped: set[int] = set()
    found = []
    for at, batch in batches(row["records"]):
        while aborted and aborted[0][0] <= batch.last_offset:
            skipped.add(aborted.pop(0)[1])
        if batch.control:
            (marker,) = records(row["records"], at, batch, 1000)
            assert marker.key is not None
            if marker.key[:4] == b"\0\0\0\0":
                skipped.discard(batch.producer_id)
        elif not (batch.transactional and batch.producer_id in skipped):
            found += [(record.value or b"").decode() for record in records(row["records"], at, batch, 1 << 20)]
    return found


def serve(count: int = 1, **values: Any) -> Nodes:
    few = min(count, 3)
    values = {"transaction_state_log_replication_factor": few, "transaction_state_log_min_isr": min(few, 2), **values}
    nodes = Nodes(count, **values)
    nodes.serve()
    return nodes


@pytest.mark.parametrize("renews", [False, True])
def test_what_is_committed_comes_whole_and_what_is_aborted_is_skipped(renews: bool) -> None:
    nodes = serve()
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes, renews=renews)
    assert producer.begin() == 0
    expected: list[str] = []
    for number, commit in enumerate([True, False, False, True, True]):
        if not renews:
            assert producer.add("t", 0) == 0
        values = [f"{number}a", f"{number}b"]
        assert producer.send(client, "t", *values) == 0
        assert producer.send(client, "t", "more") == 0
        assert read(client, "t") == expected
        assert read(client, "t", level=0)[-3:] == [*values, "more"]
        assert producer.end(commit) == 0
        if commit:
            expected += [*values, "more"]
        nodes.until(lambda expected=tuple(expected): read(client, "t") == [*expected])  # type: ignore[misc]
    assert producer.epoch == (5 if renews else 0)


def test_a_new_producer_fences_the_old_one_and_aborts_what_it_left() -> None:
    nodes = serve()
    client = Client(nodes, 1)
    create(client, "t")
    old, new = Producer(nodes), Producer(nodes)
    old.begin()
    old.add("t", 0)
    old.send(client, "t", "old")
    assert new.begin() == 0
    assert (new.id, new.epoch) == (old.id, old.epoch + 2)
    assert old.send(client, "t", "late") == ErrorCode.INVALID_PRODUCER_EPOCH
    assert old.add("t", 0) == ErrorCode.PRODUCER_FENCED
    assert old.end(commit=True) == ErrorCode.PRODUCER_FENCED
    assert old.begin(producer_id=old.id, producer_epoch=old.epoch) == ErrorCode.PRODUCER_FENCED
    assert new.add("t", 0) == 0
    assert new.send(client, "t", "new") == 0
    assert new.end(commit=True) == 0
    nodes.until(lambda: read(client, "t") == ["new"])


def test_nobody_opens_a_transaction_that_its_coordinator_does_not_know() -> None:
    nodes = serve()
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes)
    producer.begin()
    assert producer.send(client, "t", "a", version=11) == ErrorCode.TRANSACTION_ABORTABLE
    assert producer.send(client, "t", "a", version=9) == ErrorCode.INVALID_TXN_STATE
    assert producer.end(commit=True) == ErrorCode.INVALID_TXN_STATE
    assert read(client, "t", level=0) == []


@pytest.mark.parametrize("renews", [False, True])
def test_a_transaction_that_takes_too_long_is_aborted(renews: bool) -> None:
    nodes = serve()
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes, renews=renews, timeout=5000)
    producer.begin()
    if not renews:
        producer.add("t", 0)
    producer.send(client, "t", "slow")
    assert client.request(Api.LIST_TRANSACTIONS, 1)["transaction_states"][0]["transaction_state"] == "Ongoing"
    nodes.advance(20)
    assert producer.send(client, "t", "late") == ErrorCode.INVALID_PRODUCER_EPOCH
    assert producer.end(commit=True) == (ErrorCode.INVALID_TXN_STATE if renews else ErrorCode.PRODUCER_FENCED)
    if renews:
        assert producer.end(commit=False) == 0
        assert producer.send(client, "t", "again") == 0
        assert producer.end(commit=True) == 0
        nodes.until(lambda: read(client, "t") == ["again"])
    assert (
        client.request(Api.DESCRIBE_TRANSACTIONS, 0, transactional_ids=["x"])["transaction_states"][0]["topics"] == []
    )


@pytest.mark.parametrize("renews", [False, True])
def test_offsets_are_committed_with_the_transaction(renews: bool) -> None:
    nodes = serve()
    group = coordinator(nodes, "g")
    create(group, "t")
    producer = Producer(nodes, renews=renews)
    producer.begin()
    for offset, commit in ((5, True), (6, False), (7, True)):
        before = committed(group, "g")
        if not renews:
            while producer.client.request(Api.ADD_OFFSETS_TO_TXN, 3, group_id="g", **producer.who())["error_code"]:
                nodes.advance(0.01)
        rows = [{"partition_index": 0, "committed_offset": offset, "committed_metadata": ""}]
        answer = group.request(
            Api.TXN_OFFSET_COMMIT,
            5 if renews else 3,
            group_id="g",
            member_id="",
            topics=[{"name": "t", "partitions": rows}],
            **producer.who(),
        )
        assert answer["topics"][0]["partitions"][0]["error_code"] == 0
        assert committed(group, "g") == before
        asked = [{"group_id": "g", "topics": [{"name": "t", "partition_indexes": [0]}]}]
        (found,) = group.request(Api.OFFSET_FETCH, 8, groups=asked, require_stable=True)["groups"]
        assert found["topics"][0]["partitions"][0]["error_code"] == ErrorCode.UNSTABLE_OFFSET_COMMIT
        assert producer.end(commit) == 0
        if commit:
            nodes.until(lambda offset=offset: committed(group, "g") == {0: offset})  # type: ignore[misc]


@pytest.mark.parametrize("restart", [False, True])
def test_removing_the_offset_of_a_deleted_topic_spares_that_of_its_successor(restart: bool) -> None:
    """The coordinator looks for offsets of deleted topics when it loads and when any topic is deleted."""
    nodes = serve()
    group = coordinator(nodes, "g")
    create(group, "other")
    producer = Producer(nodes, renews=True)
    producer.begin()

    def send_offset(offset: int) -> None:
        create(group, "t")
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": offset}]}]
        answer = group.request(Api.TXN_OFFSET_COMMIT, 5, group_id="g", member_id="", topics=topics, **producer.who())
        assert answer["topics"][0]["partitions"][0]["error_code"] == 0

    def delete(topic: str) -> None:
        group.request(Api.DELETE_TOPICS, 5, topic_names=[topic], timeout_ms=1000)
        nodes.advance(1)

    send_offset(5)
    delete("t")
    assert producer.end(commit=True) == 0
    nodes.advance(1)
    send_offset(7)
    if restart:
        nodes.stop(1)
        nodes.start(1)
        nodes.serve()
        group = producer.client = coordinator(nodes, "g")
        nodes.advance(1)
    else:
        delete("other")
    assert producer.end(commit=True) == 0
    nodes.advance(1)
    assert committed(group, "g") == {0: 7}


@pytest.mark.parametrize("own_retention", [False, True])
@pytest.mark.parametrize("transactional", [False, True])
def test_an_offset_does_not_expire_while_its_successor_is_replicated(transactional: bool, own_retention: bool) -> None:
    """The tombstone would follow the newer offset in the log, and remove it."""
    nodes = serve(
        3,
        default_replication_factor=3,
        offsets_retention_minutes=1,
        offsets_retention_check_interval_ms=1_000,
    )
    group = coordinator(nodes, "g")
    create(group, "t", 2)
    producer = Producer(nodes, renews=True)
    producer.begin()

    def send_offset(api: Api, version: int, partition: int, offset: int, **more: Any) -> None:
        topics = [{"name": "t", "partitions": [{"partition_index": partition, "committed_offset": offset}]}]
        answer = group.request(api, version, group_id="g", member_id="", topics=topics, **more)
        assert answer["topics"][0]["partitions"][0]["error_code"] == 0

    send_offset(Api.OFFSET_COMMIT, 4, 0, 5, retention_time_ms=60_000 if own_retention else -1)
    nodes.advance(58)
    send_offset(Api.TXN_OFFSET_COMMIT, 5, 1, 1, **producer.who())
    topics = nodes.nodes[1].metadata.image.topics
    leaders = {
        topics[topic].partitions[partition_of(key, 50)].leader
        for topic, key in (("__consumer_offsets", "g"), ("__transaction_state", "x"))
    }
    nodes.machines[min({1, 2, 3} - leaders)].pause(nodes.scheduler.now + 4_000 * MILLISECOND)
    if transactional:
        send_offset(Api.TXN_OFFSET_COMMIT, 5, 0, 7, **producer.who())
    else:
        send_offset(Api.OFFSET_COMMIT, 4, 0, 7)
    assert producer.end(commit=True) == 0
    nodes.advance(1)
    assert committed(group, "g") == {0: 7, 1: 1}


def test_a_transaction_is_the_first_to_need_the_offsets_topic() -> None:
    """Clients look for the group's coordinator only after AddOffsetsToTxn has succeeded."""
    nodes = serve()
    producer = Producer(nodes)
    producer.begin()
    producer.client.request(Api.ADD_OFFSETS_TO_TXN, 3, group_id="g", **producer.who())
    nodes.advance(1)
    assert producer.client.request(Api.ADD_OFFSETS_TO_TXN, 3, group_id="g", **producer.who())["error_code"] == 0


def test_a_decision_outlives_its_coordinator() -> None:
    """Partitions of two leaders get their markers although the coordinator dies right after it has decided."""
    nodes = serve(3, default_replication_factor=3, min_insync_replicas=2)
    client = Client(nodes, 1)
    create(client, "t", 3)
    image = nodes.nodes[1].metadata.image
    producer = Producer(nodes)
    producer.begin()
    leader = image.topics["__transaction_state"].partitions[partition_of("x", 50)].leader
    leaders = {number: Client(nodes, state.leader) for number, state in enumerate(image.topics["t"].partitions)}
    assert producer.add("t", *leaders) == 0
    for number, each in leaders.items():
        producer.sequence = 0
        assert producer.send(each, "t", "a", partition=number) == 0
    assert producer.end(commit=True) == 0
    nodes.kill(leader)
    other = leader % 3 + 1
    image = nodes.nodes[other].metadata.image
    nodes.until(lambda: all(state.leader not in (leader, -1) for state in image.topics["t"].partitions))
    again = Producer(nodes, node=other)
    assert again.begin() == 0
    assert again.epoch == producer.epoch + 1
    reader = Client(nodes, image.topics["t"].partitions[0].leader)
    nodes.until(lambda: read(reader, "t") == ["a"])


@pytest.mark.parametrize("clean", [True, False])
def test_what_was_aborted_stays_so_after_a_restart(clean: bool) -> None:
    nodes = serve()
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes, renews=True)
    producer.begin()
    for value, commit in (("a", True), ("b", False), ("c", True)):
        assert producer.send(client, "t", value) == 0
        assert producer.end(commit) == 0
    nodes.until(lambda: read(client, "t") == ["a", "c"])
    if clean:
        nodes.stop(1)
    else:
        nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    assert read(Client(nodes, 1), "t") == ["a", "c"]


def test_transactions_are_listed_by_a_pattern() -> None:
    nodes = serve()
    Producer(nodes).begin()
    client = Client(nodes, 1)
    (row,) = client.request(Api.LIST_TRANSACTIONS, 2)["transaction_states"]
    name = row["transactional_id"]
    for pattern, rows in (("", [row]), (f"{name[:-1]}.", [row]), (f"{name}.", []), (f"({name[:-1]})", [])):
        assert client.request(Api.LIST_TRANSACTIONS, 2, transactional_id_pattern=pattern)["transaction_states"] == rows
    refused = client.request(Api.LIST_TRANSACTIONS, 2, transactional_id_pattern="(")
    assert refused["error_code"] == ErrorCode.INVALID_REGULAR_EXPRESSION
