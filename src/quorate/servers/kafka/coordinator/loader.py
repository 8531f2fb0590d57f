"""Loads a partition of an internal topic when this broker becomes its leader. Mirrors Kafka's ``CoordinatorLoader``.

A leader keeps all records that it had when it was elected, so all of them will be committed. The loader waits until
they are committed, and then reads them. The log may be long, so the loader yields to the event loop every few hundred
records.
"""

from collections.abc import Callable, Iterator
from logging import getLogger

from quorate.common.environment import Environment, Timer
from quorate.errors import RemoteProtocolError, StorageError
from quorate.servers.kafka.coordinator.turn_queue import TurnQueue
from quorate.servers.kafka.coordinator.writer import HighWatermarkWaiter
from quorate.servers.kafka.log.reader import FileSlice
from quorate.servers.kafka.protocol import KafkaError
from quorate.servers.kafka.protocol.batches import BatchHeader, Record, batches, check_crc, records
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.timings import ERROR_BACKOFF

log = getLogger(__name__)

RECORDS_PER_TURN = 500
"""The number of records to replay before yielding to the event loop."""
BYTES_PER_TURN = 128 << 10
"""The same limit in bytes, because one record can hold all members of a classic group."""
_DECOMPRESSED_MAX = 100 << 20
"""The maximum size of a batch after decompression, in bytes."""


class CoordinatorLoader:
    """Calls ``begin()``, then ``replay`` for every record in order, then ``loaded()``. An error restarts the load."""

    def __init__(
        self,
        env: Environment,
        turns: TurnQueue,
        replica: PartitionReplica,
        buffer: int,
        begin: Callable[[], None],
        replay: Callable[[BatchHeader, Record], None],
        loaded: Callable[[], None],
    ) -> None:
        """Start to load. ``buffer`` is the number of bytes per read."""
        self._env = env
        self._turns = turns
        self._replica = replica
        self._buffer = buffer
        self._begin = begin
        self._replay = replay
        self._loaded = loaded
        self.has_failed = False
        """Whether any attempt has failed."""
        self._stopped = False
        self._timer: Timer | None = None
        self._next = 0
        """The offset of the next batch to read."""
        self._end = replica.log.end_offset
        self._waiter = HighWatermarkWaiter(env, replica, self._end, self._start)

    def stop(self) -> None:
        self._stopped = True
        self._waiter.cancel()
        if self._timer is not None:
            self._timer.cancel()

    def _start(self) -> None:
        self._begin()
        self._next = self._replica.log.start_offset
        self._read()

    def _read(self) -> None:
        if self._next >= self._end:
            self._loaded()
        else:
            self._replica.log.read(self._next, self._buffer, self._end, self._on_slice)

    def _on_slice(self, found: FileSlice | KafkaError) -> None:
        if self._stopped:
            return
        if isinstance(found, KafkaError):
            self._fail(found)
        elif found.length:
            found.file.read(found.position, found.length, self._on_data)
        else:
            self._loaded()

    def _on_data(self, data: bytes | StorageError) -> None:
        if self._stopped:
            return
        if isinstance(data, StorageError):
            self._fail(data)
        else:
            self._turns.add(lambda: self._replay_some(self._records(data)))

    def _records(self, data: bytes) -> Iterator[tuple[BatchHeader, Record]]:
        """Yield the records in ``data`` with their batch headers. Raises KafkaError if a batch is corrupt."""
        for at, batch in batches(data):
            check_crc(data, at, batch)
            for record in records(data, at, batch, _DECOMPRESSED_MAX):
                yield batch, record
            self._next = batch.next_offset

    def _replay_some(self, found: Iterator[tuple[BatchHeader, Record]]) -> None:
        if self._stopped:
            return
        count = size = 0
        try:
            while count < RECORDS_PER_TURN and size < BYTES_PER_TURN:
                batch, record = next(found)
                count += 1
                size += len(record.value or b"")
                try:
                    self._replay(batch, record)
                except RemoteProtocolError as error:
                    log.error(
                        "%s-%d: offset %d: skipped an invalid record: %s",
                        self._replica.log.topic,
                        self._replica.log.partition,
                        record.offset,
                        error,
                    )
        except StopIteration:
            self._read()
        except KafkaError as error:
            self._fail(error)
        else:
            self._turns.add(lambda: self._replay_some(found))

    def _fail(self, error: Exception) -> None:
        self.has_failed = True
        log.error("%s-%d cannot be loaded: %s", self._replica.log.topic, self._replica.log.partition, error)
        self._timer = self._env.call_at(self._env.now() + ERROR_BACKOFF, self._start)
