"""Planted bugs in Kafka's replication, logs, controllers and coordinators."""

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final

from tests.servers.mutation.bugs import Bug, Catalog, Patch

from lab.simulation.kafka.run import SIMULATION
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.controller import partition_change
from quorate.servers.kafka.controller.cluster_clock import ClusterClock
from quorate.servers.kafka.controller.result_builder import ResultBuilder
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup
from quorate.servers.kafka.coordinator.transaction.producer_ids import ProducerIdManager
from quorate.servers.kafka.log import loader, partition
from quorate.servers.kafka.log.files.flusher import LogFlusher
from quorate.servers.kafka.log.files.log_files import LogFiles
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.producer_state import ProducerStateManager
from quorate.servers.kafka.log.scanner import SegmentScanner
from quorate.servers.kafka.log.settings import FOREVER, LogConfig
from quorate.servers.kafka.log.volume import Step
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol import ErrorCode
from quorate.servers.kafka.protocol.batches import BatchHeader
from quorate.servers.kafka.replication import replica_fetcher
from quorate.servers.kafka.replication.contract import BrokerEpochLookup, DivergingEpoch, HighWatermark
from quorate.servers.kafka.replication.follower_session import FollowerSession
from quorate.servers.kafka.replication.follower_state import FollowerState
from quorate.servers.kafka.replication.isr import LeaderState
from quorate.servers.kafka.replication.log_dirs import LogDirManager
from quorate.servers.kafka.replication.partition import Partition
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.unclean_recovery import UncleanRecovery

_fetched = LeaderState.on_fetch
_check_commit = ConsumerGroup.check_commit
_respond = FollowerSession._respond
_shrink = LeaderState.maybe_shrink_isr
_state_changed = Partition.state_changed
_append = PartitionReplica.append
_configure = LogFlusher.configure
_append_as_follower = PartitionLog.append_as_follower
_restore = ProducerStateManager._restore


def _leader_alone(self: LeaderState, now: int) -> None:
    log = self.log
    if log.durable_offset > log.high_watermark:
        log.high_watermark = log.durable_offset
        self.events.append(HighWatermark(log.high_watermark))


def _join_on_fetch(self: LeaderState, follower: int, progress: FollowerState) -> bool:
    return self.eligible(follower, progress)


def _never_diverging(
    self: LeaderState, now: int, follower: int, broker_epoch: int, offset: int, last_fetched_epoch: int, log_start: int
) -> DivergingEpoch | None:
    return _fetched(self, now, follower, broker_epoch, min(offset, self.log.end_offset), -1, log_start)


def _sent_is_stored(self: FollowerSession, request: Any) -> None:
    sent = [followed for followed, row in self._rows.items() if row[-1]]
    _respond(self, request)
    for followed in sent:
        replica, fetch = followed.replica, self._fetch
        if replica is not None and replica.partition.leading and followed.checked:
            log = replica.log
            replica.partition.on_fetch(
                self._env.now(), fetch.replica_id, fetch.broker_epoch, log.written_offset, -1, -1, log.start_offset
            )
            replica.drain()


def _gone_at_once(self: LeaderState, now: int) -> None:
    _shrink(self, now)
    if self.pending is not None and self.expanding < 0:
        kept = {id for id, _ in self.pending.isr}
        self.followers = {id: progress for id, progress in self.followers.items() if id in kept}


def _writes_outlive_leaders(self: Partition, now: int, state: PartitionState, alive: BrokerEpochLookup) -> bool:
    _state_changed(self, now, state, alive)
    return False


def _by_high_watermark(self: Partition, required: int) -> ErrorCode | None:
    return ErrorCode.NONE if self.high_watermark >= required else None


def _ahead(self: Partition) -> int:
    return self._log.end_offset


def _never_synced(self: LogFlusher, settings: LogConfig, end_offset: int, recovery_point: int) -> None:
    _configure(self, settings, end_offset, recovery_point)
    self.syncs_each_append = False
    self._next_flush = FOREVER


def _without_producers(self: PartitionLog, data: bytes, leader_epoch: int) -> None:
    producers, self.producers = self.producers, ProducerStateManager()
    try:
        _append_as_follower(self, data, leader_epoch)
    finally:
        self.producers = producers


def _itself(self: UncleanRecovery, now: int, state: PartitionState, *arguments: Any) -> int:
    return state.leader


def _always(*arguments: Any) -> bool:
    return True


def _nothing(*arguments: Any, **options: Any) -> None:
    return None


def _last_batches_only(self: ProducerStateManager, entries: bytes, offset: int, older_batches: bool) -> None:
    _restore(self, entries, offset, False)


def _any_batch(self: SegmentScanner, batch: BatchHeader) -> Generator[Step, Any, bool]:
    yield from ()
    return True


def _empty_snapshot(*arguments: Any) -> Generator[Step, Any, ProducerStateManager]:
    yield from ()
    return ProducerStateManager()


def _without_the_new(self: Any, min_isr: int) -> None:
    """Count the new replicas before they are in sync, and remove the old ones."""
    if self.adding or self.removing:
        self.replicas = tuple(replica for replica in self.replicas if replica not in self.removing)
        self.isr, self.adding, self.removing = self.replicas, (), ()


def _own_records_alone(
    self: PartitionReplica, data: Any, acks: int, timeout: int, callback: Callable[..., None], *, client: bool = True
) -> None:
    _append(self, data, acks if client else 1, timeout, callback, client=client)


def _the_same_ids(self: ProducerIdManager) -> int:
    return 1000 + self._broker_epoch() % 3


def _any_partition(
    self: ConsumerGroup, member_id: str, instance_id: str | None, epoch: int, partitions: object, *, transactional: bool
) -> None:
    _check_commit(self, member_id, instance_id, epoch, (), transactional=transactional)


def _own_clock(self: ClusterClock, controller: int, broker: int, wall_ms: int, registered: object) -> int:
    return wall_ms


_bug = partial(Bug, SIMULATION, without=("liar",))

_LEADERS: Final = ("crash", "pause", "partition", "prefer", "rolling")
_ALONE: Final = ("lagging", "crash")
_SHORT_TIMEOUTS: Final = {
    "busy": False,
    "small_sweeps": False,
    "session": SECOND,
    "lag": SECOND,
    "think": 20 * MILLISECOND,
    "faults": 25,
    "duration": 10 * SECOND,
    "transactors": 0,
    "old_transactors": 0,
    "members": 0,
}
_IDLE: Final = {
    **_SHORT_TIMEOUTS,
    "partitions": 1,
    "producers": 1,
    "consumers": 0,
    "assigned": 0,
    "think": 200 * MILLISECOND,
    "delivery_timeout": 2 * SECOND,
}
"""Little load, for a bug that shows only after the whole timeout of a liveness check."""
_SYNCED: Final = {**_SHORT_TIMEOUTS, "fsync": True}
_FAULTY_PEER: Final = {"busy": False, "small_sweeps": False, "enabled": [], "faults": 60, "duration": 3 * SECOND}
_HANDOVERS: Final = {
    **_SHORT_TIMEOUTS,
    "enabled": [],
    "producers": 4,
    "partitions": 1,
    "think": 10 * MILLISECOND,
    "delay": 5 * MILLISECOND,
    "duration": 5 * SECOND,
}
_KILLED: Final = {**_SHORT_TIMEOUTS, "fsync": False}

BUGS: Final = Catalog(
    _bug(
        "leader-alone",
        "A record is committed as soon as the leader has it.",
        Patch(LeaderState, "advance_high_watermark", _leader_alone),
        faults=_LEADERS,
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "below-the-minimum",
        "Records are committed by fewer replicas than min.insync.replicas.",
        Patch(LeaderState, "has_min_isr", True),
        issue="KAFKA-15332",
        faults=_ALONE,
        options=_SYNCED,
    ),
    _bug(
        "joins-by-fetching",
        "A follower joins the ISR as soon as it fetches.",
        Patch(LeaderState, "may_join", _join_on_fetch),
        faults=_ALONE,
        options=_SYNCED,
    ),
    _bug(
        "never-diverging",
        "A leader does not check whether a follower's log has diverged.",
        Patch(LeaderState, "on_fetch", _never_diverging),
        faults=_LEADERS,
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "sent-is-stored",
        "Records count as replicated as soon as the leader has sent them.",
        Patch(FollowerSession, "_respond", _sent_is_stored),
        faults=_LEADERS,
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "gone-at-once",
        "A follower stops counting as soon as its removal from the ISR is proposed.",
        Patch(LeaderState, "maybe_shrink_isr", _gone_at_once),
        faults=("pause", "partition", "oneway"),
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "writes-outlive-leaders",
        "A pending write is acknowledged when another leader commits a record at its offset.",
        Patch(Partition, "state_changed", _writes_outlive_leaders),
        Patch(Partition, "outcome", _by_high_watermark),
        faults=("prefer", "rolling", "reassign"),
        options=_HANDOVERS,
    ),
    _bug(
        "read-ahead",
        "Consumers receive uncommitted records.",
        Patch(Partition, "high_watermark", property(_ahead)),
        faults=_LEADERS,
        options={**_SHORT_TIMEOUTS, "consumers": 2},
    ),
    _bug(
        "never-synced",
        "flush.messages is ignored.",
        Patch(LogFlusher, "configure", _never_synced),
        faults=("blackout", "power"),
        options=_SYNCED,
    ),
    _bug(
        "unclean-elections",
        "Any replica may become leader.",
        Patch(ResultBuilder, "unclean", _always),
        Patch(UncleanRecovery, "choose", _itself),
        faults=_LEADERS,
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "reassigned-too-early",
        "A reassignment completes before the new replicas have the records.",
        Patch(partition_change._Target, "complete_reassignment", _without_the_new),
        faults=("reassign", "crash"),
        options={**_SHORT_TIMEOUTS, "nodes": 4},
    ),
    _bug(
        "duplicates-pass",
        "A retried batch is written again.",
        Patch(ProducerStateManager, "check", _nothing),
        faults=_LEADERS,
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "old-batch-out-of-order",
        "A log that knows only a producer's last batch rejects retries of earlier batches as out of order.",
        Patch(ProducerStateManager, "_restore", _last_batches_only),
        issue="as Kafka 4.4",
        faults=(*_LEADERS, "blackout"),
        options={**_SYNCED, "segment": 100 * MILLISECOND, "think": 5 * MILLISECOND, "producers": 1, "partitions": 1},
    ),
    _bug(
        "disk-not-reported",
        "A broker does not report a replaced disk.",
        Patch(LogDirManager, "placed", _nothing),
        faults=("wipe",),
        options=_IDLE,
    ),
    _bug(
        "torn-batches-stay",
        "Recovery does not validate the last batches on disk.",
        Patch(SegmentScanner, "_crc_matches", _any_batch),
        faults=("power", "crash_at_disk"),
        options=_KILLED,
    ),
    _bug(
        "resumes-without-producers",
        "Recovery resumes inside a segment without the producer state from there.",
        Patch(loader, "read_snapshot", _empty_snapshot),
        faults=("crash", "blackout"),
        options={**_SYNCED, "transactors": 2, "segment": 3600 * SECOND, "recovery_bytes": 0},
    ),
    _bug(
        "damage-ignored",
        "A replica with damaged files is not repaired.",
        Patch(LogFiles, "report", _nothing),
        faults=("bit_rot",),
        options=_KILLED,
    ),
    _bug(
        "followers-forget-producers",
        "Only the leader tracks the producers' last batches.",
        Patch(ProducerStateManager, "add_batch", _nothing),
        Patch(PartitionLog, "append_as_follower", _without_producers),
        faults=_LEADERS,
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "commits-alone",
        "An offset counts as committed as soon as the coordinator has it.",
        Patch(PartitionReplica, "append", _own_records_alone),
        faults=_LEADERS,
        options={**_SHORT_TIMEOUTS, "consumers": 2},
    ),
    _bug(
        "zombie-commits",
        "A member may commit any partition with an older epoch.",
        Patch(ConsumerGroup, "check_commit", _any_partition),
        options={
            **_SHORT_TIMEOUTS,
            "assigned": 3,
            "partitions": 3,
            "producers": 1,
            "duration": 3 * SECOND,
            "faults": 2,
        },
    ),
    _bug(
        "ids-twice",
        "Two producers get the same ID.",
        Patch(ProducerIdManager, "generate", _the_same_ids),
        options={**_SHORT_TIMEOUTS, "duration": SECOND, "faults": 2},
    ),
    _bug(
        "retention-by-own-clock",
        "A broker deletes records by its own clock alone.",
        Patch(ClusterClock, "report", _own_clock),
        issue="as Kafka 4.4",
        faults=("rolling",),
        without=("liar", "clock"),
        options={**_IDLE, "wrong_clock": True, "faults": 4, "duration": 3 * SECOND},
    ),
    _bug(
        "offsets-believed",
        "A follower accepts any offset in its leader's response.",
        Patch(replica_fetcher, "check_offset", _nothing),
        faults=("liar",),
        options=_FAULTY_PEER,
    ),
    _bug(
        "batches-anywhere",
        "A follower appends a batch at any offset.",
        Patch(partition, "check_offset", _nothing),
        faults=("liar",),
        options=_FAULTY_PEER,
    ),
)

__getattr__ = BUGS.attribute
