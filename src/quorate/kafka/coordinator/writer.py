"""Records on their way into one partition of a coordinator's topic.

All that is written within one turn of the loop goes in one batch, so that a busy coordinator costs its replicas little. A write counts when all in-sync replicas have it: then
``committed`` changes the state, in the order of the log, and ``answered`` tells the client. If that takes too long the client gets an error, but the record
stays in the log, and counts when it is committed after all: what this coordinator knows is always what its successor will read.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.log import LogAppendInfo
from quorate.kafka.protocol import ErrorCode, KafkaError
from quorate.kafka.protocol.batches import Record, build
from quorate.kafka.replication.replica import PartitionReplica, Unreplicated

Records = list[tuple[bytes, bytes | None]]
Committed = Callable[[int], None]
"""Gets the offset of the first record."""
Answered = Callable[[ErrorCode], None]
Dropped = Callable[[], None]

_ROOM = 1024
"""Of a batch's greatest size, what its header and the framing of a record may need."""
_FRAME = 32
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


class Commitment:
    """Calls ``reached``, never at once, when everything before ``offset`` is committed. A broker.replica.Reader."""

    __slots__ = ("_env", "_offset", "_reached", "_replica", "_scheduled")

    def __init__(self, env: Environment, replica: PartitionReplica, offset: int, reached: Callable[[], None]) -> None:
        self._env = env
        self._replica = replica
        self._offset = offset
        self._reached = reached
        self._scheduled = False
        replica.consumers[self] = None
        self.woken()

    def woken(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._env.call_soon(self._look)

    def noted(self) -> None: ...

    def _look(self) -> None:
        self._scheduled = False
        if self in self._replica.consumers and self._replica.partition.high_watermark >= self._offset:
            self.cancel()
            self._reached()

    def cancel(self) -> None:
        self._replica.consumers.pop(self, None)


class _Write:
    __slots__ = ("answered", "committed", "dropped", "records", "size")

    def __init__(self, records: Records, committed: Committed, answered: Answered, dropped: Dropped) -> None:
        self.records = records
        self.committed = committed
        self.dropped = dropped
        self.answered: Answered | None = answered
        self.size = sum(len(key) + len(value or b"") + _FRAME for key, value in records)

    def fail(self, code: ErrorCode) -> None:
        self.dropped()
        self.answer(code)

    def answer(self, code: ErrorCode) -> None:
        answered, self.answered = self.answered, None
        if answered is not None:
            answered(code)


class _Batch:
    __slots__ = ("first_offset", "late", "writes")

    def __init__(self, writes: list[_Write]) -> None:
        self.writes = writes
        self.first_offset = -1
        """-1 until the batch is committed."""
        self.late: LogAppendInfo | None = None
        """Where it is in the log, if the replicas did not have it in time."""


class Writer:
    def __init__(self, env: Environment, replica: PartitionReplica, timeout: int) -> None:
        """``timeout``: milliseconds that a client waits for the replicas."""
        self._env = env
        self._replica = replica
        self._timeout = timeout * MILLISECOND
        self._queue: list[_Write] = []
        self._under_way: deque[_Batch] = deque()
        self._late: Commitment | None = None
        self._closed = False

    def write(
        self, records: Records, committed: Committed, answered: Answered, dropped: Dropped = lambda: None
    ) -> None:
        """All of ``records`` are written, or none.

        ``committed`` or ``dropped`` comes before ``answered``; but after an error that only says that it takes long, one of them comes later.
        """
        write = _Write(records, committed, answered, dropped)
        if self._closed:
            write.fail(ErrorCode.NOT_COORDINATOR)
            return
        self._queue.append(write)
        if len(self._queue) == 1:
            self._env.call_soon(self._flush)

    def write_alone(self, records: Records, committed: Committed, answered: Answered, **header: int) -> None:
        """In a batch of its own, whose ``header`` (as ``batches.build`` takes it) says to which transaction it belongs. Never ``dropped`` is told."""
        if self._closed:
            answered(ErrorCode.NOT_COORDINATOR)
            return
        self._flush()
        self._send([_Write(records, committed, answered, lambda: None)], **header)

    def close(self) -> None:
        """This broker coordinates the partition no longer."""
        self._closed = True
        if self._late is not None:
            self._late.cancel()
        writes = [write for batch in self._under_way for write in batch.writes] + self._queue
        self._under_way.clear()
        self._queue = []
        for write in writes:
            write.answer(ErrorCode.NOT_COORDINATOR)

    def _flush(self) -> None:
        queue, self._queue = self._queue, []
        most = self._replica.log.settings.max_message_bytes - _ROOM
        writes: list[_Write] = []
        size = 0
        for write in queue:
            if writes and size + write.size > most:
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
        self._under_way.append(batch)
        self._replica.append(data, -1, self._timeout, partial(self._ended, batch), client=False)

    def _ended(self, batch: _Batch, result: LogAppendInfo | KafkaError) -> None:
        if self._closed:
            return
        if isinstance(result, LogAppendInfo):
            batch.first_offset = result.first_offset
            self._advance()
            return
        code = _CODES.get(result.code, result.code)
        if isinstance(result, Unreplicated):
            batch.late = result.appended
            for write in batch.writes:
                write.answer(code)
        else:
            self._under_way.remove(batch)
            for write in batch.writes:
                write.fail(code)
        self._advance()

    def _advance(self) -> None:
        """Take what is committed, in its order."""
        under_way = self._under_way
        while under_way and under_way[0].first_offset >= 0:
            batch = under_way.popleft()
            offset = batch.first_offset
            for write in batch.writes:
                write.committed(offset)
                offset += len(write.records)
                write.answer(ErrorCode.NONE)
        if under_way and self._late is None and (late := under_way[0].late) is not None:
            self._late = Commitment(self._env, self._replica, late.last_offset + 1, self._late_committed)

    def _late_committed(self) -> None:
        self._late = None
        batch = self._under_way[0]
        assert batch.late is not None
        batch.first_offset = batch.late.first_offset
        self._advance()
