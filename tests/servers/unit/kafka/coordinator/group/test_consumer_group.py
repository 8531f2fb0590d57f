"""Tests for consumer groups with server-side assignment (KIP-848).

The assignors come first, then the group without I/O while members join, leave and lose responses, then whole nodes.
"""

from collections import Counter
from random import Random
from typing import Any

import pytest
from tests.servers.unit.kafka.coordinator.group.group_requests import (
    commit,
    committed,
    consumer_heartbeat,
    coordinator,
    create,
    join,
    sync,
)
from tests.support.kafka_nodes import Nodes

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.group.consumer import records
from quorate.servers.kafka.coordinator.group.consumer.assignors import ASSIGNORS, PartitionSet
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup, GroupChanges, MemberHeartbeat
from quorate.servers.kafka.coordinator.group.consumer.members import ConsumerGroupMember
from quorate.servers.kafka.coordinator.group.consumer.topics import TopicResolver, matcher
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage, TopicImage
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message

pytestmark = pytest.mark.slow

SESSION = 45_000


# ---- assignors


@pytest.mark.parametrize("name", list(ASSIGNORS))
def test_assignors_give_each_partition_to_one_subscriber(name: str) -> None:
    random = Random(5)
    for _ in range(300):
        topics = {bytes([number]): random.randrange(7) for number in range(random.randrange(1, 5))}
        homogeneous = random.random() < 0.5
        subscriptions = {
            f"m{number}": frozenset(topic for topic in topics if homogeneous or random.random() < 0.6)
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
        if homogeneous and name == "uniform":
            sizes = [len(places) for places in found.values()]
            assert max(sizes) - min(sizes) <= 1


def test_uniform_assignor_moves_as_few_partitions_as_possible() -> None:
    topics = {b"t": 12}
    first = ASSIGNORS["uniform"](dict.fromkeys("abc", frozenset([b"t"])), topics, {})
    second = ASSIGNORS["uniform"](dict.fromkeys("abcd", frozenset([b"t"])), topics, first)
    assert all(second[member] < first[member] for member in "abc")
    third = ASSIGNORS["uniform"](dict.fromkeys("abc", frozenset([b"t"])), topics, second)
    assert all(third[member] > second[member] for member in "abc")


def test_uniform_assignor_balances_different_subscriptions() -> None:
    """No partition could move to a subscriber that has at least two partitions fewer than its owner."""
    random = Random(6)
    for _ in range(100):
        topics = {bytes([number]): random.randrange(20) for number in range(random.randrange(2, 7))}
        found: dict[str, PartitionSet] = {}
        subscriptions: dict[str, frozenset[bytes]] = {}
        for _ in range(12):
            subscriptions[f"m{random.randrange(9)}"] = frozenset(random.sample(sorted(topics), random.randrange(3)))
            if random.random() < 0.2:
                del subscriptions[random.choice(sorted(subscriptions))]
            found = ASSIGNORS["uniform"](subscriptions, topics, found)
            wanted = {topic for each in subscriptions.values() for topic in each}
            assert sorted(place for places in found.values() for place in places) == [
                (topic, number) for topic in sorted(wanted) for number in range(topics[topic])
            ]
            for owner, places in found.items():
                for topic, _ in places:
                    assert topic in subscriptions[owner]
                    assert all(len(found[each]) + 1 >= len(places) for each in found if topic in subscriptions[each])


def test_member_with_another_subscription_takes_only_its_share() -> None:
    topics = {b"t": 100, b"u": 2}
    subscriptions = {f"m{number}": frozenset([b"t"]) for number in range(9)}
    first = ASSIGNORS["uniform"](subscriptions, topics, {})
    second = ASSIGNORS["uniform"]({**subscriptions, "new": frozenset(topics)}, topics, first)
    assert all(second[member] <= first[member] for member in first)
    assert len(second["new"]) == 10


def test_uniform_assignor_gives_the_remainder_to_a_member_that_has_none_of_it() -> None:
    before: dict[str, PartitionSet] = {"a": frozenset({(b"t", 0), (b"t", 1)})}
    found = ASSIGNORS["uniform"](dict.fromkeys("abc", frozenset([b"t"])), {b"t": 5}, before)
    assert sorted(map(len, found.values())) == [1, 2, 2]


def test_range_assignor_gives_consecutive_partitions_in_member_order() -> None:
    subscriptions = {"c": frozenset([b"t", b"u"]), "a": frozenset([b"t", b"u"]), "b": frozenset([b"t"])}
    found = ASSIGNORS["range"](subscriptions, {b"t": 2, b"u": 3}, {})
    assert found == {"a": {(b"t", 0), (b"u", 0), (b"u", 1)}, "b": {(b"t", 1)}, "c": {(b"u", 2)}}


# ---- the group


class Consumer:
    """A model client. It owns the assignment of the last response, and releases revoked partitions at once."""

    def __init__(self, bench: Bench, name: str) -> None:
        self.bench = bench
        self.name = name
        self.epoch = 0
        self.owned: PartitionSet = frozenset()
        self.full = True
        """Whether the next heartbeat carries all fields."""
        self.topics: tuple[str, ...] = ("t",)

    def subscribe(self, *topics: str) -> None:
        self.topics, self.full = topics, True

    def heartbeat(self, *, lost: bool = False, dropped: bool = False) -> None:
        bench = self.bench
        full = self.full or self.epoch == 0
        heartbeat = MemberHeartbeat(
            self.name,
            self.epoch,
            instance_id=None,
            client_id="",
            host="",
            rack=None,
            rebalance_timeout=60_000 if full else None,
            topics=self.topics if full else None,
            regex=None,
            assignor=None,
            owned=self.owned if full or bench.random.random() < 0.5 else None,
        )
        try:
            changes, member = bench.group.heartbeat(bench.now, heartbeat, bench.topics, SESSION, 100, bench.interval)
        except KafkaError as error:
            if error.code not in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH):
                raise
            self.epoch, self.owned = 0, frozenset()
            return
        if dropped:
            self.full = True
            return
        if changes:
            bench.apply(changes)
        self.full = lost
        if not lost:
            self.epoch, self.owned = member.epoch, member.assigned


class Bench:
    def __init__(self, seed: int, interval: int = 0) -> None:
        self.interval = interval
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
        delta = MetadataDelta()
        delta.topics["t"] = set(range(count))
        self.topics.metadata_changed(delta)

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
def test_partitions_never_have_two_owners_and_are_eventually_assigned(seed: int) -> None:
    bench = Bench(seed, interval=seed % 3 * 2_500)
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
                heartbeat = MemberHeartbeat(
                    gone.name,
                    -1,
                    instance_id=None,
                    client_id="",
                    host="",
                    rack=None,
                    rebalance_timeout=None,
                    topics=None,
                    regex=None,
                    assignor=None,
                    owned=None,
                )
                bench.apply(bench.group.leave(heartbeat))
        elif chance < 0.11:
            bench.partitions(len(bench.image.topics["t"].partitions) + 1)
        elif chance < 0.2:
            random.choice(consumers).subscribe(random.choice(("t", "t", "missing")))
        else:
            random.choice(consumers).heartbeat(lost=random.random() < 0.1, dropped=random.random() < 0.1)
        owners = Counter(place for consumer in consumers for place in consumer.owned)
        assert set(owners.values()) <= {1}, step
        assert all(member.epoch <= bench.group.assignment_epoch for member in bench.group.members.values())
        bench.expire()
    for consumer in consumers:
        consumer.subscribe("t")
    for _ in range(SESSION // 5_000 + 12):
        # Members that lost their first response and then left must expire.
        bench.now += 5_000 * MILLISECOND
        bench.expire()
        for consumer in consumers:
            consumer.heartbeat()
    assert bench.group.state == "Stable"
    count = len(bench.image.topics["t"].partitions)
    assert sorted(number for consumer in consumers for _, number in consumer.owned) == list(range(count))

    # Replaying the log restores the same group, with or without compaction.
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


def test_member_is_removed_if_it_is_silent_or_does_not_revoke() -> None:
    bench = Bench(1)
    one, two = Consumer(bench, "one"), Consumer(bench, "two")
    one.heartbeat()
    two.heartbeat()
    one.heartbeat()
    assert len(one.owned) == 2
    kept = one.owned | {(b"t" * 16, 2)}
    while "one" in bench.group.members:
        assert bench.now < 70_000 * MILLISECOND
        bench.now += 1_000 * MILLISECOND
        one.owned = kept
        one.heartbeat()
        two.heartbeat()
        bench.expire()
    assert bench.now >= 60_000 * MILLISECOND
    two.heartbeat()
    assert len(two.owned) == 3
    bench.now += SESSION * MILLISECOND
    assert bench.group.deadline <= bench.now
    bench.expire()
    assert bench.group.state == "Empty"


def test_joins_within_the_interval_share_one_assignment() -> None:
    bench = Bench(1, interval=1_000)
    first, *others = consumers = [Consumer(bench, name) for name in "abc"]
    first.heartbeat()
    bench.now += 999 * MILLISECOND
    for consumer in others:
        consumer.heartbeat()
    assert [(consumer.epoch, len(consumer.owned)) for consumer in consumers] == [(2, 3), (2, 0), (2, 0)]
    assert (bench.group.state, bench.group.epoch) == ("Assigning", 4)
    bench.now += MILLISECOND
    for consumer in consumers * 2:
        consumer.full = True
        consumer.heartbeat()
    assert [(consumer.epoch, len(consumer.owned)) for consumer in consumers] == [(4, 1)] * 3


def test_member_gives_up_an_unsubscribed_topic_within_the_interval() -> None:
    bench = Bench(1, interval=1_000)
    consumer = Consumer(bench, "a")
    consumer.heartbeat()
    for _ in range(2):
        consumer.subscribe("missing")
        consumer.heartbeat()
        assert (consumer.epoch, consumer.owned) == (2, frozenset())
    assert not bench.group._owners


def test_first_member_of_an_empty_group_does_not_wait_for_the_interval() -> None:
    bench = Bench(1, interval=1_000)
    for name in "ab":
        consumer = Consumer(bench, name)
        consumer.heartbeat()
        assert len(consumer.owned) == 3
        bench.apply(bench.group.without([name]))


def test_only_new_topics_and_partitions_make_groups_resolve_their_subscriptions() -> None:
    bench = Bench(1)
    members = [ConsumerGroupMember("a", regex="[tu]")]
    assert bench.topics.subscriptions(members, {}) == {"a": {b"t" * 16}}
    version = bench.topics.version
    bench.partitions(3)  # The delta of a leader change.
    assert bench.topics.version == version
    bench.partitions(4)
    assert bench.topics.version == version + 1
    bench.image.topics["u"] = TopicImage("u", b"u" * 16, bench.image.topics["t"].partitions)
    delta = MetadataDelta()
    delta.topics["u"] = set(range(4))
    bench.topics.metadata_changed(delta)
    assert bench.topics.subscriptions(members, {}) == {"a": {b"t" * 16, b"u" * 16}}


@pytest.mark.parametrize("regex", ["a[", "(?=a)a", r"(a)\1", "a" * 2000])
def test_invalid_or_backtracking_regex_is_rejected(regex: str) -> None:
    with pytest.raises(KafkaError) as caught:
        matcher(regex)
    assert caught.value.code == ErrorCode.INVALID_REGULAR_EXPRESSION


@pytest.mark.parametrize("regex", ["a.*", "^(a|b)-[0-9]+$", r"\pL-1", r"\Qa-1\E", "a+-+1+x*"])
def test_regex_uses_re2_syntax(regex: str) -> None:
    assert matcher(regex)("a-1")
    assert not matcher(regex)("xa-1")


# ---- whole nodes


def assigned(response: Message) -> list[int]:
    return [number for row in response["assignment"]["topic_partitions"] for number in row["partitions"]]


def test_group_survives_a_coordinator_restart() -> None:
    nodes = Nodes()
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t", 2)
    response = consumer_heartbeat(client, "a")
    assert (response["error_code"], response["member_epoch"], assigned(response)) == (0, 2, [0, 1])
    row = {"partition_index": 0, "committed_offset": 7}
    topic_id = response["assignment"]["topic_partitions"][0]["topic_id"]
    for epoch, code in ((2, 0), (1, ErrorCode.STALE_MEMBER_EPOCH)):
        result = client.request(
            Api.OFFSET_COMMIT,
            10,
            group_id="g",
            generation_id_or_member_epoch=epoch,
            member_id="a",
            topics=[{"topic_id": topic_id, "partitions": [row]}],
        )
        assert result["topics"][0]["partitions"][0]["error_code"] == code
    nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    client = coordinator(nodes, "g")
    response = consumer_heartbeat(client, "a", 2)
    assert (response["error_code"], response["member_epoch"], response["assignment"]) == (0, 2, None)
    assert committed(client, "g") == {0: 7}
    nodes.advance(46)
    (described,) = client.request(Api.CONSUMER_GROUP_DESCRIBE, 1, group_ids=["g"])["groups"]
    assert (described["group_state"], described["members"]) == ("Empty", [])
    assert client.request(Api.DELETE_GROUPS, 2, groups_names=["g"])["results"][0]["error_code"] == 0
    assert committed(client, "g") == {}


def test_empty_group_changes_its_protocol_and_keeps_its_offsets() -> None:
    nodes = Nodes()
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t", 2)

    def types() -> list[str]:
        return [group["group_type"] for group in client.request(Api.LIST_GROUPS, 5)["groups"]]

    assert commit(client, "g", {0: 5}) == {0: 0}
    for _ in range(2):
        assert consumer_heartbeat(client, "a")["error_code"] == 0
        assert types() == ["consumer"]
        assert consumer_heartbeat(client, "a", -1)["error_code"] == 0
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
