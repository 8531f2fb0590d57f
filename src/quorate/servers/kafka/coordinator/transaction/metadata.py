"""The state of one transactional id, and its record in ``__transaction_state``."""

from struct import Struct
from struct import pack as pack_struct
from typing import NamedTuple

from quorate.servers.kafka.protocol import unpack
from quorate.servers.kafka.protocol.varints import pack_compact, pack_string, pack_uvarint

EMPTY = 0
ONGOING = 1
PREPARE_COMMIT = 2
PREPARE_ABORT = 3
COMPLETE_COMMIT = 4
COMPLETE_ABORT = 5
STATE_NAMES = ("Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort")
"""Kafka's names of the states, indexed by status."""
OPEN = (ONGOING, PREPARE_COMMIT, PREPARE_ABORT)
"""The states of a transaction that has begun and is not complete."""

NONE = -1
"""The value of a missing producer id, producer epoch or timestamp."""
EPOCH_MAX = 32_767
"""The last epoch of a producer id. No producer gets it, because fencing a producer needs a higher epoch."""

TopicPartition = tuple[str, int]

_HEAD = Struct(">hqhib")
"""The record's version, the producer id and epoch, the timeout and the status."""
_TAIL = Struct(">qqB")
"""The times of the last update and of the start, and the number of tagged fields."""
_TAGGED_ID = Struct(">BBq")
_TAGGED_VERSION = Struct(">BBh")
"""A tagged field: its tag, its size and its value."""


class TransactionMetadata(NamedTuple):
    """The state of a transactional id. Times are milliseconds of the wall clock."""

    producer_id: int
    epoch: int
    """The producer epoch, -1 before the first producer."""
    timeout: int
    """The transaction timeout in milliseconds."""
    status: int = EMPTY
    partitions: frozenset[TopicPartition] = frozenset()
    """The partitions that were added to the transaction."""
    started: int = NONE
    updated: int = NONE
    version: int = 0
    """The ``transaction.version`` of the last transaction. With version 2, ending a transaction bumps the epoch."""
    last_epoch: int = NONE
    """The previous epoch, with which the same producer may retry, or -1 if another producer has taken over.

    This field is not stored in the log.
    """
    previous_producer_id: int = NONE
    next_producer_id: int = NONE
    """The producer id to use after this transaction, because the epochs of the current one are exhausted."""

    @property
    def exhausted(self) -> bool:
        """Whether the epochs are used up, so that the next producer needs a new producer id."""
        return self.epoch >= EPOCH_MAX - 1

    def pack(self) -> bytes:
        """Encode the state as a ``TransactionLogValue`` of version 1."""
        parts = [_HEAD.pack(1, self.producer_id, self.epoch, self.timeout, self.status)]
        if self.status == EMPTY:
            parts.append(b"\0")
        else:
            topics: dict[str, list[int]] = {}
            for topic, number in sorted(self.partitions):
                topics.setdefault(topic, []).append(number)
            parts.append(pack_uvarint(len(topics) + 1))
            for topic, numbers in topics.items():
                count = len(numbers)
                parts += pack_compact(topic), pack_uvarint(count + 1), pack_struct(f">{count}ix", *numbers)
        tagged = []
        if self.previous_producer_id != NONE:
            tagged.append(_TAGGED_ID.pack(0, 8, self.previous_producer_id))
        if self.next_producer_id != NONE:
            tagged.append(_TAGGED_ID.pack(1, 8, self.next_producer_id))
        if self.version:
            tagged.append(_TAGGED_VERSION.pack(2, 2, self.version))
        parts.append(_TAIL.pack(self.updated, self.started, len(tagged)))
        return b"".join(parts + tagged)


def unpack_state(value: bytes) -> TransactionMetadata:
    """Decode a ``TransactionLogValue``. Raises RemoteProtocolError if it is malformed."""
    fields = unpack(("TransactionLogValue",), value)[2]
    return TransactionMetadata(
        fields["producer_id"],
        fields["producer_epoch"],
        fields["transaction_timeout_ms"],
        fields["transaction_status"],
        frozenset(
            (row["topic"], number) for row in fields["transaction_partitions"] or () for number in row["partition_ids"]
        ),
        fields["transaction_start_timestamp_ms"],
        fields["transaction_last_update_timestamp_ms"],
        fields["client_transaction_version"],
        NONE,
        fields["previous_producer_id"],
        fields["next_producer_id"],
    )


def transaction_key(transactional_id: str) -> bytes:
    """Encode a ``TransactionLogKey`` of version 0."""
    return b"\0\0" + pack_string(transactional_id)
