"""Records on their way into one partition of a coordinator's topic.

All that is written within one turn of the loop goes in one batch, so that a busy coordinator costs its replicas little. A write counts when all in-sync replicas have it: then
``committed`` changes the state, in the order of the log, and ``callback`` tells the client. If that takes too long the client gets an error, but the record
stays in the log, and counts when it is committed after all: what this coordinator knows is always what its successor will read.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.log import LogAppendInfo
from quorate.kafka.protocol import ErrorCode, KafkaError
from quorate.kafka.protocol.batches import Record, build
from quorate.kafka.replication.replica import PartitionReplica, ReplicationTimeoutError

Records = list[tuple[bytes, bytes | None]]
CommitCallback = Callable[[int], None]
"""Gets the offset of the first record."""
ResultCallback = Callable[[ErrorCode], None]
DropCallback = Callable[[], None]

_BATCH_OVERHEAD = 1024
"""Of a batch's greatest size, what its header and the framing of a record may need."""
_RECORD_OVERHEAD = 32
"""Bytes that a record needs beside its key and value, at most."""

_CODES = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_ENOUGH_REPLICAS: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.REQUEST_TIMED_OUT: ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCode.NOT_COORDINATOR,
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCode.NOT_COORDINATOR,
    ErrorCode.MESSAGE_TOO_LARGE: ErrorCode.UNKNOWN_SERVER_ERROR,
    ErrorCode.RECORD_LIST_TOO_LARGE: ErrorCode.UNKNOWN_SERVER_ERROR,
    ErrorCode.INVALID_FETCH_SIZE: ErrorCode.UNKNOWN_SERVER_ERROR,
}
"""What a client of the coordinator is told for an error of the partition."""


class HighWatermarkWaiter:
    """Calls ``reached``, never at once, when everything before ``offset`` is committed. A broker.replica.Reader."""

    __slots__ = ("_env", "_offset", "_reached", "_replica", "_scheduled")

    def __init__(self, env: Environment, replica: PartitionReplica, offset: int, reached: Callable[[], None]) -> None:
        self._env = env
        self._replica = replica
        self._offset = offset
        self._reached = reached
        self._scheduled = False
        replica.consumers[self] = None
        self.wake()

    def wake(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._env.call_soon(self._check)

    def notify(self) -> None: ...

    def _check(self) -> None:
        self._scheduled = False
        if self in self._replica.consumers and self._replica.partition.high_watermark >= self._offset:
            self.cancel()
            self._reached()

    def cancel(self) -> None:
        self._replica.consumers.pop(self, None)


class _Write:
    __slots__ = ("callback", "committed", "dropped", "records", "size")

    def __init__(
        self, records: Records, committed: CommitCallback, callback: ResultCallback, dropped: DropCallback
    ) -> None:
        self.records = records
        self.committed = committed
        self.dropped = dropped
        self.callback: ResultCallback | None = callback
        self.size = sum(len(key) + len(value or b"") + _RECORD_OVERHEAD for key, value in records)

    def fail(self, code: ErrorCode) -> None:
        self.dropped()
        self.report(code)

    def report(self, code: ErrorCode) -> None:
        callback, self.callback = self.callback, None
        if callback is not None:
            callback(code)


class _Batch:
    __slots__ = ("first_offset", "timed_out", "writes")

    def __init__(self, writes: list[_Write]) -> None:
        self.writes = writes
        self.first_offset = -1
        """-1 until the batch is committed."""
        self.timed_out: LogAppendInfo | None = None
        """Where it is in the log, if the replicas did not have it in time."""


class CoordinatorWriter:
    def __init__(self, env: Environment, replica: PartitionReplica, timeout: int) -> None:
        """``timeout``: milliseconds that a client waits for the replicas."""
        self._env = env
        self._replica = replica
        self._timeout = timeout * MILLISECOND
        self._queue: list[_Write] = []
        self._in_flight: deque[_Batch] = deque()
        self._waiter: HighWatermarkWaiter | None = None
        self._closed = False

    def write(
        self,
        records: Records,
        committed: CommitCallback,
        callback: ResultCallback,
        dropped: DropCallback = lambda: None,
    ) -> None:
        """All of ``records`` are written, or none.

        ``committed`` or ``dropped`` comes before ``callback``; but after an error that only says that it takes long, one of them comes later.
        """
        write = _Write(records, committed, callback, dropped)
        if self._closed:
            write.fail(ErrorCode.NOT_COORDINATOR)
            return
        self._queue.append(write)
        if len(self._queue) == 1:
            self._env.call_soon(self._flush)

    def write_own_batch(
        self, records: Records, committed: CommitCallback, callback: ResultCallback, **header: int
    ) -> None:
        """In a batch of its own, whose ``header`` (as ``batches.build`` takes it) says to which transaction it belongs. Never ``dropped`` is told."""
        if self._closed:
            callback(ErrorCode.NOT_COORDINATOR)
            return
        self._flush()
        self._send([_Write(records, committed, callback, lambda: None)], **header)

    def close(self) -> None:
        """This broker coordinates the partition no longer."""
        self._closed = True
        if self._waiter is not None:
            self._waiter.cancel()
        writes = [write for batch in self._in_flight for write in batch.writes] + self._queue
        self._in_flight.clear()
        self._queue = []
        for write in writes:
            write.report(ErrorCode.NOT_COORDINATOR)

    def _flush(self) -> None:
        queue, self._queue = self._queue, []
        max_size = self._replica.log.settings.max_message_bytes - _BATCH_OVERHEAD
        writes: list[_Write] = []
        size = 0
        for write in queue:
            if writes and size + write.size > max_size:
                self._send(writes)
                writes, size = [], 0
            writes.append(write)
            size += write.size
        if writes:
            self._send(writes)

    def _send(self, writes: list[_Write], **header: int) -> None:
        now = self._env.wall_ms()
        data = build((Record(key, value, now) for write in writes for key, value in write.records), **header)
        if len(data) > self._replica.log.settings.max_message_bytes:
            for write in writes:
                write.fail(ErrorCode.UNKNOWN_SERVER_ERROR)
            return
        batch = _Batch(writes)
        self._in_flight.append(batch)
        self._replica.append(data, -1, self._timeout, partial(self._on_append, batch), client=False)

    def _on_append(self, batch: _Batch, result: LogAppendInfo | KafkaError) -> None:
        if self._closed:
            return
        if isinstance(result, LogAppendInfo):
            batch.first_offset = result.first_offset
            self._advance()
            return
        code = _CODES.get(result.code, result.code)
        if isinstance(result, ReplicationTimeoutError):
            batch.timed_out = result.appended
            for write in batch.writes:
                write.report(code)
        else:
            self._in_flight.remove(batch)
            for write in batch.writes:
                write.fail(code)
        self._advance()

    def _advance(self) -> None:
        """Take what is committed, in its order."""
        under_way = self._in_flight
        while under_way and under_way[0].first_offset >= 0:
            batch = under_way.popleft()
            offset = batch.first_offset
            for write in batch.writes:
                write.committed(offset)
                offset += len(write.records)
                write.report(ErrorCode.NONE)
        if under_way and self._waiter is None and (timed_out := under_way[0].timed_out) is not None:
            self._waiter = HighWatermarkWaiter(
                self._env, self._replica, timed_out.last_offset + 1, self._committed_late
            )

    def _committed_late(self) -> None:
        self._waiter = None
        batch = self._in_flight[0]
        assert batch.timed_out is not None
        batch.first_offset = batch.timed_out.first_offset
        self._advance()
