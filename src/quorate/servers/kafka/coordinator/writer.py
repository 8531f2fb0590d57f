"""Appends a coordinator's records to one partition of its internal topic.

All writes that ``write_batcher`` releases together go into one batch, so a busy coordinator puts little load on its
replicas. A write takes effect when all in-sync replicas have it. Then ``committed`` changes the state, in log order,
and ``callback`` reports the result to the client.

If replication times out, the client gets an error. But the record stays in the log, and takes effect if it is committed
later. So this coordinator's state is always what the next coordinator will read.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.log.partition import LogAppendInfo
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import CONTROL, Record, build
from quorate.servers.kafka.protocol.compression import NONE
from quorate.servers.kafka.replication.replica import PartitionReplica, ReplicationTimeoutError

Records = list[tuple[bytes, bytes | None]]
CommitCallback = Callable[[int], None]
"""Gets the offset of the write's first record."""
ResultCallback = Callable[[ErrorCode], None]
DropCallback = Callable[[], None]

_BATCH_OVERHEAD = 1024
"""The bytes of the maximum batch size that are reserved for the header and the framing of a record."""
_RECORD_OVERHEAD = 32
"""The maximum bytes that a record needs in addition to its key and value."""
_COMPRESSED_MAX = 8 << 20
"""Larger batches are not compressed. That would stall the event loop, and could exceed the limits of decompression."""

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
"""Maps an error of the partition to the error for the coordinator's client."""


class HighWatermarkWaiter:
    """A ``LogWaiter`` that calls ``reached``, in a later turn, when all records before ``offset`` are committed."""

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
        size = 0
        for key, value in records:
            size += len(key) + len(value or b"") + _RECORD_OVERHEAD
        self.size = size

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
        """The offset of the batch, -1 until it is committed."""
        self.timed_out: LogAppendInfo | None = None
        """The batch's position in the log, if its replication has timed out."""


class CoordinatorWriter:
    """Batches writes, appends them with acks=-1, and applies them in log order."""

    def __init__(
        self, env: Environment, batcher: WriteBatcher, replica: PartitionReplica, timeout: int, codec: int = NONE
    ) -> None:
        """Create the writer.

        ``timeout`` is the time that a client waits for the replicas, in milliseconds. ``codec`` compresses the batches,
        unless the topic's ``compression.type`` names another one.
        """
        self._codec = codec
        self._batcher = batcher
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
        """Write ``records`` atomically.

        Either ``committed`` or ``dropped`` is called before ``callback``. After a replication timeout, ``callback``
        comes first.
        """
        write = _Write(records, committed, callback, dropped)
        if self._closed:
            write.fail(ErrorCode.NOT_COORDINATOR)
            return
        self._queue.append(write)
        self._batcher.submit(records[0][0] if records else None, self._flush)

    def write_own_batch(
        self, records: Records, committed: CommitCallback, callback: ResultCallback, **header: int
    ) -> None:
        """Write ``records`` in a batch of their own. There is no ``dropped`` callback.

        ``header`` is passed to ``batches.build``, and names the batch's transaction.
        """
        if self._closed:
            callback(ErrorCode.NOT_COORDINATOR)
            return
        self._flush()
        self._send([_Write(records, committed, callback, lambda: None)], **header)

    def close(self) -> None:
        """Fail all pending writes with NOT_COORDINATOR, because this broker no longer leads the partition."""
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
        settings = self._replica.log.settings
        codec = self._codec if settings.codec is None else settings.codec
        attributes = header.get("attributes", 0)
        if codec and not attributes & CONTROL and sum(write.size for write in writes) <= _COMPRESSED_MAX:
            header["attributes"] = attributes | codec
        data = build([Record(key, value, now) for write in writes for key, value in write.records], **header)
        if len(data) > settings.max_message_bytes:
            for write in writes:
                write.fail(ErrorCode.UNKNOWN_SERVER_ERROR)
            return
        batch = _Batch(writes)
        self._in_flight.append(batch)
        self._replica.append(data, -1, self._timeout, partial(self._on_append, batch), client=False)

    def _on_append(self, batch: _Batch, result: LogAppendInfo | KafkaError) -> None:
        self._batcher.replicated()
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
        """Apply the committed batches in log order."""
        in_flight = self._in_flight
        while in_flight and in_flight[0].first_offset >= 0:
            batch = in_flight.popleft()
            offset = batch.first_offset
            for write in batch.writes:
                write.committed(offset)
                offset += len(write.records)
                write.report(ErrorCode.NONE)
        if in_flight and self._waiter is None and (timed_out := in_flight[0].timed_out) is not None:
            self._waiter = HighWatermarkWaiter(
                self._env, self._replica, timed_out.last_offset + 1, self._committed_late
            )

    def _committed_late(self) -> None:
        self._waiter = None
        batch = self._in_flight[0]
        assert batch.timed_out is not None
        batch.first_offset = batch.timed_out.first_offset
        self._advance()
