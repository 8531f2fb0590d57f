"""Tests for damaged replicas: leaving the ISR, and the handover by a leader that may have lost records."""

import pytest
from tests.unit.kafka.controller.metadata_bench import Metadata
from tests.unit.kafka.replication.partition_bench import Bench, error_code

from quorate.kafka.config.replication import ReplicationSettings
from quorate.kafka.controller import alter_partition
from quorate.kafka.metadata.partition_state import DAMAGED, PartitionState
from quorate.kafka.protocol import ErrorCode, Message
from quorate.kafka.replication.contract import FollowerAction
from quorate.kafka.replication.unclean_recovery import TIMEOUT

# ---- the controller


def report(metadata: Metadata, broker: int, *successor: int, late: int = 0) -> ErrorCode:
    state, image = metadata.partition(), metadata.image
    row: Message = {
        "partition_index": 0,
        "leader_epoch": state.leader_epoch,
        "partition_epoch": state.partition_epoch - late,
        "new_isr": [],
        "new_isr_with_epochs": [{"broker_id": each, "broker_epoch": image.brokers[each].epoch} for each in successor],
        "leader_recovery_state": DAMAGED,
    }
    topics = [{"topic_id": image.topics["t"].id, "partitions": [row]}]
    request = {"broker_id": broker, "broker_epoch": image.brokers[broker].epoch, "topics": topics}
    return ErrorCode(metadata.execute(alter_partition.alter, request)["topics"][0]["partitions"][0]["error_code"])


def test_damaged_replicas_leave_the_isr_until_one_remains() -> None:
    metadata = Metadata(min_insync_replicas=2)
    metadata.create("t", [1, 2, 3])
    assert report(metadata, 3) == ErrorCode.NONE
    state = metadata.partition()
    assert (state.leader, state.leader_epoch, state.isr) == (1, 1, (1, 2)), "the leader must forget the follower"
    assert report(metadata, 1, late=1) == ErrorCode.INVALID_UPDATE_VERSION
    assert report(metadata, 1) == ErrorCode.NONE
    state = metadata.partition()
    assert (state.leader, state.isr, state.elr) == (2, (2,), ())
    assert report(metadata, 2) == ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE


@pytest.mark.parametrize("unclean", [False, True])
def test_damaged_leader_waits_for_an_eligible_replica_unless_unclean_election_is_on(unclean: bool) -> None:
    metadata = Metadata(min_insync_replicas=2, unclean_leader_election_enable=unclean)
    metadata.create("t", [1, 2])
    metadata.fence(2)
    assert report(metadata, 1) == (ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE if unclean else ErrorCode.NONE)
    assert metadata.partition().leader == (1 if unclean else -1)


def test_only_the_leader_names_a_successor() -> None:
    metadata = Metadata()
    metadata.create("t", [1, 2, 3])
    assert report(metadata, 2) == report(metadata, 3) == ErrorCode.NONE
    assert report(metadata, 2, 3) == ErrorCode.INVALID_REQUEST
    assert report(metadata, 1, 3) == ErrorCode.NONE
    state = metadata.partition()
    assert (state.leader, state.isr, state.recovering) == (3, (3,), False)


# ---- a follower


def test_follower_truncates_only_after_leaving_the_isr_and_a_leader_response() -> None:
    bench = Bench(records=10)
    bench.follow()
    partition = bench.partition
    before = partition.fetch_position()
    assert before is not None
    bench.log.damaged, bench.log.repair_offset = True, 4
    partition.tick(0)
    proposal = bench.proposal()
    assert (proposal.damaged, proposal.isr) == (True, ())
    assert partition.fetch_position() is None
    assert partition.on_fetch_response(before, ErrorCode.NONE, 10, 0)[0] == FollowerAction.WAIT
    assert error_code(partition.check_readable, -1) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    outside = PartitionState(2, 6, 8, (2, 3), (1, 2, 3))
    partition.on_alter_partition(0, proposal, outside)
    assert partition.fetch_position() is None, "the leader of the old epoch still counts this replica"
    bench.apply_state(outside)
    position = partition.fetch_position()
    assert position is not None
    assert position.offset == 4
    assert partition.on_fetch_response(position, ErrorCode.KAFKA_STORAGE_ERROR, 10, 0)[0] == FollowerAction.WAIT
    assert partition.on_fetch_response(position, ErrorCode.NONE, 10, 0) == (FollowerAction.REPAIR, 4)


# ---- unclean recovery


def recovering(incomplete: bool) -> Bench:
    """Return a bench in which broker 1 has ten records of epoch 1 and is elected in epoch 5 as the last known
    leader.
    """
    bench = Bench(records=10, epoch=1)
    bench.log.damaged = bench.log.incomplete = incomplete
    bench.apply_state(PartitionState(1, 5, 7, (1,), (1, 2, 3), recovering=True))
    assert not bench.partition.leading
    assert bench.log.epochs.latest == 1, "an epoch of its own would make its log look newer"
    return bench


@pytest.mark.parametrize(
    ("incomplete", "epoch", "end", "hands_over"),
    [
        (False, 1, 12, True),
        (False, 1, 10, False),
        (False, 1, 8, False),
        (False, 3, 12, True),
        (False, 2, 12, True),
        (False, 2, 8, False),
        (False, 3, 8, True),
        (False, 256, 12, False),
        (True, 2, 12, True),
        (True, 1, 10, True),
        (True, 1, 8, False),
    ],
)
def test_replica_with_the_most_complete_log_becomes_leader(
    incomplete: bool, epoch: int, end: int, hands_over: bool
) -> None:
    bench = recovering(incomplete)
    assert error_code(bench.fetch, 2, end, epoch) == ErrorCode.LEADER_NOT_AVAILABLE
    if hands_over:
        assert error_code(bench.fetch, 3, 3, 1) == ErrorCode.LEADER_NOT_AVAILABLE
        assert bench.proposal().isr == ((2, 20),)
    else:
        assert bench.fetch(3, 3, 1) is None
        assert not bench.log.incomplete
    assert bench.partition.leading != hands_over


def test_follower_without_the_committed_records_never_takes_over() -> None:
    bench = recovering(False)
    bench.log.high_watermark = 10
    error_code(bench.fetch, 2, 4, 3)
    assert bench.fetch(3, 10, 1) is None


@pytest.mark.parametrize("incomplete", [False, True])
def test_only_a_known_loss_waits_for_every_replica(incomplete: bool) -> None:
    bench = recovering(incomplete)
    bench.partition.tick(TIMEOUT)
    assert bench.partition.leading != incomplete
    bench.partition.settings = ReplicationSettings(2, 100, unclean=True)
    bench.partition.tick(TIMEOUT)
    assert bench.partition.leading
