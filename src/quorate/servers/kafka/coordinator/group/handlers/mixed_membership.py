"""JoinGroup, SyncGroup, Heartbeat and LeaveGroup from classic members of a consumer group (KIP-848).

``consumer.migration`` describes how a group comes to have members of both protocols.
"""

from uuid import UUID

from quorate.common.environment import Environment
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.coordinator.group.classic.events import JoinRequest
from quorate.servers.kafka.coordinator.group.classic.group import MEMBER_ID_REQUIRED
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup, MemberHeartbeat
from quorate.servers.kafka.coordinator.group.consumer.members import UNREVOKED, ClassicMemberMetadata
from quorate.servers.kafka.coordinator.group.consumer.migration import SUBSCRIPTION_SCHEMA, classic_assignment
from quorate.servers.kafka.coordinator.group.consumer.topics import TopicResolver
from quorate.servers.kafka.coordinator.group.settings import GroupSettings
from quorate.servers.kafka.coordinator.group.shard import GroupShard
from quorate.servers.kafka.coordinator.group.subscription import CONSUMER
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, unpack

BATCHED_LEAVE_FROM = 3
"""From this version of LeaveGroup on, several members can leave in one request."""

Leaving = list[tuple[str, str | None]]
"""The member id and ``group.instance.id`` of each member that leaves."""


def respond_to_leave(request: Request, leaving: Leaving, codes: list[ErrorCode]) -> None:
    """Send the LeaveGroup response, with one error code for each member."""
    if request.header.version < BATCHED_LEAVE_FROM:
        request.respond({"error_code": codes[0]})
        return
    rows = [
        {"member_id": member_id, "group_instance_id": instance_id, "error_code": code}
        for (member_id, instance_id), code in zip(leaving, codes, strict=True)
    ]
    request.respond({"members": rows})


class MixedMembership:
    """The classic membership requests on a consumer group.

    Each method is called when the group is not busy. ``code`` is an error if the group was closed first.
    """

    def __init__(self, env: Environment, settings: GroupSettings, topics: TopicResolver) -> None:
        self._env = env
        self._settings = settings
        self._topics = topics

    def _assignment_interval(self, group: ConsumerGroup) -> int:
        return self._settings.of_group(self._topics.image, group.id, "consumer.assignment.interval.ms")

    def join(
        self, request: Request, join: JoinRequest, shard: GroupShard, group: ConsumerGroup, code: ErrorCode
    ) -> None:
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
            heartbeat = self._as_heartbeat(join, member_id, new=new)
            max_size, interval = self._settings.max_consumers, self._assignment_interval(group)
            changes, member = group.heartbeat(
                self._env.now(), heartbeat, self._topics, join.session_timeout, max_size, interval
            )
        except KafkaError as error:
            request.respond({"error_code": error.code, "member_id": member_id})
            return
        response = {
            "member_id": member.id,
            "generation_id": member.epoch,
            "protocol_type": CONSUMER,
            "protocol_name": join.protocols[0][0],
        }

        def respond(code: ErrorCode) -> None:
            request.respond({"error_code": code, "member_id": member_id} if code else response)

        if changes:
            shard.change(group, changes, respond)
        else:
            respond(ErrorCode.NONE)
            shard.process_events(group)

    def _as_heartbeat(self, join: JoinRequest, member_id: str, *, new: bool) -> MemberHeartbeat:
        """Convert a JoinGroup to a heartbeat. Raises KafkaError if its subscription cannot be read."""
        try:
            subscription = unpack(SUBSCRIPTION_SCHEMA, join.protocols[0][1])[2]
        except RemoteProtocolError:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL) from None
        return MemberHeartbeat(
            member_id,
            0 if new else 1,
            instance_id=join.instance_id,
            client_id=join.client_id,
            host=join.host,
            rack=subscription["rack_id"],
            rebalance_timeout=join.rebalance_timeout,
            topics=tuple(sorted(set(subscription["topics"]))),
            regex=None,
            assignor=None,
            owned=self._topics.resolve_partitions(subscription["owned_partitions"]),
            classic=ClassicMemberMetadata(join.session_timeout, join.protocols),
        )

    def sync(self, request: Request, shard: GroupShard, group: ConsumerGroup, code: ErrorCode) -> None:
        message = request.message
        protocol_type, protocol = message["protocol_type"], message["protocol_name"]
        try:
            _check(code)
            member = group.classic_member(message["member_id"], message["group_instance_id"], message["generation_id"])
            assert member.classic is not None
            chosen = member.classic.protocols[0][0]
            if protocol_type not in (None, CONSUMER) or protocol not in (None, chosen):
                raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
            if group.is_behind(self._env.now(), member, self._assignment_interval(group)) and member.state != UNREVOKED:
                raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
        except KafkaError as error:
            request.respond({"error_code": error.code})
            return
        assignment = classic_assignment(member, member.classic, self._topics)
        request.respond({"protocol_type": CONSUMER, "protocol_name": chosen, "assignment": assignment})

    def heartbeat(self, request: Request, shard: GroupShard, group: ConsumerGroup, code: ErrorCode) -> None:
        message = request.message
        try:
            _check(code)
            member = group.classic_member(message["member_id"], message["group_instance_id"], message["generation_id"])
            group.classic_heartbeat(self._env.now(), member, self._assignment_interval(group))
        except KafkaError as error:
            code = error.code
        shard.process_events(group)
        request.respond({"error_code": code})

    def leave(
        self, request: Request, leaving: Leaving, shard: GroupShard, group: ConsumerGroup, code: ErrorCode
    ) -> None:
        if code:
            request.respond({"error_code": code})
            return
        codes: list[ErrorCode] = []
        gone: dict[str, None] = {}
        for member_id, instance_id in leaving:
            try:
                if not member_id and instance_id is not None:
                    member_id = group.static.get(instance_id, "")
                gone[group.identified(member_id, instance_id).id] = None
                codes.append(ErrorCode.NONE)
            except KafkaError as error:
                codes.append(error.code)

        def respond(code: ErrorCode) -> None:
            if code:
                request.respond({"error_code": code})
            else:
                respond_to_leave(request, leaving, codes)

        if gone:
            shard.change(group, group.without(list(gone)), respond)
        else:
            respond(ErrorCode.NONE)


def _check(code: ErrorCode) -> None:
    """Raise KafkaError if ``code`` is an error."""
    if code:
        raise KafkaError(code)
