"""What the metadata says of one partition."""

MIGRATING = bytes(16)
UNASSIGNED = bytes(15) + b"\x01"
LOST = bytes(15) + b"\x02"
"""Ids of directories that stand for none: before they were known, not chosen yet, gone."""

DAMAGED = 2
"""A ``leader_recovery_state`` of AlterPartition that Kafka does not have: the sender's replica lacks records."""


class PartitionState:
    """Numbers of brokers throughout. Never changed once it is in an image: a change makes another object.

    ``leader`` is -1 without one. ``leader_epoch`` grows with every leader, ``partition_epoch`` with every change. ``replicas``: the preferred
    leader first; ``adding`` and ``removing`` are of a reassignment under way. ``elr``: eligible leader replicas (KIP-966), which hold everything up to
    the high watermark although they are in no ISR; ``last_known_elr`` likewise, but after an unclean stop. ``recovering``: the leader was elected uncleanly and has not told yet that it
    recovered. ``directories``: of each replica, in the order of ``replicas``, the id (16 bytes) of its log directory; zeros if that is not known.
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
        """The id of the log directory that holds the broker's replica; UNASSIGNED if there is none."""
        return dict(zip(self.replicas, self.directories, strict=False)).get(broker, UNASSIGNED)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PartitionState) and all(
            getattr(self, name) == getattr(other, name) for name in self.__slots__
        )

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"PartitionState({', '.join(f'{name}={getattr(self, name)}' for name in self.__slots__)})"
