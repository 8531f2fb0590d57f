"""The metadata of one partition (Kafka's ``PartitionRegistration``)."""

from dataclasses import KW_ONLY, dataclass

MIGRATING = bytes(16)
UNASSIGNED = bytes(15) + b"\x01"
LOST = bytes(15) + b"\x02"
"""The reserved directory ids: assigned before directories had ids, not assigned yet, and lost."""

DAMAGED = 2
"""A ``leader_recovery_state`` of AlterPartition that only Quorate has: the sender's replica has lost records."""
RECORDS_LOST = 3
"""Another ``leader_recovery_state`` that only Quorate has: the only eligible replica has lost records.

The request names a replica, which is then marked as ``recovering``. It may name the replica that has lost the records.
"""


@dataclass(slots=True)
class PartitionState:
    """A partition's leader, ISR and replicas, as broker ids. A state in an image is never modified, only replaced.

    Attributes:
        leader: The leader, or -1 if there is none.
        leader_epoch: Incremented at every leader change.
        partition_epoch: Incremented at every change.
        replicas: The assigned replicas, with the preferred leader first.
        adding: The replicas that a reassignment in progress adds.
        removing: The replicas that it removes.
        elr: The eligible leader replicas (KIP-966). They are not in the ISR, but have all records up to the high
            watermark.
        last_known_elr: The previous leader, if the partition currently has no leader.
        recovering: Whether the leader was elected uncleanly and has not yet reported that it has recovered.
        accepted_epoch: The last leader epoch for which an operator has accepted a loss of records, or -1.
        possible_loss: Whether a replica that may lack committed records has replaced a leader that had lost its log.
            An operator clears it. Only Quorate has this field and the previous one.
        directories: The log directory id (16 bytes) of each replica, in the order of ``replicas``. Zeros if unknown.
    """

    leader: int
    leader_epoch: int
    partition_epoch: int
    isr: tuple[int, ...]
    replicas: tuple[int, ...]
    _: KW_ONLY
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()
    elr: tuple[int, ...] = ()
    recovering: bool = False
    accepted_epoch: int = -1
    possible_loss: bool = False
    last_known_elr: tuple[int, ...] = ()
    directories: tuple[bytes, ...] = ()

    @property
    def loss_accepted(self) -> bool:
        """Whether the operator allows this leader to serve although records are lost."""
        return self.accepted_epoch == self.leader_epoch

    def directory_of(self, broker: int) -> bytes:
        """Return the id of the log directory that holds the broker's replica, or UNASSIGNED."""
        try:
            return self.directories[self.replicas.index(broker)]
        except ValueError, IndexError:
            return UNASSIGNED
