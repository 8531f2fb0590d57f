"""The description of corruption in a partition's files, and the error that a reader gets."""

from typing import NamedTuple

from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.protocol import ErrorCode, KafkaError


class Damage(NamedTuple):
    """A corrupt range of the file ``path``, starting at the byte ``position``.

    It affects the offsets from ``offset`` up to, but not including, ``end``.
    """

    path: str
    position: int
    offset: int
    end: int
    reason: str

    def __str__(self) -> str:
        return f"{self.path} is damaged at byte {self.position}, offset {self.offset}: {self.reason}"


class SetAsideSegments(NamedTuple):
    """The segments that one repair has renamed, with the log's end offset and leader epochs at that time."""

    segments: list[LogSegment]
    end: int
    epochs: LeaderEpochCache
    compacted: bool


class DamageError(KafkaError):
    """CORRUPT_MESSAGE: the requested records are in a damaged part of the log."""

    def __init__(self, damage: Damage) -> None:
        super().__init__(ErrorCode.CORRUPT_MESSAGE, str(damage))
        self.damage = damage
