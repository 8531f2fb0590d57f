"""Measures the stages of request processing, for the metrics of Apache ZooKeeper's ServerMetrics.java.

The clock is read once per batch, never per request, and all requests of a batch share its time. Latencies start at a
transaction's timestamp, which comes from the leader's wall clock, so they include clock skew. As in Apache, a negative
latency is dropped.
"""

from collections.abc import Callable

from quorate.common.environment import Environment
from quorate.common.histogram import Histogram
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.consensus.zab.messages import ZabEntry
from quorate.servers.zookeeper.protocol.txns import created_ms
from quorate.servers.zookeeper.server.stats import ServerStats

Done = Callable[[StorageError | None], None]


class StageTimer:
    """Records the durations of prepare, log and commit in a member's statistics."""

    __slots__ = ("_env", "_stats", "preparing", "standalone")

    def __init__(self, env: Environment, stats: ServerStats) -> None:
        self._env = env
        self._stats = stats
        self.standalone = False
        """True on a standalone server, where, as in Apache, no acknowledgement latency is measured."""
        self.preparing = 0
        """The nanoseconds spent preparing the proposals that are not submitted to the log yet."""

    def prepared(self, started_at: int, requests: int, proposals: int) -> None:
        """Record a batch of ``requests`` that started at ``started_at``, of which ``proposals`` were proposed."""
        self.preparing += (self._env.now() - started_at) * proposals // requests

    def committed(self, started_at: int, events: int, commits: int, created: int, leading: bool) -> None:
        """Record a batch of ``events`` that started at ``started_at``, of which ``commits`` were transactions.

        ``created`` is the last transaction's wall-clock time in ms.
        """
        stats = self._stats
        stats.commit_process_time.record((self._env.now() - started_at) * commits // events)
        stats.commit_commit_proc_req_queued.record(commits)
        if leading:
            stats.commit_count += commits
            self._since(created, commits, stats.quorum_ack_latency)
        else:
            stats.learner_commit_received_count += commits
            self._since(created, commits, stats.commit_propagation_latency)

    def logging(self, started_at: int, entries: list[ZabEntry], leading: bool, done: Done) -> Done:
        """Record that ``entries`` were submitted to the log at ``started_at``.

        Return ``done``, wrapped to time the write.
        """
        stats = self._stats
        count = len(entries)
        created = 0 if self.standalone else created_ms(entries[-1].payload)
        if leading:
            stats.prep_process_time.record(self.preparing // count, count)
            self.preparing = 0
        else:
            stats.learner_proposal_received_count += count
            self._since(created, count, stats.proposal_latency)

        def logged(error: StorageError | None) -> None:
            stats.sync_process_time.record((self._env.now() - started_at) // count, count)
            if created:
                self._since(created, count, stats.proposal_ack_creation_latency)
            done(error)

        return logged

    def _since(self, created: int, count: int, histogram: Histogram) -> None:
        latency = self._env.wall_ms() - created
        if latency >= 0:
            histogram.record(latency * MILLISECOND, count)
