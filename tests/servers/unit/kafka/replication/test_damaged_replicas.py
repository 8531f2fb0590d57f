"""Tests for damaged replicas: leaving the ISR, and the handover by a leader that may have lost records."""

from contextlib import suppress

import pytest
from tests.servers.unit.kafka.controller.metadata_bench import Metadata
from tests.servers.unit.kafka.replication.partition_bench import Bench, error_code

from quorate.servers.kafka.config.replication import ReplicationSettings
from quorate.servers.kafka.controller import alter_partition
from quorate.servers.kafka.metadata.partition_state import DAMAGED, PartitionState
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message
from quorate.servers.kafka.replication.contract import FetchPosition, FollowerAction, HighWatermark, Poll, Recovered
from quorate.servers.kafka.replication.unclean_recovery import rejoined_epoch
from quorate.servers.kafka.timings import UNCLEAN_RECOVERY_TIMEOUT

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


def events(bench: Bench) -> list[type]:
    return [type(event) for event in bench.partition.drain()]


def position_of(bench: Bench) -> FetchPosition:
    position = bench.partition.fetch_position()
    assert position is not None
    return position


def outside_the_isr(leader_epoch: int = 5, leader: int = 2) -> PartitionState:
    return PartitionState(leader, leader_epoch, leader_epoch + 2, (2, 3), (1, 2, 3))


def started_damaged(repair_offset: int = 4, head_end: int = -1) -> Bench:
    """Return a follower outside the ISR that found the damage before it fetched."""
    bench = Bench(records=10, epoch=1)
    bench.log.damaged, bench.log.repair_offset, bench.log.head_end = True, repair_offset, head_end
    bench.apply_state(outside_the_isr())
    return bench


def test_follower_that_has_not_fetched_repairs_without_a_report() -> None:
    bench = started_damaged()
    position = position_of(bench)
    assert (position.offset, position.last_fetched_epoch, position.repair, events(bench)) == (4, 1, True, [])


def test_damage_is_not_reported_before_the_metadata_arrives() -> None:
    bench = Bench(records=10)
    bench.log.damaged = True
    bench.partition.tick(0)
    assert (events(bench), bench.partition.replaceable) == ([], False)


@pytest.mark.parametrize("leader", [2, -1])
def test_follower_outside_the_isr_reports_damage_if_a_leader_may_add_it(leader: int) -> None:
    bench = Bench(records=10)
    bench.apply_state(outside_the_isr())
    position_of(bench)
    bench.log.damaged, bench.log.repair_offset = True, 4
    bench.apply_state(outside_the_isr(6, leader))
    assert [proposal.damaged for proposal in bench.proposals()] == [True] * (leader == 2)
    assert bench.partition.fetch_position() is None


def test_report_is_repeated_only_after_it_has_failed() -> None:
    bench = Bench(records=10)
    bench.follow()
    bench.log.damaged = True
    bench.partition.tick(0)
    proposal = bench.proposal()
    bench.partition.tick(0)
    assert events(bench) == []
    bench.partition.on_alter_partition(0, proposal, ErrorCode.REQUEST_TIMED_OUT)
    assert (events(bench), bench.partition.fetch_position()) == ([Poll], None)
    bench.partition.tick(0)
    assert bench.proposal().damaged


def test_earlier_damage_needs_its_own_release() -> None:
    bench = started_damaged()
    position = position_of(bench)
    bench.partition.tick(0)
    assert events(bench) == []
    bench.log.repair_offset = 2
    assert bench.partition.fetch_position() is None
    assert bench.partition.on_fetch_response(position, ErrorCode.NONE, 10, 0)[0] == FollowerAction.WAIT
    bench.partition.tick(0)
    assert bench.proposal().damaged


def test_release_ends_when_the_replica_is_eligible_again() -> None:
    bench = started_damaged()
    bench.apply_state(PartitionState(2, 5, 8, (2,), (1, 2, 3), elr=(1,)))
    assert bench.partition.fetch_position() is None


def test_release_does_not_cover_the_records_of_later_fetches() -> None:
    bench = started_damaged()
    bench.log.damaged = False
    assert position_of(bench).offset == 10
    bench.log.damaged = True
    assert bench.partition.fetch_position() is None


def test_follower_shows_its_real_end_to_a_recovering_leader_and_must_then_report_again() -> None:
    bench = started_damaged()
    partition = bench.partition
    assert partition.on_fetch_response(position_of(bench), ErrorCode.LEADER_NOT_AVAILABLE, 0, 0)[0].name == "WAIT"
    position = position_of(bench)
    assert (position.offset, position.repair) == (10, False)
    partition.tick(0)
    assert events(bench) == [], "a report would begin a new epoch, and the comparison with it"
    assert partition.on_fetch_response(position, ErrorCode.NONE, 10, 0)[0] == FollowerAction.WAIT
    assert (events(bench), partition.fetch_position()) == ([Poll], None)
    partition.tick(0)
    assert bench.proposal().damaged


def test_repair_lowers_the_high_watermark() -> None:
    bench = started_damaged()
    bench.log.high_watermark = 10
    assert bench.partition.on_fetch_response(position_of(bench), ErrorCode.NONE, 10, 0) == (FollowerAction.REPAIR, 4)
    assert (bench.committed, events(bench)) == (4, [HighWatermark])


@pytest.mark.parametrize(
    ("error", "action"),
    [(ErrorCode.INCONSISTENT_CLUSTER_ID, FollowerAction.SET_ASIDE), (ErrorCode.NONE, FollowerAction.WAIT)],
)
def test_rejoined_log_is_set_aside_only_when_a_leader_refuses_it(error: ErrorCode, action: FollowerAction) -> None:
    bench = started_damaged()
    bench.log.rejoined = True
    position = position_of(bench)
    assert (position.offset, position.last_fetched_epoch) == (10, rejoined_epoch(1))
    assert bench.partition.on_fetch_response(position, error, 10, 0)[0] == action


def test_leader_refuses_a_rejoined_follower() -> None:
    bench = Bench(records=10, epoch=1)
    bench.lead()
    assert error_code(bench.fetch, 2, 10, rejoined_epoch(1)) == ErrorCode.INCONSISTENT_CLUSTER_ID


@pytest.mark.parametrize(
    ("unclean", "others_alive", "reports"), [(False, False, True), (True, True, True), (True, False, False)]
)
def test_damaged_leader_resigns_only_if_another_replica_would_be_elected(
    unclean: bool, others_alive: bool, reports: bool
) -> None:
    bench = Bench(records=10)
    bench.partition.settings = ReplicationSettings(2, 100, unclean=unclean)
    bench.alive = bench.alive if others_alive else {}
    bench.apply_state(PartitionState(1, 5, 7, (1,), (1, 2, 3), elr=(2,)))
    bench.log.damaged = True
    bench.partition.tick(0)
    assert (bool(bench.proposals()), bench.partition.replaceable) == (reports, True)
    bench.partition.check_readable(5)


# ---- missing oldest segments


def without_head(isr: tuple[int, ...] = (1,), adding: tuple[int, ...] = ()) -> Bench:
    """Return a leader whose epoch began at offset 10, and whose segments before offset 8 are gone."""
    bench = Bench(records=10)
    bench.apply_state(PartitionState(1, 5, 7, isr, (1, 2, 3), adding=adding))
    bench.log.damaged, bench.log.head_end = True, 8
    return bench


def show_start(bench: Bench, follower: int, start: int, end: int = 0) -> None:
    bench.partition.on_fetch(0, follower, -1, end, -1, 5, start)


@pytest.mark.parametrize(("starts", "expected"), [((9, 9), 8), ((8, 5), 5), ((8, 0), 0), ((8,), 0)], ids=str)
def test_leader_gives_up_only_the_records_that_every_replica_lacks(starts: tuple[int, ...], expected: int) -> None:
    bench = without_head()
    for follower, start in enumerate(starts, 2):
        show_start(bench, follower, start)
    assert Poll in events(bench)
    bench.partition.tick(0)
    assert (bench.log.start_offset, events(bench)) == (expected, [HighWatermark, Poll] if expected else [])


@pytest.mark.parametrize(("adding", "end", "expected"), [((3,), 0, 8), ((), 0, 0), ((3,), 2, 0)], ids=str)
def test_only_the_empty_log_of_a_new_replica_does_not_count(adding: tuple[int, ...], end: int, expected: int) -> None:
    bench = without_head(adding=adding)
    show_start(bench, 2, 8)
    show_start(bench, 3, 0, end)
    bench.partition.tick(0)
    assert bench.log.start_offset == expected


def test_high_watermark_never_passes_a_waiting_write_when_segments_are_missing() -> None:
    bench = without_head()
    bench.write(5)
    bench.log.head_end = 15
    for follower in (2, 3):
        show_start(bench, follower, 15)
    bench.partition.tick(0)
    assert (bench.log.start_offset, bench.partition.outcome(11)) == (10, None)


@pytest.mark.parametrize(
    ("error", "leader_start", "action", "start"),
    [
        (ErrorCode.NONE, 0, FollowerAction.REPAIR, 0),
        (ErrorCode.CORRUPT_MESSAGE, 0, FollowerAction.WAIT, 0),
        (ErrorCode.OFFSET_OUT_OF_RANGE, 5, FollowerAction.WAIT, 5),
        (ErrorCode.OFFSET_OUT_OF_RANGE, 9, FollowerAction.WAIT, 8),
    ],
)
def test_follower_keeps_its_other_segments_unless_the_leader_has_the_missing_ones(
    error: ErrorCode, leader_start: int, action: FollowerAction, start: int
) -> None:
    bench = started_damaged(repair_offset=0, head_end=8)
    assert bench.partition.on_fetch_response(position_of(bench), error, 10, leader_start)[0] == action
    assert bench.log.start_offset == start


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


@pytest.mark.parametrize(("checkpointed_end", "waits"), [(0, False), (12, True)])
def test_only_a_known_loss_waits_for_every_replica(checkpointed_end: int, waits: bool) -> None:
    bench = recovering(True)
    bench.log.checkpointed_end = checkpointed_end
    bench.partition.tick(UNCLEAN_RECOVERY_TIMEOUT)
    assert bench.partition.leading != waits
    bench.partition.settings = ReplicationSettings(2, 100, unclean=True)
    bench.partition.tick(UNCLEAN_RECOVERY_TIMEOUT)
    assert bench.partition.leading


def test_recovering_leader_serves_nothing_and_polls_until_it_leads() -> None:
    bench = recovering(False)
    assert error_code(bench.partition.check_readable, -1) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert (bench.partition.recovering, bench.partition.fetch_position(), events(bench)) == (True, None, [Poll])
    bench.partition.tick(UNCLEAN_RECOVERY_TIMEOUT)
    assert (bench.partition.recovering, events(bench)) == (False, [Recovered])


def test_recovery_ends_with_its_leader_epoch() -> None:
    bench = recovering(False)
    bench.follow(leader_epoch=6)
    bench.partition.tick(UNCLEAN_RECOVERY_TIMEOUT)
    assert (bench.partition.recovering, bench.partition.leading) == (False, False)


def test_intact_leader_does_not_compare_logs_if_unclean_election_is_on() -> None:
    bench = Bench(records=10)
    bench.partition.settings = ReplicationSettings(2, 100, unclean=True)
    bench.apply_state(PartitionState(1, 5, 7, (1,), (1, 2, 3), recovering=True))
    assert bench.partition.leading


def test_intact_leader_compares_logs_although_other_replicas_are_eligible() -> None:
    bench = Bench(records=10)
    bench.apply_state(PartitionState(1, 5, 7, (1,), (1, 2, 3), elr=(2,), recovering=True))
    assert events(bench) == [Poll]


def test_incomplete_leader_resigns_at_once_if_other_replicas_are_in_sync() -> None:
    bench = Bench(records=10)
    bench.log.damaged = bench.log.incomplete = True
    bench.lead()
    assert (bench.proposal().isr, bench.partition.leading) == ((), False)


@pytest.mark.parametrize(
    ("broker_epoch", "leader_epoch", "log_start"),
    [(29, 5, 0), (30, 4, 0), (30, 5, -1), (30, 5, 4)],
    ids=["earlier process", "earlier leader epoch", "repair", "repair of the oldest segments"],
)
def test_recovery_ignores_a_fetch_that_does_not_show_the_current_log_end(
    broker_epoch: int, leader_epoch: int, log_start: int
) -> None:
    bench = recovering(False)
    error_code(bench.fetch, 2, 10, 1)
    error_code(bench.partition.on_fetch, 0, 3, broker_epoch, 3, 1, leader_epoch, log_start)
    assert not bench.partition.leading


def test_shorter_log_of_a_higher_epoch_wins_over_an_incomplete_one() -> None:
    bench = recovering(True)
    error_code(bench.fetch, 2, 8, 2)
    error_code(bench.fetch, 3, 3, 1)
    assert bench.proposal().isr == ((2, 20),)


@pytest.mark.parametrize(
    ("records", "rejoined", "epoch", "end", "best"),
    [
        (10, True, rejoined_epoch(1), 12, 2),
        (10, True, rejoined_epoch(1), 8, 1),
        (10, True, rejoined_epoch(2), 8, 2),
        (10, True, 0, 2, 2),
        (10, True, -1, 0, 1),
        (0, False, rejoined_epoch(1), 8, 2),
        (10, False, rejoined_epoch(4), 12, 1),
    ],
)
def test_rejoined_log_wins_only_over_empty_and_older_rejoined_ones(
    records: int, rejoined: bool, epoch: int, end: int, best: int
) -> None:
    bench = Bench(records, epoch=1)
    bench.log.damaged = bench.log.incomplete = bench.log.rejoined = rejoined
    bench.apply_state(PartitionState(1, 5, 7, (1,), (1, 2, 3), recovering=True))
    error_code(bench.fetch, 2, end, epoch)
    with suppress(KafkaError):
        bench.fetch(3, 0, -1)
    assert [each.isr for each in bench.proposals() if each.damaged] == ([((2, 20),)] if best == 2 else [])
    assert bench.partition.leading == (best == 1)
