"""The rebalance of a classic group: how a generation ends, which members form the next, and what is stored of it.

::

    Empty               -> PreparingRebalance   a member joins
    PreparingRebalance  -> CompletingRebalance  all members have rejoined, or the rebalance has timed out
    PreparingRebalance  -> Empty                no member is left
    CompletingRebalance -> Stable               the leader's assignment is stored
    CompletingRebalance -> PreparingRebalance   a member joins, leaves or changes protocols, or the assignment fails
    Stable              -> PreparingRebalance   a member joins, leaves or changes protocols

The members join. The coordinator chooses a protocol that all of them support, and a leader. The leader computes the
assignment, and every member fetches its part with SyncGroup.
"""

from random import Random

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.coordinator.group.classic.events import Event, SendResponse, StoreGroup
from quorate.servers.kafka.coordinator.group.classic.members import NEVER, ClassicMember, ClassicMembers
from quorate.servers.kafka.coordinator.group.settings import GroupSettings
from quorate.servers.kafka.coordinator.group.subscription import CONSUMER, all_subscribed_topics
from quorate.servers.kafka.protocol import ErrorCode, Message

EMPTY = "Empty"
PREPARING_REBALANCE = "PreparingRebalance"
COMPLETING_REBALANCE = "CompletingRebalance"
STABLE = "Stable"
DEAD = "Dead"
"""The group is being deleted, or this broker is no longer its coordinator."""
_STATIC_RECHECK_MIN = 1 * SECOND
"""The minimum time between two checks whether a static member has rejoined.

A minimum is needed because clients may request a rebalance timeout of 0.
"""


class RebalanceStateMachine:
    """The state and the rebalance logic of ``ClassicGroup``. Times are nanoseconds of the monotonic clock."""

    __slots__ = (
        "_delay",
        "_events",
        "_join_deadline",
        "_new_member_added",
        "_previous_state",
        "_random",
        "_settings",
        "_sync_deadline",
        "_unsynced",
        "deadline",
        "generation",
        "id",
        "members",
        "pending",
        "protocol",
        "protocol_type",
        "since",
        "state",
        "subscribed",
    )

    def __init__(self, id: str, settings: GroupSettings, random: Random, now: int) -> None:
        self.id = id
        self.state = EMPTY
        self.since = now
        """The time at which ``state`` began."""
        self.generation = 0
        self.protocol_type: str | None = None
        """None for a group that only stores offsets."""
        self.protocol: str | None = None
        self.members = ClassicMembers()
        self.pending: dict[str, int] = {}
        """The ids given out with MEMBER_ID_REQUIRED, each with the time at which it expires."""
        self.subscribed: frozenset[str] | None = None
        """The subscribed topics. None if the members are not consumers, or their metadata cannot be read."""
        self.deadline = NEVER
        """The next time to call ``tick``. It may be too early, but never too late."""
        self._settings = settings
        self._random = random
        self._previous_state = DEAD
        """The state before ``state``."""
        self._delay = 0
        """Milliseconds by which the initial rebalance may still be delayed."""
        self._new_member_added = False
        self._join_deadline = NEVER
        self._sync_deadline = NEVER
        self._unsynced: set[str] = set()
        """The members that have not sent SyncGroup yet."""
        self._events: list[Event] = []

    def drain(self) -> list[Event]:
        """Return the events since the last call."""
        events = self._events
        self._events = []
        return events

    # ---- the group's record

    def record(self, assignments: dict[str, bytes] | None = None) -> Message:
        """Return the ``GroupMetadataValue`` without ``current_state_timestamp``, with new ``assignments`` if given."""
        protocol = self.protocol
        return {
            "protocol_type": self.protocol_type or "",
            "generation": self.generation,
            "protocol": protocol,
            "leader": self.members.leader,
            "members": [
                {
                    "member_id": member.id,
                    "group_instance_id": member.instance_id,
                    "client_id": member.client_id,
                    "client_host": member.host,
                    "rebalance_timeout": member.rebalance_timeout,
                    "session_timeout": member.session_timeout,
                    "subscription": member.metadata(protocol),
                    "assignment": member.assignment if assignments is None else assignments.get(member.id, b""),
                }
                for member in self.members.by_id.values()
            ],
        }

    def restore(self, now: int, value: Message, age: int) -> None:
        """Restore the group from its last record, whose state began ``age`` nanoseconds ago.

        Call ``start_sessions`` when the whole partition is loaded.
        """
        self.generation = value["generation"]
        self.protocol_type = value["protocol_type"] or None
        self.protocol = value["protocol"]
        self.members = ClassicMembers()
        for each in value["members"]:
            session = each["session_timeout"]
            rebalance = each["rebalance_timeout"]
            member = ClassicMember(
                each["member_id"],
                each["group_instance_id"],
                each["client_id"],
                each["client_host"],
                session if rebalance < 0 else rebalance,
                session,
                ((self.protocol or "", bytes(each["subscription"])),),
                bytes(each["assignment"]),
            )
            self.members.add(member)
        if value["leader"] in self.members.by_id:
            self.members.leader = value["leader"]
        self.state = STABLE if self.members else EMPTY
        self.since = now - age
        self.subscribed = self._subscriptions()

    def start_sessions(self, now: int) -> None:
        """Start the sessions of the restored members, and rebalance if the group is too large."""
        for member in self.members.by_id.values():
            self._renew_session(now, member)
        if len(self.members) > self._settings.max_size:
            self._prepare_rebalance(now)

    # ---- rebalances

    def _rebalance(self, now: int) -> None:
        if self.state == PREPARING_REBALANCE:
            self._complete_if_joined(now)
        else:
            self._prepare_rebalance(now)

    def _prepare_rebalance(self, now: int) -> None:
        """Enter PreparingRebalance, in which every member has to rejoin."""
        if self.state == COMPLETING_REBALANCE:
            self._reset(now, ErrorCode.REBALANCE_IN_PROGRESS)
        self._unsynced.clear()
        self._sync_deadline = NEVER
        first = self.state == EMPTY
        self._enter(PREPARING_REBALANCE, now)
        if first:
            delay = self._settings.initial_rebalance_delay
            self._new_member_added = False
            self._delay = max(self._rebalance_timeout() - delay, 0)
            self._join_deadline = self._deadline_in(now, delay)
        elif self._all_joined():
            self._complete_join(now)
        else:
            self._join_deadline = self._deadline_in(now, self._rebalance_timeout())

    def _complete_if_joined(self, now: int) -> None:
        # The initial rebalance waits for its whole delay, because more members may join.
        if self.state == PREPARING_REBALANCE and self._previous_state != EMPTY and self._all_joined():
            self._complete_join(now)

    def _on_join_timeout(self, now: int) -> None:
        if self._previous_state == EMPTY and self._new_member_added and self._delay:
            self._new_member_added = False
            delay = min(self._settings.initial_rebalance_delay, self._delay)
            self._delay -= delay
            self._join_deadline = self._deadline_in(now, delay)
        else:
            self._complete_join(now)

    def _complete_join(self, now: int) -> None:
        """Start the next generation with the members that have joined, and the static ones, which may be restarting."""
        self._join_deadline = NEVER
        members = self.members
        for member in [each for each in members.by_id.values() if each.joining is None and each.instance_id is None]:
            members.remove(member.id)
        if not members.elect_joined() and members:
            self._join_deadline = self._deadline_in(
                now, max(self._rebalance_timeout(), _STATIC_RECHECK_MIN // MILLISECOND)
            )
            return
        self.generation += 1
        if not members:
            self.protocol = None
            self.subscribed = self._subscriptions()
            self._enter(EMPTY, now)
            # Ignore a failure of this write. The next coordinator would load the old members, which soon time out.
            self._events.append(StoreGroup(self.record(), lambda later, error: None))
            return
        self.protocol = members.choose_protocol()
        self.subscribed = self._subscriptions()
        self._enter(COMPLETING_REBALANCE, now)
        for member in members.by_id.values():
            request = member.joining
            if request is not None:
                members.set_joining(member, None)
                self._events.append(SendResponse(request, self._join_response(member)))
            member.is_new = False
            self._renew_session(now, member)
            self._unsynced.add(member.id)
        self._sync_deadline = self._deadline_in(now, self._rebalance_timeout())

    def _reset(self, now: int, error: ErrorCode) -> None:
        """Abandon the generation. Members that wait for their assignment get ``error``."""
        for member in self.members.by_id.values():
            member.assignment = b""
            if member.syncing is not None:
                self._events.append(SendResponse(member.syncing, {"error_code": error}))
                member.syncing = None
                self._renew_session(now, member)

    def _all_joined(self) -> bool:
        return self.members.joining == len(self.members) and not self.pending

    def _rebalance_timeout(self) -> int:
        return max((member.rebalance_timeout for member in self.members.by_id.values()), default=0)

    def _subscriptions(self) -> frozenset[str] | None:
        if self.protocol_type != CONSUMER:
            return None
        try:
            return all_subscribed_topics(member.metadata(self.protocol) for member in self.members.by_id.values())
        except RemoteProtocolError:
            return None

    # ---- responses and deadlines

    def _join_response(self, member: ClassicMember) -> Message:
        """Return a member's JoinGroup response. Only the leader gets the list of members."""
        leads = member.id == self.members.leader
        return {
            "generation_id": self.generation,
            "protocol_type": self.protocol_type,
            "protocol_name": self.protocol,
            "leader": self.members.leader,
            "member_id": member.id,
            "members": self.members.describe_members(self.protocol) if leads else [],
        }

    def _enter(self, state: str, now: int) -> None:
        self._previous_state = self.state
        self.state = state
        self.since = now

    def _renew_session(self, now: int, member: ClassicMember) -> None:
        member.deadline = self._deadline_in(now, member.session_timeout)

    def _deadline_in(self, now: int, milliseconds: int) -> int:
        when = now + milliseconds * MILLISECOND
        if when < self.deadline:
            self.deadline = when
        return when
