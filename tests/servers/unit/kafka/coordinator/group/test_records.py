"""Tests for the handwritten codec of ``__consumer_offsets`` records, group partitioning, and transactional offsets."""

from random import Random

import pytest

from quorate.common.java_hashes import java_hash
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.coordinator.group import records
from quorate.servers.kafka.coordinator.group.offsets import CommittedOffset, OffsetStore
from quorate.servers.kafka.coordinator.group.subscription import all_subscribed_topics, subscribed_topics
from quorate.servers.kafka.coordinator.internal_topics import partition_of
from quorate.servers.kafka.protocol import pack

pytestmark = pytest.mark.slow


def test_offset_records_match_the_schema() -> None:
    key = ("gruppe ü", "topic", 7)
    fields = {"group": key[0], "topic": key[1], "partition": key[2]}
    assert records.offset_key(key) == pack("OffsetCommitKey", 1, fields)
    assert records.read_offset_key(records.offset_key(key)) == key
    offset = (1 << 40, 3, "ä" * 90, 1_700_000_000_000)
    value_fields = dict(zip(("offset", "leader_epoch", "metadata", "commit_timestamp"), offset, strict=True))
    for topic_id in (b"", bytes(range(16))):
        value = records.offset_value(CommittedOffset(*offset, topic_id=topic_id))
        assert value == pack("OffsetCommitValue", 4, {**value_fields, **({"topic_id": topic_id} if topic_id else {})})
        read = records.read_offset_value(value)
        assert (read.offset, read.leader_epoch, read.metadata, read.commit_time) == offset
        assert read.topic_id == topic_id


@pytest.mark.parametrize("version", range(5))
def test_offsets_of_every_version_are_read(version: int) -> None:
    fields = {"offset": 5, "metadata": "m", "commit_timestamp": 9}
    if version == 1:
        fields["expire_timestamp"] = 11
    read = records.read_offset_value(pack("OffsetCommitValue", version, fields))
    assert (read.offset, read.metadata, read.commit_time) == (5, "m", 9)
    assert read.expiry_time == (11 if version == 1 else -1)


def test_offset_keeps_its_own_expiry_time() -> None:
    read = records.read_offset_value(records.offset_value(CommittedOffset(5, -1, "", 9, 11)))
    assert read.expiry_time == 11


def test_group_key_matches_the_schema() -> None:
    assert records.group_key("g") == pack("GroupMetadataKey", 2, {"group": "g"})
    assert records.read_group_key(records.group_key("g")) == "g"
    assert records.key_version(records.group_key("g")) == records.GROUP


def test_truncated_records_are_rejected() -> None:
    key, value = (
        records.offset_key(("group", "topic", 1)),
        records.offset_value(CommittedOffset(1, 1, "meta", 1, -1, bytes(range(16)))),
    )
    for end in range(len(key)):
        with pytest.raises(RemoteProtocolError):
            records.read_offset_key(key[:end])
    for end in range(len(value)):
        with pytest.raises(RemoteProtocolError):
            records.read_offset_value(value[:end])


def test_subscriptions_are_parsed_and_truncated_ones_rejected() -> None:
    metadata = pack("ConsumerProtocolSubscription", 1, {"topics": ["a", "übung"], "user_data": None})
    assert subscribed_topics(metadata) == ["a", "übung"]
    for end in range(metadata.index("übung".encode()) + 6):
        with pytest.raises(RemoteProtocolError):
            subscribed_topics(metadata[:end])


def test_subscriptions_of_a_group_are_the_union_of_its_members() -> None:
    random = Random(1)
    for _ in range(300):
        lists = [random.sample(["a", "ab", "üa", "üb"], random.randrange(3)) for _ in range(3)]
        members = [
            pack("ConsumerProtocolSubscription", 1, {"topics": topics, "user_data": random.randbytes(2)})
            for topics in lists
        ]
        assert all_subscribed_topics(members) == {topic for topics in lists for topic in topics}


def test_index_of_pending_offsets_follows_transactions_and_tombstones() -> None:
    random = Random(1)
    offsets = OffsetStore()
    keys = [(group, "t", number) for group in "gh" for number in range(2)]
    pending: set[tuple[int, tuple[str, str, int]]] = set()
    for _ in range(2000):
        producer, key, action = random.randrange(3), random.choice(keys), random.randrange(4)
        if action == 0:
            offsets.end(producer, commit=random.random() < 0.5)
            pending = {each for each in pending if each[0] != producer}
        elif action == 1:
            offsets.remove(key)
            pending = {each for each in pending if each[1] != key}
        else:
            offsets.put_pending(producer, key, CommittedOffset(1, -1, "", 0))
            pending.add((producer, key))
        unstable = {each for _, each in pending}
        assert set(filter(offsets.unstable, keys)) == offsets.pending_of("g") | offsets.pending_of("h") == unstable
        assert offsets.in_transaction("g") == any(each[0] == "g" for each in unstable)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("", 0),
        ("test", 3556498),
        ("polygenelubricants", -(1 << 31)),
        ("ü", 252),
        ("😀", 1772899),
        ("zzzzzz", -685785664),
    ],
)
def test_java_hash(text: str, value: int) -> None:
    assert java_hash(text) == value


def test_minimum_hash_maps_to_partition_zero() -> None:
    assert partition_of("polygenelubricants", 50) == 0
    assert partition_of("zzzzzz", 50) == 14


def test_transactional_offsets_take_effect_on_commit() -> None:
    offsets = OffsetStore()
    key = ("g", "t", 0)
    offsets.put_pending(1, key, CommittedOffset(5, -1, "", 0))
    offsets.put_pending(2, ("g", "t", 1), CommittedOffset(6, -1, "", 0))
    assert offsets.get(key) is None
    assert offsets.unstable(key)
    assert offsets.in_transaction("g")
    offsets.end(1, commit=True)
    offsets.end(2, commit=False)
    found = offsets.get(key)
    assert found is not None
    assert found.offset == 5
    assert offsets.get(("g", "t", 1)) is None
    assert not offsets.in_transaction("g")


def test_record_that_is_later_in_the_log_wins() -> None:
    """The order of the records decides, no matter when the transaction ends."""
    offsets = OffsetStore()
    key = ("g", "t", 0)
    early, late = CommittedOffset(5, -1, "", 0), CommittedOffset(6, -1, "", 0)
    early.record, late.record = 10, 11
    offsets.put_pending(1, key, early)
    offsets.put(key, late)
    offsets.end(1, commit=True)
    assert offsets.get(key) is late
    offsets.remove(key)
    assert offsets.get(key) is None
    assert list(offsets.groups()) == []


@pytest.mark.parametrize("metadata", [b"\xff\xff\0\0\0\0", b"\0\0\xff\xff\xff\xff", b"\0\0\0\0\0\1\0\1\xff"])
def test_subscription_with_a_negative_number_or_invalid_text_is_rejected(metadata: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        subscribed_topics(metadata)


@pytest.mark.parametrize("key", [b"\0\2\0\1\xff", b"\0\2\0\2g", b"\0\2\xff\xffg"])
def test_key_with_invalid_text_or_a_wrong_length_is_rejected(key: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        records.read_group_key(key)


def test_tombstone_removes_only_its_own_offset() -> None:
    store = OffsetStore()
    for topic in "tu":
        store.put(("g", topic, 0), CommittedOffset(5, -1, "", 0))
    for topic in ("missing", "t"):
        store.remove(("g", topic, 0))
    assert list(store.of_group("g")) == ["u"]


def test_tombstone_keeps_the_other_partitions_of_its_topic() -> None:
    store = OffsetStore()
    for number in (0, 1):
        store.put(("g", "t", number), CommittedOffset(5, -1, "", 0))
    store.remove(("g", "t", 0))
    assert list(store.of_group("g")["t"]) == [1]


def test_offset_with_an_unknown_tagged_field_keeps_its_topic_id() -> None:
    value = records.offset_value(CommittedOffset(5, -1, "", 0, topic_id=b"t" * 16))
    extended = value[:-19] + b"\2" + value[-18:] + b"\x09\1?"
    assert records.read_offset_value(extended).topic_id == b"t" * 16


def test_offset_with_null_metadata_is_rejected() -> None:
    # Without a check of the length, the byte 0 would pass as the first one of the timestamp.
    value = records.offset_value(CommittedOffset(5, -1, "", 0, topic_id=b"t" * 16))
    with pytest.raises(RemoteProtocolError):
        records.read_offset_value(value[:14] + value[15:])


@pytest.mark.parametrize(("key", "partition"), [("g", 3), ("ä", 28), ("€a", 31)])
def test_key_has_the_partition_that_kafka_gives_it(key: str, partition: int) -> None:
    assert partition_of(key, 50) == partition
