"""DescribeLogDirs (versions 1 to 5), AlterReplicaLogDirs (1 and 2, KIP-113) and DeleteRecords (0 to 2, KIP-107)."""

from collections.abc import Sequence

from quorate.common.disk import Disk
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

_UNKNOWN = -1
_INTERNAL = ("__consumer_offsets", "__transaction_state", "__share_group_state")
HIGH_WATERMARK = -1
"""The offset in DeleteRecords that stands for all committed records."""


class LogDirApis:
    """The handlers for log directories and record deletion.

    ``paths`` are the log directories, in the order of ``LogDirManager.all``. ``disks`` are their disks.
    """

    def __init__(self, replicas: ReplicaManager, paths: Sequence[str], disks: Sequence[Disk]) -> None:
        self._replicas = replicas
        self._paths = paths
        self._disks = disks

    def handlers(self) -> dict[Api, Handler]:
        return {
            Api.DESCRIBE_LOG_DIRS: self.describe_log_dirs,
            Api.ALTER_REPLICA_LOG_DIRS: self.alter_replica_log_dirs,
            Api.DELETE_RECORDS: self.delete_records,
        }

    # ---- DescribeLogDirs

    def describe_log_dirs(self, request: Request) -> None:
        topics = request.message["topics"]
        selection = None if topics is None else {(row["topic"], each) for row in topics for each in row["partitions"]}
        results = []
        for number, path in enumerate(self._paths):
            sizes = self._sizes(number)
            if sizes is None:
                results.append({"error_code": ErrorCode.KAFKA_STORAGE_ERROR, "log_dir": path, "topics": []})
                continue
            by_topic: dict[str, list[Message]] = {}
            log_dirs = self._replicas.log_dirs
            for key, log in (log_dirs.all[number].promoted | log_dirs.all[number].logs).items():
                if selection is None or key in selection:
                    move = log_dirs.moves.get(key)
                    moves = move is not None and move.copy is log
                    goal = move.source.end_offset if move is not None and moves else log.high_watermark
                    row = {
                        "partition_index": log.partition,
                        "partition_size": log.segments.size,
                        "offset_lag": max(goal - log.end_offset, 0),
                        "is_future_key": log.is_future,
                    }
                    by_topic.setdefault(log.topic, []).append(row)
            results.append(
                {
                    "log_dir": path,
                    "topics": [{"name": name, "partitions": rows} for name, rows in by_topic.items()],
                    **sizes,
                }
            )
        request.respond({"results": results})

    def _sizes(self, number: int) -> Message | None:
        """Return the total and the free bytes of a directory's disk, or None if the directory has failed."""
        if self._replicas.log_dirs.all[number].offline:
            return None
        disk = self._disks[number]
        try:
            return {"total_bytes": disk.total_bytes(), "usable_bytes": disk.free_bytes()}
        except StorageError:
            return None

    # ---- AlterReplicaLogDirs

    def alter_replica_log_dirs(self, request: Request) -> None:
        rows: dict[str, list[Message]] = {}
        for directory in request.message["dirs"]:
            for topic in directory["topics"]:
                for partition in topic["partitions"]:
                    code = ErrorCode.NONE
                    try:
                        self._move(directory["path"], topic["name"], partition)
                    except KafkaError as error:
                        code = error.code
                    rows.setdefault(topic["name"], []).append({"partition_index": partition, "error_code": code})
        request.respond({"results": [{"topic_name": name, "partitions": each} for name, each in rows.items()]})

    def _move(self, path: str, topic: str, partition: int) -> None:
        """Move a replica, or remember the directory for a replica that is not here yet. Raises KafkaError."""
        if path not in self._paths:
            raise KafkaError(ErrorCode.LOG_DIR_NOT_FOUND)
        log_dirs = self._replicas.log_dirs
        target = log_dirs.all[self._paths.index(path)]
        if target.offline:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR)
        replica = self._replicas.find(topic, partition)
        if replica is not None:
            log_dirs.move(replica, target)
            return
        if self._replicas.image.partition(topic, partition) is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        log_dirs.preferred[topic, partition] = target
        raise KafkaError(ErrorCode.REPLICA_NOT_AVAILABLE)

    # ---- DeleteRecords

    def delete_records(self, request: Request) -> None:
        operation = _DeleteRecordsRequest(request)
        rows = [(topic["name"], row) for topic in request.message["topics"] for row in topic["partitions"]]
        operation.left = len(rows) + 1
        for topic, row in rows:
            try:
                self._delete(operation, topic, row["partition_index"], row["offset"])
            except KafkaError as error:
                operation.done(topic, row["partition_index"], error)
        operation.count_down()

    def _delete(self, operation: _DeleteRecordsRequest, topic: str, partition: int, offset: int) -> None:
        """Advance one partition's log start offset, and wait for its followers. Raises KafkaError."""
        if topic in _INTERNAL:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
        replica = self._replicas.get(topic, partition)
        log = replica.log
        if not log.settings.delete:
            raise KafkaError(ErrorCode.POLICY_VIOLATION)
        if offset == HIGH_WATERMARK:
            offset = log.high_watermark
        if offset < 0:
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE)
        log.delete_before(offset)
        deletion = _DelayedDeletion(operation, replica, offset)
        self._replicas.deadlines.add(operation.request.message["timeout_ms"] * MILLISECOND, deletion)
        replica.await_deletion(deletion)


class _DeleteRecordsRequest:
    """A DeleteRecords request in progress.

    ``left`` counts the partitions without a result. The count includes an extra 1 until the deletion has started in
    every partition, so that the response is not sent too early.
    """

    def __init__(self, request: Request) -> None:
        self.request = request
        self.left = 0
        self._rows: dict[str, list[Message]] = {}

    def done(self, topic: str, partition: int, outcome: int | KafkaError) -> None:
        """Record one partition's result: its low watermark, or an error."""
        row = {
            "partition_index": partition,
            "low_watermark": _UNKNOWN if isinstance(outcome, KafkaError) else outcome,
            "error_code": outcome.code if isinstance(outcome, KafkaError) else ErrorCode.NONE,
        }
        self._rows.setdefault(topic, []).append(row)
        self.count_down()

    def count_down(self) -> None:
        self.left -= 1
        if not self.left:
            self.request.respond({"topics": [{"name": name, "partitions": rows} for name, rows in self._rows.items()]})


class _DelayedDeletion:
    """A ``PendingDeletion`` in the purgatory, which waits until no live replica has the deleted records."""

    def __init__(self, operation: _DeleteRecordsRequest, replica: PartitionReplica, offset: int) -> None:
        self._operation = operation
        self._replica = replica
        self.offset = offset
        self.completed = False

    def end(self, outcome: int | KafkaError) -> None:
        if not self.completed:
            self.completed = True
            log = self._replica.log
            self._operation.done(log.topic, log.partition, outcome)

    def on_expiration(self) -> None:
        self.end(KafkaError(ErrorCode.REQUEST_TIMED_OUT))
