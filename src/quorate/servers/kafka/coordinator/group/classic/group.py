"""A group of the classic protocol: a state machine for the requests of members and administrators, without I/O.

Times are nanoseconds of the monotonic clock. ``drain`` returns the responses to send and the records to store. The
rules, the order of the checks and the error codes are those of Kafka's ``GroupMetadataManager``, with these
differences:

* When a member repeats a request, the earlier one gets REBALANCE_IN_PROGRESS. Kafka never responds to it, because it
  reads nothing more from that connection.
* When a member is rejected because the group is full, the other members no longer wait for it.
* A group that no member has joined yet is not stored.
* A member that gives up before it has joined causes no rebalance.
"""

from uuid import UUID

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.group.classic.events import JoinRequest, SendResponse, StoreGroup
from quorate.servers.kafka.coordinator.group.classic.members import NEVER, ClassicMember
from quorate.servers.kafka.coordinator.group.classic.rebalance import (
    COMPLETING_REBALANCE,
    DEAD,
    EMPTY,
    PREPARING_REBALANCE,
    STABLE,
    RebalanceStateMachine,
)
from quorate.servers.kafka.coordinator.group.subscription import CONSUMER
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message
from quorate.servers.kafka.timings import NEW_MEMBER_TIMEOUT

MEMBER_ID_REQUIRED = 4
"""From this version of JoinGroup on, a new member must rejoin with the id it is given (KIP-394).

A client that gives up then leaves no stale member behind.
"""
SKIP_ASSIGNMENT = 9
"""From this version of JoinGroup on, a returning static leader can lead without computing an assignment (KIP-814)."""


class ClassicGroup(RebalanceStateMachine):
    """A classic group's request handling and session expiry. The base class runs the rebalances."""

    __slots__ = ()

    # ---- JoinGroup

    def join(self, now: int, join: JoinRequest) -> None:
        """Handle a JoinGroup. The response comes as an event, possibly only when the rebalance completes."""
        member_id = join.member_id
        if self.state == DEAD:
            self._reject_join(join, member_id, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        elif not self._has_room(member_id):
            self._reject_join(join, "", ErrorCode.GROUP_MAX_SIZE_REACHED)
            self._remove(member_id, ErrorCode.GROUP_MAX_SIZE_REACHED)
            self._complete_if_joined(now)
        elif not self._supports(join):
            self._reject_join(join, member_id, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        elif not member_id:
            self._join_new(now, join)
        elif member_id in self.pending and join.instance_id not in self.members.static:
            self._add(now, join, member_id)
        else:
            try:
                member = self.members.check(member_id, join.instance_id)
            except KafkaError as error:
                self._reject_join(join, member_id, error.code)
            else:
                self._rejoin(now, join, member)

    def _join_new(self, now: int, join: JoinRequest) -> None:
        instance_id = join.instance_id
        prefix = join.client_id if instance_id is None else instance_id
        member_id = f"{prefix}-{UUID(int=self._random.getrandbits(128), version=4)}"
        if instance_id is not None and instance_id in self.members.static:
            self._replace_static_member(now, join, self.members.by_id[self.members.static[instance_id]], member_id)
        elif instance_id is None and join.version >= MEMBER_ID_REQUIRED:
            self.pending[member_id] = self._deadline_in(now, join.session_timeout)
            self._reject_join(join, member_id, ErrorCode.MEMBER_ID_REQUIRED)
        else:
            self._add(now, join, member_id)

    def _add(self, now: int, join: JoinRequest, member_id: str) -> None:
        self.pending.pop(member_id, None)
        if not self.members:
            self.protocol_type = join.protocol_type
        member = ClassicMember(
            member_id,
            join.instance_id,
            join.client_id,
            join.host,
            join.rebalance_timeout,
            join.session_timeout,
            join.protocols,
        )
        member.is_new = True
        member.deadline = self._deadline_in(now, NEW_MEMBER_TIMEOUT // MILLISECOND)
        self.members.add(member, join.request)
        self._new_member_added = True
        self._rebalance(now)

    def _rejoin(self, now: int, join: JoinRequest, member: ClassicMember) -> None:
        unchanged = join.protocols == member.protocols
        # The leader of a stable group rejoins when topics have changed, which requires a new assignment.
        if unchanged and (
            self.state == COMPLETING_REBALANCE or (self.state == STABLE and member.id != self.members.leader)
        ):
            self._events.append(SendResponse(join.request, self._join_response(member)))
        else:
            self._update(join, member)
            self._rebalance(now)

    def _replace_static_member(self, now: int, join: JoinRequest, member: ClassicMember, member_id: str) -> None:
        """Give a new member id to a static member that rejoins without one, and fence the holder of the old id."""
        old_id, old_leader = member.id, self.members.leader
        old_protocols, old_timeouts = member.protocols, (member.rebalance_timeout, member.session_timeout)
        self._fail_pending_requests(member, ErrorCode.FENCED_INSTANCE_ID)
        self.members.rename(member, member_id)
        if old_id in self._unsynced:
            self._unsynced.remove(old_id)
            self._unsynced.add(member_id)
        self._update(join, member)
        self._renew_session(now, member)
        if self.state == PREPARING_REBALANCE:
            self._complete_if_joined(now)
            return
        if self.state == COMPLETING_REBALANCE or self.members.choose_protocol() != self.protocol:
            # Rebalance, because the leader may be assigning partitions to the old member id right now, or has assigned
            # them under another protocol.
            self._prepare_rebalance(now)
            return

        def stored(later: int, error: ErrorCode) -> None:
            if self.state != STABLE or member.joining is not join.request:
                return
            self.members.set_joining(member, None)
            self._renew_session(later, member)
            if error:
                self.members.set_protocols(member, old_protocols)
                member.rebalance_timeout, member.session_timeout = old_timeouts
                self.members.rename(member, old_id)
                self._reject_join(join, "", error)
                return
            response = self._join_response(member)
            if join.version >= SKIP_ASSIGNMENT:
                response["skip_assignment"] = self.members.leader == member_id
            else:
                # Report the old leader id. A client that sees itself as the leader would compute an assignment, which
                # would be ignored.
                response["leader"] = old_leader
                response["members"] = []
            self._events.append(SendResponse(join.request, response))

        self._events.append(StoreGroup(self.record(), stored))

    def _update(self, join: JoinRequest, member: ClassicMember) -> None:
        if member.joining is not None:
            self._events.append(SendResponse(member.joining, _join_error(member.id, ErrorCode.REBALANCE_IN_PROGRESS)))
        self.members.set_protocols(member, join.protocols)
        member.rebalance_timeout = join.rebalance_timeout
        member.session_timeout = join.session_timeout
        self.members.set_joining(member, join.request)

    def _has_room(self, member_id: str) -> bool:
        """Return whether the group has room for this member."""
        max_size = self._settings.max_size
        member = self.members.by_id.get(member_id)
        if self.state == EMPTY:
            return True
        if self.state == PREPARING_REBALANCE:
            # Only members that have rejoined count. If the limit was lowered, the last ones to rejoin are dropped.
            return (member is not None and member.joining is not None) or self.members.joining < max_size
        return member is not None or len(self.members) < max_size

    def _supports(self, join: JoinRequest) -> bool:
        if not self.members:
            return bool(join.protocol_type and join.protocols)
        return join.protocol_type == self.protocol_type and self.members.supports_any(join.protocols)

    def _reject_join(self, join: JoinRequest, member_id: str, error: ErrorCode) -> None:
        self._events.append(SendResponse(join.request, _join_error(member_id, error)))

    # ---- SyncGroup

    def sync(
        self,
        now: int,
        request: object,
        member_id: str,
        instance_id: str | None,
        generation: int,
        protocol_type: str | None,
        protocol: str | None,
        assignments: dict[str, bytes],
    ) -> None:
        """Handle a SyncGroup. The leader's request has the ``assignments``, by member id.

        Raises:
            KafkaError: The error code for the response.
        """
        member = self._check(member_id, instance_id, generation)
        valid_protocols = [None, self.protocol]
        if self.state == PREPARING_REBALANCE:
            # The member may have joined just before a downgrade. A consumer group gives each member its first protocol.
            valid_protocols.append(member.protocols[0][0])
        if protocol_type not in (None, self.protocol_type) or protocol not in valid_protocols:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        if self.state == PREPARING_REBALANCE:
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
        self._unsynced.discard(member_id)
        if not self._unsynced:
            self._sync_deadline = NEVER
        if self.state == STABLE:
            self._events.append(SendResponse(request, self._sync_response(member)))
            return
        if member.syncing is not None:
            self._events.append(SendResponse(member.syncing, {"error_code": ErrorCode.REBALANCE_IN_PROGRESS}))
        member.syncing = request
        if member_id != self.members.leader:
            return

        def stored(later: int, error: ErrorCode) -> None:
            if self.state != COMPLETING_REBALANCE or self.generation != generation:
                return
            if error:
                self._reset(later, error)
                self._prepare_rebalance(later)
                return
            self._enter(STABLE, later)
            for each in self.members.by_id.values():
                each.assignment = assignments.get(each.id, b"")
                if each.syncing is not None:
                    self._events.append(SendResponse(each.syncing, self._sync_response(each)))
                    each.syncing = None
                    self._renew_session(later, each)

        self._events.append(StoreGroup(self.record(assignments), stored))

    def _sync_response(self, member: ClassicMember) -> Message:
        return {
            "protocol_type": self.protocol_type,
            "protocol_name": self.protocol,
            "assignment": member.assignment,
        }

    # ---- Heartbeat, LeaveGroup, OffsetCommit

    def heartbeat(self, now: int, member_id: str, instance_id: str | None, generation: int) -> None:
        """Renew the member's session. Raises KafkaError with the error code for the response."""
        self._renew_session(now, self._check(member_id, instance_id, generation))
        if self.state == PREPARING_REBALANCE:
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)

    def leave(self, now: int, leaving: list[tuple[str, str | None]]) -> list[ErrorCode]:
        """Remove members, and return an error code for each.

        Args:
            now: The current time.
            leaving: The member id and ``group.instance.id`` of each member. An administrator can remove a static member
                without knowing its member id.

        Raises:
            KafkaError: The whole request fails.
        """
        if self.state == DEAD:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        codes = []
        before = len(self.members)
        for member_id, instance_id in leaving:
            try:
                if not member_id and instance_id is not None:
                    member_id = self.members.static.get(instance_id, "")
                if member_id not in self.pending:
                    self.members.check(member_id, instance_id)
            except KafkaError as error:
                codes.append(error.code)
            else:
                self._remove(member_id, ErrorCode.UNKNOWN_MEMBER_ID)
                codes.append(ErrorCode.NONE)
        if len(self.members) < before:
            self._rebalance(now)
        else:
            self._complete_if_joined(now)
        return codes

    def check_commit(
        self, now: int, member_id: str, instance_id: str | None, generation: int, *, transactional: bool = False
    ) -> None:
        """Raise KafkaError unless offsets may be committed. A commit outside a transaction renews the session."""
        if self.state == DEAD:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        if generation < 0 and self.state == EMPTY:
            return
        if generation >= 0 or member_id or instance_id is not None:
            member = self._check(member_id, instance_id, generation)
            if not transactional:
                if self.state == COMPLETING_REBALANCE:
                    raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
                self._renew_session(now, member)
        elif not transactional:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)

    def _check(self, member_id: str, instance_id: str | None, generation: int) -> ClassicMember:
        """Return the member. Raises KafkaError if the group is dead, or the member or its generation is invalid."""
        if self.state == DEAD:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        member = self.members.check(member_id, instance_id)
        if generation != self.generation:
            raise KafkaError(ErrorCode.ILLEGAL_GENERATION)
        return member

    def _remove(self, member_id: str, error: ErrorCode) -> None:
        self.pending.pop(member_id, None)
        member = self.members.by_id.get(member_id)
        if member is not None:
            self._fail_pending_requests(member, error)
            self.members.remove(member_id)
            self._unsynced.discard(member_id)

    def _fail_pending_requests(self, member: ClassicMember, error: ErrorCode) -> None:
        """Respond to the member's pending JoinGroup and SyncGroup with ``error``."""
        if member.joining is not None:
            self._events.append(SendResponse(member.joining, _join_error("", error)))
            self.members.set_joining(member, None)
        if member.syncing is not None:
            self._events.append(SendResponse(member.syncing, {"error_code": error}))
            member.syncing = None

    # ---- timeouts

    def tick(self, now: int) -> None:
        """Handle the join timeout, the sync timeout and expired sessions, and compute the next ``deadline``."""
        if now < self.deadline:
            return
        if self._join_deadline <= now:
            self._on_join_timeout(now)
        if self._sync_deadline <= now:
            self._sync_deadline = NEVER
            for member_id in sorted(self._unsynced):
                self._remove(member_id, ErrorCode.UNKNOWN_MEMBER_ID)
            self._prepare_rebalance(now)
        for member_id in [each for each, due in self.pending.items() if due <= now]:
            del self.pending[member_id]
            self._complete_if_joined(now)
        for member in [each for each in self.members.by_id.values() if each.deadline <= now]:
            if not member.is_new and (member.joining is not None or member.syncing is not None):
                # The member is waiting for the coordinator. Its session restarts with the response.
                member.deadline = NEVER
            elif member.deadline <= now and member.id in self.members.by_id:
                self._remove(member.id, ErrorCode.UNKNOWN_MEMBER_ID)
                self._rebalance(now)
        self.deadline = min(
            self._join_deadline,
            self._sync_deadline,
            min(self.pending.values(), default=NEVER),
            min((member.deadline for member in self.members.by_id.values()), default=NEVER),
        )

    def release(self) -> list[tuple[str, object]]:
        """Return the pending JoinGroup requests with their member ids. The group will not respond to them."""
        waiting = [(member.id, member.joining) for member in self.members.by_id.values() if member.joining is not None]
        for member in self.members.by_id.values():
            self.members.set_joining(member, None)
        return waiting

    def close(self, error: ErrorCode) -> None:
        """Fail all pending requests, because the coordinator has moved or the group is being deleted."""
        for member in self.members.by_id.values():
            self._fail_pending_requests(member, error)
        self._previous_state = self.state
        self.state = DEAD
        self.deadline = NEVER

    def reopen(self) -> None:
        """Undo ``close`` after the deletion of the group has failed."""
        self.state = self._previous_state

    def rebalance(self, now: int) -> None:
        """Start a rebalance, so that every member has to rejoin."""
        self._rebalance(now)

    # ---- administration

    def consumes(self, topic: str) -> bool:
        """Return whether the offsets of ``topic`` are in use. Consumers with unreadable metadata may use any topic."""
        return self.protocol_type == CONSUMER if self.subscribed is None else topic in self.subscribed

    @property
    def expires(self) -> bool:
        """Whether unused offsets may expire now."""
        return (
            self.protocol_type is None or self.state == EMPTY or (self.state == STABLE and self.subscribed is not None)
        )

    def describe_group(self) -> Message:
        """Return the group's ``DescribedGroup`` entry."""
        stable = self.state == STABLE
        return {
            "group_id": self.id,
            "group_state": self.state,
            "protocol_type": self.protocol_type or "",
            "protocol_data": (self.protocol or "") if stable else "",
            "members": [
                {
                    "member_id": member.id,
                    "group_instance_id": member.instance_id,
                    "client_id": member.client_id,
                    "client_host": member.host,
                    "member_metadata": member.metadata(self.protocol) if stable else b"",
                    "member_assignment": member.assignment,
                }
                for member in self.members.by_id.values()
            ],
        }


def _join_error(member_id: str, error: ErrorCode) -> Message:
    """Return the response to a failed JoinGroup."""
    return {"error_code": error, "member_id": member_id}
