"""The store's intents (its prepared branches of transactions), their locks, and the outcomes of earlier ones.

An intent is a commit whose conditions held when it was prepared. Until it is finished, it holds two kinds of locks:

- Shared locks: no command may change the keys and ranges that it read.
- Exclusive locks: no command may depend on the keys that it writes, because they may or may not change.

A client that runs into a lock gets the intent's id, and waits (``kv.protocol.lock_wait``). Locks are part of the
replicated state. The method is two-phase locking with validation at prepare time (Bernstein, Hadzilacos and Goodman,
"Concurrency Control and Recovery in Database Systems", 1987, chapters 4 and 7).

Outcomes are kept until a TIDY command deletes them. They have two uses: participants can query them, and a prepare that
arrives after the abort is rejected (fencing).
"""

from collections.abc import Iterable

from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import ABORTED, COMMITTED, DELETE_RANGE, UNCHANGED, UNDECIDED, Parts
from quorate.servers.kv.protocol.results import Locker
from quorate.servers.kv.store.mvcc import KeyIndex

INTENTS_MAX = 10_000
INTENT_BYTES_MAX = 64 << 20
LOCKS_MAX = 100_000
"""The maximum number of locked keys."""
RANGES_MAX = 1_000
"""The maximum number of locked ranges. Every write scans all of them."""
OUTCOMES_MAX = 1 << 18
SPACES_MAX = 1_000


class Intent(Locker):
    """A prepared commit. ``body`` is the encoded COMMIT, and ``shared`` lists the keys that it only reads."""

    __slots__ = ("body", "ranges", "shared", "writes")

    def __init__(self, id_: bytes, deadline_ms: int, body: bytes) -> None:
        super().__init__(id_, deadline_ms)
        self.body = body
        conditions, self.writes, _ = commands.commit_of(body)
        written = {write.key for write in self.writes}
        read = [condition.key for condition in conditions if condition.kind != UNCHANGED]
        self.shared = [key for key in dict.fromkeys(read) if key not in written]
        found = [(condition.key, condition.value) for condition in conditions if condition.kind == UNCHANGED]
        self.ranges = list(dict.fromkeys(found))

    def __repr__(self) -> str:
        return f"Intent({self.id!r})"


class Locks:
    """The lock table of the store."""

    def __init__(self) -> None:
        self.intents: dict[bytes, Intent] = {}
        """The intents, by id. If it is empty, nothing is locked."""
        self._exclusive: dict[bytes, Intent] = {}
        self._shared: dict[bytes, dict[Intent, None]] = {}
        self._ordered_exclusive = KeyIndex()
        self._ordered_shared = KeyIndex()
        self._ranges: dict[Intent, None] = {}
        """The intents that lock ranges."""
        self._range_count = 0
        self._bytes = 0

    def fits(self, intent: Intent) -> bool:
        """Return True if the intent can be added within the limits."""
        keys = len(self._exclusive) + len(self._shared) + len(intent.writes) + len(intent.shared)
        return (
            len(self.intents) < INTENTS_MAX
            and self._bytes + len(intent.body) <= INTENT_BYTES_MAX
            and keys <= LOCKS_MAX
            and self._range_count + len(intent.ranges) <= RANGES_MAX
        )

    def add(self, intent: Intent) -> None:
        self.intents[intent.id] = intent
        self._bytes += len(intent.body)
        for write in intent.writes:
            self._exclusive[write.key] = intent
            self._ordered_exclusive.add(write.key)
        for key in intent.shared:
            holders = self._shared.get(key)
            if holders is None:
                holders = self._shared[key] = {}
                self._ordered_shared.add(key)
            holders[intent] = None
        if intent.ranges:
            self._ranges[intent] = None
            self._range_count += len(intent.ranges)

    def remove(self, intent: Intent) -> None:
        del self.intents[intent.id]
        self._bytes -= len(intent.body)
        for write in intent.writes:
            del self._exclusive[write.key]
            self._ordered_exclusive.discard(write.key)
        for key in intent.shared:
            holders = self._shared[key]
            del holders[intent]
            if not holders:
                del self._shared[key]
                self._ordered_shared.discard(key)
        if intent.ranges:
            del self._ranges[intent]
            self._range_count -= len(intent.ranges)

    # ---- Lock conflicts

    def changing(self, start: bytes, end: bytes | None) -> list[Intent]:
        """Return the intents that write a key in the range. An end of None means the single key ``start``."""
        if end is None:
            found = self._exclusive.get(start)
            return [] if found is None else [found]
        held = self._ordered_exclusive.between(start, end)
        return list(dict.fromkeys(self._exclusive[key] for key in held))

    def depending(self, start: bytes, end: bytes | None) -> list[Intent]:
        """Return the intents that have read a key in the range, or its absence."""
        if end is None:
            found = list(self._shared.get(start, ()))
            end = start + b"\0"
        else:
            held = self._ordered_shared.between(start, end)
            found = [intent for key in held for intent in self._shared[key]]
        for intent in self._ranges:
            if any((not end or first < end) and (not last or start < last) for first, last in intent.ranges):
                found.append(intent)
        return found

    def against(self, commits: Iterable[Parts]) -> list[Intent]:
        """Return the intents that block these commits."""
        found: dict[Intent, None] = {}
        for conditions, writes, reads in commits:
            for condition in conditions:
                end = condition.value if condition.kind == UNCHANGED else None
                found.update(dict.fromkeys(self.changing(condition.key, end)))
            for write in writes:
                end = write.value if write.kind == DELETE_RANGE else None
                found.update(dict.fromkeys(self.changing(write.key, end)))
                found.update(dict.fromkeys(self.depending(write.key, end)))
            for start, end in reads:
                found.update(dict.fromkeys(self.changing(start, end)))
        return list(found)


class OutcomeRecord:
    """The outcome of an intent.

    Attributes:
        kind: COMMITTED or ABORTED.
        revision: The commit revision, or 0.
        until_ms: The transaction's deadline, in milliseconds since the Unix epoch.
    """

    __slots__ = ("kind", "revision", "until_ms")

    def __init__(self, kind: int, revision: int, until_ms: int) -> None:
        self.kind = kind
        self.revision = revision
        self.until_ms = until_ms


NOTHING = OutcomeRecord(UNDECIDED, 0, 0)


class Outcomes:
    """The outcomes of finished intents, by id."""

    def __init__(self) -> None:
        self.of: dict[bytes, OutcomeRecord] = {}
        self._by_minute: dict[int, dict[bytes, None]] = {}
        """The ids by the minute of their deadline, so that a TIDY visits only old ones."""
        self.tidied: dict[bytes, int] = {}
        """By id prefix, the deadline before which outcomes have been deleted."""

    @property
    def full(self) -> bool:
        return len(self.of) >= OUTCOMES_MAX

    def add(self, id_: bytes, kind: int, revision: int, until_ms: int) -> OutcomeRecord:
        assert kind in (COMMITTED, ABORTED)
        found = self.of[id_] = OutcomeRecord(kind, revision, until_ms)
        self._by_minute.setdefault(until_ms // (MINUTE // MILLISECOND), {})[id_] = None
        return found

    def forgotten(self, id_: bytes, until_ms: int) -> bool:
        """Return True if a TIDY may have deleted this intent's outcome."""
        return any(until_ms < before and id_.startswith(prefix) for prefix, before in self.tidied.items())

    def tidy(self, prefix: bytes, before_ms: int) -> int:
        """Delete old outcomes with this prefix. Return their number, or -1 if there are too many prefixes."""
        if prefix not in self.tidied and len(self.tidied) >= SPACES_MAX:
            return -1
        self.tidied[prefix] = max(self.tidied.get(prefix, 0), before_ms)
        count = 0
        for minute in [minute for minute in self._by_minute if (minute + 1) * (MINUTE // MILLISECOND) <= before_ms]:
            ids = self._by_minute[minute]
            for id_ in [id_ for id_ in ids if id_.startswith(prefix)]:
                del ids[id_], self.of[id_]
                count += 1
            if not ids:
                del self._by_minute[minute]
        return count
