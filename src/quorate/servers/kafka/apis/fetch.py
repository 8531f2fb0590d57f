"""Fetch (versions 4 to 17; KIP-227, KIP-320, KIP-392, KIP-951), by which consumers read.

The requests of followers are passed on to ``replication.follower_session``.

A fetch polls the partitions that may have changed. If it needs only a few bytes from the end of a log (the *tail*), it
copies them from memory. Otherwise it locates the batches in the segment files. Large results are sent directly from
those files. If there are fewer bytes than the client wants, the fetch waits until a replica wakes it or its timeout
expires.

Woken fetches are polled together, in a *round*. Consumers at the same position then share one result and its encoding.
A broker that sends many small responses also delays the next round, so that responses grow with the load
(``FetchLinger``).
"""

from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.apis.busy_thresholds import BusyThresholds
from quorate.servers.kafka.apis.fetch_session import CachedPartition, FetchSession, FetchSessionCache
from quorate.servers.kafka.apis.metadata import add_current_leaders
from quorate.servers.kafka.config.definitions import RACK_AWARE_SELECTOR
from quorate.servers.kafka.log.damage import DamageError
from quorate.servers.kafka.log.read_committed import has_aborted, read_committed
from quorate.servers.kafka.log.reader import SCARCE_FILES_MAX, FileSlice
from quorate.servers.kafka.metadata.acls import READ, TOPIC
from quorate.servers.kafka.network.counters import EXPECTED_ERRORS, FETCH_CONSUMER
from quorate.servers.kafka.network.purgatory import Purgatory
from quorate.servers.kafka.network.quotas import CONSUMER, ClientQuotaManager
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError
from quorate.servers.kafka.protocol.fetch.request import FetchPartition, FetchRequest, read_fetch_request
from quorate.servers.kafka.protocol.fetch.response import FetchedPartition, write_fetch_response
from quorate.servers.kafka.replication.follower_session import FollowerSessions
from quorate.servers.kafka.replication.replica import PartitionReplica
from quorate.servers.kafka.replication.replica_manager import ReplicaManager

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

_FOLLOWER_READS_FROM: Final = 11
"""From this version on, a consumer may read from any replica (KIP-392)."""
_CURRENT_LEADER_FROM: Final = 16
"""From this version on, a response names the leader of a partition that has moved (KIP-951)."""
_READ_COMMITTED: Final = 1
_UNKNOWN_PARTITION_ERRORS: Final = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)
"""The errors for which the list of aborted transactions is empty instead of null."""
_NOT_ALLOWED: Final = (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.UNKNOWN_TOPIC_ID)
"""The errors of partitions that have not passed the ACL check.

UNKNOWN_TOPIC_ID is included because the check needs the topic's name.
"""
_READ_TIMEOUT: Final = 1 * SECOND
"""The extra time that a fetch waits for a pending read after its deadline, if it already holds open files."""
_PARTITIONS_PER_TURN: Final = 200
"""The number of partitions to poll in one turn of the event loop."""
_COPY_MAX_BYTES: Final = 1 << 15
"""The maximum bytes to copy into a response from one partition's tail, and from all files together.

Small results are copied because each file slice takes two more sends, and each send wakes the client.
"""
_TAILS_MAX_BYTES: Final = 1 << 20
"""Tails are copied into a response only until the response reaches this size."""

LINGER_MAX: Final = 10 * MILLISECOND
"""The maximum delay of a fetch."""
_BURST: Final = 200 * MILLISECOND
"""The size of ``FetchLinger``'s token bucket, as a duration.

The bucket holds the tokens that accumulate in this time. After a quiet period, the broker can send that many responses
without delay.
"""

_Results = dict[tuple[PartitionReplica, FetchPartition], FetchedPartition]
"""The results that the fetches of one round share. A result is shared only if it has no error and needs no file."""


class FetchLinger:
    """A token bucket that limits the rate of small responses to busy consumers.

    A response costs the broker and the client about the same, whether it has one small batch or fifty. A consumer is
    busy if its last response came a moment ago, was small, left no records unread, and covered several commits. Other
    consumers are never delayed, so the limit does not slow down catching up, or an exchange of single messages.
    """

    __slots__ = ("_interval", "commits", "until")

    def __init__(self, thresholds: BusyThresholds) -> None:
        self._interval = SECOND // thresholds.responses_per_second
        self.commits = thresholds.commits
        self.until = -_BURST
        """The time before which busy consumers are not polled."""

    def responded(self, now: int) -> None:
        """Count a response to a busy consumer."""
        self.until = min(max(self.until, now - _BURST) + self._interval, now + LINGER_MAX)


class FetchApi:
    """The Fetch handler."""

    def __init__(
        self,
        env: Environment,
        config: ServerConfig,
        replicas: ReplicaManager,
        quotas: ClientQuotaManager,
        thresholds: BusyThresholds,
    ) -> None:
        self.env = env
        self.replicas = replicas
        self.quotas = quotas
        self.deadlines: Purgatory = replicas.deadlines
        self.max_bytes: int = config.get("fetch.max.bytes")
        """The maximum size of a response, whatever the consumer requests."""
        self.by_rack = config.get("replica.selector.class") == RACK_AWARE_SELECTOR
        self.linger = FetchLinger(thresholds)
        self._followers = FollowerSessions(config, replicas)
        self.sessions = FetchSessionCache(env, config.get("max.incremental.fetch.session.cache.slots"))
        self._woken: list[DelayedFetch] = []
        self._lingering: list[DelayedFetch] = []

    def handlers(self) -> dict[Api, Handler]:
        return {Api.FETCH: self.fetch}

    def fetch(self, request: Request) -> None:
        if request.connection in self._followers.by_connection:
            self._followers.fetch(request)
            return
        header = request.header
        fetch_request = read_fetch_request(header, request.frame, request.body_offset)
        if fetch_request.replica_id >= 0:
            self._followers.fetch(request)
            return
        try:
            session = self.sessions.of(request.connection, fetch_request, header.version, self.replicas.image.offset)
        except KafkaError as error:
            request.send(write_fetch_response(header, (), 0, error.code))
            return
        request.kind = FETCH_CONSUMER
        fetch = DelayedFetch(self, request, fetch_request, session)
        now = request.received_at
        if now < self.linger.until and now < session.busy_until and fetch_request.max_wait_ms > 0:
            if not self._lingering:
                self.env.call_at(self.linger.until, partial(self._run_round, self._lingering))
            self._lingering.append(fetch)
        else:
            fetch.poll(None)
        if fetch.needs_deadline():
            self.deadlines.add(max(fetch_request.max_wait_ms, 0) * MILLISECOND, fetch)

    def poll_soon(self, fetch: DelayedFetch) -> None:
        """Poll a fetch in the next turn of the event loop, together with all others that this turn has woken."""
        if not self._woken:
            self.env.call_soon(partial(self._run_round, self._woken))
        self._woken.append(fetch)

    def _run_round(self, queue: list[DelayedFetch]) -> None:
        """Poll the queued fetches, which share their results."""
        fetches = queue.copy()
        queue.clear()
        shared: dict[tuple[int, int], _Results] = {}
        for fetch in fetches:
            fetch.poll(shared.setdefault(fetch.variant, {}) if len(fetches) > 1 else None)

    def preferred_read_replica(self, request: Request, replica: PartitionReplica, offset: int, rack: str) -> int:
        """Return a replica in the client's rack that it should read from, or -1 to stay here (KIP-392)."""
        brokers = self.replicas.image.brokers
        own = brokers.get(self.replicas.broker)
        if not replica.partition.leading or own is None or own.rack == rack:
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


class _Activity(Enum):
    """The state of a fetch.

    A poll changes the state from WAITING to POLLING and back. Each read of a log passes through STARTING_READ.
    """

    WAITING = auto()
    POLLING = auto()
    """A poll has begun. It may be waiting for a read, or for the next turn of the event loop."""
    STARTING_READ = auto()
    """The poll is calling the log. If the result comes during that call, the poll continues by itself."""


class _Deadline(Enum):
    """The stages of a fetch's timeout, in this order."""

    AHEAD = auto()
    EXPIRED = auto()
    """The fetch responds at the end of a poll, however few bytes it has."""
    OVERDUE = auto()
    """The fetch has also given up on a read. It starts no new read, because the old one may still call back."""


class DelayedFetch:
    """A Fetch request in progress, and an operation in the purgatory. Mirrors Kafka's ``DelayedFetch``."""

    __slots__ = (
        "_activity",
        "_api",
        "_awaited",
        "_deadline",
        "_fetch_request",
        "_found",
        "_max_bytes",
        "_max_offset",
        "_must_respond",
        "_omitted",
        "_rack",
        "_request",
        "_scarce_files",
        "_session",
        "_size",
        "_sliced",
        "_to_poll",
        "completed",
        "variant",
    )

    def __init__(self, api: FetchApi, request: Request, fetch_request: FetchRequest, session: FetchSession) -> None:
        self._api = api
        self._request = request
        self._fetch_request = fetch_request
        self._session = session
        self._max_bytes = min(fetch_request.max_bytes, api.max_bytes)
        self._rack = fetch_request.rack_id if api.by_rack else ""
        self.variant = (request.header.version, fetch_request.isolation_level)
        """Fetches with the same variant get the same result when they read from the same position."""
        self._found: dict[CachedPartition, FetchedPartition] = {}
        """The result of each partition, as of its last poll."""
        self._size = 0
        """The total size in bytes of the records in ``_found``."""
        self._sliced = False
        """True if any records are in a file."""
        self._scarce_files = 0
        self._must_respond = False
        """True if a result must reach the client immediately."""
        self._to_poll: list[CachedPartition] = []
        """The partitions that remain to be polled. The next one is last."""
        self._activity = _Activity.WAITING
        self._awaited: CachedPartition | None = None
        """The partition whose log is being read."""
        self._max_offset = 0
        """The offset up to which this client may read that log."""
        self._omitted: list[CachedPartition] = []
        """The partitions that did not fit into the response."""
        self._deadline = _Deadline.AHEAD
        self.completed = False
        session.pending_fetch = self
        request.on_cancel = self.cancel
        request.force_complete = self.on_expiration

    def needs_deadline(self) -> bool:
        """Return whether the fetch must be added to the purgatory.

        The result is False if the fetch is complete, or if it only collects authorization errors. The purgatory would
        keep such a fetch in memory for no reason.
        """
        return not self.completed and (not self._must_respond or self._request.has_rights)

    def cancel(self) -> None:
        """Respond now, because the client has disconnected or has sent another request in this session."""
        if not self.completed:
            self._omitted += self._to_poll
            if self._awaited is not None:
                self._omitted.append(self._awaited)
            try:
                self._respond()
            except Exception:
                self._fail()

    def on_expiration(self) -> None:
        if self._deadline is _Deadline.AHEAD:
            self._deadline = _Deadline.EXPIRED
        elif self._sliced and self._awaited is not None:
            # Give up on the read. It may be waiting for a file descriptor, which is released only when this fetch, or
            # another one in the same state, sends its response.
            self._omitted.append(self._awaited)
            self._awaited, self._deadline = None, _Deadline.OVERDUE
            self._continue()
            return
        self.poll(None)
        if not self.completed:
            self._api.deadlines.add(_READ_TIMEOUT, self)

    def wake(self) -> None:
        """Poll again in a later turn, because a partition has changed."""
        self._api.poll_soon(self)

    # ---- polling

    def poll(self, shared: _Results | None) -> None:
        """Poll all ready partitions, and respond if the fetch is satisfied."""
        if self._activity is _Activity.WAITING and not self.completed:
            self._activity = _Activity.POLLING
            ready = self._session.ready
            self._to_poll = [*reversed(ready)]
            ready.clear()
            self._continue(None if self._rack else shared)

    def _continue(self, shared: _Results | None = None) -> None:
        if not self.completed:
            try:
                self._poll_partitions(shared)
            except Exception:
                self._fail()

    def _fail(self) -> None:
        self._session.invalidate()
        self._end()
        self._request.fail_internally()

    def _poll_partitions(self, shared: _Results | None) -> None:
        to_poll, results, replicas = self._to_poll, self._found, self._api.replicas
        budget = _PARTITIONS_PER_TURN
        topic, name = None, ""
        while to_poll:
            if not budget:
                self._api.env.call_soon(self._continue)  # Yield to the event loop.
                return
            budget -= 1
            cached = to_poll.pop()
            if cached in results:
                self._size -= results[cached].size
            replica = None
            try:
                if cached.topic != topic:
                    topic, name = cached.topic, self._readable(cached.topic)
                replica = replicas.find(name, cached.request_row[0]) or replicas.any(name, cached.request_row[0])
                if replica is not cached.replica:
                    cached.follow(replica)
                replica.traffic.fetches += 1
                found = None if shared is None else shared.get((replica, cached.request_row))
                if (
                    found is not None
                    and found.high_watermark == replica.log.high_watermark
                    and self._size + found.size <= min(self._max_bytes, _TAILS_MAX_BYTES)
                ):
                    results[cached] = found
                    self._size += found.size
                elif self._check(cached, replica, shared):
                    return  # The log is reading, and will call back.
            except KafkaError as error:
                if replica is None:
                    cached.follow(None)
                aborted: list[tuple[int, int]] | None = [] if error.code in _UNKNOWN_PARTITION_ERRORS else None
                results[cached] = FetchedPartition(cached.topic, cached.request_row[0], error.code, aborted=aborted)
                self._must_respond = True
        self._activity = _Activity.WAITING
        fetch_request, session = self._fetch_request, self._session
        enough = self._size >= fetch_request.min_bytes or self._must_respond or self._omitted
        may_wait = self._deadline is _Deadline.AHEAD and fetch_request.max_wait_ms > 0
        if enough or not may_wait or not session.cached_partitions:
            self._respond()
        elif session.ready:
            self.wake()
        else:
            session.waiting_fetch = self

    def _readable(self, topic: str | bytes) -> str:
        """Return the name of a topic. Raises KafkaError if its id is unknown, or if the client may not read it."""
        if isinstance(topic, bytes):
            known = self._api.replicas.image.topic_ids.get(topic)
            if known is None:
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
            topic = known.name
        if not self._request.authorize(READ, TOPIC, topic):
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        return topic

    def _check(self, cached: CachedPartition, replica: PartitionReplica, shared: _Results | None) -> bool:
        """Poll one partition. Return True if its log is still reading. Raises KafkaError with the partition's error."""
        index, leader_epoch, offset, last_fetched_epoch, max_bytes = cached.request_row
        partition, log = replica.partition, replica.log
        version, isolation_level = self.variant
        if version < _FOLLOWER_READS_FROM:
            partition.check_leader(leader_epoch)
        else:
            partition.check_readable(leader_epoch)
        found = self._found[cached] = FetchedPartition(
            cached.topic, index, 0, log.high_watermark, log.last_stable_offset, log.start_offset
        )
        if last_fetched_epoch >= 0 and (diverging := partition.find_divergence(offset, last_fetched_epoch)):
            if diverging.out_of_range:
                found.error_code = ErrorCode.OFFSET_OUT_OF_RANGE
            else:
                found.diverging = (diverging.epoch, diverging.end_offset)
            self._must_respond = True
            return False
        if self._rack:
            found.preferred_read_replica = self._api.preferred_read_replica(self._request, replica, offset, self._rack)
            if found.preferred_read_replica >= 0:
                self._must_respond = True
                return False
        max_offset = min(log.high_watermark, log.flusher.written_offset)
        if isolation_level == _READ_COMMITTED:
            found.aborted = []
            max_offset = min(max_offset, found.last_stable_offset)
        if offset == max_offset and log.health.unresolved is None:
            return False
        left = min(max_bytes, self._max_bytes - self._size)
        if left <= 0 and self._size:
            self._omitted.append(cached)
            return False
        if found.aborted is None or (log.health.unresolved is None and not has_aborted(log, offset)):
            limit = min(left, _COPY_MAX_BYTES, _TAILS_MAX_BYTES - self._size)
            tail = log.read_tail(offset, max_offset, limit) if limit > 0 else None
            if tail is not None and tail[1] == max_offset:
                found.records, found.end = tail
                found.size = len(tail[0])
                self._size += found.size
                if shared is not None:
                    shared[replica, cached.request_row] = found
                return False
        if self._deadline is _Deadline.OVERDUE or (self._scarce_files >= SCARCE_FILES_MAX and self._size):
            self._omitted.append(cached)
            return False
        self._max_offset = max_offset
        self._awaited = cached
        self._activity = _Activity.STARTING_READ
        read = log.read if found.aborted is None else partial(read_committed, log, found.aborted)
        read(offset, left, max_offset, self._read, at_least_one=not self._size)
        self._activity = _Activity.POLLING
        return self._is_reading()

    def _is_reading(self) -> bool:
        return self._awaited is not None

    def _read(self, result: FileSlice | KafkaError) -> None:
        cached, self._awaited = self._awaited, None
        if cached is None or self.completed:
            return
        if isinstance(result, KafkaError):
            code = result.code
            if isinstance(result, DamageError) and cached.replica is not None and cached.replica.partition.replaceable:
                # This error makes clients look up the leader again, which will be another replica.
                code = ErrorCode.KAFKA_STORAGE_ERROR
            self._found[cached] = FetchedPartition(cached.topic, cached.request_row[0], code)
            self._must_respond = True
            if cached.replica is not None and result.code not in EXPECTED_ERRORS:
                cached.replica.traffic.failed_fetches += 1
        elif result.length:
            found = self._found[cached]
            found.records, found.size, found.end = result, result.length, result.end
            self._size += result.length
            self._sliced = True
            if result.file.scarce:
                small = result.length <= _COPY_MAX_BYTES and self._size <= _TAILS_MAX_BYTES
                if small and (copy := result.copy()) is not None:
                    found.records = copy
                else:
                    self._scarce_files += 1
        elif cached.request_row[2] < self._max_offset:
            self._omitted.append(cached)
        if self._activity is not _Activity.STARTING_READ:
            self._continue()

    # ---- the response

    def _throttled(self) -> bool:
        """Return whether the client exceeds its quota. If so, send it an empty response with the throttle time."""
        request, quotas, session = self._request, self._api.quotas, self._session
        wait = quotas.record(CONSUMER, request, self._size)
        if not wait:
            return False
        quotas.unrecord(CONSUMER, request, self._size)
        session.invalidate()
        self._end()
        request.connection.mute(wait)
        request.send(write_fetch_response(request.header, (), session.id, 0, wait // MILLISECOND))
        return True

    def _respond(self) -> None:
        if self._size and self._throttled():
            return
        api, session, header = self._api, self._session, self._request.header
        if self._sliced and self._size <= _COPY_MAX_BYTES:
            self._copy_slices()
        for cached in self._omitted:
            session.ready[cached] = None  # Omitted partitions come first in the next fetch.
        rows, behind = self._record_results()
        if self._fetch_request.session_epoch <= 0:
            rows = self._all_rows()
        redirects = self._must_respond and header.version >= _CURRENT_LEADER_FROM
        nodes = add_current_leaders(api.replicas.image, self._request.listener, rows) if redirects else ()
        if self._must_respond and self._denies(rows):
            api.sessions.discard(session)
        parts = write_fetch_response(header, rows, session.id, 0, 0, nodes)
        session.busy_until = 0
        if (
            session.commits >= api.linger.commits
            and 0 < self._size <= _COPY_MAX_BYTES
            and not (behind or self._omitted)
        ):
            now = api.env.now()
            session.busy_until = now + LINGER_MAX
            api.linger.responded(now)
        session.commits = 0
        self._end()
        self._request.send(parts)

    def _denies(self, rows: list[FetchedPartition]) -> bool:
        """Return whether the ACLs deny the client access to any of these partitions."""
        return self._request.connection.authorizer is not None and any(row.error_code in _NOT_ALLOWED for row in rows)

    def _copy_slices(self) -> None:
        """Replace the file slices by their bytes, where that needs no disk access."""
        for found in self._found.values():
            if isinstance(found.records, FileSlice):
                found.records = found.records.copy() or found.records

    def _record_results(self) -> tuple[list[FetchedPartition], bool]:
        """Record in the session what the client is about to learn.

        Returns:
            The results that are new to the client, and whether any partition has more records or an error.
        """
        rows, served, behind = [], self._session.served, False
        for cached, found in self._found.items():
            cached.caught_up = cached.empty = None
            replica = cached.replica
            if found.error_code or found.diverging is not None:
                # The client ignores the other fields of such a result, so they must be sent again later.
                cached.sent_high_watermark = cached.sent_log_start = -1
                rows.append(found)
                served.append(cached)
                behind = True
                continue
            index, leader_epoch, offset, last_fetched_epoch, max_bytes = cached.request_row
            if found.size:
                offset = found.end
                rows.append(found)
                served.append(cached)
                if replica is not None:
                    replica.traffic.bytes_out += found.size
            elif (
                found.high_watermark != cached.sent_high_watermark
                or found.log_start_offset != cached.sent_log_start
                or found.preferred_read_replica >= 0
            ):
                rows.append(found)
            cached.sent_high_watermark = found.high_watermark
            cached.sent_last_stable = found.last_stable_offset
            cached.sent_log_start = found.log_start_offset
            if offset != (found.high_watermark if found.aborted is None else found.last_stable_offset):
                behind = True
                if not found.size:
                    served.append(cached)
            elif (
                last_fetched_epoch < 0
                and not self._rack
                and replica is not None
                and replica.log.health.unresolved is None
            ):
                cached.caught_up = (index, leader_epoch, offset, last_fetched_epoch, max_bytes)
        return rows, behind

    def _all_rows(self) -> list[FetchedPartition]:
        """Return the results for a full response, which also has the partitions that needed no poll."""
        rows, results = [], self._found
        committed = self.variant[1] == _READ_COMMITTED
        for cached in self._session.cached_partitions.values():
            if cached in results:
                rows.append(results[cached])
            elif cached.caught_up is not None:
                if cached.empty is None:
                    offsets = (cached.sent_high_watermark, cached.sent_last_stable, cached.sent_log_start)
                    cached.empty = FetchedPartition(
                        cached.topic, cached.request_row[0], 0, *offsets, [] if committed else None
                    )
                rows.append(cached.empty)
        return rows

    def _end(self) -> None:
        self.completed = True
        self._found.clear()  # Slices keep files open, and the purgatory may keep this object for a long time.
        session = self._session
        if session.pending_fetch is self:
            session.pending_fetch = session.waiting_fetch = None
        if session.connection is None:
            session.end()
