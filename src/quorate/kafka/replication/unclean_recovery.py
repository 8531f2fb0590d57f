"""Unclean recovery: a leader that may have lost records compares logs with its followers before it serves.

It was elected because no other replica is known to have all committed records. Yet one of them often has: all brokers
were killed, or this one's files are damaged. If it began to lead, that replica would truncate to its shorter log.

Each follower's Fetch carries the leader epoch and the offset at which its log ends. The replica with the most complete
log takes over. This is the balanced strategy of KIP-966, which Kafka 4.4 does not implement.
"""

from typing import Final

from quorate.kafka.metadata.partition_state import PartitionState
from quorate.kafka.replication.contract import BrokerEpochLookup, ReplicaLog

TIMEOUT: Final = 5_000_000_000
"""Nanoseconds that a leader waits for absent replicas, unless it knows that it has lost records."""


class UncleanRecovery:
    """One leader epoch in which this broker leads, but does not serve yet."""

    __slots__ = ("_broker", "_deadline", "_ends")

    def __init__(self, now: int, broker: int) -> None:
        self._broker = broker
        self._deadline = now + TIMEOUT
        self._ends: dict[int, tuple[int, int, int]] = {}
        """By follower: the last leader epoch and the end offset of its log, and its broker epoch."""

    def on_fetch(self, follower: int, broker_epoch: int, offset: int, last_fetched_epoch: int) -> None:
        self._ends[follower] = (last_fetched_epoch, offset, broker_epoch)

    def choose(
        self, now: int, state: PartitionState, log: ReplicaLog, alive: BrokerEpochLookup, unclean: bool
    ) -> int | None:
        """The broker that is to lead, which may be this one; None while more followers have to be heard.

        ``unclean`` is the topic's ``unclean.leader.election.enable``: with it, no replica is awaited for long.
        """
        others = [replica for replica in state.replicas if replica != self._broker]
        ends = {
            replica: self._ends[replica][:2]
            for replica in others
            if replica in self._ends and self._ends[replica][2] == alive(replica)
        }
        if len(ends) < len(others) and (now < self._deadline or (log.incomplete and not unclean)):
            return None
        own = (log.last_epoch, log.end_offset)

        def is_better(end: tuple[int, int]) -> bool:
            if end[0] >= state.leader_epoch or end[1] < log.high_watermark:
                return False  # its epoch is damaged, or it lacks records that were committed
            if log.damaged and end == own:
                return True
            # A shorter log of a higher epoch may be of a leader before us, whose successor committed our older records.
            # That cannot be so for the last epoch that had a leader: two changes ago, by way of no leader at all.
            extends = end[1] >= own[1] or end[0] >= state.leader_epoch - 2
            return end > own and (extends or log.incomplete)

        better = [replica for replica, end in ends.items() if is_better(end)]
        return max(better, key=ends.__getitem__, default=self._broker)
