"""The rules for which records and batches survive compaction.

The newest record of each key is kept. A tombstone (a record with a null value) is kept until its batch's *delete
horizon* has passed, so that consumers can see it. The first pass that sees the tombstone sets the horizon. Records of
aborted transactions are removed. A transaction marker is removed, also after a delete horizon, once no batch of its
transaction remains.

A batch keeps its range of offsets and sequence numbers when it loses records. An empty batch is kept if it has a
producer's last sequence number, or the last offset of the pass or of a segment. A gap between two segments therefore
always means lost records. Unlike in Kafka, the first batch of a leader epoch is also kept: a replica that copies the
log learns from it where the epoch starts, and must make a deposed leader truncate there.
"""

from collections.abc import Collection, Generator, Iterable, Mapping
from heapq import heappop, heappush

from quorate.servers.kafka.log.producer_state import AbortedTxn, ProducerStateEntry, read_marker
from quorate.servers.kafka.log.settings import FOREVER
from quorate.servers.kafka.log.validation import DECOMPRESSED_MAX
from quorate.servers.kafka.protocol.batches import (
    CODECS,
    DELETE_HORIZON,
    NO_TIMESTAMP,
    BatchHeader,
    assemble,
    open_cursor,
)
from quorate.servers.kafka.protocol.compression import compress_in_steps
from quorate.servers.kafka.protocol.record_loops import OffsetMap, RecordCursor, RetainedRecords


class CleanedTransactionMetadata:
    """The transactions that are open at the cleaner's position, and their outcomes. Kafka's class has the same name."""

    def __init__(self) -> None:
        self._next: list[tuple[int, AbortedTxn]] = []
        """A heap of the aborted transactions that the pass has not reached yet, by first offset."""
        self._aborted: dict[int, tuple[AbortedTxn, bool]] = {}
        """For each producer, its current aborted transaction and whether any batch of it was seen."""
        self._committed: set[int] = set()
        """The producers that have batches in a committed transaction."""

    def add(self, aborted: Iterable[AbortedTxn]) -> None:
        """Add the aborted transactions that end at or after the start of the pass. Call this before the pass."""
        for entry in aborted:
            heappush(self._next, (entry.first_offset, entry))

    def _begin(self, offset: int) -> None:
        while self._next and self._next[0][0] <= offset:
            _, entry = heappop(self._next)
            known = self._aborted.get(entry.producer_id)
            if known is None or known[0].last_offset < offset:
                self._aborted[entry.producer_id] = (entry, False)

    def is_aborted(self, batch: BatchHeader) -> bool:
        """Return whether a data batch belongs to an aborted transaction."""
        self._begin(batch.last_offset)
        if not batch.transactional:
            return False
        known = self._aborted.get(batch.producer_id)
        # An aborted transaction ends at its marker's offset, even if that marker was damaged.
        if known is None or known[0].last_offset < batch.base_offset:
            self._committed.add(batch.producer_id)
            return False
        self._aborted[batch.producer_id] = (known[0], True)
        return True

    def end(self, data: bytes, at: int, batch: BatchHeader) -> tuple[bool, AbortedTxn | None]:
        """Process a control batch.

        Return a pair. The first item is True if no batch of the transaction remains. The second is the aborted
        transaction that must stay in the transaction index, or None.
        """
        self._begin(batch.last_offset)
        marker = read_marker(data, at, batch)
        if marker is None:
            return batch.count == 0, None
        producer_id = batch.producer_id
        if not marker.abort:
            left = producer_id in self._committed
            self._committed.discard(producer_id)
            return not left, None
        if producer_id not in self._aborted:
            return True, None
        entry, seen = self._aborted.pop(producer_id)
        return not seen, entry if seen else None


class RecordFilter:
    """The filter of one pass. ``keys`` has the newest offset of each key, for the offsets before ``end``.

    ``aborted`` collects the transactions that must stay in the transaction index. The caller resets it for each
    segment.
    """

    def __init__(
        self,
        keys: OffsetMap,
        end: int,
        transactions: CleanedTransactionMetadata,
        producers: Mapping[int, ProducerStateEntry],
        now_ms: int,
        delete_retention_ms: int,
        epoch_starts: Collection[int],
    ) -> None:
        self._epoch_starts = epoch_starts
        self._keys = keys
        self._end = end
        self._transactions = transactions
        self._now_ms = now_ms
        self._horizon_ms = min(now_ms + delete_retention_ms, FOREVER)
        self._producers = producers
        self.aborted: list[AbortedTxn] = []
        self.segment_end = -1
        """The first offset after the segment that is being written."""

    def filter_batch(self, data: bytes, at: int, batch: BatchHeader) -> Generator[None, None, bytes]:
        """Return what remains of the batch at ``at``, which is empty if the whole batch is removed.

        It yields between the steps of a large batch, and raises the errors of ``open_cursor`` and of its cursor.
        """
        has_horizon = batch.attributes & DELETE_HORIZON != 0
        expired = has_horizon and batch.base_timestamp <= self._now_ms
        keys: OffsetMap | None = self._keys
        expiring = False
        """Whether the batch has a tombstone or marker that is removed once the delete horizon has passed."""
        if batch.control:
            keys = None
            expiring, aborted = self._transactions.end(data, at, batch)
            if aborted is not None:
                self.aborted.append(aborted)
            # A marker that ends a segment or starts a leader epoch keeps its record, because some clients cannot read
            # an empty control batch.
            if expiring and expired and not self._is_boundary(batch):
                return self._emptied(batch)
        elif self._transactions.is_aborted(batch):
            return self._emptied(batch)
        elif batch.base_offset >= self._end:
            return data[at : at + batch.size]
        elif self._keys.all_obsolete(batch.base_offset, batch.last_offset):
            return self._emptied(batch)
        records, kept = open_cursor(data, at, batch, DECOMPRESSED_MAX), RetainedRecords()
        while kept.add(records, keys, batch.base_offset, not expired):
            yield
        if not kept.count:
            return self._emptied(batch)
        needs_horizon = not has_horizon and (expiring if batch.control else kept.has_tombstone)
        if kept.count == batch.count and not needs_horizon:
            return data[at : at + batch.size]
        return (yield from _rebuilt(batch, kept, records, self._horizon_ms if needs_horizon else None))

    def _emptied(self, batch: BatchHeader) -> bytes:
        """Return what remains of a batch that loses all records."""
        if not self._must_stay(batch):
            return b""
        header = batch.copy()
        header.attributes &= ~(CODECS | DELETE_HORIZON)
        header.base_timestamp, header.count = NO_TIMESTAMP, 0
        return assemble(header, b"")

    def _is_boundary(self, batch: BatchHeader) -> bool:
        return batch.next_offset == self.segment_end or batch.base_offset in self._epoch_starts

    def _must_stay(self, batch: BatchHeader) -> bool:
        if batch.next_offset == self._end or self._is_boundary(batch):
            return True
        state = self._producers.get(batch.producer_id) if batch.producer_id >= 0 else None
        if state is None:
            return False
        if state.last_offset >= 0:
            return state.last_offset == batch.last_offset
        return batch.control and state.epoch == batch.producer_epoch


def _rebuilt(
    batch: BatchHeader, kept: RetainedRecords, records: RecordCursor, new_horizon: int | None
) -> Generator[None, None, bytes]:
    """Return the batch with only the records ``kept``. A delete horizon takes the place of the base timestamp."""
    header, payload = batch.copy(), kept.encoded(records)
    header.count = kept.count
    if not batch.log_append_time:
        header.max_timestamp = max(batch.base_timestamp + kept.highest_timestamp_delta, NO_TIMESTAMP)
    if new_horizon is not None:
        header.attributes |= DELETE_HORIZON
        header.base_timestamp = new_horizon
        records = RecordCursor(payload, kept.count, batch.last_offset_delta, len(payload))
        append_time = batch.max_timestamp if batch.log_append_time else None
        pieces: list[bytes] = []
        while records.rebase(batch.base_timestamp, new_horizon, append_time, pieces):
            yield
        payload = b"".join(pieces)
    if batch.codec:
        pieces = []
        for piece in compress_in_steps(batch.codec, payload):
            pieces.append(piece)
            yield
        payload = b"".join(pieces)
    return assemble(header, payload)
