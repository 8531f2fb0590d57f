"""The snapshot format of the store.

A snapshot is a sequence of records, split into pieces of whole records. Each record is ``u8 kind`` and its fields::

    1  counters    u64 revision, compacted, next_id, lease_revision; the first record
    2  lease       u64 id, ttl_ms, u8 behaviour, u32 lock_delay_ms, u64 created, u32 length, meta
    3  session     u64 id, ttl_ms, acked
    4  reply       u64 seq, u32 length, reply; belongs to the preceding session
    5  lock delay  u16 length, key, u32 ms
    6  item        an item; items are ordered by key, and then oldest first
    7  end         u64 number of preceding records; the last record
    8  intent      u16 length, u64 deadline, u32 length, id, commit
    9  outcome     u16 length, u8 kind, u64 revision, u64 until, id
    10 tidied      u16 length, u64 before, prefix; the outcomes that have been deleted
    11 row         u32 length, a row (``kv.protocol.rows``)
    12 table       u32 length, u64 revision of its last change, name
    13 stage       u32 length, the body of a STAGE whose restore is in progress
    14 discarded   u32 length, u64 revision, key; its items before that revision have lost their values
"""

from collections.abc import Iterator
from itertools import chain
from struct import Struct
from struct import error as malformed

from quorate.errors import CorruptionError, RemoteProtocolError
from quorate.servers.kv.protocol import commands, validation
from quorate.servers.kv.protocol.commands import ABORTED, COMMITTED, U64
from quorate.servers.kv.protocol.items import StoredItem, StoredLease, pack_item, unpack_item
from quorate.servers.kv.protocol.rows import pack_row, unpack_row
from quorate.servers.kv.store.intents import Intent
from quorate.servers.kv.store.state_machine import KvStateMachine, StoredSession

PIECE_BYTES = 64 << 10
_STEP_KEYS = 5000
"""The number of keys that one step adds to their leases."""
_NUMBERS_END = (1 << 63) + (1 << 62)
"""The upper bound of revisions, versions and ids. It leaves enough room to keep counting."""
_NUMBERS = Struct(">BQQQQ")
_LEASE = Struct(">BQQBIQI")
_SESSION = Struct(">BQQQ")
_REPLY = Struct(">BQI")
_DELAY = Struct(">BHI")
_END = Struct(">BQ")
_INTENT = Struct(">BHQI")
_OUTCOME = Struct(">BHBQQ")
_TIDIED = Struct(">BHQ")
_SIZED = Struct(">BI")
NUMBERS, LEASE, SESSION, REPLY, DELAY, ITEM, END, INTENT, OUTCOME, TIDIED, ROW, TABLE, STAGE, DISCARDED = range(1, 15)


def snapshot(machine: KvStateMachine) -> Iterator[bytes]:
    """Return the pieces of a snapshot of the current state. Commands may be applied while they are read."""
    store, outcomes, tables = machine.store, machine.outcomes, machine.tables
    sessions: list[bytes] = []
    for session in machine.sessions.values():
        sessions.append(_SESSION.pack(SESSION, session.id, session.ttl_ms, session.acked))
        sessions += [_REPLY.pack(REPLY, seq, len(reply)) + reply for seq, reply in session.replies.items()]
    stages = [body for staged in machine.staged.values() for body in staged.bodies]
    # Only sessions change in place. For the rest, a shallow copy is taken now, and encoded piece by piece.
    records = chain(
        [_NUMBERS.pack(NUMBERS, store.revision, store.compacted, machine.next_id, machine.lease_revision)],
        map(_lease_record, list(machine.leases.values())),
        sessions,
        (_DELAY.pack(DELAY, len(key), ms) + key for key, ms in machine.delays.copy().items()),
        map(_intent_record, list(machine.locks.intents.values())),
        (
            _OUTCOME.pack(OUTCOME, len(id_), found.kind, found.revision, found.until_ms) + id_
            for id_, found in outcomes.of.copy().items()
        ),
        [_TIDIED.pack(TIDIED, len(of), before) + of for of, before in outcomes.tidied.items()],
        (b"\6" + pack_item(item) for item in store.pinned()),
        (_sized(DISCARDED, U64.pack(revision) + key) for key, revision in store.discarded.copy().items()),
        (_sized(ROW, pack_row(name, row)) for name, row in tables.rows.copy().items()),
        (_sized(TABLE, U64.pack(revision) + name) for name, revision in tables.modified.copy().items()),
        (_sized(STAGE, body) for body in stages),
    )
    return _pieces(records)


def _lease_record(lease: StoredLease) -> bytes:
    fields = lease.id, lease.ttl_ms, lease.behaviour, lease.lock_delay_ms, lease.created
    return _LEASE.pack(LEASE, *fields, len(lease.meta)) + lease.meta


def _intent_record(intent: Intent) -> bytes:
    head = _INTENT.pack(INTENT, len(intent.id), intent.deadline_ms, len(intent.body))
    return b"".join((head, intent.id, intent.body))


def _sized(kind: int, data: bytes) -> bytes:
    return _SIZED.pack(kind, len(data)) + data


def _pieces(records: Iterator[bytes]) -> Iterator[bytes]:
    piece: list[bytes] = []
    size = count = 0
    for record in records:
        piece.append(record)
        size += len(record)
        count += 1
        if size >= PIECE_BYTES:
            yield b"".join(piece)
            piece, size = [], 0
    piece.append(_END.pack(END, count))
    yield b"".join(piece)


class Restorer:
    """Builds a state machine from a snapshot. Implements ``consensus.state_machine.Restorer``."""

    def __init__(self) -> None:
        self.machine = KvStateMachine()
        self._count = 0
        self._fed = 0
        self._ended = False
        self._session: StoredSession | None = None
        self._leased: dict[bytes, StoredItem] = {}
        """The current items that have a lease or a holder."""

    def feed(self, piece: bytes) -> None:
        at = 0
        try:
            while at < len(piece):
                if self._ended:
                    raise self._corruption_error(at, "data after the end record")
                at = self._record(piece, at)
        except (malformed, RemoteProtocolError, IndexError) as error:
            raise self._corruption_error(at, str(error)) from None
        self._fed += len(piece)

    def assemble(self) -> Iterator[None]:
        if not self._ended:
            raise self._corruption_error(0, "it ends early")
        machine = self.machine
        while not machine.store.restored():
            yield
        for count, item in enumerate(self._leased.values(), 1):
            for id_ in (item.lease, item.holder):
                if id_ and id_ not in machine.leases:
                    raise self._corruption_error(0, f"the key {item.key!r} belongs to lease {id_}, which is missing")
            if item.lease:
                machine.leases[item.lease].keys[item.key] = None
            if item.holder:
                machine.leases[item.holder].locks[item.key] = None
            if count % _STEP_KEYS == 0:
                yield
        self._leased = {}

    def finish(self) -> None:
        for _ in self.assemble():
            """Run any remaining steps of ``assemble``."""

    def _corruption_error(self, at: int, what: str) -> CorruptionError:
        return CorruptionError("a snapshot of the key-value store", self._fed + at, what)

    def _record(self, piece: bytes, at: int) -> int:
        """Restore the record at ``at``, and return its end offset."""
        kind = piece[at]
        machine = self.machine
        if kind == ITEM:
            item, at = unpack_item(piece, at + 1)
            if max(item.version, item.modified) >= _NUMBERS_END:
                raise self._corruption_error(
                    at, f"the key {item.key!r} is at version {item.version}, which is out of range"
                )
            machine.store.restore(item)
            if item.version and (item.lease or item.holder):
                self._leased[item.key] = item
            else:
                self._leased.pop(item.key, None)
        elif kind == END:
            _, count = _END.unpack_from(piece, at)
            if count != self._count:
                raise self._corruption_error(at, f"{self._count} records, expected {count}")
            self._ended = True
            return at + _END.size
        elif kind == NUMBERS:
            _, revision, compacted, machine.next_id, machine.lease_revision = _NUMBERS.unpack_from(piece, at)
            if max(revision, compacted, machine.next_id, machine.lease_revision) >= _NUMBERS_END:
                raise self._corruption_error(at, f"a store at revision {revision}, which is out of range")
            machine.store.revision, machine.store.compacted = revision, compacted
            at += _NUMBERS.size
        elif kind == LEASE:
            _, id_, ttl_ms, behaviour, lock_delay_ms, created, size = _LEASE.unpack_from(piece, at)
            at += _LEASE.size
            machine.leases[id_] = StoredLease(
                id_, ttl_ms, behaviour, lock_delay_ms, self._take(piece, at, size), created
            )
            at += size
        elif kind == SESSION:
            _, id_, ttl_ms, acked = _SESSION.unpack_from(piece, at)
            self._session = machine.sessions[id_] = StoredSession(id_, ttl_ms)
            self._session.acked = acked
            at += _SESSION.size
        elif kind == REPLY and self._session is not None:
            _, seq, size = _REPLY.unpack_from(piece, at)
            at += _REPLY.size
            self._session.replies[seq] = self._take(piece, at, size)
            at += size
        elif kind == DELAY:
            _, size, ms = _DELAY.unpack_from(piece, at)
            at += _DELAY.size
            machine.delays[self._take(piece, at, size)] = ms
            at += size
        elif kind == INTENT:
            _, size, deadline_ms, body_size = _INTENT.unpack_from(piece, at)
            at += _INTENT.size
            id_, at = self._take(piece, at, size), at + size
            machine.locks.add(Intent(id_, deadline_ms, self._take(piece, at, body_size)))
            at += body_size
        elif kind == OUTCOME:
            _, size, outcome, revision, until_ms = _OUTCOME.unpack_from(piece, at)
            at += _OUTCOME.size
            if outcome not in (COMMITTED, ABORTED):
                raise self._corruption_error(at, f"an outcome of kind {outcome}")
            machine.outcomes.add(self._take(piece, at, size), outcome, revision, until_ms)
            at += size
        elif kind == TIDIED:
            _, size, before = _TIDIED.unpack_from(piece, at)
            at += _TIDIED.size
            machine.outcomes.tidied[self._take(piece, at, size)] = before
            at += size
        elif kind in (ROW, TABLE, STAGE, DISCARDED):
            _, size = _SIZED.unpack_from(piece, at)
            at += _SIZED.size
            data = self._take(piece, at, size)
            if kind == ROW:
                machine.tables.restore(*unpack_row(data))
            elif kind == DISCARDED:
                (revision,) = U64.unpack_from(data)
                if revision > machine.store.compacted:
                    machine.store.discarded[data[U64.size :]] = revision
            elif kind == TABLE:
                (machine.tables.modified[data[U64.size :]],) = U64.unpack_from(data)
            else:
                validation.check(commands.pack_command(commands.STAGE, data))
                machine.stage(data)
            at += size
        else:
            raise self._corruption_error(at, f"an unexpected record of kind {kind}")
        self._count += 1
        return at

    def _take(self, piece: bytes, at: int, size: int) -> bytes:
        if size > len(piece) - at:
            raise self._corruption_error(at, f"{size} bytes where {len(piece) - at} are left")
        return piece[at : at + size]
