"""The store's own protocol: what clients and members say to each other, over TCP to any member.

Requests are ``u32 length, u32 id, u8 op, body``, answers ``u32 length, u32 id, u8 status, body``; ``length`` counts what follows it. Requests may be
pipelined; answers come in any order. Integers are big-endian. ``range`` is ``u16 length, start, u16 length, end``, half open, an end
of no bytes is none; ``group`` 0 means: the one that has the key.

    op             body                                                     answered with DONE and
    1 HELLO        "QKV", u8 version                                        JSON: {"id", "members": [{"id", "client", …}], "shards": [{"start" (hex), "group", "leader"}]}
    2 WRITE        u32 group, u32 turn, command                             result (``commands``)
    3 GET          u64 staleness (ns), u64 revision (0: now), key           u64 revision, u8 marks, item if there is one, intent if there is one
    4 LIST         u64 staleness, u64 revision, u32 limit, u8 flags, range  u64 revision, u32 count and marks, items, u16 length and next key (none: that was all), intents
    5 WATCH        u32 group, u64 after, range                              u64 revision; then EVENTS until CANCEL or the connection's end
    6 CANCEL       u32 id of the WATCH                                      nothing
    7 KEEP_ALIVE   u32 group, u64 ids of leases and sessions                u64 ids of those that are gone
    8 TURN         u32 group, keys, each u16 length and key                 nothing, when it is the sender's turn to write these keys
    9 STATUS       nothing                                                  JSON
    10 INTENTS     u32 group                                                u32 count, intents: all that is prepared there
    11 OUTCOME     u32 group, id of an intent                               u8 what became of it, u64 revision
    12 DECISION    u8 op (WRITE, GET or LIST), its body                     as that op
    13 SETTLE      u32 group, id of an intent                               u8 1: it is finished now, as its transaction was decided; 0: nothing is decided
    14 PROVE       HMAC of the challenge                                    nothing: the sender is a coordinator (``coordinator_auth``)

``turn`` of a WRITE is the id of the TURN that it ends, or 0. A LIST and a WATCH are of one shard: that of the start, or of ``group``; a LIST goes on with its next key in the shard that has it.

A GET and a LIST of the present tell of the intents that may be about to change what was asked for (``intent_resolver``), a LIST of those in its whole
range within the shard: ``u16 length, u16 length, u64 deadline, id, decision key`` each, of a LIST with a ``u32`` count before them.

Keys that begin with ``quorate/txn/`` hold the decisions of transactions. Only a DECISION reads or changes them. Any other WRITE or GET of them is refused,
and lists, watches and deletions of a range pass over them. Where the cluster has a key, HELLO's answer also has "challenge" (hex), and DECISION and the
commands PREPARE, FINISH and TIDY are refused before a PROVE. A client that meets an intent sends SETTLE.

Version 1 of the protocol knows nothing of intents. It is spoken with those who greet with it, or do not greet: where an intent is concerned
their request is refused, and all else is as before. Clients of version 2 send DECISION instead of SETTLE.
"""

from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.kv.protocol.commands import COMMAND_MAX, KEY_MAX
from quorate.kv.protocol.items import StoredItem, pack_item, unpack_item

MAGIC: Final = b"QKV"
VERSION: Final = 3
VERSIONS: Final = (1, 2, 3)
"""Those that a member speaks."""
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
SETTLE: Final = 13
PROVE: Final = 14

DONE: Final = 0
EVENTS: Final = 1
NOT_LEADER: Final = 2
UNKNOWN: Final = 3
COMPACTED: Final = 4
REFUSED: Final = 5
UNAVAILABLE: Final = 6
BUSY: Final = 7
"""Statuses. EVENTS: ``u64 revision, u32 count, items`` (version 0: a deletion), all changes of the range up to that revision. NOT_LEADER: ``u16``
number of the member that leads, 0 if unknown. UNKNOWN: the write may be done or not. COMPACTED: ``u64`` the oldest revision there is. REFUSED: a sentence.
UNAVAILABLE: nobody leads. BUSY: too much is under way here."""

FOUND, HAS_INTENT, PREPARING = 1, 2, 4
"""Marks of a GET's answer: there is such a key; an intent may be about to change it; and something, of whatever keys, is prepared in the shard."""
LIST_HAS_INTENTS, LIST_PREPARING = 1 << 31, 1 << 30
"""The same of a LIST's, beside its count."""
KEYS_ONLY: Final = 1
"""Flag of LIST: items without values."""

HEAD: Final = Struct(">IIB")
_head: Final = HEAD.pack
U16: Final = Struct(">H")
U32: Final = Struct(">I")
U64: Final = Struct(">Q")
TWO_U32: Final = Struct(">II")
GET_HEAD: Final = Struct(">QQ")
LIST_HEAD: Final = Struct(">QQIB")
WATCH_HEAD: Final = Struct(">IQ")
EVENTS_HEAD: Final = Struct(">QI")
OUTCOME_RESPONSE: Final = Struct(">BQ")
_OVERHEAD: Final = 5


def request(id_: int, op: int, body: bytes) -> bytes:
    return HEAD.pack(len(body) + _OVERHEAD, id_, op) + body


def reply(id_: int, status: int, body: bytes = b"") -> bytes:
    return _head(len(body) + _OVERHEAD, id_, status) + body


def reply_head(id_: int, status: int, size: int) -> bytes:
    """Of a reply whose body of ``size`` bytes follows."""
    return HEAD.pack(size + _OVERHEAD, id_, status)


def pack_range(start: bytes, end: bytes) -> bytes:
    return b"".join((U16.pack(len(start)), start, U16.pack(len(end)), end))


def unpack_range(body: bytes, at: int) -> tuple[bytes, bytes]:
    """Both keys; ``body`` ends behind them. Raises RemoteProtocolError."""
    start, at = unpack_key(body, at)
    end, at = unpack_key(body, at)
    if at != len(body):
        raise RemoteProtocolError(f"a request with {len(body) - at} bytes too many")
    return start, end


def unpack_key(body: bytes, at: int) -> tuple[bytes, int]:
    """The key at ``at``, and where it ends. Raises RemoteProtocolError."""
    if len(body) - at < U16.size:
        raise RemoteProtocolError("a request that ends before a key")
    (size,) = U16.unpack_from(body, at)
    at += U16.size
    if size > KEY_MAX or size > len(body) - at:
        raise RemoteProtocolError(f"a key of {size} bytes where {len(body) - at} are left; at most {KEY_MAX} can be")
    return body[at : at + size], at + size


def pack_items(items: list[StoredItem]) -> bytes:
    return b"".join([pack_item(item) for item in items])


def unpack_items(body: bytes, at: int, count: int) -> tuple[list[StoredItem], int]:
    """Raises RemoteProtocolError."""
    found = []
    for _ in range(count):
        item, at = unpack_item(body, at)
        found.append(item)
    return found, at


class Frames:
    """Cuts a byte stream into (id, op or status, body)."""

    __slots__ = ("_limit", "count", "rest")

    def __init__(self, limit: int = REQUEST_MAX) -> None:
        self.rest = b""
        """Of a frame that is not whole."""
        self.count = 0
        """Frames that were whole."""
        self._limit = limit

    def feed(self, data: bytes) -> list[tuple[int, int, bytes]]:
        """Those that are whole now. Raises RemoteProtocolError for one that is too long or too short."""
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
