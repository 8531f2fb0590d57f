"""Access control lists: who may do what to a znode.

An ACL is an interned tuple of entries, so that equal lists share their memory and the common open list is an identity test.
"""

from typing import Final, NamedTuple

from quorate.common.jute import INT, Reader, pack_string
from quorate.zookeeper.protocol.constants import ALL, READ


class Id(NamedTuple):
    """An identity: what an authentication scheme says of a client (``zookeeper.tree.digest``, ``alice:hash``)."""

    scheme: str
    id: str


class AclEntry(NamedTuple):
    """``perms`` is a sum of the permission bits in ``constants``."""

    perms: int
    scheme: str
    id: str


Acl = tuple[AclEntry, ...]

# not Final: compiled code would make a new tuple at each use, and this one is recognised by its identity
OPEN_ACL: Acl = (AclEntry(ALL, "world", "anyone"),)

INTERNED_MAX: Final = 16 << 20
"""Bytes of the lists that are remembered. Those of refused requests and deleted nodes are among them, so all are forgotten at this size."""
_ENTRY_BYTES: Final = 200
"""What Python takes for an entry, besides its characters."""
_interned: dict[Acl, Acl] = {OPEN_ACL: OPEN_ACL}
_interned_bytes = 0


def intern_acl(acl: Acl) -> Acl:
    """An equal list that is there already, or this one. The open list is always ``OPEN_ACL``."""
    global _interned, _interned_bytes
    known = _interned.get(acl)
    if known is not None:
        return known
    if _interned_bytes > INTERNED_MAX:
        _interned, _interned_bytes = {OPEN_ACL: OPEN_ACL}, 0
    _interned[acl] = acl
    _interned_bytes += sum([_ENTRY_BYTES + len(scheme) + len(id_) for _, scheme, id_ in acl])
    return acl


READ_ACL: Acl = intern_acl((AclEntry(READ, "world", "anyone"),))

PACKED_OPEN_ACL: Final = INT.pack(1) + INT.pack(ALL) + pack_string("world") + pack_string("anyone")


def pack_acl(acl: Acl) -> bytes:
    """``vector<ACL>``."""
    if acl is OPEN_ACL:
        return PACKED_OPEN_ACL
    parts = [INT.pack(len(acl))]
    for perms, scheme, id_ in acl:
        parts += (INT.pack(perms), pack_string(scheme), pack_string(id_))
    return b"".join(parts)


def read_acl(reader: Reader) -> Acl:
    """``vector<ACL>``; null reads as empty. Raises RemoteProtocolError."""
    if reader.data.startswith(PACKED_OPEN_ACL, reader.offset):
        reader.offset += len(PACKED_OPEN_ACL)
        return OPEN_ACL
    count = reader.count(12)
    return intern_acl(tuple([AclEntry(reader.int32(), reader.text(), reader.text()) for _ in range(count)]))
