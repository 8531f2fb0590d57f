"""Who leads, who is in sync and who is eligible, when brokers come and go (KIP-966; PartitionChangeBuilder)."""

from tests.unit.kafka.controller.metadata import Metadata

from quorate.kafka.controller import alter_partition, brokers, leader_election, reassignment
from quorate.kafka.controller.result_builder import ELR_FEATURE, ResultBuilder
from quorate.kafka.metadata.partition_state import DAMAGED
from quorate.kafka.protocol import ErrorCode

NOBODY = -1


def test_the_next_replica_in_sync_takes_over() -> None:
    metadata = Metadata()
    metadata.create("t", [2, 1, 3])
    metadata.fence(2)
    state = metadata.partition()
    assert (state.leader, state.leader_epoch, state.partition_epoch, state.isr) == (1, 1, 1, (1, 3))


def test_a_follower_that_leaves_changes_no_leader_epoch() -> None:
    metadata = Metadata()
    metadata.create("t", [2, 1, 3])
    metadata.fence(3)
    state = metadata.partition()
    assert (state.leader, state.leader_epoch, state.partition_epoch, state.isr) == (2, 0, 1, (2, 1))


def test_below_min_isr_those_who_leave_stay_eligible() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2, 3])
    metadata.fence(3)
    assert metadata.partition().elr == ()
    metadata.fence(1)
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr) == (2, (2,), (1,))
    metadata.fence(2)
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr, state.last_known_elr) == (NOBODY, (), (1, 2), (2,))
    metadata.do(brokers.unfence, metadata.image.brokers[3])
    assert metadata.partition().leader == NOBODY, "it lacks what was written after it left"
    metadata.do(brokers.unfence, metadata.image.brokers[1])
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr, state.recovering) == (1, (1,), (2,), False)


def test_apache_kafkas_record_empties_the_eligible_replicas() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2])
    metadata.create("u", [1, 2])
    metadata.fence(2)
    metadata.do(ResultBuilder.add, "ClearElrRecord", {"topic_name": "t"})
    assert (metadata.partition("t").elr, metadata.partition("u").elr) == ((), (2,))
    metadata.do(ResultBuilder.add, "ClearElrRecord", {"topic_name": ""})
    assert metadata.partition("u").elr == ()


def test_each_partition_has_the_minimum_of_its_own_replicas() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2, 3], [1, 2, 3])
    moved = {"partition_index": 0, "replicas": [1]}
    request = {"topics": [{"name": "t", "partitions": [moved]}], "allow_replication_factor_change": True}
    metadata.do(reassignment.alter, request)
    assert metadata.partition().replicas == (1,)
    metadata.fence(3)
    metadata.fence(2)
    assert metadata.partition(number=1).elr == (2,)


def test_a_broker_that_crashed_is_eligible_no_more() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2, 3])
    for broker in (3, 1, 2):
        metadata.fence(broker)
    metadata.start(1, life=1)
    state = metadata.partition()
    assert (state.leader, state.elr) == (NOBODY, (2,))
    metadata.start(2, life=1)
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr, state.recovering) == (2, (2,), (), True), (
        "the last leader, though it crashed"
    )


def test_a_broker_that_stopped_cleanly_stays_eligible() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2, 3])
    epoch = metadata.image.brokers[1].epoch
    for broker in (3, 1, 2):
        metadata.fence(broker)
    metadata.start(1, life=1, previous_broker_epoch=epoch)
    state = metadata.partition()
    assert (state.leader, state.isr, state.recovering) == (1, (1,), False)


def test_a_new_process_leaves_the_isr_though_the_old_one_was_never_fenced() -> None:
    metadata = Metadata()
    metadata.create("t", [1, 2, 3])
    metadata.start(1, life=1)
    state = metadata.partition()
    assert (state.leader, state.isr) == (2, (2, 3))


def test_the_only_replica_leads_again_when_it_is_back() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1])
    metadata.fence(1)
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr, state.last_known_elr) == (NOBODY, (), (1,), (1,))
    metadata.start(1, life=1)
    assert metadata.partition().leader == 1


def test_unclean_elections_are_the_topics_choice() -> None:
    metadata = Metadata()
    metadata.create("t", [1, 2])
    metadata.create("u", [1, 2])
    metadata.image.configs[2, "u"] = {"unclean.leader.election.enable": "true"}
    metadata.fence(2)
    metadata.do(brokers.unfence, metadata.image.brokers[2])
    metadata.fence(1)
    assert metadata.partition("t").leader == NOBODY
    state = metadata.partition("u")
    assert (state.leader, state.isr, state.elr, state.recovering) == (2, (2,), (), True)


def test_leaders_return_to_the_first_replica() -> None:
    metadata = Metadata()
    metadata.create("t", [1, 2, 3])
    request = {"election_type": 0, "topic_partitions": [{"topic": "t", "partitions": [0, 1]}]}
    metadata.fence(1)

    def codes() -> list[int]:
        (topic,) = metadata.do(leader_election.elect, request)["replica_election_results"]
        return [row["error_code"] for row in topic["partition_result"]]

    assert codes() == [ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    metadata.do(brokers.unfence, metadata.image.brokers[1])
    assert codes()[0] == ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, "it is not in sync yet"
    alter(metadata, 2, [2, 3, 1])
    assert codes()[0] == ErrorCode.NONE
    assert metadata.partition().leader == 1
    assert codes()[0] == ErrorCode.ELECTION_NOT_NEEDED
    everything = metadata.do(leader_election.elect, {"election_type": 0, "topic_partitions": None})
    assert everything["replica_election_results"][0]["partition_result"] == []


def alter(metadata: Metadata, leader: int, isr: list[int], **others: int) -> ErrorCode:
    """AlterPartition of partition 0 of ``t``; its code. ``others``: fields that are not as the image has them."""
    state = metadata.partition()
    partition = {
        "partition_index": 0,
        "leader_epoch": state.leader_epoch,
        "partition_epoch": state.partition_epoch,
        "leader_recovery_state": 0,
        "new_isr": [],
        "new_isr_with_epochs": [
            {"broker_id": member, "broker_epoch": metadata.image.brokers[member].epoch if member < 9 else 0}
            for member in isr
        ],
        **others,
    }
    request = {
        "broker_id": leader,
        "broker_epoch": metadata.image.brokers[leader].epoch,
        "topics": [{"topic_id": metadata.image.topics["t"].id, "partitions": [partition]}],
    }
    answer = metadata.do(alter_partition.alter, request)
    return ErrorCode(answer["topics"][0]["partitions"][0]["error_code"])


def test_a_leader_is_told_what_to_do_next() -> None:
    """The order of the checks is Kafka's (validateAlterPartitionData)."""
    metadata = Metadata()
    metadata.create("t", [1, 2, 3])
    metadata.fence(3)
    metadata.fence(1)
    assert alter(metadata, 2, [2, 3]) == ErrorCode.INELIGIBLE_REPLICA
    metadata.do(brokers.unfence, metadata.image.brokers[3])
    assert alter(metadata, 2, [2, 3], leader_epoch=9) == ErrorCode.NOT_CONTROLLER
    assert alter(metadata, 2, [2, 3], partition_epoch=9) == ErrorCode.NOT_CONTROLLER
    assert alter(metadata, 2, [2, 3], leader_epoch=0) == ErrorCode.FENCED_LEADER_EPOCH
    assert alter(metadata, 3, [2, 3]) == ErrorCode.INVALID_REQUEST, "it does not lead"
    assert alter(metadata, 2, [2, 3], partition_epoch=0) == ErrorCode.INVALID_UPDATE_VERSION
    assert alter(metadata, 2, [3]) == ErrorCode.INVALID_REQUEST, "without itself"
    assert alter(metadata, 2, [2, 9]) == ErrorCode.INVALID_REQUEST, "9 has no replica"
    assert alter(metadata, 2, [2], leader_recovery_state=1) == ErrorCode.INVALID_REQUEST
    assert alter(metadata, 2, [2, 3]) == ErrorCode.NONE
    state = metadata.partition()
    assert (state.isr, state.leader_epoch) == ((2, 3), 1)


def test_a_damaged_leader_stays_if_eligible_replicas_were_disabled() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2])
    metadata.fence(2)
    metadata.do(lambda builder: builder.add("FeatureLevelRecord", {"name": ELR_FEATURE, "feature_level": 0}))
    state = metadata.partition()
    report = {
        "partition_index": 0,
        "leader_epoch": state.leader_epoch,
        "partition_epoch": state.partition_epoch,
        "new_isr_with_epochs": [],
        "new_isr": [],
        "leader_recovery_state": DAMAGED,
    }
    topics = [{"topic_id": metadata.image.topics["t"].id, "partitions": [report]}]
    metadata.do(
        alter_partition.alter, {"broker_id": 1, "broker_epoch": metadata.image.brokers[1].epoch, "topics": topics}
    )
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr) == (1, (1,), ())
