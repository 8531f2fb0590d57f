"""Deliberate bugs in Kafka's replication, logs, controllers and coordinators: each must be noticed, or what the simulation finds in good code means nothing."""

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final

from tests.mutation.bugs import Bug, Catalogue, Patch

from quorate.common.environment import MILLISECOND
from quorate.kafka.controller import partition_change
from quorate.kafka.controller.result_builder import ResultBuilder
from quorate.kafka.coordinator.transaction.producer_ids import ProducerIdManager
from quorate.kafka.log import partition
from quorate.kafka.log.files import LogFiles
from quorate.kafka.log.producer_state import ProducerStateManager
from quorate.kafka.log.scanner import SegmentScanner
from quorate.kafka.log.settings import FOREVER, LogConfig
from quorate.kafka.log.volume import Step
from quorate.kafka.metadata.partition_state import PartitionState
from quorate.kafka.protocol import ErrorCode, KafkaError
from quorate.kafka.protocol.batches import BatchHeader
from quorate.kafka.replication import replica_fetcher
from quorate.kafka.replication.contract import BrokerEpochLookup, DivergingEpoch, HighWatermark
from quorate.kafka.replication.follower_state import FollowerState
from quorate.kafka.replication.isr import LeaderState
from quorate.kafka.replication.log_dirs import LogDirManager
from quorate.kafka.replication.partition import Partition
from quorate.kafka.replication.replica import PartitionReplica
from quorate.kafka.replication.unclean_recovery import UncleanRecovery
from quorate.simulation.engine.scheduler import SECOND
from quorate.simulation.kafka.run import SIMULATION

_fetched = LeaderState.on_fetch
_shrink = LeaderState.maybe_shrink_isr
_state_changed = Partition.state_changed
_append = PartitionReplica.append
_configure = LogFiles.configure
_check = ProducerStateManager.check


def _leader_alone(self: LeaderState, now: int) -> None:
    log = self.log
    if log.durable_offset > log.high_watermark:
        log.high_watermark = log.durable_offset
        self.events.append(HighWatermark(log.high_watermark))


def _whoever_fetches(self: LeaderState, follower: int, progress: FollowerState) -> bool:
    return self.eligible(follower, progress)


def _never_diverging(
    self: LeaderState, now: int, follower: int, broker_epoch: int, offset: int, last_fetched_epoch: int, log_start: int
) -> DivergingEpoch | None:
    return _fetched(self, now, follower, broker_epoch, min(offset, self.log.end_offset), -1, log_start)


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


def _never_synced(self: LogFiles, settings: LogConfig) -> None:
    _configure(self, settings)
    self.syncs_each_append = False
    self._next_flush = FOREVER


def _itself(self: UncleanRecovery, now: int, state: PartitionState, *arguments: Any) -> int:
    return state.leader


def _always(*arguments: Any) -> bool:
    return True


def _nothing(*arguments: Any) -> None:
    return None


def _only_what_is_known(
    self: ProducerStateManager, producer: int, epoch: int, first: int, last: int, start: int
) -> Any:
    try:
        return _check(self, producer, epoch, first, last, start)
    except KafkaError as error:
        raise KafkaError(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER) from error


def _any_batch(self: SegmentScanner, batch: BatchHeader) -> Generator[Step, Any, bool]:
    yield from ()
    return True


def _without_the_new(self: Any) -> None:
    """The new replicas count before they are in sync, and the old ones go."""
    if self.adding or self.removing:
        self.replicas = tuple(replica for replica in self.replicas if replica not in self.removing)
        self.isr, self.adding, self.removing = self.replicas, (), ()


def _own_records_alone(
    self: PartitionReplica, data: Any, acks: int, timeout: int, answered: Callable[..., None], *, client: bool = True
) -> None:
    _append(self, data, acks if client else 1, timeout, answered, client=client)


def _the_same_ids(self: ProducerIdManager, given: Callable[[int], None]) -> None:
    given(1000 + self._broker_epoch() % 3)


_bug = partial(Bug, SIMULATION, without=("liar",))

_LEADERS: Final = ("crash", "pause", "partition", "prefer", "rolling")
_ALONE: Final = ("lagging", "crash")
_SOON: Final = {
    "session": SECOND,
    "lag": SECOND,
    "think": 20 * MILLISECOND,
    "faults": 25,
    "duration": 10 * SECOND,
    "transactors": 0,
    "members": 0,
}
_SYNCED: Final = {**_SOON, "fsync": True}
_LIED_TO: Final = {"enabled": [], "faults": 60, "duration": 3 * SECOND}
_KILLED: Final = {**_SOON, "fsync": False}

BUGS: Final = Catalogue(
    _bug("leader-alone", "a record is committed when the leader has it", Patch(LeaderState, "advance_high_watermark", _leader_alone), faults=_LEADERS, options=_SOON),
    _bug("below-the-minimum", "records are committed by fewer replicas than min.insync.replicas", Patch(LeaderState, "has_min_isr", True), issue="KAFKA-15332", faults=_ALONE, options=_SYNCED),
    _bug("joins-by-fetching", "a follower joins as soon as it fetches", Patch(LeaderState, "may_join", _whoever_fetches), faults=_ALONE, options=_SYNCED),
    _bug("never-diverging", "a leader does not look whether a follower's log is like its own", Patch(LeaderState, "on_fetch", _never_diverging), faults=_LEADERS, options=_SOON),
    _bug("gone-at-once", "a follower that is to leave does not count any more", Patch(LeaderState, "maybe_shrink_isr", _gone_at_once), faults=("pause", "partition", "oneway"), options=_SOON),
    _bug("writes-outlive-leaders", "a write that waits is answered by what another leader committed at its offset", Patch(Partition, "state_changed", _writes_outlive_leaders), Patch(Partition, "outcome", _by_high_watermark), faults=_LEADERS, options=_SOON),
    _bug("read-ahead", "consumers get what is not committed", Patch(Partition, "high_watermark", property(_ahead)), faults=_LEADERS, options={**_SOON, "consumers": 2}),
    _bug("never-synced", "flush.messages is ignored", Patch(LogFiles, "configure", _never_synced), faults=("blackout", "power"), options=_SYNCED),
    _bug("unclean-elections", "any replica may lead", Patch(ResultBuilder, "unclean", _always), Patch(UncleanRecovery, "choose", _itself), faults=_LEADERS, options=_SOON),
    _bug("reassigned-too-early", "a reassignment ends before the new replicas have the records", Patch(partition_change._Target, "complete_reassignment", _without_the_new), faults=("reassign", "crash"), options={**_SOON, "nodes": 4}),
    _bug("duplicates-pass", "a batch that is sent again is written again", Patch(ProducerStateManager, "check", _nothing), faults=_LEADERS, options=_SOON),
    _bug("old-batch-out-of-order", "a log that knows a producer's last batch only calls the ones before out of order", Patch(ProducerStateManager, "check", _only_what_is_known), issue="as Kafka 4.4", faults=_LEADERS, options=_SOON),
    _bug("disk-not-reported", "a broker does not report a replaced disk", Patch(LogDirManager, "placed", _nothing), faults=("wipe",), options=_SOON),
    _bug("torn-batches-stay", "recovery does not check what the disk has of the last batches", Patch(SegmentScanner, "_crc_matches", _any_batch), faults=("power", "crash_at_disk"), options=_KILLED),
    _bug("damage-ignored", "a replica whose files are damaged stays as it is", Patch(LogFiles, "report", _nothing), faults=("bit_rot",), options=_KILLED),
    _bug("followers-forget-producers", "only the leader knows the producers' last batches", Patch(ProducerStateManager, "add_batch", _nothing), faults=_LEADERS, options=_SOON),
    _bug("commits-alone", "an offset counts as committed when the coordinator has it", Patch(PartitionReplica, "append", _own_records_alone), faults=_LEADERS, options={**_SOON, "consumers": 2}),
    _bug("ids-twice", "two producers get one id", Patch(ProducerIdManager, "generate", _the_same_ids), options=_SOON),
    _bug("offsets-believed", "a follower believes any offset in its leader's answer", Patch(replica_fetcher, "check_offset", _nothing), faults=("liar",), options=_LIED_TO),
    _bug("batches-anywhere", "a follower appends a batch at any offset", Patch(partition, "check_offset", _nothing), faults=("liar",), options=_LIED_TO),
)  # fmt: skip

__getattr__ = BUGS.attribute
