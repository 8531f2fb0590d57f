"""Models of a Kafka partition and a consumer group, limited to what transactions need."""

from typing import NamedTuple

from quorate.common.time_units import SECOND
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, batches

_DUPLICATE_WINDOW = 5
"""The number of a producer's batches for which Kafka recognizes a retry."""
_SESSION_TIMEOUT = 2 * SECOND


class StoredBatch(NamedTuple):
    """A transactional batch in a partition."""

    offset: int
    producer_id: int
    sequence: int
    values: list[bytes]


class SimPartition:
    """A partition's log and producer state.

    Attributes:
        leader: the index of the broker that leads it.
        start: the first offset that retention has not removed.
        open: the batches of each producer id's open transaction.
        aborted: the producer id, first offset and marker offset of each aborted transaction.
    """

    def __init__(self, leader: int) -> None:
        self.leader = leader
        self.start = 0
        self.end = 0
        self.batches: dict[int, StoredBatch] = {}
        self.open: dict[int, list[StoredBatch]] = {}
        self.aborted: list[tuple[int, int, int]] = []
        self.epochs: dict[int, int] = {}

    @property
    def last_stable_offset(self) -> int:
        return min((written[0].offset for written in self.open.values()), default=self.end)

    def append(self, header: batches.BatchHeader, values: list[bytes]) -> int:
        """Append a batch unless it is a retry, and return its offset. Raises KafkaError."""
        written = self.open.get(header.producer_id, [])
        for batch in written[-_DUPLICATE_WINDOW:]:
            if (batch.sequence, len(batch.values)) == (header.base_sequence, len(values)):
                return batch.offset
        if header.base_sequence != (written[-1].sequence + len(written[-1].values) if written else 0):
            raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)
        batch = self.batches[self.end] = StoredBatch(self.end, header.producer_id, header.base_sequence, values)
        self.open[header.producer_id] = [*written, batch]
        self.epochs[header.producer_id] = header.producer_epoch
        self.end += len(values)
        return batch.offset

    def write_marker(self, producer_id: int, epoch: int, commit: bool) -> list[bytes]:
        """End the producer's transaction, and return the values that read_committed consumers get from it."""
        written = self.open.pop(producer_id, [])
        if written and not commit:
            self.aborted.append((producer_id, written[0].offset, self.end))
        self.epochs[producer_id] = epoch
        self.end += 1
        return [value for batch in written for value in batch.values] if commit else []

    def delete_records(self) -> list[bytes]:
        """Remove all records before the last stable offset, and return their values."""
        self.start = self.last_stable_offset
        self.aborted = [one for one in self.aborted if one[2] >= self.start]
        removed = [self.batches.pop(offset) for offset in list(self.batches) if offset < self.start]
        return [value for batch in removed for value in batch.values]


class SimGroup:
    """A consumer group. A rebalance takes effect at once, so a member that has not polled since is a zombie.

    Attributes:
        coordinator: the index of the broker that coordinates it.
        owners: for each input partition, its member and the generation since which it has owned the partition.
    """

    def __init__(self, partitions: int) -> None:
        self.coordinator = 0
        self.generation = 0
        self.owners = [("", 0)] * partitions
        self._polled: dict[str, int] = {}
        self._commits = 0
        self._committed = [(0, 0)] * partitions
        self.pending: dict[int, dict[int, tuple[int, int]]] = {}
        """By producer id and partition, the number of the commit and its offset."""

    def poll(self, member: str, now: int) -> None:
        """Record a member's heartbeat. Rebalance if it is new, or if another one's session has expired."""
        before = list(self._polled)
        self._polled = {name: at for name, at in self._polled.items() if now - at < _SESSION_TIMEOUT}
        known = member in self._polled
        self._polled[member] = now
        if not known or list(self._polled) != before:
            self.rebalance(0)

    def rebalance(self, shift: int) -> None:
        members = list(self._polled)
        self.generation += 1
        for index, (owner, _) in enumerate(self.owners):
            member = members[(index + shift) % len(members)] if members else ""
            if member != owner:
                self.owners[index] = (member, self.generation)

    def add_offsets(self, producer_id: int, member: str, generation: int, offsets: dict[int, int]) -> None:
        """Add offsets to a transaction. Raises KafkaError if they come from a former member or generation."""
        if member and member not in self._polled:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
        if member and generation != self.generation:
            raise KafkaError(ErrorCode.ILLEGAL_GENERATION)
        self._commits += 1
        self.pending.setdefault(producer_id, {}).update({index: (self._commits, at) for index, at in offsets.items()})

    def write_marker(self, producer_id: int, commit: bool) -> None:
        """End the producer's transaction. As in Kafka, the offset that was written last wins."""
        for index, written in self.pending.pop(producer_id, {}).items():
            if commit:
                self._committed[index] = max(self._committed[index], written)

    def committed(self, index: int) -> int:
        return self._committed[index][1]

    def is_stable(self, index: int) -> bool:
        """Return True if no open transaction has an offset of the partition."""
        return not any(index in offsets for offsets in self.pending.values())
