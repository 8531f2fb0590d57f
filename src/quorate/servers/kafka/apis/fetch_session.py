"""Fetch sessions (KIP-227). Mirrors Kafka's ``FetchSession`` and ``FetchSessionCache``.

The broker remembers which partitions a client fetches, so each request and response carries only the changes.

A session ends with its client's connection. Kafka keeps the session longer, but no client continues a session after
losing its connection. A session also ends when a response denies access to a partition, so that the broker caches
nothing that the client may not read. Dropping only that partition would be wrong: the client would not send it again,
even after it was granted access.

A session also tracks which of its partitions are *ready*, which means that they may have changed. A replica marks its
partition as ready when it changes. So the cost of a fetch depends on the changes, and not on the number of idle
partitions. A client without a session, such as librdkafka, sends all its partitions every time. Its connection gets a
session with id 0, which the client does not know of, and each request is compared with the previous one.
"""

from typing import TYPE_CHECKING, Protocol

from quorate.common.environment import Environment
from quorate.servers.kafka.controller.topics import NAME_MAX
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.fetch.request import BY_ID_FROM, PARTITIONS_MAX, FetchPartition, FetchRequest
from quorate.servers.kafka.protocol.fetch.response import FetchedPartition
from quorate.servers.kafka.timings import FETCH_SESSION_EVICTION

if TYPE_CHECKING:
    from quorate.servers.kafka.network.request import RequestChannel
    from quorate.servers.kafka.replication.replica import PartitionReplica

FINAL_EPOCH = -1
"""The session epoch of a request that wants no session, or closes one."""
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

    __slots__ = (
        "caught_up",
        "empty",
        "replica",
        "request_row",
        "sent_high_watermark",
        "sent_last_stable",
        "sent_log_start",
        "session",
        "topic",
    )

    def __init__(self, session: FetchSession, topic: str | bytes, request_row: FetchPartition) -> None:
        self.session = session
        self.topic = topic
        self.request_row = request_row
        """The client's latest fetch position and limits."""
        self.caught_up: FetchPartition | None = None
        """The ``request_row`` at which the client is caught up, or None if that is unknown.

        A poll with this row would find nothing new until the replica changes.
        """
        self.empty: FetchedPartition | None = None
        """The cached result of a poll at ``caught_up``. It is built when a full response first needs it."""
        self.replica: PartitionReplica | None = None
        """The replica that wakes this partition, or None if this broker has none."""
        self.sent_high_watermark = -1
        self.sent_last_stable = -1
        self.sent_log_start = -1
        """The values that the client last received. With -1, the next response includes them."""

    def wake(self) -> None:
        session = self.session
        session.ready[self] = None
        session.commits += 1
        waiting = session.waiting_fetch
        if waiting is not None:
            session.waiting_fetch = None
            waiting.wake()

    def follow(self, replica: PartitionReplica | None) -> None:
        """Register with this replica, and unregister from the previous one."""
        if self.replica is not None:
            self.replica.consumers.pop(self, None)
        self.replica = replica
        if replica is not None:
            replica.consumers[self] = None


class FetchSession:
    """The partitions that one consumer fetches. With ``id`` 0, every request replaces them."""

    __slots__ = (
        "_context",
        "busy_until",
        "by_id",
        "cached_partitions",
        "commits",
        "connection",
        "epoch",
        "id",
        "pending_fetch",
        "ready",
        "served",
        "used_at",
        "waiting_fetch",
    )

    def __init__(self, id: int, by_id: bool) -> None:
        self.id = id
        self.epoch = 1
        """The session epoch of the next request."""
        self.by_id = by_id
        """True if the client identifies topics by id (Fetch version 13 and later)."""
        self.cached_partitions: dict[Key, CachedPartition] = {}
        self.ready: dict[CachedPartition, None] = {}
        self.served: list[CachedPartition] = []
        """The partitions that the next fetch must poll again, unless its request shows that they are caught up."""
        self.pending_fetch: PendingFetch | None = None
        """The request in progress."""
        self.waiting_fetch: PendingFetch | None = None
        """The same request while it waits to be woken by the next change, or else None."""
        self.commits = 0
        """The number of changes of the partitions since the last response."""
        self.busy_until = 0
        """If the next request arrives before this time, the consumer is following a steady stream of small commits."""
        self.used_at = 0
        self.connection: RequestChannel | None = None
        """The connection that last used the session, or None if the session ends with its request."""
        self._context: tuple[object, ...] = ()

    def update(self, request: FetchRequest, version: int, metadata_offset: int) -> None:
        """Add or update the partitions of a request. Mark them as ready, unless they are known to be caught up."""
        # The result of a poll also depends on these values. The metadata offset covers changes of the ACLs.
        context = (metadata_offset, version, request.isolation_level, request.rack_id, self.connection)
        changed, self._context = context != self._context, context
        partitions = previous = self.cached_partitions
        ready = woken = self.ready
        if not self.id:
            # Partitions are polled in the order of the request, because clients without a session rotate that order for
            # fairness.
            partitions, ready = self.cached_partitions, self.ready = {}, {}
        for topic, rows in request.topics:
            for request_row in rows:
                key = (topic, request_row[0])
                cached = previous.get(key) or partitions.get(key) or CachedPartition(self, topic, request_row)
                partitions[key] = cached
                cached.request_row = request_row
                if (
                    changed
                    or request_row != cached.caught_up
                    or cached in woken
                    or cached.replica is None
                    or cached.replica.log.start_offset != cached.sent_log_start
                ):
                    cached.caught_up = None
                    ready[cached] = None
        if self.id:
            for cached in self.served:
                request_row = cached.request_row
                if request_row != cached.caught_up and partitions.get((cached.topic, request_row[0])) is cached:
                    ready[cached] = None
        elif previous.keys() != partitions.keys():
            for key, cached in previous.items():
                if key not in partitions:
                    cached.follow(None)
        self.served.clear()

    def invalidate(self) -> None:
        """Mark all partitions as ready, because the results of a fetch have not reached the client."""
        for cached in self.cached_partitions.values():
            cached.caught_up = None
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
        self.served.clear()


class FetchSessionCache:
    """The broker's fetch sessions. ``max_sessions`` is ``max.incremental.fetch.session.cache.slots``.

    That limit applies separately to the sessions that clients have requested and to the sessions with id 0.
    """

    def __init__(self, env: Environment, max_sessions: int) -> None:
        self._env = env
        self._max_sessions = max_sessions
        self._sessions: dict[int, FetchSession] = {}
        """The sessions by id, least recently used first."""
        self._implicit: dict[RequestChannel, FetchSession] = {}
        """The sessions with id 0."""
        self._owned: dict[RequestChannel, dict[int, None]] = {}
        """The ids of each connection's sessions, oldest first."""

    def __len__(self) -> int:
        return len(self._sessions)

    def of(self, connection: RequestChannel, request: FetchRequest, version: int, metadata_offset: int) -> FetchSession:
        """Return the request's session, updated with its partitions. An earlier fetch of that session ends first.

        Raises:
            KafkaError: FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH, FETCH_SESSION_TOPIC_ID_ERROR.
        """
        epoch, by_id = request.session_epoch, version >= BY_ID_FROM
        cacheable = by_id or all(len(topic) <= NAME_MAX for topic, _ in request.topics)
        if epoch > 0:
            session = self._next(request, by_id)
            if session.pending_fetch is not None:
                session.pending_fetch.cancel()
            for key in request.forgotten:
                session.forget(key)
        else:
            if request.session_id:
                self._end(request.session_id)
            session = self._new(connection, epoch, by_id) if cacheable else FetchSession(0, by_id)
        if session.id and session.connection is not connection:
            self._own(session, connection)
        session.update(request, version, metadata_offset)
        if session.id and (len(session.cached_partitions) > PARTITIONS_MAX or not cacheable):
            self._end(session.id)
            raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        if epoch > 0 and not session.cached_partitions:
            self.discard(session)  # The consumer has removed its last partition.
        return session

    def discard(self, session: FetchSession) -> None:
        """End a session. The id 0 in the response tells the client to send all its partitions again."""
        self._end(session.id)
        session.end()
        session.id = 0

    def _new(self, connection: RequestChannel, epoch: int, by_id: bool) -> FetchSession:
        """Return the session for a full fetch. Its id is 0 if the client wants no session or the cache is full."""
        id_ = 0 if epoch == FINAL_EPOCH else self._new_id()
        if id_:
            session = self._sessions[id_] = FetchSession(id_, by_id)
            session.used_at = self._env.now()
            return session
        if connection in self._implicit:
            return self._implicit[connection]  # Reuse is safe, because a connection runs one Fetch at a time.
        session = FetchSession(0, by_id)
        if len(self._implicit) < self._max_sessions:
            self._watch(connection)
            self._implicit[connection] = session
            session.connection = connection
        return session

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

    def _new_id(self) -> int:
        """Return an id for a new session, or 0 if the cache is full."""
        if len(self._sessions) >= self._max_sessions:
            oldest = next(iter(self._sessions.values()), None)
            if oldest is None or self._env.now() - oldest.used_at < FETCH_SESSION_EVICTION:
                return 0
            self._end(oldest.id)
        while True:
            id_ = self._env.random.randrange(1, 1 << 31)
            if id_ not in self._sessions:
                return id_

    def _own(self, session: FetchSession, connection: RequestChannel) -> None:
        if session.connection is not None:
            del self._owned[session.connection][session.id]
        session.connection = connection
        self._watch(connection)
        owned = self._owned[connection]
        owned[session.id] = None
        if len(owned) > _PER_CONNECTION:
            self._end(next(iter(owned)))

    def _watch(self, connection: RequestChannel) -> None:
        if connection not in self._owned:
            self._owned[connection] = {}
            connection.close_callbacks[lambda: self._connection_closed(connection)] = None

    def _connection_closed(self, connection: RequestChannel) -> None:
        for id_ in list(self._owned[connection]):
            self._end(id_)
        del self._owned[connection]
        if connection in self._implicit:
            self._implicit.pop(connection).end()

    def _end(self, id_: int) -> None:
        session = self._sessions.pop(id_, None)
        if session is not None:
            assert session.connection is not None
            del self._owned[session.connection][id_]
            session.connection = None
            session.end()
