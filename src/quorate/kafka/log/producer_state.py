"""The state of the producers of a partition: duplicates, sequence gaps, fenced epochs and open transactions.

A producer numbers its records. The log keeps each producer's last five batches, which is as many as it may have in
flight, and so recognizes a retry. The rules are those of Kafka's ``ProducerStateManager`` and ``ProducerAppendInfo``. A
``.snapshot`` file holds the state at the start of each segment.
"""

from collections import deque
from struct import Struct
from typing import Final, NamedTuple

from quorate.kafka.log.schedule import DEFAULT_SCHEDULE
from quorate.kafka.protocol import ErrorCode, KafkaError
from quorate.kafka.protocol.batches import BatchHeader, records
from quorate.kafka.protocol.checksum import crc32c
from quorate.kafka.protocol.varints import Data

EXPIRATION_MS: Final = DEFAULT_SCHEDULE.producer_expiration
"""The default of ``producer.id.expiration.ms``. A producer that is idle for this long expires."""
PRODUCERS_RETAINED: Final = 1000
"""This many of the most recent producers survive a restart, regardless of the clock.

Kafka expires all of them when a broker's clock is set a day ahead, and then accepts their batches twice.
"""

_BATCHES_RETAINED: Final = 5
_HALF_SEQUENCE_RANGE: Final = 1 << 30
"""Sequence numbers wrap around. One precedes another if it is less than this far behind."""
_HEAD: Final = Struct(">hIi")
"""Version, CRC of the following bytes, number of entries."""
_CRC_END: Final = 6
_ENTRY: Final = Struct(">qhiqiqiq")
"""Producer id, epoch, last sequence, last offset, offset delta, timestamp, coordinator epoch, transaction start."""
_MARKER: Final = Struct(">hh")
_COORDINATOR: Final = Struct(">hi")
_ABORT: Final = 0
_COMMIT: Final = 1


BatchMetadata = tuple[int, int, int, int, int]
"""A producer's batch: first and last sequence number, first and last offset, and maximum timestamp (ms)."""


class AbortedTxn(NamedTuple):
    """An entry of the transaction index.

    ``last_offset`` is the offset of the abort marker, and ``last_stable_offset`` is the value at the time of the abort.
    """

    producer_id: int
    first_offset: int
    last_offset: int
    last_stable_offset: int


class EndTxnMarker(NamedTuple):
    """The content of the control batch that ends a transaction."""

    abort: bool
    coordinator_epoch: int
    timestamp: int


def read_marker(data: Data, at: int, batch: BatchHeader) -> EndTxnMarker | None:
    """Return the marker in the control batch at ``at``, or None if it has another type or compaction emptied it."""
    record = next(records(data, at, batch, batch.size), None)
    if record is None or record.key is None or len(record.key) < _MARKER.size:
        return None
    kind: int = _MARKER.unpack_from(record.key)[1]
    if kind not in (_ABORT, _COMMIT) or record.value is None or len(record.value) < _COORDINATOR.size:
        return None
    return EndTxnMarker(kind == _ABORT, _COORDINATOR.unpack_from(record.value)[1], record.timestamp)


class ProducerStateEntry:
    """The state of one producer.

    ``next_sequence`` is the sequence number that its next batch must have. ``txn_first_offset`` is the first offset of
    its open transaction, or -1.
    """

    __slots__ = (
        "batches",
        "contiguous_from",
        "coordinator_epoch",
        "epoch",
        "idle_since",
        "last_marker_offset",
        "next_sequence",
        "timestamp",
        "txn_first_offset",
    )

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.next_sequence = 0
        self.contiguous_from = 0
        """The log has received every batch from this sequence number on. Earlier batches may never have arrived."""
        self.batches: deque[BatchMetadata] = deque(maxlen=_BATCHES_RETAINED)
        self.timestamp = -1
        """The timestamp of the last batch or marker, from the client's or the coordinator's clock."""
        self.idle_since = -1
        """The time of the first expiration check after the producer's last write, or -1 if there was none yet."""
        self.coordinator_epoch = -1
        self.last_marker_offset = -1
        """The offset of the producer's last marker, or -1 if this process has seen none."""
        self.txn_first_offset = -1

    def may_be_outdated(self, gaps_end: int, expired_ms: int) -> bool:
        """Return whether compaction may have removed later batches of the producer, as it does after expiration.

        The log has no gaps from the offset ``gaps_end`` on. Timestamps up to ``expired_ms`` count as expired.
        """
        last_offset = self.batches[-1][3] if self.batches else -1
        return last_offset < gaps_end and self.timestamp <= expired_ms and self.txn_first_offset < 0

    def update_epoch(self, epoch: int) -> None:
        if epoch != self.epoch:
            self.epoch = epoch
            self.next_sequence = self.contiguous_from = 0
            self.batches.clear()


class ProducerStateManager:
    """The states of all producers of a log. ``states`` is keyed by producer id."""

    __slots__ = ("_completed", "_open", "forgotten", "last_marker", "rejected", "states")

    def __init__(self) -> None:
        self.forgotten = False
        """Whether producers may be missing, because they expired here or the leader compacted their batches away."""
        self.last_marker = -1
        """No transaction marker comes after this offset. It is -1 if no marker is known."""
        self.states: dict[int, ProducerStateEntry] = {}
        self.rejected: dict[int, tuple[int, int, int]] = {}
        """For each producer without batches that got a retriable error here: its epoch, and the sequence numbers of
        the first and the last batch in its latest round of attempts."""
        self._open: dict[int, int] = {}
        """The producer of each open transaction, keyed and ordered by the transaction's first offset."""
        self._completed: dict[int, int] = {}
        """The marker offset of each transaction whose marker may be above the high watermark, by first offset."""

    # ---- appending

    def check(
        self, producer_id: int, epoch: int, first: int, last: int, log_start: int, *, outdated: bool = False
    ) -> BatchMetadata | None:
        """Check a client's batch with the sequence numbers ``first`` to ``last``.

        See ``_check_first_batch`` for an unknown producer. A known producer may skip sequence numbers only if its state
        may be ``outdated``.

        A batch that is older than the retained ones is still in the log: after a restart, only the last batch is
        retained. The error is DUPLICATE_SEQUENCE_NUMBER, which clients treat as success. Kafka returns
        OUT_OF_ORDER_SEQUENCE_NUMBER, after which clients write the batch a second time with a new epoch.

        Returns:
            The batch in the log that this one duplicates, or None if it is new.

        Raises:
            KafkaError: INVALID_PRODUCER_EPOCH, OUT_OF_ORDER_SEQUENCE_NUMBER, DUPLICATE_SEQUENCE_NUMBER, or
                NOT_ENOUGH_REPLICAS if the producer has to retry. The caller records that with ``reject``.
        """
        state = self.states.get(producer_id)
        if state is None:
            self._check_first_batch(producer_id, epoch, first, bool(log_start) or self.forgotten)
            return None
        if epoch == state.epoch and state.batches:
            for batch in state.batches:
                if batch[0] == first and batch[1] == last:
                    return batch
            skipped = (first - state.next_sequence) & 0x7FFFFFFF
            if skipped and not (outdated and skipped < _HALF_SEQUENCE_RANGE):
                is_duplicate = (state.next_sequence - 1 - last) & 0x7FFFFFFF < _HALF_SEQUENCE_RANGE and not (
                    state.contiguous_from and (state.contiguous_from - 1 - last) & 0x7FFFFFFF < _HALF_SEQUENCE_RANGE
                )
                raise KafkaError(
                    ErrorCode.DUPLICATE_SEQUENCE_NUMBER if is_duplicate else ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
                )
        elif epoch < state.epoch:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH)
        elif epoch == state.epoch:
            # The log has only a marker, as when the topic was created again during a transaction.
            self._check_first_batch(producer_id, epoch, first, outdated)
        elif first != 0 and not outdated:
            raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
        return None

    def _check_first_batch(self, producer_id: int, epoch: int, first: int, forgotten: bool) -> None:
        """Check the first batch of a producer in this log. Raises KafkaError if the producer has to retry.

        A sequence number other than 0 has two causes. Either the earlier batches are gone: deleted, expired, or in an
        earlier topic of this name. Or one of them was rejected, and the producer will retry it. Kafka 4.4 accepts the
        batch in both cases, and then never accepts the rejected one (KAFKA-15591).

        A producer retries its batches in order. So a batch that returns without an earlier one before it is the
        oldest that the producer has. If the log may have ``forgotten`` the producer, the first attempt is enough,
        unless this leader has rejected an earlier batch. The error is one that every client retries.
        """
        known = self.rejected.get(producer_id)
        if not first or (known[1] == first if known is not None and known[0] == epoch else forgotten):
            return
        raise KafkaError(
            ErrorCode.NOT_ENOUGH_REPLICAS,
            f"Producer {producer_id} begins at sequence {first}; its earlier batches, if any, must be retried first.",
        )

    def reject(self, producer_id: int, epoch: int, first: int) -> None:
        """Record that the batch with the sequence number ``first`` got a retriable error.

        A batch that does not follow the last rejected one begins a new round. The producer may have given up the
        batches before it, so the leader must not wait for them.
        """
        state, known = self.states.get(producer_id), self.rejected.get(producer_id)
        if producer_id < 0 or (state is not None and state.batches):
            return
        if known is None or epoch > known[0]:
            self.rejected[producer_id] = (epoch, first, first)
        elif epoch == known[0]:
            new_round = (known[2] - first) & 0x7FFFFFFF < _HALF_SEQUENCE_RANGE
            self.rejected[producer_id] = (epoch, first if new_round else known[1], first)

    def add(
        self,
        producer_id: int,
        epoch: int,
        first_sequence: int,
        first_offset: int,
        last_offset: int,
        timestamp: int,
        transactional: bool,
    ) -> None:
        """Record that a data batch was appended."""
        state = self.states.get(producer_id)
        if state is None:
            state = self.states[producer_id] = ProducerStateEntry(epoch)
        elif state.epoch != epoch:
            state.update_epoch(epoch)
        if self.rejected:
            self.rejected.pop(producer_id, None)
        if first_sequence != state.next_sequence:
            state.contiguous_from = first_sequence
        last = (first_sequence + last_offset - first_offset) & 0x7FFFFFFF
        state.batches.append((first_sequence, last, first_offset, last_offset, timestamp))
        state.next_sequence = (last + 1) & 0x7FFFFFFF
        state.timestamp = timestamp
        state.idle_since = -1
        if transactional and state.txn_first_offset < 0:
            state.txn_first_offset = first_offset
            self._open[first_offset] = producer_id

    def add_batch(self, data: Data, at: int, batch: BatchHeader) -> AbortedTxn | None:
        """Record a batch that a follower or recovery reads. Return the transaction that it aborts, if any."""
        if batch.producer_id < 0:
            return None
        if batch.control:
            return self._end_transaction(data, at, batch)
        self.add(
            batch.producer_id,
            batch.producer_epoch,
            batch.base_sequence,
            batch.base_offset,
            batch.last_offset,
            batch.max_timestamp,
            batch.transactional,
        )
        return None

    def _end_transaction(self, data: Data, at: int, batch: BatchHeader) -> AbortedTxn | None:
        marker = read_marker(data, at, batch)
        if marker is None:
            return None
        producer_id = batch.producer_id
        state = self.states.get(producer_id)
        if state is None:
            state = self.states[producer_id] = ProducerStateEntry(batch.producer_epoch)
        state.update_epoch(batch.producer_epoch)
        state.coordinator_epoch = marker.coordinator_epoch
        state.last_marker_offset = self.last_marker = batch.last_offset
        state.timestamp = marker.timestamp
        state.idle_since = -1
        first, state.txn_first_offset = state.txn_first_offset, -1
        if first < 0:
            return None
        self._open.pop(first, None)
        self._completed[first] = batch.last_offset
        return (
            None
            if not marker.abort
            else AbortedTxn(producer_id, first, batch.last_offset, self.first_open(batch.next_offset))
        )

    # ---- transactions

    def first_open(self, end: int) -> int:
        """Return the first offset of the oldest open transaction, or ``end`` if none is open."""
        return next(iter(self._open), end)

    def last_stable_offset(self, high_watermark: int) -> int:
        """Return the offset up to which read_committed consumers may read.

        It is the start of the first transaction that is open, or whose marker is not below the high watermark.
        """
        if not self._open and not self._completed:
            return high_watermark
        for first in [first for first, marker in self._completed.items() if marker < high_watermark]:
            del self._completed[first]
        return min(self.first_open(high_watermark), min(self._completed, default=high_watermark), high_watermark)

    # ---- truncation and expiration

    def close_before(self, offset: int) -> None:
        """Drop the open transactions whose batches are all before ``offset``, because their markers will never come."""
        for first, producer_id in [*self._open.items()]:
            state = self.states[producer_id]
            if first < offset and not (state.batches and state.batches[-1][3] >= offset):
                del self._open[first]
                state.txn_first_offset = -1

    def restored(self, offset: int) -> None:
        """Record that this state comes from the snapshot at ``offset``, which does not say where the markers are."""
        if any(state.coordinator_epoch >= 0 or not state.batches for state in self.states.values()):
            self.last_marker = offset - 1

    def can_truncate(self, end: int) -> bool:
        """Return whether the state at the offset ``end`` can be derived in memory, without reading the files."""
        return self.last_marker < end and all(
            not state.batches or state.batches[0][3] < end for state in self.states.values()
        )

    def truncate_from_end(self, end: int) -> None:
        """Roll the state back to the offset ``end``. ``can_truncate`` must have returned True."""
        for state in self.states.values():
            batches = state.batches
            if batches and batches[-1][3] >= end:
                while batches[-1][3] >= end:
                    batches.pop()
                _, last, _, _, state.timestamp = batches[-1]
                state.next_sequence = (last + 1) & 0x7FFFFFFF
                if state.txn_first_offset >= end:
                    del self._open[state.txn_first_offset]
                    state.txn_first_offset = -1

    def expire(self, now_ms: int, expiration_ms: int = EXPIRATION_MS) -> None:
        """Remove the producers that have been idle for too long. Call it periodically, with a monotonic ``now_ms``."""
        self.rejected.clear()
        idle = []
        for producer_id, state in self.states.items():
            if state.idle_since < 0:
                state.idle_since = now_ms
            elif state.idle_since <= now_ms - expiration_ms and state.txn_first_offset < 0:
                idle.append(producer_id)
        self._forget(idle)

    def expire_restored(self, wall_ms: int, expiration_ms: int) -> None:
        """Remove the producers that expired before a restart, except for the ``PRODUCERS_RETAINED`` most recent."""
        if len(self.states) <= PRODUCERS_RETAINED:
            return
        newest = sorted(
            self.states, key=lambda each: self.states[each].batches[-1][3] if self.states[each].batches else -1
        )
        self._forget(
            [
                producer_id
                for producer_id in newest[:-PRODUCERS_RETAINED]
                if self.states[producer_id].timestamp <= wall_ms - expiration_ms
                and self.states[producer_id].txn_first_offset < 0
            ]
        )

    def _forget(self, idle: list[int]) -> None:
        for producer_id in idle:
            del self.states[producer_id]
            self.forgotten = True

    # ---- snapshots

    def pack(self) -> bytes:
        """Return the content of a ``.snapshot`` file.

        Kafka's format has no field for ``contiguous_from``. It is stored as the sequence number of an extra entry
        without offset and timestamp, before the producer's own entry. Kafka drops that entry as expired. Such an entry
        with the producer id -1 represents ``forgotten``.
        """
        entries = [_ENTRY.pack(-1, -1, -1, -1, 0, -1, -1, -1)] if self.forgotten else []
        for producer_id, state in self.states.items():
            if state.contiguous_from:
                entries.append(_ENTRY.pack(producer_id, state.epoch, state.contiguous_from, -1, 0, -1, -1, -1))
            if state.batches:
                _, last, first_offset, last_offset, _ = state.batches[-1]
                known = (last, last_offset, last_offset - first_offset)
            else:
                known = (-1, -1, 0)
            entries.append(
                _ENTRY.pack(
                    producer_id, state.epoch, *known, state.timestamp, state.coordinator_epoch, state.txn_first_offset
                )
            )
        content = _HEAD.pack(1, 0, len(entries)) + b"".join(entries)
        return _HEAD.pack(1, crc32c(content[_CRC_END:]), len(entries)) + content[_HEAD.size :]


def unpack_producers(content: bytes, now_ms: int, expiration_ms: int = EXPIRATION_MS) -> ProducerStateManager | None:
    """Decode a ``.snapshot`` file without its expired producers, or return None if it is damaged."""
    if len(content) < _HEAD.size:
        return None
    version, crc, count = _HEAD.unpack_from(content)
    if version != 1 or crc != crc32c(content[_CRC_END:]) or len(content) != _HEAD.size + count * _ENTRY.size:
        return None
    found = ProducerStateManager()
    for producer_id, epoch, sequence, offset, delta, timestamp, coordinator, transaction in _ENTRY.iter_unpack(
        content[_HEAD.size :]
    ):
        if producer_id < 0:
            found.forgotten = True
            continue
        state = found.states.setdefault(producer_id, ProducerStateEntry(epoch))
        if offset >= 0:
            state.batches.append(((sequence - delta) & 0x7FFFFFFF, sequence, offset - delta, offset, timestamp))
            state.next_sequence = (sequence + 1) & 0x7FFFFFFF
        elif sequence > 0:
            state.contiguous_from = sequence
        state.timestamp = timestamp
        state.coordinator_epoch = coordinator
        state.txn_first_offset = transaction
        if transaction >= 0:
            found._open[transaction] = producer_id
    found._open = dict(sorted(found._open.items()))
    found.expire_restored(now_ms, expiration_ms)
    return found
