"""WriteTxnMarkers: the leader of a partition ends a producer's transaction there, by a marker in the log.

A marker is refused if a later coordinator or a later transaction of that producer has been here: it comes late, and would end what it does not belong to.
"""

from collections.abc import Callable
from functools import partial
from struct import Struct

from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.coordinator.group.shard import GroupShard
from quorate.kafka.coordinator.internal_topics import OFFSETS_TOPIC
from quorate.kafka.coordinator.shards import CoordinatorShards
from quorate.kafka.log import LogAppendInfo
from quorate.kafka.network.request import Handler, Request
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build
from quorate.kafka.replication.replica import PartitionReplica
from quorate.kafka.replication.replica_manager import ReplicaManager

_KEY = Struct(">hh")
_VALUE = Struct(">hi")


class WriteTxnMarkersApi:
    def __init__(
        self, env: Environment, replicas: ReplicaManager, group_shards: CoordinatorShards[GroupShard], timeout: int
    ) -> None:
        """``timeout``: milliseconds for which the coordinator waits for the replicas."""
        self._env = env
        self._replicas = replicas
        self._group_shards = group_shards
        self._timeout = timeout * MILLISECOND

    def handlers(self) -> dict[Api, Handler]:
        return {Api.WRITE_TXN_MARKERS: self.write}

    def write(self, request: Request) -> None:
        response: list[Message] = []
        waiting = 1
        """Markers that are on their way, and this loop."""

        def written(row: Message, code: ErrorCode) -> None:
            nonlocal waiting
            row["error_code"] = code
            waiting -= 1
            if not waiting:
                request.respond({"markers": response})

        for marker in request.message["markers"]:
            topics: list[Message] = []
            response.append({"producer_id": marker["producer_id"], "topics": topics})
            for topic in marker["topics"]:
                rows: list[Message] = [{"partition_index": number} for number in topic["partition_indexes"]]
                topics.append({"name": topic["name"], "partitions": rows})
                waiting += len(rows)
                for row in rows:
                    self._write_marker(marker, topic["name"], row["partition_index"], partial(written, row))
        written({}, ErrorCode.NONE)

    def _write_marker(self, marker: Message, topic: str, number: int, written: Callable[[ErrorCode], None]) -> None:
        commit = marker["transaction_result"]
        record = (_KEY.pack(0, int(commit)), _VALUE.pack(0, marker["coordinator_epoch"]))
        header = {
            "attributes": TRANSACTIONAL | CONTROL,
            "producer_id": marker["producer_id"],
            "producer_epoch": marker["producer_epoch"],
        }
        try:
            replica = self._replicas.get(topic, number)
            _check(replica, marker)
            if topic == OFFSETS_TOPIC:
                shard = self._group_shards.by_partition.get(number)
                if shard is None or not shard.loaded:
                    raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
                shard.end_transaction(marker["producer_id"], commit, record, header, written)
                return
        except KafkaError as error:
            written(error.code)
            return

        def appended(result: LogAppendInfo | KafkaError) -> None:
            written(result.code if isinstance(result, KafkaError) else ErrorCode.NONE)

        data = build([Record(*record, self._env.wall_ms())], **header)
        replica.append(data, -1, self._timeout, appended, client=False)


def _check(replica: PartitionReplica, marker: Message) -> None:
    """Raises KafkaError: INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED."""
    known = replica.log.producers.states.get(marker["producer_id"])
    if known is None:
        return
    epoch = marker["producer_epoch"]
    if epoch < known.epoch or (
        marker["transaction_version"] >= 2 and epoch == known.epoch and known.txn_first_offset >= 0
    ):
        raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH)
    if marker["coordinator_epoch"] < known.coordinator_epoch:
        raise KafkaError(ErrorCode.TRANSACTION_COORDINATOR_FENCED)
