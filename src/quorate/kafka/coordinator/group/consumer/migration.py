"""Members of the classic protocol in a group whose coordinator assigns, so that a rolling change of ``group.protocol`` stops nobody (KIP-848, "online migration").

A classic group becomes one of consumers when the first member with the newer protocol comes, and a classic one again when the last of them has gone. In between, a classic member is never the
leader: JoinGroup takes it a step further, as a heartbeat does the others, and SyncGroup tells what it has.
"""

from typing import TYPE_CHECKING
from uuid import UUID

from quorate.errors import RemoteProtocolError
from quorate.kafka.coordinator.group.classic import MEMBER_ID_REQUIRED, ClassicGroup
from quorate.kafka.coordinator.group.consumer.group import Beat, Changes, ConsumerGroup
from quorate.kafka.coordinator.group.consumer.members import UNREVOKED, Classic, ConsumerMember
from quorate.kafka.coordinator.group.consumer.topics import Topics
from quorate.kafka.coordinator.group.events import Join
from quorate.kafka.coordinator.group.subscription import CONSUMER
from quorate.kafka.network.request import Request
from quorate.kafka.protocol import ErrorCode, KafkaError, Message, pack, unpack

if TYPE_CHECKING:
    from quorate.kafka.coordinator.group.coordinator import GroupCoordinator
    from quorate.kafka.coordinator.group.shard import Shard

_SUBSCRIPTION = ("ConsumerProtocolSubscription",)
_ASSIGNMENT = ("ConsumerProtocolAssignment",)
_ASSIGNMENT_NEWEST = 3
SEVERAL_LEAVE = 3
"""From this version of LeaveGroup on, several members may leave at once."""

Leaving = list[tuple[str, str | None]]
"""Member id and ``group.instance.id`` of each."""


def upgrade(group: ClassicGroup, topics: Topics) -> Changes:
    """What makes a new group of consumers out of ``group``. Raises RemoteProtocolError if its members are no consumers."""
    changes = Changes()
    changes.epoch = changes.assignment_epoch = group.generation
    for each in group.members.by_id.values():
        subscription = unpack(_SUBSCRIPTION, each.protocols[0][1])[2]
        assigned = unpack(_ASSIGNMENT, each.assignment)[2]["assigned_partitions"] if each.assignment else []
        places = topics.places(assigned)
        changes.targets[each.id] = places
        changes.members[each.id] = ConsumerMember(
            each.id,
            group.generation,
            group.generation,
            assigned=places,
            instance_id=each.instance_id,
            rack=subscription["rack_id"],
            client_id=each.client_id,
            host=each.host,
            topics=tuple(sorted(set(subscription["topics"]))),
            rebalance_timeout=each.rebalance_timeout,
            classic=Classic(each.session_timeout, each.protocols),
        )
    return changes


def downgrade(group: ConsumerGroup, topics: Topics) -> Message:
    """``GroupMetadataValue`` of the classic group that ``group`` becomes, without the time."""
    members = [(member, member.classic) for member in group.members.values() if member.classic is not None]
    protocol = next(name for name, _ in members[0][1].protocols if group.supports(CONSUMER, (name,)))
    return {
        "protocol_type": CONSUMER,
        # Of those who have the last one, so that they are asked to join again, and not told that they are late.
        "generation": max(member.epoch for member, _ in members),
        "protocol": protocol,
        "leader": members[0][0].id,
        "members": [
            {
                "member_id": member.id,
                "group_instance_id": member.instance_id,
                "client_id": member.client_id,
                "client_host": member.host,
                "rebalance_timeout": member.rebalance_timeout,
                "session_timeout": classic.session_timeout,
                "subscription": dict(classic.protocols)[protocol],
                "assignment": _assignment(member, classic, topics),
            }
            for member, classic in members
        ],
    }


def _assignment(member: ConsumerMember, classic: Classic, topics: Topics) -> bytes:
    """As the leader of a classic group would tell the member."""
    version = min(int.from_bytes(classic.protocols[0][1][:2]), _ASSIGNMENT_NEWEST)
    rows = [{"topic": name, "partitions": numbers} for name, numbers in topics.names(member.assigned).items()]
    return pack(_ASSIGNMENT[0], version, {"assigned_partitions": rows})


def answer_leave(request: Request, leaving: Leaving, codes: list[ErrorCode]) -> None:
    if request.header.version < SEVERAL_LEAVE:
        request.answer({"error_code": codes[0]})
        return
    rows = [
        {"member_id": member_id, "group_instance_id": instance_id, "error_code": code}
        for (member_id, instance_id), code in zip(leaving, codes, strict=True)
    ]
    request.answer({"members": rows})


class Mixing:
    """JoinGroup, SyncGroup, Heartbeat and LeaveGroup of a group whose coordinator assigns; each is called when the group is free."""

    def __init__(self, coordinator: "GroupCoordinator") -> None:
        self._coordinator = coordinator
        self._env = coordinator.env

    def join(self, request: Request, join: Join, shard: "Shard", group: ConsumerGroup, code: ErrorCode) -> None:
        member_id = join.member_id
        try:
            _check(code)
            if not group.supports(join.protocol_type, [name for name, _ in join.protocols]):
                raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
            new = not member_id
            if new:
                prefix = join.client_id if join.instance_id is None else join.instance_id
                member_id = f"{prefix}-{UUID(int=self._env.random.getrandbits(128), version=4)}"
                if join.instance_id is None and join.version >= MEMBER_ID_REQUIRED:
                    raise KafkaError(ErrorCode.MEMBER_ID_REQUIRED)
            beat = self._beat(join, member_id, new=new)
            settings = self._coordinator.settings
            changes, member = group.heartbeat(
                self._env.now(), beat, self._coordinator.topics, join.session_timeout, settings.max_consumers
            )
        except KafkaError as error:
            request.answer({"error_code": error.code, "member_id": member_id})
            return
        answer = {
            "member_id": member.id,
            "generation_id": member.epoch,
            "protocol_type": CONSUMER,
            "protocol_name": join.protocols[0][0],
        }

        def answered(code: ErrorCode) -> None:
            request.answer({"error_code": code, "member_id": member_id} if code else answer)

        if changes:
            shard.change(group, changes, answered)
        else:
            answered(ErrorCode.NONE)
            shard.settle(group)

    def _beat(self, join: Join, member_id: str, *, new: bool) -> Beat:
        """Raises KafkaError."""
        try:
            subscription = unpack(_SUBSCRIPTION, join.protocols[0][1])[2]
        except RemoteProtocolError:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL) from None
        return Beat(
            member_id,
            0 if new else 1,
            join.instance_id,
            join.client_id,
            join.host,
            subscription["rack_id"],
            join.rebalance_timeout,
            tuple(sorted(set(subscription["topics"]))),
            None,
            None,
            self._coordinator.topics.places(subscription["owned_partitions"]),
            Classic(join.session_timeout, join.protocols),
        )

    def sync(self, request: Request, shard: "Shard", group: ConsumerGroup, code: ErrorCode) -> None:
        message = request.message
        protocol_type, protocol = message["protocol_type"], message["protocol_name"]
        try:
            _check(code)
            member = group.classic_member(message["member_id"], message["group_instance_id"], message["generation_id"])
            assert member.classic is not None
            chosen = member.classic.protocols[0][0]
            if protocol_type not in (None, CONSUMER) or protocol not in (None, chosen):
                raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
            if group.epoch > member.epoch and member.state != UNREVOKED:
                raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
        except KafkaError as error:
            request.answer({"error_code": error.code})
            return
        assignment = _assignment(member, member.classic, self._coordinator.topics)
        request.answer({"protocol_type": CONSUMER, "protocol_name": chosen, "assignment": assignment})

    def heartbeat(self, request: Request, shard: "Shard", group: ConsumerGroup, code: ErrorCode) -> None:
        message = request.message
        try:
            _check(code)
            member = group.classic_member(message["member_id"], message["group_instance_id"], message["generation_id"])
            group.classic_heartbeat(self._env.now(), member)
        except KafkaError as error:
            code = error.code
        shard.settle(group)
        request.answer({"error_code": code})

    def leave(self, request: Request, leaving: Leaving, shard: "Shard", group: ConsumerGroup, code: ErrorCode) -> None:
        if code:
            request.answer({"error_code": code})
            return
        codes: list[ErrorCode] = []
        gone: dict[str, None] = {}
        for member_id, instance_id in leaving:
            try:
                if not member_id and instance_id is not None:
                    member_id = group.static.get(instance_id, "")
                gone[group.classic_member(member_id, instance_id, None).id] = None
                codes.append(ErrorCode.NONE)
            except KafkaError as error:
                codes.append(error.code)

        def answered(code: ErrorCode) -> None:
            if code:
                request.answer({"error_code": code})
            else:
                answer_leave(request, leaving, codes)

        if gone:
            shard.change(group, group.without(list(gone)), answered)
        else:
            answered(ErrorCode.NONE)


def _check(code: ErrorCode) -> None:
    """Raises KafkaError."""
    if code:
        raise KafkaError(code)
