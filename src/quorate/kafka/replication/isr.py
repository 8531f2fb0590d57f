"""The leader's half: who is in sync, what is committed, and what the controller is asked to change.

The high watermark is the least log end of the *maximal* in-sync replicas: those that the controller has confirmed and the one that it has been asked to
add (KIP-497). Whom it has been asked to remove still counts. So whatever the controller decides, and whomever it elects, has all that is committed.
It also waits for a follower outside that is close behind and may join, or that one could never catch up. And it stands still while
the in-sync replicas are fewer than ``min.insync.replicas`` (KIP-966): then those that left last hold all that is committed, too, and may be elected.

Nothing is carried from one leader epoch to the next, even if the leader stays: another may have led in between, and its followers may have cut their logs.
"""

from quorate.kafka.config.replication import ReplicationSettings
from quorate.kafka.metadata.partition_state import PartitionState
from quorate.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.kafka.replication.contract import (
    BrokerEpochLookup,
    DivergingEpoch,
    Event,
    HighWatermark,
    ProposeIsr,
    ReplicaLog,
)
from quorate.kafka.replication.follower_state import NEVER, FollowerState

REJECTED = frozenset((ErrorCode.OPERATION_NOT_ATTEMPTED, ErrorCode.INELIGIBLE_REPLICA))
"""The proposal was not carried out, and never will be."""

OUTDATED = frozenset(
    (
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.INVALID_UPDATE_VERSION,
        ErrorCode.INVALID_REQUEST,
        ErrorCode.NEW_LEADER_ELECTED,
    )
)
"""The controller knows more than we do: the proposal stands, and counts, until its metadata comes."""


class LeaderState:
    """One leader epoch of ours."""

    __slots__ = (
        "alive",
        "broker",
        "epoch_start_offset",
        "events",
        "expanding",
        "followers",
        "log",
        "pending",
        "retry",
        "settings",
        "state",
    )

    def __init__(
        self,
        now: int,
        broker: int,
        state: PartitionState,
        settings: ReplicationSettings,
        alive: BrokerEpochLookup,
        log: ReplicaLog,
        events: list[Event],
    ) -> None:
        self.broker = broker
        self.state = state
        self.settings = settings
        self.alive = alive
        self.log = log
        self.events = events
        self.epoch_start_offset = log.end_offset
        """Where this epoch begins."""
        self.followers = {id: FollowerState(now if id in state.isr else NEVER) for id in state.replicas if id != broker}
        self.pending: ProposeIsr | None = None
        self.expanding = -1
        """The follower that ``pending`` adds; -1 if it removes some."""
        self.retry = False
        # Cut followers must find where this epoch begins even if it never gets a record.
        log.epochs.assign(state.leader_epoch, log.end_offset)
        self.advance_high_watermark(now)

    def adopt(self, now: int, state: PartitionState) -> None:
        """The metadata moved on within this leader epoch. A proposal for an older partition epoch can't be carried out any more."""
        if state.partition_epoch > self.state.partition_epoch:
            self.pending = None
        self.state = state
        followers = self.followers
        self.followers = {id: followers.get(id) or FollowerState(NEVER) for id in state.replicas if id != self.broker}
        self.advance_high_watermark(now)
        self.maybe_expand_isr(now)

    @property
    def min_isr(self) -> int:
        """A topic whose minimum is above its number of replicas takes writes when all replicas are in sync."""
        return min(self.settings.min_insync_replicas, len(self.state.replicas))

    @property
    def has_min_isr(self) -> bool:
        return len(self.state.isr) >= self.min_isr

    # followers

    def on_fetch(
        self, now: int, follower: int, broker_epoch: int, offset: int, last_fetched_epoch: int, log_start: int
    ) -> DivergingEpoch | None:
        """See ``Partition.on_fetch``."""
        progress = self.followers.get(follower)
        if progress is None:
            # A replica that a reassignment adds may know of it before us.
            raise KafkaError(
                ErrorCode.UNKNOWN_LEADER_EPOCH, f"broker {follower} is no replica as far as its leader knows"
            )
        log = self.log
        log_end = log.end_offset
        if offset < log.start_offset or (last_fetched_epoch < 0 and offset > log_end):
            return DivergingEpoch(-1, log_end, out_of_range=True)
        diverging = find_divergence(log, offset, last_fetched_epoch)
        if diverging is not None:
            return diverging
        if broker_epoch >= 0:
            known = self.alive(follower)
            if broker_epoch < (progress.broker_epoch or 0) or (known is not None and broker_epoch < known):
                raise KafkaError(
                    ErrorCode.NOT_LEADER_OR_FOLLOWER, f"broker {follower} has started again since it sent this fetch"
                )
        moved = offset != progress.end
        progress.update(now, offset, log_start, log_end, broker_epoch)
        if self.pending is None and follower not in self.state.isr and self.may_join(follower, progress):
            self.expanding = follower
            self.propose((*self.state.isr, follower))
        if moved:
            self.advance_high_watermark(now)
        return None

    def maybe_expand_isr(self, now: int) -> None:
        """Add a follower that could not join when it asked last, because it was fenced or another change was under way. It may not ask again for as long as there is nothing new."""
        if self.pending is not None:
            return
        log_end, lag_time = self.log.end_offset, self.settings.lag_time
        for follower, progress in self.followers.items():
            if (
                follower not in self.state.isr
                and progress.is_caught_up(now, log_end, lag_time)
                and self.may_join(follower, progress)
            ):
                self.expanding = follower
                self.propose((*self.state.isr, follower))
                return

    def may_join(self, follower: int, progress: FollowerState) -> bool:
        """It has all that is committed: up to the high watermark, and up to where this epoch begins, as an older leader may have committed more than we
        know. And it runs as the controller knows it (KIP-903): a broker that has started again may have lost what it had."""
        return (
            progress.end >= self.log.high_watermark
            and progress.end >= self.epoch_start_offset
            and self.eligible(follower, progress)
        )

    def eligible(self, follower: int, progress: FollowerState) -> bool:
        known = self.alive(follower)
        return known is not None and progress.broker_epoch is not None and progress.broker_epoch in (-1, known)

    # committed records

    def advance_high_watermark(self, now: int) -> None:
        """Move the high watermark as far as it may go."""
        if not self.has_min_isr:
            return
        log = self.log
        log_end = log.end_offset
        offset = log.durable_offset
        isr = self.state.isr
        for follower, progress in self.followers.items():
            if progress.end < offset and (
                follower in isr
                or (follower == self.expanding and self.pending is not None)
                or (progress.is_caught_up(now, log_end, self.settings.lag_time) and self.eligible(follower, progress))
            ):
                offset = progress.end
        if offset > log.high_watermark:
            log.high_watermark = offset
            self.events.append(HighWatermark(offset))

    def followers_with(self, offset: int) -> list[tuple[int, int]]:
        isr = self.state.isr
        return [
            (id, progress.end)
            for id, progress in self.followers.items()
            if id in isr and progress.start <= offset <= progress.end
        ]

    def low_watermark(self) -> int:
        """The least log start of the live replicas; -1 while one has not said its."""
        starts = (progress.start for id, progress in self.followers.items() if self.alive(id) is not None)
        return min((self.log.start_offset, *starts))

    # in-sync replicas

    def maybe_shrink_isr(self, now: int) -> None:
        """Propose to remove who lags; repeat a proposal that got no answer."""
        if self.pending is not None:
            if self.retry:
                self.retry = False
                self.events.append(self.pending)
            return
        isr = self.state.isr
        end = self.log.end_offset
        lag_time = self.settings.lag_time
        kept = tuple(id for id in isr if id == self.broker or self.followers[id].is_caught_up(now, end, lag_time))
        if len(kept) < len(isr):
            self.expanding = -1
            self.propose(kept)

    def propose(self, isr: tuple[int, ...]) -> None:
        epochs = ((id, self.followers[id].broker_epoch if id != self.broker else None) for id in isr)
        proposal = ProposeIsr(
            tuple((id, -1 if epoch is None else epoch) for id, epoch in epochs),
            self.state.leader_epoch,
            self.state.partition_epoch,
        )
        self.pending = proposal
        self.retry = False
        self.events.append(proposal)

    def on_alter_partition(self, now: int, proposal: ProposeIsr, response: PartitionState | ErrorCode) -> None:
        """See ``Partition.on_alter_partition``. An answer to an older proposal says nothing: its outcome came with the metadata."""
        if proposal is not self.pending:
            return
        if isinstance(response, PartitionState):
            state = self.state
            if response.leader_epoch == state.leader_epoch and response.partition_epoch >= state.partition_epoch:
                self.pending = None
                self.state = PartitionState(
                    state.leader,
                    state.leader_epoch,
                    response.partition_epoch,
                    response.isr,
                    state.replicas,
                    state.adding,
                    state.removing,
                    state.elr,
                    response.recovering,
                    state.last_known_elr,
                    state.directories,
                )
                self.advance_high_watermark(now)
                self.maybe_expand_isr(now)
        elif response in REJECTED:
            self.pending = None
            self.advance_high_watermark(now)
        elif response not in OUTDATED:
            self.retry = True


def find_divergence(log: ReplicaLog, offset: int, last_fetched_epoch: int) -> DivergingEpoch | None:
    """Where another log that ends at ``offset``, with a batch of that epoch, parts from ours; None if it does not, or if the epoch is -1."""
    if last_fetched_epoch < 0:
        return None
    epoch, end = log.epochs.end_of(last_fetched_epoch, log.end_offset)
    if epoch < 0:
        return DivergingEpoch(-1, log.end_offset, out_of_range=True)
    return DivergingEpoch(epoch, end) if epoch < last_fetched_epoch or end < offset else None
