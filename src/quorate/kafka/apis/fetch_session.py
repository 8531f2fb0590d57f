"""Fetch sessions (KIP-227): the broker remembers which partitions a client fetches, and each request and answer only says what has changed.

A session ends with its client's connection. Kafka's lives on, but no client goes on with one after its connection was lost.

A session also remembers which of its partitions are *ready*, that is, may have something to tell. Replicas add theirs when they change. So a fetch costs as
much as there is to tell, however many idle partitions there are.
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
"""In a request: no session, or the end of one."""
_EVICTION_TIME = 120_000 * MILLISECOND
"""A session that was not used for so long makes room for another one (``min.incremental.fetch.session.eviction.ms``)."""
_EPOCH_MAX = (1 << 31) - 1
_PER_CONNECTION = 4
"""Sessions. A client needs one; the oldest makes room for a new one."""

Key = tuple[str | bytes, int]
"""A topic's name or id as the client names it, and a partition's number."""


class PendingFetch(Protocol):
    """The Fetch request that is in progress in a session."""

    def wake(self) -> None: ...

    def cancel(self) -> None: ...


class CachedPartition:
    """One partition that a client fetches. A replica.Reader."""

    __slots__ = ("replica", "requested", "sent_end", "sent_high_watermark", "sent_log_start", "session")

    def __init__(self, session: "FetchSession", requested: FetchPartition) -> None:
        self.session = session
        self.requested = requested
        """Where the client wants to go on, as it said last."""
        self.replica: PartitionReplica | None = None
        """That wakes this one; None if this broker has none."""
        self.sent_high_watermark = -1
        self.sent_log_start = -1
        """As the client had them last; -1 makes the next answer say them."""

    def wake(self) -> None:
        session = self.session
        session.ready[self] = None
        if session.pending_fetch is not None:
            session.pending_fetch.wake()

    def notify(self) -> None:
        """There is something to tell, but nothing to read: the next answer will have it."""
        if self.session.eager:
            self.wake()
        else:
            self.session.ready[self] = None

    def follow(self, replica: "PartitionReplica | None") -> None:
        """Be woken by this replica, and by no other."""
        if replica is self.replica:
            return
        if self.replica is not None:
            (self.replica.followers if self.session.follower else self.replica.consumers).pop(self, None)
        self.replica = replica
        if replica is not None:
            (replica.followers if self.session.follower else replica.consumers)[self] = None


class FetchSession:
    """``id`` 0: it ends with its only request. ``follower``: a broker fetches, to replicate."""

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
        """Of the next request."""
        self.follower = follower
        self.eager = False
        """A follower that consumers read from: it is told at once how far its log is committed, not only with the next records."""
        self.by_id = by_id
        """Topics are named by their ids (Fetch 13 and later)."""
        self.cached_partitions: dict[Key, CachedPartition] = {}
        self.ready: dict[CachedPartition, None] = {}
        self.pending_fetch: PendingFetch | None = None
        """The request that is under way."""
        self.refreshed_at = 0
        """When all partitions were last made ready, for a follower."""
        self.used_at = 0
        self.connection: RequestChannel | None = None
        """Over which it was used last."""

    def update(self, requested: FetchPartition) -> None:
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
    """``max_sessions``: sessions kept for the clients (``max.incremental.fetch.session.cache.slots``)."""

    def __init__(self, env: Environment, max_sessions: int) -> None:
        self._env = env
        self._max_sessions = max_sessions
        self._sessions: dict[int, FetchSession] = {}
        """The one that was used least recently comes first."""
        self._owned: dict[RequestChannel, dict[int, None]] = {}
        """The ids of each connection's sessions, the oldest first."""

    def __len__(self) -> int:
        return len(self._sessions)

    def of(self, connection: "RequestChannel", request: FetchRequest, version: int) -> tuple[FetchSession, bool]:
        """The session that the request belongs to, with what it asks for, and whether only changes are to be told.

        Raises KafkaError: FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH, FETCH_SESSION_TOPIC_ID_ERROR.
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
        return session, epoch > 0

    def _next(self, request: FetchRequest, by_id: bool) -> FetchSession:
        """Raises KafkaError."""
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
        """0 if there is no room for another session. There always is for followers."""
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
