"""The limits on untrusted commands. They are checked once, here, and later code relies on them."""

import struct
from collections.abc import Sequence
from itertools import pairwise

from quorate.errors import RemoteProtocolError
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import (
    COMMIT,
    COUNTS,
    DELETE,
    DELETE_RANGE,
    HEAD,
    ID_MAX,
    KEY_MAX,
    PARTS_MAX,
    PUT,
    RESERVED,
    RESERVED_END,
    UNCHANGED,
    VALUE_MAX,
    Command,
    Parts,
)
from quorate.servers.kv.protocol.items import unpack_item
from quorate.servers.kv.protocol.rows import change_rows_of, unpack_row

_RESTORED_MAX = 1 << 60
"""The limit of the revisions and lock indexes that a restore sets. It leaves room to keep counting."""

Range = tuple[bytes, bytes]
"""The start and the exclusive end of a range. An empty end means that it is unbounded."""


def check(data: bytes) -> tuple[int, list[bytes], list[Range]]:
    """Validate one untrusted command, and return its kind and the keys and ranges that it names.

    Raises:
        RemoteProtocolError: The state machine could not decode the command, or it exceeds a limit.
    """
    if not HEAD.size <= len(data) <= commands.COMMAND_MAX:
        raise RemoteProtocolError(f"a command of {len(data)} bytes, expected {HEAD.size} to {commands.COMMAND_MAX}")
    length, kind, _, _, _ = HEAD.unpack_from(data)
    if length != len(data) - HEAD.size:
        raise RemoteProtocolError(f"a command of {len(data) - HEAD.size} bytes declares a length of {length}")
    keys: list[bytes] = []
    ranges: list[Range] = []
    try:
        _check_body(kind, data[HEAD.size :], keys, ranges)
    except struct.error as error:
        raise RemoteProtocolError(f"a command of kind {kind} is truncated after {length} bytes") from error
    return kind, keys, ranges


def concerns_decisions(command: bytes, kind: int, keys: Sequence[bytes], ranges: Sequence[Range]) -> bool:
    """Return True if a validated command reads or changes decision records. The other arguments come from ``check``."""
    for key in keys:
        if key.startswith(RESERVED):
            return True
    if kind not in (COMMIT, commands.SEQUENCE) or not any(overlaps_decisions(*found) for found in ranges):
        return False
    body = command[HEAD.size :]
    # A range that overlaps the decisions counts only if it is read. Any client may use such a range in UNCHANGED, or in
    # DELETE_RANGE, which skips decisions.
    return any(
        end is not None and overlaps_decisions(start, end)
        for _, _, reads in map(commands.commit_of, [body] if kind == COMMIT else commands.sequence_of(body))
        for start, end in reads
    )


def overlaps_decisions(start: bytes, end: bytes) -> bool:
    return start < RESERVED_END and (not end or end > RESERVED)


def check_batch(payload: bytes) -> list[Command]:
    """Validate a log entry and return its commands. Raises RemoteProtocolError."""
    try:
        batch = commands.batch_of(payload)
        for kind, _, _, _, body in batch:
            if isinstance(body, bytes):
                if len(body) > commands.COMMAND_MAX - HEAD.size:
                    raise RemoteProtocolError(
                        f"a command of {len(body)} bytes, expected at most {commands.COMMAND_MAX}"
                    )
                _check_body(kind, body, [], [])
    except struct.error as error:
        raise RemoteProtocolError(f"a command in the batch is truncated: {error}") from error
    return batch


def check_keys(body: bytes) -> list[bytes]:
    """Validate a body of ``commands.keys_body`` and return its keys. Raises RemoteProtocolError."""
    return [_key(key) for key in commands.keys_of(body)]


def _size(what: str, data: bytes, maximum: int, minimum: int = 0) -> None:
    if not minimum <= len(data) <= maximum:
        expected = f"{minimum} to {maximum}" if minimum else f"at most {maximum}"
        raise RemoteProtocolError(f"{what} of {len(data)} bytes, expected {expected}")


def _count(what: str, count: int, maximum: int, minimum: int = 0) -> None:
    if not minimum <= count <= maximum:
        raise RemoteProtocolError(f"{count} {what}, expected {minimum} to {maximum}")


def _check_body(kind: int, body: bytes, keys: list[bytes], ranges: list[Range]) -> None:
    """Validate a body, and add the keys and ranges that it names to ``keys`` and ``ranges``."""
    if kind == COMMIT:
        _check_commit(body, keys, ranges)
    elif kind == commands.SEQUENCE:
        commits = commands.sequence_of(body)
        _count("commits in a sequence", len(commits), PARTS_MAX)
        for commit in commits:
            _check_commit(commit, keys, ranges)
    elif kind == commands.PREPARE:
        _check_prepare(body, keys, ranges)
    elif kind == commands.FINISH:
        _size("an id", commands.finish_of(body)[0], ID_MAX, 1)
    elif kind == commands.TIDY:
        _size("a prefix", commands.tidy_of(body)[0], ID_MAX, 1)
    elif kind == commands.OPEN_SESSION:
        numbers = commands.numbers_of(body)
        _count("numbers", len(numbers), 2, 1)
        if len(numbers) == 2 and numbers[1] < commands.SESSION_CHOSEN:
            raise RemoteProtocolError(
                f"a client-chosen session id of {numbers[1]}, expected at least {commands.SESSION_CHOSEN}"
            )
    elif kind == commands.COMPACT:
        _count("numbers", len(commands.numbers_of(body)), 1, 1)
    elif kind in (commands.CLOSE_SESSIONS, commands.REVOKE_LEASES):
        # The count has no limit, because the leader may expire many sessions or leases at once.
        commands.numbers_of(body)
    elif kind == commands.GRANT_LEASE:
        _, _, behaviour, _, meta = commands.grant_of(body)
        _size("a lease's meta", meta, commands.META_MAX)
        if behaviour > commands.DELETE_LOCKED:
            raise RemoteProtocolError(f"a lease of unknown behaviour {behaviour}")
    elif kind == commands.END_DELAYS:
        keys += check_keys(body)
    elif kind == commands.CHANGE_ROWS:
        _, _, inner, inner_body = change_rows_of(body)
        if inner in (commands.SEQUENCE, commands.GRANT_LEASE):
            _check_body(inner, inner_body, keys, ranges)
        elif inner:
            raise RemoteProtocolError(f"a change of rows with a command of kind {inner}")
    elif kind == commands.STAGE:
        _, revision, records = commands.restore_of(body)
        _count("as the revision of a restore", revision, _RESTORED_MAX)
        for record in records:
            check_staged(record)
    elif kind == commands.RESTORE:
        commands.restore_of(body)
    else:
        raise RemoteProtocolError(f"a command of unknown kind {kind}")


def check_staged(record: bytes) -> None:
    """Validate a record of a STAGE. Raises RemoteProtocolError or struct.error."""
    kind = record[:1]
    if kind == commands.STAGED_ITEM:
        item, _ = unpack_item(record, 1)
        _value(item.value)
        _count("as a lock index", item.lock_index, _RESTORED_MAX)
        if _key(item.key).startswith(RESERVED):
            raise RemoteProtocolError(f"a restore of a key under {RESERVED.decode()}, which is reserved for decisions")
    elif kind == commands.STAGED_LEASE:
        _check_body(commands.GRANT_LEASE, record[1:], [], [])
    elif kind == commands.STAGED_ROW:
        unpack_row(record[1:])
    else:
        raise RemoteProtocolError(f"a staged record of unknown kind {kind!r}")


def _check_commit(body: bytes, keys: list[bytes], ranges: list[Range]) -> Parts:
    _count("conditions, writes or reads in a commit", max(COUNTS.unpack_from(body)), PARTS_MAX)
    parts = conditions, writes, reads = commands.commit_of(body)
    for condition in conditions:
        if condition.kind == UNCHANGED:
            ranges.append(_range(condition.key, condition.value))
        else:
            keys.append(_key(condition.key))
            _value(condition.value)
    written: set[bytes] = set()
    deleted: list[Range] = []
    for write in writes:
        if write.kind == DELETE_RANGE:
            deleted.append(_range(write.key, write.value))
            continue
        key = write.key
        if key in written:
            raise RemoteProtocolError(f"a commit that writes {key!r} twice")
        written.add(key)
        keys.append(_key(key))
        _value(write.value)
    _check_deleted(deleted, written)
    ranges += deleted
    for start, end in reads:
        if end is None:
            keys.append(_key(start))
        else:
            ranges.append(_range(start, end))
    return parts


def _key(key: bytes) -> bytes:
    if not 1 <= len(key) <= KEY_MAX:
        raise RemoteProtocolError(f"a key of {len(key)} bytes, expected 1 to {KEY_MAX}")
    return key


def _value(value: bytes) -> None:
    if len(value) > VALUE_MAX:
        raise RemoteProtocolError(f"a value of {len(value)} bytes, expected at most {VALUE_MAX}")


def _range(start: bytes, end: bytes) -> Range:
    _size("a key", start, KEY_MAX)
    _size("a key", end, KEY_MAX)
    return start, end


def _check_deleted(deleted: list[Range], written: set[bytes]) -> None:
    """Check that each key is written only once: deleted ranges must not overlap or contain a written key."""
    if len(deleted) > commands.RANGES_MAX:
        raise RemoteProtocolError(
            f"a commit that deletes {len(deleted)} ranges, expected at most {commands.RANGES_MAX}"
        )
    deleted.sort()
    for (start, end), (later, _) in pairwise(deleted):
        if not end or later < end:
            raise RemoteProtocolError(
                f"a commit that deletes the range from {later!r} and one from {start!r}, which overlap"
            )
    for start, end in deleted:
        for key in written:
            if start <= key and (not end or key < end):
                raise RemoteProtocolError(f"a commit that writes {key!r} and deletes a range that contains it")


def _check_prepare(body: bytes, keys: list[bytes], ranges: list[Range]) -> None:
    id_, _, _, commit = commands.prepare_of(body)
    _size("an id", id_, ID_MAX, 1)
    _, writes, reads = _check_commit(commit, keys, ranges)
    if reads or not (keys or ranges):
        raise RemoteProtocolError("a prepare must have a condition or a write, and no reads")
    if any(write.kind not in (PUT, DELETE) or write.lease or write.options & commands.KEEP_LEASE for write in writes):
        raise RemoteProtocolError("a prepare with a write that is neither a put without a lease nor a deletion")
    if any(key.startswith(RESERVED) for key in keys) or any(overlaps_decisions(*found) for found in ranges):
        raise RemoteProtocolError(f"a prepare of keys under {RESERVED.decode()}, which is reserved for decisions")
