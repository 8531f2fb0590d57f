"""Tests for CreateTopics, DeleteTopics, CreatePartitions and partition reassignments.

The error codes and messages are those of Kafka 4.4 (shared reference kafka-4.4, section 3).
"""

from collections import Counter
from typing import Any
from unittest.mock import patch

import pytest
from tests.servers.unit.kafka.controller.metadata_bench import Metadata, alter_isr

from quorate.servers.kafka.controller import reassignment, topics
from quorate.servers.kafka.metadata.snapshot import restore, snapshot
from quorate.servers.kafka.protocol import ErrorCode, Message


@pytest.mark.parametrize(
    ("wanted", "code", "text"),
    [
        (
            {"replication_factor": 4},
            ErrorCode.INVALID_REPLICATION_FACTOR,
            "Unable to replicate the partition 4 time(s): The target replication factor of 4 cannot be reached "
            "because only 3 broker(s) are registered "
            "or some brokers have all their log directories cordoned.",
        ),
        (
            {"replication_factor": 0},
            ErrorCode.INVALID_REPLICATION_FACTOR,
            "Replication factor must be larger than 0, or -1 to use the default value.",
        ),
        (
            {"num_partitions": 0},
            ErrorCode.INVALID_PARTITIONS,
            "Number of partitions was set to an invalid non-positive value.",
        ),
        (
            {"num_partitions": 1, "assignments": [{"partition_index": 0, "broker_ids": [1]}]},
            ErrorCode.INVALID_REQUEST,
            "A manual partition assignment was specified, but numPartitions was not set to -1.",
        ),
        (
            {"assignments": [{"partition_index": 1, "broker_ids": [1]}]},
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "partitions should be a consecutive 0-based integer sequence",
        ),
        (
            {"assignments": [{"partition_index": 0, "broker_ids": [1, 9]}]},
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "The manual partition assignment includes broker 9, but no such broker is registered.",
        ),
        (
            {"assignments": [{"partition_index": 0, "broker_ids": [1, 1]}]},
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            "The manual partition assignment includes the broker 1 more than once.",
        ),
        (
            {"configs": [{"name": "retention.ms", "value": None}]},
            ErrorCode.INVALID_CONFIG,
            "Null value not supported for topic configs: retention.ms",
        ),
        ({"name": "a b"}, ErrorCode.INVALID_TOPIC_EXCEPTION, None),
        ({"name": "a_b"}, ErrorCode.INVALID_TOPIC_EXCEPTION, "Topic 'a_b' collides with existing topic: a.b"),
        ({"name": "a.b"}, ErrorCode.TOPIC_ALREADY_EXISTS, "Topic 'a.b' already exists."),
    ],
)
def test_invalid_topic_is_rejected_with_kafka_error_message(
    wanted: dict[str, Any], code: ErrorCode, text: str | None
) -> None:
    metadata = Metadata()
    metadata.create("a.b", [1])
    row = metadata.create(**{"name": "t", **wanted})
    assert row["error_code"] == code
    assert text is None or row["error_message"] == text
    assert list(metadata.image.topics) == ["a.b"]


def test_fenced_brokers_get_replicas_outside_the_isr() -> None:
    metadata = Metadata()
    metadata.fence(2)
    metadata.create("t", replication_factor=3)
    state = metadata.partition()
    assert sorted(state.replicas) == [1, 2, 3]
    assert sorted(state.isr) == [1, 3]
    assert state.leader in (1, 3)


def test_leaders_and_replicas_are_spread_over_brokers_and_racks() -> None:
    metadata = Metadata(0)
    for broker in range(1, 7):
        metadata.start(broker, rack=f"rack{broker % 3}")
    metadata.create("t", num_partitions=60, replication_factor=3)
    partitions = metadata.image.topics["t"].partitions
    assert Counter(state.leader for state in partitions) == dict.fromkeys(range(1, 7), 10)
    assert all(len({replica % 3 for replica in state.replicas}) == 3 for state in partitions)


def test_duplicate_topic_name_gives_one_error() -> None:
    metadata = Metadata()
    topic = {"name": "t", "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": []}
    (row,) = metadata.execute(topics.create, {"topics": [topic, topic]})["topics"]
    assert (row["error_code"], row["error_message"]) == (ErrorCode.INVALID_REQUEST, "Duplicate topic name.")


def test_topics_are_deleted_by_name_or_id() -> None:
    metadata = Metadata()
    for name in ("t", "u", "v"):
        metadata.create(name, [1])
    ids = {name: topic.id for name, topic in metadata.image.topics.items()}
    wanted = [("t", bytes(16)), (None, ids["u"]), ("v", ids["v"]), ("w", bytes(16)), (None, bytes(15) + b"w")]
    request = {"topic_names": [], "topics": [{"name": name, "topic_id": id_} for name, id_ in wanted]}
    response = metadata.execute(topics.delete, request)
    assert [(row["name"], row["error_code"]) for row in response["responses"]] == [
        ("t", ErrorCode.NONE),
        ("u", ErrorCode.NONE),
        ("v", ErrorCode.INVALID_REQUEST),
        ("w", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (None, ErrorCode.UNKNOWN_TOPIC_ID),
    ]
    assert list(metadata.image.topics) == ["v"]
    assert list(metadata.image.topic_ids) == [ids["v"]]


def test_partitions_are_added() -> None:
    metadata = Metadata()
    metadata.create("t", [1, 2])

    def add(count: int, assignments: list[list[int]] | None = None) -> Message:
        rows = None if assignments is None else [{"broker_ids": replicas} for replicas in assignments]
        request = {"topics": [{"name": "t", "count": count, "assignments": rows}]}
        row: Message = metadata.execute(topics.create_partitions, request)["results"][0]
        return row

    assert add(1)["error_message"] == "Topic already has 1 partition(s)."
    assert add(3, [[1, 2]])["error_code"] == ErrorCode.INVALID_REPLICA_ASSIGNMENT
    assert add(2, [[1]])["error_code"] == ErrorCode.INVALID_REPLICA_ASSIGNMENT
    assert add(2, [[3, 1]])["error_code"] == ErrorCode.NONE
    assert add(4)["error_code"] == ErrorCode.NONE
    assert metadata.partition(number=1).replicas == (3, 1)
    assert [len(state.replicas) for state in metadata.image.topics["t"].partitions] == [2] * 4


def reassign(metadata: Metadata, replicas: list[int] | None, *, may_resize: bool = True) -> Message:
    request = {
        "allow_replication_factor_change": may_resize,
        "topics": [{"name": "t", "partitions": [{"partition_index": 0, "replicas": replicas}]}],
    }
    row: Message = metadata.execute(reassignment.alter, request)["responses"][0]["partitions"][0]
    return row


def test_reassignment_completes_when_new_replicas_are_in_sync() -> None:
    metadata = Metadata(4)
    metadata.create("t", [1, 2])
    assert reassign(metadata, [3, 4])["error_code"] == ErrorCode.NONE
    state = metadata.partition()
    assert (state.replicas, state.adding, state.removing, state.leader) == ((3, 4, 1, 2), (3, 4), (1, 2), 1)
    listed = metadata.execute(reassignment.list_, {"topics": None})
    assert listed["topics"][0]["partitions"][0]["adding_replicas"] == [3, 4]
    assert alter_isr(metadata, 1, [1, 2, 3]) == ErrorCode.NONE
    assert alter_isr(metadata, 1, [1, 2, 3, 4]) == ErrorCode.NEW_LEADER_ELECTED
    state = metadata.partition()
    assert (state.replicas, state.isr, state.adding, state.removing, state.leader) == ((3, 4), (3, 4), (), (), 3)
    assert metadata.execute(reassignment.list_, {"topics": None})["topics"] == []


def test_reassignment_can_be_cancelled() -> None:
    metadata = Metadata(4)
    metadata.create("t", [1, 2])
    assert reassign(metadata, None)["error_code"] == ErrorCode.NO_REASSIGNMENT_IN_PROGRESS
    reassign(metadata, [3, 4])
    assert alter_isr(metadata, 1, [1, 2, 3]) == ErrorCode.NONE
    assert reassign(metadata, None)["error_code"] == ErrorCode.NONE
    state = metadata.partition()
    assert (state.replicas, state.isr, state.adding, state.removing, state.leader) == ((1, 2), (1, 2), (), (), 1)


def test_reassignment_can_forbid_a_replication_factor_change() -> None:
    metadata = Metadata()
    metadata.create("t", [1])
    row = reassign(metadata, [1, 2], may_resize=False)
    assert (row["error_code"], row["error_message"]) == (
        ErrorCode.INVALID_REPLICATION_FACTOR,
        "The replication factor is changed from 1 to 2",
    )


def test_list_of_all_reassignments_equals_a_scan_and_reads_no_other_partition() -> None:
    metadata = Metadata(4)
    every_partition = [{"name": name, "partition_indexes": [0, 1]} for name in ("t", "u")]
    for name in ("t", "u"):
        metadata.create(name, [1, 2], [1, 2])

    def check(count: int) -> None:
        scanned = metadata.execute(reassignment.list_, {"topics": every_partition})
        image = metadata.image
        for each in (image.copy(), restore(b"".join(snapshot(image)), image.cluster_id), image):
            metadata.image = each
            with patch.object(each, "partition", wraps=each.partition) as read:
                assert metadata.execute(reassignment.list_, {"topics": None}) == scanned
            assert read.call_count == len(scanned["topics"]) == count

    before = metadata.image.copy()
    for replicas in ([3, 4], None, [1, 2, 3]):
        reassign(metadata, replicas)
        check(1 if replicas else 0)
    assert not before.reassigning
    metadata.execute(topics.delete, {"topic_names": ["t"], "topics": []})
    check(0)
