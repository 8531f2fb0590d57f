"""Fetch: how consumers read, and how followers replicate.

A fetch looks at the partitions that may have something to tell, finds their batches in the files, and sends many straight from there, or a few in one write with the rest of the answer. If there is less than the client wants, it
waits until a replica wakes it, or until its time is up.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate.common.disk import Piece
from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.apis.fetch_session import FINAL_EPOCH, Interest, Session, Sessions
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
from quorate.kafka.replication.contract import Diverging
from quorate.kafka.replication.replica import PartitionReplica
from quorate.kafka.replication.replica_manager import Replicas

if TYPE_CHECKING:
    from quorate.kafka.config.server import ServerConfig

_FROM_FOLLOWERS: Final = 11
"""From this version on a consumer may read from any replica (KIP-392)."""
_READ_COMMITTED: Final = 1
_NOT_HERE: Final = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)
"""Errors whose answer has an empty list of aborted transactions, not none."""
_AT_ONCE: Final = 200
"""Partitions that are looked at in one turn of the loop."""
_COPIED_MAX: Final = 1 << 15
"""Bytes of records that are copied into an answer. Each part of a file takes two more sends, and each send wakes the client."""
_BY_RACK: Final = "RackAwareReplicaSelector"


class FetchApi:
    def __init__(
        self, env: Environment, config: "ServerConfig", replicas: Replicas, quotas: ClientQuotaManager
    ) -> None:
        self.env = env
        self.replicas = replicas
        self.quotas = quotas
        self.deadlines: Purgatory = replicas.deadlines
        self.max_bytes: int = config.get("fetch.max.bytes")
        """Of an answer to a consumer, whatever it asks for."""
        self._by_rack = (config.get("replica.selector.class") or "").endswith(_BY_RACK)
        self._note_every: int = config.get("replica.lag.time.max.ms") * MILLISECOND // 6
        self._sessions = Sessions(env, config.get("max.incremental.fetch.session.cache.slots"))

    def handlers(self) -> dict[Api, Handler]:
        return {Api.FETCH: self.fetch}

    def fetch(self, request: Request) -> None:
        asked = read_fetch_request(request.header, request.frame, request.body_offset)
        if asked.replica_id >= 0 and not request.authorize(CLUSTER_ACTION, CLUSTER, CLUSTER_NAME):
            # followers' sessions have no limit, so only real followers get one
            asked.session_id, asked.session_epoch = 0, FINAL_EPOCH
        try:
            session, incremental = self._sessions.of(request.connection, asked, request.header.version)
        except KafkaError as error:
            request.send(write_fetch_response(request.header, FetchResponse([], error.code)))
            return
        request.kind = FETCH_FOLLOWER if session.follower else FETCH_CONSUMER
        if session.follower:
            session.eager = self._by_rack
            self._note_progress(session)
        Fetching(self, request, asked, session, incremental).begin()

    def nearer(self, request: Request, replica: PartitionReplica, offset: int, rack: str) -> int:
        """A replica in the client's rack, where it should read instead of here; -1 if it may stay (KIP-392)."""
        brokers = self.replicas.image.brokers
        own = brokers.get(self.replicas.broker)
        if not (self._by_rack and rack and replica.partition.leading) or own is None or own.rack == rack:
            return -1
        near = [
            (end, -broker)
            for broker, end in replica.partition.holders(offset)
            if (there := brokers.get(broker)) is not None
            and there.active
            and there.rack == rack
            and request.listener in there.listeners
        ]
        return -max(near)[1] if near else -1

    def _note_progress(self, session: Session) -> None:
        """A follower that asks for nothing new still has everything: idle partitions have to hear of that now and then, or it would drop out of their in-sync replicas."""
        now = self.env.now()
        if now - session.noted_at > self._note_every:
            session.noted_at = now
            session.ready.update(dict.fromkeys(session.interests.values()))


class Fetching:
    """One request under way. A deadlines.Waiting."""

    __slots__ = (
        "_api",
        "_asked",
        "_at_once",
        "_awaited",
        "_below",
        "_found",
        "_incremental",
        "_late",
        "_left_out",
        "_looking",
        "_request",
        "_scheduled",
        "_session",
        "_size",
        "_slices",
        "_telling",
        "_to_look",
        "completed",
    )

    def __init__(
        self, api: FetchApi, request: Request, asked: FetchRequest, session: Session, incremental: bool
    ) -> None:
        self._api = api
        self._request = request
        self._asked = asked
        self._session = session
        self._incremental = incremental
        self._found: dict[Interest, FetchedPartition] = {}
        """What each partition has to tell, as of the last look at it."""
        self._slices: dict[Interest, FileSlice] = {}
        self._size = 0
        """Bytes of these."""
        self._telling = False
        """Something is found that the client has to know at once."""
        self._to_look: list[Interest] = []
        """Those that are to be looked at, the next one last."""
        self._looking = False
        self._awaited: Interest | None = None
        """The partition whose log is being read."""
        self._below = 0
        """Where that log ends for this client."""
        self._at_once = False
        self._left_out: list[Interest] = []
        """Those for which there was no room."""
        self._late = False
        self._scheduled = False
        self.completed = False

    def begin(self) -> None:
        session = self._session
        if session.fetching is not None:
            session.fetching.cancel()
        session.fetching = self
        self._request.on_cancel = self.cancel
        self._request.force_complete = self.on_expiration
        self._look()
        if not self.completed:
            self._api.deadlines.add(max(self._asked.max_wait_ms, 0) * MILLISECOND, self)

    def cancel(self) -> None:
        """The client is gone, or asks again on another connection."""
        if not self.completed:
            self._guarded(self._answer)

    def on_expiration(self) -> None:
        self._late = True
        if not (self._looking or self.completed):
            self._look()

    def woken(self) -> None:
        if not (self._scheduled or self.completed):
            self._scheduled = True
            self._api.env.call_soon(self._again)

    def _again(self) -> None:
        self._scheduled = False
        if not (self.completed or self._looking):
            self._look()

    # ---- looking

    def _look(self) -> None:
        """Look at everything that is ready."""
        self._looking = True
        ready = self._session.ready
        self._to_look = list(ready)
        self._to_look.reverse()
        ready.clear()
        self._go_on()

    def _go_on(self) -> None:
        if not self.completed:
            self._guarded(self._look_further)

    def _guarded(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception:
            self._end()
            self._request.fail_internally()

    def _look_further(self) -> None:
        to_look = self._to_look
        left = len(to_look) - _AT_ONCE
        while to_look:
            if len(to_look) == left:
                self._api.env.call_soon(self._go_on)  # others have their turn
                return
            interest = to_look.pop()
            before = self._slices.pop(interest, None)
            if before is not None:
                self._size -= before.length
            try:
                reads = self._check(interest)
            except KafkaError as error:
                asked = interest.asked
                found = self._found[interest] = FetchedPartition(asked.topic, asked.partition, error.code)
                if error.code in _NOT_HERE:
                    found.aborted = []
                self._telling = True
                continue
            if reads:
                return  # the log has to read first, and calls back
        self._looking = False
        enough = self._size >= self._asked.min_bytes or self._telling or self._left_out
        if enough or self._late or self._asked.max_wait_ms <= 0 or not self._session.interests:
            self._answer()

    def _check(self, interest: Interest) -> bool:
        """Look at one partition; whether its log has to read before it can tell. Raises KafkaError for what its client has to know."""
        api, session, asked = self._api, self._session, interest.asked
        replicas = api.replicas
        topic = asked.topic
        if isinstance(topic, bytes):
            known = replicas.image.topic_ids.get(topic)
            if known is None:
                interest.follow(None)
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
            topic = known.name
        if not self._may_read(topic):
            interest.follow(None)
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        replica = replicas.find(topic, asked.partition)
        interest.follow(replica)
        if replica is None:
            replica = replicas.any(topic, asked.partition)
        replica.traffic.fetches += 1
        partition, log = replica.partition, replica.log
        found = self._found[interest] = FetchedPartition(asked.topic, asked.partition)
        diverging = None
        if session.follower:
            diverging = self._follower_asks(replica, asked)
            below = log.written_offset
            self._telling |= session.eager and partition.high_watermark != interest.told_high_watermark
        else:
            check = (
                partition.check_leader if self._request.header.version < _FROM_FOLLOWERS else partition.check_readable
            )
            check(asked.current_leader_epoch)
            diverging = partition.parted(asked.fetch_offset, asked.last_fetched_epoch)
            below = min(partition.high_watermark, log.written_offset)
        found.high_watermark = partition.high_watermark
        found.last_stable_offset = log.last_stable_offset
        found.log_start_offset = log.start_offset
        if diverging is not None:
            if diverging.out_of_range:
                found.error_code = ErrorCode.OFFSET_OUT_OF_RANGE
            else:
                found.diverging = (diverging.epoch, diverging.end_offset)
            self._telling = True
            return False
        if not session.follower:
            found.preferred_read_replica = api.nearer(self._request, replica, asked.fetch_offset, self._asked.rack_id)
            if found.preferred_read_replica >= 0:
                self._telling = True
                return False
            if self._asked.isolation_level == _READ_COMMITTED:
                found.aborted = []
                below = min(below, found.last_stable_offset)
        if asked.fetch_offset == below and log.unresolved is None:
            return False
        self._below = below
        room = self._asked.max_bytes if session.follower else min(self._asked.max_bytes, api.max_bytes)
        left = min(asked.max_bytes, room - self._size)
        if left <= 0 and self._size:
            self._left_out.append(interest)
            return False
        self._awaited = interest
        self._at_once = True
        read = log.read if found.aborted is None else partial(read_committed, log, found.aborted)
        read(asked.fetch_offset, left, below, self._read, at_least_one=not self._size)
        self._at_once = False
        return self._awaited is not None

    def _may_read(self, topic: str) -> bool:
        if self._session.follower:
            return self._request.authorize(CLUSTER_ACTION, CLUSTER, CLUSTER_NAME)
        return self._request.authorize(READ, TOPIC, topic)

    def _follower_asks(self, replica: PartitionReplica, asked: FetchPartition) -> Diverging | None:
        """Raises KafkaError."""
        request = self._asked
        # an offset of the metadata; the leader refuses every later fetch with a lower one
        check_offset("broker epoch", request.replica_epoch, -1, self._api.env.wall_ms)
        try:
            return replica.partition.fetched(
                self._api.env.now(),
                request.replica_id,
                request.replica_epoch,
                asked.fetch_offset,
                asked.last_fetched_epoch,
                asked.current_leader_epoch,
                asked.log_start_offset,
            )
        finally:
            replica.drain()

    def _read(self, result: FileSlice | KafkaError) -> None:
        interest, self._awaited = self._awaited, None
        if interest is None or self.completed:
            return
        if isinstance(result, KafkaError):
            code = result.code
            if (
                isinstance(result, DamageError)
                and interest.replica is not None
                and interest.replica.partition.replaceable
            ):
                code = ErrorCode.KAFKA_STORAGE_ERROR  # clients look for the leader again, which will be another replica
            self._found[interest] = FetchedPartition(interest.asked.topic, interest.asked.partition, code)
            self._telling = True
            if interest.replica is not None and result.code not in EXPECTED_ERRORS:
                interest.replica.traffic.failed_fetches += 1
        elif result.length:
            self._slices[interest] = result
            self._size += result.length
        elif interest.asked.fetch_offset < self._below:
            self._left_out.append(interest)
        if not self._at_once:
            self._go_on()

    # ---- answering

    def _throttled(self) -> bool:
        """Whether the client is over its quota: then it is told to wait, and gets nothing until then."""
        request, quotas, session = self._request, self._api.quotas, self._session
        wait = 0 if session.follower else quotas.record(CONSUMER, request, self._size)
        if not wait:
            return False
        quotas.unrecord(CONSUMER, request, self._size)
        session.ready.update(dict.fromkeys(session.interests.values()))
        self._end()
        request.connection.mute(wait)
        request.send(write_fetch_response(request.header, FetchResponse([], 0, session.id, wait // MILLISECOND)))
        return True

    def _answer(self) -> None:
        if self._size and self._throttled():
            return
        session, slices = self._session, self._slices
        told = [
            interest
            for interest, found in self._found.items()
            if not self._incremental or interest in slices or self._has_news(interest, found)
        ]
        if len(told) > 1:
            # partitions of one topic have to be together
            order: dict[str | bytes, int] = {}
            for interest in told:
                order.setdefault(interest.asked.topic, len(order))
            told.sort(key=lambda interest: order[interest.asked.topic])
        rows: list[FetchedPartition] = []
        files: list[FileSlice] = []
        # next time the partitions that were left out come first
        session.ready.update(dict.fromkeys(self._left_out))
        for interest in told:
            found = self._found[interest]
            # a client that is told of an error, or to cut its log, heeds nothing else
            heeded = not found.error_code and found.diverging is None
            interest.told_high_watermark = found.high_watermark if heeded else -1
            interest.told_log_start = found.log_start_offset if heeded else -1
            part = slices.get(interest)
            if part is not None:
                found.records = part.length
                files.append(part)
                if interest.replica is not None:
                    traffic = interest.replica.traffic
                    if session.follower:
                        traffic.replicated_out += part.length
                    else:
                        traffic.bytes_out += part.length
            if part is not None or found.error_code:
                session.ready[interest] = None
            rows.append(found)
        frame = write_fetch_response(self._request.header, FetchResponse(rows, 0, session.id))
        parts: list[Part] = []
        for index, piece in enumerate(frame):
            assert isinstance(piece, bytes)
            parts.append(piece)
            if index < len(files):
                parts.append(files[index])
        self._end()
        self._request.send(_joined(parts) if 0 < self._size <= _COPIED_MAX else parts)

    def _has_news(self, interest: Interest, found: FetchedPartition) -> bool:
        return (
            found.error_code != 0
            or found.diverging is not None
            or found.preferred_read_replica >= 0
            or found.high_watermark != interest.told_high_watermark
            or found.log_start_offset != interest.told_log_start
        )

    def _end(self) -> None:
        self.completed = True
        self._slices.clear()  # they keep files open, and the deadlines may keep this object for long
        session = self._session
        if session.fetching is self:
            session.fetching = None
        if not session.id:
            session.end()


def _joined(parts: list[Part]) -> list[Part]:
    """The answer as one part, if all its records are in memory."""
    pieces: list[Piece] = []
    for part in parts:
        piece = part if isinstance(part, bytes) else part.file.peek(part.position, part.length)
        if piece is None:
            return parts
        pieces.append(piece)
    return [b"".join(pieces)]
