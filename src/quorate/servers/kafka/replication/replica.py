"""One replica on this broker: its log, its replication core, and the requests that wait for either.

The log reports when appended records are in the file. The core then computes the high watermark, and the waiting
requests are completed immediately, without polling.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from logging import getLogger
from typing import NamedTuple, Protocol

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.trace import TraceEvent, emit
from quorate.servers.kafka.log.partition import LogAppendInfo, PartitionLog
from quorate.servers.kafka.log.validation import ClientBatch
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.network.counters import EXPECTED_ERRORS, BrokerTopicStats
from quorate.servers.kafka.network.purgatory import Purgatory
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.varints import Data
from quorate.servers.kafka.replication.contract import HighWatermark, Poll, ProposeIsr
from quorate.servers.kafka.replication.partition import Partition

log = getLogger(__name__)

_POLL_INTERVAL = 100 * MILLISECOND

AppendCallback = Callable[[LogAppendInfo | KafkaError], None]


class ReplicationTimeoutError(KafkaError):
    """The timeout expired before all in-sync replicas had the batches. They stay in the log, at ``appended``."""

    def __init__(self, appended: LogAppendInfo) -> None:
        super().__init__(ErrorCode.REQUEST_TIMED_OUT)
        self.appended = appended


class LogWaiter(Protocol):
    """An operation that waits for more records of a log."""

    def wake(self) -> None:
        """Signal new records, or a change of the replica's role. Act in a later turn: the replica is mid-update."""


class Follower(Protocol):
    """A follower's place in a fetch session. Each signal only takes note: the replica is mid-update."""

    def wake(self) -> None:
        """Signal new records, or a new log start offset."""

    def committed(self) -> None:
        """Signal a new high watermark."""

    def changed(self) -> None:
        """Signal a change of the replica's role, of its ISR or of the active brokers."""


class PendingDeletion(Protocol):
    """A request that waits until no live replica has the records before ``offset``."""

    offset: int
    completed: bool

    def end(self, outcome: int | KafkaError) -> None:
        """Complete the request with the low watermark, or with an error."""


class ReplicaHost(Protocol):
    """The part of the replica manager that a replica uses."""

    env: Environment
    image: MetadataImage
    traffic: BrokerTopicStats
    deadlines: Purgatory
    stopped: bool
    safeguards: bool
    stored: Callable[[PartitionReplica], None]
    recovered: Callable[[], None]

    def propose(self, replica: PartitionReplica, proposal: ProposeIsr) -> None: ...

    def replace_log(self, replica: PartitionReplica) -> None: ...


class _Write:
    """An append that waits for the file or for the replicas. It is an operation in the purgatory."""

    __slots__ = ("appended", "callback", "client", "completed")

    def __init__(self, appended: LogAppendInfo, callback: AppendCallback, client: bool) -> None:
        self.client = client
        self.appended = appended
        self.callback = callback
        self.completed = False

    def end(self, result: LogAppendInfo | KafkaError) -> None:
        if not self.completed:
            self.completed = True
            try:
                self.callback(result)
            except Exception:
                # Other writes wait behind this one, and must still complete.
                log.exception("the callback of a completed append failed")

    def on_expiration(self) -> None:
        self.end(ReplicationTimeoutError(self.appended))


class _Suspended(NamedTuple):
    """The clients' writes that wait for the last step of a move: those in the log, and the arguments of later ones."""

    storing: list[_Write]
    committing: list[_Write]
    appends: list[tuple[Data | ClientBatch, int, int, AppendCallback]]


class PartitionReplica:
    """Connects a partition's log to its replication core, and completes the requests that wait for them.

    ``consumers`` are woken when the high watermark moves, and ``followers`` when the log grows. Both are woken when the
    role changes.
    """

    __slots__ = (
        "_committing",
        "_manager",
        "_polling",
        "_storing",
        "_suspended",
        "consumers",
        "deletions",
        "followers",
        "gone",
        "log",
        "partition",
        "successor",
        "traffic",
    )

    def __init__(self, manager: ReplicaHost, log: PartitionLog, partition: Partition) -> None:
        self._manager = manager
        self.log = log
        self.partition = partition
        self.traffic = manager.traffic.of(log.topic)
        self.consumers: dict[LogWaiter, None] = {}
        self.followers: dict[Follower, None] = {}
        self.deletions: list[PendingDeletion] = []
        self.gone = False
        """True once this replica is no longer served, because it was removed or replaced."""
        self.successor: PartitionReplica | None = None
        """The replica that took over ``partition`` at the end of a move between log directories."""
        self._storing: deque[_Write] = deque()
        """The appends with acks=1, until they are in the file."""
        self._committing: deque[_Write] = deque()
        """The appends with acks=-1, until all in-sync replicas have them."""
        self._polling = False
        self._suspended: _Suspended | None = None
        log.tasks.subscribe(self.stored, self.tick)

    def current(self) -> PartitionReplica:
        """Return this replica, or its latest successor. Code that has waited for a response must continue there."""
        replica = self
        while replica.successor is not None:
            replica = replica.successor
        return replica

    def trace(self, name: str, sender: int, receiver: int, **fields: int) -> None:
        """Log a message of this partition, which this broker has just received or is about to send."""
        state = {"end": self.log.end_offset, "high_watermark": self.partition.high_watermark}
        emit(TraceEvent(self.log.folder, name, sender, receiver, fields, state))

    # ---- as the leader

    def append(
        self, data: Data | ClientBatch, acks: int, timeout: int, callback: AppendCallback, *, client: bool = True
    ) -> None:
        """Append batches as the leader.

        Args:
            data: The batches.
            acks: 0 to complete immediately, 1 when the leader's file has them, -1 when all in-sync replicas have them.
            timeout: Nanoseconds until the result is :class:`ReplicationTimeoutError`. The batches then stay in the log.
            callback: Called once with the result, possibly within this call.
            client: False for the broker's own batches, as in ``__consumer_offsets``.
        """
        if self._suspended is not None and client:
            self._suspended.appends.append((data, acks, timeout, callback))
            return
        partition, traffic = self.partition, self.traffic
        traffic.produces += 1
        try:
            if self.gone:
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            if self._manager.stopped:  # A delayed append must not reach a closed log.
                raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            partition.check_append(acks)
            appended = self.log.append_as_leader(
                data, partition.leader_epoch, self._manager.env.wall_ms(), client=client
            )
        except KafkaError as error:
            if error.code not in EXPECTED_ERRORS:
                traffic.failed_produces += 1
            callback(error)
            return
        if not appended.duplicate:
            traffic.bytes_in += len(data)
            traffic.messages_in += appended.last_offset - appended.first_offset + 1
        if acks == 0:
            callback(appended)
            return
        if appended.duplicate:
            if self._manager.safeguards:
                sent = data.result(self._manager.env.wall_ms()) if isinstance(data, ClientBatch) else data
                callback = partial(PartitionReplica._confirm_duplicate, self, sent, callback)
            if appended.last_offset < (partition.high_watermark if acks == -1 else self.log.durable_offset):
                callback(appended)
                return
        write = _Write(appended, callback, client)
        if acks == -1:
            self._committing.append(write)
            self._manager.deadlines.add(timeout, write)
        else:
            self._storing.append(write)

    def _confirm_duplicate(self, sent: Data, callback: AppendCallback, result: LogAppendInfo | KafkaError) -> None:
        if isinstance(result, KafkaError):
            callback(result)
        else:
            self.current().log.confirm_duplicate(sent, result, callback)

    def stored(self) -> None:
        """Complete writes and wake followers after the log's file has grown or was truncated."""
        log = self.log
        self.partition.stored(self._manager.env.now())
        storing = self._storing
        while storing and storing[0].appended.last_offset < log.flusher.durable_offset:
            write = storing.popleft()
            write.end(write.appended)
        self.drain()
        for follower in self.followers:
            follower.wake()
        if not self.partition.leading:
            self._manager.stored(self)

    def truncated(self) -> None:
        """Update the core after a follower's log has been truncated."""
        self.partition.stored(self._manager.env.now())
        self.drain()

    def set_aside(self) -> None:
        """Replace a follower's rejoined log with an empty one, in a later turn."""
        self._manager.env.call_soon(partial(self._manager.replace_log, self))

    def drain(self) -> None:
        """Process the core's events."""
        moved = False
        for event in self.partition.drain() if self.partition.events else ():
            if isinstance(event, HighWatermark):
                moved = True
            elif isinstance(event, ProposeIsr):
                if event.lost and (successor := event.isr[0][0]) != self.partition.broker:
                    log.warning("%s: broker %d takes over, but may lack records too", self.log.folder, successor)
                self._manager.propose(self, event)
            elif isinstance(event, Poll):
                self._poll_later()
            else:
                self._manager.env.call_soon(self._manager.recovered)
        if moved:
            self._committed()
        if self.deletions and self.partition.leading:
            self._deleted()

    def tick(self) -> None:
        """Let the core react to elapsed time, and to damage that the log has found."""
        if not (self.gone or self._manager.stopped):
            self.partition.tick(self._manager.env.now())
            self.drain()
            if not self.partition.leading:
                self._manager.stored(self)  # It may have a fetch position now.

    def _poll_later(self) -> None:
        def poll() -> None:
            self._polling = False
            self.tick()

        if not self._polling:
            self._polling = True
            self._manager.env.call_at(self._manager.env.now() + _POLL_INTERVAL, poll)

    def await_deletion(self, deletion: PendingDeletion) -> None:
        """Tell the followers of the new log start offset, and end ``deletion`` when they have adopted it."""
        self.deletions.append(deletion)
        for follower in self.followers:
            follower.wake()
        self.drain()

    def _deleted(self) -> None:
        low = self.partition.low_watermark()
        deletions, self.deletions = self.deletions, []
        for deletion in deletions:
            if deletion.offset <= low:
                deletion.end(low)
            elif not deletion.completed:
                self.deletions.append(deletion)

    def _committed(self) -> None:
        committing = self._committing
        while committing:
            write = committing[0]
            if not write.completed:
                outcome = self.partition.outcome(write.appended.last_offset + 1)
                if outcome is None:
                    break
                committing.popleft()
                write.end(write.appended if outcome == ErrorCode.NONE else KafkaError(outcome))
            else:
                committing.popleft()
        if self.consumers:
            for reader in tuple(self.consumers):
                reader.wake()
        for follower in self.followers:
            follower.committed()

    # ---- metadata changes

    def state_changed(self, state: PartitionState) -> None:
        """Apply the partition's new state. A new leader epoch fails all waiting requests."""
        partition, own = self.partition, self.log
        if state.leader_epoch > partition.leader_epoch:
            own.tasks.cancel_truncation()  # The leader that requested it is gone.
        if partition.state is None:
            own.check_epochs(state.leader_epoch, replicated=len(state.replicas) > 1)
        if partition.state_changed(self._manager.env.now(), state, self._manager.image.broker_epoch):
            self.abandon(KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER))
            own.producers.rejected.clear()  # Other leaders may reject earlier batches from now on.
            if partition.recovering:
                log.warning("%s: this leader may have lost records; it compares logs with its followers", own.folder)
        if own.health.set_aside and partition.broker in state.isr and not own.damaged:
            own.discard_set_aside()
        for follower in self.followers:
            follower.changed()
        self.drain()

    def suspend(self) -> None:
        """Hold the clients' writes until ``resume``, because the log is about to be replaced by its copy.

        They must not fail. A later batch on the same connection would then get OUT_OF_ORDER_SEQUENCE_NUMBER. librdkafka
        would then send all of them again under a new producer epoch, including those that are already in the log.
        """
        held = self._suspended = _Suspended([], [], [])
        for waiting, kept in ((self._storing, held.storing), (self._committing, held.committing)):
            kept += [write for write in waiting if write.client]
            own = [write for write in waiting if not write.client]
            waiting.clear()
            waiting += own

    def resume(self, successor: PartitionReplica | None) -> None:
        """Pass the held writes to the replica of the copy, which leads in the same epoch. With None, they fail."""
        held, self._suspended = self._suspended, None
        assert held is not None
        if successor is None:
            error = KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            for write in (*held.storing, *held.committing):
                write.end(error)
            for *_, callback in held.appends:
                callback(error)
            return
        successor._storing += held.storing
        successor._committing += held.committing
        for arguments in held.appends:
            successor.append(*arguments)
        successor.stored()
        successor._committed()

    def abandon(self, error: KafkaError) -> None:
        """Fail all waiting writes and deletions with ``error``, and wake all fetches so that they check again."""
        for waiting in (self._storing, self._committing):
            writes = list(waiting)
            waiting.clear()
            for write in writes:
                write.end(error)
        deletions, self.deletions = self.deletions, []
        for deletion in deletions:
            deletion.end(error)
        for reader in tuple(self.consumers):
            reader.wake()
        for follower in self.followers:
            follower.changed()
