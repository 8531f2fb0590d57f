"""A sentinel's Paxos state for one strict master.

The state is saved in the ``sentinel agreement`` line of the configuration file, as the Base64 of::

    u8 format (1), 40 bytes myid, u64 group, token, promised, accepted, u32 length; snapshot; later entries; u32 CRC-32

A later format must keep the CRC-32 at the end. A *snapshot* is ``u64 index, u64 version``, the ``u32`` lengths of the
members and of the value, the members and the value. A member has the lines ``id=<myid>`` and ``token=<16 hex digits>``,
and its number is the token modulo 65535, plus 1. A command has no effect unless its expected version is the current
one.
"""

import struct
from binascii import a2b_base64, b2a_base64, crc32
from struct import Struct
from typing import NamedTuple

from quorate import formats
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos import members, wire
from quorate.servers.consensus.paxos.members import Members
from quorate.servers.consensus.paxos.messages import Entries, Kind

VALUE_MAX = 10_240
"""The size limit of the agreed value, in bytes."""
COMMAND = Struct(">QQ")
"""The start of a log command: the expected version, and a random number that names the proposal. The value follows."""

_FORMAT = 1
_SNAPSHOT = Struct(">QQII")
_STATE = Struct(">B40sQQQQI")
_CHECKSUM = Struct(">I")


class Snapshot(NamedTuple):
    """The state after applying the log up to index ``last``: the voters, and the value with its version."""

    last: int
    voters: Members
    version: int = 0
    value: bytes = b""

    def pack(self) -> bytes:
        voters = members.pack(self.voters)
        return _SNAPSHOT.pack(self.last, self.version, len(voters), len(self.value)) + voters + self.value

    @classmethod
    def unpack(cls, data: bytes) -> Snapshot:
        """Decode a snapshot. Raises RemoteProtocolError."""
        if len(data) < _SNAPSHOT.size:
            raise RemoteProtocolError(f"a snapshot of {len(data)} bytes is shorter than its header")
        last, version, voters_size, value_size = _SNAPSHOT.unpack_from(data)
        end = _SNAPSHOT.size + voters_size
        if end + value_size != len(data) or value_size > VALUE_MAX or version > last:
            raise RemoteProtocolError(f"a snapshot of {len(data)} bytes has an inconsistent header")
        return cls(last, _voters(data[_SNAPSHOT.size : end]), version, data[end:])


class AgreementState(NamedTuple):
    """Everything that one voter must remember."""

    owner: str
    """The id of the sentinel. A copy of the line is useless to any other sentinel."""
    group: int
    """The random id of the group."""
    token: int
    """A random number that names this voter. A sentinel that has lost its state gets a new number."""
    snapshot: Snapshot
    promised: int = 0
    accepted: int = 0
    entries: Entries = ()
    """The entries after the snapshot, which are not known to be chosen."""

    def encode(self) -> str:
        snapshot = self.snapshot.pack()
        owner = self.owner.encode("utf-8", "surrogateescape")
        head = _STATE.pack(_FORMAT, owner, self.group, self.token, self.promised, self.accepted, len(snapshot))
        data = b"".join([head, snapshot, *wire.pack_entries(self.entries)])
        return b2a_base64(data + _CHECKSUM.pack(crc32(data)), newline=False).decode()

    @classmethod
    def decode(cls, text: str) -> AgreementState:
        """Decode the value of the line. Raises ValueError or NewerFormatError."""
        try:
            data = a2b_base64(text)
            data, checksum = data[: -_CHECKSUM.size], data[-_CHECKSUM.size :]
            if not data or checksum != _CHECKSUM.pack(crc32(data)):
                raise ValueError("wrong checksum")
            formats.check_version("the line `sentinel agreement`", data[0], _FORMAT)
            form, owner, group, token, promised, accepted, size = _STATE.unpack_from(data)
            if form != _FORMAT:
                raise ValueError(f"format {form}, expected {_FORMAT}")
            end = _STATE.size + size
            snapshot, entries = Snapshot.unpack(data[_STATE.size : end]), wire.unpack_entries(data, end)
            check_entries(entries)
        except (ValueError, struct.error, RemoteProtocolError) as error:
            raise ValueError(
                f"the saved state is unreadable ({error}). Remove this line, and the sentinel joins as a new voter"
            ) from None
        return cls(owner.decode("utf-8", "surrogateescape"), group, token, snapshot, promised, accepted, entries)


def check_entries(entries: Entries) -> None:
    """Raise RemoteProtocolError unless all entries can be applied."""
    for entry in entries:
        size = len(entry.payload)
        if entry.kind == Kind.MEMBERS:
            valid = bool(_voters(entry.payload))
        else:
            valid = 0 <= size - COMMAND.size <= VALUE_MAX if entry.kind == Kind.COMMAND else not size
        if not valid:
            raise RemoteProtocolError(f"an invalid entry of kind {entry.kind} and {size} bytes")


def _voters(payload: bytes) -> Members:
    voters = members.unpack(payload)
    for voter in voters:
        names = voter.addresses
        if names.keys() != {"id", "token"} or len(names["id"]) != 40 or len(names["token"]) != 16:
            raise RemoteProtocolError(f"voter {voter.sid}: expected an id of 40 characters and a token of 16")
    return voters
