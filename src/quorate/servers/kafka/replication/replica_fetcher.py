"""The followers' Fetch requests. Mirrors Kafka's ``ReplicaFetcherManager`` and ``ReplicaFetcherThread``.

There is one connection, with one fetch session, to each broker that leads partitions of this one.

A fetch offset also acknowledges all records before it. So a request is sent only when all records of the last response
are stored. A second request may be sent while the first waits at the leader, which then responds to the first
immediately. So a partition that is new, or has just received records, need not wait until the idle ones have data.

If the logs have diverged, the leader finds the last common epoch (``isr.find_divergence``), and ``partition`` chooses
the offset to which this follower truncates.
"""

from functools import partial
from itertools import islice
from logging import getLogger
from typing import TYPE_CHECKING, Final

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus import trace
from quorate.servers.kafka.client.network_client import NodeConnection
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.bounds import check_offset
from quorate.servers.kafka.protocol.replica_fetch import (
    Key,
    ReceivedRow,
    ReplicaFetch,
    RequestRow,
    next_session_epoch,
    read_response,
    write_request,
)
from quorate.servers.kafka.replication.contract import DivergingEpoch, FetchPosition, FollowerAction
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_manager import ReplicaManager
from quorate.servers.kafka.timings import FETCH_BACKOFF_MIN

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)

_IN_FLIGHT_MAX: Final = 2
_PARTITIONS_PER_REQUEST: Final = 500
"""The maximum number of partitions in one request. The next request has the rest."""
_NO_ERROR: Final = ErrorCode.NONE
_APPEND: Final = FollowerAction.APPEND


class _PartitionFetchState:
    """The fetch state of one partition. ``position`` is what the leader's session has, or None if it lacks it."""

    __slots__ = ("backoff", "delayed", "diverged", "moved_in", "position", "replica")

    def __init__(self, replica: PartitionReplica) -> None:
        self.replica = replica
        self.position: FetchPosition | None = None
        self.moved_in = 0
        """The sequence number of the first request that had ``position``."""
        self.backoff = 0
        """The current backoff after errors, in nanoseconds."""
        self.diverged: tuple[int, tuple[int, int]] | None = None
        """The leader epoch of the last truncation, and the leader's diverging epoch with its end offset."""
        self.delayed = False
        """True while the partition backs off after an error."""


class ReplicaFetcherManager:
    """Keeps one fetcher for each leader. The replica manager reports every replica whose role changes."""

    def __init__(self, env: Environment, config: ServerConfig, replicas: ReplicaManager) -> None:
        self.env = env
        self.replicas = replicas
        self.listener = config.inter_broker_listener
        self.client_id = f"broker-{config.node_id}-fetcher-0"
        self.wait_ms: int = config.get("replica.fetch.wait.max.ms")
        self.min_bytes: int = config.get("replica.fetch.min.bytes")
        self.max_bytes: int = config.get("replica.fetch.response.max.bytes")
        self.partition_bytes: int = config.get("replica.fetch.max.bytes")
        self.backoff: int = config.get("replica.fetch.backoff.ms") * MILLISECOND
        self.timeout: int = config.get("replica.socket.timeout.ms") * MILLISECOND
        self._by_leader: dict[int, ReplicaFetcher] = {}
        self._leaders: dict[PartitionReplica, ReplicaFetcher] = {}
        self._stopped = False
        replicas.follow = self.follow
        replicas.stored = self.stored

    def follow(self, replica: PartitionReplica) -> None:
        """Move the replica to the right fetcher, after its role or leader has changed or it was removed."""
        state = replica.partition.state
        leader = -1 if replica.gone or state is None or replica.partition.leading else state.leader
        before = self._leaders.get(replica)
        if before is not None and before.leader != leader:
            del self._leaders[replica]
            before.remove_partition(replica)
        if leader < 0 or leader == self.replicas.broker or self._stopped:
            return
        fetcher = self._by_leader.get(leader)
        if fetcher is None:
            fetcher = self._by_leader[leader] = ReplicaFetcher(self, leader)
        self._leaders[replica] = fetcher
        fetcher.add_partition(replica)

    def stored(self, replica: PartitionReplica) -> None:
        """Resume fetching for a follower whose file has all the records that it received."""
        fetcher = self._leaders.get(replica)
        if fetcher is not None:
            fetcher.stored(replica)

    def idle(self, fetcher: ReplicaFetcher) -> None:
        """Remove a fetcher that has no partitions left."""
        if self._by_leader.get(fetcher.leader) is fetcher:
            del self._by_leader[fetcher.leader]

    def stop(self) -> None:
        self._stopped = True
        for fetcher in list(self._by_leader.values()):
            fetcher.stop()
        self._leaders.clear()


class ReplicaFetcher:
    """Fetches all followed partitions that one broker leads."""

    __slots__ = (
        "_backoff",
        "_changed",
        "_forgotten",
        "_in_flight",
        "_manager",
        "_partitions",
        "_scheduled",
        "_sent",
        "_server",
        "_session",
        "_session_epoch",
        "_stopped",
        "_timer",
        "leader",
    )

    def __init__(self, manager: ReplicaFetcherManager, leader: int) -> None:
        self._manager = manager
        self.leader = leader
        self._partitions: dict[Key, _PartitionFetchState] = {}
        self._changed: dict[Key, None] = {}
        """The partitions whose current position the leader does not know."""
        self._forgotten: dict[Key, None] = {}
        """The partitions to remove from the leader's session."""
        self._server: NodeConnection | None = None
        self._in_flight = 0
        """The number of requests without a response."""
        self._sent = 0
        """The sequence number of the last request."""
        self._session = 0
        self._session_epoch = 0
        self._backoff = 0
        """Nanoseconds to wait before reconnecting, if the current connection closes."""
        self._timer: Timer | None = None
        self._scheduled = False
        self._stopped = False

    # ---- partitions

    def add_partition(self, replica: PartitionReplica) -> None:
        key = (replica.log.topic_id, replica.log.partition)
        fetch_state = self._partitions.get(key)
        if fetch_state is None:
            self._partitions[key] = fetch_state = _PartitionFetchState(replica)
        elif fetch_state.position is not None:
            if fetch_state.position.leader_epoch == replica.partition.leader_epoch:
                return
            self._forgotten[key] = None
        fetch_state.backoff = 0
        fetch_state.delayed = False
        self._changed[key] = None
        self._schedule()

    def remove_partition(self, replica: PartitionReplica) -> None:
        key = (replica.log.topic_id, replica.log.partition)
        fetch_state = self._partitions.pop(key)
        self._changed.pop(key, None)
        if fetch_state.position is not None:
            self._forgotten[key] = None
        if not self._partitions:
            self.stop()
            self._manager.idle(self)
        else:
            # The next request may have been waiting for this partition's records to be stored.
            self._schedule()

    def stored(self, replica: PartitionReplica) -> None:
        key = (replica.log.topic_id, replica.log.partition)
        fetch_state = self._partitions.get(key)
        if fetch_state is not None and not fetch_state.delayed:
            self._changed[key] = None
            self._schedule()

    def _delay(self, key: Key, fetch_state: _PartitionFetchState) -> None:
        """Back off for this partition, because the leader would immediately give the same response."""
        fetch_state.delayed = True
        fetch_state.backoff = min(max(2 * fetch_state.backoff, FETCH_BACKOFF_MIN), self._manager.backoff)
        if fetch_state.position is not None:
            fetch_state.position = None
            self._forgotten[key] = None
        self._changed.pop(key, None)

        def resume() -> None:
            if fetch_state.delayed and self._partitions.get(key) is fetch_state:
                fetch_state.delayed = False
                self._changed[key] = None
                self._schedule()

        self._manager.env.call_at(self._manager.env.now() + fetch_state.backoff, resume)

    # ---- requests

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._manager.env.call_soon(self._send)

    def _send(self) -> None:
        """Send the next request, if all received records are stored."""
        self._scheduled = False
        if self._stopped or not self._partitions:
            return
        server = self._server or self._connect()
        if server is None:
            return
        # Until there is a session, a second request would create a second session.
        if self._in_flight >= (_IN_FLIGHT_MAX if self._session else 1):
            return
        if self._in_flight and not (self._changed or self._forgotten):
            return
        if not self._session:
            self._changed.update(
                dict.fromkeys(key for key, fetch_state in self._partitions.items() if not fetch_state.delayed)
            )
            self._forgotten.clear()
        manager, changed = self._manager, self._changed
        topics: dict[bytes, list[RequestRow]] = {}
        keys = [*islice(changed, _PARTITIONS_PER_REQUEST)]
        for key in keys:
            fetch_state = self._partitions[key]
            own = fetch_state.replica.log
            position = fetch_state.replica.partition.fetch_position()
            if position is not None:
                known = fetch_state.position
                if known is None or known.offset != position.offset or known.leader_epoch != position.leader_epoch:
                    fetch_state.moved_in = self._sent + 1
                fetch_state.position = position
                start = own.missing_head_end() if position.repair else own.start_offset
                row = (
                    key[1],
                    position.leader_epoch,
                    position.offset,
                    position.last_fetched_epoch,
                    start,
                    manager.partition_bytes,
                )
                topics.setdefault(key[0], []).append(row)
            elif own.durable_offset < own.end_offset:
                return  # ``stored`` is called when the records are stored.
        for key in keys:
            del changed[key]
        if not topics and (
            not self._session or (not self._forgotten and all(each.delayed for each in self._partitions.values()))
        ):
            return  # There is nothing to wait for.
        self._in_flight += 1
        self._sent += 1
        # A partition that is both forgotten and wanted restarts in the session. The leader then sends its high
        # watermark again, which we may have ignored.
        request = ReplicaFetch(
            manager.replicas.broker,
            manager.replicas.broker_epoch(),
            0 if changed else manager.wait_ms,
            manager.min_bytes,
            manager.max_bytes,
            self._session,
            self._session_epoch,
            [*topics.items()],
            [*self._forgotten],
        )
        self._forgotten.clear()
        if self._session:
            self._session_epoch = next_session_epoch(self._session_epoch)
        correlation = server.next_correlation_id()
        frame = write_request(correlation, server.client_id, request)
        server.send_frame(correlation, frame, partial(self._on_response, server))

    def _on_response(self, server: NodeConnection, frame: bytes | None) -> None:
        """Handle a Fetch response. Raises RemoteProtocolError if it is malformed."""
        if frame is None or server is not self._server:
            return  # The connection has closed.
        self._in_flight -= 1
        error_code, session, rows = read_response(frame)
        if error_code:
            log.warning("broker %d refuses to be followed: %s", self.leader, ErrorCode(error_code).name)
            server.abort()  # The next connection starts a new session, after the backoff.
            return
        self._backoff = 0
        if not self._session and session:
            self._session, self._session_epoch = session, 1
        for row in rows:
            self._on_row(row)
        self._schedule()

    def _on_row(self, row: ReceivedRow) -> None:
        key, error_code, _, _, diverging, records = row
        fetch_state = self._partitions.get(key)
        if fetch_state is None or fetch_state.position is None:
            return  # This fetcher no longer follows the partition.
        replica, position = fetch_state.replica, fetch_state.position
        own = replica.log
        if position.offset != own.end_offset and not own.damaged:
            self._changed[key] = None  # This is a second response with the same records.
            return
        if self._sent - self._in_flight < fetch_state.moved_in and (records or error_code or diverging is not None):
            return  # This belongs to an earlier position. The response to the current one follows.
        start, was_truncating = own.start_offset, own.truncating
        repeats = diverging is not None and fetch_state.diverged == (position.leader_epoch, diverging)
        try:
            _check(row, self._manager.env)
            applied = _apply(replica, position, row, repeats)
        except KafkaError as error:
            log.warning("%s: cannot apply the fetch response of broker %d: %s", own.folder, self.leader, error)
            applied = False
        if diverging is not None and (applied or (own.truncating and not was_truncating)):
            fetch_state.diverged = position.leader_epoch, diverging
            if repeats:
                log.warning(
                    "%s: broker %d reports the same divergence again; a batch there may have a damaged "
                    "leader epoch, at or after offset %d",
                    *(own.folder, self.leader, own.end_offset),
                )
                fetch_state.backoff, applied = self._manager.backoff, False
        if not applied:
            self._delay(key, fetch_state)
            return
        fetch_state.backoff = 0
        if records and trace.is_on():
            replica.trace("FetchResponse", self.leader, replica.partition.broker, offset=position.offset)
        if position.offset != own.end_offset or start != own.start_offset or diverging is not None or error_code:
            self._changed[key] = None

    def _new_session(self) -> None:
        self._session = self._session_epoch = 0
        for fetch_state in self._partitions.values():
            fetch_state.position = None

    # ---- the connection

    def _connect(self) -> NodeConnection | None:
        """Connect to the leader. Return None during the backoff, or if the leader has no address."""
        manager = self._manager
        if self._timer is not None:
            return None
        broker = manager.replicas.image.brokers.get(self.leader)
        endpoint = None if broker is None else broker.listeners.get(manager.listener)
        if endpoint is None:
            self._retry()
            return None
        address = (endpoint.host, endpoint.port)
        self._server = NodeConnection(manager.env, address, manager.client_id, self._connection_closed, manager.timeout)
        return self._server

    def _connection_closed(self, server: NodeConnection) -> None:
        if server is self._server:
            self._server = None
            self._in_flight = 0
            self._new_session()
            self._retry()

    def _retry(self) -> None:
        if not self._stopped:
            self._backoff = min(max(2 * self._backoff, FETCH_BACKOFF_MIN), self._manager.backoff)
            self._timer = self._manager.env.call_at(self._manager.env.now() + self._backoff, self._reconnect)

    def _reconnect(self) -> None:
        self._timer = None
        self._schedule()

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._server is not None:
            self._server.abort()


def _check(row: ReceivedRow, env: Environment) -> None:
    """Raise KafkaError for an offset that no leader can have."""
    _, _, high_watermark, log_start, diverging, _ = row
    check_offset("high watermark", high_watermark, -1, env.wall_ms)
    check_offset("log start offset", log_start, -1, env.wall_ms)
    if diverging is not None:
        check_offset("end of the diverging epoch", diverging[1], 0, env.wall_ms)


def _apply(replica: PartitionReplica, position: FetchPosition, row: ReceivedRow, repeats: bool) -> bool:
    """Apply the leader's response to our log. Return whether to fetch again immediately. Raises KafkaError.

    ``repeats`` says that the leader has reported this divergence before, so the records after it are the leader's own.
    """
    own = replica.log
    _, code, high_watermark, log_start, diverging, records = row
    error = ErrorCode(code) if code else _NO_ERROR
    committed = own.high_watermark
    action, offset = replica.partition.on_fetch_response(
        position, error, high_watermark, log_start, None if diverging is None else DivergingEpoch(*diverging)
    )
    if action is _APPEND:
        # Delete first: the leader's first batch may begin before its log start, where our records have diverged.
        if offset > own.start_offset:
            own.delete_before(min(offset, own.high_watermark))
        replica.drain()
        if not records:
            return True
        if own.volume.full:
            return False
        own.append_as_follower(records, position.leader_epoch)
        replica.traffic.replicated_in += len(records)
        # If nothing was appended, the batches are from a deposed leader, or too new. New metadata will resolve it.
        return own.end_offset != position.offset
    if action == FollowerAction.TRUNCATE:
        # After a crash, the high watermark may be too low. A log that diverges from its start is another disk's.
        state = replica.partition.state
        is_loss = offset < committed or (state is not None and state.possible_loss)
        is_acknowledged = is_loss or offset <= own.start_offset
        if is_acknowledged and not repeats and max(offset, own.start_offset) < own.end_offset:
            own.set_aside(offset, tail=not is_loss)
        else:
            own.truncate(offset)
    elif action == FollowerAction.TRUNCATE_FULLY:
        own.truncate_fully(offset)
    elif action == FollowerAction.REPAIR and not own.volume.full:
        own.repair()
        return False
    elif action == FollowerAction.SET_ASIDE:
        replica.set_aside()
        return False
    else:
        if error == ErrorCode.CORRUPT_MESSAGE and position.leader_epoch == replica.partition.leader_epoch:
            own.refill(position.leader_epoch)
        replica.drain()
        return False
    replica.truncated()
    return not own.truncating
