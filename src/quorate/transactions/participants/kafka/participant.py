"""Kafka as a participant. An open Kafka transaction is the prepared branch, and EndTxn finishes it from any process.

The decision log has an *entry* for each transactional id, which names the branch that is using the id (``entries``). If
Kafka aborts a branch after the decision to commit, the events are published again from the entry, unless they were too
large to keep there.

Safety rests on these rules:

- A branch is written to its entry before anything is sent to Kafka, so recovery can name every open transaction.
- An entry is reused only after its branch has ended as decided, or the decision record notes that it has not.
- InitProducerId is sent only for a new id. Every other request names an epoch, so a late one is harmless.
- Events are published again only when it is certain that Kafka has aborted them. The new attempt is committed only when
  the entry says that the attempt is complete. An error from EndTxn does not prove an abort.

An abort is certain if Kafka's coordinator reports it with an epoch exactly one above the branch's, or if the partition
lists the transaction as aborted. The first new attempt takes a new transactional id, because a broker may have lost the
abort marker. A commit with the old id would then publish the aborted events too.

After Kafka has aborted a branch, a new consumer starts from the old offsets, and would process the same records again.
Its transactions therefore vote no while that branch is unfinished. If the decision was to commit, the branch's offsets
are committed in a new Kafka transaction. The consumer's next transaction then votes no as well, so that the consumer
goes back to the committed offsets.
"""

import os
import zlib
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.errors import RemoteProtocolError, UsageError
from quorate.servers.kafka.client.rules import partition_for
from quorate.transactions.errors import ConfigurationError, ParticipantError, UnknownBranchError, VotedNoError, describe
from quorate.transactions.executors.semaphore import Slots
from quorate.transactions.gtid import Gtid, check_name
from quorate.transactions.participants.kafka import entries
from quorate.transactions.participants.kafka.client import (
    LAST_EPOCH,
    Address,
    BrokerState,
    Client,
    FencedError,
    Position,
    Producer,
    Transport,
)
from quorate.transactions.participants.kafka.entries import IdEntry, Status
from quorate.transactions.participants.kafka.events import NOT_A_MEMBER, Event, Events, Group, Offset
from quorate.transactions.participants.kafka.witnesses import KafkaWitnesses
from quorate.transactions.protocol.decision_log import DecisionLog, Register
from quorate.transactions.protocol.flow import Arguments, Done, Failed, Flow, gather, invoke, now, sleep
from quorate.transactions.protocol.participant import (
    Branch,
    IncompleteListError,
    LogBackedParticipant,
    Outcome,
    Prepared,
    Vote,
)
from quorate.transactions.protocol.records import Decision, DecisionRecord

TRANSACTION_TIMEOUT = 15 * MINUTE
"""The default of ``transaction_timeout``. It is the default of ``transaction.max.timeout.ms``."""
RETAIN_BYTES = 256 << 10
RETAIN_BYTES_MAX = 768 << 10
MAX_OPEN = 16
RETRY_TIMEOUT = 4 * SECOND
"""The time for which one call retries Kafka's temporary errors after the vote. The caller then repeats the call."""
IDLE_TIMEOUT = 30 * SECOND
"""The time after which a sweep frees an unused id, because the process that kept the id may have died."""
_MARKER_DELAY = 20 * MILLISECOND
"""The time that Kafka gets to write a transaction's markers. Reusing the id sooner would mean waiting for them."""
_POLL_INTERVAL = 1 * MILLISECOND
_SPARE_IDS = 2
"""The number of ids that a process keeps beyond those in use, so that each id can stay idle for ``_MARKER_DELAY``."""
_DESCRIBE_AT_ONCE = 16
_HUNG_AFTER = 10 * SECOND
"""The time beyond ``RETRY_TIMEOUT`` after which a sweep stops waiting for a hung broker."""
_OUTCOMES = {
    Status.COMMITTED: Outcome.COMMITTED,
    Status.LOST: Outcome.ABORTED,
    Status.UNKNOWN: Outcome.UNKNOWN,
}


class _ChangedError(ParticipantError):
    """Another process has changed the entry since it was read."""

    def __init__(self, entry: IdEntry) -> None:
        super().__init__(f"another process is finishing transaction {entry.gtid}")


class _LostEntryError(ParticipantError):
    """The decision log lacks the entry that a branch's token names, as after a failover of the log's database."""


class _ActiveBranch:
    """A branch of this process.

    Attributes:
        claimed: True if an entry may name the branch.
        entry: The entry as this process wrote it. It becomes None at the first attempt to end the branch.
        in_order: False from the vote until the branch has committed at the first attempt.
        partitions: The ``Offset.key`` of its offsets, once it is being prepared.
        reserved: True if the branch holds one of the ``max_open`` slots for prepared branches.
    """

    def __init__(self, events: Events) -> None:
        self.events = events
        self.claimed = False
        self.entry: IdEntry | None = None
        self.in_order = True
        self.partitions: frozenset[tuple[str, str, int]] = frozenset()
        self.reserved = False


class KafkaParticipant(LogBackedParticipant):
    """A Kafka cluster as a participant. ``enlist`` returns an ``Events`` for it.

    Args:
        name: The participant's name.
        transport: The connections to the brokers.
        bootstrap: The addresses of some brokers.
        transaction_timeout: The seconds after which Kafka aborts a prepared branch by itself.
        retain_bytes: The maximum size of the events that are kept, to be published again after such an abort. The size
            is measured as encoded in the decision log: 4/3 of each event's key, value and headers, plus the topic's
            name and about 40 bytes. Larger events are refused. With 0, none are kept or refused.
        max_open: The maximum number of branches that this process prepares at a time. Further ones wait in order.
        unique: Returns a name of a-z and 0-9 that no process has used.

    Raises:
        UsageError: An argument is invalid.
    """

    buffers = True

    def __init__(
        self,
        name: str,
        transport: Transport,
        bootstrap: Sequence[Address],
        *,
        transaction_timeout: float = TRANSACTION_TIMEOUT / SECOND,
        retain_bytes: int = RETAIN_BYTES,
        max_open: int = MAX_OPEN,
        unique: Callable[[], str] = lambda: os.urandom(8).hex(),
    ) -> None:
        self.name = check_name(name)
        if type(transaction_timeout) not in (int, float) or not 0.001 <= transaction_timeout <= 2147483.647:
            raise UsageError(f"{name}: transaction_timeout is {transaction_timeout!r}, expected 0.001 to 2147483.647 s")
        if type(retain_bytes) is not int or not 0 <= retain_bytes <= RETAIN_BYTES_MAX:
            raise UsageError(f"{name}: retain_bytes is {retain_bytes!r}, expected 0 to {RETAIN_BYTES_MAX}")
        if type(max_open) is not int or max_open < 1:
            raise UsageError(f"{name}: max_open is {max_open!r}, expected at least 1")
        self._transport = transport
        self._client = Client(name, transport, bootstrap)
        self._timeout_ms = round(transaction_timeout * 1000)
        self._retain_bytes = retain_bytes
        self._has_coordinator = False
        self._slots = Slots(f"kafka {name}", max_open)
        self._unique = unique
        self._log: DecisionLog | None = None
        self._space = ""
        self._witnesses: KafkaWitnesses | None = None
        self._branches: dict[str, _ActiveBranch] = {}
        self._idle: deque[IdEntry] = deque()
        """The entries whose branches this process has finished, oldest first. The log may still have them as OPEN."""
        self._in_order: dict[tuple[str, str, int], Group] = {}
        """The group members that are *in order*, by ``Offset.key``.

        Such a member is known to have continued from its group's committed offsets, so it need not rewind.
        """
        self._unwritten: dict[str, tuple[int, Producer]] = {}
        """The republishing attempts whose entry could not be written, by register name.

        Each value has the version that the write was meant to replace, and the attempt's unused Kafka transaction.
        """

    # ---- For the coordinator

    def use_log(self, log: DecisionLog, space: str) -> None:
        if not hasattr(log, "write_register"):
            raise UsageError(f"{self.name} needs a decision log with registers, and {type(log).__name__} has none")
        if self._has_coordinator:
            raise UsageError(f"{self.name} already belongs to a coordinator; create one participant for each")
        self._log, self._space, self._has_coordinator = log, space, True

    def check_server(self) -> Flow[None]:
        try:
            yield from self._client.check(self._transactional_id("check"), _soon())
        except VotedNoError as error:
            raise ConfigurationError(
                f"{self.name}: {error}; the user needs Write on the transactional ids with the prefix "
                f"{self._transactional_id('')}"
            ) from error
        if self._witnesses is not None:
            yield from self._witnesses.check(_soon())

    def keep_witnesses(self) -> None:
        self._witnesses = KafkaWitnesses(self.name, self._client, f"quorate.{self._space}.{self.name}.witnesses")

    def witnesses(self, space: str, since: float) -> Flow[dict[Gtid, Outcome]]:
        if self._witnesses is None:
            return {}
        return (yield from self._witnesses.outcomes(since, _soon()))

    def release(self) -> Flow[None]:
        while self._idle:
            entry = self._idle.pop()
            if entry.status is Status.COMMITTED:
                with suppress(_ChangedError):
                    yield from self._write(entry)

    def close(self) -> None:
        self._has_coordinator = False
        self._transport.close()

    def forked(self) -> None:
        """Leave the branches and the idle ids to the parent process after a fork. See ``runtime.process.fork``."""
        self._branches, self._idle, self._in_order, self._unwritten = {}, deque(), {}, {}
        self._slots.forked()

    @property
    def slots(self) -> Slots:
        return self._slots

    def reserved(self, branch: Branch, slots: Slots) -> None:
        """Record that the branch holds a slot until it ends."""
        self._branches[branch.gtid.text].reserved = True

    def begin(self, branch: Branch) -> Events:
        events = Events(self.name)
        self._branches[branch.gtid.text] = _ActiveBranch(events)
        return events

    def holds(self, branch: Branch) -> bool:
        return branch.gtid.text in self._branches

    def let_go(self, branch: Branch) -> None:
        active = self._branches.get(branch.gtid.text)
        if active is None:
            return
        active.events.seal()
        if not active.in_order:
            # Do this before removing the branch, because the consumer's next branch may be waiting in another thread.
            for key in active.partitions:
                self._in_order.pop(key, None)
        if self._branches.pop(branch.gtid.text, None) is active and active.reserved:
            self._slots.release()

    # ---- The first phase

    def prepare(self, branch: Branch) -> Flow[Vote]:
        """Write the branch to an entry, and its events and offsets to an open Kafka transaction.

        Raises:
            VotedNoError: The events are too large, Kafka refuses a record or an offset, or the consumer must rewind.
        """
        gtid = branch.gtid
        active = self._branches.get(gtid.text)
        if active is None:
            raise VotedNoError("the branch is unknown in this process")
        events, offsets = active.events.seal()
        if not events and not offsets:
            return Vote.READ_ONLY
        for offset in offsets:
            if offset.group.generation == NOT_A_MEMBER:
                raise VotedNoError(
                    f"the consumer is not a member of group {offset.group.id}, so another one may have its partitions; "
                    "go back to the committed offsets and poll again, or pass the group id if it uses assign()"
                )
        active.in_order = False
        events = yield from self._address(events, gtid)
        kept = events if entries.fit(events, self._retain_bytes) else None
        if kept is None and self._retain_bytes:
            raise VotedNoError(
                f"the events exceed retain_bytes ({self._retain_bytes}), so a late recovery could not publish them; "
                "send fewer, raise the limit, or accept that risk with retain_bytes=0"
            )
        yield from self._await_turn(active, offsets, gtid.deadline)
        republished = yield from self._republished_offsets(offsets)
        active.claimed = True
        entry = active.entry = yield from self._claim(gtid, kept, offsets)
        try:
            position = yield from self._publish(entry, events, offsets, gtid.deadline)
        except FencedError:
            # The id has expired, an operator has terminated it, or the transaction has timed out.
            producer = yield from self._start_over(_producer(entry), gtid.deadline)
            entry = active.entry = yield from self._write(entry._replace(producer=producer))
            position = yield from self._publish(entry, events, offsets, gtid.deadline)
        if republished:
            # Demand the rewind only now that Kafka has confirmed the member. So the current owner of the partitions
            # rewinds, and not a former owner.
            yield from self._demand_rewind(republished, offsets)
        branch.token = _token(entry, position)
        return Vote.YES

    def _address(self, events: Sequence[Event], gtid: Gtid) -> Flow[list[Event]]:
        """Return the events with their partitions and timestamps."""
        timestamp_ms = int(now() * 1000)
        topics: dict[str, tuple[int, int]] = {}
        addressed = []
        for event in events:
            if event.topic not in topics:
                leaders = yield from self._client.leaders(event.topic, gtid.deadline)
                available = [index for index, leader in enumerate(leaders) if leader] or range(len(leaders))
                topics[event.topic] = len(leaders), available[zlib.crc32(gtid.text.encode()) % len(available)]
            count, partition = topics[event.topic]
            if event.partition >= 0:
                partition = event.partition
            elif event.key is not None:
                partition = partition_for(event.key, count)
            stamp = timestamp_ms if event.timestamp_ms < 0 else event.timestamp_ms
            addressed.append(event._replace(partition=partition, timestamp_ms=stamp))
        return addressed

    def _claim(self, gtid: Gtid, events: Sequence[Event] | None, offsets: Sequence[Offset]) -> Flow[IdEntry]:
        """Write the branch to an entry. Prefer one that this process has used, then a free one, then a new one."""
        free: list[IdEntry] | None = None
        while True:
            time = now()
            previous = self._take_idle(time)
            if previous is None and free is None:
                free = [entry for entry in (yield from self._entries()) if self._can_take(entry, time)]
            if previous is None and free:
                previous = free.pop(zlib.crc32(gtid.text.encode()) % len(free))
            previous = previous or IdEntry(self._unique(), 0, gtid, Status.ABORTED, None)
            producer = yield from self._usable(previous.producer, gtid.deadline)
            entry = IdEntry(previous.name, previous.version, gtid, Status.OPEN, producer, time, events, offsets)
            try:
                return (yield from self._write(entry))
            except _ChangedError:
                continue
            except Exception:
                # Keep the id for the next branch. If the failed write is applied after all, it changes the entry's
                # version, so the next branch's compare-and-set fails.
                self._idle.appendleft(previous._replace(producer=producer))
                raise

    def _take_idle(self, time: float) -> IdEntry | None:
        with suppress(IndexError):
            if len(self._idle) > _SPARE_IDS or not 0 <= time - self._idle[0].at < _MARKER_DELAY / SECOND:
                return self._idle.popleft()
        return None

    def _can_take(self, entry: IdEntry, time: float) -> bool:
        return entry.is_free(time) and (entry.producer is None or entry.producer.timeout_ms == self._timeout_ms)

    def _usable(self, producer: Producer | None, until: float) -> Flow[Producer]:
        """Return ``producer``. If it is None or its epochs are used up, return the first transaction of a new id.

        Changing the id at that point ensures that a transactional id never gets a second producer id. A deposed Kafka
        coordinator would assume that the second one belongs to another producer.
        """
        if producer is None or producer.epoch >= LAST_EPOCH:
            return (yield from self._client.new_producer(self._new_id, self._timeout_ms, until))
        return producer

    def _new_id(self) -> str:
        return self._transactional_id(self._unique())

    def _abort(self, producer: Producer, until: float) -> Flow[tuple[BrokerState, Producer | None]]:
        """Abort a Kafka transaction unless it has ended. Return its state, and the id's next transaction if known.

        Raises ParticipantError if it may still be open, as after a deposed coordinator's refusal.
        """
        following = yield from self._client.end(producer, False, until)
        state = BrokerState.ABORTED if following is not None else (yield from self._client.describe(producer, until))
        if state is BrokerState.OPEN:
            raise ParticipantError(f"Kafka refuses to abort {producer.transactional_id}, and shows no outcome yet")
        return state, following

    def _start_over(self, producer: Producer, until: float) -> Flow[Producer]:
        """Abort a Kafka transaction, and return an unused one."""
        _, following = yield from self._abort(producer, until)
        return (yield from self._usable(following, until))

    def _transactional_id(self, suffix: str) -> str:
        return f"quorate.{self._space}.{self.name}.{suffix}"

    def _publish(
        self, entry: IdEntry, events: Sequence[Event], offsets: Sequence[Offset], until: float
    ) -> Flow[Position | None]:
        """Write the events and offsets in the entry's Kafka transaction."""
        producer = _producer(entry)
        if self._witnesses is not None:
            events = [*events, (yield from self._witnesses.record(entry.gtid, until))]
        yield from self._client.commit_offsets(producer, offsets, until)
        return (yield from self._client.produce(producer, events, until))

    # ---- Consumers that may have started from old offsets
    #
    # While a branch is open, Kafka makes a new consumer wait for its offsets. After Kafka's timeout, the consumer gets
    # the old offsets instead, and would process the same records a second time.

    def _await_turn(self, active: _ActiveBranch, offsets: Sequence[Offset], until: float) -> Flow[None]:
        """Wait until this process has released its earlier branches with offsets of these partitions.

        An earlier branch can still be open, because an asyncio commit continues when its caller is cancelled. If Kafka
        aborted that branch, its offsets would be committed again after the newer offsets of this branch. Or the
        consumer could have gone back to the offsets from before the earlier branch.
        """
        keys = frozenset(offset.key for offset in offsets)
        pause = _POLL_INTERVAL / SECOND
        while keys and any(keys & other.partitions for other in list(self._branches.values())):
            if now() > until:
                raise VotedNoError("an earlier transaction with offsets of the same partitions has not ended in time")
            yield from sleep(pause)
            pause = min(pause * 2, _MARKER_DELAY / SECOND)
        active.partitions = keys

    def _republished_offsets(self, offsets: Sequence[Offset]) -> Flow[list[IdEntry]]:
        """Return the entries whose offsets for these partitions were committed again in a new Kafka transaction.

        Partitions whose consumer is in ``_in_order`` are skipped.

        Raises VotedNoError if an unfinished branch has offsets of the remaining partitions.
        """
        keys = {offset.key for offset in offsets if self._in_order.get(offset.key) != offset.group}
        if not keys:
            return []
        republished = []
        time = now()
        for entry in (yield from self._entries()):
            shared = [offset for offset in entry.offsets if offset.key in keys]
            if shared and entry.status is Status.COMMITTED and not entry.is_free(time):
                republished.append(entry)
            elif shared and entry.is_unfinished and not (yield from self._has_committed(entry)):
                raise VotedNoError(
                    f"transaction {entry.gtid} has offsets of {_partition_text(shared[0])}, and recovery has not "
                    "finished it yet; go back to the committed offsets and try again"
                )
        return republished

    def _demand_rewind(self, republished: Sequence[IdEntry], offsets: Sequence[Offset]) -> Flow[None]:
        """Raise VotedNoError to make the consumer go back to its committed offsets.

        The offsets are first removed from the entries, so that the consumer's next transaction is not refused too.
        """
        keys = {offset.key for offset in offsets}
        for entry in republished:
            with suppress(_ChangedError):
                yield from self._write(entry._replace(offsets=[one for one in entry.offsets if one.key not in keys]))
        shared = next(offset for offset in republished[0].offsets if offset.key in keys)
        raise VotedNoError(
            f"the offsets of {_partition_text(shared)} were committed late, by transaction {republished[0].gtid}, so "
            "these records may have been processed already; go back to the committed offsets and try again"
        )

    # ---- The second phase

    def commit(self, branch: Branch) -> Flow[None]:
        """Commit the Kafka transaction. If Kafka has aborted it, publish the events again.

        Raises:
            UnknownBranchError: The branch is no longer in an entry, or cannot be committed.
        """
        entry = yield from self._end(branch, self._commit)
        if entry is not None and entry.status is Status.UNKNOWN:
            raise UnknownBranchError(
                f"Kafka has ended transaction {branch.gtid}, and no longer shows whether it was committed; check "
                "whether its events arrived (quorate txn describe)"
            )
        if entry is None or entry.status is not Status.COMMITTED:
            raise UnknownBranchError(f"transaction {branch.gtid} has no open Kafka transaction")

    def rollback(self, branch: Branch) -> Flow[None]:
        """Abort the Kafka transaction, which also refuses writes that are still on their way.

        Raises:
            UnknownBranchError: The branch is not in an entry, or is committed.
        """
        active = self._branches.get(branch.gtid.text)
        if active is not None and not active.claimed:
            return
        entry = yield from self._end(branch, self._roll_back)
        if (entry is None and (active is None or branch.token)) or (entry and entry.status is Status.COMMITTED):
            raise UnknownBranchError(f"transaction {branch.gtid} has no open Kafka transaction")

    def _end(self, branch: Branch, step: Callable[[Branch, IdEntry], Flow[IdEntry]]) -> Flow[IdEntry | None]:
        """Apply ``step`` until the branch's entry is finished. Return the entry, or None if there is none."""
        active = self._branches.get(branch.gtid.text)
        entry = None
        if active is not None:
            entry, active.entry = active.entry, None
        entry = entry or (yield from self._find(branch))
        while entry is not None and entry.is_unfinished:
            try:
                entry = yield from step(branch, entry)
            except _ChangedError:
                entry = yield from self._find(branch)
                if entry is not None and entry.status is Status.REPUBLISHING:
                    # Leave the branch to the other process. If both continued, they would abort each other's attempts.
                    raise
        return entry

    def _commit(self, branch: Branch, entry: IdEntry) -> Flow[IdEntry]:
        until = _soon()
        if entry.status is Status.REPUBLISHING:
            return (yield from self._republish(entry, until))
        following = yield from self._client.end(_producer(entry), True, until)
        if following is not None:
            return (yield from self._finish(branch, entry, Status.COMMITTED, following))
        state = yield from self._investigate(branch, entry, until)
        if state is BrokerState.COMMITTED:
            return (yield from self._finish(branch, entry, Status.COMMITTED, None))
        # A branch without events needs no proof of an abort, because committing offsets twice is harmless.
        if entry.events is not None and (state is BrokerState.ABORTED or not entry.events):
            return (yield from self._republish(entry, until))
        status = Status.LOST if state is BrokerState.ABORTED else Status.UNKNOWN
        following = (yield from self._client.end(_producer(entry), False, until)) if status is Status.LOST else None
        return (yield from self._write(entry._replace(status=status, producer=following)))

    def _investigate(self, branch: Branch, entry: IdEntry, until: float) -> Flow[BrokerState]:
        """Find out how a Kafka transaction ended, after EndTxn failed to commit it. Raise if it may still be open."""
        producer = _producer(entry)
        state = yield from self._client.describe(producer, until)
        if state in (BrokerState.SUPERSEDED, BrokerState.MISSING):
            current = yield from self._find(branch)
            if current is None or current.version != entry.version:
                raise _ChangedError(entry)
            position = entry.position if entry.attempt > 1 else _position(branch.token)
            seen = BrokerState.SUPERSEDED
            if position is not None:
                seen = yield from self._client.read_outcome(producer, position, until)
            timed_out = now() > entry.at + producer.timeout_ms / 1000
            state = (
                BrokerState.OPEN
                if seen is BrokerState.SUPERSEDED and state is BrokerState.MISSING and not timed_out
                else seen
            )
        if state is BrokerState.OPEN:
            raise ParticipantError(f"Kafka refuses to commit {producer.transactional_id}, and shows no outcome yet")
        return state

    def _republish(self, entry: IdEntry, until: float) -> Flow[IdEntry]:
        """Write the branch in a new Kafka transaction, and return the entry with which it can be committed.

        If the previous attempt was complete, the new one gets a new transactional id. This is needed because a broker
        may have lost the abort marker, and the old id's next commit would then publish both attempts. If the previous
        attempt was incomplete, its id is reused, because attempts may fail any number of times, and each would
        otherwise create another id.
        """
        version, unused = self._unwritten.pop(entry.name, (None, None))
        if unused is not None and version == entry.version:
            # An earlier attempt failed to write the entry, so reuse its unused Kafka transaction. The earlier write may
            # still be applied, but it replaces the same version as the write below, so at most one of them succeeds.
            producer = unused
        elif entry.status is Status.REPUBLISHING:
            producer = yield from self._start_over(_producer(entry), until)
        else:
            producer = yield from self._client.new_producer(self._new_id, self._timeout_ms, until)
        try:
            entry = yield from self._write(
                entry._replace(status=Status.REPUBLISHING, producer=producer, attempt=entry.attempt + 1, position=None)
            )
        except Exception:
            self._unwritten[entry.name] = entry.version, producer
            raise
        # Commit the offsets without a member id, because the member may be gone by now. Skip offsets that the group has
        # already reached, so that the group is not set back.
        anonymous = [offset._replace(group=Group(offset.group.id)) for offset in entry.offsets]
        try:
            offsets = yield from self._client.ahead_of_group(anonymous, until)
            if not entry.events and not offsets:
                return (yield from self._write(entry.finished(Status.COMMITTED, producer)))
            position = yield from self._publish(entry, entry.events or (), offsets, until)
        except VotedNoError as error:
            # Abort this attempt, because an open transaction would block the partitions' consumers until the next
            # attempt.
            yield from self._client.end(producer, False, until)
            raise ParticipantError(
                f"Kafka has aborted transaction {entry.gtid}, and its events cannot be published again yet: {error}"
            ) from error
        return (yield from self._write(entry._replace(status=Status.OPEN, position=position)))

    def _roll_back(self, branch: Branch, entry: IdEntry) -> Flow[IdEntry]:
        state, following = yield from self._abort(_producer(entry), _soon())
        status = Status.COMMITTED if state is BrokerState.COMMITTED else Status.ABORTED
        return (yield from self._finish(branch, entry, status, following))

    def _finish(self, branch: Branch, entry: IdEntry, status: Status, following: Producer | None) -> Flow[IdEntry]:
        """Record that the branch has ended. If it is this process's own, keep its entry for the next branch."""
        active = self._branches.get(branch.gtid.text)
        finished = entry.finished(status, following)._replace(at=now())
        if active is not None and status is Status.COMMITTED and entry.attempt == 1 and following is not None:
            active.in_order = True
            self._in_order |= {offset.key: offset.group for offset in entry.offsets if offset.group.member_id}
        else:
            finished = yield from self._write(finished)
        if active is not None and not finished.offsets:
            self._idle.append(finished)
        return finished

    # ---- Recovery

    def recover(self) -> Flow[Sequence[Prepared]]:
        """Return the branches that are not known to be finished, including those that are still being prepared.

        Raises IncompleteListError if such branches were found, but the Kafka coordinators of some other ids cannot be
        reached.
        """
        listed, unfinished = [], []
        for register in (yield from self._registers()):
            try:
                entry = entries.unpack(register)
            except RemoteProtocolError as error:
                listed.append(Prepared(str(error), None))
                continue
            if entry.is_unfinished:
                unfinished.append(entry)
        failure = None
        for entry, committed in zip(unfinished, (yield from self._have_committed(unfinished)), strict=True):
            if isinstance(committed, Failed):
                failure = committed.error
            elif not committed.value:
                branch = Branch(entry.gtid, self.name, _token(entry, None))
                listed.append(Prepared(_producer(entry).transactional_id, branch))
        if failure is not None:
            raise IncompleteListError(describe(failure), listed) if listed else failure
        return listed

    def _has_committed(self, entry: IdEntry) -> Flow[bool]:
        """Return True if an unfinished entry's branch has committed at the first attempt."""
        if entry.attempt > 1:
            return False
        return (yield from self._client.describe(_producer(entry), _soon())) is BrokerState.COMMITTED

    def _have_committed(self, unfinished: Sequence[IdEntry]) -> Flow[list[Done[bool] | Failed]]:
        results: list[Done[bool] | Failed] = []
        for at in range(0, len(unfinished), _DESCRIBE_AT_ONCE):
            chunk = unfinished[at : at + _DESCRIBE_AT_ONCE]
            results += yield from gather(
                [self._has_committed(entry) for entry in chunk], RETRY_TIMEOUT / SECOND + _HUNG_AFTER / SECOND
            )
        return results

    def fence(self, branch: Branch) -> None:
        """Do nothing, because a rollback already fences the branch's producer epoch.

        If a slow branch claims an entry afterwards, a later sweep lists it.
        """

    def outcome(self, branch: Branch) -> Flow[Outcome]:
        """Return the branch's outcome. If the branch no longer has an entry, use its decision record."""
        try:
            entry = yield from self._find(branch)
        except _LostEntryError:
            # The entry is lost, so no process will end the branch. If the branch is still open, Kafka will abort it.
            decided = yield from self._decision(branch.gtid)
            return Outcome.ABORTED if decided and decided.decision is Decision.ABORT else Outcome.UNKNOWN
        if entry is not None and entry.is_unfinished:
            if (yield from self._has_committed(entry)):
                return Outcome.COMMITTED
            # Read the entry again, because the branch's process may have reused the id in the meantime.
            entry = yield from self._find(branch)
        if entry is not None and entry.status is not Status.ABORTED:
            return _OUTCOMES.get(entry.status, Outcome.PREPARED)
        record = yield from self._decision(branch.gtid)
        if record is not None and self.name in record.heuristic:
            return Outcome(record.heuristic[self.name])
        if entry is not None:
            return Outcome.ABORTED
        if record is None:
            return Outcome.UNKNOWN
        if record.decision is Decision.ABORT:
            return Outcome.ABORTED
        kept = record.branch(self.name)
        if kept is not None and kept.token != branch.token:
            return (yield from self.outcome(kept))
        return Outcome.UNKNOWN if kept is None else Outcome.COMMITTED

    def tidy(self, before: float, space: str) -> Flow[None]:
        """Free each entry that has not changed lately, if its branch committed or its heuristic outcome is settled."""
        time = now()
        old = [entry for entry in (yield from self._entries()) if not 0 <= time - entry.at < IDLE_TIMEOUT / SECOND]
        unfinished = [entry for entry in old if entry.is_unfinished]
        freed = [
            entry.finished(Status.COMMITTED, _producer(entry)._replace(epoch=_producer(entry).epoch + 1))
            for entry, committed in zip(unfinished, (yield from self._have_committed(unfinished)), strict=True)
            if isinstance(committed, Done) and committed.value
        ]
        for entry in old:
            if entry.status in (Status.LOST, Status.UNKNOWN):
                record = yield from self._decision(entry.gtid)
                if record and (record.decision is Decision.ABORT or (record.done and not record.waits_for_operator)):
                    committed = record.decision is Decision.COMMIT and self.name not in record.heuristic
                    freed.append(entry.finished(Status.COMMITTED if committed else Status.ABORTED, entry.producer))
        for entry in freed:
            with suppress(_ChangedError):
                yield from self._write(entry)

    def entry_of(self, branch: Branch) -> Flow[IdEntry | None]:
        """Return the entry that names the branch, with its events and offsets, or None."""
        return self._find(branch)

    # ---- The decision log

    def _call_log(self, point: str, method: Callable[[*Arguments], Any], *arguments: *Arguments) -> Flow[Any]:
        return invoke(f"{self.name}: {point}", self._decisions, method, *arguments)

    @property
    def _decisions(self) -> DecisionLog:
        if self._log is None:
            raise UsageError(f"{self.name} is not registered with a coordinator")
        return self._log

    def _decision(self, gtid: Gtid) -> Flow[DecisionRecord | None]:
        record: DecisionRecord | None = yield from self._call_log("read the decision", self._decisions.read, gtid)
        return record

    def _registers(self) -> Flow[Sequence[Register]]:
        registers: Sequence[Register] = yield from self._call_log(
            "list the entries", self._decisions.registers, self.name
        )
        return registers

    def _entries(self) -> Flow[list[IdEntry]]:
        """Return all valid entries. ``recover`` reports the others."""
        found = []
        for register in (yield from self._registers()):
            with suppress(RemoteProtocolError):
                found.append(entries.unpack(register))
        return found

    def _find(self, branch: Branch) -> Flow[IdEntry | None]:
        """Return the entry that names the branch, or None. If the branch has a token, a result of None is final."""
        if not branch.token:
            return next((entry for entry in (yield from self._entries()) if entry.gtid == branch.gtid), None)
        name, version, *_ = branch.token.split(":")
        register: Register | None = yield from self._call_log(
            "read the entry", self._decisions.read_register, self.name, name
        )
        if register is None or register.version < int(version):
            raise _LostEntryError(f"the decision log does not have version {version} of the register {name}")
        entry = entries.unpack(register)
        return entry if entry.gtid == branch.gtid else None

    def _write(self, entry: IdEntry) -> Flow[IdEntry]:
        """Replace the version that ``entry`` was derived from, and return the new one. Raises _ChangedError."""
        entry = entry._replace(at=now())
        arguments = (self.name, entry.name, entry.version, entry.pack())
        if not (yield from self._call_log("write the entry", self._decisions.write_register, *arguments)):
            raise _ChangedError(entry)
        return entry._replace(version=entry.version + 1)


def _soon() -> float:
    return now() + RETRY_TIMEOUT / SECOND


def _producer(entry: IdEntry) -> Producer:
    assert entry.producer is not None
    return entry.producer


def _token(entry: IdEntry, position: Position | None) -> str:
    """Return ``register:version``, followed by ``:topic:partition:offset`` if there is a position."""
    return ":".join(str(part) for part in (entry.name, entry.version, *(position or ())))


def _position(token: str) -> Position | None:
    parts = token.split(":")[2:]
    return Position(parts[0], int(parts[1]), int(parts[2])) if parts else None


def _partition_text(offset: Offset) -> str:
    return f"{offset.topic}-{offset.partition} in group {offset.group.id}"
