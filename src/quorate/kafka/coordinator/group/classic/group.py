"""One group of the classic protocol: what its members and administrators ask of it. A state machine without I/O.

Times come in as nanoseconds of the monotonic clock; what is to be answered or stored comes out of ``drain``. The rules, the order of the checks and the codes are
Kafka's (``GroupMetadataManager``). Ours differ in this:

* A request that its member has repeated is answered with REBALANCE_IN_PROGRESS. Kafka never answers it, because it reads nothing more from that connection.
* When a member is turned away because the group is full, the others no longer wait for it.
* A group that nobody has joined yet is not stored.
* A member that gives up before it has joined causes no rebalance.
"""

from uuid import UUID

from quorate.kafka.coordinator.group.classic.events import JoinRequest, SendResponse, StoreGroup
from quorate.kafka.coordinator.group.classic.members import NEVER, ClassicMember
from quorate.kafka.coordinator.group.classic.rebalance import (
    COMPLETING_REBALANCE,
    DEAD,
    EMPTY,
    PREPARING_REBALANCE,
    STABLE,
    RebalanceStateMachine,
)
from quorate.kafka.coordinator.group.subscription import CONSUMER
from quorate.kafka.protocol import ErrorCode, KafkaError, Message

NEW_MEMBER_TIMEOUT = 300_000
"""Milliseconds for which the JoinGroup of a new member waits. Without an id it sends no heartbeats: only time tells that it is gone."""
MEMBER_ID_REQUIRED = 4
"""From this version of JoinGroup on, a new member is sent back once with its id, so that a client that gives up leaves no ghost."""
SKIP_ASSIGNMENT = 9
"""From this version of JoinGroup on, a returning static leader can be told that it leads and need not assign."""


class ClassicGroup(RebalanceStateMachine):
    __slots__ = ()

    # ---- JoinGroup

    def join(self, now: int, join: JoinRequest) -> None:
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
        member.deadline = self._deadline_in(now, NEW_MEMBER_TIMEOUT)
        self.members.add(member, join.request)
        self._new_member_added = True
        self._rebalance(now)

    def _rejoin(self, now: int, join: JoinRequest, member: ClassicMember) -> None:
        unchanged = join.protocols == member.protocols
        # In a stable group the leader joins again when topics have changed: then everything is to be assigned anew.
        if unchanged and (
            self.state == COMPLETING_REBALANCE or (self.state == STABLE and member.id != self.members.leader)
        ):
            self._events.append(SendResponse(join.request, self._join_response(member)))
        else:
            self._update(join, member)
            self._rebalance(now)

    def _replace_static_member(self, now: int, join: JoinRequest, member: ClassicMember, member_id: str) -> None:
        """A static member came back without its member id: it gets a new one, and the process that has the old one is fenced."""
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
            # The leader may be assigning to the old member id right now, or assigned by another protocol.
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
                # A client that is told that it leads would assign, and nobody would take that assignment.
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
        """Whether the group has room."""
        max_size = self._settings.max_size
        member = self.members.by_id.get(member_id)
        if self.state == EMPTY:
            return True
        if self.state == PREPARING_REBALANCE:
            # Those that wait count: a group whose limit was lowered loses the members that come last.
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
        """``assignments``: by member id, of the leader's request. Raises KafkaError, whose code is the answer."""
        member = self._check(member_id, instance_id, generation)
        if protocol_type not in (None, self.protocol_type) or protocol not in (None, self.protocol):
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
        """Raises KafkaError, whose code is the answer."""
        self._renew_session(now, self._check(member_id, instance_id, generation))
        if self.state == PREPARING_REBALANCE:
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)

    def leave(self, now: int, leaving: list[tuple[str, str | None]]) -> list[ErrorCode]:
        """``leaving``: member id and group.instance.id of each; an administrator removes a static member without knowing its member id.

        Raises KafkaError if the whole request fails.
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
        """Whether offsets may be committed; a member's session goes on. Raises KafkaError."""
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
        """Raises KafkaError."""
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
        """Answer what waits."""
        if member.joining is not None:
            self._events.append(SendResponse(member.joining, _join_error("", error)))
            self.members.set_joining(member, None)
        if member.syncing is not None:
            self._events.append(SendResponse(member.syncing, {"error_code": error}))
            member.syncing = None

    # ---- time

    def tick(self, now: int) -> None:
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
                # It waits for us, not we for it. Its session goes on with the answer.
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
        """The JoinGroup requests that wait, with their members' ids: the group does not answer them any more."""
        waiting = [(member.id, member.joining) for member in self.members.by_id.values() if member.joining is not None]
        for member in self.members.by_id.values():
            self.members.set_joining(member, None)
        return waiting

    def close(self, error: ErrorCode) -> None:
        """This broker coordinates the group no longer, or the group is being deleted: whoever waits is told."""
        for member in self.members.by_id.values():
            self._fail_pending_requests(member, error)
        self._previous_state = self.state
        self.state = DEAD
        self.deadline = NEVER

    def reopen(self) -> None:
        """The group could not be deleted."""
        self.state = self._previous_state

    def rebalance(self, now: int) -> None:
        """Every member has to join again."""
        self._rebalance(now)

    # ---- for administrators

    def consumes(self, topic: str) -> bool:
        """Whether the offsets of ``topic`` are in use. A group of consumers that cannot be understood may use any."""
        return self.protocol_type == CONSUMER if self.subscribed is None else topic in self.subscribed

    @property
    def expires(self) -> bool:
        """Whether offsets that are not in use may expire now."""
        return (
            self.protocol_type is None or self.state == EMPTY or (self.state == STABLE and self.subscribed is not None)
        )

    def describe_group(self) -> Message:
        """A ``DescribedGroup``."""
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
    """The answer to a JoinGroup that fails."""
    return {"error_code": error, "member_id": member_id}
