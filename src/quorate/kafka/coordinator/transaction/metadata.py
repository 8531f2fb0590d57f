"""The state of one transactional id, and its record in ``__transaction_state``."""

from typing import Any

from quorate.kafka.protocol import Message, pack, unpack

EMPTY = 0
ONGOING = 1
PREPARE_COMMIT = 2
PREPARE_ABORT = 3
COMPLETE_COMMIT = 4
COMPLETE_ABORT = 5
STATE_NAMES = ("Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort")
"""Kafka's names of the states, indexed by status."""

NONE = -1
"""The value of a missing producer id, producer epoch or timestamp."""
EPOCH_MAX = 32_767
"""The last epoch of a producer id. No producer gets it, because fencing a producer needs a higher epoch."""

TopicPartition = tuple[str, int]


class TransactionMetadata:
    """The immutable state of a transactional id. Times are milliseconds of the wall clock."""

    __slots__ = (
        "epoch",
        "last_epoch",
        "next_producer_id",
        "partitions",
        "previous_producer_id",
        "producer_id",
        "started",
        "status",
        "timeout",
        "updated",
        "version",
    )

    def __init__(
        self,
        producer_id: int,
        epoch: int,
        timeout: int,
        status: int = EMPTY,
        partitions: frozenset[TopicPartition] = frozenset(),
        started: int = NONE,
        updated: int = NONE,
        version: int = 0,
        last_epoch: int = NONE,
        previous_producer_id: int = NONE,
        next_producer_id: int = NONE,
    ) -> None:
        self.producer_id = producer_id
        self.epoch = epoch
        """The producer epoch, -1 before the first producer."""
        self.timeout = timeout
        """The transaction timeout in milliseconds."""
        self.status = status
        self.partitions = partitions
        """The partitions that were added to the transaction."""
        self.started = started
        self.updated = updated
        self.version = version
        """The ``transaction.version`` of the last transaction. With 2, its end has bumped the epoch, or will."""
        self.last_epoch = last_epoch
        """The previous epoch, with which the same producer may retry. -1 if another one has taken over. Not stored."""
        self.previous_producer_id = previous_producer_id
        self.next_producer_id = next_producer_id
        """The producer id to use after this transaction, because the epochs of the current one are exhausted."""

    def replace(self, **changes: Any) -> "TransactionMetadata":
        values = {name: getattr(self, name) for name in self.__slots__}
        return TransactionMetadata(**{**values, **changes})

    @property
    def exhausted(self) -> bool:
        """Whether the epochs are used up, so that the next producer needs a new producer id."""
        return self.epoch >= EPOCH_MAX - 1

    def pack(self) -> bytes:
        """Encode the state as a ``TransactionLogValue``."""
        partitions: dict[str, list[int]] = {}
        for topic, number in sorted(self.partitions):
            partitions.setdefault(topic, []).append(number)
        rows: list[Message] | None = [
            {"topic": topic, "partition_ids": numbers} for topic, numbers in partitions.items()
        ]
        return pack(
            "TransactionLogValue",
            1,
            {
                "producer_id": self.producer_id,
                "previous_producer_id": self.previous_producer_id,
                "next_producer_id": self.next_producer_id,
                "producer_epoch": self.epoch,
                "transaction_timeout_ms": self.timeout,
                "transaction_status": self.status,
                "transaction_partitions": None if self.status == EMPTY else rows,
                "transaction_last_update_timestamp_ms": self.updated,
                "transaction_start_timestamp_ms": self.started,
                "client_transaction_version": self.version,
            },
        )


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
    return pack("TransactionLogKey", 0, {"transactional_id": transactional_id})
