"""ConsumerGroupHeartbeat and ConsumerGroupDescribe (versions 0 and 1, KIP-848)."""

from functools import partial

from quorate.common.environment import Environment
from quorate.servers.kafka.coordinator.group.classic.group import ClassicGroup
from quorate.servers.kafka.coordinator.group.consumer.assignors import PartitionSet
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup, MemberHeartbeat
from quorate.servers.kafka.coordinator.group.consumer.members import (
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    ConsumerGroupMember,
)
from quorate.servers.kafka.coordinator.group.consumer.records import pack_partitions, unpack_partitions
from quorate.servers.kafka.coordinator.group.consumer.topics import MemberAcls, TopicResolver, matcher
from quorate.servers.kafka.coordinator.group.settings import GroupSettings
from quorate.servers.kafka.coordinator.group.shard import GroupShard
from quorate.servers.kafka.coordinator.shards import CoordinatorShards
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.network.unsupported import share_group_heartbeat
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message

FEATURE = "group.version"
"""The feature that enables consumer groups, from level 1 on."""
GROUP_OPERATIONS = 3400
_CLIENT_MEMBER_ID_FROM = 1
"""From this version of ConsumerGroupHeartbeat on, members generate their own ids (KIP-1082)."""


class ConsumerGroupApis:
    """The handlers of the consumer protocol."""

    def __init__(
        self,
        env: Environment,
        settings: GroupSettings,
        image: MetadataImage,
        topics: TopicResolver,
        shards: CoordinatorShards[GroupShard],
    ) -> None:
        self._env = env
        self._settings = settings
        self._image = image
        self._topics = topics
        self._shards = shards

    def handlers(self) -> dict[Api, Handler]:
        return {
            Api.CONSUMER_GROUP_HEARTBEAT: self.heartbeat,
            Api.CONSUMER_GROUP_DESCRIBE: self.describe,
            Api.SHARE_GROUP_HEARTBEAT: share_group_heartbeat,
        }

    def _check_enabled(self) -> None:
        if self._image.features.get(FEATURE, 0) < 1 or not self._settings.consumer_protocol:
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)

    # ---- ConsumerGroupHeartbeat

    def heartbeat(self, request: Request) -> None:
        try:
            self._check_enabled()
            heartbeat = _parse_heartbeat(request, self._settings.assignors)
            shard = self._shards.for_key(request.message["group_id"])
            name = request.message["group_id"]
            if heartbeat.epoch == 0:
                group = shard.consumer_group(name)
            elif self._settings.safeguards and heartbeat.epoch > 0 and isinstance(shard.groups.get(name), ClassicGroup):
                # The member was silent for so long that the group was downgraded to the classic protocol. Return
                # UNKNOWN_MEMBER_ID, because Kafka's GROUP_ID_NOT_FOUND would be fatal for the consumer.
                raise KafkaError(
                    ErrorCode.UNKNOWN_MEMBER_ID, f"Member {heartbeat.member_id} is not a member of group {name}."
                )
            else:
                group = _existing_group(shard, name, "Group" if heartbeat.epoch < 0 else "Consumer group")
        except KafkaError as error:
            _respond_with_error(request, error)
        else:
            shard.when_not_busy(group, partial(self._heartbeat, request, heartbeat, shard, group))

    def _heartbeat(
        self, request: Request, heartbeat: MemberHeartbeat, shard: GroupShard, group: ConsumerGroup, code: ErrorCode
    ) -> None:
        response: Message
        try:
            if code:
                raise KafkaError(code)
            if heartbeat.epoch < 0:
                changes = group.leave(heartbeat)
                response = {"member_id": heartbeat.member_id, "member_epoch": heartbeat.epoch}
            else:
                settings = self._settings
                session = settings.of_group(self._image, group.id, "consumer.session.timeout.ms")
                interval = settings.of_group(self._image, group.id, "consumer.assignment.interval.ms")
                before = group.members.get(heartbeat.member_id)
                changes, member = group.heartbeat(
                    self._env.now(), heartbeat, self._topics, session, settings.max_consumers, interval
                )
                response = {
                    "member_id": member.id,
                    "member_epoch": member.epoch,
                    "heartbeat_interval_ms": settings.of_group(self._image, group.id, "consumer.heartbeat.interval.ms"),
                }
                if heartbeat.is_full or before is None or before.assigned != member.assigned:
                    response["assignment"] = {"topic_partitions": pack_partitions(member.assigned)}
        except KafkaError as error:
            _respond_with_error(request, error)
            return

        def respond(code: ErrorCode) -> None:
            request.respond({"error_code": code} if code else response)

        if changes:
            shard.change(group, changes, respond)
        else:
            respond(ErrorCode.NONE)
            shard.process_events(group)

    # ---- ConsumerGroupDescribe

    def describe(self, request: Request) -> None:
        message = request.message
        rows = [self._describe_one(group_id) for group_id in message["group_ids"]]
        if message["include_authorized_operations"]:
            for row in rows:
                if not row.get("error_code"):
                    row["authorized_operations"] = GROUP_OPERATIONS
        request.respond({"groups": rows})

    def _describe_one(self, name: str) -> Message:
        try:
            self._check_enabled()
            if not name:
                raise KafkaError(ErrorCode.INVALID_GROUP_ID)
            group = _existing_group(self._shards.for_key(name), name)
        except KafkaError as error:
            return {"group_id": name, "error_code": error.code, "error_message": error.message}
        return {
            "group_id": name,
            "group_state": group.state,
            "group_epoch": group.epoch,
            "assignment_epoch": group.assignment_epoch,
            "assignor_name": group.assignor(),
            "members": [self._member(group, member) for member in group.members.values()],
        }

    def _member(self, group: ConsumerGroup, member: ConsumerGroupMember) -> Message:
        return {
            "member_id": member.id,
            "instance_id": member.instance_id,
            "rack_id": member.rack,
            "member_epoch": member.epoch,
            "client_id": member.client_id,
            "client_host": member.host,
            "subscribed_topic_names": sorted(member.topics),
            "subscribed_topic_regex": member.regex or "",
            "assignment": self._with_topic_names(member.assigned),
            "target_assignment": self._with_topic_names(group.targets.get(member.id, frozenset())),
            "member_type": int(member.classic is None),
        }

    def _with_topic_names(self, partitions: PartitionSet) -> Message:
        """Return the partitions with their topic names, omitting deleted topics."""
        topics = self._image.topics
        return {
            "topic_partitions": [
                {"topic_id": topics[name].id, "topic_name": name, "partitions": numbers}
                for name, numbers in self._topics.names(partitions).items()
            ]
        }


def _parse_heartbeat(request: Request, assignors: tuple[str, ...]) -> MemberHeartbeat:
    """Validate and convert the request. Raises KafkaError if it is invalid."""
    message = request.message
    epoch, member_id = message["member_epoch"], message["member_id"]
    for name in ("group_id", "instance_id", "rack_id"):
        value = message[name]
        if value is not None and not value.strip():
            _invalid("".join(part.capitalize() for part in name.split("_")) + " can't be empty.")
    if not member_id.strip() and (request.header.version >= _CLIENT_MEMBER_ID_FROM or epoch):
        _invalid("MemberId can't be empty.")
    topics, regex, owned = (
        message["subscribed_topic_names"],
        message["subscribed_topic_regex"],
        message["topic_partitions"],
    )
    timeout = message["rebalance_timeout_ms"]
    if epoch == 0:
        if timeout == -1:
            _invalid("RebalanceTimeoutMs must be provided in first request.")
        if owned is None or owned:
            _invalid("TopicPartitions must be empty when (re-)joining.")
        if topics is None and regex is None:
            _invalid("Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.")
    elif epoch == STATIC_LEAVE_EPOCH:
        if message["instance_id"] is None:
            _invalid("InstanceId can't be null.")
    elif epoch < LEAVE_EPOCH:
        _invalid("MemberEpoch is invalid.")
    assignor = message["server_assignor"]
    if assignor is not None and assignor not in assignors:
        raise KafkaError(
            ErrorCode.UNSUPPORTED_ASSIGNOR,
            f"ServerAssignor {assignor} is not supported. Supported assignors: {', '.join(assignors)}.",
        )
    if regex:
        matcher(regex)
    authorizer = request.connection.authorizer
    return MemberHeartbeat(
        member_id,
        epoch,
        instance_id=message["instance_id"],
        client_id=request.header.client_id or "",
        host=f"/{request.host}",
        rack=message["rack_id"],
        rebalance_timeout=None if timeout == -1 else timeout,
        topics=None if topics is None else tuple(sorted(set(topics))),
        regex=regex,
        assignor=assignor,
        owned=None if owned is None else unpack_partitions(owned),
        acls=None if authorizer is None else MemberAcls(authorizer, request.principal, request.host),
    )


def _existing_group(shard: GroupShard, name: str, kind: str = "Group") -> ConsumerGroup:
    """Return the consumer group. Raises KafkaError (GROUP_ID_NOT_FOUND) if it is missing or classic."""
    group = shard.groups.get(name)
    if group is None:
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"{kind} {name} not found.")
    if not isinstance(group, ConsumerGroup):
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {name} is not a consumer group.")
    return group


def _invalid(reason: str) -> None:
    raise KafkaError(ErrorCode.INVALID_REQUEST, reason)


def _respond_with_error(request: Request, error: KafkaError) -> None:
    request.respond({"error_code": error.code, "error_message": error.message})
