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
_IDLE = 120_000 * MILLISECOND
"""A session that was not used for so long makes room for another one (``min.incremental.fetch.session.eviction.ms``)."""
_EPOCH_MAX = (1 << 31) - 1
_PER_CONNECTION = 4
"""Sessions. A client needs one; the oldest makes room for a new one."""

Key = tuple[str | bytes, int]
"""A topic's name or id as the client names it, and a partition's number."""


class PendingFetch(Protocol):
    """The Fetch request that is in progress in a session."""

    def woken(self) -> None: ...

    def cancel(self) -> None: ...


class Interest:
    """One partition that a client fetches. A replica.Reader."""

    __slots__ = ("asked", "replica", "session", "told_end", "told_high_watermark", "told_log_start")

    def __init__(self, session: "Session", asked: FetchPartition) -> None:
        self.session = session
        self.asked = asked
        """Where the client wants to go on, as it said last."""
        self.replica: PartitionReplica | None = None
        """That wakes this one; None if this broker has none."""
        self.told_high_watermark = -1
        self.told_log_start = -1
        """As the client had them last; -1 makes the next answer say them."""

    def woken(self) -> None:
        session = self.session
        session.ready[self] = None
        if session.fetching is not None:
            session.fetching.woken()

    def noted(self) -> None:
        """There is something to tell, but nothing to read: the next answer will have it."""
        if self.session.eager:
            self.woken()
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


class Session:
    """``id`` 0: it ends with its only request. ``follower``: a broker fetches, to replicate."""

    __slots__ = (
        "by_id",
        "connection",
        "eager",
        "epoch",
        "fetching",
        "follower",
        "id",
        "interests",
        "noted_at",
        "ready",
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
        self.interests: dict[Key, Interest] = {}
        self.ready: dict[Interest, None] = {}
        self.fetching: PendingFetch | None = None
        """The request that is under way."""
        self.noted_at = 0
        """When all partitions were last made ready, for a follower."""
        self.used_at = 0
        self.connection: RequestChannel | None = None
        """Over which it was used last."""

    def ask(self, asked: FetchPartition) -> None:
        key = (asked.topic, asked.partition)
        interest = self.interests.get(key)
        if interest is None:
            interest = self.interests[key] = Interest(self, asked)
        else:
            interest.asked = asked
        self.ready[interest] = None

    def forget(self, key: Key) -> None:
        interest = self.interests.pop(key, None)
        if interest is not None:
            interest.follow(None)
            self.ready.pop(interest, None)

    def end(self) -> None:
        for interest in self.interests.values():
            interest.follow(None)
        self.interests.clear()
        self.ready.clear()


class Sessions:
    """``most``: sessions kept for the clients (``max.incremental.fetch.session.cache.slots``)."""

    def __init__(self, env: Environment, most: int) -> None:
        self._env = env
        self._most = most
        self._sessions: dict[int, Session] = {}
        """The one that was used least recently comes first."""
        self._owned: dict[RequestChannel, dict[int, None]] = {}
        """The ids of each connection's sessions, the oldest first."""

    def __len__(self) -> int:
        return len(self._sessions)

    def of(self, connection: "RequestChannel", request: FetchRequest, version: int) -> tuple[Session, bool]:
        """The session that the request belongs to, with what it asks for, and whether only changes are to be told.

        Raises KafkaError: FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH, FETCH_SESSION_TOPIC_ID_ERROR.
        """
        epoch, by_id = request.session_epoch, version >= 13
        keepable = all(len(asked.topic) <= NAME_MAX for asked in request.partitions)
        if epoch <= 0:
            if request.session_id:
                self._end(request.session_id)
            follower = request.replica_id >= 0
            session = Session(0 if epoch == FINAL_EPOCH or not keepable else self._new_id(follower), follower, by_id)
            session.used_at = self._env.now()
            if session.id:
                self._sessions[session.id] = session
        else:
            session = self._next(request, by_id)
            for key in request.forgotten:
                session.forget(key)
        if session.id and session.connection is not connection:
            self._own(session, connection)
        for asked in request.partitions:
            session.ask(asked)
        if session.id and (len(session.interests) > PARTITIONS_MAX or not keepable):
            self._end(session.id)
            raise KafkaError(ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        return session, epoch > 0

    def _next(self, request: FetchRequest, by_id: bool) -> Session:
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
        if not follower and len(self._sessions) >= self._most:
            oldest = next(iter(self._sessions.values()), None)
            if oldest is None or self._env.now() - oldest.used_at < _IDLE:
                return 0
            self._end(oldest.id)
        while True:
            id_ = self._env.random.randrange(1, 1 << 31)
            if id_ not in self._sessions:
                return id_

    def _own(self, session: Session, connection: "RequestChannel") -> None:
        if session.connection is not None:
            del self._owned[session.connection][session.id]
        session.connection = connection
        if connection not in self._owned:
            self._owned[connection] = {}
            connection.close_callbacks[lambda: self._left(connection)] = None
        owned = self._owned[connection]
        owned[session.id] = None
        if len(owned) > _PER_CONNECTION:
            self._end(next(iter(owned)))

    def _left(self, connection: "RequestChannel") -> None:
        for id_ in list(self._owned[connection]):
            self._end(id_)
        del self._owned[connection]

    def _end(self, id_: int) -> None:
        session = self._sessions.pop(id_, None)
        if session is not None:
            assert session.connection is not None
            del self._owned[session.connection][id_]
            session.end()
