"""A broker's metrics: kafka.server, kafka.network, kafka.log, kafka.cluster and kafka.coordinator.group."""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.metrics import Family, Number, counter, gauge, labels
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.coordinator.group.classic.rebalance import (
    COMPLETING_REBALANCE,
    DEAD,
    EMPTY,
    PREPARING_REBALANCE,
    STABLE,
)
from quorate.servers.kafka.network.counters import FETCH_CONSUMER, FETCH_FOLLOWER, BrokerTopicMetrics, RequestTimes
from quorate.servers.kafka.protocol import Api

if TYPE_CHECKING:
    from quorate.servers.kafka.log.partition import PartitionLog
    from quorate.servers.kafka.network.socket_server import SocketServer
    from quorate.servers.kafka.node import Broker
    from quorate.servers.kafka.replication.partition import Partition

_QUANTILES: Final = ("0.50", "0.75", "0.95", "0.98", "0.99", "0.999")
_KINDS: Final = {FETCH_CONSUMER: "FetchConsumer", FETCH_FOLLOWER: "FetchFollower"}
_STARTING, _RUNNING = 1, 3
"""Values of Kafka's ``BrokerState``."""
_IDLE_WINDOW_MIN: Final = 1 * SECOND

_TRAFFIC: Final = (
    ("messagesin", "messages_in", "Records appended by this broker as a leader"),
    ("bytesin", "bytes_in", "Bytes appended by this broker as a leader"),
    ("bytesout", "bytes_out", "Bytes that consumers fetched"),
    ("totalproducerequests", "produces", "Produce requests, once for each partition in them"),
    ("failedproducerequests", "failed_produces", "Produce requests that failed, once for each partition"),
    ("totalfetchrequests", "fetches", "Partition polls for Fetch requests"),
    ("failedfetchrequests", "failed_fetches", "Partition reads for Fetch requests that failed"),
)
_REPLICATION: Final = (
    ("replicationbytesin", "replicated_in", "Bytes fetched from leaders"),
    ("replicationbytesout", "replicated_out", "Bytes that followers fetched"),
)
_GROUPS: Final = (
    ("preparingrebalance", PREPARING_REBALANCE),
    ("completingrebalance", COMPLETING_REBALANCE),
    ("stable", STABLE),
    ("empty", EMPTY),
    ("dead", DEAD),
)


class IdleRatio:
    """The fraction of time in which the event loop was idle, measured between scrapes at least one second apart."""

    def __init__(self, env: Environment, busy: Callable[[], float]) -> None:
        self._env = env
        self._busy = busy
        self._at, self._spent = env.now(), busy()
        self._share = 1.0

    def share(self) -> float:
        now, spent = self._env.now(), self._busy()
        passed = now - self._at
        if passed >= _IDLE_WINDOW_MIN:
            self._share = max(1 - (spent - self._spent) * 1000 * MILLISECOND / passed, 0.0)
            self._at, self._spent = now, spent
        return self._share


def families(broker: Broker, idle: IdleRatio) -> Iterator[Family | None]:
    """Yield the broker's metric families. None marks a unit of work without output, so that a scrape can pause."""
    yield from _topics(broker)
    yield from _replicas(broker)
    yield from _requests(broker.connections.times)
    yield from _connections(broker.connections)
    yield from _groups(broker)
    state = _RUNNING if broker.connections.serving else _STARTING
    yield gauge("kafka_server_kafkaserver_brokerstate", "1: starting, 3: running", state)
    share = idle.share()
    for name in (
        "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
        "kafka_network_socketserver_networkprocessoravgidle_percent",
        "kafka_network_socketserver_networkprocessoravgidlepercent",
    ):
        yield gauge(name, "Fraction of time in which the event loop is idle, from 0 to 1", share)


def _topics(broker: Broker) -> Iterator[Family]:
    traffic = broker.replicas.traffic
    topics = [(labels(topic=name), of) for name, of in traffic.topics.items()]
    total = ("", traffic.sum())
    prefix = "kafka_server_brokertopicmetrics_"
    for name, attribute, text in _TRAFFIC:
        yield Family(f"{prefix}{name}_total", "counter", text, _read([total, *topics], attribute))
    for name, attribute, text in _REPLICATION:
        yield Family(f"{prefix}{name}_total", "counter", text, _read([total], attribute))


def _read(rows: Iterable[tuple[str, BrokerTopicMetrics]], attribute: str) -> Iterator[tuple[str, Number]]:
    return ((rest, getattr(traffic, attribute)) for rest, traffic in rows)


class _LeaderStats(NamedTuple):
    """The replication state of a partition that this broker leads."""

    replicas: int
    in_sync: int
    under_replicated: bool
    under_minimum: bool
    at_minimum: bool
    moving: bool


class _Row(NamedTuple):
    """One replica. ``led`` is None if another broker leads it."""

    labels: str
    log: PartitionLog
    led: _LeaderStats | None


def _leader_stats(partition: Partition) -> _LeaderStats | None:
    state = partition.state
    if state is None or not partition.leading:
        return None
    replicas, in_sync = len(state.replicas), len(state.isr)
    minimum = min(partition.settings.min_insync_replicas, replicas)
    behind = in_sync < replicas - len(state.adding)
    moving = bool(state.adding or state.removing)
    return _LeaderStats(replicas, in_sync, behind, in_sync < minimum, in_sync == minimum, moving)


def _replicas(broker: Broker) -> Iterator[Family | None]:
    replicas = broker.replicas
    rows = []
    for replica in [*replicas.all.values()]:
        log = replica.log
        rows.append(_Row(labels(partition=log.partition, topic=log.topic), log, _leader_stats(replica.partition)))
        yield None
    led = [(row, row.led) for row in rows if row.led is not None]
    offline = [directory for directory in broker.directories if directory.offline]
    prefix = "kafka_server_replicamanager_"
    for name, text, value in (
        ("partitioncount", "Replicas on this broker", len(rows)),
        ("leadercount", "Partitions that this broker leads", len(led)),
        ("underreplicatedpartitions", "Led partitions with replicas out of sync", sum(of[2] for _, of in led)),
        ("underminisrpartitioncount", "Led partitions below min.insync.replicas", sum(of[3] for _, of in led)),
        ("atminisrpartitioncount", "Led partitions at min.insync.replicas", sum(of[4] for _, of in led)),
        ("reassigningpartitions", "Led partitions that are being reassigned", sum(of[5] for _, of in led)),
        ("offlinereplicacount", "Replicas in failed log directories", sum(len(each.logs) for each in offline)),
    ):
        yield gauge(f"{prefix}{name}", text, value)
    yield counter(f"{prefix}isrshrinks_total", "ISR shrinks", replicas.isr_shrinks)
    yield counter(f"{prefix}isrexpands_total", "ISR expansions", replicas.isr_expands)
    yield counter(f"{prefix}failedisrupdates_total", "Failed ISR updates", replicas.isr_failures)
    yield gauge("kafka_log_logmanager_offlinelogdirectorycount", "Log directories that failed", len(offline))
    damaged = sum(row.log.damaged for row in rows)
    yield gauge("quorate_kafka_damaged_replicas", "Replicas on this broker whose files are damaged", damaged)
    scrubbers = [directory.scrubber for directory in broker.directories]
    scrubbed, passes = sum(each.bytes_read for each in scrubbers), sum(each.passes for each in scrubbers)
    yield counter("quorate_kafka_scrubbed_bytes_total", "Bytes that the scrubber has verified", scrubbed)
    yield counter("quorate_kafka_scrubber_passes_total", "Passes of the scrubber through a log directory", passes)
    yield from _logs(rows)
    yield from _partitions(led)


def _logs(rows: Iterable[_Row]) -> Iterator[Family]:
    reads: tuple[tuple[str, str, Callable[[PartitionLog], int]], ...] = (
        ("size", "Size of the log in bytes", lambda log: log.segments.size),
        ("logstartoffset", "Log start offset", lambda log: log.start_offset),
        ("logendoffset", "Log end offset", lambda log: log.end_offset),
        ("numlogsegments", "Segments of the log", lambda log: len(log.segments.all)),
    )
    for name, text, read in reads:
        yield Family(f"kafka_log_log_{name}", "gauge", text, ((row.labels, read(row.log)) for row in rows))


def _partitions(led: Iterable[tuple[_Row, _LeaderStats]]) -> Iterator[Family]:
    prefix = "kafka_cluster_partition_"
    for at, name, text in (
        (0, "replicascount", "Replicas of the partition"),
        (1, "insyncreplicascount", "In-sync replicas of the partition"),
        (2, "underreplicated", "1 if replicas are out of sync"),
        (3, "underminisr", "1 if the ISR is below min.insync.replicas"),
        (4, "atminisr", "1 if the ISR is at min.insync.replicas"),
    ):
        yield Family(f"{prefix}{name}", "gauge", text, _column(led, at))
    lags = ((row.labels, row.log.high_watermark - row.log.last_stable_offset) for row, _ in led)
    yield Family(f"{prefix}laststableoffsetlag", "gauge", "Committed records that open transactions hold back", lags)


def _column(led: Iterable[tuple[_Row, _LeaderStats]], at: int) -> Iterator[tuple[str, Number]]:
    return ((row.labels, int(of[at])) for row, of in led)


def _merge(parts: Iterable[RequestTimes]) -> RequestTimes:
    whole = RequestTimes()
    recent: list[int] = []
    for part in parts:
        whole.count += part.count
        whole.total += part.total
        recent += part.recent
    whole.recent = deque(recent)
    return whole


def _requests(times: dict[int, RequestTimes]) -> Iterator[Family]:
    found = {_KINDS.get(kind) or Api(kind).name.title().replace("_", ""): of for kind, of in times.items()}
    fetches = [times[kind] for kind in (*_KINDS, Api.FETCH) if kind in times]
    if fetches:
        found["Fetch"] = _merge(fetches)
    rows = [(name, of.count, of.total, sorted(of.recent)) for name, of in sorted(found.items())]
    prefix = "kafka_network_requestmetrics_"
    counts = [(labels(request=name), count) for name, count, _, _ in rows]
    yield Family(f"{prefix}requests_total", "counter", "Requests completed", counts)
    samples: list[tuple[str, Number]] = []
    for name, count, total, recent in rows:
        for quantile in _QUANTILES:
            nearest = recent[min(int(float(quantile) * len(recent)), len(recent) - 1)]
            samples.append((labels(quantile=quantile, request=name), nearest / MILLISECOND))
        samples += [(f"_sum{labels(request=name)}", total / MILLISECOND), (f"_count{labels(request=name)}", count)]
    text = "Milliseconds from a request to its response, including waits; quantiles of the last 1024"
    yield Family(f"{prefix}totaltimems", "summary", text, samples)
    yield Family(
        f"{prefix}totaltimems_count_total", "counter", "Requests completed, as newer exporters name it", counts
    )


def _connections(connections: SocketServer) -> Iterator[Family]:
    prefix = "kafka_server_socket_server_metrics_connection_"
    for name, kind, text, values in (
        ("count", "gauge", "Clients connected", connections.open()),
        ("creation_total", "counter", "Connections accepted", connections.accepted),
    ):
        samples = [(labels(listener=listener, networkProcessor=0), value) for listener, value in values.items()]
        yield Family(f"{prefix}{name}", kind, text, samples)


def _groups(broker: Broker) -> Iterator[Family]:
    shards = [shard for shard in broker.coordinators.groups.shards.by_partition.values() if shard.loaded]
    states = Counter(group.state for shard in shards for group in shard.groups.values())
    prefix = "kafka_coordinator_group_groupmetadatamanager_num"
    yield gauge(f"{prefix}groups", "Groups that this broker coordinates", states.total())
    yield gauge(f"{prefix}offsets", "Committed offsets of these groups", sum(shard.offsets.count() for shard in shards))
    for name, state in _GROUPS:
        yield gauge(f"{prefix}groups{name}", f"Groups in the state {state}", states[state])
