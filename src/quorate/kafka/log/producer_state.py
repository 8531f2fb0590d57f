"""What a partition's log knows of the producers that wrote to it: duplicates, gaps, old epochs, open transactions.

A producer numbers its records. The log keeps the last five batches of each, which is as many as a producer may have under way, and so recognizes a batch that it already has.
The rules are those of Kafka's ProducerStateManager and ProducerAppendInfo. ``.snapshot`` files hold the states at the beginning of each segment.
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
"""The default of producer.id.expiration.ms: a producer that was silent for so long is forgotten."""
PRODUCERS_RETAINED: Final = 1000
"""So many producers, those that wrote last, outlive a restart whatever the clocks say. Kafka forgets them all when a broker's clock is set a day ahead, and then takes their batches twice."""

_BATCHES_RETAINED: Final = 5
_HALF: Final = 1 << 30
"""Sequence numbers go round; of two, the one that is less than so many steps behind comes first."""
_HEAD: Final = Struct(">hIi")
"""Version, CRC of what follows it, count."""
_CRC_END: Final = 6
_ENTRY: Final = Struct(">qhiqiqiq")
"""Producer, epoch, last sequence, last offset, offset delta, timestamp, coordinator epoch, first offset of the open transaction."""
_MARKER: Final = Struct(">hh")
_COORDINATOR: Final = Struct(">hi")
_ABORT: Final = 0
_COMMIT: Final = 1


BatchMetadata = tuple[int, int, int, int, int]
"""One batch of a producer: first and last sequence number, first and last offset, its highest timestamp (ms)."""


class AbortedTxn(NamedTuple):
    """An aborted transaction, as the transaction index has it. ``last_offset``: of its marker. ``last_stable_offset``: at that moment."""

    producer_id: int
    first_offset: int
    last_offset: int
    last_stable_offset: int


class EndTxnMarker(NamedTuple):
    """The end of a transaction, as its control batch has it."""

    abort: bool
    coordinator_epoch: int
    timestamp: int


def read_marker(data: Data, at: int, batch: BatchHeader) -> EndTxnMarker | None:
    """None if the control batch at ``at`` is of another kind, or compaction has emptied it."""
    record = next(records(data, at, batch, batch.size), None)
    if record is None or record.key is None or len(record.key) < _MARKER.size:
        return None
    kind: int = _MARKER.unpack_from(record.key)[1]
    if kind not in (_ABORT, _COMMIT) or record.value is None or len(record.value) < _COORDINATOR.size:
        return None
    return EndTxnMarker(kind == _ABORT, _COORDINATOR.unpack_from(record.value)[1], record.timestamp)


class ProducerStateEntry:
    """``next_sequence``: the only one that follows. ``transaction``: first offset of the open transaction, -1 if there is none."""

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
        """From this sequence number on the log got every batch; the ones before it may never have come."""
        self.batches: deque[BatchMetadata] = deque(maxlen=_BATCHES_RETAINED)
        self.timestamp = -1
        """Of its last batch or marker: a client's or a coordinator's time."""
        self.idle_since = -1
        """When it was first seen to have written nothing since the look before; -1: it may have."""
        self.coordinator_epoch = -1
        self.last_marker_offset = -1
        """The offset of its last marker; -1 if this process has seen none."""
        self.txn_first_offset = -1

    def may_be_outdated(self, gaps_end: int, expired_ms: int) -> bool:
        """Whether compaction may have removed its later batches, which it does once the producer has expired.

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
    """``states``: by producer id."""

    __slots__ = ("_completed", "_open", "forgotten", "last_marker", "states")

    def __init__(self) -> None:
        self.forgotten = False
        """Whether producers may be missing: they expired here, or the leader compacted their batches away."""
        self.last_marker = -1
        """No transaction marker is behind this offset; -1 if none is known."""
        self.states: dict[int, ProducerStateEntry] = {}
        self._open: dict[int, int] = {}
        """First offset of each open transaction, in their order: its producer."""
        self._completed: dict[int, int] = {}
        """First offset of each transaction whose marker may not be committed yet: offset of the marker."""

    # ---- appending

    def check(
        self, producer_id: int, epoch: int, first: int, last: int, log_start: int, *, outdated: bool = False
    ) -> BatchMetadata | None:
        """A client sends a batch with sequence numbers ``first`` to ``last``: the batch of the log that it repeats, None if it is new.

        A producer that is not known may begin anywhere if it can have been forgotten, with its records or for its silence. Else its first batch is missing, which was
        refused or is still on its way. Kafka takes the second batch all the same, and then never the first.
        A known producer may skip sequence numbers only if its state may be ``outdated``.

        A batch older than those that are known is in the log all the same: after a restart only the last one is known. DUPLICATE_SEQUENCE_NUMBER tells that to clients, who take it for
        success. Kafka answers OUT_OF_ORDER_SEQUENCE_NUMBER, after which they write the batch a second time under another epoch.
        Raises KafkaError: INVALID_PRODUCER_EPOCH, OUT_OF_ORDER_SEQUENCE_NUMBER, DUPLICATE_SEQUENCE_NUMBER.
        """
        state = self.states.get(producer_id)
        if state is None:
            if first and not log_start and not self.forgotten:
                raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
            return None
        if epoch == state.epoch and state.batches:
            for batch in state.batches:
                if batch[0] == first and batch[1] == last:
                    return batch
            skipped = (first - state.next_sequence) & 0x7FFFFFFF
            if skipped and not (outdated and skipped < _HALF):
                passed = (state.next_sequence - 1 - last) & 0x7FFFFFFF < _HALF and not (
                    state.contiguous_from and (state.contiguous_from - 1 - last) & 0x7FFFFFFF < _HALF
                )
                raise KafkaError(
                    ErrorCode.DUPLICATE_SEQUENCE_NUMBER if passed else ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
                )
        elif epoch < state.epoch:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_EPOCH)
        elif first != 0 and not outdated:
            raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
        return None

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
        """A batch of data was appended."""
        state = self.states.get(producer_id)
        if state is None:
            state = self.states[producer_id] = ProducerStateEntry(epoch)
        elif state.epoch != epoch:
            state.update_epoch(epoch)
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
        """A batch that is in the log already, as followers and recovery see it: an aborted transaction that it ends."""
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
        """The first offset of the oldest open transaction; ``end`` if none is open."""
        return next(iter(self._open), end)

    def last_stable_offset(self, high_watermark: int) -> int:
        """What consumers with isolation level read_committed may read: everything before the first transaction that is open, or whose end is not committed."""
        if not self._open and not self._completed:
            return high_watermark
        for first in [first for first, marker in self._completed.items() if marker < high_watermark]:
            del self._completed[first]
        return min(self.first_open(high_watermark), min(self._completed, default=high_watermark), high_watermark)

    # ---- the log was cut, or time has passed

    def close_before(self, offset: int) -> None:
        """Forget the open transactions whose batches are all before ``offset``: their markers will never come."""
        for first, producer_id in [*self._open.items()]:
            state = self.states[producer_id]
            if first < offset and not (state.batches and state.batches[-1][3] >= offset):
                del self._open[first]
                state.txn_first_offset = -1

    def restored(self, offset: int) -> None:
        """These states are those of the snapshot at ``offset``, which does not say where the markers are."""
        if any(state.coordinator_epoch >= 0 or not state.batches for state in self.states.values()):
            self.last_marker = offset - 1

    def can_truncate(self, end: int) -> bool:
        """Whether the states at the offset ``end`` follow from these. If not, they must be read from the files."""
        return self.last_marker < end and all(
            not state.batches or state.batches[0][3] < end for state in self.states.values()
        )

    def truncate_from_end(self, end: int) -> None:
        """The log ends at ``end`` now, and ``can_cut`` has allowed that."""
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
        """Forget who is silent for too long; to be called from time to time. ``now_ms``: of a clock that nobody sets."""
        silent = []
        for producer_id, state in self.states.items():
            if state.idle_since < 0:
                state.idle_since = now_ms
            elif state.idle_since <= now_ms - expiration_ms and state.txn_first_offset < 0:
                silent.append(producer_id)
        self._forget(silent)

    def expire_restored(self, wall_ms: int, expiration_ms: int) -> None:
        """Forget who was silent for too long before a restart, if more than ``PRODUCERS_RETAINED`` have written since."""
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

    def _forget(self, silent: list[int]) -> None:
        for producer_id in silent:
            del self.states[producer_id]
            self.forgotten = True

    # ---- snapshots

    def pack(self) -> bytes:
        """The content of a ``.snapshot`` file.

        Kafka's format has no field for ``begun``. It is the sequence number of an extra entry without offset and time, before the producer's own. Kafka drops that entry as expired.
        Such an entry for the producer id -1 stands for ``forgotten``.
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
    """The producers that were not silent for too long; None if the file is damaged."""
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
