"""The replication core of one replica, which leads or follows as the metadata says. Mirrors Kafka's ``Partition``.

The broker drives it as follows:

1. It calls ``state_changed`` when the metadata changes, but only with metadata in which this process is registered.
   Before that, the controller may still mistake it for the process that ran before a crash, whose records may be lost.
2. It calls ``stored`` after each append as the leader, on each ``on_change`` of the log, and after each truncation as a
   follower.
3. On a leader, it calls ``check_append`` before an append, ``on_fetch`` for each follower's Fetch, and ``outcome`` for
   each waiting write with acks=-1.
4. On a follower, it calls ``fetch_position`` for the next Fetch, passes each response to ``on_fetch_response``, and
   performs the returned action. There is no position while part of the log is not stored yet, because a fetch offset
   promises that everything before it is stored. So the follower fetches again after the log's ``on_change``.
5. It calls ``tick`` every ``lag_time / 2``, and when brokers are fenced or unfenced. It calls ``drain`` after every
   call except the checks.
6. It also calls ``tick`` when the log has found damage. A damaged replica asks the controller to remove it from the ISR
   and the eligible leader replicas (ELR), which starts a new leader epoch. Only then does it fetch again, from the end
   of its valid records, and it truncates after the leader has responded. If no other replica may lead, it stays, and
   serves the records that it has.

If the oldest segments of a log are gone, the leader raises its log start offset once every replica has shown that it
lacks them too. A follower without them keeps its other segments meanwhile, and then adopts that offset.
"""

from quorate.servers.kafka.config.replication import ReplicationSettings
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.servers.kafka.replication.contract import (
    BrokerEpochLookup,
    DivergingEpoch,
    Event,
    FetchPosition,
    FollowerAction,
    HighWatermark,
    Poll,
    ProposeIsr,
    Recovered,
    ReplicaLog,
)
from quorate.servers.kafka.replication.isr import LeaderState, find_divergence
from quorate.servers.kafka.replication.unclean_recovery import UncleanRecovery, rejoined_epoch


class Partition:
    """The role and the replication state of this broker's replica of one partition."""

    __slots__ = (
        "_alive",
        "_compared_in",
        "_counted",
        "_leader_high_watermark",
        "_leader_state",
        "_log",
        "_recovery",
        "_released",
        "_report",
        "_unserved_in",
        "_yielded_at",
        "broker",
        "events",
        "leader_epoch",
        "leading",
        "settings",
        "state",
    )

    def __init__(self, broker: int, settings: ReplicationSettings, log: ReplicaLog) -> None:
        """Create the core for the broker with the id ``broker``. ``log.high_watermark`` comes from the checkpoint."""
        self.broker = broker
        self.settings = settings
        self.state: PartitionState | None = None
        """The latest state from the metadata. None before the first ``state_changed``."""
        self.leader_epoch = -1
        """The leader epoch of ``state``."""
        self.leading = False
        """Whether this replica serves as the leader."""
        self._log = log
        self.events: list[Event] = []
        """The events that ``drain`` returns next."""
        self._leader_state: LeaderState | None = None
        self._recovery: UncleanRecovery | None = None
        self._alive: BrokerEpochLookup = lambda broker: None
        self._report: ProposeIsr | None = None
        """The damage report that the controller has not responded to yet."""
        self._released: tuple[int, int] | None = None
        """A leader epoch and an offset: from that epoch on, no leader counts on our records from that offset on."""
        self._compared_in = -1
        """The leader epoch in which the leader compares logs, so that a damaged follower fetches from its real end."""
        self._yielded_at: tuple[int, int] | None = None
        """The last epoch and the end of our log when a recovery last chose another leader."""
        self._unserved_in = -1
        """The leader epoch of the last fetch, if its response showed that the leader cannot serve the records."""
        self._counted = False
        """Whether this process has led or fetched, so that a leader may count on its records."""
        self._leader_high_watermark = 0
        """The leader's high watermark, which may be beyond our log end."""
        log.high_watermark = max(log.start_offset, min(log.high_watermark, log.end_offset))

    def state_changed(self, now: int, state: PartitionState, alive: BrokerEpochLookup) -> bool:
        """Apply new metadata of this partition or of its brokers. New ``settings`` take effect here.

        Returns:
            Whether a new leader epoch has begun. Waiting writes must then fail with NOT_LEADER_OR_FOLLOWER, and a
            follower must fetch from its new leader.
        """
        before = self.state
        if before is not None and state.partition_epoch < before.partition_epoch:
            return False
        self.state, self._alive = state, alive
        changed = before is None or state.leader_epoch != before.leader_epoch
        log = self._log
        self._check_caught_up()
        if changed:
            self.leader_epoch, self.leading = state.leader_epoch, False
            self._leader_high_watermark = 0
            self._leader_state = self._recovery = None
            if state.leader == self.broker:
                # Two replicas that have lost the same records would otherwise choose each other for ever.
                has_yielded = self._yielded_at == (self._log.last_epoch, self._log.end_offset)
                self._recovery = UncleanRecovery(now, self.broker, yields_ties=not has_yielded)
                if not (log.incomplete or log.lost or (state.recovering and not self.settings.unclean)):
                    self._begin_to_lead(now, state)
        elif self._leader_state is not None:
            self._leader_state.alive, self._leader_state.settings = alive, self.settings
            self._leader_state.adopt(now, state)
        self._advance_recovery(now)
        return changed

    def _check_caught_up(self) -> None:
        """Clear the log's ``lost`` flag if the log is repaired, and the metadata shows that it has all records."""
        state, log = self.state, self._log
        if log.lost and state and not (log.damaged or state.recovering) and self.broker in state.isr + state.elr:
            log.caught_up()

    def _begin_to_lead(self, now: int, state: PartitionState) -> None:
        self._recovery, self._counted, self.leading = None, True, True
        self._leader_state = LeaderState(now, self.broker, state, self.settings, self._alive, self._log, self.events)

    def _advance_recovery(self, now: int) -> None:
        """Take the next step of an unclean recovery, or of a damaged replica's removal from the ISR."""
        state, log = self.state, self._log
        if state is None or self._report is not None or not (log.damaged or self._recovery is not None):
            return
        self._skip_missing_head()
        if not log.damaged and self._recovery is None:
            return
        candidates = {*state.isr, *state.elr}
        if self.settings.unclean:
            # The controller would not wait for the inactive candidates, but elect any replica.
            candidates = {
                replica for replica in candidates if replica == self.broker or self._alive(replica) is not None
            }
        if self._recovery is not None and (candidates == {self.broker} or not log.damaged):
            self._recover(now, state, self._recovery)
        elif self.broker in candidates:
            self._released = None
            if len(candidates) > 1:
                self._report_damage(state, ())
        elif self._compared_in == state.leader_epoch:
            self._released = None
        elif not self._counted:
            self._released = (state.leader_epoch, log.repair_offset)
        elif state.leader >= 0 and (self._released is None or self._released[1] != log.repair_offset):
            # The leader may be about to add us, because of a fetch from before the damage was found.
            self._report_damage(state, ())

    def _skip_missing_head(self) -> None:
        """As the leader, give up the oldest records if no replica has their segments."""
        if self._leader_state is not None and (end := self._log.missing_head_end()) >= 0:
            self._skip_to(self._leader_state.oldest_offset(end))

    def _skip_to(self, offset: int) -> None:
        if offset > self._log.start_offset:
            self._log.skip_missing_head(offset)
            self.events += HighWatermark(self._log.high_watermark), Poll()

    def _recover(self, now: int, state: PartitionState, recovery: UncleanRecovery) -> None:
        log, accepted = self._log, self.settings.unclean or state.loss_accepted
        best = recovery.choose(now, state, log, self._alive, accepted)
        if best is not None and log.lost and not (log.rejoined or accepted or recovery.may_replace(best, log)):
            best = None
        if best is None:
            # The metadata must show an unlimited wait, so that the metrics count it and an operator can end it.
            is_stuck = log.lost or (recovery.is_overdue(now) and state.isr == (self.broker,))
            if is_stuck and not (state.recovering or accepted):
                self._report_damage(state, ((self.broker, -1),), lost=True)
            else:
                self.events.append(Poll())
        elif best != self.broker:
            self._yielded_at = log.last_epoch, log.end_offset
            self._report_damage(state, ((best, self._alive(best) or 0),), lost=log.lost and not accepted)
        else:
            if log.incomplete or log.lost:
                log.skip_lost(state.leader_epoch)
                log.accept_loss()
            self._begin_to_lead(now, state)
            self._skip_missing_head()
            self.events.append(Recovered())

    def _report_damage(
        self, state: PartitionState, successor: tuple[tuple[int, int], ...], *, lost: bool = False
    ) -> None:
        self._report = ProposeIsr(successor, state.leader_epoch, state.partition_epoch, damaged=True, lost=lost)
        self.events.append(self._report)

    def moved(self, log: ReplicaLog) -> None:
        """Switch to another log that has the same records, after a move between log directories."""
        self._log = log
        if self._leader_state is not None:
            self._leader_state.log = log
            # The copy has learned its epochs from batches, and the current epoch may have none yet.
            log.epochs.assign(self.leader_epoch, log.end_offset)

    def stored(self, now: int) -> None:
        """Update the high watermark after the log has grown, was truncated, or has more durable records."""
        if self._leader_state is not None:
            self._leader_state.advance_high_watermark(now)
        else:
            self._follow()

    def tick(self, now: int) -> None:
        """Shrink the ISR if followers lag, advance the high watermark, and continue a recovery."""
        if self._leader_state is not None:
            self._leader_state.maybe_shrink_isr(now)
            self._leader_state.advance_high_watermark(now)
        self._advance_recovery(now)

    def drain(self) -> list[Event]:
        """Return the events since the last call."""
        events = self.events.copy()
        self.events.clear()
        return events

    # ---- any role

    @property
    def recovering(self) -> bool:
        """Whether this broker is the elected leader, but still compares its log with those of its followers."""
        return self._recovery is not None

    @property
    def restoring(self) -> bool:
        """Whether this replica copies records that it has lost. It does not while no leader can serve them."""
        state, log = self.state, self._log
        if state is None or state.leader in (-1, self.broker):
            return False
        return (log.lost or log.damaged) and self._unserved_in != state.leader_epoch

    @property
    def replaceable(self) -> bool:
        """Whether another replica leads, or may lead instead of this one."""
        state = self.state
        return state is not None and any(replica != self.broker for replica in (*state.isr, *state.elr))

    @property
    def high_watermark(self) -> int:
        """The end of the committed records. A follower's value lags by one fetch."""
        return self._log.high_watermark

    def check_epoch(self, leader_epoch: int) -> None:
        """Check the leader epoch that a client or follower has sent. -1 always passes.

        Raises:
            KafkaError: FENCED_LEADER_EPOCH if it is older than the local epoch, UNKNOWN_LEADER_EPOCH if it is newer.
        """
        if leader_epoch >= 0:
            ours = self.leader_epoch
            if leader_epoch < ours:
                raise KafkaError(
                    ErrorCode.FENCED_LEADER_EPOCH, f"leader epoch {leader_epoch} is older than the current epoch {ours}"
                )
            if leader_epoch > ours:
                raise KafkaError(ErrorCode.UNKNOWN_LEADER_EPOCH, f"leader epoch {leader_epoch} is not known here yet")

    def check_readable(self, leader_epoch: int) -> None:
        """Check a consumer's read that any replica may serve.

        Raises:
            KafkaError: As ``check_epoch``, or NOT_LEADER_OR_FOLLOWER if we do not lead and our log may lack records.
        """
        self.check_epoch(leader_epoch)
        if self._leader_state is None and (self._recovery is not None or self._log.damaged):
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "this broker's replica is being repaired")

    def check_leader(self, leader_epoch: int = -1) -> None:
        """Check that this replica leads. Raises KafkaError: as ``check_epoch``, then NOT_LEADER_OR_FOLLOWER."""
        self._require_leader(leader_epoch)

    def find_divergence(self, offset: int, last_fetched_epoch: int) -> DivergingEpoch | None:
        """Return where the records that a consumer has read up to ``offset`` diverge from our log, or None.

        ``last_fetched_epoch`` is -1 if the consumer did not send it.
        """
        return find_divergence(self._log, offset, last_fetched_epoch)

    # ---- leader

    def check_append(self, acks: int) -> None:
        """Check that a write may be appended.

        Raises:
            KafkaError: NOT_LEADER_OR_FOLLOWER, or NOT_ENOUGH_REPLICAS if ``acks`` is -1 and the ISR is too small.
        """
        leader_state = self._require_leader()
        if acks == -1 and not leader_state.has_min_isr:
            raise KafkaError(
                ErrorCode.NOT_ENOUGH_REPLICAS,
                f"{len(leader_state.state.isr)} in-sync replicas, need {leader_state.min_isr}",
            )

    def outcome(self, required: int) -> ErrorCode | None:
        """Return the result of an acks=-1 write of this leader epoch that ends before ``required``.

        The result is NONE, NOT_LEADER_OR_FOLLOWER, or None while the write has to wait. It is never
        NOT_ENOUGH_REPLICAS_AFTER_APPEND: while the ISR is too small, the high watermark does not move, and the write
        waits.
        """
        if self._leader_state is None:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        return ErrorCode.NONE if self._log.high_watermark >= required else None

    def on_fetch(
        self,
        now: int,
        follower: int,
        broker_epoch: int,
        fetch_offset: int,
        last_fetched_epoch: int,
        leader_epoch: int,
        log_start: int,
    ) -> DivergingEpoch | None:
        """Handle a follower's Fetch, before the log is read for it. An epoch that the request lacks is -1.

        Returns:
            The divergence, or None if the follower gets the records from ``fetch_offset`` up to our log end.

        Raises:
            KafkaError: As ``check_leader``. UNKNOWN_LEADER_EPOCH if ``follower`` is not a known replica,
                NOT_LEADER_OR_FOLLOWER if another process has that broker's id, LEADER_NOT_AVAILABLE during an unclean
                recovery, INCONSISTENT_CLUSTER_ID if the follower's log has rejoined.
        """
        if self._recovery is not None and leader_epoch == self.leader_epoch:
            if 0 <= log_start <= fetch_offset:  # A repair fetch does not show the follower's log end.
                self._recovery.on_fetch(follower, broker_epoch, fetch_offset, last_fetched_epoch)
                self._advance_recovery(now)
            if self._leader_state is None:
                raise KafkaError(
                    ErrorCode.LEADER_NOT_AVAILABLE, "the leader is still comparing logs with its followers"
                )
        leader_state = self._require_leader(leader_epoch)
        if last_fetched_epoch < -1:
            raise KafkaError(ErrorCode.INCONSISTENT_CLUSTER_ID, "the follower's log is from another history")
        diverging = leader_state.on_fetch(now, follower, broker_epoch, fetch_offset, last_fetched_epoch, log_start)
        if log_start >= fetch_offset and self._log.damaged:
            self.events.append(Poll())  # This follower may be the last to show that it lacks the oldest segments.
        return diverging

    def end_of_epoch(self, epoch: int, leader_epoch: int = -1) -> tuple[int, int]:
        """Return the epoch and end offset for OffsetForLeaderEpoch, or (-1, -1). Raises as ``check_leader``."""
        self._require_leader(leader_epoch)
        return self._log.epochs.end_of(epoch, self._log.end_offset)

    def latest(self, leader_epoch: int = -1) -> int:
        """Return the latest offset for ListOffsets, which is the high watermark.

        Raises:
            KafkaError: As ``check_leader``, or OFFSET_NOT_AVAILABLE while a new leader does not know yet how much is
                committed (KIP-207).
        """
        leader_state = self._require_leader(leader_epoch)
        high_watermark = self._log.high_watermark
        if high_watermark < leader_state.epoch_start_offset:
            raise KafkaError(
                ErrorCode.OFFSET_NOT_AVAILABLE,
                f"the high watermark {high_watermark} has not reached offset {leader_state.epoch_start_offset}, "
                "the start of the leader epoch",
            )
        return high_watermark

    def followers_with(self, offset: int) -> list[tuple[int, int]]:
        """Return the in-sync followers from which a consumer can read ``offset``, each with its log end offset.

        Raises:
            KafkaError: NOT_LEADER_OR_FOLLOWER.
        """
        return self._require_leader().followers_with(offset)

    def low_watermark(self) -> int:
        """Return the lowest log start offset of the live replicas, which DeleteRecords waits for.

        Raises:
            KafkaError: NOT_LEADER_OR_FOLLOWER.
        """
        return self._require_leader().low_watermark()

    def on_alter_partition(self, now: int, proposal: ProposeIsr, response: PartitionState | ErrorCode) -> None:
        """Handle the controller's response to AlterPartition.

        Of a state, only the fields that the response carries are used: the leader epoch, the partition epoch, ``isr``
        and ``recovering``.
        """
        if proposal is self._report:
            self._report = None
            if isinstance(response, PartitionState) and proposal.isr != ((self.broker, -1),):
                self._released = (response.leader_epoch, self._log.repair_offset)
            self.events.append(Poll())
        elif self._leader_state is not None:
            self._leader_state.on_alter_partition(now, proposal, response)
            self.state = self._leader_state.state
            self._advance_recovery(now)

    def _require_leader(self, leader_epoch: int = -1) -> LeaderState:
        if leader_epoch != self.leader_epoch and leader_epoch >= 0:
            self.check_epoch(leader_epoch)
        if self._leader_state is None:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "this broker does not lead the partition")
        return self._leader_state

    # ---- follower

    def fetch_position(self) -> FetchPosition | None:
        """Return the position for the next Fetch.

        Return None if we lead, if there is no leader, or if the log is being truncated or not fully stored yet. A
        damaged log fetches from the end of its valid records, and only once no leader counts on the rest.
        """
        state, log = self.state, self._log
        if state is None or state.leader in (-1, self.broker) or log.durable_offset < log.end_offset:
            return None
        damaged = log.damaged
        if damaged and log.rejoined:
            return FetchPosition(log.end_offset, rejoined_epoch(log.last_epoch), state.leader_epoch)
        repairs = damaged and self._compared_in != state.leader_epoch
        if log.truncating or (repairs and not self._may_repair(log.repair_offset)):
            return None
        self._counted = True
        if repairs:
            offset = log.repair_offset
            return FetchPosition(offset, log.epochs.epoch_of(offset - 1), state.leader_epoch, offset < log.end_offset)
        self._released = None
        return FetchPosition(log.end_offset, log.last_epoch, state.leader_epoch)

    def _may_repair(self, offset: int) -> bool:
        released = self._released
        return released is not None and released[0] <= self.leader_epoch and released[1] == offset

    def on_fetch_response(
        self,
        position: FetchPosition,
        error: ErrorCode,
        high_watermark: int,
        log_start: int,
        diverging: DivergingEpoch | None = None,
    ) -> tuple[FollowerAction, int]:
        """Return the action for our log, and its offset, after the leader's response to a fetch from ``position``."""
        log = self._log
        if self._leader_state is not None or position.leader_epoch != self.leader_epoch or log.truncating:
            return FollowerAction.WAIT, 0
        unserved = error in (ErrorCode.LEADER_NOT_AVAILABLE, ErrorCode.CORRUPT_MESSAGE)
        self._unserved_in = position.leader_epoch if unserved else -1
        if log.damaged:
            return self._on_damaged_fetch_response(position, error, log_start)
        if position.offset != log.end_offset or (error and error != ErrorCode.OFFSET_OUT_OF_RANGE):
            return FollowerAction.WAIT, 0
        if error:
            return self._out_of_range(log_start, diverging)
        if diverging is not None:
            return self._truncate_to(FollowerAction.TRUNCATE, self._common_end(diverging))
        self._leader_high_watermark = high_watermark
        self._follow()
        # A replica with nothing to copy can join the ISR before its repair, so no further metadata may arrive.
        self._check_caught_up()
        return FollowerAction.APPEND, log_start

    def _on_damaged_fetch_response(
        self, position: FetchPosition, error: ErrorCode, log_start: int
    ) -> tuple[FollowerAction, int]:
        if self._log.rejoined:
            return FollowerAction.SET_ASIDE if error == ErrorCode.INCONSISTENT_CLUSTER_ID else FollowerAction.WAIT, 0
        head_end = self._log.missing_head_end() if position.repair else -1
        if error == ErrorCode.LEADER_NOT_AVAILABLE and position.repair:
            self._compared_in = position.leader_epoch
        elif head_end >= 0 and (error == ErrorCode.CORRUPT_MESSAGE or log_start > position.offset):
            # The leader cannot serve the missing segments, so a repair would set the others aside for nothing.
            self._skip_to(min(log_start, head_end))
        elif error in (ErrorCode.NONE, ErrorCode.OFFSET_OUT_OF_RANGE, ErrorCode.CORRUPT_MESSAGE):
            if self._may_repair(position.offset) and position.offset == self._log.repair_offset:
                return self._truncate_to(FollowerAction.REPAIR, position.offset)
            # The leader serves, and counts on our whole log, so the damage must be reported again.
            self._compared_in = -1
            self.events.append(Poll())
        return FollowerAction.WAIT, 0

    def _common_end(self, diverging: DivergingEpoch) -> int:
        """Return the offset up to which our log may match the leader's (KIP-279).

        If we do not have the leader's epoch, this is the end of our last epoch before it. The next fetch then continues
        the search.
        """
        log = self._log
        epoch, end = log.epochs.end_of(diverging.epoch, log.end_offset)
        if epoch != diverging.epoch and epoch >= 0:
            return min(end, log.end_offset)
        return min(diverging.end_offset, log.end_offset) if epoch < 0 else min(end, diverging.end_offset)

    def _out_of_range(self, log_start: int, diverging: DivergingEpoch | None) -> tuple[FollowerAction, int]:
        """Handle OFFSET_OUT_OF_RANGE.

        Either the leader has deleted the requested records, or its log ends before this replica's. In the second case
        it was elected uncleanly, and the records that it lacks are lost.
        """
        if log_start > self._log.end_offset:
            return self._truncate_to(FollowerAction.TRUNCATE_FULLY, log_start)
        if diverging is not None and diverging.end_offset < self._log.end_offset:
            return self._truncate_to(FollowerAction.TRUNCATE, diverging.end_offset)
        return FollowerAction.WAIT, 0

    def _follow(self) -> None:
        """Raise our high watermark to the leader's, up to our log end. It stays if a new leader's is lower."""
        log = self._log
        if self._leader_high_watermark > log.high_watermark < log.end_offset:
            log.high_watermark = min(self._leader_high_watermark, log.end_offset)
            self.events.append(HighWatermark(log.high_watermark))

    def _truncate_to(self, action: FollowerAction, offset: int) -> tuple[FollowerAction, int]:
        """Lower the high watermark for a truncation, so that it does not cover the records that come instead.

        Only an unclean election truncates committed records.
        """
        self._leader_high_watermark = min(self._leader_high_watermark, offset)  # The truncation may end later.
        if action == FollowerAction.TRUNCATE_FULLY or offset < self._log.high_watermark:
            self._log.high_watermark = offset
            self.events.append(HighWatermark(offset))
        return action, offset
