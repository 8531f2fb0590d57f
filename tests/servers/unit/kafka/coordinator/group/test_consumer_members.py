"""Tests for the members of a consumer group without I/O: fencing, static membership, commits, and their records."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import set_leaders
from tests.servers.unit.kafka.coordinator.group.test_consumer_group import SESSION, Bench

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.group.consumer import records
from quorate.servers.kafka.coordinator.group.consumer.assignors import PartitionSet
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup, GroupChanges, MemberHeartbeat
from quorate.servers.kafka.coordinator.group.consumer.members import ClassicMemberMetadata, ConsumerGroupMember
from quorate.servers.kafka.coordinator.group.consumer.topics import MemberAcls
from quorate.servers.kafka.metadata.image import MetadataDelta
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, pack

CLASSIC = ClassicMemberMetadata(10_000, (("range", b"\0\0"),))


def partitions(*numbers: int) -> PartitionSet:
    return frozenset((b"t" * 16, number) for number in numbers)


ALL = partitions(0, 1, 2)


def code_of(call: Callable[..., object], *arguments: Any, **more: Any) -> ErrorCode:
    try:
        call(*arguments, **more)
    except KafkaError as error:
        return error.code
    return ErrorCode.NONE


class Members(Bench):
    """A group of at most three members, whose topic has three partitions."""

    def __init__(self, interval: int = 0) -> None:
        super().__init__(1, interval)

    def request(self, name: str, epoch: int, **more: Any) -> MemberHeartbeat:
        fields: dict[str, Any] = dict.fromkeys(
            ("instance_id", "rack", "rebalance_timeout", "topics", "regex", "assignor", "owned")
        )
        if epoch == 0:
            fields |= {"rebalance_timeout": 5_000, "topics": ("t",), "owned": frozenset()}
        return MemberHeartbeat(name, epoch, client_id="", host="", **fields | more)

    def beat(self, name: str, epoch: int = 0, **more: Any) -> ConsumerGroupMember:
        request = self.request(name, epoch, **more)
        changes, member = self.group.heartbeat(self.now, request, self.topics, SESSION, 3, self.interval)
        if changes:
            self.apply(changes)
        return member

    def leave(self, name: str, epoch: int = -1, **more: Any) -> None:
        self.apply(self.group.leave(self.request(name, epoch, **more)))

    def wait(self, milliseconds: int) -> None:
        self.now += milliseconds * MILLISECOND
        if self.group.deadline <= self.now:
            self.expire()

    def classic_heartbeat(self, name: str) -> ErrorCode:
        return code_of(self.group.classic_heartbeat, self.now, self.group.members[name], self.interval)

    def check_log(self) -> None:
        """Check that the next coordinator would load the same group."""
        read = ConsumerGroup("g", self.random, 0)
        for key, value in self.log:
            kind = int.from_bytes(key[:2])
            records.replay(read, 0, kind, records.group_of(kind, key)[1], value)
        for field in ("epoch", "assignment_epoch", "metadata_hash", "targets", "static", "state"):
            assert getattr(read, field) == getattr(self.group, field), field
        assert read.members.keys() == self.group.members.keys()
        assert all(each.same(self.group.members[name], each.__slots__) for name, each in read.members.items())


def test_partition_moves_only_after_its_owner_has_revoked_it() -> None:
    bench = Members()
    assert (bench.beat("a").assigned, bench.group.state) == (ALL, "Stable")
    assert (bench.beat("b").assigned, bench.group.state) == (frozenset(), "Reconciling")
    for owned in (None, None, ALL):
        first = bench.beat("a", 2, owned=owned)
        assert (first.epoch, len(first.assigned), bench.beat("b", 3).assigned) == (2, 2, frozenset())
        bench.check_log()
    assert (bench.beat("a", 2, owned=first.assigned).epoch, bench.group.state) == (3, "Reconciling")
    assert (bench.beat("b", 3).assigned, bench.group.state) == (ALL - first.assigned, "Stable")
    bench.wait(6_000)
    assert len(bench.group.members) == 2, "the revocation has ended"
    bench.beat("c", topics=())
    assert bench.group.state == "Reconciling", "the others have an old epoch"
    bench.leave("a")
    bench.check_log()
    assert bench.beat("b", 3).assigned == ALL


def test_previous_epoch_is_accepted_only_from_a_member_that_owns_no_more_than_it_may() -> None:
    bench = Members()
    bench.beat("a")
    bench.beat("b")
    kept = bench.beat("a", 2).assigned
    bench.beat("a", 2, owned=kept)
    for epoch, owned, size in ((2, ALL, "smaller"), (2, None, "smaller"), (1, kept, "smaller"), (4, kept, "greater")):
        with pytest.raises(KafkaError, match=size) as raised:
            bench.beat("a", epoch, owned=owned)
        assert raised.value.code == ErrorCode.FENCED_MEMBER_EPOCH
    assert bench.beat("a", 2, owned=kept).epoch == 3


def test_unknown_member_can_only_join_and_only_while_there_is_room() -> None:
    bench = Members()
    assert code_of(bench.beat, "a", 1) == code_of(bench.leave, "a") == ErrorCode.UNKNOWN_MEMBER_ID
    codes = [code_of(bench.beat, name) for name in "abcda"]
    assert codes == [0, 0, 0, ErrorCode.GROUP_MAX_SIZE_REACHED, 0]
    bench.leave("a", -2)
    assert "a" not in bench.group.members, "only a static member can keep its place"


def test_instance_id_has_one_owner() -> None:
    bench = Members()
    bench.beat("a", instance_id="i")
    assert code_of(bench.beat, "b", instance_id="i") == ErrorCode.UNRELEASED_INSTANCE_ID
    for call, epoch in ((bench.beat, 2), (bench.leave, -1), (bench.leave, -2)):
        assert code_of(call, "b", epoch, instance_id="i") == ErrorCode.FENCED_INSTANCE_ID
        assert code_of(call, "a", epoch, instance_id="j") == ErrorCode.UNKNOWN_MEMBER_ID
    assert bench.beat("a", 2, instance_id="i").assigned == bench.beat("a", instance_id="i").assigned == ALL
    bench.leave("a", instance_id="i")
    assert (bench.group.members, bench.group.static) == ({}, {})
    assert bench.beat("b", instance_id="i").assigned == ALL


@pytest.mark.parametrize("rebalanced", [False, True])
def test_static_member_gets_its_partitions_back_under_a_new_member_id(rebalanced: bool) -> None:
    bench = Members()
    bench.beat("a", instance_id="i")
    bench.leave("a", -2, instance_id="i")
    bench.check_log()
    assert bench.beat("other", topics=("t",) if rebalanced else ()).assigned == frozenset()
    target = bench.group.targets["a"]
    if rebalanced:
        bench.leave("other")
    member = bench.beat("b", instance_id="i")
    assert (member.epoch, member.assigned) == ((4, ALL) if rebalanced else (3, target))
    assert "a" not in {*bench.group.members, *bench.group.targets}
    assert bench.group.targets["b"] == member.assigned
    assert code_of(bench.beat, "a", 2, instance_id="i") == ErrorCode.FENCED_INSTANCE_ID
    bench.check_log()


def test_assignor_is_the_one_that_most_members_prefer() -> None:
    bench = Members()
    for name, assignor, chosen in (("a", None, "uniform"), ("b", "range", "range"), ("c", "removed", "range")):
        bench.beat(name, assignor=assignor)
        assert bench.group.assignor() == chosen


@pytest.mark.parametrize(
    ("member", "instance", "epoch", "plain", "transactional"),
    [
        ("a", None, 2, ErrorCode.NONE, ErrorCode.NONE),
        ("a", None, 1, ErrorCode.STALE_MEMBER_EPOCH, ErrorCode.STALE_MEMBER_EPOCH),
        ("a", None, 3, ErrorCode.STALE_MEMBER_EPOCH, ErrorCode.STALE_MEMBER_EPOCH),
        ("a", None, -1, ErrorCode.STALE_MEMBER_EPOCH, ErrorCode.STALE_MEMBER_EPOCH),
        ("", None, -1, ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.NONE),
        ("", "i", -1, ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.UNKNOWN_MEMBER_ID),
        ("", None, 2, ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.UNKNOWN_MEMBER_ID),
    ],
)
def test_commit_needs_a_member_and_one_of_its_epochs(
    member: str, instance: str | None, epoch: int, plain: ErrorCode, transactional: ErrorCode
) -> None:
    bench = Members()
    check = bench.group.check_commit
    assert code_of(check, member, instance, epoch, ALL) == (0 if epoch < 0 else ErrorCode.UNKNOWN_MEMBER_ID)
    bench.beat("a")
    assert code_of(check, member, instance, epoch, ALL) == plain
    assert code_of(check, member, instance, epoch, ALL, transactional=True) == transactional


def test_older_epoch_commits_a_partition_only_if_the_member_has_owned_it_since() -> None:
    bench = Members()

    def accepted(epoch: int) -> PartitionSet:
        bench.check_log()
        return frozenset(each for each in ALL if not code_of(bench.group.check_commit, "a", None, epoch, [each]))

    bench.beat("a")
    bench.beat("other", topics=())
    bench.beat("a", 2)
    bench.beat("b")
    kept = bench.beat("a", 3).assigned
    assert accepted(2) == ALL, "a member commits before it revokes"
    bench.beat("a", 3, owned=kept)
    assert accepted(2) == accepted(3) == kept != ALL
    assert code_of(bench.group.check_commit, "a", None, 3, sorted(ALL)) == ErrorCode.STALE_MEMBER_EPOCH
    bench.leave("b")
    assert bench.beat("a", 4).assigned == ALL
    assert accepted(2) == accepted(4) == kept, "another member may have committed in between"
    bench.beat("a")
    assert accepted(2) == kept


@pytest.mark.parametrize("epoch", [2, 0], ids=["acknowledged", "rejoined"])
def test_partition_that_is_revoked_and_returned_in_one_heartbeat_gets_a_new_epoch(epoch: int) -> None:
    bench = Members()
    bench.beat("a")
    bench.beat("b")
    kept = bench.beat("a", 2).assigned
    bench.leave("b")
    assert bench.beat("a", epoch, owned=kept).owned_since == {each: 2 if each in kept else 4 for each in ALL}


@pytest.mark.parametrize(("epoch", "since"), [(7, 7), (-2, 0)])
def test_record_without_assignment_epochs_uses_the_member_epoch(epoch: int, since: int) -> None:
    group = Members().group
    value = {"member_epoch": epoch, "assigned_partitions": records.pack_partitions(ALL)}
    records.replay(group, 0, records.CURRENT, "a", pack("ConsumerGroupCurrentMemberAssignmentValue", 0, value))
    assert group.members["a"].owned_since == dict.fromkeys(ALL, since)


def test_fetch_is_checked_if_it_names_a_member_or_an_epoch() -> None:
    bench = Members()
    bench.beat("a")
    codes = [code_of(bench.group.check_fetch, *each) for each in ((None, -1), ("a", 2), ("a", -1), (None, 2))]
    assert codes == [0, 0, ErrorCode.STALE_MEMBER_EPOCH, ErrorCode.UNKNOWN_MEMBER_ID]


def test_classic_member_is_asked_to_rejoin_when_its_partitions_are_released() -> None:
    bench = Members()
    bench.beat("a")
    bench.beat("b", classic=CLASSIC)
    for _ in range(2):
        bench.wait(6_000)
        assert bench.classic_heartbeat("b") == 0
    bench.beat("a", 2, owned=frozenset())
    assert bench.classic_heartbeat("b") == ErrorCode.REBALANCE_IN_PROGRESS
    assert len(bench.beat("b", 1, classic=CLASSIC).assigned) == 1
    bench.check_log()
    bench.wait(9_999)
    assert "b" in bench.group.members
    bench.wait(1)
    assert "b" not in bench.group.members


def test_classic_member_is_asked_to_rejoin_only_when_a_new_assignment_is_due() -> None:
    bench = Members(interval=1_000)
    bench.beat("a", classic=CLASSIC)
    bench.beat("b")
    assert bench.classic_heartbeat("a") == 0
    bench.wait(1_000)
    assert bench.classic_heartbeat("a") == ErrorCode.REBALANCE_IN_PROGRESS
    bench.wait(5_000)
    assert "a" not in bench.group.members


@pytest.mark.parametrize("revoking", [False, True])
def test_heartbeats_do_not_extend_the_rebalance_timeout_of_a_classic_member(revoking: bool) -> None:
    bench = Members()
    bench.beat("a", classic=CLASSIC)
    bench.beat("b")
    if revoking:
        bench.beat("a", 1, classic=CLASSIC, owned=ALL)
    for _ in range(5):
        assert bench.classic_heartbeat("a") == ErrorCode.REBALANCE_IN_PROGRESS
        bench.wait(1_000)
    assert "a" not in bench.group.members


def test_regex_keeps_only_matching_and_existing_topics_within_the_interval() -> None:
    bench = Members(interval=1_000)
    bench.beat("a")
    assert bench.beat("a", 2, topics=(), regex="t").assigned == ALL
    assert bench.request("a", 2, rebalance_timeout=1, regex="t", owned=ALL).is_full
    assert bench.beat("a", 2, regex="u").assigned == frozenset()
    assert bench.topics.subscribed(frozenset({(b"deleted", 0)}), bench.group.members["a"], None) == frozenset()


def test_deleted_topic_is_revoked_and_left_out_of_classic_assignments() -> None:
    bench = Members()
    bench.beat("a")
    delta = MetadataDelta()
    delta.deleted[b"t" * 16] = bench.image.topic_ids.pop(b"t" * 16)
    del bench.image.topics["t"]
    bench.topics.metadata_changed(delta)
    assert bench.beat("a", 2).revoking == ALL
    assert bench.topics.names(ALL) == {}
    assert bench.topics.resolve_partitions([{"topic": "t", "partitions": [0]}]) == frozenset()


def test_topic_that_arrives_with_a_snapshot_is_assigned() -> None:
    bench = Members()
    bench.beat("a", topics=(), regex="u")
    bench.beat("a", 2)
    set_leaders(bench.image, "u", 1)
    delta = MetadataDelta()
    delta.is_snapshot = True
    bench.topics.metadata_changed(delta)
    assert bench.topics.names(bench.beat("a", 2).assigned) == {"u": [0]}


def test_each_join_of_a_classic_member_restarts_its_rebalance_timeout() -> None:
    """A cooperative rebalance has two rounds, and each may take that long."""
    bench = Members()
    bench.beat("a", classic=CLASSIC)
    bench.beat("b")
    for _ in range(2):
        for _ in range(4):
            assert bench.classic_heartbeat("a") == ErrorCode.REBALANCE_IN_PROGRESS
            bench.wait(1_000)
        assert "a" in bench.group.members
        bench.beat("a", 1, classic=CLASSIC, owned=ALL)


def test_classic_member_has_no_rebalance_timeout_if_its_revocation_was_not_stored() -> None:
    bench = Members(interval=60_000)
    bench.beat("a", classic=CLASSIC)
    bench.group.heartbeat(0, bench.request("a", 1, classic=CLASSIC, topics=()), bench.topics, SESSION, 3, 60_000)
    assert bench.classic_heartbeat("a") == 0
    bench.wait(6_000)
    assert "a" in bench.group.members


def test_member_whose_join_was_not_stored_leaves_no_timeout_behind() -> None:
    bench = Members()
    bench.group.heartbeat(0, bench.request("a", 0), bench.topics, SESSION, 3, 0)
    bench.wait(SESSION)
    assert bench.log == []
    assert bench.group.deadline > 1 << 60


@pytest.mark.parametrize("revoking", [False, True])
def test_member_that_leaves_takes_its_timeouts_with_it(revoking: bool) -> None:
    bench = Members()
    bench.beat("a")
    bench.beat("b")
    if revoking:
        bench.beat("a", 2)
    bench.wait(1_000)
    for name in "ab":
        bench.leave(name)
    assert (bench.group.since, bench.group.assignment_epoch) == (bench.now, bench.group.epoch)
    assert bench.group.expired(bench.now) is None
    assert bench.group.deadline > 1 << 60


def test_only_the_records_that_change_are_written() -> None:
    bench = Members(interval=1_000)
    bench.beat("a")
    bench.wait(1_000)
    bench.log.clear()
    bench.beat("a", 2)
    bench.beat("a", 2, rack="r")
    assert [int.from_bytes(key[:2]) for key, _ in bench.log] == [records.SUBSCRIBED]
    bench.log.clear()
    assert bench.beat("a", 2, topics=("missing", "t")).assigned == ALL
    kinds = [records.SUBSCRIBED, records.EPOCH, records.ASSIGNMENT_EPOCH, records.CURRENT]
    assert [int.from_bytes(key[:2]) for key, _ in bench.log] == kinds
    bench.partitions(4)
    assert bench.beat("a", 3).assigned == ALL, "the interval has not passed"
    assert (bench.group.epoch, bench.group.state) == (4, "Assigning")
    bench.wait(1_000)
    assert bench.beat("a", 3).assigned == partitions(0, 1, 2, 3)
    bench.check_log()


def test_assignment_that_changes_no_target_is_stored_too() -> None:
    bench = Members(interval=1_000)
    bench.beat("a")
    bench.beat("b", topics=())
    bench.beat("a", 2, topics=())
    bench.beat("a", 2, topics=("t",), owned=ALL)
    bench.wait(1_000)
    bench.beat("b", 2)
    assert bench.group.assignment_epoch == bench.group.epoch
    bench.check_log()


def test_first_heartbeat_is_full_and_a_later_one_needs_every_field() -> None:
    bench = Members()
    assert bench.request("a", 0, owned=None).is_full
    assert not bench.request("a", 2, topics=("t",), owned=ALL).is_full


def test_static_member_that_leaves_frees_the_partitions_that_it_was_revoking() -> None:
    bench = Members()
    bench.beat("a", instance_id="i")
    bench.beat("b")
    revoking = bench.beat("a", 2).revoking
    bench.leave("a", -2, instance_id="i")
    assert bench.beat("b", 3).assigned == revoking


@pytest.mark.parametrize("classic", [None, CLASSIC])
def test_static_member_that_returns_keeps_its_target_and_causes_no_rebalance(
    classic: ClassicMemberMetadata | None,
) -> None:
    bench = Members()
    bench.beat("a", instance_id="i", classic=classic)
    if classic is None:
        bench.leave("a", -2, instance_id="i")
    member = bench.beat("b", instance_id="i", classic=classic)
    assert (member.epoch, member.assigned, bench.group.targets, bench.group.static) == (2, ALL, {"b": ALL}, {"i": "b"})
    assert bench.beat("c").assigned == frozenset()
    bench.check_log()


def test_member_that_rejoins_has_given_up_its_partitions() -> None:
    bench = Members()
    bench.beat("a")
    bench.beat("b")
    bench.beat("a", 2)
    member = bench.beat("a")
    assert (member.epoch, len(member.assigned), member.revoking) == (3, 2, frozenset())
    assert bench.beat("b", 3).assigned == ALL - member.assigned


def test_member_that_must_revoke_again_moves_one_epoch_ahead() -> None:
    bench = Members()
    bench.beat("a")
    bench.beat("b")
    kept = bench.beat("a", 2).assigned
    bench.beat("c")
    assert bench.beat("a", 2, owned=ALL).assigned == kept
    member = bench.beat("a", 2, owned=kept)
    assert (member.epoch, member.previous_epoch, len(member.assigned), len(member.revoking)) == (3, 2, 1, 1)


def test_tombstones_of_a_group_cover_all_its_records() -> None:
    bench = Members()
    bench.beat("a")
    bench.beat("b")
    assert {key for key, _ in bench.log} == {key for key, _ in records.tombstones(bench.group)}
    bench.leave("a")
    kept = {key for key, value in dict(bench.log).items() if value is not None}
    assert kept == {key for key, _ in records.tombstones(bench.group)}


class Acls:
    """An authorizer that lets each principal describe the topics whose names are letters of the principal."""

    def authorize(self, principal: str, host: str, operation: int, kind: int, name: str) -> bool:
        return name in principal


def with_acls(interval: int = 0) -> tuple[Members, Callable[[str], MemberAcls]]:
    """Return a group that also has the topic ``u``, and a function that returns the ACLs of a principal."""
    bench = Members(interval)
    set_leaders(bench.image, "u", 1)
    authorizer: Any = Acls()
    return bench, lambda principal: MemberAcls(authorizer, principal, "")


@pytest.mark.parametrize("interval", [0, 1_000])
def test_regex_matches_only_the_topics_that_the_member_may_describe(interval: int) -> None:
    bench, acls = with_acls(interval)
    member = bench.beat("a", topics=(), regex=".", acls=acls("tu"))
    assert set(bench.topics.names(member.assigned)) == {"t", "u"}
    assert bench.beat("a", 2, acls=acls("tu")).epoch == bench.group.epoch == 2
    member = bench.beat("a", 2, acls=acls("t"))
    assert (member.assigned, list(bench.topics.names(member.revoking)), bench.group.epoch) == (ALL, ["u"], 3)


def test_topic_that_is_hidden_from_one_member_moves_to_another() -> None:
    bench, acls = with_acls()
    bench.beat("a", topics=(), regex="u", acls=acls("u"))
    bench.beat("b", topics=(), regex="u", acls=acls("u"))
    bench.beat("a", 2, acls=acls(""), owned=frozenset())
    assert bench.topics.names(bench.beat("b", 3, acls=acls("u")).assigned) == {"u": [0]}


def test_without_safeguards_the_acls_of_one_member_apply_to_all() -> None:
    bench, acls = with_acls()
    bench.group = ConsumerGroup("g", bench.random, 0, safeguards=False)
    bench.beat("a", topics=(), regex="u", acls=acls(""))
    member = bench.beat("b", topics=(), regex="u", acls=acls("u"))
    assert member.assigned == frozenset()
    bench.beat("a", 2, acls=acls("u"))
    assert any(bench.group.targets.values())


def test_assignment_by_assumed_acls_is_corrected_within_the_interval() -> None:
    bench, acls = with_acls(1_000)
    bench.beat("b", topics=(), regex="u")
    bench.wait(1_000)
    bench.beat("a", topics=(), regex="t", acls=acls("t"))
    assert bench.group.targets["b"] == frozenset()
    bench.beat("b", 2, acls=acls("u"))
    assert bench.topics.names(bench.group.targets["b"]) == {"u": [0]}


@pytest.mark.parametrize("stored", [False, True])
def test_acls_of_a_member_that_is_gone_are_not_assumed_for_others(stored: bool) -> None:
    bench, acls = with_acls()
    if stored:
        bench.beat("a", topics=(), regex="t", acls=acls(""))
        bench.leave("a")
    else:
        bench.group.heartbeat(0, bench.request("a", 0, regex="t", acls=acls("")), bench.topics, SESSION, 3, 0)
        bench.wait(SESSION)
    assert bench.beat("b", topics=(), regex="t").assigned == ALL


@pytest.mark.parametrize("change", ["acls", "deletion", "snapshot"])
def test_settled_member_loses_a_topic_that_disappears(change: str) -> None:
    bench, acls = with_acls()
    own = acls("u")
    for epoch in (0, 2):
        bench.beat("a", epoch, topics=(), regex="u", acls=own)
    delta = MetadataDelta()
    if change == "acls":
        authorizer: Any = own.authorizer
        authorizer.authorize = lambda *arguments: False
        delta.acls = True
    else:
        topic = bench.image.topic_ids.pop(bench.image.topics.pop("u").id)
        delta.is_snapshot = change == "snapshot"
        delta.deleted = {} if delta.is_snapshot else {topic.id: topic}
        del bench.image.topics["t"]
    bench.topics.metadata_changed(delta)
    member = bench.beat("a", 2, acls=own)
    assert (member.assigned, len(member.revoking)) == (frozenset(), 1)


def test_first_vote_for_an_assignor_counts_for_the_assignment_that_it_causes() -> None:
    bench = Members()
    bench.beat("b")
    bench.beat("a", assignor="range")
    assert bench.group.targets == {"a": partitions(0, 1), "b": partitions(2)}


def test_previous_epoch_stays_while_a_member_waits_for_its_partitions() -> None:
    bench = Members()
    bench.beat("b", topics=())
    bench.beat("a")
    for epoch in (2, 4, 2):
        assert bench.beat("b", epoch, topics=("t",), owned=frozenset()).epoch == 4


def test_classic_member_is_asked_to_rejoin_until_it_has_revoked_an_unsubscribed_topic() -> None:
    bench = Members(interval=60_000)
    bench.beat("a", classic=CLASSIC)
    assert bench.beat("a", 1, classic=CLASSIC, topics=(), owned=ALL).epoch == bench.group.assignment_epoch
    assert bench.classic_heartbeat("a") == ErrorCode.REBALANCE_IN_PROGRESS


def test_slow_write_does_not_renew_a_session() -> None:
    bench = Members()
    changes, _ = bench.group.heartbeat(0, bench.request("a", 0, classic=CLASSIC), bench.topics, SESSION, 3, 0)
    bench.wait(4_000)
    bench.apply(changes)
    bench.wait(CLASSIC.session_timeout - 4_000)
    assert not bench.group.members


def test_static_member_keeps_its_instance_id_and_partitions_while_its_old_records_are_removed() -> None:
    """A log may have the records of the new member before the tombstones of the old one."""
    bench = Members()
    old = bench.beat("a", instance_id="i")
    for members in ({"b": old.replace(id="b")}, {"a": None}):
        changes = GroupChanges()
        changes.members.update(members)
        bench.group.apply(0, changes)
    assert bench.group.static == {"i": "b"}
    assert bench.beat("c").assigned == frozenset()


def test_acls_limit_only_a_regex() -> None:
    bench, acls = with_acls()
    bench.beat("a", acls=acls(""))
    assert bench.topics.names(bench.beat("b", topics=(), regex="u").assigned) == {"u": [0]}
