"""The store on one member: its state machine and its waiting clients.

It implements ``consensus.state_machine.StateMachine``.

Writes that arrive in one batch of events are proposed as one log entry, and their responses are sent when that entry is
applied. The reads of a batch share one read-index request, which asks the Paxos group how much of the log must be
applied first. Only the leader accepts writes. Any member serves reads and watches.

A member needs a command's fields three times: on arrival, to validate the entry, and to apply it. It therefore decodes
the command once, and caches the result until the entry is applied. The bytes stay as the client sent them.
"""

import logging
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Final

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError, StorageError
from quorate.servers.consensus.batching import Batching
from quorate.servers.consensus.state_machine import LogReplica
from quorate.servers.consensus.state_machine import Restorer as AnyRestorer
from quorate.servers.kv.protocol import commands, validation
from quorate.servers.kv.protocol.commands import Command
from quorate.servers.kv.server.barrier import ReadBarrier
from quorate.servers.kv.server.expiry import ExpiryTracker
from quorate.servers.kv.server.fair_queue import FairQueue
from quorate.servers.kv.server.retention import HISTORY_BYTES, compaction_due
from quorate.servers.kv.server.watches import Watch, Watches
from quorate.servers.kv.store.mvcc import MvccStore
from quorate.servers.kv.store.snapshot import Restorer, snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine
from quorate.servers.kv.store.tables import RowChange

log = logging.getLogger(__name__)

PAYLOAD_BYTES: Final = 1 << 20
"""The size at which a batch is proposed. Further commands go into the next entry."""
IN_FLIGHT_BYTES_MAX: Final = 64 << 20
"""The limit on the bytes of commands that are proposed but not applied. Above it, writes are rejected."""

_PARSED_MAX = 16
"""The number of entries whose decoded commands are cached until they are applied. Older ones are decoded again."""

WriteCallback = Callable[[bytes | None], None]
"""Called with a write's result, or with None if this member lost the leadership and the outcome is unknown."""


ReadCallback = Callable[[bool], None]
"""Called with True when a read can be served, or with False if there is no leader."""


class _Batch:
    """A proposed entry, and the callbacks of its commands, in order."""

    __slots__ = ("callbacks", "payload")

    def __init__(self, payload: bytes, callbacks: list[WriteCallback]) -> None:
        self.payload = payload
        self.callbacks = callbacks


class KvService:
    """The store's service on one member."""

    def __init__(
        self,
        env: Environment,
        replica: LogReplica,
        history: int,
        flushed: Callable[[], None],
        history_bytes: int = HISTORY_BYTES,
    ) -> None:
        """Create the service.

        Args:
            env: The environment.
            replica: The replicated log.
            history: The number of revisions that compaction keeps, or 0 to keep all.
            flushed: Called when the responses of a batch are ready.
            history_bytes: The size of the replaced and deleted values above which half of them are discarded.
        """
        self.env = env
        self.replica = replica
        self.machine = KvStateMachine()
        self.expiry = ExpiryTracker(self.machine)
        self.watches = Watches()
        self.turns = FairQueue()
        self.lease_waiters: dict[object, Callable[[], None]] = {}
        """Callbacks that are called after each change of the leases."""
        self.rows_changed: Callable[[list[RowChange] | None], None] = _ignore_rows
        """Called with the changes of an entry before its results are sent, or with None if all rows were replaced."""
        self.role_listeners: list[Callable[[], None]] = []
        self.barrier = ReadBarrier(env, self.read)
        self.leader = 0
        self._leaderless_since = env.now()
        self.proposed_commands = 0
        """The number of commands that this member has proposed. The next field counts their batches."""
        self.proposed_batches = 0
        self._history = history
        self._history_bytes = history_bytes
        self._flushed = flushed
        self._gathered: list[bytes] = []
        self._commands: list[Command] = []
        """The decoded form of ``_gathered``."""
        self._callbacks: list[WriteCallback] = []
        self._gathered_bytes = 0
        self._batching = Batching()
        self._holding: Timer | None = None
        self._holding_until = 0
        self._in_flight = 0
        """The number of commands that are proposed but not applied. The next field counts their bytes."""
        self._in_flight_bytes = 0
        self._batches: deque[_Batch] = deque()
        self._parsed: deque[tuple[bytes, list[Command]]] = deque(maxlen=_PARSED_MAX)
        self._reads: dict[int, list[ReadCallback]] = {}
        """The reads of the current batch, by staleness."""
        self._scheduled = False
        self._timer: Timer | None = None
        self._timer_at = -1
        self._compacting = 0
        """The revision of the last proposed compaction."""
        self._replaced: list[MvccStore] = []
        """The stores that a snapshot or a restore has replaced, until they are freed in steps."""
        self._background_scheduled = False

    # ---- Writes

    @property
    def leading(self) -> bool:
        return self.replica.leading

    @property
    def leaderless_ms(self) -> int:
        """The time for which this member has known no leader, and may have missed writes. 0 if it knows one."""
        return 0 if self.leader else max((self.env.now() - self._leaderless_since) // MILLISECOND, 1)

    @property
    def busy(self) -> bool:
        """True if too many bytes are in flight, so that writes should be rejected for now."""
        return self._in_flight_bytes > IN_FLIGHT_BYTES_MAX

    def submit(self, command: bytes, callback: WriteCallback, read: Command | None = None) -> None:
        """Submit a validated command on the leader. ``read`` is its decoded form, if the caller has it."""
        self._gathered.append(command)
        self._commands.append(read or commands.batch_of(command)[0])
        self._callbacks.append(callback)
        self._gathered_bytes += len(command)
        if self._gathered_bytes >= PAYLOAD_BYTES:
            self._propose()
        elif not self._scheduled:
            self._scheduled = True
            self.env.call_soon(self._gather)

    def submit_in_turn(
        self, owner: object, conditional: bool, keys: Sequence[bytes], command: bytes, callback: WriteCallback
    ) -> None:
        """Submit a command, respecting the fair queue.

        A conditional command waits while another client has a turn on its keys (see ``fair_queue``). If ``owner`` has a
        turn, its conditional command ends that turn.
        """
        turns = self.turns
        if not turns:
            self.submit(command, callback)
            return
        turn = turns.of(owner)
        if turn is not None and conditional:

            def on_applied(result: bytes | None) -> None:
                callback(result)
                # End the turn only after the write is applied, so that the next client reads it.
                turns.end(self.env.now(), turn)

            self.submit(command, on_applied)
            return
        blocking = turns.blocking(owner, keys) if conditional else None
        if blocking is None:
            self.submit(command, callback)
        else:
            blocking.held.append(lambda: self._submit_held(command, callback))

    def _submit_held(self, command: bytes, callback: WriteCallback) -> None:
        if self.leading:
            self.submit(command, callback)
        else:
            callback(None)

    def _gather(self) -> None:
        self._scheduled = False
        if self._gathered:
            self._propose_or_hold()
        if self._reads:
            reads, self._reads = self._reads, {}
            for staleness, callbacks in reads.items():
                self.replica.read(_Reads(callbacks), staleness)
        self._flushed()

    def _propose_or_hold(self) -> None:
        batching = self._batching
        if not batching.holds(len(self._gathered), self._in_flight, self.env.now()):
            if self._gathered:
                self._propose()
        elif self._holding is None or batching.deadline < self._holding_until:
            if self._holding is not None:
                self._holding.cancel()
            self._holding_until = batching.deadline
            self._holding = self.env.call_at(batching.deadline, self._held)

    def _held(self) -> None:
        self._holding = None
        self._propose_or_hold()
        self._flushed()

    def _propose(self) -> None:
        if self._holding is not None:
            self._holding.cancel()
            self._holding = None
        gathered, read, callbacks = self._gathered, self._commands, self._callbacks
        self._gathered, self._commands, self._callbacks, self._gathered_bytes = [], [], [], 0
        if not self.replica.leading:
            for callback in callbacks:
                callback(None)
            return
        self.proposed_commands += len(gathered)
        self.proposed_batches += 1
        payload = b"".join(gathered)
        self._batches.append(_Batch(payload, callbacks))
        self._parsed.append((payload, read))
        self._in_flight += len(callbacks)
        self._in_flight_bytes += len(payload)
        self.replica.propose(payload)

    # ---- Reads

    def read(self, callback: ReadCallback, staleness: int = 0) -> None:
        """Call ``callback`` once, when the state machine is at most ``staleness`` nanoseconds out of date."""
        self._reads.setdefault(staleness, []).append(callback)
        if not self._scheduled:
            self._scheduled = True
            self.env.call_soon(self._gather)

    def keep_alive(self, ids: Sequence[int], callback: Callable[[list[int] | None], None]) -> None:
        """Renew leases and sessions.

        ``callback`` gets the ids of those that no longer exist, or None if this member is not the leader. A majority
        first confirms the leadership, because a deposed leader could otherwise renew a lease that the new leader has
        ended.
        """

        def ready(fresh: bool) -> None:
            now = self.env.now()
            leads = fresh and self.leading
            callback([id_ for id_ in ids if not self.expiry.keep_alive(now, id_)] if leads else None)

        self.read(ready)

    # ---- consensus.state_machine.StateMachine

    def check(self, payload: bytes) -> None:
        self._parsed.append((payload, validation.check_batch(payload)))

    def _commands_of(self, payload: bytes) -> list[Command]:
        while self._parsed:
            # Discard earlier cached entries. They were never applied, because they were overwritten in the log.
            found, read = self._parsed.popleft()
            if found is payload:
                return read
        return commands.batch_of(payload)

    def apply(self, index: int, payload: bytes) -> None:
        tables, previous = self.machine.tables, self.machine.store
        before, leases_before = previous.revision, self.machine.lease_revision
        try:
            results = self.machine.apply_batch(self._commands_of(payload))
        except RemoteProtocolError as error:
            # Entries are validated when they arrive, so this one is from a journal in another format.
            raise StorageError(f"entry {index} in the log has {error}") from None
        store = self.machine.store
        if store is not previous:
            self._release(previous)
        if tables.changes:
            changes, tables.changes = tables.changes, []
            self.rows_changed(changes)
        if self.machine.tables is not tables:
            self.machine.tables.changes.clear()
            self.rows_changed(None)
        batches = self._batches
        if batches and batches[0].payload is payload:
            batch = batches.popleft()
            self._in_flight -= len(batch.callbacks)
            self._in_flight_bytes -= len(payload)
            for callback, result in zip(batch.callbacks, results, strict=True):
                try:
                    callback(result)
                except Exception:
                    # The write is applied on every member. Only the response failed.
                    log.exception("a write was applied, but its result could not be sent")
            if not batches:
                self._propose_or_hold()
        if store.compacted > before:
            # One entry made changes and also compacted them, so no watch can receive them.
            for watch in self.watches.clear():
                watch.ended(store.compacted)
        elif store.revision != before and len(self.watches):
            self.watches.publish(store.revision, list(store.changes_after(before)))
        if store.history_bytes > self._history_bytes and self._history:
            store.discard_values(self._history_bytes // 2)
        if self.lease_waiters and self.machine.lease_revision != leases_before:
            self._notify_lease_waiters()

    def _notify_lease_waiters(self) -> None:
        for changed in list(self.lease_waiters.values()):
            changed()

    def role_changed(self, leader: int, leading: bool) -> None:
        if self.leader and not leader:
            self._leaderless_since = self.env.now()
            self.barrier.leader_lost()
        self.leader = leader
        if leading:
            self.expiry.begin(self.env.now())
        else:
            self._step_down()
        for listener in self.role_listeners:
            listener()

    def _step_down(self) -> None:
        self.expiry.end()
        self._compacting = 0
        batches, self._batches = self._batches, deque()
        self._in_flight = self._in_flight_bytes = 0
        if self._gathered:
            self._propose()
        for batch in batches:
            for callback in batch.callbacks:
                callback(None)
        for commit in self.turns.clear():
            commit()

    def read_ready(self, key: Hashable) -> None:
        assert isinstance(key, _Reads)
        _notify_readers(key.callbacks, True)

    def read_failed(self, key: Hashable) -> None:
        assert isinstance(key, _Reads)
        _notify_readers(key.callbacks, False)

    def flush(self) -> None:
        if self.replica.leading:
            self._run_leader_tasks()
        self.watches.progress(self.machine.store, self._history)
        self._schedule_background()
        self._flushed()

    def snapshot(self) -> Iterator[bytes]:
        return snapshot(self.machine)

    def restorer(self) -> Restorer:
        return Restorer()

    def adopt(self, restorer: AnyRestorer) -> None:
        assert isinstance(restorer, Restorer)
        store = self.machine.store
        watches = self.watches.clear()
        for watch in watches:
            if not watch.behind:
                watch.after = store.revision
        self.machine = restorer.machine
        self.expiry = ExpiryTracker(self.machine)
        self._release(store)
        for watch in watches:
            watch.behind = True
            self.watch(watch)
        self.rows_changed(None)
        self._notify_lease_waiters()
        self._flushed()

    # ---- Watches

    def watch(self, watch: Watch) -> None:
        self.watches.add(self.machine.store, watch)
        self._schedule_background()

    def resume_watch(self, watch: Watch) -> None:
        """Let a watch catch up, because its client is reading again."""
        if watch.behind:
            self.watches.catch_up(self.machine.store, watch)
            self._schedule_background()

    # ---- Background work

    def _release(self, store: MvccStore) -> None:
        """Take one step of freeing a replaced store, and leave the rest to the background."""
        if not (store.releasable and store.release()):
            self._replaced.append(store)
            self._schedule_background()

    def _schedule_background(self) -> None:
        if self._background_scheduled:
            return
        store = self.machine.store
        releasable = bool(self._replaced) and self._replaced[-1].releasable
        if self.watches.pending or store.reclaimable or store.discarding or releasable:
            self._background_scheduled = True
            self.env.call_soon(self._run_background)

    def _run_background(self) -> None:
        """Run one bounded step of each job: free old items and values, catch up watches, and free a replaced store."""
        self._background_scheduled = False
        try:
            self.machine.store.reclaim()
            if self.machine.store.discarding:
                self.machine.store.discard_values(self._history_bytes // 2)
            self.watches.next_turn(self.machine.store)
            if self._replaced:
                self._release(self._replaced.pop())
        finally:
            self._schedule_background()

    # ---- Leader tasks

    def _run_leader_tasks(self) -> None:
        now = self.env.now()
        self.expiry.start_timers(now)
        for command in self.expiry.due(now):
            self.submit(command, _ignore_result)
        store = self.machine.store
        if self._compacting <= store.compacted and (revision := compaction_due(store, self._history)):
            self._compacting = revision
            body = commands.numbers_body([self._compacting])
            self.submit(commands.pack_command(commands.COMPACT, body), _ignore_result)
        self.schedule_timer()

    def age(self, duration: int) -> None:
        """Make leases, sessions and lock delays end ``duration`` nanoseconds earlier."""
        self.expiry.age(duration)
        self.schedule_timer()

    def schedule_timer(self) -> None:
        """Set the one timer to the earliest end of a lease, session, lock delay or turn."""
        deadline = min((at for at in (self.expiry.deadline(), self.turns.deadline()) if at >= 0), default=-1)
        if deadline < 0 or (self._timer is not None and self._timer_at <= deadline):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = deadline
        self._timer = self.env.call_at(deadline, self._due)

    def _due(self) -> None:
        self._timer = None
        self.turns.expire(self.env.now())
        if self.replica.leading:
            self._run_leader_tasks()
        self._flushed()

    def stop(self) -> None:
        for timer in (self._timer, self._holding):
            if timer is not None:
                timer.cancel()


class _Reads:
    """The key of a group of reads that share one read-index request."""

    __slots__ = ("callbacks",)

    def __init__(self, callbacks: list[ReadCallback]) -> None:
        self.callbacks = callbacks


def _notify_readers(callbacks: Sequence[ReadCallback], fresh: bool) -> None:
    """Call each callback. An exception fails only that read."""
    for callback in callbacks:
        try:
            callback(fresh)
        except Exception:
            log.exception("a read failed")


def _ignore_rows(changes: list[RowChange] | None) -> None:
    """Ignore the rows. This is the default on a member without the registry."""


def _ignore_result(result: bytes | None) -> None:
    """Ignore the result of a command that the leader proposed itself."""
