"""The encoding of the commands that change the store. Integers are big-endian and unsigned.

A log entry holds a batch of commands, each ``u32 body length, u8 kind, u64 session, u64 seq, u64 acked,
body``. ``session`` and ``seq`` identify the command: a duplicate has no effect and gets the result of the original. A
command with ``session`` 0 is not deduplicated. The client has received the result of every seq below ``acked``.

A COMMIT holds conditions and writes. If all conditions hold, all writes are applied; otherwise none is. A SEQUENCE
holds commits, each of which sees the writes of the earlier ones. Either all of them are applied, at one revision, or
none is.

A PREPARE stores a commit as an *intent* and locks its keys (``kv.store.intents``). A FINISH with the same id applies or
drops the intent. A TIDY deletes the outcomes of transactions whose deadline is long past.

A CHANGE_ROWS changes the registry's rows (``rows``). STAGE commands build a second state of the store without changing
the current one, and a RESTORE makes that second state current (``kv.store.staging``).

The bodies of two-phase commit and of a restore are::

    PREPARE  u16 length of the id, u64 deadline, u8 at_once, id, the body of a COMMIT
    FINISH   u16 length of the id, u8 commit, u64 deadline, id
    TIDY     u64 before, the prefix of the ids
    STAGE    u64 session, u64 revision, and for each record: u32 length, record
    RESTORE  u64 session, u64 number of stages, and for each row to delete afterwards: u32 length, name

Times are Unix milliseconds. A prepared commit has no reads, and each of its writes is a DELETE, or a PUT without a
lease, because a lease can expire at any time.

Each kind of body has an encoder, ``..._body``, and a decoder, ``..._of``. The decoder raises RemoteProtocolError or
struct.error unless the body is exactly one well-formed body of that kind. ``validation`` checks the limits once, when a
command arrives, and ``kv.store.state_machine`` executes the command.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.kv.protocol.rows import pack_fields, unpack_fields

KEY_MAX: Final = 4096
VALUE_MAX: Final = 1 << 20
COMMAND_MAX: Final = 4 << 20
PARTS_MAX: Final = 4096
"""The maximum number of conditions, of writes, and of reads in one commit."""
RANGES_MAX: Final = 64
META_MAX: Final = 4096
READ_MAX: Final = 32 << 20
"""The maximum size, in bytes, of the items that one commit or sequence reads."""

HEAD: Final = Struct(">IBQQQ")
COMMIT: Final = 1
OPEN_SESSION: Final = 2
CLOSE_SESSIONS: Final = 3
GRANT_LEASE: Final = 4
REVOKE_LEASES: Final = 5
COMPACT: Final = 6
END_DELAYS: Final = 7
SEQUENCE: Final = 8
PREPARE: Final = 9
FINISH: Final = 10
TIDY: Final = 11
RESTORE: Final = 12
STAGE: Final = 13
CHANGE_ROWS: Final = 14
COORDINATORS: Final = frozenset((PREPARE, FINISH, TIDY, RESTORE, STAGE, CHANGE_ROWS))
"""The commands that only transaction coordinators and members may send."""

VERSION: Final = 1
MODIFIED: Final = 2
EXISTS: Final = 3
ABSENT: Final = 4
VALUE: Final = 5
HELD_BY: Final = 6
UNCHANGED: Final = 7
ABSENT_OR_MODIFIED: Final = 8
"""The kinds of conditions.

- VERSION: the key has this version (0: it does not exist).
- MODIFIED: the key was last changed at this revision (0: it does not exist).
- EXISTS, ABSENT: the key exists, or does not.
- VALUE: the key has this value.
- HELD_BY: this lease holds the key's lock.
- UNCHANGED: no key of a range was changed after this revision.
- ABSENT_OR_MODIFIED: the key does not exist, or was last changed at this revision.
"""
PUT: Final = 1
DELETE: Final = 2
ACQUIRE: Final = 4
RELEASE: Final = 5
DELETE_RANGE: Final = 6
"""The kinds of writes. DELETE_RANGE skips transaction decisions."""
KEEP_LEASE: Final = 1
KEEP_FLAGS: Final = 2
KEEP_EQUAL: Final = 4
"""The options of PUT: keep the key's lease, keep its flags, and skip the write if it would change nothing."""

DELETE_KEYS, RELEASE_LOCKS, DELETE_LOCKED = range(3)
"""The options for what happens when a lease ends.

Keys that were put with the lease are always deleted. The lease's locks are released. With DELETE_LOCKED, the locked
keys are deleted too.
"""

OK: Final = 0
CONFLICT: Final = 1
NO_SESSION: Final = 2
ALREADY_ACKED: Final = 3
TOO_MANY: Final = 4
NO_LEASE: Final = 5
LEASE_EXISTS: Final = 6
NO_SUCH_REVISION: Final = 7
LOCKED: Final = 8
FENCED: Final = 9
LEASED: Final = 10
FULL: Final = 11
OTHER_INTENT: Final = 12
TOO_LARGE: Final = 13
OUTDATED: Final = 14
MESSAGES: Final = {
    LOCKED: "keys are locked by a transaction that is not finished",
    FENCED: "the transaction was aborted before it was prepared",
    LEASED: "a key belongs to a lease, or its lock is held: it cannot be prepared",
    FULL: "too many transactions are prepared here, or too many outcomes are kept",
    OTHER_INTENT: "a different intent with the same id is already prepared",
    TOO_LARGE: f"the commit's reads are too large: at most {READ_MAX >> 20} MiB can be read, and nothing was written",
    OUTDATED: "a row has changed since it was read",
    NO_SESSION: "there is no such session: it was closed, or expired",
    ALREADY_ACKED: "the command was already acknowledged, and its result is no longer stored",
    TOO_MANY: "the session has too many commands in flight",
    NO_LEASE: "there is no such lease: it was revoked, or expired",
    LEASE_EXISTS: "a lease with this id already exists",
    NO_SUCH_REVISION: "the store has no such revision",
}

UNDECIDED, COMMITTED, ABORTED, PREPARED = range(4)
"""The states of an intent. PREPARE and FINISH return one, with the commit revision. UNDECIDED means unknown."""
ID_MAX: Final = 128
"""The maximum size of an intent's id, ``<transaction>/<participant>``, whose parts are X/Open XA names."""
RESERVED: Final = b"quorate/txn/"
"""The prefix of decision records (``decisions``). Only the DECISION op may access them, and never in a PREPARE."""
RESERVED_END: Final = b"quorate/txn0"
SESSION_CHOSEN: Final = 1 << 62
"""The lowest session id that a client may choose. The store assigns smaller ids, so the two never collide."""
INTENTS_LISTED_MAX: Final = 64
"""The maximum number of intents in a LOCKED result. A client that has resolved these gets the others next time."""

COUNTS: Final = Struct(">HHH")
KIND_KEY: Final = Struct(">BH")
U16: Final = Struct(">H")
U32: Final = Struct(">I")
U64: Final = Struct(">Q")
PUT_TAIL: Final = Struct(">QQB")
LOCK_TAIL: Final = Struct(">QQ")
GRANT: Final = Struct(">QQBI")
PREPARE_HEAD: Final = Struct(">HQB")
FINISH_HEAD: Final = Struct(">HBQ")
RESTORE_HEAD: Final = Struct(">QQ")
STAGED_ITEM, STAGED_LEASE, STAGED_ROW = b"i", b"l", b"r"
"""The first byte of a staged record. An item, the body of a GRANT_LEASE, or a row follows."""
_first: Final = Struct(">IBQQQHHHBH").unpack_from
"""Unpacks a COMMIT up to the key of its first condition or write: HEAD, COUNTS and KIND_KEY in one call."""
_FIRST_SIZE: Final = 38
_number_key: Final = Struct(">QBH").unpack_from
"""Unpacks a condition's number, and the next condition or write up to its key."""
_size: Final = U32.unpack_from
_put_tail: Final = PUT_TAIL.unpack_from

Put = tuple[bytes, bytes, int, int, int, int]
"""Key, value, flags, options, condition kind and condition number. The last two are 0 without a condition."""
PutCommand = tuple[int, int, int, int, Put]
Command = PutCommand | tuple[int, int, int, int, bytes]
"""Kind, session, seq, acked and body. Most COMMIT bodies are decoded only once, on arrival: see ``put_at``."""


# ---- Batches


def put_at(data: bytes, at: int, end: int) -> tuple[PutCommand, int] | None:
    """Decode the command at ``at`` on the fast path, and return it with its end offset.

    The fast path covers a commit of one put that has no lease, is within the limits, and has at most one VERSION or
    MODIFIED condition on its own key. Return None for any other command.
    """
    if end - at < _FIRST_SIZE:
        return None
    # In compiled code, annotated integers are much cheaper.
    first: tuple[int, int, int, int, int, int, int, int, int, int] = _first(data, at)
    length, kind, session, seq, acked, conditions, writes, reads, part, size = first
    if kind != COMMIT or writes != 1 or conditions > 1 or reads:
        return None
    stop = at + 29 + length
    at += _FIRST_SIZE
    key = data[at : at + size]
    at += size
    condition = number = 0
    if conditions:
        if (part != VERSION and part != MODIFIED) or end - at < 11:
            return None
        condition = part
        second: tuple[int, int, int] = _number_key(data, at)
        number, part, size = second
        at += 11
        if data[at : at + size] != key:
            return None
        at += size
    if part != PUT or not 1 <= size <= KEY_MAX or end - at < 4:
        return None
    size = int(_size(data, at)[0])
    at += 4
    tail = at + size
    if size > VALUE_MAX or tail + 17 != stop or stop > end:
        return None
    last: tuple[int, int, int] = _put_tail(data, tail)
    lease, flags, options = last
    if lease:
        return None
    return (COMMIT, session, seq, acked, (key, data[at:tail], flags, options, condition, number)), stop


def batch_of(payload: bytes) -> list[Command]:
    """Decode the commands of a log entry. Raises RemoteProtocolError or struct.error if they do not fill it exactly."""
    found: list[Command] = []
    at, end = 0, len(payload)
    while at < end:
        put = put_at(payload, at, end)
        if put is not None:
            command, at = put
            found.append(command)
            continue
        length, kind, session, seq, acked = HEAD.unpack_from(payload, at)
        at += HEAD.size
        found.append((kind, session, seq, acked, payload[at : at + length]))
        at += length
    if at != end:
        raise _length_error(payload, at)
    return found


def parts_of(put: Put) -> Parts:
    """Return a fast-path put in the form that ``commit_of`` returns."""
    key, value, flags, options, condition, number = put
    conditions = [Condition(condition, key, number)] if condition else []
    return conditions, [Write(PUT, key, value, flags=flags, options=options)], []


# ---- Commits

Read = tuple[bytes, bytes | None]
"""The start and end of a range to read. An end of None means the single key ``start``."""


class Condition:
    """A condition of a commit.

    Attributes:
        kind: VERSION, MODIFIED or another kind of condition.
        key: The key, or the start of the range for UNCHANGED.
        number: The version, revision or lease id.
        value: The value, or the end of the range for UNCHANGED.
    """

    __slots__ = ("key", "kind", "number", "value")

    def __init__(self, kind: int, key: bytes, number: int = 0, value: bytes = b"") -> None:
        self.kind = kind
        self.key = key
        self.number = number
        self.value = value


class Write:
    """A write of a commit. For DELETE_RANGE, ``value`` is the end of the range, or ``b""`` if it is unbounded."""

    __slots__ = ("flags", "key", "kind", "lease", "options", "value")

    def __init__(
        self, kind: int, key: bytes, value: bytes = b"", *, lease: int = 0, flags: int = 0, options: int = 0
    ) -> None:
        self.kind = kind
        self.key = key
        self.value = value
        self.lease = lease
        self.flags = flags
        self.options = options


def pack_command(kind: int, body: bytes, session: int = 0, seq: int = 0, acked: int = 0) -> bytes:
    return HEAD.pack(len(body), kind, session, seq, acked) + body


def commit_body(conditions: Sequence[Condition], writes: Sequence[Write], reads: Sequence[Read] = ()) -> bytes:
    """Encode a COMMIT. ``reads`` are the ranges whose items are returned, as they are after the commit."""
    pieces = [COUNTS.pack(len(conditions), len(writes), len(reads))]
    for condition in conditions:
        kind = condition.kind
        pieces += (KIND_KEY.pack(kind, len(condition.key)), condition.key)
        if kind in (VERSION, MODIFIED, HELD_BY, ABSENT_OR_MODIFIED):
            pieces.append(U64.pack(condition.number))
        elif kind == VALUE:
            pieces += (U32.pack(len(condition.value)), condition.value)
        elif kind == UNCHANGED:
            pieces += (U16.pack(len(condition.value)), condition.value, U64.pack(condition.number))
    for write in writes:
        kind = write.kind
        pieces += (KIND_KEY.pack(kind, len(write.key)), write.key)
        if kind == PUT:
            pieces += (
                U32.pack(len(write.value)),
                write.value,
                PUT_TAIL.pack(write.lease, write.flags, write.options),
            )
        elif kind == DELETE_RANGE:
            pieces += (U16.pack(len(write.value)), write.value)
        elif kind in (ACQUIRE, RELEASE):
            pieces += (U32.pack(len(write.value)), write.value, LOCK_TAIL.pack(write.lease, write.flags))
    for start, end in reads:
        if end is None:
            pieces += (KIND_KEY.pack(0, len(start)), start)
        else:
            pieces += (KIND_KEY.pack(1, len(start)), start, U16.pack(len(end)), end)
    return b"".join(pieces)


Parts = tuple[list[Condition], list[Write], list[Read]]


def commit_of(body: bytes) -> Parts:
    condition_count, write_count, read_count = COUNTS.unpack_from(body)
    at = COUNTS.size
    conditions: list[Condition] = []
    reads: list[Read] = []
    if condition_count:
        conditions, at = _conditions_of(body, at, condition_count)
    writes, at = _writes_of(body, at, write_count)
    if read_count:
        reads, at = _reads_of(body, at, read_count)
    if at != len(body):
        raise _length_error(body, at)
    return conditions, writes, reads


def _sized(length: Struct, body: bytes, at: int) -> tuple[bytes, int]:
    """Return a length-prefixed field and its end offset. The caller must check that the end is within the body."""
    (size,) = length.unpack_from(body, at)
    start = at + length.size
    return body[start : start + size], start + size


def _length_error(body: bytes, at: int) -> RemoteProtocolError:
    """Return the error for a body that does not end at the expected offset ``at``."""
    left = len(body) - at
    return RemoteProtocolError(
        f"a command has {left} trailing bytes" if left > 0 else f"a command is truncated by {-left} bytes"
    )


def _conditions_of(body: bytes, at: int, count: int) -> tuple[list[Condition], int]:
    found = []
    for _ in range(count):
        kind, size = KIND_KEY.unpack_from(body, at)
        start = at + 3
        at = start + size
        key = body[start:at]
        number, value = 0, b""
        if kind in (VERSION, MODIFIED, HELD_BY, ABSENT_OR_MODIFIED):
            (number,) = U64.unpack_from(body, at)
            at += 8
        elif kind == VALUE:
            value, at = _sized(U32, body, at)
        elif kind == UNCHANGED:
            value, at = _sized(U16, body, at)
            (number,) = U64.unpack_from(body, at)
            at += 8
        elif kind not in (EXISTS, ABSENT):
            raise RemoteProtocolError(f"a condition of unknown kind {kind}")
        found.append(Condition(kind, key, number, value))
    return found, at


def _writes_of(body: bytes, at: int, count: int) -> tuple[list[Write], int]:
    found = []
    for _ in range(count):
        kind, size = KIND_KEY.unpack_from(body, at)
        start = at + 3
        at = start + size
        key = body[start:at]
        if kind == PUT or kind == ACQUIRE or kind == RELEASE:
            (size,) = U32.unpack_from(body, at)
            start = at + 4
            at = start + size
            value = body[start:at]
            if kind == PUT:
                lease, flags, options = PUT_TAIL.unpack_from(body, at)
                at += 17
            else:
                lease, flags = LOCK_TAIL.unpack_from(body, at)
                at += 16
                options = 0
            found.append(Write(kind, key, value, lease=lease, flags=flags, options=options))
        elif kind == DELETE:
            found.append(Write(kind, key))
        elif kind == DELETE_RANGE:
            end, at = _sized(U16, body, at)
            found.append(Write(kind, key, end))
        else:
            raise RemoteProtocolError(f"a write of unknown kind {kind}, expected 1, 2, 4, 5 or 6")
    return found, at


def _reads_of(body: bytes, at: int, count: int) -> tuple[list[Read], int]:
    found: list[Read] = []
    for _ in range(count):
        ranged, size = KIND_KEY.unpack_from(body, at)
        at += 3
        start = body[at : at + size]
        at += size
        end = None
        if ranged:
            end, at = _sized(U16, body, at)
        found.append((start, end))
    return found, at


def is_conditional(command: bytes) -> bool:
    """Return True if a validated command is a commit with conditions."""
    return command[4] == COMMIT and command[HEAD.size : HEAD.size + 2] != b"\0\0"


# ---- Other commands


def sequence_body(commits: Sequence[bytes]) -> bytes:
    """Encode a SEQUENCE from the bodies of COMMITs."""
    return b"".join([U16.pack(len(commits)), *[piece for body in commits for piece in (U32.pack(len(body)), body)]])


def sequence_of(body: bytes) -> list[bytes]:
    (count,) = U16.unpack_from(body)
    at = U16.size
    found = []
    for _ in range(count):
        commit, at = _sized(U32, body, at)
        found.append(commit)
    if at != len(body):
        raise _length_error(body, at)
    return found


def open_session_body(ttl_ms: int, id_: int = 0) -> bytes:
    """Encode an OPEN_SESSION. With an ``id_`` of 0, the store assigns the id.

    A client chooses a random id so that other clients cannot guess it and send commands in its session.
    """
    return numbers_body([ttl_ms, id_] if id_ else [ttl_ms])


def numbers_body(numbers: Sequence[int]) -> bytes:
    """Encode the ids of CLOSE_SESSIONS or REVOKE_LEASES, or the revision of COMPACT."""
    return b"".join(U64.pack(number) for number in numbers)


def numbers_of(body: bytes) -> list[int]:
    return [number for (number,) in U64.iter_unpack(body)]


def grant_lease_body(
    lease: int, ttl_ms: int, behaviour: int = DELETE_KEYS, lock_delay_ms: int = 0, meta: bytes = b""
) -> bytes:
    """Encode a GRANT_LEASE. With a ``lease`` of 0, the store assigns the id. ``meta`` is opaque to the store."""
    return GRANT.pack(lease, ttl_ms, behaviour, lock_delay_ms) + meta


def grant_of(body: bytes) -> tuple[int, int, int, int, bytes]:
    lease, ttl_ms, behaviour, lock_delay_ms = GRANT.unpack_from(body)
    return lease, ttl_ms, behaviour, lock_delay_ms, body[GRANT.size :]


def keys_body(keys: Sequence[bytes]) -> bytes:
    """Encode the keys of END_DELAYS, or of a TURN request."""
    return b"".join(U16.pack(len(key)) + key for key in keys)


def keys_of(body: bytes) -> list[bytes]:
    at, found = 0, []
    while at + U16.size <= len(body):
        key, at = _sized(U16, body, at)
        found.append(key)
    if at != len(body):
        raise _length_error(body, at)
    return found


def prepare_body(id_: bytes, deadline_ms: int, commit: bytes, at_once: bool = False) -> bytes:
    """Encode a PREPARE.

    Args:
        id_: The intent's id.
        deadline_ms: The transaction's deadline, in milliseconds since the Unix epoch.
        commit: The body of a COMMIT.
        at_once: If true, commit in one phase and record the outcome. Use this if the transaction has only one branch.
    """
    return b"".join((PREPARE_HEAD.pack(len(id_), deadline_ms, at_once), id_, commit))


def prepare_of(body: bytes) -> tuple[bytes, int, bool, bytes]:
    """Decode a PREPARE into its id, deadline, ``at_once`` flag and commit."""
    size, deadline_ms, at_once = PREPARE_HEAD.unpack_from(body)
    at = PREPARE_HEAD.size + size
    return body[PREPARE_HEAD.size : at], deadline_ms, _flag(at_once), body[at:]


def finish_body(id_: bytes, commit: bool, until_ms: int) -> bytes:
    """Encode a FINISH. The outcome is kept at least until ``until_ms``, the transaction's deadline."""
    return FINISH_HEAD.pack(len(id_), commit, until_ms) + id_


def finish_of(body: bytes) -> tuple[bytes, bool, int]:
    size, commit, until_ms = FINISH_HEAD.unpack_from(body)
    if FINISH_HEAD.size + size != len(body):
        raise _length_error(body, FINISH_HEAD.size + size)
    return body[FINISH_HEAD.size :], _flag(commit), until_ms


def _flag(byte: int) -> bool:
    if byte > 1:
        raise RemoteProtocolError(f"a command with the flag value {byte}, expected 0 or 1")
    return byte == 1


def tidy_body(prefix: bytes, before_ms: int) -> bytes:
    """Encode a TIDY, which deletes the outcomes of intents with this id prefix and a deadline before ``before_ms``.

    Such intents can no longer be prepared afterwards.
    """
    return U64.pack(before_ms) + prefix


def tidy_of(body: bytes) -> tuple[bytes, int]:
    return body[U64.size :], int(U64.unpack_from(body)[0])


def stage_body(session: int, revision: int, records: Sequence[bytes]) -> bytes:
    """Encode a STAGE, which adds records to the state that ``session`` will restore at ``revision``."""
    return RESTORE_HEAD.pack(session, revision) + pack_fields(records)


def restore_body(session: int, stages: int, deleted: Sequence[bytes]) -> bytes:
    """Encode a RESTORE, which adopts the state that the STAGE commands of ``session`` have collected.

    ``stages`` is the number of those commands. ``deleted`` names the rows to delete after the restore.
    """
    return RESTORE_HEAD.pack(session, stages) + pack_fields(deleted)


def restore_of(body: bytes) -> tuple[int, int, tuple[bytes, ...]]:
    """Decode a STAGE or a RESTORE."""
    session, number = RESTORE_HEAD.unpack_from(body)
    return session, number, unpack_fields(body[RESTORE_HEAD.size :])
