"""Tests for the leader, ISR and ELR as brokers are fenced and unfenced (KIP-966, ``PartitionChangeBuilder``)."""

from tests.servers.unit.kafka.controller.metadata_bench import Metadata, alter_isr

from quorate.servers.kafka.controller import alter_partition, brokers, leader_election, reassignment
from quorate.servers.kafka.controller.result_builder import ELR_FEATURE, ResultBuilder
from quorate.servers.kafka.metadata.partition_state import DAMAGED, LOST
from quorate.servers.kafka.protocol import ErrorCode

NO_LEADER = -1


def test_next_isr_member_becomes_leader() -> None:
    metadata = Metadata()
    metadata.create("t", [2, 1, 3])
    metadata.fence(2)
    state = metadata.partition()
    assert (state.leader, state.leader_epoch, state.partition_epoch, state.isr) == (1, 1, 1, (1, 3))


def test_follower_leaving_the_isr_keeps_the_leader_epoch() -> None:
    metadata = Metadata()
    metadata.create("t", [2, 1, 3])
    metadata.fence(3)
    state = metadata.partition()
    assert (state.leader, state.leader_epoch, state.partition_epoch, state.isr) == (2, 0, 1, (2, 1))


def test_replicas_that_leave_below_min_isr_stay_eligible() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2, 3])
    metadata.fence(3)
    alter_isr(metadata, 1, [1, 2])  # The leader commits a record without broker 3.
    assert metadata.partition().elr == ()
    metadata.fence(1)
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr) == (2, (2,), (1,))
    metadata.fence(2)
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr, state.last_known_elr) == (NO_LEADER, (), (1, 2), (2,))
    metadata.execute(brokers.unfence, metadata.image.brokers[3])
    assert metadata.partition().leader == NO_LEADER, "broker 3 lacks the records written after it left the ISR"
    metadata.execute(brokers.unfence, metadata.image.brokers[1])
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr, state.recovering) == (1, (1,), (2,), False)


def test_clear_elr_record_empties_the_elr() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2])
    metadata.create("u", [1, 2])
    metadata.fence(2)
    metadata.execute(ResultBuilder.add, "ClearElrRecord", {"topic_name": "t"})
    assert (metadata.partition("t").elr, metadata.partition("u").elr) == ((), (2,))
    metadata.execute(ResultBuilder.add, "ClearElrRecord", {"topic_name": ""})
    assert metadata.partition("u").elr == ()


def test_min_isr_is_capped_per_partition() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2, 3], [1, 2, 3])
    moved = {"partition_index": 0, "replicas": [1]}
    request = {"topics": [{"name": "t", "partitions": [moved]}], "allow_replication_factor_change": True}
    metadata.execute(reassignment.alter, request)
    assert metadata.partition().replicas == (1,)
    metadata.fence(3)
    metadata.fence(2)
    assert metadata.partition(number=1).elr == (2,)


def test_unclean_shutdown_removes_broker_from_the_elr() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2, 3])
    for broker in (3, 1, 2):
        metadata.fence(broker)
    metadata.start(1, incarnation=1)
    state = metadata.partition()
    assert (state.leader, state.elr) == (NO_LEADER, (2,))
    metadata.start(2, incarnation=1)
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr, state.recovering) == (2, (2,), (), True), (
        "the last known leader must be elected although it crashed"
    )


def test_clean_shutdown_keeps_broker_in_the_elr() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2, 3])
    epoch = metadata.image.brokers[1].epoch
    for broker in (3, 1, 2):
        metadata.fence(broker)
    metadata.start(1, incarnation=1, previous_broker_epoch=epoch)
    state = metadata.partition()
    assert (state.leader, state.isr, state.recovering) == (1, (1,), False)


def test_restarted_broker_leaves_the_isr_even_if_never_fenced() -> None:
    metadata = Metadata()
    metadata.create("t", [1, 2, 3])
    metadata.start(1, incarnation=1)
    state = metadata.partition()
    assert (state.leader, state.isr) == (2, (2, 3))


def test_only_replica_leads_again_after_restart() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1])
    metadata.fence(1)
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr, state.last_known_elr) == (NO_LEADER, (), (1,), (1,))
    metadata.start(1, incarnation=1)
    assert metadata.partition().leader == 1


def test_unclean_election_follows_the_topic_config() -> None:
    metadata = Metadata()
    metadata.create("t", [1, 2])
    metadata.create("u", [1, 2])
    metadata.image.configs[2, "u"] = {"unclean.leader.election.enable": "true"}
    metadata.fence(2)
    for topic in ("t", "u"):
        alter_isr(metadata, 1, [1], topic=topic)  # The leader commits a record without broker 2.
    metadata.execute(brokers.unfence, metadata.image.brokers[2])
    metadata.fence(1)
    assert metadata.partition("t").leader == NO_LEADER
    state = metadata.partition("u")
    assert (state.leader, state.isr, state.elr, state.recovering) == (2, (2,), (), True)


def test_preferred_election_restores_the_first_replica() -> None:
    metadata = Metadata()
    metadata.create("t", [1, 2, 3])
    request = {"election_type": 0, "topic_partitions": [{"topic": "t", "partitions": [0, 1]}]}
    metadata.fence(1)

    def codes() -> list[int]:
        (topic,) = metadata.execute(leader_election.elect, request)["replica_election_results"]
        return [row["error_code"] for row in topic["partition_result"]]

    assert codes() == [ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    metadata.execute(brokers.unfence, metadata.image.brokers[1])
    assert codes()[0] == ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, "broker 1 is not in the ISR yet"
    alter_isr(metadata, 2, [2, 3, 1])
    assert codes()[0] == ErrorCode.NONE
    assert metadata.partition().leader == 1
    assert codes()[0] == ErrorCode.ELECTION_NOT_NEEDED
    all_partitions = metadata.execute(leader_election.elect, {"election_type": 0, "topic_partitions": None})
    assert all_partitions["replica_election_results"][0]["partition_result"] == []


def test_alter_partition_error_codes() -> None:
    """The checks run in the same order as in Kafka's ``validateAlterPartitionData``."""
    metadata = Metadata()
    metadata.create("t", [1, 2, 3])
    metadata.fence(3)
    metadata.fence(1)
    assert alter_isr(metadata, 2, [2, 3]) == ErrorCode.INELIGIBLE_REPLICA
    metadata.execute(brokers.unfence, metadata.image.brokers[3])
    assert alter_isr(metadata, 2, [2, 3], leader_epoch=9) == ErrorCode.NOT_CONTROLLER
    assert alter_isr(metadata, 2, [2, 3], partition_epoch=9) == ErrorCode.NOT_CONTROLLER
    assert alter_isr(metadata, 2, [2, 3], leader_epoch=0) == ErrorCode.FENCED_LEADER_EPOCH
    assert alter_isr(metadata, 3, [2, 3]) == ErrorCode.INVALID_REQUEST, "broker 3 is not the leader"
    assert alter_isr(metadata, 2, [2, 3], partition_epoch=0) == ErrorCode.INVALID_UPDATE_VERSION
    assert alter_isr(metadata, 2, [3]) == ErrorCode.INVALID_REQUEST, "the ISR must contain the leader"
    assert alter_isr(metadata, 2, [2, 9]) == ErrorCode.INVALID_REQUEST, "broker 9 has no replica"
    assert alter_isr(metadata, 2, [2], leader_recovery_state=1) == ErrorCode.INVALID_REQUEST
    assert alter_isr(metadata, 2, [2, 3]) == ErrorCode.NONE
    state = metadata.partition()
    assert (state.isr, state.leader_epoch) == ((2, 3), 1)


def test_damaged_leader_stays_if_eligible_replicas_were_disabled() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2])
    metadata.fence(2)
    metadata.execute(lambda builder: builder.add("FeatureLevelRecord", {"name": ELR_FEATURE, "feature_level": 0}))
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
    metadata.execute(
        alter_partition.alter, {"broker_id": 1, "broker_epoch": metadata.image.brokers[1].epoch, "topics": topics}
    )
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr) == (1, (1,), ())


def test_replica_leads_when_its_lost_directory_is_replaced_by_a_working_one() -> None:
    """The broker's report can arrive after it was unfenced, so no other event would elect it."""
    metadata = Metadata(1)
    metadata.create("t", [1])
    broker = metadata.image.brokers[1]
    topics = [{"topic_id": metadata.image.topics["t"].id, "partitions": [{"partition_index": 0}]}]
    for directory, leader in ((LOST, -1), (broker.directories[0], 1)):
        request = {"broker_id": 1, "broker_epoch": broker.epoch, "directories": [{"id": directory, "topics": topics}]}
        metadata.execute(brokers.assign_directories, request)
        assert metadata.partition().leader == leader


def test_broker_in_a_controlled_shutdown_gets_replicas_outside_the_isr() -> None:
    metadata = Metadata()
    metadata.execute(brokers.begin_shutdown, metadata.image.brokers[3])
    assert metadata.create("t", num_partitions=4, replication_factor=3)["error_code"] == ErrorCode.NONE
    assert {(state.replicas[2], *sorted(state.isr)) for state in metadata.image.topics["t"].partitions} == {(3, 1, 2)}
