"""Fetch (versions 4 to 17; KIP-227, KIP-320, KIP-392, KIP-951), by which consumers read and followers replicate.

A fetch polls the partitions that may have changed, and locates their batches in the files. It sends large results
directly from the files, and copies small ones into a single write with the rest of the response. If there are fewer
bytes than the client wants, the fetch waits until a replica wakes it or its timeout expires.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate.common.disk import Piece
from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.apis.fetch_session import CachedPartition, FetchSession, FetchSessionCache
from quorate.kafka.apis.metadata import add_current_leaders
from quorate.kafka.config.definitions import RACK_AWARE_SELECTOR
from quorate.kafka.log import FileSlice
from quorate.kafka.log.damage import DamageError
from quorate.kafka.log.read_committed import read_committed
from quorate.kafka.metadata.acls import CLUSTER, CLUSTER_ACTION, CLUSTER_NAME, READ, TOPIC
from quorate.kafka.network.counters import EXPECTED_ERRORS, FETCH_CONSUMER, FETCH_FOLLOWER
from quorate.kafka.network.purgatory import Purgatory
from quorate.kafka.network.quotas import CONSUMER, ClientQuotaManager
from quorate.kafka.network.request import Handler, Part, Request
from quorate.kafka.protocol import Api, ErrorCode, KafkaError
from quorate.kafka.protocol.bounds import check_offset
from quorate.kafka.protocol.fetch import (
    FetchedPartition,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    read_fetch_request,
    write_fetch_response,
)
from quorate.kafka.replication.contract import DivergingEpoch
from quorate.kafka.replication.follower_session import FollowerSessions
from quorate.kafka.replication.replica import PartitionReplica
from quorate.kafka.replication.replica_manager import ReplicaManager

if TYPE_CHECKING:
    from quorate.kafka.config.server import ServerConfig

_FOLLOWER_READS_FROM: Final = 11
"""From this version on, a consumer may read from any replica (KIP-392)."""
_CURRENT_LEADER_FROM: Final = 16
"""From this version on, a response names the leader of a partition that has moved (KIP-951)."""
_READ_COMMITTED: Final = 1
_UNKNOWN_PARTITION_ERRORS: Final = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)
"""The errors for which the list of aborted transactions is empty instead of null."""
_PARTITIONS_PER_TURN: Final = 200
"""The number of partitions to poll in one turn of the event loop."""
_COPY_MAX_BYTES: Final = 1 << 15
"""The maximum bytes of records to copy into a response.

Each file slice takes two more sends, and each send wakes the client.
"""


class FetchApi:
    """The Fetch handler."""

    def __init__(
        self, env: Environment, config: "ServerConfig", replicas: ReplicaManager, quotas: ClientQuotaManager
    ) -> None:
        self.env = env
        self.replicas = replicas
        self.quotas = quotas
        self.deadlines: Purgatory = replicas.deadlines
        self.max_bytes: int = config.get("fetch.max.bytes")
        """The maximum size of a response to a consumer, whatever it requests."""
        self._by_rack = config.get("replica.selector.class") == RACK_AWARE_SELECTOR
        self._refresh_interval: int = config.get("replica.lag.time.max.ms") * MILLISECOND // 6
        self._followers = FollowerSessions(config, replicas)
        self._sessions = FetchSessionCache(env, config.get("max.incremental.fetch.session.cache.slots"))

    def handlers(self) -> dict[Api, Handler]:
        return {Api.FETCH: self.fetch}

    def fetch(self, request: Request) -> None:
        if request.connection in self._followers.by_connection:
            self._followers.fetch(request)
            return
        requested = read_fetch_request(request.header, request.frame, request.body_offset)
        if requested.replica_id >= 0:
            self._followers.fetch(request)
            return
        try:
            session, incremental = self._sessions.of(request.connection, requested, request.header.version)
        except KafkaError as error:
            request.send(write_fetch_response(request.header, FetchResponse([], error.code)))
            return
        request.kind = FETCH_FOLLOWER if session.follower else FETCH_CONSUMER
        if session.follower:
            session.eager = self._by_rack
            self._refresh_idle_partitions(session)
        DelayedFetch(self, request, requested, session, incremental).begin()

    def preferred_read_replica(self, request: Request, replica: PartitionReplica, offset: int, rack: str) -> int:
        """Return a replica in the client's rack that it should read from, or -1 to stay here (KIP-392)."""
        brokers = self.replicas.image.brokers
        own = brokers.get(self.replicas.broker)
        if not (self._by_rack and rack and replica.partition.leading) or own is None or own.rack == rack:
            return -1
        in_rack = [
            (end, -broker)
            for broker, end in replica.partition.followers_with(offset)
            if (registration := brokers.get(broker)) is not None
            and registration.active
            and registration.rack == rack
            and request.listener in registration.listeners
        ]
        return -max(in_rack)[1] if in_rack else -1

    def _refresh_idle_partitions(self, session: FetchSession) -> None:
        """Periodically mark all of a follower's partitions as ready.

        A follower that sends no new offset for a partition is still caught up. Idle partitions must record that from
        time to time, or the follower would drop out of their ISR.
        """
        now = self.env.now()
        if now - session.refreshed_at > self._refresh_interval:
            session.refreshed_at = now
            session.ready.update(dict.fromkeys(session.cached_partitions.values()))


class DelayedFetch:
    """A Fetch request in progress, and an operation in the purgatory. Mirrors Kafka's ``DelayedFetch``."""

    __slots__ = (
        "_api",
        "_awaited",
        "_expired",
        "_fetch_request",
        "_found",
        "_incremental",
        "_max_offset",
        "_must_respond",
        "_omitted",
        "_polling",
        "_reading_inline",
        "_request",
        "_scheduled",
        "_session",
        "_size",
        "_slices",
        "_to_poll",
        "completed",
    )

    def __init__(
        self, api: FetchApi, request: Request, requested: FetchRequest, session: FetchSession, incremental: bool
    ) -> None:
        self._api = api
        self._request = request
        self._fetch_request = requested
        self._session = session
        self._incremental = incremental
        self._found: dict[CachedPartition, FetchedPartition] = {}
        """The result of each partition, as of its last poll."""
        self._slices: dict[CachedPartition, FileSlice] = {}
        self._size = 0
        """The total bytes of ``_slices``."""
        self._must_respond = False
        """True if a result must reach the client immediately."""
        self._to_poll: list[CachedPartition] = []
        """The partitions that remain to be polled. The next one is last."""
        self._polling = False
        self._awaited: CachedPartition | None = None
        """The partition whose log is being read."""
        self._max_offset = 0
        """The offset up to which this client may read that log."""
        self._reading_inline = False
        self._omitted: list[CachedPartition] = []
        """The partitions that did not fit into the response."""
        self._expired = False
        self._scheduled = False
        self.completed = False

    def begin(self) -> None:
        """Poll the partitions, and respond or start to wait. An earlier fetch of the same session ends first."""
        session = self._session
        if session.pending_fetch is not None:
            session.pending_fetch.cancel()
        session.pending_fetch = self
        self._request.on_cancel = self.cancel
        self._request.force_complete = self.on_expiration
        self._try_complete()
        if not self.completed:
            self._api.deadlines.add(max(self._fetch_request.max_wait_ms, 0) * MILLISECOND, self)

    def cancel(self) -> None:
        """Respond now, because the client has disconnected or has sent another request in this session."""
        if not self.completed:
            self._guarded(self._respond)

    def on_expiration(self) -> None:
        self._expired = True
        if not (self._polling or self.completed):
            self._try_complete()

    def wake(self) -> None:
        """Poll again in a later turn, because a partition has changed."""
        if not (self._scheduled or self.completed):
            self._scheduled = True
            self._api.env.call_soon(self._retry)

    def _retry(self) -> None:
        self._scheduled = False
        if not (self.completed or self._polling):
            self._try_complete()

    # ---- polling

    def _try_complete(self) -> None:
        """Poll all ready partitions, and respond if the fetch is satisfied."""
        self._polling = True
        ready = self._session.ready
        self._to_poll = list(ready)
        self._to_poll.reverse()
        ready.clear()
        self._continue()

    def _continue(self) -> None:
        if not self.completed:
            self._guarded(self._poll_partitions)

    def _guarded(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception:
            self._end()
            self._request.fail_internally()

    def _poll_partitions(self) -> None:
        to_poll = self._to_poll
        left = len(to_poll) - _PARTITIONS_PER_TURN
        while to_poll:
            if len(to_poll) == left:
                self._api.env.call_soon(self._continue)  # Yield to the event loop.
                return
            cached = to_poll.pop()
            before = self._slices.pop(cached, None)
            if before is not None:
                self._size -= before.length
            try:
                reads = self._check(cached)
            except KafkaError as error:
                requested = cached.requested
                found = self._found[cached] = FetchedPartition(requested.topic, requested.partition, error.code)
                if error.code in _UNKNOWN_PARTITION_ERRORS:
                    found.aborted = []
                self._must_respond = True
                continue
            if reads:
                return  # The log is reading, and will call back.
        self._polling = False
        enough = self._size >= self._fetch_request.min_bytes or self._must_respond or self._omitted
        if enough or self._expired or self._fetch_request.max_wait_ms <= 0 or not self._session.cached_partitions:
            self._respond()

    def _check(self, cached: CachedPartition) -> bool:
        """Poll one partition. Return True if its log is still reading. Raises KafkaError with the partition's error."""
        api, session, requested = self._api, self._session, cached.requested
        replicas = api.replicas
        topic = requested.topic
        if isinstance(topic, bytes):
            known = replicas.image.topic_ids.get(topic)
            if known is None:
                cached.follow(None)
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
            topic = known.name
        if not self._may_read(topic):
            cached.follow(None)
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        replica = replicas.find(topic, requested.partition)
        cached.follow(replica)
        if replica is None:
            replica = replicas.any(topic, requested.partition)
        replica.traffic.fetches += 1
        partition, log = replica.partition, replica.log
        found = self._found[cached] = FetchedPartition(requested.topic, requested.partition)
        diverging = None
        if session.follower:
            diverging = self._on_follower_fetch(replica, requested)
            max_offset = log.written_offset
            self._must_respond |= session.eager and partition.high_watermark != cached.sent_high_watermark
        else:
            check = (
                partition.check_leader
                if self._request.header.version < _FOLLOWER_READS_FROM
                else partition.check_readable
            )
            check(requested.current_leader_epoch)
            diverging = partition.find_divergence(requested.fetch_offset, requested.last_fetched_epoch)
            max_offset = min(partition.high_watermark, log.written_offset)
        found.high_watermark = partition.high_watermark
        found.last_stable_offset = log.last_stable_offset
        found.log_start_offset = log.start_offset
        if diverging is not None:
            if diverging.out_of_range:
                found.error_code = ErrorCode.OFFSET_OUT_OF_RANGE
            else:
                found.diverging = (diverging.epoch, diverging.end_offset)
            self._must_respond = True
            return False
        if not session.follower:
            found.preferred_read_replica = api.preferred_read_replica(
                self._request, replica, requested.fetch_offset, self._fetch_request.rack_id
            )
            if found.preferred_read_replica >= 0:
                self._must_respond = True
                return False
            if self._fetch_request.isolation_level == _READ_COMMITTED:
                found.aborted = []
                max_offset = min(max_offset, found.last_stable_offset)
        if requested.fetch_offset == max_offset and log.unresolved is None:
            return False
        self._max_offset = max_offset
        max_bytes = (
            self._fetch_request.max_bytes if session.follower else min(self._fetch_request.max_bytes, api.max_bytes)
        )
        left = min(requested.max_bytes, max_bytes - self._size)
        if left <= 0 and self._size:
            self._omitted.append(cached)
            return False
        self._awaited = cached
        self._reading_inline = True
        read = log.read if found.aborted is None else partial(read_committed, log, found.aborted)
        read(requested.fetch_offset, left, max_offset, self._read, at_least_one=not self._size)
        self._reading_inline = False
        return self._awaited is not None

    def _may_read(self, topic: str) -> bool:
        if self._session.follower:
            return self._request.authorize(CLUSTER_ACTION, CLUSTER, CLUSTER_NAME)
        return self._request.authorize(READ, TOPIC, topic)

    def _on_follower_fetch(self, replica: PartitionReplica, requested: FetchPartition) -> DivergingEpoch | None:
        """Pass a follower's position to the replication core. Raises KafkaError if the core rejects it."""
        request = self._fetch_request
        # The broker epoch is a metadata offset. Check it, because the leader rejects every later fetch with a lower
        # one.
        check_offset("broker epoch", request.replica_epoch, -1, self._api.env.wall_ms)
        try:
            return replica.partition.on_fetch(
                self._api.env.now(),
                request.replica_id,
                request.replica_epoch,
                requested.fetch_offset,
                requested.last_fetched_epoch,
                requested.current_leader_epoch,
                requested.log_start_offset,
            )
        finally:
            replica.drain()

    def _read(self, result: FileSlice | KafkaError) -> None:
        cached, self._awaited = self._awaited, None
        if cached is None or self.completed:
            return
        if isinstance(result, KafkaError):
            code = result.code
            if isinstance(result, DamageError) and cached.replica is not None and cached.replica.partition.replaceable:
                # Clients then look up the leader again, which will be another replica.
                code = ErrorCode.KAFKA_STORAGE_ERROR
            self._found[cached] = FetchedPartition(cached.requested.topic, cached.requested.partition, code)
            self._must_respond = True
            if cached.replica is not None and result.code not in EXPECTED_ERRORS:
                cached.replica.traffic.failed_fetches += 1
        elif result.length:
            self._slices[cached] = result
            self._size += result.length
        elif cached.requested.fetch_offset < self._max_offset:
            self._omitted.append(cached)
        if not self._reading_inline:
            self._continue()

    # ---- the response

    def _throttled(self) -> bool:
        """Return whether the client exceeds its quota. If so, send it an empty response with the throttle time."""
        request, quotas, session = self._request, self._api.quotas, self._session
        wait = 0 if session.follower else quotas.record(CONSUMER, request, self._size)
        if not wait:
            return False
        quotas.unrecord(CONSUMER, request, self._size)
        session.ready.update(dict.fromkeys(session.cached_partitions.values()))
        self._end()
        request.connection.mute(wait)
        request.send(write_fetch_response(request.header, FetchResponse([], 0, session.id, wait // MILLISECOND)))
        return True

    def _respond(self) -> None:
        if self._size and self._throttled():
            return
        session, slices = self._session, self._slices
        included = [
            cached
            for cached, found in self._found.items()
            if not self._incremental or cached in slices or self._has_changed(cached, found)
        ]
        if len(included) > 1:
            # The partitions of one topic must be adjacent.
            order: dict[str | bytes, int] = {}
            for cached in included:
                order.setdefault(cached.requested.topic, len(order))
            included.sort(key=lambda cached: order[cached.requested.topic])
        rows: list[FetchedPartition] = []
        files: list[FileSlice] = []
        # The omitted partitions come first in the next fetch.
        session.ready.update(dict.fromkeys(self._omitted))
        for cached in included:
            found = self._found[cached]
            # A client that gets an error or a diverging epoch ignores the other fields.
            accepted = not found.error_code and found.diverging is None
            cached.sent_high_watermark = found.high_watermark if accepted else -1
            cached.sent_log_start = found.log_start_offset if accepted else -1
            part = slices.get(cached)
            if part is not None:
                found.records = part.length
                files.append(part)
                if cached.replica is not None:
                    traffic = cached.replica.traffic
                    if session.follower:
                        traffic.replicated_out += part.length
                    else:
                        traffic.bytes_out += part.length
            if part is not None or found.error_code:
                session.ready[cached] = None
            rows.append(found)
        header = self._request.header
        redirects = self._must_respond and not session.follower and header.version >= _CURRENT_LEADER_FROM
        nodes = add_current_leaders(self._api.replicas.image, self._request.listener, rows) if redirects else ()
        frame = write_fetch_response(header, FetchResponse(rows, 0, session.id), nodes)
        parts: list[Part] = []
        for index, piece in enumerate(frame):
            assert isinstance(piece, bytes)
            parts.append(piece)
            if index < len(files):
                parts.append(files[index])
        self._end()
        self._request.send(_join_parts(parts) if 0 < self._size <= _COPY_MAX_BYTES else parts)

    def _has_changed(self, cached: CachedPartition, found: FetchedPartition) -> bool:
        return (
            found.error_code != 0
            or found.diverging is not None
            or found.preferred_read_replica >= 0
            or found.high_watermark != cached.sent_high_watermark
            or found.log_start_offset != cached.sent_log_start
        )

    def _end(self) -> None:
        self.completed = True
        self._slices.clear()  # The slices keep files open, and the purgatory may keep this object for a long time.
        session = self._session
        if session.pending_fetch is self:
            session.pending_fetch = None
        if not session.id:
            session.end()


def _join_parts(parts: list[Part]) -> list[Part]:
    """Join the response into one part, if all its records are in memory."""
    pieces: list[Piece] = []
    for part in parts:
        piece = part if isinstance(part, bytes) else part.file.peek(part.position, part.length)
        if piece is None:
            return parts
        pieces.append(piece)
    return [b"".join(pieces)]
