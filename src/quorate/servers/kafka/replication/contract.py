"""The inputs and outputs of the replication core: the log's interface, fetch positions, actions and events.

Offsets are record offsets. An *end* is the offset that the next record gets. Times are nanoseconds of the environment's
``now()``.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Protocol

BrokerEpochLookup = Callable[[int], int | None]
"""Returns the epoch of a broker that may be in the ISR, and otherwise None (``MetadataImage.broker_epoch``).

Such a broker is registered, and neither fenced nor shutting down.
"""


class LeaderEpochLookup(Protocol):
    """The log's leader epochs, each with the offset of its first record (``leader-epoch-checkpoint``)."""

    def end_of(self, epoch: int, log_end: int) -> tuple[int, int]:
        """Return the largest epoch up to ``epoch`` and its end offset, or (-1, -1) if unknown (KIP-101, KIP-279)."""

    def epoch_of(self, offset: int) -> int:
        """Return the leader epoch of the record at ``offset``, or -1 if it is unknown."""

    def assign(self, epoch: int, start: int) -> None:
        """Record that ``epoch`` begins at ``start``, if it is newer than all known epochs."""


class ReplicaLog(Protocol):
    """The part of the log that the core reads. The core also keeps the high watermark there."""

    high_watermark: int

    @property
    def epochs(self) -> LeaderEpochLookup: ...

    @property
    def start_offset(self) -> int: ...

    @property
    def end_offset(self) -> int: ...

    @property
    def durable_offset(self) -> int:
        """The end of the records that count as stored: written, and synced if the topic requires that."""

    @property
    def last_epoch(self) -> int:
        """The latest leader epoch that is not a result of damage, or -1 if there is none."""

    @property
    def damaged(self) -> bool:
        """Whether the log has lost records, at any position."""

    @property
    def incomplete(self) -> bool:
        """Whether the log has lost records at its end."""

    @property
    def lost(self) -> bool:
        """Whether the log is known to end too early, in a way that no power failure explains."""

    @property
    def expected_end(self) -> int:
        """The offset that an incomplete log is known to have reached, or -1."""

    @property
    def checkpointed_end(self) -> int:
        """The offset that an incomplete log had reached, also if a power failure explains the loss. It may be 0."""

    @property
    def rejoined(self) -> bool:
        """Whether the log was written under another history of the metadata. It is then damaged and incomplete."""

    @property
    def repair_offset(self) -> int:
        """The offset at which a repair begins. The records before it are valid, as far as is known."""

    @property
    def truncating(self) -> bool:
        """Whether a truncation is in progress."""

    def caught_up(self) -> None:
        """Clear ``lost``, because the log has all committed records again."""

    def skip_lost(self, leader_epoch: int) -> None:
        """Let readers skip the offsets up to ``expected_end``."""

    def accept_loss(self) -> None:
        """Make an incomplete log ready for appends, without the records that it lost."""

    def missing_head_end(self) -> int:
        """Return the offset before which all segments are gone, if that is the first damage, and otherwise -1."""

    def skip_missing_head(self, offset: int) -> None:
        """Raise the log start offset and the high watermark to ``offset``, which is at most ``missing_head_end``."""


class FetchPosition:
    """The position from which a follower fetches, as the Fetch request carries it."""

    __slots__ = ("last_fetched_epoch", "leader_epoch", "offset", "repair")

    def __init__(self, offset: int, last_fetched_epoch: int, leader_epoch: int, repair: bool = False) -> None:
        self.repair = repair
        """True if the follower's log continues after ``offset``, but is damaged.

        The log start offset in Fetch is then ``ReplicaLog.missing_head_end``: -1, or above the fetch offset.
        """
        self.offset = offset
        """The follower's log end offset."""
        self.last_fetched_epoch = last_fetched_epoch
        """The leader epoch of the follower's last record, or -1 if it has none. See also ``rejoined_epoch``."""
        self.leader_epoch = leader_epoch
        """The leader epoch that the follower expects (``current_leader_epoch``)."""


class DivergingEpoch:
    """The leader's response to a follower whose log has diverged (``diverging_epoch`` in Fetch). It has no records.

    With ``out_of_range``, the error is OFFSET_OUT_OF_RANGE, ``epoch`` is -1, and ``end_offset`` is the leader's log
    end. The response still has ``log_start_offset``, so a Quorate follower needs no ListOffsets to find where to
    continue.
    """

    __slots__ = ("end_offset", "epoch", "out_of_range")

    def __init__(self, epoch: int, end_offset: int, out_of_range: bool = False) -> None:
        self.epoch = epoch
        self.end_offset = end_offset
        self.out_of_range = out_of_range


class FollowerAction(IntEnum):
    """The operation that a follower's log must perform after a Fetch response. Each comes with an offset."""

    APPEND = 0
    """Append the records, if any, and call ``delete_before(offset)`` with the leader's log start offset."""
    TRUNCATE = 1
    """Call ``truncate(offset)``, even if the log ends there: an epoch without records may have to be removed."""
    TRUNCATE_FULLY = 2
    """Call ``truncate_fully(offset)``: delete all records, and restart the log at that offset."""
    WAIT = 3
    """Do nothing, and fetch again after the backoff. The response is stale, or has a retriable error."""
    REPAIR = 4
    """Call ``repair()``, and fetch again. The leader can serve the log from this offset on."""
    SET_ASIDE = 5
    """Set the rejoined log aside, and begin an empty one. Its leader epochs cannot show where it has diverged."""


class HighWatermark:
    """An event: the high watermark has moved to ``offset``. All records before it are committed and may be read."""

    __slots__ = ("offset",)

    def __init__(self, offset: int) -> None:
        self.offset = offset


class ProposeIsr:
    """An event: send this ISR to the controller with AlterPartition (``leader_recovery_state`` 0).

    Pass the response, together with this object, to ``Partition.on_alter_partition``.
    """

    __slots__ = ("damaged", "isr", "leader_epoch", "lost", "partition_epoch")

    def __init__(
        self,
        isr: tuple[tuple[int, int], ...],
        leader_epoch: int,
        partition_epoch: int,
        damaged: bool = False,
        lost: bool = False,
    ) -> None:
        self.lost = lost
        """True if ``leader_recovery_state`` is RECORDS_LOST. ``isr`` may then be this replica."""
        self.damaged = damaged
        """True if this replica has lost records, and requests to leave the ISR and the ELR.

        ``leader_recovery_state`` is then DAMAGED. ``isr`` is empty, or has the follower that should lead instead.
        """
        self.isr = isr
        """Pairs of broker id and broker epoch, for ``new_isr_with_epochs``.

        The epoch is -1 for a follower that has not fetched yet. It is also -1 for the leader, whose broker fills in its
        own.
        """
        self.leader_epoch = leader_epoch
        self.partition_epoch = partition_epoch


class Poll:
    """An event: call ``Partition.tick`` again soon. The replica waits for something that causes no other call."""

    __slots__ = ()


class Recovered:
    """An event: the unclean recovery has ended, and this replica now serves as the leader."""

    __slots__ = ()


Event = HighWatermark | ProposeIsr | Poll | Recovered
