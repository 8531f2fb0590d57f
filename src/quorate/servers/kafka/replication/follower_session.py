"""The leader's side of the followers' Fetch requests: one session for each follower's connection.

A request acknowledges the records of the last response, and the next response carries all records that have arrived
since, for all partitions. Records are sent once: the partition is not read again until the follower has sent its new
position.

The replication core checks each position once. It checks it again only when the metadata changes, and periodically, so
that an idle follower stays in the ISR. A new high watermark alone is not worth a row in the next response: it waits
for the partition's next records, or for ``replica.fetch.wait.max.ms``.
"""

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from quorate.common.environment import Timer
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus import trace
from quorate.servers.kafka.config.definitions import RACK_AWARE_SELECTOR
from quorate.servers.kafka.log.damage import DamageError
from quorate.servers.kafka.log.reader import SCARCE_FILES_MAX, FileSlice
from quorate.servers.kafka.metadata.acls import CLUSTER, CLUSTER_ACTION, CLUSTER_NAME
from quorate.servers.kafka.network.counters import EXPECTED_ERRORS, FETCH_FOLLOWER
from quorate.servers.kafka.network.request import Request, RequestChannel
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.bounds import check_offset
from quorate.servers.kafka.protocol.replica_fetch import (
    VERSION,
    Key,
    ReplicaFetch,
    RequestRow,
    SentRow,
    next_session_epoch,
    read_request,
    write_response,
)
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

_SESSION_ID: Final = 1
"""The id of every session. The connection identifies it."""
_PARTITIONS_PER_TURN: Final = 200
"""The number of partitions to poll in one turn of the event loop."""
_ROWS_MAX: Final = 500
"""A response is sent when it has this many partitions."""
_COPY_MAX_BYTES: Final = 1 << 15
"""The maximum bytes of one partition to copy into a response. A file slice takes two more sends."""

_Row = SentRow[FileSlice]


class FollowerSessions:
    """The handler of Fetch requests that have a replica id."""

    def __init__(self, config: ServerConfig, replicas: ReplicaManager) -> None:
        self._replicas = replicas
        self._eager = config.get("replica.selector.class") == RACK_AWARE_SELECTOR
        self._refresh_interval: int = config.get("replica.lag.time.max.ms") * MILLISECOND // 6
        self.by_connection: dict[RequestChannel, FollowerSession] = {}

    def fetch(self, request: Request) -> None:
        """Handle a follower's request. Raises RemoteProtocolError if it is malformed."""
        request.kind = FETCH_FOLLOWER
        try:
            if not _may_follow(request):
                raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
            if request.header.version != VERSION:
                raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
            fetch = read_request(request.frame, request.body_offset)
            # The broker epoch is a metadata offset. The leader would reject every later fetch with a lower one.
            check_offset("broker epoch", fetch.broker_epoch, -1, self._replicas.env.wall_ms)
        except KafkaError as error:
            request.fail(error.code)
            return
        connection = request.connection
        session = self.by_connection.get(connection)
        if session is None:
            session = FollowerSession(self._replicas, self._eager, self._refresh_interval)
            self.by_connection[connection] = session
            connection.close_callbacks[partial(self._closed, connection)] = None
        session.fetch(request, fetch)

    def _closed(self, connection: RequestChannel) -> None:
        self.by_connection.pop(connection).close()


class _FollowedPartition:
    """One partition of a session. It is a ``Follower`` of the partition's replica."""

    __slots__ = (
        "checked",
        "in_flight",
        "key",
        "position",
        "replica",
        "sent_high_watermark",
        "sent_log_start",
        "session",
    )

    def __init__(self, session: FollowerSession, key: Key, position: RequestRow) -> None:
        self.session = session
        self.key = key
        self.position = position
        """The follower's last row for this partition."""
        self.replica: PartitionReplica | None = None
        self.checked = False
        """Whether the replication core has accepted ``position``, and the metadata has not changed since."""
        self.in_flight = False
        """True from a response with records or a divergence until the follower's next row."""
        self.sent_high_watermark = -1
        self.sent_log_start = -1
        """The values that the follower last received."""

    def wake(self) -> None:
        if not self.in_flight:
            session = self.session
            session.ready[self] = None
            if session.waiting:
                session.wake()

    def committed(self) -> None:
        if self.session.eager:
            self.wake()
        else:
            self.session.lagging[self] = None

    def changed(self) -> None:
        self.checked = False
        self.wake()

    def follow(self, replica: PartitionReplica | None) -> None:
        """Register with this replica, and unregister from the previous one."""
        if self.replica is not None:
            del self.replica.followers[self]
        self.replica = replica
        if replica is not None:
            replica.followers[self] = None


class FollowerSession:
    """The partitions that one follower fetches (KIP-227), and its request in progress.

    Args:
        eager: Whether consumers read from the follower. It then gets each new high watermark immediately.
        refresh_interval: Nanoseconds after which all positions are checked again.
    """

    def __init__(self, replicas: ReplicaManager, eager: bool, refresh_interval: int) -> None:
        self._replicas = replicas
        self._env = replicas.env
        self.eager = eager
        self._refresh_interval = refresh_interval
        self._refresh_at = 0
        self._epoch = 0
        """The session epoch of the next request, or 0 if that must start a new session."""
        self._partitions: dict[Key, _FollowedPartition] = {}
        self.ready: dict[_FollowedPartition, None] = {}
        """The partitions that may have changed since they were polled."""
        self.lagging: dict[_FollowedPartition, None] = {}
        """The partitions whose high watermark the follower may not know."""
        self._lagging_due = 0
        """The time from which the next response includes them."""
        self.waiting = False
        """True while a request waits for a change, and no poll is scheduled."""
        self._timer: Timer | None = None
        self._deadline = 0

        self._request: Request | None = None
        self._fetch: ReplicaFetch
        self._to_poll: list[_FollowedPartition] = []
        """The partitions that remain to be polled. The next one is last."""
        self._reading: _FollowedPartition | None = None
        self._reading_inline = False
        self._rows: dict[_FollowedPartition, _Row] = {}
        self._size = 0
        """The total bytes of the records in ``_rows``."""
        self._scarce_files = 0
        self._omitted: list[_FollowedPartition] = []
        """The partitions that did not fit into the response."""
        self._must_respond = False

    def fetch(self, request: Request, fetch: ReplicaFetch) -> None:
        """Take the follower's new positions, and respond or start to wait."""
        if fetch.session_epoch <= 0:
            self._reset()
        elif fetch.session_epoch != self._epoch:
            code = ErrorCode.INVALID_FETCH_SESSION_EPOCH if self._epoch else ErrorCode.FETCH_SESSION_ID_NOT_FOUND
            request.send(write_response(request.header.correlation_id, code, 0, {}))
            return
        self._epoch = next_session_epoch(self._epoch)
        partitions, ready, now = self._partitions, self.ready, self._env.now()
        for key in fetch.forgotten:
            self._forget(key)
        for topic, rows in fetch.topics:
            for row in rows:
                key = (topic, row[0])
                followed = partitions.get(key)
                if followed is None:
                    followed = partitions[key] = _FollowedPartition(self, key, row)
                followed.position = row
                followed.checked = followed.in_flight = False
                ready[followed] = None
        if now >= self._refresh_at:
            # A follower that sends no new position is still caught up. Unless that is recorded, it leaves the ISR.
            self._refresh_at = now + self._refresh_interval
            for followed in partitions.values():
                followed.checked = followed.in_flight = False
                ready[followed] = None
        self._request, self._fetch = request, fetch
        self._must_respond = fetch.max_wait_ms <= 0 or (len(self.lagging) > _ROWS_MAX and now >= self._lagging_due)
        request.force_complete = self._complete
        self._deadline = now + fetch.max_wait_ms * MILLISECOND
        if self._timer is None and not self._must_respond:
            self._timer = self._env.call_at(self._deadline, self._expire)
        self._poll()

    def wake(self) -> None:
        """Poll in a later turn, because the replica is mid-update."""
        self.waiting = False
        self._env.call_soon(self._poll)

    def _complete(self) -> None:
        """Respond without waiting for more records."""
        self._must_respond = True
        if self.waiting:
            self.waiting = False
            self._poll()

    def _expire(self) -> None:
        """Handle the timer. One timer serves all requests, since nearly all complete before their deadline."""
        self._timer = None
        if self._request is None:
            return
        if self._env.now() < self._deadline:
            self._timer = self._env.call_at(self._deadline, self._expire)
        else:
            self._complete()

    def _forget(self, key: Key) -> None:
        followed = self._partitions.pop(key, None)
        if followed is not None:
            followed.follow(None)
            self.ready.pop(followed, None)
            self.lagging.pop(followed, None)

    def _reset(self) -> None:
        for key in list(self._partitions):
            self._forget(key)
        self._request = self._reading = None
        self._to_poll, self._rows, self._omitted = [], {}, []
        self._epoch = self._size = self._scarce_files = 0
        self.waiting = False

    def close(self) -> None:
        self._reset()
        if self._timer is not None:
            self._timer.cancel()

    # ---- polling

    def _poll(self) -> None:
        self._to_poll = [*reversed(self.ready)]
        self.ready.clear()
        self._continue()

    def _continue(self) -> None:
        """Poll the remaining partitions, and then respond or wait."""
        request, to_poll = self._request, self._to_poll
        if request is None:
            return
        try:
            for _ in range(min(len(to_poll), _PARTITIONS_PER_TURN)):
                self._poll_partition(to_poll.pop())
                if self._reading is not None:
                    return  # The log will call back.
            if to_poll:
                self._env.call_soon(self._continue)
            elif self._must_respond or self._size >= self._fetch.min_bytes:
                self._respond(request)
            elif self.ready:
                self.wake()
            else:
                self.waiting = True
        except Exception:
            self._reset()
            request.fail_internally()

    def _poll_partition(self, followed: _FollowedPartition) -> None:
        rows = self._rows
        if followed in rows:
            self._size -= len(rows.pop(followed)[-1])
        if not (followed.checked or self._check(followed)):
            return
        assert followed.replica is not None
        log = followed.replica.log
        number, _, offset, _, _, max_bytes = followed.position
        end = log.flusher.written_offset
        if offset < end:
            left = min(max_bytes, self._fetch.max_bytes - self._size)
            if self._size and (left <= 0 or len(rows) >= _ROWS_MAX):
                self._omit(followed)
            elif (tail := log.read_tail(offset, end, left)) is not None:
                rows[followed] = (number, 0, log.high_watermark, log.start_offset, None, tail[0])
                self._size += len(tail[0])
            elif self._size and self._scarce_files >= SCARCE_FILES_MAX:
                self._omit(followed)
            else:
                self._reading, self._reading_inline = followed, True
                read = partial(self._read, followed, log.high_watermark, log.start_offset)
                log.read(offset, left, end, read, at_least_one=not self._size)
                self._reading_inline = False
        elif log.start_offset != followed.sent_log_start or (
            self.eager and log.high_watermark != followed.sent_high_watermark
        ):
            rows[followed] = (number, 0, log.high_watermark, log.start_offset, None, b"")
            self._must_respond = True
        elif log.high_watermark != followed.sent_high_watermark:
            self.lagging[followed] = None

    def _check(self, followed: _FollowedPartition) -> bool:
        """Pass the follower's position to the replication core. If it is not accepted, add a row and return False."""
        number, leader_epoch, offset, last_epoch, log_start, _ = followed.position
        replica, fetch = followed.replica, self._fetch
        try:
            if replica is None or replica.gone or replica.partition.leader_epoch != leader_epoch:
                replica = self._find(*followed.key)
                followed.follow(replica)
            replica.traffic.fetches += 1
            followed.checked = True
            try:
                diverging = replica.partition.on_fetch(
                    self._env.now(), fetch.replica_id, fetch.broker_epoch, offset, last_epoch, leader_epoch, log_start
                )
                if trace.is_on():
                    replica.trace("Fetch", fetch.replica_id, replica.partition.broker, offset=offset)
            finally:
                replica.drain()
        except KafkaError as error:
            row = _failed(number, error.code)
        else:
            if diverging is None:
                return True
            log = replica.log
            if diverging.out_of_range:
                row = (number, ErrorCode.OFFSET_OUT_OF_RANGE, log.high_watermark, log.start_offset, None, b"")
            else:
                row = (number, 0, log.high_watermark, log.start_offset, (diverging.epoch, diverging.end_offset), b"")
        followed.checked = False
        self._rows[followed] = row
        self._must_respond = True
        return False

    def _find(self, topic_id: bytes, number: int) -> PartitionReplica:
        """Return the replica, with any pending metadata update applied. Raises KafkaError."""
        topic = self._replicas.image.topic_ids.get(topic_id)
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        return self._replicas.any(topic.name, number)

    def _omit(self, followed: _FollowedPartition) -> None:
        self._omitted.append(followed)
        self._must_respond = True

    def _read(
        self, followed: _FollowedPartition, high_watermark: int, log_start: int, result: FileSlice | KafkaError
    ) -> None:
        """Add the result of a read. The offsets are from before it: the leader may have been deposed meanwhile."""
        if followed is not self._reading or followed.replica is None:
            return
        self._reading = None
        number, replica = followed.key[1], followed.replica
        if isinstance(result, KafkaError):
            # CORRUPT_MESSAGE tells the follower that no other replica will lead, and provide these records.
            replaced = isinstance(result, DamageError) and replica.partition.replaceable
            self._rows[followed] = _failed(number, ErrorCode.KAFKA_STORAGE_ERROR if replaced else result.code)
            self._must_respond = True
            replica.traffic.failed_fetches += result.code not in EXPECTED_ERRORS
        elif result.length:
            copy = result.copy() if result.length <= _COPY_MAX_BYTES else None
            self._rows[followed] = (number, 0, high_watermark, log_start, None, copy or result)
            self._scarce_files += copy is None and result.file.scarce
            self._size += result.length
        else:
            self._omit(followed)
        if not self._reading_inline:
            self._continue()

    # ---- the response

    def _respond(self, request: Request) -> None:
        if not _may_follow(request):  # The ACLs may have changed while the request waited.
            self._reset()
            request.fail(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
            return
        now = self._env.now()
        if self.lagging and now >= self._lagging_due and self._add_high_watermarks():
            self._lagging_due = now + self._fetch.max_wait_ms * MILLISECOND
        if self._omitted:
            # They come first in the next response.
            self.ready = dict.fromkeys((*self._omitted, *self.ready))
            self._omitted.clear()
        topics: dict[bytes, list[_Row]] = {}
        for followed, row in self._rows.items():
            topics.setdefault(followed.key[0], []).append(row)
            _, code, followed.sent_high_watermark, followed.sent_log_start, diverging, records = row
            if code or diverging is not None:
                self._forget(followed.key)  # The follower adds it again, with its next position.
            elif records and followed.replica is not None:
                followed.in_flight = True
                followed.sent_high_watermark = -1  # The follower ignores this row if it already has the records.
                self.ready.pop(followed, None)
                followed.replica.traffic.replicated_out += len(records)
        self._rows.clear()
        self._request, self._size, self._scarce_files = None, 0, 0
        request.send(write_response(request.header.correlation_id, 0, _SESSION_ID, topics))

    def _add_high_watermarks(self) -> bool:
        """Add rows for the lagging partitions. Return False if some must wait for the next response."""
        rows, lagging = self._rows, self.lagging
        for followed in [*islice(lagging, _ROWS_MAX)]:
            del lagging[followed]
            replica, row = followed.replica, rows.get(followed)
            if replica is None or followed.in_flight or not followed.checked or (row and (row[1] or row[-1])):
                continue  # It has records or an error, and its next poll decides.
            log = replica.log
            if log.high_watermark != followed.sent_high_watermark:
                rows[followed] = (followed.key[1], 0, log.high_watermark, log.start_offset, None, b"")
        return not lagging


def _may_follow(request: Request) -> bool:
    return request.authorize(CLUSTER_ACTION, CLUSTER, CLUSTER_NAME)


def _failed(partition: int, code: ErrorCode) -> _Row:
    return partition, code, -1, -1, None, b""
