"""The configuration of a group, as stored in the payload of a Kind.MEMBERS entry.

Members change one at a time. A new configuration takes effect at its position in the log, whether it is chosen or not.
Every quorum of the old configuration intersects every quorum of the new one, so the two cannot choose different entries
(Ongaro, "Consensus", 2014, 4.1 and 4.2). This requires that the previous configuration and an entry of the leader's own
ballot are both chosen.

A proposer computes its phase-1 quorum from the configuration in the log that it is about to adopt, and gives up if it
is not in that configuration. A new member receives the log before it is added, so it does not slow down the quorum. A
leader that removes itself leads until the change is chosen, without counting itself.

The payload is ``u16 count`` and, by ascending sid, ``u16 sid, u16 length`` and lines ``name=host:port``. A member can
also have the lines ``directory`` (its directory's id), ``@journal`` (the id of the journal that may vote, in hex) and
``@rules`` (the cluster's name and ``accept_quorum``). A journal's id is odd for a founder, and 2 for a revoked vote.
"""

import struct
from collections.abc import Iterable
from struct import Struct

from quorate.common.address import is_host_port
from quorate.errors import RemoteProtocolError, UsageError

_COUNT = Struct(">H")
_MEMBER = Struct(">HH")
PEER = "peer"
"""The name of the address on which a member listens for other members."""
DIRECTORY = "directory"
"""The name of the id of a member's directory. It is missing until the member has connected to a leader."""
_JOURNAL, _RULES = "@journal", "@rules"
MEMBERS_MAX = 31
ADDRESSES_MAX = 1024


class PaxosMember:
    """A member. ``addresses`` maps names (``peer``, ``client``, ...) to "host:port", and has the ``directory``.

    ``journal`` is the id of the journal that has the member's vote (``admission``), or 0. ``rules`` describes the
    settings that all members must share for good. Members compare without these two.
    """

    def __init__(self, sid: int, addresses: dict[str, str], journal: int = 0, rules: str = "") -> None:
        self.sid = sid
        self.addresses = addresses
        self.journal = journal
        self.rules = rules

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PaxosMember) and other.sid == self.sid and other.addresses == self.addresses

    def __hash__(self) -> int:
        return hash(self.sid)

    def __repr__(self) -> str:
        return f"PaxosMember({self.sid}, {self.addresses})"


Members = tuple[PaxosMember, ...]


def pack(members: Iterable[PaxosMember]) -> bytes:
    """Encode the members, sorted by sid.

    Raises UsageError for more than MEMBERS_MAX members, or if a member's addresses exceed ADDRESSES_MAX bytes.
    """
    ordered = sorted(members, key=lambda member: member.sid)
    if len(ordered) > MEMBERS_MAX:
        raise UsageError(f"{len(ordered)} members: expected at most {MEMBERS_MAX}")
    pieces = [_COUNT.pack(len(ordered))]
    for member in ordered:
        fields = sorted(member.addresses.items())
        if member.journal:
            fields += [(_JOURNAL, f"{member.journal:x}"), (_RULES, member.rules)]
        text = "\n".join(f"{name}={value}" for name, value in fields).encode()
        if len(text) > ADDRESSES_MAX:
            raise UsageError(
                f"member {member.sid}: its addresses take {len(text)} bytes, expected at most {ADDRESSES_MAX}"
            )
        pieces += (_MEMBER.pack(member.sid, len(text)), text)
    return b"".join(pieces)


def check(payload: bytes) -> None:
    """Raise RemoteProtocolError unless ``payload`` is a valid new configuration."""
    found = unpack(payload)
    if not found:
        raise RemoteProtocolError("a group must have at least one member")
    for member in found:
        if not is_host_port(member.addresses.get(PEER)):
            raise RemoteProtocolError(f"{member}: expected a {PEER} address, host:port")


def unpack_announcement(payload: bytes, sid: int) -> PaxosMember:
    """Decode what member ``sid`` says about itself. Raises RemoteProtocolError."""
    found = unpack(payload)
    if [member.sid for member in found] != [sid] or len(payload) > ADDRESSES_MAX or not found[0].journal:
        raise RemoteProtocolError(f"invalid announcement of {len(payload)} bytes: expected the record of member {sid}")
    if PEER in found[0].addresses:
        check(payload)
    return found[0]


def unpack(payload: bytes) -> Members:
    """Decode a member list. Raises RemoteProtocolError."""
    found: list[PaxosMember] = []
    try:
        (count,) = _COUNT.unpack_from(payload)
        at = _COUNT.size
        for _ in range(count):
            sid, length = _MEMBER.unpack_from(payload, at)
            at += _MEMBER.size
            text = payload[at : at + length].decode()
            at += length
            addresses = dict(line.split("=", 1) for line in text.split("\n")) if text else {}
            journal, rules = int(addresses.pop(_JOURNAL, "0"), 16), addresses.pop(_RULES, "")
            found.append(PaxosMember(sid, addresses, journal, rules))
    except (ValueError, OverflowError) as error:
        raise RemoteProtocolError(f"malformed member list: {error}") from None
    except struct.error as error:
        raise RemoteProtocolError(f"truncated member list: {error}") from None
    sids = [member.sid for member in found]
    if at != len(payload) or sids != sorted(set(sids)) or len(sids) > MEMBERS_MAX or 0 in sids:
        raise RemoteProtocolError(f"invalid member list: {count} members with sids {sids} in {len(payload)} bytes")
    return tuple(found)
