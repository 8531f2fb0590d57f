"""WriteTxnMarkers (versions 1 and 2, KIP-1228): a partition leader appends the marker that ends a transaction.

The leader rejects a marker if it has seen a later coordinator, or a later transaction of the producer. Such a marker is
late, and would end a transaction that it does not belong to.
"""

from collections.abc import Callable
from functools import partial
from struct import Struct

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.group.shard import GroupShard
from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC
from quorate.servers.kafka.coordinator.shards import CoordinatorShards
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.log.partition import LogAppendInfo
from quorate.servers.kafka.network.request import Handler
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

_KEY = Struct(">hh")
_VALUE = Struct(">hi")


class WriteTxnMarkersApi:
    """The WriteTxnMarkers handler. A marker for ``__consumer_offsets`` goes through the partition's group shard."""

    def __init__(
        self,
        env: Environment,
        batcher: WriteBatcher,
        replicas: ReplicaManager,
        group_shards: CoordinatorShards[GroupShard],
        timeout: int,
    ) -> None:
        """Create the handler. ``timeout`` is the time to wait for the replicas, in milliseconds."""
        self._env = env
        self._batcher = batcher
        self._replicas = replicas
        self._group_shards = group_shards
        self._timeout = timeout * MILLISECOND

    def handlers(self) -> dict[Api, Handler]:
        return {Api.WRITE_TXN_MARKERS: lambda request: self.write(request.message, request.respond)}

    def write(self, message: Message, respond: Callable[[Message], None]) -> None:
        """Execute a coordinator's request, which may come from this process."""
        action = partial(self._write, message, respond)
        for producer_id in [marker["producer_id"] for marker in message["markers"]] or [None]:
            self._batcher.submit(producer_id, action)

    def _write(self, message: Message, respond: Callable[[Message], None]) -> None:
        response: list[Message] = []
        waiting = 1
        """The number of markers in flight, plus one until the loop below has ended."""

        def written(row: Message, code: ErrorCode) -> None:
            nonlocal waiting
            row["error_code"] = code
            waiting -= 1
            if not waiting:
                self._batcher.replicated()
                respond({"markers": response})

        for marker in message["markers"]:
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
    """Reject a late marker. Raises KafkaError: INVALID_PRODUCER_EPOCH, TRANSACTION_COORDINATOR_FENCED."""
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
