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

from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b
from heapq import heappop, heappush
from typing import Final

from quorate.kafka.log.producer_state import AbortedTxn, ProducerStateEntry, read_marker
from quorate.kafka.log.settings import FOREVER
from quorate.kafka.log.validation import DECOMPRESSED_MAX
from quorate.kafka.protocol.batches import CODECS, DELETE_HORIZON, LOG_APPEND_TIME, BatchHeader, Record, build, records

_LONG_KEY: Final = 32
"""The offset map stores only a digest of keys with more bytes than this."""


class CleanedTransactionMetadata:
    """The transactions that are open at the cleaner's position, and their outcomes. Kafka's class has the same name."""

    __slots__ = ("_aborted", "_committed", "_next")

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
        # The entry ends at its marker's offset, even if that marker was damaged.
        if known is None or known[0].last_offset < batch.base_offset:
            self._committed.add(batch.producer_id)
            return False
        self._aborted[batch.producer_id] = (known[0], True)
        return True

    def end(self, data: bytes, at: int, batch: BatchHeader) -> tuple[bool, AbortedTxn | None]:
        """Process a control batch.

        Return whether no batch of its transaction remains, and the aborted transaction that must stay in the
        transaction index, if any.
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


class OffsetMap:
    """The newest offset of each key, for the offsets before ``end``."""

    __slots__ = ("_newest", "end")

    def __init__(self) -> None:
        self._newest: dict[bytes, int] = {}
        self.end = 0

    def __len__(self) -> int:
        return len(self._newest)

    def add(self, data: bytes, at: int, batch: BatchHeader) -> None:
        for record in records(data, at, batch, DECOMPRESSED_MAX):
            if record.key is not None:
                self._newest[_map_key(record.key)] = record.offset

    def is_newest(self, record: Record) -> bool:
        return record.key is not None and self._newest.get(_map_key(record.key), -1) <= record.offset


def _map_key(key: bytes) -> bytes:
    return key if len(key) <= _LONG_KEY else blake2b(key, digest_size=16).digest()


class RecordFilter:
    """The filter of one pass.

    ``aborted`` collects the transactions that must stay in the transaction index. The caller resets it for each
    segment.
    """

    __slots__ = (
        "_epoch_starts",
        "_horizon_ms",
        "_keys",
        "_last_markers",
        "_last_offsets",
        "_now_ms",
        "_transactions",
        "aborted",
        "segment_end",
    )

    def __init__(
        self,
        keys: OffsetMap,
        transactions: CleanedTransactionMetadata,
        producers: Mapping[int, ProducerStateEntry],
        now_ms: int,
        delete_retention_ms: int,
        epoch_starts: Collection[int],
    ) -> None:
        self._epoch_starts = epoch_starts
        self._keys = keys
        self._transactions = transactions
        self._now_ms = now_ms
        self._horizon_ms = min(now_ms + delete_retention_ms, FOREVER)
        self._last_offsets = {state.last_offset for state in producers.values()} - {-1}
        self._last_markers = {(each, state.epoch) for each, state in producers.items() if state.last_offset < 0}
        self.aborted: list[AbortedTxn] = []
        self.segment_end = -1
        """The first offset after the segment that is being written."""

    def filter_batch(self, data: bytes, at: int, batch: BatchHeader) -> bytes:
        """Return what remains of the batch at ``at``, which is empty if the whole batch is removed."""
        horizon = batch.base_timestamp if batch.attributes & DELETE_HORIZON else None
        expired = horizon is not None and horizon <= self._now_ms
        kept: list[Record] = []
        expiring = False
        """Whether the batch has a tombstone or marker that is removed once the delete horizon has passed."""
        if batch.control:
            expiring, aborted = self._transactions.end(data, at, batch)
            if aborted is not None:
                self.aborted.append(aborted)
            # A marker at a boundary keeps its record, because some clients cannot read an empty control batch.
            if not (expiring and expired) or self._is_boundary(batch):
                kept = [*records(data, at, batch, DECOMPRESSED_MAX)]
        elif not self._transactions.is_aborted(batch):
            if batch.base_offset >= self._keys.end:
                return data[at : at + batch.size]
            for record in records(data, at, batch, DECOMPRESSED_MAX):
                if self._keys.is_newest(record) and (record.value is not None or not expired):
                    expiring = expiring or record.value is None
                    kept.append(record)
        new_horizon = self._horizon_ms if expiring and kept and horizon is None else None
        if len(kept) == batch.count and kept and new_horizon is None:
            return data[at : at + batch.size]
        return _rebuilt(batch, kept, new_horizon) if kept or self._must_stay(batch) else b""

    def _is_boundary(self, batch: BatchHeader) -> bool:
        return batch.next_offset == self.segment_end or batch.base_offset in self._epoch_starts

    def _must_stay(self, batch: BatchHeader) -> bool:
        return (
            batch.next_offset == self._keys.end
            or self._is_boundary(batch)
            or batch.last_offset in self._last_offsets
            or (batch.control and (batch.producer_id, batch.producer_epoch) in self._last_markers)
        )


def _rebuilt(batch: BatchHeader, kept: list[Record], new_horizon: int | None) -> bytes:
    attributes, base_timestamp = batch.attributes, batch.base_timestamp
    if not kept:
        attributes &= ~(CODECS | DELETE_HORIZON)
        base_timestamp = -1
    elif new_horizon is not None:
        attributes |= DELETE_HORIZON
        base_timestamp = new_horizon
    return build(
        kept,
        base_offset=batch.base_offset,
        last_offset=batch.last_offset,
        leader_epoch=batch.leader_epoch,
        attributes=attributes,
        base_timestamp=base_timestamp,
        max_timestamp=batch.max_timestamp if not kept or attributes & LOG_APPEND_TIME else None,
        producer_id=batch.producer_id,
        producer_epoch=batch.producer_epoch,
        base_sequence=batch.base_sequence,
    )
