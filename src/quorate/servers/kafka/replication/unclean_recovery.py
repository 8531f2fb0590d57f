"""Unclean recovery: a leader that may have lost records compares logs with its followers before it serves.

It was elected because no other replica is known to have all committed records. Yet one of them often does, for example
when all brokers were killed, or this one's files are damaged. If this broker began to lead, that replica would truncate
to the shorter log.

Each follower's Fetch carries the leader epoch and the offset at which its log ends. The replica with the most complete
log takes over. This is the balanced strategy of KIP-966, which Kafka 4.4 does not implement.

A leader that knows that it has lost records does not lead, although Kafka's does. It waits for all other replicas, and
gives way to the most complete one. That one may lack committed records too, so the metadata notes a ``possible_loss``.
If no replica can have the lost records, the partition stays offline, and is ``recovering`` in the metadata. An unclean
election by the operator accepts the loss.

A *rejoined* log was written under a history of the metadata that the operator has given up. That history may have used
the same leader epochs for other records. So such a log leads only if no other kind has records, and it never follows.

The acceptance of a loss is stored in the metadata, and is valid for one leader epoch. It carries over to the next epoch
only if the leader itself names a successor. Empty batches then take the place of the lost offsets. To prove that a
follower has every committed record, a leader would have to consult the controller before it commits a record without a
replica, which would put the controller on the write path.

These states travel in Kafka's own fields. A damaged replica sends AlterPartition with ``leader_recovery_state`` 2, and
a ``new_isr`` that is empty or names its successor. Its repair begins with a Fetch whose log start offset is -1. If its
oldest segments are gone, that field has the base offset of the first remaining one instead. A rejoined log sends
``-3 - epoch`` as its last fetched epoch, and a leader that is serving responds with INCONSISTENT_CLUSTER_ID.
"""

from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.replication.contract import BrokerEpochLookup, ReplicaLog
from quorate.servers.kafka.timings import UNCLEAN_RECOVERY_TIMEOUT


def rejoined_epoch(epoch: int) -> int:
    """Convert between the last leader epoch of a rejoined log and the value in its Fetch, which is below -1."""
    return -3 - epoch


def _rank(epoch: int, end: int) -> tuple[bool, bool, int, int]:
    """Return the sort key of a log among rejoined ones, from the fields of its Fetch."""
    return end > 0, epoch >= -1, max(epoch, rejoined_epoch(epoch)), end


class UncleanRecovery:
    """The state of a leader epoch in which this broker is elected, but does not serve yet.

    With ``yields_ties``, a damaged log gives way to one that ends at the same place.
    """

    def __init__(self, now: int, broker: int, *, yields_ties: bool = True) -> None:
        self._yields_ties = yields_ties
        self._broker = broker
        self._deadline = now + UNCLEAN_RECOVERY_TIMEOUT
        self._ends: dict[int, tuple[int, int, int]] = {}
        """The last leader epoch, the log end offset and the broker epoch of each follower."""

    def on_fetch(self, follower: int, broker_epoch: int, offset: int, last_fetched_epoch: int) -> None:
        """Record where a follower's log ends."""
        self._ends[follower] = (last_fetched_epoch, offset, broker_epoch)

    def is_overdue(self, now: int) -> bool:
        """Return whether the followers that run have had the time to report."""
        return now >= self._deadline

    def may_replace(self, best: int, log: ReplicaLog) -> bool:
        """Return whether the result of ``choose`` is another replica that may have the records which we have lost."""
        return best != self._broker and self._ends[best][1] >= log.expected_end

    def choose(
        self, now: int, state: PartitionState, log: ReplicaLog, alive: BrokerEpochLookup, unclean: bool
    ) -> int | None:
        """Return the broker that should lead, which may be this one, or None while more followers must report.

        ``unclean`` says that the topic or the operator accepts a loss. With it, the wait is always limited by
        ``UNCLEAN_RECOVERY_TIMEOUT``.
        """
        # In this order, a tie passes through all replicas before it returns.
        position = state.replicas.index(self._broker)
        others = state.replicas[position + 1 :] + state.replicas[:position]
        ends = {
            replica: self._ends[replica][:2]
            for replica in others
            if replica in self._ends and self._ends[replica][2] == alive(replica)
        }
        longest = max([log.end_offset, *(end for _, end in ends.values())])
        misses_records = log.incomplete and longest < log.checkpointed_end
        needs_all = (log.lost or log.rejoined or misses_records) and not unclean
        if len(ends) < len(others) and (needs_all or not self.is_overdue(now)):
            return None
        own = (rejoined_epoch(log.last_epoch) if log.rejoined else log.last_epoch, log.end_offset)
        if log.rejoined or (not log.end_offset and any(epoch < -1 for epoch, _ in ends.values())):
            ends = {self._broker: own} | ends
            return max(ends, key=lambda replica: _rank(*ends[replica]))

        def is_better(end: tuple[int, int]) -> bool:
            if end[0] >= state.leader_epoch or end[1] < log.high_watermark:
                return False  # Its epoch is damaged, or it lacks committed records.
            if (log.damaged or log.lost) and end == own:
                return self._yields_ties and not state.loss_accepted
            # A shorter log with a higher epoch may belong to an earlier leader, whose successor committed our older
            # records. That is impossible for the last epoch that had a leader. That epoch is two changes back, because
            # an epoch without a leader lies in between.
            extends = end[1] >= own[1] or end[0] >= state.leader_epoch - 2
            return end > own and (extends or log.incomplete or log.lost)

        better = [replica for replica, end in ends.items() if is_better(end)]
        return max(better, key=ends.__getitem__, default=self._broker)
