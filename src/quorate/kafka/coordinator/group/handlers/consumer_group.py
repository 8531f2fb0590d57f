"""ConsumerGroupHeartbeat and ConsumerGroupDescribe: from their messages to the group and back."""

from functools import partial

from quorate.common.environment import Environment
from quorate.kafka.coordinator.group.classic.group import ClassicGroup
from quorate.kafka.coordinator.group.consumer.assignors import ASSIGNORS, Places
from quorate.kafka.coordinator.group.consumer.group import Beat, ConsumerGroup
from quorate.kafka.coordinator.group.consumer.members import LEFT, PAUSED, ConsumerMember
from quorate.kafka.coordinator.group.consumer.records import pack_places, unpack_places
from quorate.kafka.coordinator.group.consumer.topics import Rights, Topics, matcher
from quorate.kafka.coordinator.group.settings import GroupSettings
from quorate.kafka.coordinator.group.shard import Shard
from quorate.kafka.coordinator.shards import Shards
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.network.request import Handler, Request
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message

FEATURE = "group.version"
"""From level 1 on, the cluster has such groups."""
GROUP_OPERATIONS = 3400
_OWN_ID = 1
"""From this version of ConsumerGroupHeartbeat on, members choose their ids."""


class ConsumerRequests:
    def __init__(
        self, env: Environment, settings: GroupSettings, image: MetadataImage, topics: Topics, shards: Shards[Shard]
    ) -> None:
        self._env = env
        self._settings = settings
        self._image = image
        self._topics = topics
        self._shards = shards

    def handlers(self) -> dict[Api, Handler]:
        return {Api.CONSUMER_GROUP_HEARTBEAT: self.heartbeat, Api.CONSUMER_GROUP_DESCRIBE: self.describe}

    # ---- ConsumerGroupHeartbeat

    def heartbeat(self, request: Request) -> None:
        try:
            if self._image.features.get(FEATURE, 0) < 1:
                raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
            beat = _read(request)
            shard = self._shards.of(request.message["group_id"])
            name = request.message["group_id"]
            if beat.epoch == 0:
                group = shard.consumer_group(name)
            elif beat.epoch > 0 and isinstance(shard.groups.get(name), ClassicGroup):
                # It was silent for so long that the group went back to the classic protocol. GROUP_ID_NOT_FOUND, as Kafka has it, would end the consumer.
                raise KafkaError(
                    ErrorCode.UNKNOWN_MEMBER_ID, f"Member {beat.member_id} is not a member of group {name}."
                )
            else:
                group = _known(shard, name, "Group" if beat.epoch < 0 else "Consumer group")
        except KafkaError as error:
            _refuse(request, error)
        else:
            shard.when_free(group, partial(self._heartbeat, request, beat, shard, group))

    def _heartbeat(self, request: Request, beat: Beat, shard: Shard, group: ConsumerGroup, code: ErrorCode) -> None:
        answer: Message
        try:
            if code:
                raise KafkaError(code)
            if beat.epoch < 0:
                changes = group.leave(beat)
                answer = {"member_id": beat.member_id, "member_epoch": beat.epoch}
            else:
                settings = self._settings
                session = settings.of_group(self._image, group.id, "consumer.session.timeout.ms")
                before = group.members.get(beat.member_id)
                changes, member = group.heartbeat(self._env.now(), beat, self._topics, session, settings.max_consumers)
                answer = {
                    "member_id": member.id,
                    "member_epoch": member.epoch,
                    "heartbeat_interval_ms": settings.of_group(self._image, group.id, "consumer.heartbeat.interval.ms"),
                }
                if beat.whole or before is None or before.assigned != member.assigned:
                    answer["assignment"] = {"topic_partitions": pack_places(member.assigned)}
        except KafkaError as error:
            _refuse(request, error)
            return

        def answered(code: ErrorCode) -> None:
            request.respond({"error_code": code} if code else answer)

        if changes:
            shard.change(group, changes, answered)
        else:
            answered(ErrorCode.NONE)
            shard.settle(group)

    # ---- ConsumerGroupDescribe

    def describe(self, request: Request) -> None:
        message = request.message
        rows = [self._described(group_id) for group_id in message["group_ids"]]
        if message["include_authorized_operations"]:
            for row in rows:
                if not row.get("error_code"):
                    row["authorized_operations"] = GROUP_OPERATIONS
        request.respond({"groups": rows})

    def _described(self, name: str) -> Message:
        try:
            if self._image.features.get(FEATURE, 0) < 1:
                raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
            if not name:
                raise KafkaError(ErrorCode.INVALID_GROUP_ID)
            group = _known(self._shards.of(name), name)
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

    def _member(self, group: ConsumerGroup, member: ConsumerMember) -> Message:
        return {
            "member_id": member.id,
            "instance_id": member.instance_id,
            "rack_id": member.rack,
            "member_epoch": member.epoch,
            "client_id": member.client_id,
            "client_host": member.host,
            "subscribed_topic_names": sorted(member.topics),
            "subscribed_topic_regex": member.regex or "",
            "assignment": self._named(member.assigned),
            "target_assignment": self._named(group.targets.get(member.id, frozenset())),
            "member_type": int(member.classic is None),
        }

    def _named(self, places: Places) -> Message:
        """Of topics that still exist."""
        topics = self._image.topics
        return {
            "topic_partitions": [
                {"topic_id": topics[name].id, "topic_name": name, "partitions": numbers}
                for name, numbers in self._topics.names(places).items()
            ]
        }


def _read(request: Request) -> Beat:
    """Raises KafkaError."""
    message = request.message
    epoch, member_id = message["member_epoch"], message["member_id"]
    for name in ("group_id", "instance_id", "rack_id"):
        value = message[name]
        if value is not None and not value.strip():
            _invalid("".join(part.capitalize() for part in name.split("_")) + " can't be empty.")
    if not member_id.strip() and (request.header.version >= _OWN_ID or epoch):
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
    elif epoch == PAUSED:
        if message["instance_id"] is None:
            _invalid("InstanceId can't be null.")
    elif epoch < LEFT:
        _invalid("MemberEpoch is invalid.")
    assignor = message["server_assignor"]
    if assignor is not None and assignor not in ASSIGNORS:
        raise KafkaError(
            ErrorCode.UNSUPPORTED_ASSIGNOR,
            f"ServerAssignor {assignor} is not supported. Supported assignors: {', '.join(ASSIGNORS)}.",
        )
    if regex:
        matcher(regex)
    authorizer = request.connection.authorizer
    return Beat(
        member_id,
        epoch,
        message["instance_id"],
        request.header.client_id or "",
        f"/{request.host}",
        message["rack_id"],
        None if timeout == -1 else timeout,
        None if topics is None else tuple(sorted(set(topics))),
        regex,
        assignor,
        None if owned is None else unpack_places(owned),
        rights=None if authorizer is None else Rights(authorizer, request.principal, request.host),
    )


def _known(shard: Shard, name: str, kind: str = "Group") -> ConsumerGroup:
    """Raises KafkaError."""
    group = shard.groups.get(name)
    if group is None:
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"{kind} {name} not found.")
    if not isinstance(group, ConsumerGroup):
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {name} is not a consumer group.")
    return group


def _invalid(reason: str) -> None:
    raise KafkaError(ErrorCode.INVALID_REQUEST, reason)


def _refuse(request: Request, error: KafkaError) -> None:
    request.respond({"error_code": error.code, "error_message": error.message})
