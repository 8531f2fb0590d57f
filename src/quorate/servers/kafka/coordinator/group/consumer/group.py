"""A consumer group (KIP-848), without I/O.

Members report their subscriptions, the coordinator computes the target assignment, and each heartbeat moves a member
one step towards it.

There are three epochs. The *group epoch* grows with every change of members, subscriptions or topics. The *assignment
epoch* follows it at the next heartbeat, but at most once per assignment interval (KIP-1263), so that many changes share
one assignment. A *member epoch* follows the assignment epoch once the member has revoked the partitions that it must
give up.

The group changes only after the change is stored. A request produces :class:`GroupChanges`, and ``apply`` applies them
when they are committed. Until then the group is *busy*, and the next request waits.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from random import Random
from uuid import UUID

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.group.classic.members import NEVER
from quorate.servers.kafka.coordinator.group.classic.rebalance import DEAD, EMPTY, STABLE
from quorate.servers.kafka.coordinator.group.consumer.assignors import ASSIGNORS, PartitionSet, TopicIdPartition
from quorate.servers.kafka.coordinator.group.consumer.members import (
    ASSIGNMENT,
    LEAVE_EPOCH,
    NO_PARTITIONS,
    STATIC_LEAVE_EPOCH,
    SUBSCRIPTION,
    UNRELEASED,
    UNREVOKED,
    ClassicMemberMetadata,
    ConsumerGroupMember,
    reconcile,
)
from quorate.servers.kafka.coordinator.group.consumer.topics import MemberAcls, TopicResolver
from quorate.servers.kafka.coordinator.group.subscription import CONSUMER
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.timings import ERROR_BACKOFF

ASSIGNING = "Assigning"
RECONCILING = "Reconciling"


class GroupChanges:
    """A pending update of a group. A member or target that is None is removed. An epoch that is None is unchanged."""

    def __init__(self) -> None:
        self.members: dict[str, ConsumerGroupMember | None] = {}
        self.targets: dict[str, PartitionSet | None] = {}
        self.epoch: int | None = None
        self.metadata_hash = 0
        self.assignment_epoch: int | None = None
        self.assignor_ran = False
        """Whether ``targets`` were just computed. The assignment interval then starts with these changes."""

    def __bool__(self) -> bool:
        return bool(self.members or self.targets) or self.epoch is not None or self.assignment_epoch is not None


@dataclass(slots=True, eq=False)
class MemberHeartbeat:
    """A ConsumerGroupHeartbeat request. A field that is None is unchanged since the last heartbeat."""

    member_id: str
    epoch: int
    _: KW_ONLY
    instance_id: str | None
    client_id: str
    host: str
    rack: str | None
    rebalance_timeout: int | None
    topics: tuple[str, ...] | None
    regex: str | None
    assignor: str | None
    owned: PartitionSet | None
    classic: ClassicMemberMetadata | None = None
    """Set if this heartbeat was converted from a JoinGroup. ``epoch`` is then 0 if the member has no id yet."""
    acls: MemberAcls | None = None
    """None if the broker has no authorizer."""

    @property
    def is_full(self) -> bool:
        """Whether this is a full request, which a member sends when it joins or has missed a response."""
        complete = self.rebalance_timeout is not None and self.owned is not None
        return self.epoch == 0 or (complete and (self.topics is not None or self.regex is not None))


class ConsumerGroup:
    """The members, epochs and target assignment of one consumer group."""

    protocol_type = CONSUMER
    pending: Mapping[str, int] = {}
    """Always empty, because a consumer group keeps no pending members."""

    def __init__(
        self, id: str, random: Random, now: int, assignors: Sequence[str] = tuple(ASSIGNORS), safeguards: bool = True
    ) -> None:
        self.id = id
        self._safeguards = safeguards
        self._assignors = assignors
        """The names of the enabled assignors. The first is the default."""
        self.since = now
        """The time at which the last member left."""
        self.epoch = 1
        self.assignment_epoch = 0
        self.metadata_hash = 0
        self.members: dict[str, ConsumerGroupMember] = {}
        self.targets: dict[str, PartitionSet] = {}
        self.static: dict[str, str] = {}
        """Member ids, by ``group.instance.id``."""
        self.busy = False
        """True while a change is being written to the log."""
        self.waiting: deque[Callable[[ErrorCode], None]] = deque()
        """Actions to run when the group is no longer busy. Each gets an error code if the group is closed first."""
        self.deadline = NEVER
        """The next time to call ``expired``. It may be too early, but never too late."""
        self._owners: dict[TopicIdPartition, str] = {}
        self._acls: dict[str, MemberAcls] = {}
        """The ACLs of members that subscribe by regular expression, as of their last heartbeat."""
        self._sessions: dict[str, int] = {}
        self._revocations: dict[str, int] = {}
        """The deadline by which each member must revoke its partitions."""
        self._random = random
        self._topics_seen = -1
        """The version of the topics for which ``metadata_hash`` is known to be current."""
        self._assigned_at: int | None = None
        """The time of the last assignment, or None if the next one need not wait, as in a loaded or empty group."""
        self.dead = False
        """True once the group is closed."""

    # ---- heartbeats

    def heartbeat(
        self, now: int, heartbeat: MemberHeartbeat, topics: TopicResolver, session: int, max_size: int, interval: int
    ) -> tuple[GroupChanges, ConsumerGroupMember]:
        """Return the changes that the heartbeat causes, and the member after these changes.

        Args:
            now: Nanoseconds of the monotonic clock.
            heartbeat: The request.
            topics: The cluster's topics.
            session: The session timeout in milliseconds.
            max_size: The maximum number of members.
            interval: The minimum time between two assignments, in milliseconds.

        Raises:
            KafkaError: The error for the response.
        """
        changes = GroupChanges()
        before = self._member(heartbeat, changes, max_size)
        member = before.replace(
            client_id=heartbeat.client_id,
            host=heartbeat.host,
            classic=heartbeat.classic,
            **{
                name: value
                for name, value in (
                    ("instance_id", heartbeat.instance_id),
                    ("rack", heartbeat.rack),
                    ("rebalance_timeout", heartbeat.rebalance_timeout),
                    ("topics", heartbeat.topics),
                    ("regex", heartbeat.regex),
                    ("assignor", heartbeat.assignor),
                )
                if value is not None
            },
        )
        members = {**self.members, member.id: member}
        for gone in [name for name, each in changes.members.items() if each is None]:
            members.pop(gone, None)
        # With ``quorate.safeguards=false``, one member's ACLs are assumed for all members, as in Kafka.
        own_acls = self._safeguards or not self._acls or member.id in self._acls
        if own_acls and member.regex and heartbeat.acls is not None and heartbeat.acls != self._acls.get(member.id):
            if member.id in self.members and member.id not in self._acls:
                # The last assignment assumed other ACLs for this member, so correct it without waiting for the
                # interval.
                self._assigned_at = None
            self._acls[member.id] = heartbeat.acls
            self._topics_seen = -1
        epoch = self._next_epoch(member, members, changes, topics)
        target = changes.targets.get(member.id) or self.targets.get(member.id, NO_PARTITIONS)
        if epoch > self.assignment_epoch:
            if self._may_assign(now, interval):
                target = self._assign(members, changes, topics)[member.id]
                changes.assignment_epoch, changes.assignor_ran = epoch, True
            else:
                # The last assignment stays in force, except for topics that the member no longer subscribes to.
                target = topics.subscribed(target, member, self._acls.get(member.id))
                epoch = self.assignment_epoch
        # A partition is available to this member if the member revokes it in this heartbeat, or held it under its old
        # id.
        own_ids = {member.id, *changes.members}
        member = reconcile(
            member,
            epoch,
            target,
            heartbeat.owned,
            lambda topic_partition: self._owners.get(topic_partition, member.id) not in own_ids,
            self._safeguards,
        )
        if not member.same(self.members.get(member.id), SUBSCRIPTION + ASSIGNMENT):
            changes.members[member.id] = member
        if member.classic is not None:
            self._revocations.pop(member.id, None)  # Each round of a cooperative rebalance has its own timeout.
        self._renew_timers(now, member, session)
        return changes, member

    def _member(self, heartbeat: MemberHeartbeat, changes: GroupChanges, max_size: int) -> ConsumerGroupMember:
        """Return the member that sent the heartbeat, or a new one. Raises KafkaError."""
        if heartbeat.classic is not None:
            return self._classic_member(heartbeat, changes, max_size)
        joins = heartbeat.epoch == 0
        known = self.members.get(heartbeat.member_id)
        if heartbeat.instance_id is not None:
            known = self.members.get(self.static.get(heartbeat.instance_id, ""))
            if joins and known is not None and known.id != heartbeat.member_id:
                if known.epoch != STATIC_LEAVE_EPOCH:
                    raise KafkaError(
                        ErrorCode.UNRELEASED_INSTANCE_ID,
                        f"Static member {heartbeat.member_id} with instance id {heartbeat.instance_id} cannot join "
                        f"the group because the instance id is owned by {known.id} member.",
                    )
                return self._take_over(known, heartbeat.member_id, changes)
            if not joins:
                known = self._static(heartbeat)
        if known is None:
            if not joins:
                raise self._unknown(heartbeat.member_id)
            if len(self.members) >= max_size:
                raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED)
            return ConsumerGroupMember(heartbeat.member_id or str(UUID(int=self._random.getrandbits(128), version=4)))
        if joins:
            return known.rejoined(known.id)
        lost = (
            heartbeat.epoch == known.previous_epoch
            and heartbeat.owned is not None
            and heartbeat.owned <= known.assigned
        )
        if heartbeat.epoch != known.epoch and not lost:
            size = "greater" if heartbeat.epoch > known.epoch else "smaller"
            raise KafkaError(
                ErrorCode.FENCED_MEMBER_EPOCH,
                f"The consumer group member has a {size} member epoch ({heartbeat.epoch}) than the one known by the "
                f"group coordinator ({known.epoch}). The member must abandon all its partitions and rejoin.",
            )
        return known

    def _classic_member(self, heartbeat: MemberHeartbeat, changes: GroupChanges, max_size: int) -> ConsumerGroupMember:
        """Return the member that sent the JoinGroup, or a new one. Raises KafkaError."""
        new = heartbeat.epoch == 0
        if heartbeat.instance_id is None:
            known = self.members.get(heartbeat.member_id)
        elif new and heartbeat.instance_id in self.static:
            return self._take_over(self.members[self.static[heartbeat.instance_id]], heartbeat.member_id, changes)
        else:
            known = None if new else self._static(heartbeat)
        if known is None:
            if len(self.members) >= max_size:
                raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED)
            return ConsumerGroupMember(heartbeat.member_id)
        return known

    def _take_over(self, member: ConsumerGroupMember, member_id: str, changes: GroupChanges) -> ConsumerGroupMember:
        """Replace a static member that has rejoined under a new member id."""
        changes.members[member.id] = None
        changes.targets[member.id] = None
        changes.targets[member_id] = self.targets.get(member.id, NO_PARTITIONS)
        return member.rejoined(member_id)

    def _static(self, heartbeat: MemberHeartbeat) -> ConsumerGroupMember:
        """Return the static member that sent the heartbeat. Raises KafkaError if it is unknown or fenced."""
        member = self.members.get(self.static.get(heartbeat.instance_id or "", ""))
        if member is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"Instance id {heartbeat.instance_id} is unknown.")
        if member.id != heartbeat.member_id:
            raise KafkaError(
                ErrorCode.FENCED_INSTANCE_ID,
                f"Static member {heartbeat.member_id} with instance id {heartbeat.instance_id} was fenced by member "
                f"{member.id}.",
            )
        return member

    def _unknown(self, member_id: str) -> KafkaError:
        return KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"Member {member_id} is not a member of group {self.id}.")

    def _next_epoch(
        self,
        member: ConsumerGroupMember,
        members: Mapping[str, ConsumerGroupMember],
        changes: GroupChanges,
        topics: TopicResolver,
    ) -> int:
        known = self.members.get(next(iter(changes.members), member.id))
        changed = not member.same(known, ("topics", "regex"))
        metadata_hash = self.metadata_hash
        if changed or self._topics_seen != topics.version:
            metadata_hash = topics.digest(members, self._acls)
            changed = changed or metadata_hash != self.metadata_hash
        if not changed:
            self._topics_seen = topics.version
            return self.epoch
        changes.epoch = self.epoch + 1
        changes.metadata_hash = metadata_hash
        return changes.epoch

    def _may_assign(self, now: int, interval: int) -> bool:
        return self._assigned_at is None or now - self._assigned_at >= interval * MILLISECOND

    def _assign(
        self, members: Mapping[str, ConsumerGroupMember], changes: GroupChanges, topics: TopicResolver
    ) -> Mapping[str, PartitionSet]:
        subscriptions = topics.subscriptions(members.values(), self._acls)
        sizes = {topic: topics.partitions(topic) for ids in set(subscriptions.values()) for topic in ids}
        before = {
            **self.targets,
            **{name: partitions for name, partitions in changes.targets.items() if partitions is not None},
        }
        found = ASSIGNORS[self.assignor(members)](subscriptions, sizes, before)
        for name, partitions in found.items():
            if partitions != self.targets.get(name):
                changes.targets[name] = partitions
            else:
                changes.targets.pop(name, None)
        return found

    def assignor(self, members: Mapping[str, ConsumerGroupMember] | None = None) -> str:
        """Return the name of the assignor that most members prefer."""
        votes = Counter(
            member.assignor for member in (members or self.members).values() if member.assignor in self._assignors
        )
        return votes.most_common(1)[0][0] or "" if votes else self._assignors[0]

    def leave(self, heartbeat: MemberHeartbeat) -> GroupChanges:
        """Return the changes for a member that leaves. Raises KafkaError if it is unknown or fenced."""
        member = self.members.get(heartbeat.member_id) if heartbeat.instance_id is None else self._static(heartbeat)
        if member is None:
            raise self._unknown(heartbeat.member_id)
        if heartbeat.epoch == LEAVE_EPOCH or heartbeat.instance_id is None:
            return self.without([member.id])
        changes = GroupChanges()
        # As in Kafka, the member that takes over the instance id is treated as if it had owned the partitions from the
        # start.
        changes.members[member.id] = member.replace(
            epoch=STATIC_LEAVE_EPOCH,
            previous_epoch=member.epoch,
            revoking=NO_PARTITIONS,
            owned_since=dict.fromkeys(member.assigned, 0),
        )
        return changes

    def without(self, names: list[str]) -> GroupChanges:
        """Return the changes that remove these members and bump the group epoch."""
        changes = GroupChanges()
        changes.members = dict.fromkeys(names)
        changes.targets = {name: None for name in names if name in self.targets}
        changes.epoch = self.epoch + 1
        if self.members.keys() <= changes.members.keys():
            changes.assignment_epoch = changes.epoch  # No member is left to get a new assignment.
        changes.metadata_hash = self.metadata_hash
        return changes

    def apply(self, now: int, changes: GroupChanges) -> None:
        """Apply changes that are committed."""
        for name in changes.members:
            old = self.members.get(name)
            if old is not None:
                for topic_partition in old.assigned | old.revoking:
                    if self._owners.get(topic_partition) == name:
                        del self._owners[topic_partition]
                if old.instance_id is not None and self.static.get(old.instance_id) == name:
                    del self.static[old.instance_id]
        for name, member in changes.members.items():
            if member is None:
                self.members.pop(name, None)
                if self._acls.pop(name, None) is not None:
                    self._topics_seen = -1
                self._sessions.pop(name, None)
                self._revocations.pop(name, None)
                continue
            self.members[name] = member
            if member.classic is not None and name not in self._sessions:
                # The member comes from an upgraded classic group.
                self._renew_timers(now, member, 0)
            self._owners.update(dict.fromkeys(member.assigned | member.revoking, name))
            if member.instance_id is not None:
                self.static[member.instance_id] = name
        for name, partitions in changes.targets.items():
            if partitions is None:
                self.targets.pop(name, None)
            else:
                self.targets[name] = partitions
        if changes.epoch is not None:
            self.epoch, self.metadata_hash = changes.epoch, changes.metadata_hash
        if changes.assignment_epoch is not None:
            self.assignment_epoch = changes.assignment_epoch
        if changes.assignor_ran:
            self._assigned_at = now
        if not self.members:
            self.since = now
            self._assigned_at = None

    # ---- members of the classic protocol

    @property
    def has_new_protocol_member(self) -> bool:
        """Whether any member uses the consumer protocol."""
        return any(member.classic is None for member in self.members.values())

    def supports(self, protocol_type: str, protocols: Iterable[str]) -> bool:
        """Return whether all classic members support one of ``protocols``."""
        common = [
            {name for name, _ in member.classic.protocols}
            for member in self.members.values()
            if member.classic is not None
        ]
        return protocol_type == CONSUMER and any(all(name in each for each in common) for name in protocols)

    def identified(self, member_id: str, instance_id: str | None) -> ConsumerGroupMember:
        """Return a member of either protocol. Raises KafkaError if it is unknown or fenced."""
        if instance_id is not None and self.static.get(instance_id, member_id) != member_id:
            raise KafkaError(ErrorCode.FENCED_INSTANCE_ID)
        member = self.members.get(member_id)
        if member is None or (instance_id is not None and instance_id not in self.static):
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        return member

    def classic_member(self, member_id: str, instance_id: str | None, generation: int) -> ConsumerGroupMember:
        """Return a classic member. Raises KafkaError if it is unknown, fenced, or in another generation."""
        member = self.identified(member_id, instance_id)
        if member.classic is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        if generation != member.epoch:
            raise KafkaError(ErrorCode.ILLEGAL_GENERATION)
        return member

    def is_behind(self, now: int, member: ConsumerGroupMember, interval: int) -> bool:
        """Return whether a JoinGroup would bring a classic member to a newer assignment.

        The JoinGroup may have to compute that assignment first. ``interval`` is the minimum time between two
        assignments, in milliseconds.
        """
        return member.epoch < (self.epoch if self._may_assign(now, interval) else self.assignment_epoch)

    def classic_heartbeat(self, now: int, member: ConsumerGroupMember, interval: int) -> None:
        """Renew a classic member's session, but not its deadline to rejoin. ``interval`` is as for ``is_behind``.

        Raises:
            KafkaError: REBALANCE_IN_PROGRESS if the member must rejoin to revoke or receive partitions.
        """
        assert member.classic is not None
        self._sessions[member.id] = self._deadline_in(now, member.classic.session_timeout)
        missing = self.targets.get(member.id, NO_PARTITIONS) - member.assigned
        released = member.state == UNRELEASED and not any(
            topic_partition in self._owners for topic_partition in missing
        )
        if self.is_behind(now, member, interval) or member.state == UNREVOKED or released:
            if member.id not in self._revocations:
                self._revocations[member.id] = self._deadline_in(now, member.rebalance_timeout)
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
        self._revocations.pop(member.id, None)

    # ---- timeouts

    def _renew_timers(self, now: int, member: ConsumerGroupMember, session: int) -> None:
        if member.classic is not None:
            session = member.classic.session_timeout
        self._sessions[member.id] = self._deadline_in(now, session)
        if member.state != UNREVOKED:
            self._revocations.pop(member.id, None)
        elif member.id not in self._revocations:
            self._revocations[member.id] = self._deadline_in(now, member.rebalance_timeout)

    def start_sessions(self, now: int, session: int) -> None:
        """Start the sessions of the members that were loaded from the log."""
        for member in self.members.values():
            self._renew_timers(now, member, session)

    def expired(self, now: int) -> GroupChanges | None:
        """Return the changes that remove members whose session or revocation has timed out, or None."""
        timers = (self._sessions, self._revocations)
        overdue = dict.fromkeys(name for due in timers for name, when in due.items() if when <= now)
        present = [name for name in overdue if name in self.members]
        for due in timers:
            for name in overdue:
                due.pop(name, None)
        for name in overdue.keys() - present:
            self._acls.pop(name, None)
        for name in present:
            # Expire the member again later, in case the removal cannot be stored.
            self._sessions[name] = now + ERROR_BACKOFF
        self.deadline = min((when for due in timers for when in due.values()), default=NEVER)
        return self.without(present) if present else None

    def _deadline_in(self, now: int, milliseconds: int) -> int:
        when = now + milliseconds * MILLISECOND
        self.deadline = min(self.deadline, when)
        return when

    # ---- the interface shared with classic groups

    @property
    def state(self) -> str:
        if self.dead:
            return DEAD
        if not self.members:
            return EMPTY
        if self.epoch > self.assignment_epoch:
            return ASSIGNING
        done = all(not member.state and member.epoch == self.assignment_epoch for member in self.members.values())
        return STABLE if done else RECONCILING

    @property
    def idle(self) -> bool:
        """Whether the group has no members, and none that are about to join."""
        return not (self.members or self.busy or self.waiting or self.dead)

    @property
    def expires(self) -> bool:
        """Whether unused offsets may expire now."""
        return not self.busy

    def consumes(self, topic: str) -> bool:
        """Return whether the offsets of ``topic`` are in use. A regular expression is assumed to match any topic."""
        return any(topic in member.topics or member.regex for member in self.members.values())

    def check_commit(
        self,
        member_id: str,
        instance_id: str | None,
        epoch: int,
        partitions: Iterable[TopicIdPartition],
        *,
        transactional: bool = False,
    ) -> None:
        """Raise KafkaError unless the member may commit offsets for all of ``partitions``.

        The request may carry an older member epoch, if the member has owned the partitions ever since that epoch
        (KIP-1251).
        """
        if self.dead:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        anonymous = epoch < 0 and not member_id and instance_id is None
        if (epoch < 0 and not self.members) or (anonymous and transactional):
            return
        member = self._existing(member_id)
        if epoch != member.epoch and not all(
            member.owned_since.get(topic_partition, member.epoch) <= epoch < member.epoch
            for topic_partition in partitions
        ):
            raise KafkaError(ErrorCode.STALE_MEMBER_EPOCH if member.classic is None else ErrorCode.ILLEGAL_GENERATION)

    def check_fetch(self, member_id: str | None, epoch: int) -> None:
        """Raise KafkaError unless a client with this member id and epoch may fetch offsets."""
        if (member_id is not None or epoch >= 0) and epoch != self._existing(member_id or "").epoch:
            raise KafkaError(ErrorCode.STALE_MEMBER_EPOCH)

    def _existing(self, member_id: str) -> ConsumerGroupMember:
        if member_id not in self.members:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        return self.members[member_id]

    def close(self, error: ErrorCode) -> None:
        """Fail all waiting requests, because the coordinator has moved or the group is being deleted."""
        self.dead = True
        self.deadline = NEVER
        while self.waiting:
            self.waiting.popleft()(error)

    def reopen(self) -> None:
        """Undo ``close`` after the deletion of the group has failed."""
        self.dead = False
