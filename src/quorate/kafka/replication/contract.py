"""What goes into a replica and what comes out: settings, positions, answers, events.

Offsets are record offsets; an *end* is the offset that the next record gets. Times are nanoseconds of the environment's ``now()``.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Protocol

BrokerEpochLookup = Callable[[int], int | None]
"""The broker epoch of a broker that may be in sync: registered, neither fenced nor shutting down; None for any other (``Image.broker_epoch``)."""


class LeaderEpochLookup(Protocol):
    """The log's leader epochs, each with the offset of its first record (``leader-epoch-checkpoint``)."""

    @property
    def latest(self) -> int:
        """The newest epoch; -1 if there is none."""

    def end_of(self, epoch: int, log_end: int) -> tuple[int, int]:
        """The largest epoch that is not above ``epoch``, and where it ends; (-1, -1) if it can't be told (KIP-101, KIP-279)."""

    def epoch_of(self, offset: int) -> int:
        """The leader epoch of the record at ``offset``; -1 if that is not known."""

    def assign(self, epoch: int, start: int) -> None:
        """``epoch`` begins at ``start``, if it is newer than all that are known."""


class ReplicaLog(Protocol):
    """What a replica reads of its log, and the high watermark, which it keeps there."""

    high_watermark: int

    @property
    def epochs(self) -> LeaderEpochLookup: ...

    @property
    def start_offset(self) -> int: ...

    @property
    def end_offset(self) -> int: ...

    @property
    def durable_offset(self) -> int:
        """What counts as stored: written, and synced where the topic asks for that."""

    @property
    def last_epoch(self) -> int:
        """The newest leader epoch that is not damage; -1 if there is none."""

    @property
    def damaged(self) -> bool:
        """Whether it lacks records that it had, anywhere."""

    @property
    def incomplete(self) -> bool:
        """Whether it lacks records that it had at its end."""

    @property
    def repair_offset(self) -> int:
        """Where a repair of a damaged log begins. The records before it are valid, as far as is known."""

    @property
    def truncating(self) -> bool:
        """Whether a truncation is under way."""

    def accept_loss(self) -> None:
        """Make an incomplete log ready for appends, without the records that it lost."""


class FetchPosition:
    """Where a follower asks its leader to go on, as Fetch carries it."""

    __slots__ = ("last_fetched_epoch", "leader_epoch", "offset", "repair")

    def __init__(self, offset: int, last_fetched_epoch: int, leader_epoch: int, repair: bool = False) -> None:
        self.repair = repair
        """The follower's log goes on behind ``offset``, but is damaged. Fetch then carries a log start offset of -1."""
        self.offset = offset
        """The follower's log end."""
        self.last_fetched_epoch = last_fetched_epoch
        """The epoch of the follower's last record; -1 if it has none."""
        self.leader_epoch = leader_epoch
        """The epoch of the leader that is asked (``current_leader_epoch``)."""


class DivergingEpoch:
    """The leader's answer to a follower whose log it can't go on from: no records, and where the logs part (``diverging_epoch`` in Fetch).

    With ``out_of_range`` the error is OFFSET_OUT_OF_RANGE, ``epoch`` is -1 and ``end_offset`` the leader's log end. The answer's
    ``log_start_offset`` is filled as always, so that a follower of ours needs no ListOffsets to know where to go on.
    """

    __slots__ = ("end_offset", "epoch", "out_of_range")

    def __init__(self, epoch: int, end_offset: int, out_of_range: bool = False) -> None:
        self.epoch = epoch
        self.end_offset = end_offset
        self.out_of_range = out_of_range


class FollowerAction(IntEnum):
    """What the follower's log has to do with the leader's answer, together with an offset."""

    APPEND = 0
    """Append the records, if any; then ``delete_before(offset)``: that is the leader's log start."""
    TRUNCATE = 1
    """``truncate(offset)``, even if the log ends there: an epoch that has no records may have to go."""
    TRUNCATE_FULLY = 2
    """``truncate_fully(offset)``: drop everything, the log starts again there."""
    WAIT = 3
    """Nothing: the answer is late, or an error that new metadata or another try resolves. Ask again after the back-off time."""
    REPAIR = 4
    """``repair()``: the leader can serve the log from this offset on. Then ask again."""


class HighWatermark:
    """The high watermark has moved to ``offset``: everything before it is committed and may be read."""

    __slots__ = ("offset",)

    def __init__(self, offset: int) -> None:
        self.offset = offset


class ProposeIsr:
    """Ask the controller for these in-sync replicas with AlterPartition (``leader_recovery_state`` 0), and bring the answer with this object to
    ``Partition.on_alter_partition``."""

    __slots__ = ("damaged", "isr", "leader_epoch", "partition_epoch")

    def __init__(
        self, isr: tuple[tuple[int, int], ...], leader_epoch: int, partition_epoch: int, damaged: bool = False
    ) -> None:
        self.damaged = damaged
        """This replica lacks records, and asks to leave the ISR and the eligible replicas (``leader_recovery_state``
        DAMAGED). ``isr`` is then empty, or has the follower that is to lead in our place."""
        self.isr = isr
        """(broker id, broker epoch), for ``new_isr_with_epochs``. The epoch is -1 for a follower that has not asked yet, and for the leader itself:
        there the broker puts its own."""
        self.leader_epoch = leader_epoch
        self.partition_epoch = partition_epoch


class Poll:
    """Call ``Partition.tick`` again soon: the replica waits for something that may come with no other call."""

    __slots__ = ()


class Recovered:
    """The unclean recovery is over, and this replica serves as the leader."""

    __slots__ = ()


Event = HighWatermark | ProposeIsr | Poll | Recovered
