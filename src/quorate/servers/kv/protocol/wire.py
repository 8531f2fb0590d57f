"""The store's client protocol, which every member serves over TCP.

A request is ``u32 length, u32 id, u8 op, body``, and a response is ``u32 length, u32 id, u8 status, body``. ``length``
counts the bytes after it. Requests may be pipelined, and responses may arrive in any order. Integers are big-endian. A
``range`` is ``u16 length, start, u16 length, end``; it is half-open, and an empty end is unbounded.

Each op is listed with its request body and, after the arrow, the body of a DONE response::

    1  HELLO       "QKV", u8 version, the client's name (optional)
                   -> JSON {"id", "leader", "members": [{"id", "client", ...}]}
    2  WRITE       u32 turn, command
                   -> result (``results``)
    3  GET         u64 staleness (ns), u64 revision (0: current), key
                   -> u64 revision, u8 1 and the item, or u8 0 if the key does not exist
    4  LIST        u64 staleness, u64 revision, u32 limit, u8 flags, range
                   -> u64 revision, u32 count, items, u16 length and next key (empty: the end)
    5  WATCH       u64 after, range
                   -> u64 revision; then EVENTS until CANCEL or the end of the connection
    6  CANCEL      u32 id of the WATCH
                   -> empty
    7  KEEP_ALIVE  u64 ids of leases and sessions
                   -> u64 ids of those that no longer exist
    8  TURN        keys (each u16 length and key)
                   -> empty, when it is the sender's turn to write these keys
    9  STATUS      empty
                   -> JSON
    10 INTENTS     empty
                   -> u32 count, all intents, each ``u16 length, u64 deadline, id``
    11 OUTCOME     intent id
                   -> u8 state, u64 revision
    12 DECISION    u8 op (WRITE, GET or LIST), its body
                   -> as for that op
    13 PROVE       HMAC of the challenge
                   -> empty; the sender is now a coordinator (``coordinator_auth``)

The ``turn`` of a WRITE is the id of the TURN request that it ends, or 0 (see ``kv.server.fair_queue``). A client
continues a LIST with the next key.

Keys under ``quorate/txn/`` hold transaction decisions, and only DECISION reads or changes them. A plain WRITE or GET of
such a key is rejected, and lists, watches and range deletions skip them. If the cluster has a key, the response to
HELLO also has "challenge" (hex). Until the client sends PROVE, the member then rejects DECISION and the commands in
``commands.COORDINATORS``, such as PREPARE, FINISH and TIDY.

A HELLO with another version than ``VERSION`` is rejected. A client that knows the leader may omit HELLO.
"""

from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.kv.protocol.commands import COMMAND_MAX, KEY_MAX
from quorate.servers.kv.protocol.items import StoredItem, unpack_item

MAGIC: Final = b"QKV"
VERSION: Final = 4
ADDRESS_NAMES: Final = ("peer", "client", "http")
"""The names of the addresses that a member advertises."""
REQUEST_MAX: Final = COMMAND_MAX + (64 << 10)

HELLO: Final = 1
WRITE: Final = 2
GET: Final = 3
LIST: Final = 4
WATCH: Final = 5
CANCEL: Final = 6
KEEP_ALIVE: Final = 7
TURN: Final = 8
STATUS: Final = 9
INTENTS: Final = 10
OUTCOME: Final = 11
DECISION: Final = 12
PROVE: Final = 13

DONE: Final = 0
EVENTS: Final = 1
NOT_LEADER: Final = 2
UNKNOWN: Final = 3
COMPACTED: Final = 4
REFUSED: Final = 5
UNAVAILABLE: Final = 6
BUSY: Final = 7
"""The statuses of responses, with their bodies.

- EVENTS: ``u64 revision, u32 count, items``, all changes of the range up to that revision. An item of version 0 is a
  deletion.
- NOT_LEADER: the ``u16`` id of the leader, or 0 if it is unknown.
- UNKNOWN: the write may or may not have been applied.
- COMPACTED: the oldest readable revision, as ``u64``.
- REFUSED: the reason, as text.
- UNAVAILABLE: there is no leader.
- BUSY: the member is overloaded.
"""

KEYS_ONLY: Final = 1
"""The flag of LIST that omits the values."""

HEAD: Final = Struct(">IIB")
_head: Final = HEAD.pack
U16: Final = Struct(">H")
U32: Final = Struct(">I")
U64: Final = Struct(">Q")
GET_HEAD: Final = Struct(">QQ")
LIST_HEAD: Final = Struct(">QQIB")
EVENTS_HEAD: Final = Struct(">QI")
OUTCOME_RESPONSE: Final = Struct(">BQ")
_OVERHEAD: Final = 5


def request(id_: int, op: int, body: bytes) -> bytes:
    return HEAD.pack(len(body) + _OVERHEAD, id_, op) + body


def reply(id_: int, status: int, body: bytes = b"") -> bytes:
    return _head(len(body) + _OVERHEAD, id_, status) + body


def reply_head(id_: int, status: int, size: int) -> bytes:
    """Return the header of a response whose body of ``size`` bytes is written separately."""
    return HEAD.pack(size + _OVERHEAD, id_, status)


def pack_range(start: bytes, end: bytes) -> bytes:
    return b"".join((U16.pack(len(start)), start, U16.pack(len(end)), end))


def unpack_range(body: bytes, at: int) -> tuple[bytes, bytes]:
    """Return the start and end of the range that is the body's last field. Raises RemoteProtocolError."""
    start, at = unpack_key(body, at)
    end, at = unpack_key(body, at)
    if at != len(body):
        raise RemoteProtocolError(f"a request has {len(body) - at} trailing bytes")
    return start, end


def unpack_key(body: bytes, at: int) -> tuple[bytes, int]:
    """Return the key at ``at`` and its end offset. Raises RemoteProtocolError."""
    if len(body) - at < U16.size:
        raise RemoteProtocolError("a request is truncated before a key")
    (size,) = U16.unpack_from(body, at)
    at += U16.size
    if size > KEY_MAX or size > len(body) - at:
        raise RemoteProtocolError(f"a key of {size} bytes where {len(body) - at} are left; the limit is {KEY_MAX}")
    return body[at : at + size], at + size


def unpack_items(body: bytes, at: int, count: int) -> tuple[list[StoredItem], int]:
    """Return ``count`` items from offset ``at``, and their end offset. Raises RemoteProtocolError."""
    found = []
    for _ in range(count):
        item, at = unpack_item(body, at)
        found.append(item)
    return found, at


class Frames:
    """Splits a byte stream into frames of (id, op or status, body)."""

    __slots__ = ("_limit", "count", "rest")

    def __init__(self, limit: int = REQUEST_MAX) -> None:
        self.rest = b""
        """The bytes of an incomplete frame."""
        self.count = 0
        """The number of complete frames so far."""
        self._limit = limit

    def feed(self, data: bytes) -> list[tuple[int, int, bytes]]:
        """Add data, and return the frames that are now complete. Raises RemoteProtocolError for an invalid length."""
        if self.rest:
            data = self.rest + data
        found: list[tuple[int, int, bytes]] = []
        at, end = 0, len(data)
        unpack, size = HEAD.unpack_from, HEAD.size
        while end - at >= size:
            head: tuple[int, int, int] = unpack(data, at)
            length, id_, code = head
            if not _OVERHEAD <= length <= self._limit:
                raise RemoteProtocolError(f"a frame of {length} bytes, expected {_OVERHEAD} to {self._limit}")
            stop = at + 4 + length
            if stop > end:
                break
            found.append((id_, code, data[at + size : stop]))
            at = stop
        self.rest = data[at:] if at else data
        self.count += len(found)
        return found
