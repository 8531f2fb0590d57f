"""The service registry's rows, which the store holds beside its keys, and the commands that change them.

A row's name is ``<table> <key>``, and the store does not interpret its data. A row may have *parents*, which are names
too. Deleting a name deletes the rows that have it as a parent, even if the parent does not exist as a row. Deleting the
row ``lease_row(id)`` revokes that lease, and revoking the lease deletes the row. So one command removes a node, its
services, its sessions and their locks.

A table's *index* is the revision of its last change. If a row's first parent is ``<table>/<part>``, a change of the row
advances the index of that part instead of the table's index.

The body of CHANGE_ROWS is ``u64 time (ms), u8 kind, u32 length, body of that kind, operations``. The kind and its body
are an optional inner command (SEQUENCE or GRANT_LEASE), which is applied together with the operations. If there is no
inner command, the kind is 0. An operation is
``u8 kind, u64 number, u32 length of the name, u32 length of the data, u32 length of the parents``, followed by the
name, the data and the parents.
"""

from collections.abc import Iterable, Mapping
from struct import Struct
from typing import Final, NamedTuple

from quorate.errors import RemoteProtocolError

EXPECT, EXPECT_RENEWALS, PUT, DELETE, RENEW, TOUCH, END_EARLY = range(1, 8)
"""The kinds of operations. If an expectation does not hold, the command has no effect.

- EXPECT: the row was last put at the revision ``number`` (0: it does not exist).
- EXPECT_RENEWALS: since the row was last put, the label ``data`` has been renewed ``number`` times.
- PUT, DELETE: replace or delete the row.
- RENEW: count a renewal of the label ``data``, such as the id of a check. The store's revision does not advance.
- TOUCH: advance the indexes of the tables in which the name has children. The command must also change a row.
- END_EARLY: the leases whose rows have the name as a parent end before the commit ``number`` of the inner SEQUENCE,
  instead of after its last one. The command must also delete the name.
"""
LEASES: Final = b"leases "
"""The prefix of the rows that stand for leases."""

_HEAD: Final = Struct(">QBI")
_OPERATION: Final = Struct(">BQIII")
_ROW: Final = Struct(">QQQQ")
_U32: Final = Struct(">I")
_U64: Final = Struct(">Q")


class Row(NamedTuple):
    """One version of a row. ``created`` and ``modified`` are revisions, and the times are since the Unix epoch."""

    data: bytes
    parents: tuple[bytes, ...] = ()
    created: int = 0
    modified: int = 0
    created_ms: int = 0
    modified_ms: int = 0
    renewals: Mapping[bytes, int] = {}


class RowOperation(NamedTuple):
    """One operation of a CHANGE_ROWS."""

    kind: int
    name: bytes
    number: int = 0
    data: bytes = b""
    parents: tuple[bytes, ...] = ()


def lease_of_row(name: bytes) -> int:
    """Return the id of the lease that this row stands for, or 0 if there is none."""
    digits = name[len(LEASES) :]
    return int(digits) if name.startswith(LEASES) and digits.isdigit() and len(digits) <= 20 else 0


def lease_row(lease: int) -> bytes:
    """Return the name of the row that stands for a lease."""
    return b"%s%d" % (LEASES, lease)


def change_rows_body(now_ms: int, operations: Iterable[RowOperation], kind: int = 0, body: bytes = b"") -> bytes:
    """Encode a CHANGE_ROWS."""
    pieces = [_HEAD.pack(now_ms, kind, len(body)), body]
    for operation, name, number, data, parents in operations:
        packed = pack_fields(parents) if parents else b""
        pieces += (_OPERATION.pack(operation, number, len(name), len(data), len(packed)), name, data, packed)
    return b"".join(pieces)


def change_rows_of(data: bytes) -> tuple[int, list[RowOperation], int, bytes]:
    """Decode a CHANGE_ROWS into the arguments of ``change_rows_body``. Raises RemoteProtocolError or struct.error."""
    now_ms, kind, size = _HEAD.unpack_from(data)
    at = _HEAD.size + size
    body, operations = data[_HEAD.size : at], []
    while at < len(data):
        operation, number, name_size, size, parents_size = _OPERATION.unpack_from(data, at)
        if not EXPECT <= operation <= END_EARLY:
            raise RemoteProtocolError(f"a row operation of unknown kind {operation}")
        start = at + _OPERATION.size
        middle = start + name_size
        end = middle + size
        at = end + parents_size
        parents = unpack_fields(data[end:at]) if parents_size else ()
        operations.append(RowOperation(operation, data[start:middle], number, data[middle:end], parents))
    if at != len(data):
        raise RemoteProtocolError(f"a change of rows is truncated by {at - len(data)} bytes")
    return now_ms, operations, kind, body


def pack_row(name: bytes, row: Row) -> bytes:
    """Encode a row for a snapshot, as fields: its name, its four numbers, its data, its parents and its renewals."""
    numbers = _ROW.pack(row.created, row.modified, row.created_ms, row.modified_ms)
    renewals = pack_fields([_U64.pack(count) + label for label, count in row.renewals.items()])
    return pack_fields((name, numbers, row.data, pack_fields(row.parents), renewals))


def unpack_row(data: bytes) -> tuple[bytes, Row]:
    """Reverse ``pack_row``. Raises RemoteProtocolError or struct.error."""
    if len(fields := unpack_fields(data)) != 5:
        raise RemoteProtocolError(f"a row of {len(fields)} fields, expected 5")
    name, numbers, content, parents, renewals = fields
    row = Row(content, unpack_fields(parents), *_ROW.unpack(numbers))
    if renewals:
        row = row._replace(renewals={one[_U64.size :]: _U64.unpack_from(one)[0] for one in unpack_fields(renewals)})
    return name, row


def pack_fields(fields: Iterable[bytes]) -> bytes:
    """Encode each field as ``u32 length, bytes``."""
    return b"".join([piece for field in fields for piece in (_U32.pack(len(field)), field)])


def unpack_fields(data: bytes) -> tuple[bytes, ...]:
    """Reverse ``pack_fields``. Raises RemoteProtocolError or struct.error."""
    at, fields = 0, []
    while at < len(data):
        start = at + _U32.size
        at = start + _U32.unpack_from(data, at)[0]
        fields.append(data[start:at])
    if at != len(data):
        raise RemoteProtocolError(f"a field is truncated by {at - len(data)} bytes")
    return tuple(fields)
