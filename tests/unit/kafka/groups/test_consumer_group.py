"""Consumer groups whose coordinator assigns (KIP-848): the group without I/O, with members that lose answers, come and go; then within whole nodes."""

from collections import Counter
from random import Random
from typing import Any

import pytest
from tests.support.kafka_nodes import Client, Nodes
from tests.unit.kafka.groups.test_coordinator import commit, committed, coordinator, create, join, sync

from quorate.common.environment import MILLISECOND
from quorate.kafka.coordinator.group.consumer import records
from quorate.kafka.coordinator.group.consumer.assignors import ASSIGNORS, PartitionSet
from quorate.kafka.coordinator.group.consumer.group import ConsumerGroup, GroupChanges, MemberHeartbeat
from quorate.kafka.coordinator.group.consumer.topics import TopicResolver, matcher
from quorate.kafka.metadata.image import MetadataImage, TopicImage
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message

SESSION = 45_000


# ---- assignors


@pytest.mark.parametrize("name", list(ASSIGNORS))
def test_assignors_give_each_partition_to_one_subscriber(name: str) -> None:
    random = Random(5)
    for _ in range(300):
        topics = {bytes([number]): random.randrange(7) for number in range(random.randrange(1, 5))}
        alike = random.random() < 0.5
        subscriptions = {
            f"m{number}": frozenset(topic for topic in topics if alike or random.random() < 0.6)
            for number in range(random.randrange(1, 6))
        }
        before: dict[str, PartitionSet] = {}
        found: dict[str, PartitionSet] = {}
        for _ in range(3):
            found = ASSIGNORS[name](subscriptions, topics, before)
            before = found
            assert found.keys() == subscriptions.keys()
            owners = Counter(place for places in found.values() for place in places)
            wanted = {topic for each in subscriptions.values() for topic in each}
            assert owners == Counter((topic, number) for topic in wanted for number in range(topics[topic]))
            assert all(place[0] in subscriptions[member] for member, places in found.items() for place in places)
        assert ASSIGNORS[name](subscriptions, topics, found) == found
        if alike and name == "uniform":
            sizes = [len(places) for places in found.values()]
            assert max(sizes) - min(sizes) <= 1


def test_uniform_moves_no_more_than_it_must() -> None:
    topics = {b"t": 12}
    first = ASSIGNORS["uniform"](dict.fromkeys("abc", frozenset([b"t"])), topics, {})
    second = ASSIGNORS["uniform"](dict.fromkeys("abcd", frozenset([b"t"])), topics, first)
    assert all(second[member] < first[member] for member in "abc")
    third = ASSIGNORS["uniform"](dict.fromkeys("abc", frozenset([b"t"])), topics, second)
    assert all(third[member] > second[member] for member in "abc")


# ---- the group


class Consumer:
    """As clients are: it has what the last answer said, and gives up at once what it no longer has."""

    def __init__(self, bench: "Bench", name: str) -> None:
        self.bench = bench
        self.name = name
        self.epoch = 0
        self.owned: PartitionSet = frozenset()
        self.whole = True
        """The next heartbeat says everything."""

    def beat(self, *, lost: bool = False, dropped: bool = False) -> None:
        bench = self.bench
        whole = self.whole or self.epoch == 0
        beat = MemberHeartbeat(
            self.name, self.epoch, None, "", "", None, 60_000 if whole else None, ("t",) if whole else None, None, None,
            self.owned if whole or bench.random.random() < 0.5 else None,
        )  # fmt: skip
        try:
            changes, member = bench.group.heartbeat(bench.now, beat, bench.topics, SESSION, 100)
        except KafkaError as error:
            if error.code not in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH):
                raise
            self.epoch, self.owned = 0, frozenset()
            return
        if dropped:
            self.whole = True
            return
        if changes:
            bench.apply(changes)
        self.whole = lost
        if not lost:
            self.epoch, self.owned = member.epoch, member.assigned


class Bench:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.now = 0
        self.image = MetadataImage("test")
        self.topics = TopicResolver(self.image)
        self.partitions(3)
        self.group = ConsumerGroup("g", self.random, 0)
        self.log: list[tuple[bytes, bytes | None]] = []

    def partitions(self, count: int) -> None:
        states: Any = [None] * count
        self.image.topics["t"] = topic = TopicImage("t", b"t" * 16, states)
        self.image.topic_ids[topic.id] = topic
        self.topics.version += 1

    def apply(self, changes: GroupChanges) -> None:
        found = records.pack_changes(self.group, changes, 0)
        assert found
        self.log += found
        self.group.apply(self.now, changes)

    def expire(self) -> None:
        changes = self.group.expired(self.now)
        if changes is not None:
            self.apply(changes)


@pytest.mark.parametrize("seed", range(60))
def test_no_partition_has_two_owners_and_all_get_one_in_the_end(seed: int) -> None:
    bench = Bench(seed)
    random = bench.random
    consumers: list[Consumer] = []
    for step in range(200):
        bench.now += 1_000 * MILLISECOND
        chance = random.random()
        if len(consumers) < 2 or (chance < 0.05 and len(consumers) < 6):
            consumers.append(Consumer(bench, f"m{step}"))
        elif chance < 0.09:
            gone = consumers.pop(random.randrange(len(consumers)))
            if gone.epoch:
                beat = MemberHeartbeat(gone.name, -1, None, "", "", None, None, None, None, None, None)
                bench.apply(bench.group.leave(beat))
        elif chance < 0.11:
            bench.partitions(len(bench.image.topics["t"].partitions) + 1)
        else:
            random.choice(consumers).beat(lost=random.random() < 0.1, dropped=random.random() < 0.1)
        owners = Counter(place for consumer in consumers for place in consumer.owned)
        assert set(owners.values()) <= {1}, step
        bench.expire()
    for _ in range(SESSION // 5_000 + 12):
        # Those whose first answer was lost, and that gave up then, are forgotten.
        bench.now += 5_000 * MILLISECOND
        bench.expire()
        for consumer in consumers:
            consumer.beat()
    assert bench.group.state == "Stable"
    count = len(bench.image.topics["t"].partitions)
    assert sorted(number for consumer in consumers for _, number in consumer.owned) == list(range(count))

    # What is in the log makes the same group again, compacted or not.
    places = {key: place for place, (key, _) in enumerate(bench.log)}
    half = len(bench.log) // 2
    for cleaned in (0, half, len(bench.log)):
        log = [record for place, record in enumerate(bench.log) if place >= cleaned or places[record[0]] == place]
        read = ConsumerGroup("g", random, 0)
        for key, value in log:
            kind = int.from_bytes(key[:2])
            name, member = records.group_of(kind, key)
            assert name == "g"
            records.replay(read, 0, kind, member, value)
        for field in ("epoch", "assignment_epoch", "metadata_hash", "targets", "_owners", "state"):
            assert getattr(read, field) == getattr(bench.group, field), field
        assert read.members.keys() == bench.group.members.keys()
        for name, each in read.members.items():
            assert each.same(bench.group.members[name], each.__slots__)


def test_who_is_silent_or_keeps_partitions_is_given_up() -> None:
    bench = Bench(1)
    one, two = Consumer(bench, "one"), Consumer(bench, "two")
    one.beat()
    two.beat()
    one.beat()
    assert len(one.owned) == 2
    kept = one.owned | {(b"t" * 16, 2)}
    while "one" in bench.group.members:
        assert bench.now < 70_000 * MILLISECOND
        bench.now += 1_000 * MILLISECOND
        one.owned = kept
        one.beat()
        two.beat()
        bench.expire()
    assert bench.now >= 60_000 * MILLISECOND
    two.beat()
    assert len(two.owned) == 3
    bench.now += SESSION * MILLISECOND
    assert bench.group.deadline <= bench.now
    bench.expire()
    assert bench.group.state == "Empty"


@pytest.mark.parametrize("regex", ["a[", "(?=a)a", r"(a)\1", "a" * 2000])
def test_regular_expressions_that_are_wrong_or_need_backtracking(regex: str) -> None:
    with pytest.raises(KafkaError) as caught:
        matcher(regex)
    assert caught.value.code == ErrorCode.INVALID_REGULAR_EXPRESSION


@pytest.mark.parametrize("regex", ["a.*", "^(a|b)-[0-9]+$", r"\pL-1", r"\Qa-1\E", "a+-+1+x*"])
def test_regular_expressions_have_the_syntax_of_re2(regex: str) -> None:
    assert matcher(regex)("a-1")
    assert not matcher(regex)("xa-1")


# ---- within nodes


def beat(client: Client, member: str, epoch: int = 0, **more: Any) -> Message:
    whole = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["t"], "topic_partitions": []}
    return client.request(
        Api.CONSUMER_GROUP_HEARTBEAT,
        1,
        **{"group_id": "g", "member_id": member, "member_epoch": epoch, **({} if epoch else whole), **more},
    )


def assigned(answer: Message) -> list[int]:
    return [number for row in answer["assignment"]["topic_partitions"] for number in row["partitions"]]


def test_a_group_outlives_its_coordinators_restart() -> None:
    nodes = Nodes()
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t", 2)
    answer = beat(client, "a")
    assert (answer["error_code"], answer["member_epoch"], assigned(answer)) == (0, 2, [0, 1])
    row = {"partition_index": 0, "committed_offset": 7}
    topic_id = answer["assignment"]["topic_partitions"][0]["topic_id"]
    for epoch, code in ((2, 0), (1, ErrorCode.STALE_MEMBER_EPOCH)):
        told = client.request(
            Api.OFFSET_COMMIT,
            10,
            group_id="g",
            generation_id_or_member_epoch=epoch,
            member_id="a",
            topics=[{"topic_id": topic_id, "partitions": [row]}],
        )
        assert told["topics"][0]["partitions"][0]["error_code"] == code
    nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    client = coordinator(nodes, "g")
    answer = beat(client, "a", 2)
    assert (answer["error_code"], answer["member_epoch"], answer["assignment"]) == (0, 2, None)
    assert committed(client, "g") == {0: 7}
    nodes.advance(46)
    (described,) = client.request(Api.CONSUMER_GROUP_DESCRIBE, 1, group_ids=["g"])["groups"]
    assert (described["group_state"], described["members"]) == ("Empty", [])
    assert client.request(Api.DELETE_GROUPS, 2, groups_names=["g"])["results"][0]["error_code"] == 0
    assert committed(client, "g") == {}


def test_an_empty_group_changes_its_protocol_and_keeps_its_offsets() -> None:
    nodes = Nodes()
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t", 2)

    def types() -> list[str]:
        return [group["group_type"] for group in client.request(Api.LIST_GROUPS, 5)["groups"]]

    assert commit(client, "g", {0: 5}) == {0: 0}
    for _ in range(2):
        assert beat(client, "a")["error_code"] == 0
        assert types() == ["consumer"]
        assert beat(client, "a", -1)["error_code"] == 0
        joined = join(client, "g")
        assert joined["error_code"] == 0
        sync(client, "g", joined, {joined["member_id"]: b""})
        assert types() == ["classic"]
        client.request(Api.LEAVE_GROUP, 5, group_id="g", members=[{"member_id": joined["member_id"]}])
        nodes.kill(1)
        nodes.start(1)
        nodes.serve()
        client = coordinator(nodes, "g")
        assert types() == ["classic"]
    assert committed(client, "g") == {0: 5}
