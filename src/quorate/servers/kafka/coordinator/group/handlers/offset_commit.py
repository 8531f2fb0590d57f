"""OffsetCommit (versions 2 to 10) and TxnOffsetCommit (0 to 6; KIP-447, KIP-890, KIP-1251)."""

from collections.abc import Callable
from functools import partial

from quorate.common.environment import Environment
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup
from quorate.servers.kafka.coordinator.group.offsets import CommittedOffset, Key
from quorate.servers.kafka.coordinator.group.settings import GroupSettings
from quorate.servers.kafka.coordinator.group.shard import GroupShard
from quorate.servers.kafka.coordinator.shards import CoordinatorShards
from quorate.servers.kafka.coordinator.transaction_verification import AddPartitionsToTxnManager
from quorate.servers.kafka.metadata.image import MetadataImage, TopicImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message

_GROUP_ERRORS_FROM = {Api.OFFSET_COMMIT: 9, Api.TXN_OFFSET_COMMIT: 6}
"""From these versions on, clients understand GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-848)."""
_BY_ID = {Api.OFFSET_COMMIT: 10, Api.TXN_OFFSET_COMMIT: 6}
"""From these versions on, requests identify topics by id."""
_TV2_FROM = 5
"""From this version of TxnOffsetCommit on, the producer uses ``transaction.version`` 2.

Such a producer does not add the group to its transaction before it sends this request.
"""
_METADATA_BYTES = 32_767

Offsets = list[tuple[Key, CommittedOffset]]

_TIMESTAMP_MAX = (1 << 63) - 1
"""The largest timestamp that a record can hold, in milliseconds."""


class OffsetCommitApis:
    """The handlers of OffsetCommit and TxnOffsetCommit."""

    def __init__(
        self,
        env: Environment,
        settings: GroupSettings,
        image: MetadataImage,
        shards: CoordinatorShards[GroupShard],
        verifier: AddPartitionsToTxnManager,
    ) -> None:
        self._env = env
        self._settings = settings
        self._image = image
        self._shards = shards
        self._verifier = verifier

    def handlers(self) -> dict[Api, Handler]:
        return {Api.OFFSET_COMMIT: self.commit, Api.TXN_OFFSET_COMMIT: self.commit_in_transaction}

    def commit(self, request: Request) -> None:
        message = request.message
        now, retention = self._env.wall_ms(), message["retention_time_ms"]
        offsets, respond = self._read(request, now, min(now + retention, _TIMESTAMP_MAX) if retention >= 0 else -1)
        if not offsets:
            respond(ErrorCode.NONE)
            return
        try:
            shard = self._shards.for_key(message["group_id"])
            self._check(shard, request, offsets)
        except KafkaError as error:
            respond(error.code)
        else:
            shard.commit(offsets, respond)

    def commit_in_transaction(self, request: Request) -> None:
        message, version = request.message, request.header.version
        offsets, send_response = self._read(request, self._env.wall_ms(), -1)
        respond = partial(_respond_to_transaction, send_response, version)
        if not offsets:
            respond(ErrorCode.NONE)
            return
        producer_id, epoch = message["producer_id"], message["producer_epoch"]

        def verified(shard: GroupShard, code: ErrorCode) -> None:
            try:
                if code:
                    raise KafkaError(_verification_error(code, version))
                known = shard.replica.log.producers.states.get(producer_id)
                if known is not None and epoch < known.epoch:
                    raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH)
                self._check(shard, request, offsets)
            except KafkaError as error:
                respond(error.code)
            else:
                shard.commit_in_transaction(producer_id, epoch, offsets, respond)

        try:
            if not message["group_id"]:
                raise KafkaError(ErrorCode.INVALID_GROUP_ID)
            shard = self._shards.for_key(message["group_id"])
        except KafkaError as error:
            respond(error.code)
        else:
            self._verifier.verify_partition(
                shard.replica,
                message["transactional_id"],
                producer_id,
                epoch,
                version >= _TV2_FROM,
                partial(verified, shard),
            )

    def _read(self, request: Request, now: int, expiry: int) -> tuple[Offsets, Callable[[ErrorCode], None]]:
        """Return the valid offsets of the request, and a function that responds with the result of their commit."""
        message = request.message
        group_id = message["group_id"]
        by_id = request.header.version >= _BY_ID[request.header.api]
        offsets: Offsets = []
        accepted: list[Message] = []
        response: list[Message] = []
        for topic_row in message["topics"]:
            topic: TopicImage | None
            if by_id:
                topic, unknown = self._image.topic_ids.get(topic_row["topic_id"]), ErrorCode.UNKNOWN_TOPIC_ID
            else:
                topic, unknown = self._image.topics.get(topic_row["name"]), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            rows: list[Message] = []
            response.append({"name": topic_row["name"], "topic_id": topic_row["topic_id"], "partitions": rows})
            for row in topic_row["partitions"]:
                number, metadata = row["partition_index"], row["committed_metadata"] or ""
                result = {"partition_index": number, "error_code": ErrorCode.NONE}
                rows.append(result)
                if topic is None or not 0 <= number < len(topic.partitions):
                    result["error_code"] = unknown if topic is None else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                elif len(metadata) > self._settings.max_metadata or len(metadata.encode()) > _METADATA_BYTES:
                    result["error_code"] = ErrorCode.OFFSET_METADATA_TOO_LARGE
                else:
                    accepted.append(result)
                    offset = CommittedOffset(
                        row["committed_offset"], row["committed_leader_epoch"], metadata, now, expiry, topic.id
                    )
                    offsets.append(((group_id, topic.name, number), offset))

        def respond(code: ErrorCode) -> None:
            for result in accepted:
                result["error_code"] = code
            request.respond({"topics": response})

        return offsets, respond

    def _check(self, shard: GroupShard, request: Request, offsets: Offsets) -> None:
        """Check that the client may commit offsets for the group. A commit without a generation creates the group.

        Raises:
            KafkaError: The group does not exist, or it rejects the member, the generation or the request's version.
        """
        message, api, version = request.message, request.header.api, request.header.version
        transactional, understood = api is Api.TXN_OFFSET_COMMIT, version >= _GROUP_ERRORS_FROM[api]
        generation = message["generation_id_or_member_epoch"]
        group = shard.groups.get(message["group_id"])
        if group is None:
            if generation >= 0:
                raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND if understood else ErrorCode.ILLEGAL_GENERATION)
            group = shard.group(message["group_id"])
        member_id, instance_id = message["member_id"], message["group_instance_id"]
        if isinstance(group, ConsumerGroup):
            member = group.members.get(member_id)
            if not transactional and not understood and member is not None and member.classic is None:
                raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
            partitions = ((offset.topic_id, number) for (_, _, number), offset in offsets)
            group.check_commit(member_id, instance_id, generation, partitions, transactional=transactional)
        else:
            group.check_commit(self._env.now(), member_id, instance_id, generation, transactional=transactional)
        shard.process_events(group)


def _respond_to_transaction(send_response: Callable[[ErrorCode], None], version: int, code: ErrorCode) -> None:
    if code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS and version < 2:
        code = ErrorCode.COORDINATOR_NOT_AVAILABLE
    elif code == ErrorCode.STALE_MEMBER_EPOCH and version < _GROUP_ERRORS_FROM[Api.TXN_OFFSET_COMMIT]:
        code = ErrorCode.ILLEGAL_GENERATION
    send_response(code)


def _verification_error(code: ErrorCode, version: int) -> ErrorCode:
    """Translate an error of the transaction coordinator for this version of TxnOffsetCommit."""
    if code == ErrorCode.TRANSACTION_ABORTABLE and version < 4:
        return ErrorCode.INVALID_TXN_STATE
    if code == ErrorCode.NETWORK_EXCEPTION:
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    return ErrorCode.INVALID_PRODUCER_EPOCH if code == ErrorCode.PRODUCER_FENCED else code
