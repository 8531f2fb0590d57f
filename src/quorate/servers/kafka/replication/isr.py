"""The leader's side of replication: it shrinks and expands the ISR, and advances the high watermark.

The high watermark is the lowest log end offset in the *maximal* ISR: the replicas that the controller has confirmed,
and the one that the leader has proposed to add (KIP-497). A replica that the leader has proposed to remove still
counts. So whatever the controller decides, any replica that it elects has all committed records.

The high watermark also waits for a follower outside the ISR that is caught up and eligible to join. Otherwise that
follower could never reach it.

The high watermark does not move while the ISR is smaller than ``min.insync.replicas`` (KIP-966). So the replicas that
left last also have all committed records, and may be elected.

No state is carried from one leader epoch to the next, even if the leader is the same. Another broker may have led in
between, and its followers may have truncated their logs.
"""

from dataclasses import replace

from quorate.servers.kafka.config.replication import ReplicationSettings
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.servers.kafka.replication.contract import (
    BrokerEpochLookup,
    DivergingEpoch,
    Event,
    HighWatermark,
    ProposeIsr,
    ReplicaLog,
)
from quorate.servers.kafka.replication.follower_state import NEVER, FollowerState

REJECTED = frozenset((ErrorCode.OPERATION_NOT_ATTEMPTED, ErrorCode.INELIGIBLE_REPLICA))
"""The errors that mean that the proposal was not applied, and never will be."""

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
"""The errors that mean that the controller has newer state. The proposal stays pending until that state arrives."""


class LeaderState:
    """The leader's state for one leader epoch. Mirrors the leader's part of Kafka's ``Partition``."""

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
        """The offset at which this leader epoch begins."""
        self.followers = {id: FollowerState(now if id in state.isr else NEVER) for id in state.replicas if id != broker}
        self.pending: ProposeIsr | None = None
        self.expanding = -1
        """The follower that ``pending`` adds, or -1 if it shrinks the ISR."""
        self.retry = False
        # A follower that truncates must find the start of this epoch, even if the epoch never gets a record.
        log.epochs.assign(state.leader_epoch, log.end_offset)
        self.advance_high_watermark(now)

    def adopt(self, now: int, state: PartitionState) -> None:
        """Adopt newer metadata of the same leader epoch. A proposal for an older partition epoch is obsolete."""
        if state.partition_epoch > self.state.partition_epoch:
            self.pending = None
        self.state = state
        followers = self.followers
        self.followers = {id: followers.get(id) or FollowerState(NEVER) for id in state.replicas if id != self.broker}
        self.advance_high_watermark(now)
        self.maybe_expand_isr(now)

    @property
    def min_isr(self) -> int:
        """The effective ``min.insync.replicas``. It is at most the number of replicas, so a full ISR accepts writes."""
        return min(self.settings.min_insync_replicas, len(self.state.replicas))

    @property
    def has_min_isr(self) -> bool:
        size = len(self.state.isr)
        return size >= self.settings.min_insync_replicas or size >= len(self.state.replicas)

    # ---- followers

    def on_fetch(
        self, now: int, follower: int, broker_epoch: int, offset: int, last_fetched_epoch: int, log_start: int
    ) -> DivergingEpoch | None:
        """Record a follower's Fetch, and propose to add it to the ISR if it may join. See ``Partition.on_fetch``."""
        progress = self.followers.get(follower)
        if progress is None:
            # A replica that a reassignment adds may see that metadata before the leader does.
            raise KafkaError(
                ErrorCode.UNKNOWN_LEADER_EPOCH, f"broker {follower} is not a replica in the leader's metadata"
            )
        if broker_epoch >= 0:
            # A higher epoch than the registered one may be that of a broker in a copy of the cluster.
            known = self.alive(follower)
            if broker_epoch < (progress.broker_epoch or 0) if known is None else broker_epoch != known:
                raise KafkaError(
                    ErrorCode.NOT_LEADER_OR_FOLLOWER, f"another process is registered as broker {follower}"
                )
        log = self.log
        log_end = log.end_offset
        if offset < log.start_offset or (last_fetched_epoch < 0 and offset > log_end):
            return DivergingEpoch(-1, log_end, out_of_range=True)
        diverging = find_divergence(log, offset, last_fetched_epoch)
        if diverging is not None:
            return diverging
        moved = offset != progress.end
        progress.update(now, offset, log_start, log_end, broker_epoch)
        if self.pending is None and follower not in self.state.isr and self.may_join(follower, progress):
            self.expanding = follower
            self.propose((*self.state.isr, follower))
        if moved:
            self.advance_high_watermark(now)
        return None

    def maybe_expand_isr(self, now: int) -> None:
        """Propose to add a follower that could not join at its last fetch.

        It was fenced then, or another change was in flight. It may not fetch again for as long as there are no new
        records.
        """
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
        """Return whether the follower has all committed records and is eligible for the ISR.

        It must have reached the high watermark. It must also have reached the start of this epoch, because an earlier
        leader may have committed more than this one knows.
        """
        return (
            progress.end >= self.log.high_watermark
            and progress.end >= self.epoch_start_offset
            and self.eligible(follower, progress)
        )

    def eligible(self, follower: int, progress: FollowerState) -> bool:
        """Return whether the follower is active, and fetched with the broker epoch that the controller knows (KIP-903).

        A broker that has restarted may have lost records.
        """
        known = self.alive(follower)
        return known is not None and progress.broker_epoch is not None and progress.broker_epoch in (-1, known)

    # ---- the high watermark

    def advance_high_watermark(self, now: int) -> None:
        """Advance the high watermark as far as the replicas allow."""
        log = self.log
        offset = log.durable_offset
        for follower, progress in self.followers.items():
            if progress.end < offset and (
                follower in self.state.isr
                or (follower == self.expanding and self.pending is not None)
                or (
                    progress.is_caught_up(now, log.end_offset, self.settings.lag_time)
                    and self.eligible(follower, progress)
                )
            ):
                offset = progress.end
                if offset <= log.high_watermark:
                    return
        if offset > log.high_watermark and self.has_min_isr:
            log.high_watermark = offset
            self.events.append(HighWatermark(offset))

    def followers_with(self, offset: int) -> list[tuple[int, int]]:
        """Return the in-sync followers that have ``offset``, each with its log end offset."""
        isr = self.state.isr
        return [
            (id, progress.end)
            for id, progress in self.followers.items()
            if id in isr and progress.start <= offset <= progress.end
        ]

    def low_watermark(self) -> int:
        """Return the lowest log start offset of the live replicas, or -1 while one has not reported its own."""
        starts = (progress.start for id, progress in self.followers.items() if self.alive(id) is not None)
        return min((self.log.start_offset, *starts))

    def oldest_offset(self, own: int) -> int:
        """Return the oldest offset that any replica has, where ``own`` is ours. It is -1 until all have fetched.

        The result may become the high watermark, so it never passes a write that still waits for its replicas.

        An empty log counts with its start offset, because its broker may run without the volume that has the records.
        Only a replica that a reassignment adds is known to have had none.
        """
        adding = self.state.adding
        starts = (
            each.start for id, each in self.followers.items() if not (id in adding and 0 <= each.start == each.end)
        )
        own = min(own, max(self.log.high_watermark, self.epoch_start_offset))
        return min((own, *starts))

    # ---- ISR changes

    def maybe_shrink_isr(self, now: int) -> None:
        """Propose to remove lagging followers from the ISR, or retry a proposal that got no definite response."""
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
        """Emit a proposal for this ISR. It stays ``pending`` until its outcome is known."""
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
        """Handle the controller's response. One to an older proposal is ignored: the metadata brought its outcome."""
        if proposal is not self.pending:
            return
        if isinstance(response, PartitionState):
            state = self.state
            if response.leader_epoch == state.leader_epoch and response.partition_epoch >= state.partition_epoch:
                self.pending = None
                self.state = replace(
                    state, partition_epoch=response.partition_epoch, isr=response.isr, recovering=response.recovering
                )
                self.advance_high_watermark(now)
                self.maybe_expand_isr(now)
        elif response in REJECTED:
            self.pending = None
            self.advance_high_watermark(now)
        elif response not in OUTDATED:
            self.retry = True


def find_divergence(log: ReplicaLog, offset: int, last_fetched_epoch: int) -> DivergingEpoch | None:
    """Return where another log diverges from ``log``, given its end ``offset`` and the epoch of its last batch.

    Return None if it does not diverge, or if that epoch is -1.
    """
    if last_fetched_epoch < 0:
        return None
    epoch, end = log.epochs.end_of(last_fetched_epoch, log.end_offset)
    if epoch < 0:
        return DivergingEpoch(-1, log.end_offset, out_of_range=True)
    return DivergingEpoch(epoch, end) if epoch < last_fetched_epoch or end < offset else None
