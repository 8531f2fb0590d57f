"""The statistics of a member: packets, latencies, and the metrics of Apache's ServerMetrics.java.

On its hot path, the server only updates plain attributes (``stats.packets_received += n``), and records one latency per
batch of requests. Means, quantiles and names are computed on demand. The attributes have Apache's metric names, so
mntr, the admin server and Prometheus need no mapping.

Every reported value is accurate. The metrics of components that Quorate lacks (the response cache, the throttler) are
zero. Metrics that would add work to each request are omitted (docs/servers/operations.md).

Latencies are recorded in nanoseconds and reported in milliseconds, as in Apache.
"""

from typing import NamedTuple

from quorate.common.histogram import Histogram
from quorate.common.time_units import MILLISECOND
from quorate.servers.zookeeper.protocol.constants import Event, Op
from quorate.servers.zookeeper.tree.data_tree import TtlCounts

TIME_SCALE = 1 / MILLISECOND
"""The factor that converts a duration to the milliseconds that ZooKeeper reports."""

QUANTILES = (0.5, 0.95, 0.99, 0.999)

OPS = 128
"""The length of the table of operation counts. Types 0 to 107 index from its start, and -11 to -1 from its end."""


_EMPTY = Histogram()


class BufferStats:
    """The last, minimum and maximum size in bytes, each -1 before the first (BufferStats.java)."""

    __slots__ = ("last", "maximum", "minimum")

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.last = -1
        self.minimum = -1
        self.maximum = -1

    def record(self, size: int) -> None:
        self.last = size
        if size > self.maximum:
            self.maximum = size
        if size < self.minimum or self.minimum < 0:
            self.minimum = size

    def __str__(self) -> str:
        return f"{self.last}/{self.minimum}/{self.maximum}"


class Summary(NamedTuple):
    """A histogram and its metric name. ``scale`` converts recorded values to reported ones."""

    name: str
    histogram: Histogram
    scale: float


COUNTERS = (
    "bytes_received_count",
    "cnxn_closed_without_zk_server_running",
    "commit_count",
    "connection_drop_count",
    "connection_rejected",
    "connection_request_count",
    "connection_revalidate_count",
    "diff_count",
    "digest_mismatches_count",
    "large_requests_rejected",
    "learner_commit_received_count",
    "learner_proposal_received_count",
    "looking_count",
    "proposal_count",
    "request_throttle_wait_count",
    "response_bytes",
    "restore_error_count",
    "restore_rate_limited_count",
    "revalidate_count",
    "sessionless_connections_expired",
    "snap_count",
    "snapshot_error_count",
    "snapshot_rate_limited_count",
    "stale_replies",
    "stale_sessions_expired",
    "unsuccessful_handshake",
    "watch_bytes",
)
"""The counters, each an attribute of ServerStats."""

UNUSED_COUNTERS = (
    "add_dead_watcher_stall_time",
    "dead_watchers_cleared",
    "dead_watchers_queued",
    "ensemble_auth_fail",
    "ensemble_auth_skip",
    "ensemble_auth_success",
    "insecure_admin_count",
    "quit_leading_due_to_disloyal_voter",
    "requests_not_forwarded_to_commit_processor",
    "response_packet_cache_hits",
    "response_packet_cache_misses",
    "response_packet_get_children_cache_hits",
    "response_packet_get_children_cache_misses",
    "skip_learner_request_to_next_processor_count",
    "stale_requests",
    "stale_requests_dropped",
    "throttled_ops",
    "tls_handshake_exceeded",
    "unrecoverable_error_count",
)
"""Apache's counters of events that never happen in Quorate."""

LATENCIES = (
    "close_session_prep_time",
    "commit_process_time",
    "commit_propagation_latency",
    "dbinittime",
    "election_time",
    "follower_sync_time",
    "fsynctime",
    "jvm_pause_time_ms",
    "leader_unavailable_time",
    "observer_sync_time",
    "prep_process_time",
    "proposal_ack_creation_latency",
    "proposal_latency",
    "quorum_ack_latency",
    "read_commitproc_time_ms",
    "read_final_proc_time_ms",
    "restore_time",
    "snapshottime",
    "sync_process_time",
    "unavailable_time",
    "updatelatency",
)
"""The histograms of nanoseconds.

jvm_pause_time_ms has the pauses of the event loop. A read counts in read_commitproc_time_ms if it waited for a write of
its client, and otherwise in read_final_proc_time_ms.
"""

COMBINED = ("propagation_latency", "readlatency")
"""The latency histograms that are merged from others on demand."""

AMOUNTS = (
    "commit_commit_proc_req_queued",
    "node_changed_watch_count",
    "node_children_watch_count",
    "node_created_watch_count",
    "node_deleted_watch_count",
    "startup_txns_loaded",
    "sync_processor_batch_size",
)
"""The histograms of plain numbers. sync_processor_batch_size is the number of transactions per fsync."""

ALIASES = {
    "startup_snap_load_time": "dbinittime",
    "sync_processor_queue_flush_time_ms": "fsynctime",
    "sync_processor_queue_size": "sync_processor_batch_size",
    "write_batch_time_in_commit_processor": "commit_process_time",
    "write_commitproc_time_ms": "updatelatency",
}
"""Maps Apache's summaries to the histograms that have the same values in Quorate.

The values are the same because everything that is queued goes into the next batch.
"""

UNUSED_SUMMARIES = (
    "connection_token_deficit",
    "dead_watchers_cleaner_latency",
    "learner_request_processor_queue_size",
    "netty_queued_buffer_capacity",
    "om_commit_process_time_ms",
    "om_proposal_process_time_ms",
    "prep_processor_queue_size",
    "prep_processor_queue_time_ms",
    "request_throttle_queue_time_ms",
    "socket_closing_time",
    "time_waiting_empty_pool_in_commit_processor_read_ms",
)
"""Apache's summaries of queues and components that Quorate does not have."""


class ServerStats:
    """All statistics of one member, since its start or the last ``reset``."""

    __slots__ = (
        *COUNTERS,
        *LATENCIES,
        *AMOUNTS,
        "auth_failed_count",
        "client_response_size",
        "fired",
        "fsync_threshold_exceed_count",
        "ops",
        "packets_received",
        "packets_sent",
        "proposal_size",
        "ttl_counts",
    )

    def __init__(self) -> None:
        self.packets_received = 0
        self.packets_sent = 0
        self.auth_failed_count = 0
        self.fsync_threshold_exceed_count = 0
        """The number of fsyncs that took longer than fsync.warningthresholdms."""
        self.ops = [0] * OPS
        """The number of requests of each type, indexed by ``zookeeper.protocol.constants.Op``."""
        self.client_response_size = BufferStats()
        self.proposal_size = BufferStats()
        self.ttl_counts = TtlCounts()

        self.bytes_received_count = 0
        self.cnxn_closed_without_zk_server_running = 0
        self.commit_count = 0
        self.connection_drop_count = 0
        self.connection_rejected = 0
        self.connection_request_count = 0
        self.connection_revalidate_count = 0
        self.diff_count = 0
        self.digest_mismatches_count = 0
        self.large_requests_rejected = 0
        self.learner_commit_received_count = 0
        self.learner_proposal_received_count = 0
        self.looking_count = 0
        self.proposal_count = 0
        self.request_throttle_wait_count = 0
        self.response_bytes = 0
        self.restore_error_count = 0
        self.restore_rate_limited_count = 0
        self.revalidate_count = 0
        self.sessionless_connections_expired = 0
        self.snap_count = 0
        self.snapshot_error_count = 0
        self.snapshot_rate_limited_count = 0
        self.stale_replies = 0
        self.stale_sessions_expired = 0
        self.unsuccessful_handshake = 0
        """The number of TLS handshakes in which a client was rejected."""
        self.watch_bytes = 0

        self.close_session_prep_time = Histogram()
        self.commit_process_time = Histogram()
        self.commit_propagation_latency = Histogram()
        self.dbinittime = Histogram()
        self.election_time = Histogram()
        self.follower_sync_time = Histogram()
        self.fsynctime = Histogram()
        self.jvm_pause_time_ms = Histogram()
        self.leader_unavailable_time = Histogram()
        self.observer_sync_time = Histogram()
        self.prep_process_time = Histogram()
        self.proposal_ack_creation_latency = Histogram()
        self.proposal_latency = Histogram()
        self.quorum_ack_latency = Histogram()
        self.read_commitproc_time_ms = Histogram()
        self.read_final_proc_time_ms = Histogram()
        self.restore_time = Histogram()
        self.snapshottime = Histogram()
        self.sync_process_time = Histogram()
        self.unavailable_time = Histogram()
        self.updatelatency = Histogram()

        self.commit_commit_proc_req_queued = Histogram()
        self.node_changed_watch_count = Histogram()
        self.node_children_watch_count = Histogram()
        self.node_created_watch_count = Histogram()
        self.node_deleted_watch_count = Histogram()
        self.startup_txns_loaded = Histogram()
        self.sync_processor_batch_size = Histogram()

        self.fired: dict[int, Histogram] = {
            Event.CREATED: self.node_created_watch_count,
            Event.DELETED: self.node_deleted_watch_count,
            Event.DATA_CHANGED: self.node_changed_watch_count,
            Event.CHILDREN_CHANGED: self.node_children_watch_count,
        }
        """The histograms of the number of watchers per event, by event type."""

    def reset(self) -> None:
        """Reset all statistics, including the proposal sizes, as srst does."""
        for name in COUNTERS:
            setattr(self, name, 0)
        for name in LATENCIES + AMOUNTS:
            getattr(self, name).reset()
        self.packets_received = 0
        self.packets_sent = 0
        self.auth_failed_count = 0
        self.fsync_threshold_exceed_count = 0
        # Reset in place, because the server may hold a reference to the list.
        self.ops[:] = [0] * OPS
        self.client_response_size.reset()
        self.proposal_size.reset()
        self.ttl_counts.created = self.ttl_counts.deleted = 0

    # ---- reading

    @property
    def readlatency(self) -> Histogram:
        """The latencies of all reads."""
        return self.read_commitproc_time_ms.merged(self.read_final_proc_time_ms)

    @property
    def propagation_latency(self) -> Histogram:
        """The latencies until a transaction was committed on this member, as leader or learner."""
        return self.quorum_ack_latency.merged(self.commit_propagation_latency)

    def counters(self) -> list[tuple[str, int]]:
        counted = [(name, getattr(self, name)) for name in COUNTERS]
        counted += [
            ("prep_processor_request_queued", self.proposal_count),
            ("request_commit_queued", self.commit_commit_proc_req_queued.total),
            ("sync_processor_request_queued", self.sync_processor_batch_size.total),
            ("ttl_node_created_count", self.ttl_counts.created),
            ("ttl_node_deleted_count", self.ttl_counts.deleted),
        ]
        return counted + [(name, 0) for name in UNUSED_COUNTERS]

    def summaries(self) -> list[Summary]:
        measured = [Summary(name, getattr(self, name), TIME_SCALE) for name in (*LATENCIES, *COMBINED)]
        measured += [Summary(name, getattr(self, name), 1) for name in AMOUNTS]
        by_name = {summary.name: summary for summary in measured}
        measured += [by_name[other]._replace(name=name) for name, other in ALIASES.items()]
        return measured + [Summary(name, _EMPTY, TIME_SCALE) for name in UNUSED_SUMMARIES]

    def op_counts(self) -> list[tuple[str, int]]:
        """Return Apache's op_count metrics, followed by the total."""
        ops = self.ops
        counts = [(f"op_count_{name}", sum([ops[op] for op in types])) for name, types in OP_COUNTS.items()]
        return [*counts, ("op_count_total", sum(ops))]

    def min_latency_ms(self) -> int:
        """Return the minimum latency of all requests, in whole ms."""
        return int(
            min([latencies.minimum for latencies in self._requests() if latencies.count], default=0) * TIME_SCALE
        )

    def max_latency_ms(self) -> int:
        return int(max([latencies.maximum for latencies in self._requests()]) * TIME_SCALE)

    def avg_latency_ms(self) -> float:
        """Return the mean latency of all requests, in ms with four decimals."""
        count = sum([latencies.count for latencies in self._requests()])
        total = sum([latencies.total for latencies in self._requests()])
        return round(total * TIME_SCALE / count, 4) if count else 0.0

    def _requests(self) -> tuple[Histogram, ...]:
        return self.read_commitproc_time_ms, self.read_final_proc_time_ms, self.updatelatency


OP_COUNTS: dict[str, tuple[Op, ...]] = {
    "add_watch": (Op.ADD_WATCH,),
    "check": (Op.CHECK,),
    "check_watches": (Op.CHECK_WATCHES,),
    "close_session": (Op.CLOSE_SESSION,),
    "create": (Op.CREATE, Op.CREATE2, Op.CREATE_TTL, Op.CREATE_CONTAINER),
    "create_session": (Op.CREATE_SESSION,),
    "delete": (Op.DELETE, Op.DELETE_CONTAINER),
    "exists": (Op.EXISTS,),
    "get_acl": (Op.GET_ACL,),
    "get_all_children_number": (Op.GET_ALL_CHILDREN_NUMBER,),
    "get_children": (Op.GET_CHILDREN, Op.GET_CHILDREN2),
    "get_data": (Op.GET_DATA,),
    "get_ephemerals": (Op.GET_EPHEMERALS,),
    "multi": (Op.MULTI,),
    "multi_read": (Op.MULTI_READ,),
    "ping": (Op.PING,),
    "reconfig": (Op.RECONFIG,),
    "remove_watches": (Op.REMOVE_WATCHES,),
    "set_acl": (Op.SET_ACL,),
    "set_data": (Op.SET_DATA,),
    "set_watches": (Op.SET_WATCHES, Op.SET_WATCHES2),
    "sync": (Op.SYNC,),
    "who_am_i": (Op.WHO_AM_I,),
}


class ConnectionStats:
    """The statistics of one connection. Call ``record`` once per batch of requests.

    Times are in nanoseconds on the environment's clock. Before the first request, ``last_cxid`` and ``last_zxid`` are
    -1, and ``last_op`` is 0.
    """

    __slots__ = (
        "last_cxid",
        "last_latency",
        "last_op",
        "last_response",
        "last_zxid",
        "latency_count",
        "latency_max",
        "latency_min",
        "latency_total",
        "received",
        "sent",
    )

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Reset the statistics, as crst does."""
        self.received = 0
        self.sent = 0
        self.last_op = 0
        self.last_cxid = -1
        self.last_zxid = -1
        self.last_response = 0
        self.last_latency = 0
        self.latency_min = 0
        self.latency_max = 0
        self.latency_total = 0
        self.latency_count = 0

    def record(self, op: int, cxid: int, zxid: int, now: int, latency_ns: int, count: int = 1) -> None:
        """Record ``count`` replies at ``now``. ``op``, ``cxid`` and ``zxid`` are those of the last one."""
        if cxid >= 0:
            # Pings and other internal requests have negative cxids, and are not reported.
            self.last_cxid = cxid
        self.last_op = op
        self.last_zxid = zxid
        self.last_response = now
        self.last_latency = latency_ns
        if latency_ns > self.latency_max:
            self.latency_max = latency_ns
        if latency_ns < self.latency_min or not self.latency_count:
            self.latency_min = latency_ns
        self.latency_total += latency_ns * count
        self.latency_count += count


OPERATIONS: dict[int, str] = {
    Op.PING: "PING",
    Op.CREATE_SESSION: "SESS",
    Op.MULTI: "MULT",
    Op.MULTI_READ: "MLTR",
    Op.CREATE: "CREA",
    Op.CREATE2: "CREA",
    Op.CREATE_TTL: "CREA",
    Op.CREATE_CONTAINER: "CREA",
    Op.DELETE: "DELE",
    Op.DELETE_CONTAINER: "DELE",
    Op.SET_DATA: "SETD",
    Op.RECONFIG: "RECO",
    Op.SET_ACL: "SETA",
    Op.CLOSE_SESSION: "CLOS",
    Op.SYNC: "SYNC",
    Op.CHECK: "CHEC",
    Op.EXISTS: "EXIS",
    Op.GET_DATA: "GETD",
    Op.SET_WATCHES: "SETW",
    Op.SET_WATCHES2: "STW2",
    Op.ADD_WATCH: "ADDW",
    Op.GET_ACL: "GETA",
    Op.GET_CHILDREN: "GETC",
    Op.GET_CHILDREN2: "GETC",
    Op.GET_ALL_CHILDREN_NUMBER: "GETACN",
    Op.CHECK_WATCHES: "CHKW",
    Op.REMOVE_WATCHES: "REMW",
    Op.WHO_AM_I: "HOMI",
    Op.GET_EPHEMERALS: "GETE",
}
"""The names that cons prints for a connection's last operation.

It prints "NA" for other operations, and before the first request.
"""
