"""Access control lists (ACLs): the permissions that identities have on a znode.

An ACL is an interned tuple of entries. Equal ACLs share memory, and the common open ACL is recognised by an identity
test.
"""

from typing import Final, NamedTuple

from quorate.common.jute import INT, Reader, pack_string
from quorate.servers.zookeeper.protocol.constants import ALL, READ


class Id(NamedTuple):
    """An identity of a client: an authentication scheme and an id, such as ``digest`` and ``alice:hash``."""

    scheme: str
    id: str


class AclEntry(NamedTuple):
    """One entry of an ACL. ``perms`` is a mask of the permission bits in ``constants``."""

    perms: int
    scheme: str
    id: str


Acl = tuple[AclEntry, ...]

# Not Final: compiled code would build a new tuple at each use, and this one is recognised by its identity.
OPEN_ACL: Acl = (AclEntry(ALL, "world", "anyone"),)

INTERNED_MAX: Final = 16 << 20
"""The size in bytes at which the table of interned ACLs is cleared.

The table also holds the ACLs of rejected requests and deleted nodes.
"""
_ENTRY_BYTES: Final = 200
"""The memory that Python uses for an entry, in addition to its characters."""
_interned: dict[Acl, Acl] = {OPEN_ACL: OPEN_ACL}
_interned_bytes = 0


def intern_acl(acl: Acl) -> Acl:
    """Return the interned ACL that equals ``acl``. The open ACL is always ``OPEN_ACL``."""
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
    """Encode a ``vector<ACL>``."""
    if acl is OPEN_ACL:
        return PACKED_OPEN_ACL
    parts = [INT.pack(len(acl))]
    for perms, scheme, id_ in acl:
        parts += (INT.pack(perms), pack_string(scheme), pack_string(id_))
    return b"".join(parts)


def read_acl(reader: Reader) -> Acl:
    """Decode a ``vector<ACL>``; null becomes empty. Raises RemoteProtocolError."""
    if reader.data.startswith(PACKED_OPEN_ACL, reader.offset):
        reader.offset += len(PACKED_OPEN_ACL)
        return OPEN_ACL
    count = reader.count(12)
    return intern_acl(tuple([AclEntry(reader.int32(), reader.text(), reader.text()) for _ in range(count)]))
