"""The rules in ``zab.configuration``, each on one core."""

from dataclasses import replace

import pytest
from tests.servers.unit.consensus.zab.harness import (
    INIT_LIMIT,
    SYNC_LIMIT,
    TICK,
    Solo,
    configuration_of,
    entries,
    entry,
    zxid,
)

from quorate.common.time_units import MILLISECOND
from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.consensus.zab.configuration import Address, Configuration
from quorate.servers.consensus.zab.messages import (
    AckEpoch,
    Acks,
    Activate,
    Commits,
    Diff,
    LeaderInfo,
    NewLeader,
    Notification,
    Ping,
    Proposals,
    Snap,
    State,
    UpToDate,
    Vote,
    ZabEntry,
    first_zxid,
)
from quorate.servers.consensus.zab.replica import (
    Append,
    InstallSnapshot,
    RoleChange,
    StoreConfiguration,
    StoreCurrentEpoch,
    ZabSettings,
)
from quorate.servers.consensus.zab.timings import FINALIZE_WAIT

OLD = configuration_of((1, 2, 3), version=zxid(1, 1))
EPOCH = 2
RECONFIG = zxid(EPOCH, 1)
NEW = configuration_of((3, 4, 5), version=RECONFIG)


def member(sid: int, active: Configuration = OLD, pending: Configuration | None = None, epoch: int = 1) -> Solo:
    given = ZabSettings(sid, active, TICK, INIT_LIMIT, SYNC_LIMIT, reconfigurable=True, pending=pending)
    return Solo(sid, accepted_epoch=epoch, current_epoch=epoch, given=given)


def join(solo: Solo, *sids: int) -> None:
    """Take learners through discovery and synchronisation. Each has its negated sid as its link."""
    for sid in sids:
        solo.inform(-sid, sid, version=solo.peer.replica.active.version)
    solo.persist()
    for sid in sids:
        solo.receive(-sid, AckEpoch(0, 0))
    solo.persist()
    assert solo.peer.leader is not None
    acknowledge(solo, first_zxid(solo.peer.leader.epoch), *sids)


def acknowledge(solo: Solo, last: int, *sids: int) -> None:
    for sid in sids:
        solo.receive(-sid, Acks(last, last))


def reconfiguring(new: Configuration = NEW) -> Solo:
    """Return leader 3, which has logged a reconfig and one more entry. Members 4 and 5 follow without a vote."""
    solo = member(3)
    solo.lead()
    join(solo, 1, 2, 4, 5)
    solo.peer.reconfigure(b"reconfig", None, new)
    solo.peer.propose(b"joint")
    solo.drain()
    assert [type(write) for write in solo.persist()] == [StoreConfiguration, Append]
    return solo


def reconfig_entry(new: Configuration) -> ZabEntry:
    found = ZabEntry(new.version, b"reconfig")
    found.config = new.text
    return found


def test_a_reconfig_needs_both_quorums() -> None:
    for first, second in ((1, 4), (4, 1)):
        solo = reconfiguring()
        acknowledge(solo, RECONFIG, first)
        assert (solo.applied(), solo.peer.replica.active) == ([], OLD)
        acknowledge(solo, RECONFIG, second)
        assert (solo.applied(), solo.peer.replica.active) == ([RECONFIG], NEW)
        assert solo.take(-5)[-1] == Activate(RECONFIG, 3)


def test_only_entries_from_before_the_commit_still_need_the_old_quorum() -> None:
    solo = reconfiguring()
    acknowledge(solo, RECONFIG, 1, 4)
    solo.peer.propose(b"new")
    solo.drain()
    solo.persist()
    acknowledge(solo, RECONFIG + 2, 4, 5)
    assert solo.applied() == [RECONFIG]
    acknowledge(solo, RECONFIG + 1, 1)
    assert solo.applied() == [RECONFIG, RECONFIG + 1, RECONFIG + 2]


def test_entries_from_before_the_commit_also_need_the_new_quorum() -> None:
    solo = reconfiguring()
    solo.peer.propose(b"also joint")
    solo.drain()
    solo.persist()
    acknowledge(solo, RECONFIG, 1, 4)
    acknowledge(solo, RECONFIG + 1, 1)
    assert solo.applied() == [RECONFIG]


def test_a_replaced_configuration_is_released_while_the_next_reconfig_is_pending() -> None:
    solo = reconfiguring(configuration_of((3, 4), version=RECONFIG))
    joint, second = RECONFIG + 1, RECONFIG + 2
    acknowledge(solo, RECONFIG, 1, 4)
    solo.peer.reconfigure(b"second", None, configuration_of((3, 5), version=second))
    solo.drain()
    solo.persist()
    acknowledge(solo, second, 4)
    acknowledge(solo, joint, 1)
    assert solo.applied() == [RECONFIG, joint]
    for removed in (1, 2):
        solo.peer.disconnected(solo.now, -removed)
    assert solo.peer.leading
    acknowledge(solo, second, 5)
    assert solo.applied() == [RECONFIG, joint, second]


def test_a_removed_leader_names_its_successor_and_commits_nothing_more() -> None:
    solo = reconfiguring(configuration_of((1, 2, 4), version=RECONFIG))
    acknowledge(solo, RECONFIG + 1, 2)
    acknowledge(solo, RECONFIG, 4)
    assert solo.take(-1)[-1] == Activate(RECONFIG, 2)
    acknowledge(solo, RECONFIG + 1, 1, 4)
    assert (solo.applied(), solo.peer.leading, solo.disconnects) == ([RECONFIG], False, [])
    for link in (-1, -2, -4, -5):
        solo.peer.disconnected(solo.now, link)
    solo.drain()
    assert (solo.role.state, solo.dialled) == (State.FOLLOWING, [2])


def test_only_a_named_successor_is_awaited_without_an_election_link() -> None:
    """Apache closes its election links at a reconfig, before it opens its quorum port."""
    solo = reconfiguring(configuration_of((2,), version=RECONFIG))
    acknowledge(solo, RECONFIG, 2)
    solo.peer.reachable(solo.now, frozenset())
    for link in (-1, -2, -4, -5):
        solo.peer.disconnected(solo.now, link)
    assert 3000 * MILLISECOND < solo.refuse_dials() < 5000 * MILLISECOND
    solo.receive(2, Notification(State.LEADING, Vote(2, 0, 0), 2))
    assert 0 < solo.refuse_dials() < 100 * MILLISECOND


def test_a_pending_configuration_is_needed_for_the_epoch_and_activated_by_it() -> None:
    solo = member(3, pending=NEW, epoch=EPOCH)
    solo.lead()
    solo.inform(-1, 1, version=OLD.version)
    assert solo.persist() == []
    solo.inform(-4, 4, version=OLD.version)
    solo.persist()
    solo.receive(-1, AckEpoch(0, 0))
    assert solo.persist() == [], "the epoch must not be entered with the old quorum alone"
    solo.receive(-4, AckEpoch(0, 0))
    assert [type(write) for write in solo.persist()] == [StoreCurrentEpoch]
    assert solo.take(-4)[-1] == NewLeader(first_zxid(EPOCH + 1), NEW.text)
    acknowledge(solo, first_zxid(EPOCH + 1), 1)
    assert not solo.role.serving
    acknowledge(solo, first_zxid(EPOCH + 1), 4)
    assert (solo.role.serving, solo.peer.replica.active) == (True, NEW)


def test_a_leader_refuses_a_learner_with_a_newer_configuration() -> None:
    solo = member(3, pending=NEW, epoch=EPOCH)
    solo.lead()
    solo.inform(-4, 4, version=NEW.version)
    assert solo.disconnects == [-4]


def test_a_learner_is_not_synchronised_during_a_reconfig_or_without_the_last_one() -> None:
    solo = reconfiguring()
    solo.inform(-6, 6, version=OLD.version)
    solo.inform(-7, 7, version=OLD.version)
    solo.receive(-6, AckEpoch(0, 0))
    acknowledge(solo, RECONFIG, 1, 4)
    solo.receive(-7, AckEpoch(0, 0))
    assert solo.disconnects == [-6, -7]
    assert solo.take(-6) == solo.take(-7) == [LeaderInfo(EPOCH)]


def test_the_first_leader_gives_the_initial_configuration_a_version() -> None:
    solo = member(3, configuration_of((1, 2, 3)), epoch=0)
    solo.lead()
    join(solo, 1)
    assert solo.peer.replica.active.version == first_zxid(1)


def test_a_follower_stores_each_configuration_before_the_entries_that_depend_on_it() -> None:
    solo = member(1)
    solo.serve(3, EPOCH, Diff(0))
    solo.receive(-1, Proposals([reconfig_entry(NEW)]))
    solo.receive(-1, Activate(RECONFIG, 3), Proposals([entry(EPOCH, 2)]))
    pending, _, active, _ = solo.persist()
    assert (pending, active) == (
        StoreConfiguration(OLD, NEW, pending.token),
        StoreConfiguration(NEW, None, active.token),
    )
    assert solo.role.serving, "a removed follower goes on without a vote"


def test_a_follower_acknowledges_no_proposal_until_it_activates_the_configuration_of_newleader() -> None:
    solo = member(1, epoch=EPOCH)
    newleader = first_zxid(EPOCH + 1)
    solo.follow(3)
    solo.receive(-1, LeaderInfo(EPOCH + 1))
    solo.persist()
    solo.take(-1)
    solo.receive(-1, Diff(0), NewLeader(newleader, NEW.text), Proposals(entries(EPOCH + 1, 1, 2)))
    solo.persist()
    assert (solo.take(-1), solo.peer.replica.active) == ([Acks(newleader, newleader)], OLD)
    solo.receive(-1, UpToDate())
    assert solo.take(-1) == [Acks(newleader, newleader)]
    assert [type(write) for write in solo.persist()] == [StoreConfiguration]
    assert (solo.take(-1), solo.peer.replica.active) == ([Acks(newleader + 1, newleader + 2)], NEW)


def test_uptodate_does_not_activate_an_uncommitted_reconfig_that_an_apache_leader_announces() -> None:
    solo = member(1)
    solo.follow(3)
    solo.receive(-1, LeaderInfo(EPOCH))
    solo.persist()
    solo.receive(-1, Diff(0), Proposals([reconfig_entry(NEW)]), NewLeader(first_zxid(EPOCH), NEW.text))
    solo.persist()
    solo.receive(-1, UpToDate())
    assert (solo.peer.replica.active, solo.peer.replica.pending) == (OLD, NEW)


def test_a_second_reconfig_in_the_history_activates_the_first() -> None:
    solo, later = member(1), configuration_of((3, 4, 6), version=RECONFIG + 1)
    solo.follow(3)
    solo.receive(-1, LeaderInfo(EPOCH + 1))
    solo.receive(-1, Diff(0), Proposals([reconfig_entry(NEW), reconfig_entry(later)]), Commits(RECONFIG, later.version))
    assert (solo.peer.replica.active, solo.peer.replica.pending) == (NEW, later)


def test_a_new_leader_without_the_reconfig_discards_the_pending_configuration() -> None:
    solo = member(1, pending=NEW, epoch=EPOCH)
    solo.follow(2)
    solo.receive(-1, LeaderInfo(EPOCH + 1))
    solo.persist()
    solo.receive(-1, Diff(0), NewLeader(first_zxid(EPOCH + 1), OLD.text))
    assert [type(write) for write in solo.persist()] == [StoreConfiguration, StoreCurrentEpoch]
    assert solo.peer.replica.pending is None


def test_votes_spread_the_newest_configuration() -> None:
    solo = member(1)
    solo.receive(5, Notification(State.LOOKING, Vote(5, 0, 0), 1, config=NEW.text))
    assert solo.peer.replica.active == NEW
    solo.sent.clear()
    solo.receive(2, Notification(State.LOOKING, Vote(2, 0, 0), 1, config=OLD.text))
    assert [message.config for message in solo.take(2) if isinstance(message, Notification)] == [NEW.text]


def test_members_without_a_vote_do_not_reply_to_each_other() -> None:
    solo = member(4)
    solo.receive(5, Notification(State.LOOKING, Vote(5, 0, 0), 1, config=OLD.text))
    assert solo.take(5) == []


def test_a_reconfig_waits_for_an_epoch_after_a_version_that_has_outlived_its_data() -> None:
    """After a wipe or a restore, its zxid would be an older version, which no member would activate."""
    solo = member(3, configuration_of((3,), version=zxid(7, 5)), epoch=0)
    for applied in ([], [zxid(8, 1)]):
        solo.persist()
        new = configuration_of((3,), (4,), version=solo.peer.next_zxid)
        solo.peer.reconfigure(b"reconfig", None, new)
        solo.drain()
        solo.persist()
        assert solo.applied() == applied
    assert solo.peer.replica.active == new


WEIGHTLESS_LEADER = Configuration(OLD.servers, RECONFIG, ((1, (1, 2, 3)),), ((1, 1), (2, 2), (3, 0)))


def test_a_follower_stays_with_an_apache_leader_that_gets_weight_0() -> None:
    solo = member(1)
    solo.serve(3, EPOCH, Diff(0))
    solo.receive(-1, Proposals([reconfig_entry(WEIGHTLESS_LEADER)]), Activate(RECONFIG, 3))
    assert solo.role.serving


def test_a_follower_of_weight_0_replies_to_a_member_without_a_vote() -> None:
    solo, text = member(3, WEIGHTLESS_LEADER), WEIGHTLESS_LEADER.text
    solo.receive(2, Notification(State.LEADING, Vote(2, RECONFIG, EPOCH), 7, config=text))
    solo.receive(4, Notification(State.LOOKING, Vote(4, 0, 0), 1, config=text))
    assert solo.take(4)


def test_a_member_that_is_a_quorum_alone_waits_for_better_votes() -> None:
    solo = member(2, WEIGHTLESS_LEADER)
    solo.receive(1, Notification(State.LOOKING, Vote(1, RECONFIG, EPOCH), 1, config=WEIGHTLESS_LEADER.text))
    assert solo.dialled == [1]


def test_a_leader_of_weight_0_is_joined_but_not_elected() -> None:
    solo, vote, text = member(1, WEIGHTLESS_LEADER), Vote(3, RECONFIG, EPOCH), WEIGHTLESS_LEADER.text
    solo.receive(2, Notification(State.LOOKING, vote, 1, config=text))
    assert solo.peer.election.vote.leader == 1
    solo.receive(2, Notification(State.FOLLOWING, vote, 7, config=text))
    assert solo.take(3), "the leader reports its state only in a reply"
    solo.receive(3, Notification(State.LEADING, vote, 7, config=text))
    assert solo.dialled == [3]


@pytest.mark.parametrize("listed", [(4,), ()], ids=["listed", "observer only in its own list"])
def test_a_promoted_observer_gets_a_snapshot_and_counts_only_for_the_epoch(listed: tuple[int, ...]) -> None:
    new = configuration_of((2, 3, 4), version=RECONFIG)
    solo = member(3, configuration_of((1, 2, 3), listed, version=OLD.version), new, EPOCH)
    solo.lead()
    solo.inform(-4, 4, observer=True, version=OLD.version)
    assert solo.persist() == [], "it does not count for the old quorum"
    solo.inform(-1, 1, version=OLD.version)
    solo.persist()
    for link in (-1, -4):
        solo.receive(link, AckEpoch(0, 0))
    solo.persist()
    assert [type(message) for message in solo.take(-4)] == [LeaderInfo, Snap, NewLeader]
    acknowledge(solo, first_zxid(EPOCH + 1), 1, 4)
    assert solo.peer.replica.active == new
    proposed = solo.peer.propose(b"write")
    solo.drain()
    solo.persist()
    acknowledge(solo, proposed, 1, 4)
    assert solo.applied() == []


def test_a_joining_member_supports_the_voters_in_an_older_round() -> None:
    """Apache's voters need that vote while the reconfig is pending."""
    solo, vote = member(4), Vote(3, RECONFIG, EPOCH)
    solo.peer.election.start_round(solo.now, 0, 0)
    solo.receive(3, Notification(State.LOOKING, vote, 1, config=OLD.text))
    assert solo.take(1)[-1] == Notification(State.LOOKING, vote, 1, config=OLD.text)


def test_a_voter_moves_to_the_round_of_a_joining_member_but_ignores_its_vote() -> None:
    """The epoch needs that member, and Apache ignores the votes of older rounds."""
    solo = member(3, pending=NEW, epoch=EPOCH)
    own = solo.peer.election.vote
    solo.receive(4, Notification(State.LOOKING, Vote(4, RECONFIG, EPOCH), 50, config=OLD.text))
    assert solo.take(1)[-1] == solo.take(4)[-1] == Notification(State.LOOKING, own, 50, config=OLD.text)


@pytest.mark.parametrize("pending", [NEW, None], ids=["known reconfig", "missed reconfig"])
def test_a_failed_election_is_repeated_in_the_round_of_a_joining_member(pending: Configuration | None) -> None:
    solo = member(3, pending=pending, epoch=EPOCH)
    solo.lead()
    solo.receive(4, Notification(State.LOOKING, Vote(4, RECONFIG, EPOCH), 50, config=OLD.text))
    solo.tick((INIT_LIMIT + 1) * TICK)
    assert (solo.peer.election.state, solo.peer.election.round) == (State.LOOKING, 50)


def test_a_leader_writes_to_the_election_link_of_an_absent_member() -> None:
    solo = member(3)
    solo.lead()
    join(solo, 1)
    solo.sent.clear()
    solo.tick(SYNC_LIMIT * TICK)
    assert solo.take(1) == []
    assert solo.take(2) == [Notification(State.LEADING, solo.peer.election.vote, 1, config=OLD.text)]
    for config in (b"", OLD.text):
        solo.receive(2, Notification(State.LOOKING, Vote(2, 0, 0), 1, config=config))
        solo.receive(-1, Ping(0, b""))
        solo.sent.clear()
        solo.tick(TICK)
        assert len(solo.take(2)) == 1, "it may have lost power before it stored the configuration"
        solo.tick(TICK)
        assert solo.peer.leading
        assert solo.take(2) == [], "regular votes would keep an Apache member from dialling its peers"


def test_a_learner_with_a_newer_configuration_does_not_count_for_the_epoch() -> None:
    solo = member(3)
    solo.lead()
    solo.inform(-1, 1, version=NEW.version)
    assert solo.persist() == []


def test_a_pending_configuration_does_not_promote_an_active_voter_that_observes() -> None:
    solo = member(3, pending=configuration_of((1, 3), version=RECONFIG), epoch=EPOCH)
    solo.lead()
    solo.inform(-1, 1, observer=True, version=OLD.version)
    assert solo.persist() == []


def test_a_first_leader_keeps_a_pending_configuration() -> None:
    solo = member(3, configuration_of((1, 2, 3)), NEW, EPOCH)
    solo.lead()
    join(solo, 1, 4)
    assert solo.peer.replica.active == NEW


def test_a_leader_that_the_pending_configuration_removes_does_not_serve() -> None:
    solo = member(3, pending=configuration_of((1, 2), version=RECONFIG), epoch=EPOCH)
    solo.lead()
    join(solo, 1, 2)
    assert (solo.peer.replica.active.voters, solo.role.serving, solo.peer.leading) == ((1, 2), False, False)


@pytest.mark.parametrize("observers", [(), (3,)], ids=["removed", "observer"])
def test_a_leader_without_a_vote_has_sent_all_its_entries_and_takes_no_more(observers: tuple[int, ...]) -> None:
    solo = reconfiguring(configuration_of((4,), observers, version=RECONFIG))
    acknowledge(solo, RECONFIG, 1)
    last = solo.peer.propose(b"not drained")
    acknowledge(solo, RECONFIG, 4)
    assert solo.take(-4)[-2:] == [Proposals([ZabEntry(last, b"not drained")]), Activate(RECONFIG, 4)]
    with pytest.raises(LocalProtocolError):
        solo.peer.propose(b"late")


def test_an_activation_reaches_observers_and_learners_that_are_still_synchronising() -> None:
    solo = member(3)
    solo.lead()
    join(solo, 1, 4)
    for sid in (6, 7, 8):
        solo.inform(-sid, sid, observer=sid == 7, version=OLD.version)
    for sid in (6, 7):
        solo.receive(-sid, AckEpoch(0, 0))
    solo.peer.reconfigure(b"reconfig", None, NEW)
    solo.drain()
    solo.persist()
    acknowledge(solo, RECONFIG, 1, 4)
    assert [solo.take(-sid)[-1] for sid in (6, 7, 8)] == [
        Activate(RECONFIG, 3),
        Activate(RECONFIG, 3, reconfig_entry(NEW)),
        LeaderInfo(EPOCH),
    ]


def synchronising(pending: Configuration | None = None, epoch: int = EPOCH + 1) -> Solo:
    """Return member 1, which has acknowledged ``epoch`` to leader 3."""
    solo = member(1, pending=pending)
    solo.follow(3)
    solo.receive(-1, LeaderInfo(epoch))
    solo.persist()
    solo.take(-1)
    return solo


def test_an_observer_applies_and_activates_a_reconfig_and_returns_as_a_voter() -> None:
    solo = member(4, configuration_of((1, 2, 3), (4,), version=OLD.version))
    solo.serve(3, EPOCH, Diff(0))
    solo.receive(-1, Activate(RECONFIG, 3, reconfig_entry(NEW)))
    assert (solo.applied(), solo.peer.replica.active) == ([RECONFIG], NEW)
    assert (solo.role.state, solo.role.serving) == (State.FOLLOWING, False)


@pytest.mark.parametrize("successor", [2, 4])
def test_a_follower_leaves_a_leader_that_names_a_successor(successor: int) -> None:
    solo = member(1)
    solo.serve(3, EPOCH, Diff(0))
    new = configuration_of((1, 2, 4), version=RECONFIG)
    solo.receive(-1, Proposals([reconfig_entry(new)]), Activate(RECONFIG, successor))
    assert (solo.role.serving, solo.dialled) == (False, [3, successor])


def test_a_follower_does_not_serve_under_a_leader_that_the_announced_configuration_removes() -> None:
    solo = synchronising()
    solo.receive(-1, Diff(0), NewLeader(first_zxid(EPOCH + 1), configuration_of((1, 2), version=RECONFIG).text))
    solo.persist()
    solo.receive(-1, UpToDate())
    assert not any(event.serving for event in solo.events if isinstance(event, RoleChange))


def test_an_activation_applies_only_to_its_own_configuration() -> None:
    solo, later = member(1), configuration_of((3, 4, 6), version=RECONFIG + 1)
    solo.serve(3, EPOCH, Diff(0))
    solo.receive(-1, Proposals([reconfig_entry(NEW), reconfig_entry(later)]), Activate(RECONFIG, 3))
    assert (solo.peer.replica.active, solo.peer.replica.pending) == (NEW, later)


def test_a_pending_configuration_that_the_history_lacks_is_never_activated() -> None:
    solo, later = synchronising(NEW), configuration_of((1, 3, 6), version=zxid(EPOCH + 1, 1))
    solo.receive(-1, Diff(0), Proposals([*entries(1, 1, 1), reconfig_entry(later)]))
    assert (solo.peer.replica.active, solo.peer.replica.pending) == (OLD, later)


def test_a_reconfig_after_newleader_activates_the_announced_configuration() -> None:
    solo, later = synchronising(), configuration_of((3, 4, 6), version=zxid(EPOCH + 1, 1))
    solo.receive(-1, Diff(0), NewLeader(first_zxid(EPOCH + 1), NEW.text), Proposals([reconfig_entry(later)]))
    assert (solo.peer.replica.active, solo.peer.replica.pending) == (NEW, later)


def test_a_repeated_reconfig_does_not_discard_a_later_pending_one() -> None:
    solo = synchronising(NEW)
    solo.receive(-1, Diff(0), Proposals([reconfig_entry(OLD)]))
    assert solo.peer.replica.pending == NEW


def test_a_reconfig_after_a_snapshot_becomes_pending_just_before_the_snapshot_is_written() -> None:
    solo = synchronising()
    solo.receive(-1, Snap(OLD.version), Proposals([reconfig_entry(NEW)]))
    assert solo.persist() == []
    solo.receive(-1, NewLeader(first_zxid(EPOCH + 1), OLD.text))
    assert [type(write) for write in solo.persist()] == [StoreConfiguration, InstallSnapshot, StoreCurrentEpoch]
    assert solo.peer.replica.pending == NEW


def test_a_pending_configuration_is_discarded_only_after_the_history_that_holds_it() -> None:
    solo = synchronising(NEW)
    solo.receive(-1, Snap(OLD.version), NewLeader(first_zxid(EPOCH + 1), OLD.text))
    assert [type(write) for write in solo.persist()] == [InstallSnapshot, StoreConfiguration, StoreCurrentEpoch]


def test_withheld_acknowledgements_follow_the_activation_and_the_log() -> None:
    solo, newleader = synchronising(), first_zxid(EPOCH + 1)
    solo.receive(-1, Diff(0), Proposals([entry(EPOCH + 1, 1)]), NewLeader(newleader, NEW.text))
    solo.persist()
    solo.receive(-1, Proposals([entry(EPOCH + 1, 2)]), UpToDate())
    assert [type(write) for write in solo.persist(1)] == [StoreConfiguration]
    assert solo.take(-1) == [Acks(newleader, newleader)] * 2
    solo.receive(-1, Proposals([entry(EPOCH + 1, 3)]))
    solo.persist()
    assert solo.take(-1) == [Acks(newleader + 1, newleader + 2), Acks(newleader + 3, newleader + 3)]


def test_uptodate_activates_a_reconfig_that_was_committed_during_the_synchronisation() -> None:
    solo = synchronising(epoch=EPOCH)
    solo.receive(-1, Diff(0), Proposals([reconfig_entry(NEW)]), Commits(RECONFIG, RECONFIG))
    solo.receive(-1, NewLeader(first_zxid(EPOCH), NEW.text))
    solo.persist()
    solo.receive(-1, UpToDate())
    assert solo.peer.replica.active == NEW


def test_a_vote_changes_no_configuration_of_a_follower_or_of_a_static_member() -> None:
    static = Solo(1)
    for solo, active in ((synchronising(), OLD), (static, static.peer.replica.active)):
        solo.receive(2, Notification(State.LOOKING, Vote(2, 0, 0), 1, config=NEW.text))
        assert solo.peer.replica.active == active


def test_a_leader_steps_down_for_a_newer_configuration_and_logs_its_proposals() -> None:
    solo = member(3)
    solo.lead()
    join(solo, 1)
    solo.peer.propose(b"not drained")
    solo.receive(2, Notification(State.LOOKING, Vote(2, 0, 0), 1, config=OLD.with_version(zxid(9, 1)).text))
    assert (solo.peer.leading, solo.disconnects) == (False, [-1])
    assert [type(write) for write in solo.persist()] == [Append, StoreConfiguration]


def test_a_member_without_history_that_is_a_quorum_alone_abstains_for_init_limit() -> None:
    """Its disk may have been replaced."""
    solo = member(2, WEIGHTLESS_LEADER, epoch=0)
    for nanoseconds in (TICK, (INIT_LIMIT - 1) * TICK - 1):
        solo.tick(nanoseconds)
        assert solo.peer.election.abstains
    solo.tick(1)
    solo.tick(FINALIZE_WAIT)
    assert solo.role.state == State.LEADING


def test_leader_needs_the_old_quorum_until_the_joint_entries_are_committed() -> None:
    solo = reconfiguring()
    acknowledge(solo, RECONFIG, 1, 4)
    for link in (-1, -2):
        solo.disconnect(link)
    assert solo.peer.reason == "too few voters are connected"


def test_one_acknowledgement_commits_a_reconfig_and_the_entries_after_it() -> None:
    solo = reconfiguring()
    acknowledge(solo, RECONFIG + 1, 1, 4)
    assert solo.applied() == [RECONFIG, RECONFIG + 1]
    (proposals,) = [message for message in solo.take(-5) if isinstance(message, Proposals)]
    assert [each.config for each in proposals.entries] == [NEW.text, None]


@pytest.mark.parametrize("change", ["port", "host"])
def test_leader_whose_quorum_address_moves_names_a_connected_successor(change: str) -> None:
    moved, *others = NEW.servers
    if change == "port":
        moved = moved._replace(quorum=Address(moved.quorum.host, 1))
    solo = reconfiguring(replace(NEW, servers=(moved, *others)))
    solo.disconnect(-5)
    if change == "host":
        solo.peer.moved(solo.now, RECONFIG)
    acknowledge(solo, RECONFIG, 1, 4)
    solo.peer.moved(solo.now, RECONFIG)
    assert (solo.take(-4)[-1], solo.disconnects, solo.peer.leading) == (Activate(RECONFIG, 4), [], False)


def test_leader_that_learns_of_its_move_after_the_commit_starts_an_election() -> None:
    solo = reconfiguring()
    acknowledge(solo, RECONFIG, 1, 4)
    solo.peer.moved(solo.now, RECONFIG)
    assert (solo.peer.leader, solo.peer.learner, solo.peer.reason) == (None, None, "a reconfig has changed the leader")


@pytest.mark.parametrize("learners_leave", [False, True])
def test_removed_leader_takes_no_learner_and_ends_when_its_learners_leave_or_at_a_timeout(learners_leave: bool) -> None:
    solo = reconfiguring(configuration_of((1, 2, 4), version=RECONFIG))
    acknowledge(solo, RECONFIG + 1, 2, 4)
    solo.inform(-6, 6, version=RECONFIG)
    solo.receive(-6, AckEpoch(0, 0))
    assert solo.disconnects == [-6]
    if learners_leave:
        for sid in (1, 2, 4, 5):
            assert not solo.dialled
            solo.disconnect(-sid)
    else:
        solo.tick(SYNC_LIMIT * TICK)
    assert (solo.dialled, solo.peer.reason) == ([4], "a reconfig has changed the leader")


def test_follower_that_has_become_an_observer_is_not_in_sync_for_the_next_reconfig() -> None:
    solo = reconfiguring(configuration_of((2, 3), (1,), version=RECONFIG))
    acknowledge(solo, RECONFIG + 1, 2)
    assert solo.peer.leader is not None
    assert [solo.peer.leader.in_sync(configuration_of((sid, 3))) for sid in (1, 2)] == [False, True]


def test_leader_proposes_nothing_after_a_reconfig_whose_zxid_is_too_old() -> None:
    solo = member(3, OLD.with_version(RECONFIG + 5))
    solo.lead()
    join(solo, 1)
    assert solo.peer.reconfigure(b"", None, NEW) == 0
    with pytest.raises(LocalProtocolError):
        solo.peer.propose(b"")


def test_leader_moves_past_the_newer_epoch_of_a_former_voter() -> None:
    solo = member(3)
    solo.lead()
    join(solo, 1)
    solo.inform(-9, 9, accepted_epoch=9, version=OLD.version)
    assert (solo.peer.leader, solo.peer.replica.accepted_epoch) == (None, 9)


def test_joining_member_with_a_more_recent_history_does_not_depose_the_leader() -> None:
    solo = member(3, pending=NEW.with_version(OLD.version + 1))
    solo.lead()
    solo.inform(-9, 9, accepted_epoch=50, version=OLD.version)
    for sid in (1, 4):
        solo.inform(-sid, sid, version=OLD.version)
    solo.persist()
    solo.receive(-4, AckEpoch(zxid(1, 9), 1))
    solo.receive(-1, AckEpoch(0, 0))
    assert solo.peer.epoch == EPOCH


@pytest.mark.parametrize(
    ("reconfigurable", "ours", "theirs"), [(False, OLD.version, 0), (False, 0, OLD.version), (True, first_zxid(1), 0)]
)
def test_version_of_a_learner_matters_only_with_reconfigs(reconfigurable: bool, ours: int, theirs: int) -> None:
    given = ZabSettings(3, OLD.with_version(ours), TICK, INIT_LIMIT, SYNC_LIMIT, reconfigurable=reconfigurable)
    solo = Solo(3, given=given)
    solo.lead()
    solo.inform(-1, 1, version=theirs)
    solo.persist()
    solo.receive(-1, AckEpoch(0, 0))
    assert isinstance(solo.take(-1)[-1], NewLeader)


def test_malformed_configuration_is_a_protocol_error() -> None:
    solo, text = member(1), b"nonsense\nversion=900000001"
    with pytest.raises(RemoteProtocolError, match="member 2 sent an invalid configuration"):
        solo.receive(2, Notification(State.LOOKING, Vote(2, 0, 0), 1, config=text))
    solo.follow(3)
    with pytest.raises(RemoteProtocolError, match="the leader sent an invalid configuration"):
        solo.receive(-1, LeaderInfo(EPOCH), Diff(0), NewLeader(first_zxid(EPOCH), text))


def test_follower_that_stays_after_a_reconfig_needs_an_election_when_it_loses_its_leader() -> None:
    solo = member(1)
    solo.follow(3)
    solo.receive(-1, LeaderInfo(EPOCH), Diff(0), NewLeader(first_zxid(EPOCH), OLD.with_version(first_zxid(EPOCH)).text))
    solo.persist()
    solo.take(-1)
    solo.receive(-1, UpToDate())
    solo.persist()
    assert solo.take(-1) == [Acks(first_zxid(EPOCH), first_zxid(EPOCH))]
    solo.disconnect(-1)
    assert (solo.dialled, solo.role.state) == ([3], State.LOOKING)


@pytest.mark.parametrize(
    ("ours", "theirs", "state", "told"),
    [
        (OLD.version, 0, State.LOOKING, True),
        (OLD.version, OLD.version, State.LOOKING, False),
        (OLD.version, 0, State.FOLLOWING, False),
        (first_zxid(1), 0, State.LOOKING, False),
    ],
)
def test_only_a_looking_member_that_lacks_a_reconfig_is_told_of_it(
    ours: int, theirs: int, state: int, told: bool
) -> None:
    solo = member(1, OLD.with_version(ours))
    solo.sent.clear()
    solo.receive(2, Notification(state, Vote(9, 0, 0), 1, config=NEW.with_version(theirs).text))
    assert len(solo.take(2)) == told


@pytest.mark.parametrize(
    ("follows", "newer", "round_"), [(False, OLD, 1), (False, configuration_of((1, 2, 4)), 2), (True, OLD, 2)]
)
def test_newer_configuration_restarts_the_election_unless_only_its_version_is_new_to_a_looking_member(
    follows: bool, newer: Configuration, round_: int
) -> None:
    solo = member(1)
    if follows:
        solo.follow(3)
    solo.receive(2, Notification(State.LOOKING, Vote(2, 0, 0), 1, config=newer.with_version(RECONFIG).text))
    assert (solo.peer.replica.active.version, solo.peer.election.round) == (RECONFIG, round_)
    assert (solo.disconnects, solo.peer.learner) == ([-1] * follows, None)


@pytest.mark.parametrize("reconfigured", [False, True])
def test_absent_member_gets_one_vote_per_connection_and_only_after_a_reconfig(reconfigured: bool) -> None:
    solo = member(3, OLD if reconfigured else OLD.with_version(first_zxid(1)))
    solo.lead()
    join(solo, 1)
    counts = []
    for pause, reconnects in ((TICK, False), (SYNC_LIMIT * TICK, False), (TICK, False), (TICK, True)):
        if reconnects:
            solo.reach(1)
        solo.reach(1, 2, 9)
        solo.sent.clear()
        solo.tick(pause // 2)
        solo.receive(-1, Ping(0))
        solo.tick(pause // 2)
        counts.append((len(solo.take(2)), len(solo.take(9))))
    assert counts == [(0, 0), (reconfigured, 0), (0, 0), (reconfigured, 0)]


def test_observer_that_the_pending_configuration_does_not_promote_gets_a_diff() -> None:
    solo = member(3, pending=OLD.with_version(OLD.version + 1))
    solo.lead()
    solo.inform(-9, 9, observer=True, version=OLD.version)
    for sid in (1, 2):
        solo.inform(-sid, sid, version=OLD.version)
    solo.persist()
    for link in (-9, -1):
        solo.receive(link, AckEpoch(0, 0))
    assert [type(message) for message in solo.take(-9)] == [LeaderInfo, Diff, NewLeader]


def test_observer_that_a_reconfig_promotes_does_not_count_in_an_established_epoch() -> None:
    solo = member(3)
    solo.lead()
    join(solo, 1, 5)
    solo.inform(-4, 4, observer=True, version=OLD.version)
    solo.peer.reconfigure(b"reconfig", None, NEW)
    solo.disconnect(-5)
    assert solo.peer.reason == "too few voters are connected"
