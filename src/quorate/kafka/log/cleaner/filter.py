"""What compaction leaves of a batch.

Of the records with one key the newest stays. A tombstone, a record without a value, stays until its batch's *delete horizon* has passed, so that consumers can see it: that is set
when a pass first meets it. Records of aborted transactions go. The marker that ends a transaction goes, by way of a horizon too, once no batch of that transaction is left.

A batch keeps its range of offsets and sequence numbers when it loses records. It stays without any if it has the last
sequence number of a producer, or the last offset of the pass or of a segment. So a gap between two segments always
means lost records. The first batch of a leader epoch stays too, unlike in Kafka: a replica that copies the log learns
from it where the epoch begins, and must tell a deposed leader to truncate there.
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
"""Of a longer key only a digest is noted."""


class CleanedTransactionMetadata:
    """Which transactions are open where a pass through a log has come to, and how they end. As Kafka's CleanedTransactionMetadata."""

    __slots__ = ("_aborted", "_committed", "_next")

    def __init__(self) -> None:
        self._next: list[tuple[int, AbortedTxn]] = []
        """A heap of the aborted transactions that have not begun yet, by their first offsets."""
        self._aborted: dict[int, tuple[AbortedTxn, bool]] = {}
        """By producer: the transaction, and whether any of its batches were met."""
        self._committed: set[int] = set()
        """Producers with batches in a transaction that is committed."""

    def add(self, aborted: Iterable[AbortedTxn]) -> None:
        """Before the pass: aborted transactions that end where it begins, or later."""
        for entry in aborted:
            heappush(self._next, (entry.first_offset, entry))

    def _begin(self, offset: int) -> None:
        while self._next and self._next[0][0] <= offset:
            _, entry = heappop(self._next)
            known = self._aborted.get(entry.producer_id)
            if known is None or known[0].last_offset < offset:
                self._aborted[entry.producer_id] = (entry, False)

    def is_aborted(self, batch: BatchHeader) -> bool:
        """Whether a batch of data is of an aborted transaction."""
        self._begin(batch.last_offset)
        if not batch.transactional:
            return False
        known = self._aborted.get(batch.producer_id)
        # the entry ends at its marker's offset, also if that marker was damaged
        if known is None or known[0].last_offset < batch.base_offset:
            self._committed.add(batch.producer_id)
            return False
        self._aborted[batch.producer_id] = (known[0], True)
        return True

    def end(self, data: bytes, at: int, batch: BatchHeader) -> tuple[bool, AbortedTxn | None]:
        """A control batch: whether nothing is left of what it ends, and the aborted transaction that consumers must still be told of."""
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
        entry, met = self._aborted.pop(producer_id)
        return not met, entry if met else None


class OffsetMap:
    """The newest offset of each key, up to the offset ``end``."""

    __slots__ = ("_newest", "end")

    def __init__(self) -> None:
        self._newest: dict[bytes, int] = {}
        self.end = 0

    def __len__(self) -> int:
        return len(self._newest)

    def add(self, data: bytes, at: int, batch: BatchHeader) -> None:
        for record in records(data, at, batch, DECOMPRESSED_MAX):
            if record.key is not None:
                self._newest[_short(record.key)] = record.offset

    def is_newest(self, record: Record) -> bool:
        return record.key is not None and self._newest.get(_short(record.key), -1) <= record.offset


def _short(key: bytes) -> bytes:
    return key if len(key) <= _LONG_KEY else blake2b(key, digest_size=16).digest()


class RecordFilter:
    """``aborted``: transactions that consumers must still be told of, since the last time that somebody took them."""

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
        self._last_offsets = {state.batches[-1][3] for state in producers.values() if state.batches}
        self._last_markers = {(producer, state.epoch) for producer, state in producers.items() if not state.batches}
        self.aborted: list[AbortedTxn] = []
        self.segment_end = -1
        """The first offset behind the segment that is being written."""

    def filter_batch(self, data: bytes, at: int, batch: BatchHeader) -> bytes:
        """What stays of the batch at ``at``; nothing if all of it goes."""
        horizon = batch.base_timestamp if batch.attributes & DELETE_HORIZON else None
        over = horizon is not None and horizon <= self._now_ms
        kept: list[Record] = []
        going = False
        """Whether it has something that goes when the horizon has passed."""
        if batch.control:
            going, aborted = self._transactions.end(data, at, batch)
            if aborted is not None:
                self.aborted.append(aborted)
            # a marker stays whole at a boundary, because some clients cannot read an empty control batch
            if not (going and over) or self._is_boundary(batch):
                kept = [*records(data, at, batch, DECOMPRESSED_MAX)]
        elif not self._transactions.is_aborted(batch):
            if batch.base_offset >= self._keys.end:
                return data[at : at + batch.size]
            for record in records(data, at, batch, DECOMPRESSED_MAX):
                if self._keys.is_newest(record) and (record.value is not None or not over):
                    going = going or record.value is None
                    kept.append(record)
        new_horizon = self._horizon_ms if going and kept and horizon is None else None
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
