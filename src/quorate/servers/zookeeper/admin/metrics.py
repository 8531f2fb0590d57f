"""The member's metrics, for mntr, the AdminServer and Prometheus.

The names are Apache ZooKeeper's where it has them: gauges from registerMetrics in ZooKeeperServer and
LeaderZooKeeperServer, and counters and summaries from ServerMetrics.java. Apache's Prometheus provider omits the
``_total`` suffix that the text format requires of counters, so these are exported as untyped. Our own metrics start
with ``quorate_``, and process metrics have the standard Prometheus names.
"""

from collections.abc import Iterator

from quorate.common import internal_errors
from quorate.common.metrics import CONTENT_TYPE, Family, encode, gauge, labelled, labels, process_families, ready_gauge
from quorate.common.net.http.message import Request, Response, method_not_allowed, not_found
from quorate.servers.consensus.zab.configuration import PeerType
from quorate.servers.zookeeper.admin.member_status import MemberStatus
from quorate.servers.zookeeper.server.stats import QUANTILES, TIME_SCALE, Summary
from quorate.servers.zookeeper.server.status import VERSION, Role

PEER_STATES = {
    Role.LEADER: "leading",
    Role.FOLLOWER: "following",
    Role.OBSERVER: "observing",
    Role.LOOKING: "looking",
    Role.READ_ONLY: "looking",
}

Number = int | float

_SCRAPED_QUANTILES = sorted({0.9, *QUANTILES})
"""The exported quantiles: those of Apache's Prometheus provider (0.5, 0.9, 0.99) and those of mntr."""


def gauges(view: MemberStatus) -> list[tuple[str, Number]]:
    """Return the current gauges under Apache's names. The member must be serving."""
    stats = view.stats
    process = view.process()
    response = stats.client_response_size
    values: list[tuple[str, Number]] = [
        ("ephemerals_count", view.ephemerals_count()),
        ("num_alive_connections", view.connection_count()),
        ("avg_latency", stats.avg_latency_ms()),
        ("outstanding_requests", view.outstanding_requests()),
        ("znode_count", view.node_count()),
        ("global_sessions", len(view.sessions())),
        ("non_mtls_remote_conn_count", 0),
        ("last_client_response_size", response.last),
        ("packets_sent", stats.packets_sent),
        ("packets_received", stats.packets_received),
        ("max_client_response_size", response.maximum),
        ("connection_drop_probability", 0.0),
        ("watch_count", view.watch_count()),
        ("auth_failed_count", stats.auth_failed_count),
        ("min_latency", stats.min_latency_ms()),
        ("max_file_descriptor_count", process.max_files),
        ("approximate_data_size", view.data_size()),
        ("open_file_descriptor_count", process.open_files),
        ("local_sessions", view.local_session_count()),
        ("uptime", view.uptime_ms()),
        ("max_latency", stats.max_latency_ms()),
        ("outstanding_tls_handshake", 0),
        ("min_client_response_size", response.minimum),
        ("non_mtls_local_conn_count", 0),
        ("fsync_threshold_exceed_count", stats.fsync_threshold_exceed_count),
    ]
    ensemble = view.ensemble()
    if ensemble:
        voters = {member.id for member in ensemble if member.peer_type is not PeerType.OBSERVER}
        values.append(("quorum_size", len(voters)))
        if view.role == Role.LEADER:
            values += _leader_gauges(view, voters)
    return values


def _leader_gauges(view: MemberStatus, voters: set[int]) -> list[tuple[str, Number]]:
    learners = view.learners()
    synced = [learner for learner in learners if learner.synced]
    followers = [learner for learner in synced if not learner.observer]
    voting = sum(learner.sid in voters for learner in followers)
    proposal = view.stats.proposal_size
    return [
        ("learners", len(learners)),
        ("synced_followers", len(followers)),
        ("synced_non_voting_followers", len(followers) - voting),
        ("synced_observers", len(synced) - len(followers)),
        ("pending_syncs", view.pending_syncs()),
        ("leader_uptime", view.leader_uptime_ms()),
        ("last_proposal_size", proposal.last),
        ("max_proposal_size", proposal.maximum),
        ("min_proposal_size", proposal.minimum),
    ]


def monitor(view: MemberStatus) -> list[tuple[str, Number | str]]:
    """Return the lines of mntr in order, without the prefix. The member must be serving.

    No value is NaN, because NaN would break parsers.
    """
    values: list[tuple[str, Number | str]] = [("version", VERSION), ("server_state", view.role.value)]
    if view.phase is not None:
        values.append(("peer_state", f"{PEER_STATES.get(view.role, view.role.value)} - {view.phase.value}"))
    values += gauges(view)
    values += view.stats.counters()
    values += view.stats.op_counts()
    for summary in view.stats.summaries():
        values += _monitor_summary(summary)
    return values


def _monitor_summary(summary: Summary) -> list[tuple[str, Number]]:
    name, histogram, scale = summary
    values: list[tuple[str, Number]] = [
        (f"avg_{name}", round(histogram.mean() * scale, 4)),
        (f"min_{name}", int(histogram.minimum * scale)),
        (f"max_{name}", int(histogram.maximum * scale)),
        (f"cnt_{name}", histogram.count),
        (f"sum_{name}", int(histogram.total * scale)),
    ]
    if scale == TIME_SCALE:
        # 0.999 becomes p999.
        values += [(f"p{str(q)[2:].ljust(2, '0')}_{name}", int(histogram.quantile(q) * scale)) for q in QUANTILES]
    return values


def _families(view: MemberStatus) -> Iterator[Family]:
    stats = view.stats
    if view.serving:
        for name, value in gauges(view):
            yield _family(name, "gauge", value)
        zxid = view.last_zxid()
        yield gauge("quorate_zab_epoch", "The epoch of the member's last zxid", zxid >> 32)
        yield gauge("quorate_zab_counter", "The counter of the member's last zxid", zxid & 0xFFFFFFFF)
    for name, value in stats.counters() + stats.op_counts():
        yield _family(name, "untyped", value)
    for summary in stats.summaries():
        yield _summary_family(summary)
    roles = [({"role": role.value}, role == view.role) for role in Role]
    yield labelled("quorate_role", "1 for the role the member has, 0 for the others", "gauge", roles)
    yield ready_gauge(not view.health().problem)
    yield internal_errors.metric()
    yield from process_families(view.process())


def _family(name: str, kind: str, value: Number) -> Family:
    return labelled(name, name, kind, [({}, value)])


def _summary_family(summary: Summary) -> Family:
    name, histogram, scale = summary
    samples: list[tuple[str, Number]] = []
    for quantile in _SCRAPED_QUANTILES:
        # In Prometheus, a quantile without samples is NaN.
        value = histogram.quantile(quantile) * scale if histogram.count else float("nan")
        samples.append((labels(quantile=quantile), value))
    samples += [("_count", histogram.count), ("_sum", histogram.total * scale)]
    return Family(name, "summary", name, samples)


def exposition(view: MemberStatus) -> bytes:
    """Return the metrics in Prometheus' text format. A member that is not serving omits the state gauges."""
    return encode(_families(view))


class MetricsEndpoint:
    """The router of a port that serves only /metrics (metricsProvider.httpPort)."""

    def __init__(self, view: MemberStatus) -> None:
        self._view = view

    def __call__(self, request: Request) -> Response:
        if request.path not in ("/metrics", "/metrics/"):
            return not_found()
        if request.method != "GET":
            return method_not_allowed("GET, HEAD")
        return Response(200, exposition(self._view), CONTENT_TYPE)
