"""The value that the sentinels of a strict master agree on (``agreed`` in lab/spec/InSyncSet.tla).

It is stored as the JSON ``[epoch, master, [replica, ...], floor]``, in which each server is an array of the fields of
``SetMember``, and each position is ``[offset, replication id]``.
"""

import json
from collections.abc import Iterable
from typing import Any, NamedTuple

from quorate.servers.sentinel.config.identifiers import is_host
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo

REPLICAS_MAX = 20
"""The limit on the replicas in the set, which keeps it within ``VALUE_MAX``. Further replicas stay detached."""


class Position(NamedTuple):
    """An offset in the replication stream with the id ``replid``."""

    offset: int = 0
    replid: str = ""

    def reached_by(self, info: ParsedInfo) -> int | None:
        """Return the offset up to which a server has this stream, or None if it lacks some of it before this position.

        Redis decides on a partial resync by the same evidence.
        """
        if not info.intact or not self.replid or self.replid not in info.histories:
            return None
        offset = info.offset if info.replid == self.replid else info.branched_at - 1
        return offset if offset >= self.offset else None


class SetMember(NamedTuple):
    """One run of a server. A server that restarts may have lost data, so it is another member."""

    runid: str
    host: str
    port: int
    foreign: str = ""
    """The replication id with which the server joined, unless that was the master's."""
    ceiling: Position | None = None
    """A position beyond which the replica has acknowledged nothing. While it has one, it does not get the password."""
    loading: bool = False
    """True if the ceiling holds only until the replica has loaded its snapshot, because its link is still open."""

    @property
    def cut_off(self) -> bool:
        """True if the replica has no link, so that its ceiling holds whatever happens to it."""
        return self.ceiling is not None and not self.loading

    def with_ceiling(self, ceiling: Position | None, loading: bool = False) -> SetMember:
        return self._replace(ceiling=ceiling, loading=loading)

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
    floor: Position = Position()
    """The position that the next master must have reached. Former members acknowledged nothing beyond it."""

    @property
    def members(self) -> tuple[SetMember, ...]:
        return self.replicas if self.master is None else (self.master, *self.replicas)

    def without(self, member: SetMember) -> tuple[SetMember, ...]:
        """Return the other replicas."""
        return tuple([replica for replica in self.replicas if replica != member])

    def updated(self, changed: Iterable[SetMember]) -> InSyncSet:
        """Return the set with new versions of some replicas."""
        by_runid = {member.runid: member for member in changed}
        return self._replace(replicas=tuple([by_runid.get(replica.runid, replica) for replica in self.replicas]))

    def encode(self) -> bytes:
        return json.dumps(self, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, data: bytes) -> InSyncSet:
        """Parse an agreed value, which is empty before the first commit. Raise ValueError if it is malformed."""
        if not data:
            return cls()
        try:
            epoch, master, replicas, floor = json.loads(data)
            value = cls(epoch, master and _member(master), tuple(map(_member, replicas)), Position(*floor))
        except (TypeError, RecursionError) as error:
            raise ValueError("expected an epoch, a master, replicas and a position") from error
        if not (_is_count(epoch) and _is_position(value.floor) and all(map(_is_valid, value.members))):
            raise ValueError("an epoch, an offset or an address is invalid")
        return value


def _member(fields: Any) -> SetMember:
    member = SetMember(*fields)
    return member if member.ceiling is None else member._replace(ceiling=Position(*member.ceiling))


def _is_position(position: Position) -> bool:
    return _is_count(position.offset) and isinstance(position.replid, str)


def _is_count(number: object) -> bool:
    return isinstance(number, int) and 0 <= number < 1 << 63


def _is_valid(member: object) -> bool:
    return (
        isinstance(member, SetMember)
        and all(isinstance(text, str) for text in (member.runid, member.host, member.foreign))
        and is_host(member.host)
        and _is_count(member.port)
        and member.port <= 65535
        and (member.ceiling is None or _is_position(member.ceiling))
        and isinstance(member.loading, bool)
    )
