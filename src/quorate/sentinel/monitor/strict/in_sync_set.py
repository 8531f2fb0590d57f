"""The value that the sentinels of a strict master agree on (``agreed`` in spec/InSyncSet.tla)."""

import json
from typing import NamedTuple

from quorate.sentinel.config.identifiers import is_host
from quorate.sentinel.protocol.info_parser import ParsedInfo

REPLICAS_MAX = 20
"""The limit on the replicas in the set, which keeps it within ``VALUE_MAX``. Further replicas stay detached."""


class SetMember(NamedTuple):
    """One run of a server. A server that restarts may have lost data, so it is another member."""

    runid: str
    host: str
    port: int
    foreign: str = ""
    """The replication id with which the server joined, unless that was the master's."""

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"

    def has_reached(self, info: ParsedInfo, offset: int) -> bool:
        """Return whether the member, which sent ``info``, holds the master's stream up to ``offset``."""
        return info.replid != self.foreign and info.intact and info.offset >= offset


class InSyncSet(NamedTuple):
    """The servers that can hold acknowledged writes."""

    epoch: int = 0
    """It grows with each leader and each master, and becomes the master's config epoch."""
    master: SetMember | None = None
    """The master, or None before the first one has been set up."""
    replicas: tuple[SetMember, ...] = ()
    floor: int = 0
    """The offset that the next master must have reached. Former members acknowledged nothing beyond it."""

    @property
    def members(self) -> tuple[SetMember, ...]:
        return self.replicas if self.master is None else (self.master, *self.replicas)

    def without(self, member: SetMember) -> tuple[SetMember, ...]:
        """Return the other replicas."""
        return tuple([replica for replica in self.replicas if replica != member])

    def encode(self) -> bytes:
        return json.dumps(self, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, data: bytes) -> "InSyncSet":
        """Parse an agreed value, which is empty before the first commit. Raise ValueError if it is malformed."""
        if not data:
            return cls()
        try:
            epoch, master, replicas, floor = json.loads(data)
            value = cls(
                epoch, master and SetMember(*master), tuple([SetMember(*replica) for replica in replicas]), floor
            )
        except (TypeError, RecursionError) as error:
            raise ValueError("expected an epoch, a master, replicas and an offset") from error
        if not (_is_count(epoch) and _is_count(floor) and all(map(_is_valid, value.members))):
            raise ValueError("an epoch, an offset or an address is invalid")
        return value


def _is_count(number: object) -> bool:
    return isinstance(number, int) and 0 <= number < 1 << 63


def _is_valid(member: object) -> bool:
    return (
        isinstance(member, SetMember)
        and all(isinstance(text, str) for text in (member.runid, member.host, member.foreign))
        and is_host(member.host)
        and _is_count(member.port)
        and member.port <= 65535
    )
