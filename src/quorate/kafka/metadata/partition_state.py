"""The metadata of one partition (Kafka's ``PartitionRegistration``)."""

MIGRATING = bytes(16)
UNASSIGNED = bytes(15) + b"\x01"
LOST = bytes(15) + b"\x02"
"""The reserved directory ids: assigned before directories had ids, not assigned yet, and lost."""

DAMAGED = 2
"""A ``leader_recovery_state`` of AlterPartition that only Quorate has: the sender's replica has lost records."""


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
        last_known_elr: The replicas that were eligible before an unclean shutdown.
        recovering: Whether the leader was elected uncleanly and has not yet reported that it has recovered.
        directories: The log directory id (16 bytes) of each replica, in the order of ``replicas``. Zeros if unknown.
    """

    __slots__ = (
        "adding",
        "directories",
        "elr",
        "isr",
        "last_known_elr",
        "leader",
        "leader_epoch",
        "partition_epoch",
        "recovering",
        "removing",
        "replicas",
    )

    def __init__(
        self,
        leader: int,
        leader_epoch: int,
        partition_epoch: int,
        isr: tuple[int, ...],
        replicas: tuple[int, ...],
        *,
        adding: tuple[int, ...] = (),
        removing: tuple[int, ...] = (),
        elr: tuple[int, ...] = (),
        recovering: bool = False,
        last_known_elr: tuple[int, ...] = (),
        directories: tuple[bytes, ...] = (),
    ) -> None:
        self.leader = leader
        self.leader_epoch = leader_epoch
        self.partition_epoch = partition_epoch
        self.isr = isr
        self.replicas = replicas
        self.adding = adding
        self.removing = removing
        self.elr = elr
        self.recovering = recovering
        self.last_known_elr = last_known_elr
        self.directories = directories

    def directory_of(self, broker: int) -> bytes:
        """Return the id of the log directory that holds the broker's replica, or UNASSIGNED."""
        try:
            return self.directories[self.replicas.index(broker)]
        except (ValueError, IndexError):
            return UNASSIGNED

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PartitionState) and all(
            getattr(self, name) == getattr(other, name) for name in self.__slots__
        )

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"PartitionState({', '.join(f'{name}={getattr(self, name)}' for name in self.__slots__)})"
