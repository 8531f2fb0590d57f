"""The encoding of command results."""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.kv.protocol.commands import CONFLICT, INTENTS_LISTED_MAX, LOCKED, OK, U16, U32, U64
from quorate.servers.kv.protocol.items import StoredItem, pack_item, unpack_item

_DONE: Final = Struct(">BQH")
_ONE_DONE: Final = Struct(">BQHQH")
_one_done: Final = _ONE_DONE.pack
_CONFLICT: Final = Struct(">HHQQQ")
_INTENT: Final = Struct(">HQ")


class Cursor:
    """A bounds-checked reader of untrusted bytes."""

    __slots__ = ("at", "data", "end")

    def __init__(self, data: bytes, at: int, end: int) -> None:
        self.data = data
        self.at = at
        self.end = end

    def take(self, size: int, what: str) -> bytes:
        at = self.at
        if size > self.end - at:
            raise RemoteProtocolError(f"{what} of {size} bytes where {self.end - at} are left")
        self.at = at + size
        return self.data[at : at + size]

    def number(self, struct: Struct, what: str) -> int:
        return int(struct.unpack(self.take(struct.size, what))[0])


class KeyConflict:
    """A condition or write that made a commit fail.

    Attributes:
        part: The index in the commit, counting conditions and then writes. In a sequence, the index of the commit.
        key: The key.
        version: The key's current version, or 0 if it does not exist.
        modified: The revision of its last change, or 0.
        holder: The lease that holds its lock, or 0.
    """

    __slots__ = ("holder", "key", "modified", "part", "version")

    def __init__(self, part: int, key: bytes, version: int, modified: int, holder: int = 0) -> None:
        self.part = part
        self.key = key
        self.version = version
        self.modified = modified
        self.holder = holder

    def __repr__(self) -> str:
        return f"KeyConflict({self.part}, {self.key!r}, version={self.version}, modified={self.modified})"


class Locker:
    """Describes an intent that holds a lock. A client receives it when that lock blocks its command.

    Attributes:
        id: ``<transaction>/<participant>``.
        deadline_ms: The transaction's deadline, in milliseconds since the Unix epoch.
    """

    __slots__ = ("deadline_ms", "id")

    def __init__(self, id_: bytes, deadline_ms: int) -> None:
        self.id = id_
        self.deadline_ms = deadline_ms

    @property
    def transaction(self) -> str:
        return self.id.partition(b"/")[0].decode("utf-8", "backslashreplace")

    def __repr__(self) -> str:
        return f"Locker({self.id!r}, {self.deadline_ms})"


def pack_locker(locker: Locker) -> bytes:
    return _INTENT.pack(len(locker.id), locker.deadline_ms) + locker.id


def unpack_lockers(data: bytes, at: int, count: int) -> tuple[list[Locker], int]:
    """Return ``count`` lockers from offset ``at``, and their end offset. Raises RemoteProtocolError."""
    cursor = Cursor(data, at, len(data))
    found = []
    for _ in range(count):
        size, deadline_ms = _INTENT.unpack(cursor.take(_INTENT.size, "an intent"))
        found.append(Locker(cursor.take(size, "a name"), deadline_ms))
    return found, cursor.at


class Result:
    """The decoded result of a command.

    Attributes:
        status: OK, or an error status of ``commands``.
        revision: The store's revision after the command.
        numbers: With OK, the numbers that the command returns. A COMMIT returns the new version for each put, and the
            number of keys for each deletion. A PREPARE or FINISH returns the intent's state and commit revision. Other
            commands return an id or another number.
        items: With OK, the items of each read.
        conflicts: With CONFLICT, the failed conditions and writes.
        lockers: With LOCKED, the blocking intents.
    """

    __slots__ = ("conflicts", "items", "lockers", "numbers", "revision", "status")

    def __init__(self, status: int, revision: int) -> None:
        self.lockers: list[Locker] = []
        self.status = status
        self.revision = revision
        self.numbers: list[int] = []
        self.items: list[list[StoredItem]] = []
        self.conflicts: list[KeyConflict] = []


def pack_done_one(revision: int, number: int) -> bytes:
    """Encode an OK result with one number. This is the fast path of ``pack_done``."""
    return _one_done(OK, revision, 1, number, 0)


def pack_done(revision: int, numbers: Sequence[int], items: Sequence[Sequence[StoredItem]] = ()) -> bytes:
    if len(numbers) == 1 and not items:
        return pack_done_one(revision, numbers[0])
    pieces = [
        _DONE.pack(OK, revision, len(numbers)),
        *[U64.pack(number) for number in numbers],
        U16.pack(len(items)),
    ]
    for found in items:
        pieces += (U32.pack(len(found)), *[pack_item(item) for item in found])
    return b"".join(pieces)


def pack_conflicts(revision: int, conflicts: Sequence[KeyConflict]) -> bytes:
    pieces = [_DONE.pack(CONFLICT, revision, len(conflicts))]
    for found in conflicts:
        pieces += (_CONFLICT.pack(found.part, len(found.key), found.version, found.modified, found.holder), found.key)
    return b"".join(pieces)


def pack_locked(revision: int, lockers: Sequence[Locker]) -> bytes:
    listed = lockers[:INTENTS_LISTED_MAX]
    return b"".join([_DONE.pack(LOCKED, revision, len(listed)), *[pack_locker(locker) for locker in listed]])


def pack_error(status: int, revision: int) -> bytes:
    return _DONE.pack(status, revision, 0)


def unpack_done_one(data: bytes) -> tuple[int, int] | None:
    """Return the revision and the number of a result of ``pack_done_one``, or None for any other result."""
    if len(data) != _ONE_DONE.size or data[0] != OK:
        return None
    _, revision, count, number, _ = _ONE_DONE.unpack(data)
    return (revision, number) if count == 1 else None


def unpack_result(data: bytes) -> Result:
    """Decode a result. Raises RemoteProtocolError."""
    cursor = Cursor(data, 0, len(data))
    status, revision, count = _DONE.unpack(cursor.take(_DONE.size, "a result"))
    result = Result(status, revision)
    if status == OK:
        for _ in range(count):
            result.numbers.append(cursor.number(U64, "a number"))
        for _ in range(cursor.number(U16, "a count")):
            found = []
            for _ in range(cursor.number(U32, "a count")):
                item, cursor.at = unpack_item(data, cursor.at)
                found.append(item)
            result.items.append(found)
    elif status == CONFLICT:
        for _ in range(count):
            part, size, *numbers = _CONFLICT.unpack(cursor.take(_CONFLICT.size, "a conflict"))
            result.conflicts.append(KeyConflict(part, cursor.take(size, "a key"), *numbers))
    elif status == LOCKED:
        result.lockers, _ = unpack_lockers(data, cursor.at, count)
    return result
