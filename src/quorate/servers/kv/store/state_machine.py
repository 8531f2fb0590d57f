"""The state machine of the store: items, leases, sessions, intents and rows.

The same commands in the same order must produce the same state, so this module has no clock. ``apply`` takes a batch
and returns the encoded result of each command. Changes that depend on time are commands too: the expiry of a lease or a
session, and the end of a lock delay. The leader proposes them according to its clock (``kv.server.expiry``).
"""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Final

from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import (
    ABSENT,
    ABSENT_OR_MODIFIED,
    ACQUIRE,
    ALREADY_ACKED,
    CLOSE_SESSIONS,
    COMMIT,
    COMPACT,
    DELETE,
    DELETE_RANGE,
    END_DELAYS,
    EXISTS,
    FINISH,
    GRANT_LEASE,
    HELD_BY,
    KEEP_EQUAL,
    KEEP_FLAGS,
    KEEP_LEASE,
    LEASE_EXISTS,
    MODIFIED,
    NO_LEASE,
    NO_SESSION,
    NO_SUCH_REVISION,
    OPEN_SESSION,
    PREPARE,
    PUT,
    RELEASE,
    RESERVED,
    RESERVED_END,
    REVOKE_LEASES,
    SEQUENCE,
    TIDY,
    TOO_LARGE,
    TOO_MANY,
    UNCHANGED,
    VALUE,
    VERSION,
    Command,
    Condition,
    Parts,
    Put,
    Write,
)
from quorate.servers.kv.protocol.items import ITEM_SIZE, StoredItem, StoredLease
from quorate.servers.kv.protocol.results import (
    KeyConflict,
    pack_conflicts,
    pack_done,
    pack_done_one,
    pack_error,
    pack_locked,
)
from quorate.servers.kv.protocol.rows import END_EARLY, LEASES, RowOperation, change_rows_of, lease_of_row, lease_row
from quorate.servers.kv.store import intents
from quorate.servers.kv.store.intents import NOTHING, Intent, Locks, Outcomes
from quorate.servers.kv.store.mvcc import MvccStore
from quorate.servers.kv.store.staging import Staging
from quorate.servers.kv.store.tables import Tables

CHOSEN_ELSEWHERE: Final = 1 << 63
"""The store assigns lease ids below this number. Larger ids are random, and come with the request."""
REPLIES_MAX: Final = 4096
"""The maximum number of replies that a session keeps, and so of its commands in flight."""


class StoredSession:
    """A client's session. ``replies`` has the results that the client may still request again, by seq."""

    __slots__ = ("acked", "id", "replies", "ttl_ms")

    def __init__(self, id_: int, ttl_ms: int) -> None:
        self.id = id_
        self.ttl_ms = ttl_ms
        self.acked = 0
        self.replies: dict[int, bytes] = {}


class _View:
    """The store with a commit's pending changes on top of it. A change of version 0 is a deletion."""

    __slots__ = ("_size", "_store", "changed", "delays", "ended")

    def __init__(self, store: MvccStore) -> None:
        self._store = store
        self._size = 0
        """The number of bytes read so far."""
        self.changed: dict[bytes, StoredItem] = {}
        self.ended: set[int] = set()
        """The leases that have ended in this view."""
        self.delays: dict[bytes, int] = {}
        """The lock delays that begin because these leases have ended."""

    def get(self, key: bytes) -> StoredItem | None:
        item = self.changed.get(key) if self.changed else None
        if item is None:
            return self._store.current.get(key)
        return item if item.version else None

    def range(self, start: bytes, end: bytes) -> list[StoredItem]:
        store, changed = self._store, self.changed
        found = store.range(start, end, store.revision, 0)[0]
        if changed:
            inside = {key: item for key, item in changed.items() if start <= key and (not end or key < end)}
            merged = {item.key: item for item in found} | inside
            found = [item for _, item in sorted(merged.items()) if item.version]
        return found

    def keys(self, start: bytes, end: bytes) -> list[bytes]:
        """Return the keys of ``range``.

        Without pending changes, this reads no item, which saves one CPU cache miss per key.
        """
        if self.changed:
            return [item.key for item in self.range(start, end)]
        return list(self._store.existing_keys(start, end))

    def read(self, start: bytes, end: bytes | None) -> list[StoredItem]:
        """Return the items of a range, or of the single key ``start`` if ``end`` is None."""
        if end is not None:
            return self.range(start, end)
        item = self.get(start)
        return [] if item is None else [item]

    def read_all(self, reads: Iterable[commands.Read], items: list[list[StoredItem]]) -> bool:
        """Append the result of each read to ``items``.

        Return False if the view's reads exceed ``READ_MAX`` in total.
        """
        for start, end in reads:
            found = self.read(start, end)
            self._size += sum([len(item.key) + len(item.value) + ITEM_SIZE for item in found])
            if self._size > commands.READ_MAX:
                return False
            items.append(found)
        return True


LEASE: Final = 0
SESSION: Final = 1
DELAY: Final = 2
Timed = tuple[int, int | bytes]
"""An entry that can expire: its kind, and its id or key."""
ENDED: Final = -1


def _ignore_timer(item: Timed, ms: int) -> None:
    """Ignore a timer change. This is the default until an ``ExpiryTracker`` is attached."""


class KvStateMachine:
    """The replicated state of the store."""

    def __init__(self) -> None:
        self.store = MvccStore()
        self.sessions: dict[int, StoredSession] = {}
        self.leases: dict[int, StoredLease] = {}
        self.delays: dict[bytes, int] = {}
        """The lock delays in ms, by key: how long no client can acquire a lock after its holder's lease has ended."""
        self.locks = Locks()
        """The intents of prepared transactions, and their locks."""
        self.outcomes = Outcomes()
        self.tables = Tables()
        self.staged: dict[int, Staging] = {}
        """The restores in progress, by session id. A restore is abandoned when its session ends."""
        self.next_id = 1
        """The next id of a session or lease."""
        self.lease_revision = 0
        """The revision of the last change of the leases, for clients that watch the list of leases."""
        self.timed: Callable[[Timed, int], None] = _ignore_timer
        """Called when a lease, session or lock delay starts or ends.

        At the start, the second argument is the duration in milliseconds (0: no expiry). At the end, it is ENDED.
        """

    # ---- Batches

    def apply(self, payload: bytes) -> list[bytes]:
        return self.apply_batch(commands.batch_of(payload))

    def apply_batch(self, batch: Sequence[Command]) -> list[bytes]:
        results: list[bytes] = []
        once = self._once
        for kind, session, seq, acked, body in batch:
            results.append(once(kind, body, session, seq, acked) if session else self._execute(kind, body))
        return results

    def _once(self, kind: int, body: bytes | Put, id_: int, seq: int, acked: int) -> bytes:
        session = self.sessions.get(id_)
        if session is None:
            return pack_error(NO_SESSION, self.store.revision)
        replies = session.replies
        if acked > session.acked:
            session.acked = acked
            # The replies are in arrival order, which is nearly the order of their sequence numbers.
            while replies and (first := next(iter(replies))) < acked:
                del replies[first]
        if seq < session.acked:
            return pack_error(ALREADY_ACKED, self.store.revision)
        reply = replies.get(seq)
        if reply is None:
            if len(replies) >= REPLIES_MAX:
                return pack_error(TOO_MANY, self.store.revision)
            reply = replies[seq] = self._execute(kind, body)
        return reply

    def _execute(self, kind: int, body: bytes | Put) -> bytes:
        if not isinstance(body, bytes):
            return self._commit_one(body)
        store = self.store
        if kind == COMMIT:
            return self._commit(commands.commit_of(body))
        if kind == SEQUENCE:
            return self._sequence(body)
        if kind == commands.CHANGE_ROWS:
            return self._change_rows(body)
        if kind == PREPARE:
            return self._prepare(body)
        if kind == FINISH:
            return self._finish(body)
        if kind == TIDY:
            count = self.outcomes.tidy(*commands.tidy_of(body))
            return pack_error(commands.FULL, store.revision) if count < 0 else pack_done(store.revision, [count])
        if kind == OPEN_SESSION:
            ttl_ms, *chosen = commands.numbers_of(body)
            id_ = sum(chosen) or self._new_id()
            if id_ not in self.sessions:
                self.sessions[id_] = StoredSession(id_, ttl_ms)
                self.timed((SESSION, id_), ttl_ms)
            return pack_done(store.revision, [id_])
        if kind == CLOSE_SESSIONS:
            closed = [id_ for id_ in commands.numbers_of(body) if self.sessions.pop(id_, None) is not None]
            for id_ in closed:
                self.staged.pop(id_, None)
                self.timed((SESSION, id_), ENDED)
            return pack_done(store.revision, [len(closed)])
        if kind == GRANT_LEASE:
            return self._grant(body)
        if kind == REVOKE_LEASES:
            return self._revoke(commands.numbers_of(body))
        if kind == commands.STAGE:
            return self.stage(body)
        if kind == commands.RESTORE:
            return self._restore(body)
        if kind == END_DELAYS:
            for key in commands.keys_of(body):
                if self.delays.pop(key, None) is not None:
                    self.timed((DELAY, key), ENDED)
            return pack_done(store.revision, [0])
        assert kind == COMPACT, f"a command of kind {kind}, which was not validated"
        (revision,) = commands.numbers_of(body)
        if revision > store.revision:
            return pack_error(NO_SUCH_REVISION, store.revision)
        store.compact(revision)
        return pack_done(store.revision, [store.compacted])

    def _new_id(self) -> int:
        id_ = self.next_id
        self.next_id += 1
        return id_

    # ---- Commits

    def _commit(self, commit: Parts) -> bytes:
        store = self.store
        conditions, writes, reads = commit
        if self.locks.intents and (blocking := self.locks.against((commit,))):
            return pack_locked(store.revision, blocking)
        view = _View(store)
        conflicts = self._conflicts(conditions, writes, view)
        if self._without_lease(writes) is not None:
            return pack_error(NO_LEASE, store.revision)
        if conflicts:
            return pack_conflicts(store.revision, conflicts)
        numbers = self._write(writes, view)
        items: list[list[StoredItem]] = []
        if reads and not view.read_all(reads, items):
            return pack_error(TOO_LARGE, store.revision)
        self._install(view)
        return pack_done(store.revision, numbers, items)

    def _conflicts(self, conditions: list[Condition], writes: list[Write], view: _View) -> list[KeyConflict]:
        """Return the conditions and lock operations of a commit that fail."""
        conflicts: list[KeyConflict] = []
        for part, condition in enumerate(conditions):
            found = self._conflict(part, condition, view)
            if found is not None:
                conflicts.append(found)
        for part, write in enumerate(writes, len(conditions)):
            if write.kind in (ACQUIRE, RELEASE):
                item = view.get(write.key)
                holder = item.holder if item is not None else 0
                # A release does not require the lease to exist. If it is gone, it does not hold the lock.
                fits = holder == write.lease if write.kind == RELEASE else self._free(write, holder)
                if not fits:
                    conflicts.append(_conflicting(part, write.key, item))
        return conflicts

    def _without_lease(self, writes: list[Write], ended: Container[int] = ()) -> Write | None:
        """Return the first write that names a lease that does not exist or has ``ended``, or None."""
        for write in writes:
            kind, lease = write.kind, write.lease
            if (kind == ACQUIRE or (kind == PUT and lease)) and (lease not in self.leases or lease in ended):
                return write
        return None

    def _sequence(self, body: bytes, ending: Mapping[int, list[int]] = {}) -> bytes:
        """Apply a SEQUENCE. A commit that fails is reported and skipped, and the later ones are still checked.

        ``ending`` has the leases that end before a commit, by its position. The caller must then revoke them. A commit
        that needs such a lease reports it as the key's holder.
        """
        store = self.store
        commits = commands.sequence_of(body)
        if self.locks.intents and (blocking := self.locks.against(map(commands.commit_of, commits))):
            return pack_locked(store.revision, blocking)
        view = _View(store)
        conflicts: list[KeyConflict] = []
        numbers: list[int] = []
        items: list[list[StoredItem]] = []
        for part, commit in enumerate(commits):
            if part in ending:
                self._end_leases(ending[part], view)
            conditions, writes, reads = commands.commit_of(commit)
            found = self._conflicts(conditions, writes, view)
            missing = self._without_lease(writes, view.ended)
            if missing is not None or found:
                key = found[0].key if missing is None else missing.key
                conflict = _conflicting(part, key, view.get(key))
                if missing is not None and missing.lease in view.ended:
                    conflict = KeyConflict(part, key, conflict.version, conflict.modified, missing.lease)
                conflicts.append(conflict)
                continue
            numbers += self._write(writes, view)
            if not view.read_all(reads, items):
                return pack_error(TOO_LARGE, store.revision)
        if conflicts:
            return pack_conflicts(store.revision, conflicts)
        self._install(view)
        return pack_done(store.revision, numbers, items)

    def read_sequence(self, body: bytes) -> bytes:
        """Return the result of a SEQUENCE without writes. It changes nothing, so it need not come from the log."""
        assert not any(commands.commit_of(commit)[1] for commit in commands.sequence_of(body)), (
            "a write outside the log"
        )
        return self._sequence(body)

    def _commit_one(self, put: Put) -> bytes:
        """Apply a commit of a single put. This is the fast path of ``_commit``."""
        store = self.store
        key, value, flags, options, condition, number = put
        item = store.current.get(key)
        if self.locks.intents or (item is not None and (item.lease or item.holder)):
            return self._commit(commands.parts_of(put))
        if condition:
            found = 0 if item is None else item.version if condition == VERSION else item.modified
            if found != number:
                return pack_conflicts(store.revision, [_conflicting(0, key, item)])
        revision = store.revision + 1
        if item is None:
            item = StoredItem(key, value, 1, revision, revision, 0, flags)
        else:
            if options & KEEP_FLAGS:
                flags = item.flags
            if options & KEEP_EQUAL and value == item.value and flags == item.flags and not item.lock_index:
                return pack_done_one(store.revision, item.version)
            item = StoredItem(key, value, item.version + 1, item.created, revision, 0, flags)
        store.revision = revision
        store.set(item)
        return pack_done_one(revision, item.version)

    # ---- Two-phase commit

    def _prepare(self, body: bytes) -> bytes:
        """Store an intent, or commit in one phase. A repeated request gets the same result."""
        store, locks, outcomes = self.store, self.locks, self.outcomes
        id_, deadline_ms, at_once, commit = commands.prepare_of(body)
        outcome = outcomes.of.get(id_)
        if outcome is not None and outcome.kind == commands.COMMITTED:
            return pack_done(store.revision, [outcome.kind, outcome.revision])
        if outcome is not None or outcomes.forgotten(id_, deadline_ms):
            return pack_error(commands.FENCED, store.revision)
        known = locks.intents.get(id_)
        if known is not None:
            if known.body != commit or at_once:
                return pack_error(commands.OTHER_INTENT, store.revision)
            return pack_done(store.revision, [commands.PREPARED, 0])
        intent = Intent(id_, deadline_ms, commit)
        # Every prepared intent will need room for an outcome.
        if len(outcomes.of) + len(locks.intents) >= intents.OUTCOMES_MAX or not locks.fits(intent):
            return pack_error(commands.FULL, store.revision)
        parts = conditions, writes, _ = commands.commit_of(commit)
        if locks.intents and (blocking := locks.against((parts,))):
            return pack_locked(store.revision, blocking)
        conflicts = self._conflicts(conditions, writes, _View(store))
        if conflicts:
            return pack_conflicts(store.revision, conflicts)
        if at_once:
            return self._finished(id_, writes, deadline_ms)
        if self._leased(intent):
            return pack_error(commands.LEASED, store.revision)
        locks.add(intent)
        return pack_done(store.revision, [commands.PREPARED, 0])

    def _finish(self, body: bytes) -> bytes:
        id_, commit, until_ms = commands.finish_of(body)
        store, outcomes = self.store, self.outcomes
        outcome = outcomes.of.get(id_)
        if outcome is not None:
            return pack_done(store.revision, [outcome.kind, outcome.revision])
        intent = self.locks.intents.get(id_)
        if intent is not None:
            self.locks.remove(intent)
            until_ms = max(until_ms, intent.deadline_ms)
            if commit:
                return self._finished(id_, intent.writes, until_ms)
        elif commit or outcomes.forgotten(id_, until_ms):
            return pack_done(store.revision, [NOTHING.kind, 0])
        elif outcomes.full:
            return pack_error(commands.FULL, store.revision)
        # Record the abort even if nothing is prepared, so that a late prepare is rejected.
        outcomes.add(id_, commands.ABORTED, 0, until_ms)
        return pack_done(store.revision, [commands.ABORTED, 0])

    def _finished(self, id_: bytes, writes: list[Write], until_ms: int) -> bytes:
        """Apply an intent's writes, and record that it is committed."""
        view = _View(self.store)
        self._write(writes, view)
        self._install(view)
        revision = self.store.revision
        self.outcomes.add(id_, commands.COMMITTED, revision, until_ms)
        return pack_done(revision, [commands.COMMITTED, revision])

    def _leased(self, intent: Intent) -> bool:
        """Return True if a lease may change one of the intent's keys. A lease can end at any time, despite locks."""
        current = self.store.current
        in_ranges = [key for start, end in intent.ranges if self.leases for key in self.store.existing_keys(start, end)]
        for key in [*intent.shared, *[write.key for write in intent.writes], *in_ranges]:
            item = current.get(key)
            if item is not None and (item.lease or item.holder):
                return True
        return False

    def outcome(self, id_: bytes) -> tuple[int, int]:
        """Return an intent's state and its commit revision."""
        if id_ in self.locks.intents:
            return commands.PREPARED, 0
        found = self.outcomes.of.get(id_, NOTHING)
        return found.kind, found.revision

    def _free(self, write: Write, holder: int) -> bool:
        return holder == write.lease or (holder == 0 and write.key not in self.delays)

    def _conflict(self, part: int, condition: Condition, view: _View) -> KeyConflict | None:
        kind = condition.kind
        if kind == UNCHANGED:
            changed = self.store.changed_after(condition.key, condition.value, condition.number)
            # If the revision has been compacted, a change cannot be ruled out.
            if changed is None and condition.number >= self.store.compacted:
                return None
            return (
                KeyConflict(part, condition.key, 0, 0) if changed is None else _conflicting(part, changed.key, changed)
            )
        item = view.get(condition.key)
        if kind == VERSION:
            holds = (item.version if item is not None else 0) == condition.number
        elif kind == MODIFIED:
            holds = (item.modified if item is not None else 0) == condition.number
        elif kind == ABSENT_OR_MODIFIED:
            holds = item is None or item.modified == condition.number
        elif kind == EXISTS:
            holds = item is not None
        elif kind == ABSENT:
            holds = item is None
        elif kind == VALUE:
            holds = item is not None and item.value == condition.value
        else:
            assert kind == HELD_BY
            holds = (item.holder if item is not None else 0) == condition.number
        return None if holds else _conflicting(part, condition.key, item)

    def _write(self, writes: list[Write], view: _View) -> list[int]:
        """Apply the writes to the view at the next revision, and return their results in order."""
        revision = self.store.revision + 1
        numbers: list[int] = []
        for write in writes:
            if write.kind == DELETE or write.kind == DELETE_RANGE:
                if write.kind == DELETE:
                    keys = [write.key] if view.get(write.key) is not None else []
                else:
                    start, end = write.key, write.value
                    keys = view.keys(start, end)
                    if start < RESERVED_END and (not end or end > RESERVED):
                        keys = [key for key in keys if not key.startswith(RESERVED)]
                for key in keys:
                    view.changed[key] = StoredItem(key, b"", 0, 0, revision)
                numbers.append(len(keys))
            else:
                before = view.get(write.key)
                item = self._put(write, revision, before)
                # As in Consul, the holder of a lock can acquire it again without changing its index.
                keeps_equal = write.kind == ACQUIRE or write.options & KEEP_EQUAL
                if before is not None and keeps_equal and item.same_as(before):
                    numbers.append(before.version)
                    continue
                view.changed[write.key] = item
                numbers.append(item.version)
        return numbers

    def _install(self, view: _View) -> None:
        """Make the view's changes, if there are any, the store's next revision."""
        store = self.store
        if not view.changed:
            return
        # Increment even if the changes cancel out, because the results refer to this revision.
        store.revision += 1
        self._set_all(view.changed)
        for key, delay_ms in view.delays.items():
            self.delays[key] = delay_ms
            self.timed((DELAY, key), delay_ms)

    def _set_all(self, changed: dict[bytes, StoredItem]) -> None:
        """Replace the items of the keys, and update the keys and locks of the affected leases."""
        store, leases = self.store, self.leases
        # The changes of one revision are always in key order.
        for key in sorted(changed):
            item = changed[key]
            before = store.set(item)
            if before is not None:
                if before.lease and before.lease != item.lease:
                    leases[before.lease].keys.pop(key, None)
                if before.holder and before.holder != item.holder:
                    leases[before.holder].locks.pop(key, None)
            if item.lease:
                leases[item.lease].keys[key] = None
            if item.holder:
                leases[item.holder].locks[key] = None

    def _put(self, write: Write, revision: int, before: StoredItem | None) -> StoredItem:
        """Return the key's next item.

        A put keeps the lock's holder but resets the lock index. It keeps the lease and the flags only if its options
        say so.
        """
        kind, lease, flags = write.kind, write.lease, write.flags
        if before is None:
            version, created, lock_index, holder = 0, revision, 0, 0
        else:
            version, created, lock_index, holder = before.version, before.created, before.lock_index, before.holder
            if write.options & KEEP_LEASE:
                lease = before.lease
            if write.options & KEEP_FLAGS:
                flags = before.flags
        if kind == PUT:
            lock_index = 0
        else:
            lease = before.lease if before is not None else 0
            if kind == RELEASE:
                holder = 0
            elif holder == 0:
                holder, lock_index = write.lease, lock_index + 1
        return StoredItem(write.key, write.value, version + 1, created, revision, lease, flags, lock_index, holder)

    # ---- Leases

    def _grant(self, body: bytes) -> bytes:
        id_, ttl_ms, behaviour, lock_delay_ms, meta = commands.grant_of(body)
        if id_ in self.leases:
            return pack_error(LEASE_EXISTS, self.store.revision)
        if not id_:
            id_ = self._new_id()
        if id_ < CHOSEN_ELSEWHERE:
            self.next_id = max(self.next_id, id_ + 1)
        self.store.revision += 1
        self.lease_revision = self.store.revision
        self.leases[id_] = StoredLease(id_, ttl_ms, behaviour, lock_delay_ms, meta, self.store.revision)
        self.timed((LEASE, id_), ttl_ms)
        return pack_done(self.store.revision, [id_])

    def _revoke(self, ids: Sequence[int]) -> bytes:
        """Revoke the leases that exist. All their keys change at one revision."""
        store, view = self.store, _View(self.store)
        revision = store.revision + 1
        gone = sum(id_ in self.leases for id_ in ids)
        if gone:
            self._end_leases(ids, view)
            self._install(view)
            store.revision = self.lease_revision = revision
            for id_ in ids:
                if self.leases.pop(id_, None) is not None:
                    self.timed((LEASE, id_), ENDED)
                    self.tables.delete(lease_row(id_), revision)
        return pack_done(store.revision, [gone])

    def _end_leases(self, ids: Iterable[int], view: _View) -> None:
        """Release the locks and delete the keys that the leases have in the view, at the next revision."""
        revision = self.store.revision + 1
        written = list(view.changed)
        for id_ in ids:
            lease = self.leases.get(id_)
            if lease is None:
                continue
            view.ended.add(id_)
            for key in (*lease.locks, *lease.keys, *written):
                item = view.get(key)
                if item is None or id_ not in (item.holder, item.lease):
                    continue
                if item.holder == id_ and lease.lock_delay_ms:
                    view.delays[key] = lease.lock_delay_ms
                if item.lease == id_ or lease.behaviour == commands.DELETE_LOCKED:
                    view.changed[key] = StoredItem(key, b"", 0, 0, revision)
                else:
                    view.changed[key] = StoredItem(
                        key,
                        item.value,
                        item.version + 1,
                        item.created,
                        revision,
                        item.lease,
                        item.flags,
                        item.lock_index,
                    )

    # ---- Rows

    def _change_rows(self, body: bytes) -> bytes:
        """Apply a CHANGE_ROWS. The result is that of its inner command, if it has one."""
        store = self.store
        now_ms, operations, kind, inner = change_rows_of(body)
        if not self.tables.hold(operations):
            return pack_error(commands.OUTDATED, store.revision)
        # Use at least revision 2, because Consul's clients treat index 1 as "not ready".
        revision = max(store.revision + 1, 2)
        if kind == SEQUENCE:
            result = self._sequence(inner, self._ending_early(operations))
        else:
            result = self._execute(kind, inner) if kind else pack_done(0, [0])
        if result[0] == commands.OK:
            changed = self.tables.apply(operations, revision, now_ms)
            if changed:
                store.revision = revision
            result = result[:1] + commands.U64.pack(store.revision) + result[9:]
            self._revoke_deleted(changed)
        return result

    def _ending_early(self, operations: list[RowOperation]) -> dict[int, list[int]]:
        """Return the leases of the END_EARLY operations, by the position of the commit before which they end."""
        ending: dict[int, list[int]] = {}
        for operation in operations:
            if operation.kind == END_EARLY:
                leases = sorted(filter(None, map(lease_of_row, self.tables.children(operation.name))))
                ending.setdefault(operation.number, []).extend(leases)
        return ending

    def _revoke_deleted(self, names: list[bytes]) -> None:
        """Revoke the leases whose rows are among ``names`` and no longer exist."""
        ids = [lease_of_row(name) for name in names if name.startswith(LEASES) and name not in self.tables.rows]
        if ids:
            self._revoke(ids)

    # ---- Restores

    def stage(self, body: bytes) -> bytes:
        """Apply a STAGE. It renews its session."""
        id_, revision, records = commands.restore_of(body)
        session = self.sessions.get(id_)
        if session is None:
            return pack_error(NO_SESSION, self.store.revision)
        self.timed((SESSION, id_), session.ttl_ms)
        if id_ not in self.staged:
            self.staged[id_] = Staging(revision)
        self.staged[id_].add(body, records)
        return pack_done(self.store.revision, [0])

    def _restore(self, body: bytes) -> bytes:
        """Replace the keys and the rows with the staged ones. A lease is replaced only if it has a row.

        Other leases belong to running clients of the store's own protocol. Those leases are kept, with their keys and
        locks. The decisions of transactions are kept too.
        """
        id_, stages, deleted = commands.restore_of(body)
        store, staged = self.store, self.staged.get(id_)
        if staged is None or len(staged.bodies) != stages or store.revision >= staged.store.revision:
            return pack_error(commands.FENCED, store.revision)
        if self.locks.intents:
            return pack_locked(store.revision, list(self.locks.intents.values()))
        del self.staged[id_]
        for lease in staged.leases.values():
            self.timed((LEASE, lease.id), lease.ttl_ms)
        staged.keep(store, [one for one in self.leases.values() if lease_row(one.id) not in self.tables.rows])
        for lease in self.leases.values():
            if lease.id not in staged.leases:
                self.timed((LEASE, lease.id), ENDED)
            for key in lease.locks if lease.lock_delay_ms else ():
                item = staged.store.current.get(key)
                if item is None or item.holder != lease.id:
                    self.delays[key] = lease.lock_delay_ms
                    self.timed((DELAY, key), lease.lock_delay_ms)
        self.store, self.leases, self.tables = staged.store, staged.leases, staged.tables
        revision = self.lease_revision = self.store.revision
        self._revoke_deleted([name for parent in deleted for name in self.tables.delete(parent, revision)])
        return pack_done(self.store.revision, [0])


def _conflicting(part: int, key: bytes, item: StoredItem | None) -> KeyConflict:
    if item is None:
        return KeyConflict(part, key, 0, 0)
    # A tombstone has a revision, but is reported like a key that does not exist.
    return KeyConflict(part, key, item.version, item.modified if item.version else 0, item.holder)
