"""Measures how long the steps of a member take, for the metrics that Apache ZooKeeper's ServerMetrics.java names.

The clock is read once for a batch, never for a request: all requests of a batch share its time. Latencies count from a
transaction's time, which is the leader's wall clock, so they include the difference of the clocks. A negative latency
is dropped, as in Apache.
"""

from collections.abc import Callable

from quorate.common.environment import MILLISECOND, Environment
from quorate.common.histogram import Histogram
from quorate.consensus.zab.messages import ZabEntry
from quorate.errors import StorageError
from quorate.zookeeper.protocol.txns import created_ms
from quorate.zookeeper.server.stats import ServerStats

Done = Callable[[StorageError | None], None]


class Timings:
    __slots__ = ("_env", "_stats", "preparing", "standalone")

    def __init__(self, env: Environment, stats: ServerStats) -> None:
        self._env = env
        self._stats = stats
        self.standalone = False
        """There are no other members, so that, as in Apache, no acknowledgement is measured."""
        self.preparing = 0
        """Nanoseconds that the proposals took which are not handed to the log yet."""

    def prepared(self, began: int, requests: int, proposals: int) -> None:
        """``requests`` that came together at ``began`` have been looked at; ``proposals`` of them were proposed."""
        self.preparing += (self._env.now() - began) * proposals // requests

    def committed(self, began: int, events: int, commits: int, created: int, leading: bool) -> None:
        """Of the ``events`` handled since ``began``, ``commits`` were transactions, the last one ``created`` (wall ms)."""
        stats = self._stats
        stats.commit_process_time.record((self._env.now() - began) * commits // events)
        stats.commit_commit_proc_req_queued.record(commits)
        if leading:
            stats.commit_count += commits
            self._since(created, commits, stats.quorum_ack_latency)
        else:
            stats.learner_commit_received_count += commits
            self._since(created, commits, stats.commit_propagation_latency)

    def logging(self, began: int, entries: list[ZabEntry], leading: bool, done: Done) -> Done:
        """``entries`` are handed to the log at ``began``; what it must call when they are durable, which calls ``done``."""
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
            stats.sync_process_time.record((self._env.now() - began) // count, count)
            if created:
                self._since(created, count, stats.proposal_ack_creation_latency)
            done(error)

        return logged

    def _since(self, created: int, count: int, histogram: Histogram) -> None:
        latency = self._env.wall_ms() - created
        if latency >= 0:
            histogram.record(latency * MILLISECOND, count)
