"""Fetch sessions (KIP-227). Mirrors Kafka's ``FetchSession`` and ``FetchSessionCache``.

The broker remembers which partitions a client fetches, so each request and response carries only the changes.

A session ends with its client's connection. Kafka keeps it, but no client continues a session after losing its
connection.

A session also tracks which of its partitions are *ready*, which means that they may have changed. A replica marks its
partition as ready when it changes. So the cost of a fetch depends on the changes, and not on the number of idle
partitions.
"""

from typing import TYPE_CHECKING, Protocol

from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.controller.topics import NAME_MAX
from quorate.kafka.protocol import ErrorCode, KafkaError
from quorate.kafka.protocol.fetch import FetchPartition, FetchRequest
from quorate.kafka.protocol.fetch.request import PARTITIONS_MAX

if TYPE_CHECKING:
    from quorate.kafka.network.request import RequestChannel
    from quorate.kafka.replication.replica import PartitionReplica

FINAL_EPOCH = -1
"""The session epoch of a request that wants no session, or closes one."""
_EVICTION_TIME = 120_000 * MILLISECOND
"""The idle time after which a session may be evicted (``min.incremental.fetch.session.eviction.ms``)."""
_EPOCH_MAX = (1 << 31) - 1
_PER_CONNECTION = 4
"""The maximum sessions of one connection. A client needs only one. A new session evicts the oldest."""

Key = tuple[str | bytes, int]
"""A topic's name or id, as the client sends it, and a partition index."""


class PendingFetch(Protocol):
    """The Fetch request that is in progress in a session."""

    def wake(self) -> None: ...

    def cancel(self) -> None: ...


class CachedPartition:
    """One partition of a fetch session. It is a ``LogWaiter`` of the partition's replica."""

    __slots__ = ("replica", "requested", "sent_end", "sent_high_watermark", "sent_log_start", "session")

    def __init__(self, session: "FetchSession", requested: FetchPartition) -> None:
        self.session = session
        self.requested = requested
        """The client's latest fetch position and limits."""
        self.replica: PartitionReplica | None = None
        """The replica that wakes this partition, or None if this broker has none."""
        self.sent_high_watermark = -1
        self.sent_log_start = -1
        """The values that the client last received. With -1, the next response includes them."""

    def wake(self) -> None:
        session = self.session
        session.ready[self] = None
        if session.pending_fetch is not None:
            session.pending_fetch.wake()

    def notify(self) -> None:
        """Mark the partition as ready. Only an eager session is woken, because there are no new records."""
        if self.session.eager:
            self.wake()
        else:
            self.session.ready[self] = None

    def follow(self, replica: "PartitionReplica | None") -> None:
        """Register with this replica, and unregister from the previous one."""
        if replica is self.replica:
            return
        if self.replica is not None:
            (self.replica.followers if self.session.follower else self.replica.consumers).pop(self, None)
        self.replica = replica
        if replica is not None:
            (replica.followers if self.session.follower else replica.consumers)[self] = None


class FetchSession:
    """The partitions that one client fetches. With ``id`` 0, the session lasts for one request.

    ``follower`` is true if the client is a broker that replicates.
    """

    __slots__ = (
        "by_id",
        "cached_partitions",
        "connection",
        "eager",
        "epoch",
        "follower",
        "id",
        "pending_fetch",
        "ready",
        "refreshed_at",
        "used_at",
    )

    def __init__(self, id: int, follower: bool, by_id: bool) -> None:
        self.id = id
        self.epoch = 1
        """The session epoch of the next request."""
        self.follower = follower
        self.eager = False
        """True for a follower that consumers read from. It gets each new high watermark immediately."""
        self.by_id = by_id
        """True if the client identifies topics by id (Fetch version 13 and later)."""
        self.cached_partitions: dict[Key, CachedPartition] = {}
        self.ready: dict[CachedPartition, None] = {}
        self.pending_fetch: PendingFetch | None = None
        """The request in progress."""
        self.refreshed_at = 0
        """The time at which all partitions of a follower were last marked as ready."""
        self.used_at = 0
        self.connection: RequestChannel | None = None
        """The connection that last used the session."""

    def update(self, requested: FetchPartition) -> None:
        """Add or update a partition, and mark it as ready."""
        key = (requested.topic, requested.partition)
        cached = self.cached_partitions.get(key)
        if cached is None:
            cached = self.cached_partitions[key] = CachedPartition(self, requested)
        else:
            cached.requested = requested
        self.ready[cached] = None

    def forget(self, key: Key) -> None:
        cached = self.cached_partitions.pop(key, None)
        if cached is not None:
            cached.follow(None)
            self.ready.pop(cached, None)

    def end(self) -> None:
        for cached in self.cached_partitions.values():
            cached.follow(None)
        self.cached_partitions.clear()
        self.ready.clear()


class FetchSessionCache:
    """The broker's fetch sessions. ``max_sessions`` is ``max.incremental.fetch.session.cache.slots``."""

    def __init__(self, env: Environment, max_sessions: int) -> None:
        self._env = env
        self._max_sessions = max_sessions
        self._sessions: dict[int, FetchSession] = {}
        """The sessions by id, least recently used first."""
        self._owned: dict[RequestChannel, dict[int, None]] = {}
        """The ids of each connection's sessions, oldest first."""

    def __len__(self) -> int:
        return len(self._sessions)

    def of(self, connection: "RequestChannel", request: FetchRequest, version: int) -> tuple[FetchSession, bool]:
        """Return the request's session, updated with its partitions, and whether the fetch is incremental.

        Raises:
            KafkaError: FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH, FETCH_SESSION_TOPIC_ID_ERROR.
        """
        epoch, by_id = request.session_epoch, version >= 13
        cacheable = all(len(requested.topic) <= NAME_MAX for requested in request.partitions)
        if epoch <= 0:
            if request.session_id:
                self._end(request.session_id)
            follower = request.replica_id >= 0
            session = FetchSession(
                0 if epoch == FINAL_EPOCH or not cacheable else self._new_id(follower), follower, by_id
            )
            session.used_at = self._env.now()
            if session.id:
                self._sessions[session.id] = session
        else:
            session = self._next(request, by_id)
            for key in request.forgotten:
                session.forget(key)
        if session.id and session.connection is not connection:
            self._own(session, connection)
        for requested in request.partitions:
            session.update(requested)
        if session.id and (len(session.cached_partitions) > PARTITIONS_MAX or not cacheable):
            self._end(session.id)
            raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        if epoch > 0 and not (session.cached_partitions or session.follower):
            # The consumer has removed its last partition. The id 0 in the response tells it that the session is over.
            self._end(session.id)
            session.id = 0
        return session, epoch > 0

    def _next(self, request: FetchRequest, by_id: bool) -> FetchSession:
        """Return the session of an incremental request, and bump its epoch. Raises KafkaError as ``of`` does."""
        session = self._sessions.pop(request.session_id, None)
        if session is None:
            raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        self._sessions[session.id] = session
        if session.epoch != request.session_epoch:
            raise KafkaError(ErrorCode.INVALID_FETCH_SESSION_EPOCH)
        if session.by_id != by_id:
            raise KafkaError(ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR)
        session.epoch = 1 if session.epoch == _EPOCH_MAX else session.epoch + 1
        session.used_at = self._env.now()
        return session

    def _new_id(self, follower: bool) -> int:
        """Return an id for a new session, or 0 if the cache is full. A follower always gets one."""
        if not follower and len(self._sessions) >= self._max_sessions:
            oldest = next(iter(self._sessions.values()), None)
            if oldest is None or self._env.now() - oldest.used_at < _EVICTION_TIME:
                return 0
            self._end(oldest.id)
        while True:
            id_ = self._env.random.randrange(1, 1 << 31)
            if id_ not in self._sessions:
                return id_

    def _own(self, session: FetchSession, connection: "RequestChannel") -> None:
        if session.connection is not None:
            del self._owned[session.connection][session.id]
        session.connection = connection
        if connection not in self._owned:
            self._owned[connection] = {}
            connection.close_callbacks[lambda: self._connection_closed(connection)] = None
        owned = self._owned[connection]
        owned[session.id] = None
        if len(owned) > _PER_CONNECTION:
            self._end(next(iter(owned)))

    def _connection_closed(self, connection: "RequestChannel") -> None:
        for id_ in list(self._owned[connection]):
            self._end(id_)
        del self._owned[connection]

    def _end(self, id_: int) -> None:
        session = self._sessions.pop(id_, None)
        if session is not None:
            assert session.connection is not None
            del self._owned[session.connection][id_]
            session.end()
