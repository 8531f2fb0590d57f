"""ListOffsets (versions 1 to 11; KIP-79, KIP-207) and OffsetForLeaderEpoch (2 to 4; KIP-101, KIP-279).

Only the leader of a partition serves them.
"""

from collections.abc import Callable
from typing import Final

from quorate.servers.kafka.log.timestamp_search import TimestampAndOffset
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.apis import NEVER
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3
EARLIEST_LOCAL: Final = -4
LATEST_TIERED: Final = -5
EARLIEST_PENDING_UPLOAD: Final = -6
"""The special timestamps of ListOffsets.

Without tiered storage, the earliest local offset is the earliest offset, and LATEST_TIERED and EARLIEST_PENDING_UPLOAD
have no offset.
"""
_SUPPORTED_FROM: Final = {
    LATEST: 1,
    EARLIEST: 1,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LATEST_TIERED: 9,
    EARLIEST_PENDING_UPLOAD: 11,
}
"""The first version that has each special timestamp."""
_CONSUMER: Final = -1
"""The ``replica_id`` of a client that is not a broker. It sees only committed records."""
_READ_COMMITTED: Final = 1

OffsetCallback = Callable[[TimestampAndOffset | KafkaError], None]


class ListOffsetsApis:
    """The handlers of ListOffsets and OffsetForLeaderEpoch."""

    def __init__(self, replicas: ReplicaManager) -> None:
        self._replicas = replicas

    def handlers(self) -> dict[Api, Handler]:
        return {Api.LIST_OFFSETS: self.list_offsets, Api.OFFSET_FOR_LEADER_EPOCH: self.offset_for_leader_epoch}

    # ---- ListOffsets

    def list_offsets(self, request: Request) -> None:
        message = request.message
        pending = _PendingResponse(request)
        lookups: list[tuple[str, Message, Message]] = []
        seen: set[tuple[str, int]] = set()
        duplicates: set[tuple[str, int]] = set()
        for topic in message["topics"]:
            rows: list[Message] = []
            pending.topics.append({"name": topic["name"], "partitions": rows})
            for row in topic["partitions"]:
                key = (topic["name"], row["partition_index"])
                if key in seen:
                    duplicates.add(key)
                    continue
                seen.add(key)
                response: Message = {"partition_index": row["partition_index"]}
                rows.append(response)
                lookups.append((topic["name"], row, response))
        pending.missing = len(lookups)
        if not lookups:
            pending.send()
        for name, row, response in lookups:
            found = pending.found(response)
            try:
                if (name, row["partition_index"]) in duplicates:
                    raise KafkaError(ErrorCode.INVALID_REQUEST)
                if row["timestamp"] < 0 and request.header.version < _SUPPORTED_FROM.get(row["timestamp"], NEVER):
                    raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
                replica = self._replicas.get(name, row["partition_index"])
                replica.partition.check_leader(row.get("current_leader_epoch", -1))
                consumer = message["replica_id"] == _CONSUMER
                _find_offset(replica, row["timestamp"], consumer, message["isolation_level"] == _READ_COMMITTED, found)
            except KafkaError as error:
                found(error)

    # ---- OffsetForLeaderEpoch

    def offset_for_leader_epoch(self, request: Request) -> None:
        topics = [
            {"topic": topic["topic"], "partitions": [self._end_of(topic["topic"], row) for row in topic["partitions"]]}
            for topic in request.message["topics"]
        ]
        request.respond({"topics": topics})

    def _end_of(self, topic: str, row: Message) -> Message:
        response: Message = {"partition": row["partition"]}
        try:
            partition = self._replicas.get(topic, row["partition"]).partition
            epoch, end = partition.end_of_epoch(row["leader_epoch"], row["current_leader_epoch"])
            response.update(leader_epoch=epoch, end_offset=end)
        except KafkaError as error:
            response["error_code"] = error.code
        return response


class _PendingResponse:
    """Collects the results of one ListOffsets request, which arrive in any order."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self.topics: list[Message] = []
        self.missing = 0

    def found(self, response: Message) -> OffsetCallback:
        def found(result: TimestampAndOffset | KafkaError) -> None:
            if isinstance(result, KafkaError):
                old = result.code == ErrorCode.OFFSET_NOT_AVAILABLE and self._request.header.version < 5
                response["error_code"] = ErrorCode.LEADER_NOT_AVAILABLE if old else result.code
            else:
                response.update(timestamp=result.timestamp, offset=result.offset, leader_epoch=result.leader_epoch)
            self.missing -= 1
            if not self.missing:
                self.send()

        return found

    def send(self) -> None:
        self._request.respond({"topics": self.topics})


def _find_offset(
    replica: PartitionReplica, timestamp: int, consumer: bool, stable: bool, found: OffsetCallback
) -> None:
    """Look up the offset for a timestamp. With ``stable``, stop at the last stable offset. Raises KafkaError."""
    log, partition = replica.log, replica.partition
    if timestamp == LATEST:
        end = partition.latest() if consumer else log.end_offset
        found(TimestampAndOffset(min(end, log.last_stable_offset) if stable else end, -1, partition.leader_epoch))
        return
    if timestamp in (EARLIEST, EARLIEST_LOCAL):
        found(TimestampAndOffset(log.start_offset, -1, log.epochs.epoch_of(log.start_offset)))
        return
    if timestamp in (LATEST_TIERED, EARLIEST_PENDING_UPLOAD):
        found(TimestampAndOffset(-1, -1, -1))
        return

    def committed(result: TimestampAndOffset | KafkaError) -> None:
        """Hide an uncommitted record from a consumer, because it may still be lost."""
        end = log.last_stable_offset if stable else partition.high_watermark
        if consumer and isinstance(result, TimestampAndOffset) and result.offset >= end:
            try:
                partition.latest()
                result = TimestampAndOffset(-1, -1, -1)
            except KafkaError as error:
                result = error
        found(result)

    if timestamp == MAX_TIMESTAMP:
        log.max_timestamp(committed)
    else:
        log.offset_for_time(timestamp, committed)
