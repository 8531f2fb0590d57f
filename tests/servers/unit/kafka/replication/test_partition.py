"""Tests for each replication rule of ``Partition``.

tests/servers/simulation/kafka/test_replication_walk.py tests the rules in combination.
"""

import pytest
from tests.servers.unit.kafka.replication.partition_bench import LAG, Bench, error_code
from tests.support.replication_model import Log

from quorate.servers.kafka.config.replication import ReplicationSettings
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol.errors import ErrorCode
from quorate.servers.kafka.replication.contract import (
    DivergingEpoch,
    Event,
    FetchPosition,
    FollowerAction,
    HighWatermark,
    ProposeIsr,
)
from quorate.servers.kafka.replication.partition import Partition

# ---- the high watermark


def test_record_is_committed_when_all_in_sync_replicas_have_it() -> None:
    bench = Bench()
    assert bench.lead()
    bench.write(3)
    bench.fetch(2, 3)
    assert bench.committed == 0
    bench.fetch(3, 2)
    assert bench.committed == 2
    assert [event.offset for event in bench.partition.drain() if isinstance(event, HighWatermark)] == [2]
    assert bench.partition.outcome(2) == ErrorCode.NONE
    assert bench.partition.outcome(3) is None


def test_nothing_is_committed_below_min_isr() -> None:
    bench = Bench()
    bench.lead(isr=(1,))
    bench.alive = {1: 10}
    assert error_code(bench.partition.check_append, -1) == ErrorCode.NOT_ENOUGH_REPLICAS
    bench.partition.check_append(1)
    bench.write(3)
    assert bench.committed == 0


def test_min_isr_is_capped_by_the_number_of_replicas() -> None:
    bench = Bench()
    bench.apply_state(PartitionState(1, 0, 0, (1,), (1,)))
    bench.partition.check_append(-1)
    bench.write(3)
    assert bench.committed == 3


def test_min_isr_can_change() -> None:
    bench = Bench()
    bench.lead(isr=(1,))
    bench.alive = {1: 10}
    bench.write(3)
    bench.partition.settings = ReplicationSettings(1, LAG)
    bench.lead(isr=(1,))
    assert bench.committed == 3


def test_leader_keeps_follower_state_when_its_log_moves() -> None:
    bench = Bench()
    bench.lead()
    bench.write(3)
    bench.fetch(2, 3)
    copy = Log()
    copy.append(bench.log.records)
    bench.partition.moved(copy)
    bench.fetch(3, 3)
    assert copy.high_watermark == bench.committed == 3


def test_unsynced_records_are_not_committed() -> None:
    bench = Bench()
    bench.apply_state(PartitionState(1, 0, 0, (1,), (1,)))
    bench.write(2)
    bench.log.append([(0, 2)])
    bench.log.durable_offset = 2
    bench.partition.stored(0)
    assert bench.committed == 2


def test_leader_resets_follower_state_in_each_epoch() -> None:
    """Another broker may have led in between, and the followers may have truncated their logs."""
    bench = Bench()
    bench.lead()
    bench.write(3)
    bench.fetch(2, 3)
    assert bench.lead(leader_epoch=7, partition_epoch=9)
    bench.partition.on_fetch(0, 3, 30, 3, 5, 7, 0)
    assert bench.committed == 0


def test_new_leader_withholds_the_latest_offset_until_it_is_known() -> None:
    bench = Bench(records=4)
    bench.log.high_watermark = 2
    bench.lead()
    assert error_code(bench.partition.latest) == ErrorCode.OFFSET_NOT_AVAILABLE
    bench.fetch(2, 4, epoch=0)
    bench.fetch(3, 4, epoch=0)
    assert bench.partition.latest() == 4


def test_high_watermark_waits_for_a_caught_up_follower_outside_the_isr() -> None:
    bench = Bench(min_isr=1)
    bench.lead(isr=(1, 2))
    bench.write(2)
    bench.fetch(3, 2)
    bench.partition.on_alter_partition(0, bench.proposal(), ErrorCode.INELIGIBLE_REPLICA)
    bench.write(1)
    bench.fetch(2, 3)
    assert bench.committed == 2
    bench.now = LAG + 1
    bench.partition.tick(bench.now)
    assert bench.committed == 3


# ---- in-sync replicas


def test_follower_joins_the_isr_when_it_has_all_possibly_committed_records() -> None:
    bench = Bench(records=4)
    bench.lead(isr=(1, 2))
    bench.fetch(3, 3, epoch=0)
    assert bench.proposals() == [], "an older leader may have committed offset 3"
    bench.fetch(3, 4, epoch=0)
    proposal = bench.proposal()
    assert proposal.isr == ((1, -1), (2, -1), (3, 30))
    assert (proposal.leader_epoch, proposal.partition_epoch) == (5, 7)


def test_proposed_isr_member_counts_at_once() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    bench.fetch(3, 0)
    proposal = bench.proposal()
    bench.alive = {1: 10, 2: 20}
    bench.write(3)
    bench.fetch(2, 3)
    assert bench.committed == 0
    bench.partition.on_alter_partition(0, proposal, ErrorCode.INVALID_UPDATE_VERSION)
    assert bench.committed == 0, "only the metadata shows whether the follower was added"
    bench.lead(isr=(1, 2), partition_epoch=8)
    bench.now = 2 * LAG
    bench.partition.tick(bench.now)
    assert bench.committed == 3


def test_follower_that_fetched_while_fenced_is_added_once_unfenced() -> None:
    bench = Bench()
    del bench.alive[3]
    bench.lead(isr=(1, 2))
    bench.fetch(3, 0, broker_epoch=30)
    assert bench.proposals() == []
    bench.alive[3] = 30
    bench.lead(isr=(1, 2))
    assert bench.proposal().isr[-1] == (3, 30)


def test_follower_with_a_stale_broker_epoch_is_not_proposed() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    bench.alive[3] = 31
    assert error_code(bench.fetch, 3, 0, 5, 30) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    del bench.alive[3]
    bench.fetch(3, 0, broker_epoch=31)
    assert bench.proposals() == []
    assert error_code(bench.fetch, 3, 0, 5, 30) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    bench.alive[3] = 31
    bench.fetch(3, 0)
    assert bench.proposal().isr[-1] == (3, 31)


def test_copy_of_a_follower_neither_acknowledges_nor_locks_out_the_original() -> None:
    """The copy has registered with a copy of the controllers, which has given it a higher broker epoch."""
    bench = Bench()
    del bench.alive[3]
    bench.lead(isr=(1, 2))
    bench.fetch(3, 0, broker_epoch=31)
    bench.alive[3] = 30
    bench.lead(partition_epoch=8)
    bench.write(2)
    bench.fetch(2, 2)
    for offset in (2, 9):  # The second would tell the copy to truncate its log.
        assert error_code(bench.fetch, 3, offset, 5, 31) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert bench.committed == 0
    bench.fetch(3, 2)
    assert bench.committed == 2


def test_lagging_follower_counts_until_its_removal_is_confirmed() -> None:
    bench = Bench()
    bench.lead()
    bench.write(1)
    bench.now = LAG
    bench.fetch(2, 1)
    bench.partition.tick(bench.now)
    assert bench.proposals() == []
    bench.now = LAG + 1
    bench.partition.tick(bench.now)
    proposal = bench.proposal()
    assert [id for id, _ in proposal.isr] == [1, 2]
    assert bench.committed == 0
    bench.partition.on_alter_partition(bench.now, proposal, PartitionState(1, 5, 8, (1, 2), ()))
    assert bench.committed == 1
    assert bench.partition.state is not None
    assert bench.partition.state.replicas == (1, 2, 3)


def test_follower_of_a_busy_leader_stays_in_sync_without_reaching_the_log_end() -> None:
    bench = Bench(min_isr=1)
    bench.lead(isr=(1, 2))
    for _ in range(10):
        bench.write(5)
        bench.now += LAG // 2
        bench.fetch(2, bench.log.end_offset - 5)
        bench.partition.tick(bench.now)
    assert bench.proposals() == []


def test_only_one_isr_change_is_in_flight() -> None:
    bench = Bench(min_isr=1)
    bench.lead(isr=(1,))
    bench.fetch(2, 0)
    bench.fetch(3, 0)
    proposal = bench.proposal()
    bench.partition.on_alter_partition(0, proposal, PartitionState(1, 5, 8, (1, 2), ()))
    bench.fetch(3, 0)
    assert [id for id, _ in bench.proposal().isr] == [1, 2, 3]


def test_timed_out_isr_change_is_retried() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    bench.fetch(3, 0)
    proposal = bench.proposal()
    bench.partition.on_alter_partition(0, proposal, ErrorCode.REQUEST_TIMED_OUT)
    bench.partition.tick(0)
    assert bench.proposal() is proposal
    bench.partition.tick(0)
    assert bench.proposals() == []


def test_metadata_of_the_same_partition_epoch_leaves_the_change_pending() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    bench.fetch(3, 0)
    proposal = bench.proposal()
    assert not bench.lead(isr=(1, 2))
    bench.fetch(3, 0)
    assert bench.proposals() == []
    assert not bench.lead(partition_epoch=8)
    bench.partition.on_alter_partition(0, proposal, PartitionState(1, 5, 8, (1, 2), ()))
    assert bench.partition.state is not None
    assert bench.partition.state.isr == (1, 2, 3), "the response is older than the metadata"


def test_older_metadata_changes_nothing() -> None:
    bench = Bench()
    bench.lead()
    assert not bench.apply_state(PartitionState(2, 4, 6, (1, 2), (1, 2, 3)))
    assert bench.partition.leading


# ---- log divergence


@pytest.mark.parametrize(
    ("epoch", "offset", "expected"),
    [
        (3, 9, None),
        (3, 8, None),
        (2, 7, (0, 5)),
        (2, 5, (0, 5)),
        (1, 3, (0, 5)),
        (0, 5, None),
        (0, 6, (0, 5)),
        (3, 12, (3, 10)),
    ],
)
def test_leader_reports_the_diverging_epoch(epoch: int, offset: int, expected: tuple[int, int] | None) -> None:
    bench = Bench(records=5)
    bench.log.append([(3, value) for value in range(5)])
    bench.lead()
    diverging = bench.fetch(2, offset, epoch)
    assert (None if diverging is None else (diverging.epoch, diverging.end_offset)) == expected
    assert bench.committed == 0


def test_fetch_offset_outside_the_leader_log_is_out_of_range() -> None:
    bench = Bench(records=5)
    bench.log.delete_before(3)
    bench.lead()
    for offset, epoch in ((2, 0), (6, -1)):
        diverging = bench.fetch(2, offset, epoch)
        assert diverging is not None
        assert diverging.out_of_range
        assert diverging.end_offset == 5


def test_end_of_epoch_requires_the_current_leader_epoch() -> None:
    bench = Bench(records=5)
    bench.lead()
    bench.write(2)
    assert bench.partition.end_of_epoch(0) == (0, 5)
    assert bench.partition.end_of_epoch(5, 5) == (5, 7)
    assert bench.partition.end_of_epoch(6) == (-1, -1)
    assert error_code(bench.partition.end_of_epoch, 0, 4) == ErrorCode.FENCED_LEADER_EPOCH
    assert error_code(bench.partition.end_of_epoch, 0, 6) == ErrorCode.UNKNOWN_LEADER_EPOCH


def test_only_replicas_can_follow_and_only_leaders_serve() -> None:
    bench = Bench()
    assert error_code(bench.partition.check_leader) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    bench.lead()
    assert error_code(bench.fetch, 4, 0) == ErrorCode.UNKNOWN_LEADER_EPOCH
    bench.follow(6)
    assert error_code(bench.partition.check_leader, 6) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert bench.partition.outcome(0) == ErrorCode.NOT_LEADER_OR_FOLLOWER


# ---- the follower


def respond(
    bench: Bench, high_watermark: int = 0, start: int = 0, diverging: DivergingEpoch | None = None
) -> tuple[FollowerAction, int]:
    position = bench.partition.fetch_position()
    assert position is not None
    out = diverging is not None and diverging.out_of_range
    error = ErrorCode.OFFSET_OUT_OF_RANGE if out else ErrorCode.NONE
    return bench.partition.on_fetch_response(position, error, high_watermark, start, diverging)


def test_follower_fetches_from_its_log_end_once_it_is_durable() -> None:
    bench = Bench(records=5, epoch=3)
    assert bench.partition.fetch_position() is None
    bench.follow()
    position = bench.partition.fetch_position()
    assert position is not None
    assert (position.offset, position.last_fetched_epoch, position.leader_epoch) == (5, 3, 5)
    bench.log.durable_offset = 4
    assert bench.partition.fetch_position() is None
    bench.lead(leader_epoch=6)
    bench.log.durable_offset = 5
    assert bench.partition.fetch_position() is None


def test_follower_high_watermark_is_capped_by_its_log_end() -> None:
    bench = Bench(records=5)
    bench.follow()
    assert respond(bench, high_watermark=7, start=2) == (FollowerAction.APPEND, 2)
    assert bench.committed == 5
    bench.write(4)
    assert bench.committed == 7
    respond(bench, high_watermark=3)
    assert bench.committed == 7, "a new leader's lower high watermark must be ignored"


@pytest.mark.parametrize(
    ("diverging", "cut"),
    [
        ((0, 3), 3),
        ((0, 9), 5),
        ((2, 9), 8),
        ((1, 7), 5),
        ((3, 9), 9),
    ],
)
def test_follower_truncates_at_the_divergence(diverging: tuple[int, int], cut: int) -> None:
    """For an unknown epoch, the follower truncates to the end of its latest earlier epoch and fetches again
    (KIP-279).
    """
    bench = Bench(records=5)
    bench.log.append([(2, value) for value in range(3)])
    bench.log.append([(3, value) for value in range(2)])
    bench.follow()
    assert respond(bench, diverging=DivergingEpoch(*diverging)) == (FollowerAction.TRUNCATE, cut)


def test_truncation_after_an_unclean_election_lowers_the_high_watermark() -> None:
    bench = Bench(records=5)
    bench.log.high_watermark = 5
    bench.follow()
    respond(bench, diverging=DivergingEpoch(0, 3))
    bench.log.truncate(3)
    bench.log.append([(5, 9)])
    bench.partition.stored(0)
    assert bench.committed == 3


def test_out_of_range_follower_resets_to_the_leader_log() -> None:
    bench = Bench(records=5)
    bench.follow()
    assert respond(bench, start=8, diverging=DivergingEpoch(-1, 9, out_of_range=True)) == (
        FollowerAction.TRUNCATE_FULLY,
        8,
    )
    assert bench.committed == 8
    bench = Bench(records=5)
    bench.follow()
    assert respond(bench, diverging=DivergingEpoch(-1, 2, out_of_range=True)) == (FollowerAction.TRUNCATE, 2)


def test_stale_and_failed_fetch_responses_are_ignored() -> None:
    bench = Bench(records=5)
    bench.follow()
    for position in (FetchPosition(5, 0, 4), FetchPosition(4, 0, 5)):
        assert bench.partition.on_fetch_response(position, ErrorCode.NONE, 5, 0)[0] == FollowerAction.WAIT
    assert (
        bench.partition.on_fetch_response(FetchPosition(5, 0, 5), ErrorCode.NOT_LEADER_OR_FOLLOWER, 5, 0)[0]
        == FollowerAction.WAIT
    )
    assert bench.committed == 0
    nothing: list[Event] = []
    assert bench.partition.drain() == nothing


def test_low_watermark_is_the_lowest_start_of_live_replicas() -> None:
    bench = Bench(records=5)
    bench.lead()
    bench.log.delete_before(3)
    assert bench.partition.low_watermark() == -1
    for follower in (2, 3):
        bench.partition.on_fetch(0, follower, -1, 5, 0, 5, follower)
    assert bench.partition.low_watermark() == 2
    del bench.alive[2]
    assert bench.partition.low_watermark() == 3


def test_consumers_are_sent_only_to_in_sync_followers_that_have_the_offset() -> None:
    bench = Bench(records=9)
    bench.lead(isr=(1, 2))
    bench.partition.on_fetch(0, 2, -1, 6, 0, 5, 2)
    bench.partition.on_fetch(0, 3, -1, 6, 0, 5, 2)
    assert [bench.partition.followers_with(offset) for offset in (1, 2, 6, 7)] == [[], [(2, 6)], [(2, 6)], []]


def test_only_replica_commits_its_log_when_it_begins_to_lead() -> None:
    bench = Bench(records=5)
    bench.apply_state(PartitionState(1, 5, 7, (1,), (1,)))
    assert bench.committed == 5


@pytest.mark.parametrize(("checkpoint", "expected"), [(1, 2), (4, 4), (9, 5)])
def test_high_watermark_of_the_checkpoint_is_limited_to_the_log(checkpoint: int, expected: int) -> None:
    log = Bench(records=5).log
    log.delete_before(2)
    log.high_watermark = checkpoint
    assert Partition(1, ReplicationSettings(2, LAG), log).high_watermark == expected


def test_follower_below_the_high_watermark_does_not_join() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    bench.write(5)
    bench.fetch(2, 5)
    bench.fetch(3, 4)
    assert bench.proposals() == []


def test_follower_that_has_stopped_fetching_does_not_join_when_it_is_unfenced() -> None:
    bench = Bench(min_isr=2)
    bench.lead(isr=(1,))
    epoch = bench.alive.pop(3)
    bench.fetch(3, 0, -1, epoch)
    bench.write(5)
    bench.alive[3], bench.now = epoch, LAG + 1
    bench.lead(isr=(1,))
    assert bench.proposals() == []


def test_follower_that_has_restarted_since_its_fetch_does_not_join() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    epoch = bench.alive.pop(3)
    bench.fetch(3, 0, -1, epoch)
    bench.alive[3] = epoch + 1
    bench.lead(isr=(1, 2))
    assert bench.proposals() == []


def test_fenced_follower_without_a_broker_epoch_does_not_join() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    del bench.alive[3]
    bench.fetch(3, 0, -1)
    assert bench.proposals() == []


def test_high_watermark_does_not_wait_for_a_follower_outside_the_isr_that_has_not_fetched() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    bench.write(5)
    bench.fetch(2, 5)
    assert bench.committed == 5


def test_reassignment_adds_and_removes_followers() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    bench.alive[4] = 40
    bench.apply_state(PartitionState(1, 5, 8, (1, 2), (1, 2, 4)))
    assert error_code(bench.fetch, 3, 0, -1) == ErrorCode.UNKNOWN_LEADER_EPOCH
    bench.fetch(4, 0, -1)
    assert [broker for broker, _ in bench.proposal().isr] == [1, 2, 4]


def shrinking() -> tuple[Bench, ProposeIsr]:
    """Return a leader that has proposed to remove broker 3, which alone lacks its five records."""
    bench = Bench()
    bench.lead()
    bench.write(5)
    bench.now = LAG + 1
    bench.fetch(2, 5)
    bench.partition.tick(bench.now)
    return bench, bench.proposal()


@pytest.mark.parametrize(("leader_epoch", "partition_epoch", "committed"), [(5, 8, 5), (6, 8, 0), (5, 6, 0)])
def test_isr_in_a_response_counts_only_for_this_leader_epoch_and_a_current_partition_epoch(
    leader_epoch: int, partition_epoch: int, committed: int
) -> None:
    bench, proposal = shrinking()
    bench.partition.on_alter_partition(
        bench.now, proposal, PartitionState(1, leader_epoch, partition_epoch, (1, 2), ())
    )
    assert bench.committed == committed


def test_proposal_that_the_controller_finds_outdated_is_not_sent_again() -> None:
    bench, proposal = shrinking()
    bench.partition.on_alter_partition(bench.now, proposal, ErrorCode.INVALID_UPDATE_VERSION)
    bench.partition.tick(bench.now)
    assert bench.proposals() == []


@pytest.mark.parametrize(
    "response", [ErrorCode.INELIGIBLE_REPLICA, ErrorCode.REQUEST_TIMED_OUT, PartitionState(1, 5, 8, (1, 2), ())]
)
def test_response_to_an_old_proposal_does_not_settle_the_pending_one(response: ErrorCode | PartitionState) -> None:
    bench, old = shrinking()
    bench.lead(isr=(1, 2), partition_epoch=8)
    bench.fetch(3, 5)
    assert len(bench.proposal().isr) == 3
    del bench.alive[3]
    bench.write(1)
    bench.fetch(2, 6)
    bench.partition.on_alter_partition(bench.now, old, response)
    bench.partition.tick(bench.now)
    assert bench.committed == 5, "the controller may have added broker 3, which lacks the last record"
    assert bench.proposals() == []


def test_response_to_a_proposal_does_not_affect_a_former_leader() -> None:
    bench, proposal = shrinking()
    bench.follow(leader_epoch=6)
    bench.partition.on_alter_partition(bench.now, proposal, PartitionState(1, 5, 8, (1, 2), ()))
    assert (bench.committed, bench.partition.outcome(5)) == (0, ErrorCode.NOT_LEADER_OR_FOLLOWER)


def test_fetch_with_an_epoch_that_the_leader_does_not_know_is_out_of_range() -> None:
    bench = Bench(records=5)
    bench.lead()
    diverging = bench.fetch(2, 3, epoch=6)
    assert diverging is not None
    assert diverging.out_of_range


def test_fetch_response_is_ignored_during_a_truncation_and_by_a_leader() -> None:
    bench = Bench(records=5)
    bench.follow()
    bench.log.truncating = True
    assert bench.partition.fetch_position() is None
    assert bench.partition.on_fetch_response(FetchPosition(5, 0, 5), ErrorCode.NONE, 5, 0)[0] == FollowerAction.WAIT
    bench.log.truncating = False
    bench.lead(leader_epoch=6)
    assert bench.partition.on_fetch_response(FetchPosition(5, 0, 6), ErrorCode.NONE, 5, 0)[0] == FollowerAction.WAIT


def test_follower_truncates_to_the_leaders_offset_if_it_lacks_such_a_late_epoch() -> None:
    bench = Bench(records=5)
    bench.follow()
    assert respond(bench, diverging=DivergingEpoch(4, 3)) == (FollowerAction.TRUNCATE, 3)


@pytest.mark.parametrize("diverging", [None, DivergingEpoch(-1, 5, out_of_range=True)])
def test_out_of_range_follower_keeps_a_log_within_the_leaders(diverging: DivergingEpoch | None) -> None:
    bench = Bench(records=5)
    bench.follow()
    position = FetchPosition(5, 0, 5)
    action, _ = bench.partition.on_fetch_response(position, ErrorCode.OFFSET_OUT_OF_RANGE, 0, 0, diverging)
    assert action == FollowerAction.WAIT


def test_high_watermark_of_an_earlier_leader_does_not_commit_the_records_of_the_next() -> None:
    bench = Bench(records=5)
    bench.follow()
    respond(bench, high_watermark=9)
    bench.follow(leader_epoch=6)
    bench.write(4)
    assert bench.committed == 5


def test_high_watermark_does_not_fall_to_the_durable_offset() -> None:
    bench = Bench(records=5)
    bench.log.high_watermark, bench.log.durable_offset = 5, 3
    bench.apply_state(PartitionState(1, 5, 7, (1,), (1,)))
    assert (bench.committed, bench.partition.drain()) == (5, [])


def test_follower_that_fetches_but_falls_behind_leaves_the_isr() -> None:
    bench = Bench()
    bench.lead()
    for step in range(1, 5):
        bench.now += LAG // 2
        bench.write(2)
        bench.fetch(2, 2 * step)
        bench.fetch(3, step - 1)
    bench.partition.tick(bench.now)
    assert [broker for broker, _ in bench.proposal().isr] == [1, 2]


def test_idle_follower_at_the_log_end_stays_in_the_isr() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    bench.fetch(2, 0, -1)
    bench.partition.tick(10 * LAG)
    assert bench.proposals() == []


def test_follower_outside_the_isr_is_not_caught_up_when_the_epoch_begins() -> None:
    bench = Bench(records=5)
    bench.lead(isr=(1, 2))
    bench.fetch(3, 1, 0)
    bench.fetch(2, 5, 0)
    assert bench.committed == 5


@pytest.mark.parametrize("fenced_at_its_fetch", [False, True])
def test_proposed_isr_member_holds_the_high_watermark_until_the_controller_rejects_it(
    fenced_at_its_fetch: bool,
) -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    if fenced_at_its_fetch:
        del bench.alive[3]
    bench.fetch(3, 0, -1, 30)
    bench.alive[3] = 30
    bench.lead(isr=(1, 2))
    proposal = bench.proposal()
    bench.write(5)
    bench.now = LAG + 1
    bench.fetch(2, 5)
    assert bench.committed == 0
    bench.partition.on_alter_partition(bench.now, proposal, ErrorCode.INELIGIBLE_REPLICA)
    assert bench.committed == 5


def test_high_watermark_does_not_wait_for_a_fenced_follower_outside_the_isr() -> None:
    bench = Bench()
    bench.lead(isr=(1, 2))
    bench.fetch(3, 0, -1, bench.alive.pop(3))
    bench.write(5)
    bench.fetch(2, 5)
    assert bench.committed == 5


def test_followers_that_are_unfenced_together_join_one_after_the_other() -> None:
    bench = Bench()
    bench.lead(isr=(1,))
    for follower in (2, 3):
        bench.fetch(follower, 0, -1, bench.alive.pop(follower))
    bench.alive |= {2: 20, 3: 30}
    bench.lead(isr=(1,))
    bench.partition.on_alter_partition(0, bench.proposal(), PartitionState(1, 5, 8, (1, 2), ()))
    assert [broker for broker, _ in bench.proposal().isr] == [1, 2, 3]
    assert bench.partition.state is not None
    assert bench.partition.state.isr == (1, 2)


def test_intact_follower_serves_reads_of_its_leader_epoch() -> None:
    bench = Bench()
    bench.follow()
    bench.partition.check_readable(5)
    assert error_code(bench.partition.check_readable, 4) == ErrorCode.FENCED_LEADER_EPOCH


def test_error_in_a_fetch_response_never_truncates() -> None:
    bench = Bench(records=5)
    bench.follow()
    action, _ = bench.partition.on_fetch_response(FetchPosition(5, 0, 5), ErrorCode.FENCED_LEADER_EPOCH, 9, 9)
    assert action == FollowerAction.WAIT


def test_follower_announces_its_high_watermark_and_a_truncation_does_not_raise_it() -> None:
    bench = Bench(records=5)
    bench.follow()
    respond(bench, high_watermark=2)
    respond(bench, diverging=DivergingEpoch(0, 4))
    assert [event.offset for event in bench.partition.drain() if isinstance(event, HighWatermark)] == [2]


def test_follower_keeps_the_end_of_an_earlier_epoch_until_the_leader_has_compared_that() -> None:
    bench = Bench(records=5)
    bench.log.append([(2, 0)])
    bench.follow()
    assert respond(bench, diverging=DivergingEpoch(1, 3)) == (FollowerAction.TRUNCATE, 5)


def test_moved_log_of_a_leader_gets_the_start_of_its_epoch() -> None:
    bench, copy = Bench(records=5), Bench(records=5).log
    bench.lead()
    bench.partition.moved(copy)
    assert copy.epochs.entries == [(0, 0), (5, 5)]
