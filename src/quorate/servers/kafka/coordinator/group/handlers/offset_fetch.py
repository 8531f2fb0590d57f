"""OffsetFetch (versions 1 to 10; KIP-447, KIP-709) and OffsetDelete (version 0, KIP-496)."""

from quorate.servers.kafka.coordinator.group.classic.rebalance import DEAD, EMPTY
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup
from quorate.servers.kafka.coordinator.group.offsets import NO_OFFSET, CommittedOffset, Key, topic_deleted
from quorate.servers.kafka.coordinator.group.shard import GroupShard
from quorate.servers.kafka.coordinator.group.subscription import CONSUMER
from quorate.servers.kafka.coordinator.shards import CoordinatorShards
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message

BY_ID = 10
"""From this version of OffsetFetch on, requests identify topics by id."""
_BATCHED_FROM = 8
"""From this version of OffsetFetch on, a request has several groups."""
_MEMBER_EPOCH_FROM = 9
"""From this version of OffsetFetch on, members of the consumer protocol send their id and epoch."""
_GROUP_ERRORS = 2
"""From this version of OffsetFetch on, the response has an error code for the whole group."""


class OffsetFetchApis:
    """The handlers of OffsetFetch and OffsetDelete."""

    def __init__(self, image: MetadataImage, shards: CoordinatorShards[GroupShard]) -> None:
        self._image = image
        self._shards = shards

    def handlers(self) -> dict[Api, Handler]:
        return {Api.OFFSET_FETCH: self.fetch, Api.OFFSET_DELETE: self.delete}

    # ---- OffsetFetch

    def fetch(self, request: Request) -> None:
        message, version = request.message, request.header.version
        stable = message["require_stable"]
        if version >= _BATCHED_FROM:
            request.respond({"groups": [self._fetch(group, version, stable) for group in message["groups"]]})
            return
        response = self._fetch(message, version, stable)
        code = response["error_code"]
        if code and version < _GROUP_ERRORS:
            response["topics"] = [
                {
                    "name": topic_row["name"],
                    "partitions": [_row(number, None, code) for number in topic_row["partition_indexes"]],
                }
                for topic_row in message["topics"]
            ]
        del response["group_id"]
        request.respond(response)

    def _fetch(self, message: Message, version: int, stable: bool) -> Message:
        """Return the response entry of one group. If the request's ``topics`` is None, the entry lists all topics."""
        group_id = message["group_id"]
        try:
            shard = self._shards.for_key(group_id)
            group = shard.groups.get(group_id)
            if version >= _MEMBER_EPOCH_FROM and isinstance(group, ConsumerGroup):
                group.check_fetch(message["member_id"], message["member_epoch"])
        except KafkaError as error:
            return {"group_id": group_id, "topics": [], "error_code": error.code}
        committed = shard.offsets.of_group(group_id)
        topics: list[Message] = []
        if message["topics"] is None:
            for name, partitions in committed.items():
                topic = self._image.topics.get(name)
                if version < BY_ID or topic is not None:
                    rows = [self._find(shard, (group_id, name, number), stable) for number in partitions]
                    topics.append(
                        {"name": name, "partitions": rows}
                        if version < BY_ID or topic is None
                        else {"topic_id": topic.id, "partitions": rows}
                    )
            return {"group_id": group_id, "topics": topics, "error_code": ErrorCode.NONE}
        for topic_row in message["topics"]:
            numbers = topic_row["partition_indexes"]
            if version < BY_ID:
                name = topic_row["name"]
                topics.append(
                    {
                        "name": name,
                        "partitions": [self._find(shard, (group_id, name, number), stable) for number in numbers],
                    }
                )
                continue
            topic = self._image.topic_ids.get(topic_row["topic_id"])
            rows = [
                _row(number, None, ErrorCode.UNKNOWN_TOPIC_ID)
                if topic is None
                else self._find(shard, (group_id, topic.name, number), stable)
                for number in numbers
            ]
            topics.append({"topic_id": topic_row["topic_id"], "partitions": rows})
        return {"group_id": group_id, "topics": topics, "error_code": ErrorCode.NONE}

    def _find(self, shard: GroupShard, key: Key, stable: bool) -> Message:
        if stable and shard.offsets.unstable(key):
            return _row(key[2], None, ErrorCode.UNSTABLE_OFFSET_COMMIT)
        offset = shard.offsets.get(key)
        if offset is not None and topic_deleted(self._image, key[1], offset):
            offset = None
        return _row(key[2], offset, ErrorCode.NONE)

    # ---- OffsetDelete

    def delete(self, request: Request) -> None:
        message = request.message
        group_id = message["group_id"]
        try:
            if not group_id:
                raise KafkaError(ErrorCode.INVALID_GROUP_ID)
            shard = self._shards.for_key(group_id)
            group = shard.groups.get(group_id)
            if group is None or group.state == DEAD:
                raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND)
            if group.state != EMPTY and group.protocol_type != CONSUMER:
                raise KafkaError(ErrorCode.NON_EMPTY_GROUP)
        except KafkaError as error:
            request.respond({"error_code": error.code})
            return
        keys: list[Key] = []
        response: list[Message] = []
        for topic_row in message["topics"]:
            name = topic_row["name"]
            topic = self._image.topics.get(name)
            used = group.consumes(name)
            rows = []
            for row in topic_row["partitions"]:
                number = row["partition_index"]
                key = (group_id, name, number)
                code = ErrorCode.NONE
                if topic is None or not 0 <= number < len(topic.partitions):
                    code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                elif used:
                    code = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
                elif shard.offsets.get(key) is not None or shard.offsets.unstable(key):
                    keys.append(key)
                rows.append({"partition_index": number, "error_code": code})
            response.append({"name": name, "partitions": rows})

        def respond(code: ErrorCode) -> None:
            request.respond({"error_code": code} if code else {"topics": response})

        shard.delete_offsets(keys, respond)


def _row(number: int, offset: CommittedOffset | None, code: ErrorCode) -> Message:
    if offset is None:
        return {"partition_index": number, "committed_offset": NO_OFFSET, "metadata": "", "error_code": code}
    return {
        "partition_index": number,
        "committed_offset": offset.offset,
        "committed_leader_epoch": offset.leader_epoch,
        "metadata": offset.metadata,
        "error_code": code,
    }
