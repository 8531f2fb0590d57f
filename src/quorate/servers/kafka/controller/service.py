"""One controller: its copy of the metadata and, while it leads, the requests that change it.

Mirrors Kafka's ``QuorumController``, and implements ``StateMachine`` of ``consensus.state_machine``.

The leader makes the decisions, and the log stores their results: an entry holds records, not requests. To handle the
next request before the last one is committed, the leader has a second image that is *ahead*, because it includes the
proposed records. That image is dropped when the leadership is lost. So no other component ever sees uncommitted state,
and nothing has to be rolled back.
"""

import logging
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import CorruptionError, RemoteProtocolError
from quorate.servers.consensus.state_machine import LogReplica
from quorate.servers.consensus.state_machine import Restorer as AnyRestorer
from quorate.servers.kafka.controller import brokers, leader_election
from quorate.servers.kafka.controller.bootstrap import first_records
from quorate.servers.kafka.controller.broker_heartbeats import NEVER, BrokerHeartbeatManager
from quorate.servers.kafka.controller.cluster_clock import ClusterClock
from quorate.servers.kafka.controller.dispatch import handle
from quorate.servers.kafka.controller.metadata_fetch import MetadataFetchApis
from quorate.servers.kafka.controller.node_ids import node_of
from quorate.servers.kafka.controller.result_builder import SWEEP_MAX, ResultBuilder, SweepIncompleteError
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage, MetadataListener
from quorate.servers.kafka.metadata.interfaces import ResponseCallback
from quorate.servers.kafka.metadata.position import MetadataPosition, position_of, unpack_positions
from quorate.servers.kafka.metadata.records import pack_entry, unpack_entry
from quorate.servers.kafka.metadata.replay import MetadataRecord, replay
from quorate.servers.kafka.metadata.snapshot import SnapshotLoader, restore, snapshot
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message

log = logging.getLogger(__name__)

_SNAPSHOT = bytes(4)
"""The prefix of an entry that is a whole snapshot. It is unambiguous, because a record is never empty."""
_STALL_TIME = 50 * MILLISECOND
_LARGE_ENTRY_BYTES = 1 << 16
"""The size in bytes from which an entry is decoded only once.

Such an entry, for example with thousands of partitions, takes milliseconds to decode.
"""
_NO_ENTRY: tuple[bytes, list[MetadataRecord]] = b"", []
PENDING_MAX = 10_000
"""The maximum number of requests that wait for their response. Further requests are rejected."""


class _Batch:
    """A proposed entry, its records, and the callbacks that wait for its commit."""

    def __init__(self, payload: bytes, records: list[MetadataRecord], callbacks: list[Callable[[bool], None]]) -> None:
        self.payload = payload
        self.records = records
        self.callbacks = callbacks


class _Request(NamedTuple):
    """A request that is not decided yet. ``position`` is ``ResultBuilder.position``."""

    decide: Callable[[ResultBuilder, Message], Message]
    message: Message
    callback: ResponseCallback
    position: int = 0


class ControllerSettings(NamedTuple):
    """The configuration of a ``QuorumController``."""

    cluster_id: str
    get: Callable[[str], Any]
    """``ServerConfig.get``."""
    ignores_case: bool = False
    """``ServerConfig.ignores_case``."""
    sweep_max: int = SWEEP_MAX
    """The maximum number of partitions that one step of a sweep changes, at least 1."""


class QuorumController:
    """The replicated state machine of the metadata. On the leader, it also handles requests and fences brokers."""

    def __init__(
        self,
        env: Environment,
        replica: LogReplica,
        settings: ControllerSettings,
        missing: Callable[[int], int | None],
        voters: Callable[[], Mapping[int, tuple[str, int]]],
        initial_state: Callable[[Callable[[bytes], None]], None],
        role_changed: Callable[[], None],
    ) -> None:
        """Create the controller with an empty image.

        Args:
            env: The environment.
            replica: This member's replica of the Paxos log.
            settings: The configuration.
            missing: Returns the minimum grace period in nanoseconds of a broker that has no connection to this node. It
                returns None if the broker has one, or if that is unknown.
            voters: Returns the controllers' addresses by node id. There can be only one process for each of these ids.
            initial_state: Finds the snapshot that a new cluster begins with (``InitialState.find``).
            role_changed: Called when the leadership changes.
        """
        self.env = env
        self.replica = replica
        self.image = MetadataImage(settings.cluster_id)
        self.listeners: list[MetadataListener] = []
        self.fetch_apis = MetadataFetchApis(
            env, self.image, lambda: node_of(replica.leader), voters, lambda: replica.history
        )
        self._settings = settings
        self._missing = missing
        self.voters = voters
        self._initial_state = initial_state
        self._role_changed = role_changed
        self._sessions = BrokerHeartbeatManager(settings.get("broker.session.timeout.ms") * MILLISECOND)
        self._clock = ClusterClock(env)
        self.leader_handlers: dict[Api, Callable[[Message, ResponseCallback], None]] = {}
        """The leader's handlers of requests that do not change the metadata."""
        self.left_out: dict[int, MetadataPosition] = {}
        """The known brokers that this leader has rejected, each with its position in another history."""
        self._delta = MetadataDelta()
        self._pending_image: MetadataImage | None = None
        self._records: list[MetadataRecord] = []
        self._packed: list[bytes] = []
        """The same records, encoded for the log."""
        self._callbacks: list[Callable[[bool], None]] = []
        """The callbacks of requests that are decided but not yet proposed."""
        self._batches: deque[_Batch] = deque()
        self._undecided: deque[_Request] = deque()
        """A request whose sweep is incomplete, followed by the requests that wait for it."""
        self._checked = _NO_ENTRY
        """The last large entry that another member sent, and its decoded records."""
        self._ready: list[Callable[[], None]] = []
        """The callbacks of committed requests. They run after the listeners have seen the change."""
        self._pending = 0
        self._scheduled = False
        self._timer: Timer | None = None
        self._timer_at = NEVER
        self._deferred = False
        """True if the session check was postponed once, because this process had stalled."""
        self._balance_at = self._unclean_at = NEVER

    def catch_up(self, then: Callable[[], None]) -> None:
        """Call ``then`` when this member's image has all changes acknowledged so far, or the read has failed."""
        self.replica.read(_Read(lambda _: then()))

    # ---- requests, on the leader

    @property
    def leading(self) -> bool:
        return self._pending_image is not None and self.replica.leading

    def request(self, api: Api, message: Message, callback: ResponseCallback) -> None:
        """Handle a request. ``callback`` is called once, possibly within this call.

        It gets NOT_CONTROLLER if this member does not lead, or loses the leadership before the outcome is certain.
        """
        if self._pending_image is None or not self.replica.leading:
            callback(KafkaError(ErrorCode.NOT_CONTROLLER))
            return
        if self._pending >= PENDING_MAX:
            callback(KafkaError(ErrorCode.REQUEST_TIMED_OUT, "The controller has too many pending requests."))
            return
        if api in self.leader_handlers:
            self.leader_handlers[api](message, callback)
        elif (missing := self._find_missing(message)) is not None:
            self.replica.read(_Read(partial(self._reject, message["broker_id"], missing, callback)))
        elif api is Api.BROKER_HEARTBEAT:
            self._decide(self._heartbeat, message, callback)
        elif api is Api.BROKER_REGISTRATION:
            self._decide(self._register, message, callback)
        else:
            self._decide(lambda builder, request: handle(builder, api, request), message, callback)

    def _decide(
        self, decide: Callable[[ResultBuilder, Message], Message], message: Message, callback: ResponseCallback
    ) -> None:
        self._pending += 1
        self._undecided.append(_Request(decide, message, callback))
        if len(self._undecided) == 1:
            self._decide_queued()

    def _decide_own(self, task: Callable[[ResultBuilder], None]) -> None:
        """Make a change that no request has asked for."""

        def decide(builder: ResultBuilder, _: Message) -> Message:
            task(builder)
            return {}

        self._decide(decide, {}, lambda response: None)

    def _decide_queued(self) -> None:
        """Decide the queued requests in order, until one has to wait for the commit of a part of its records."""
        while undecided := self._undecided:
            request = undecided[0]
            builder = self._new_builder(request.position)
            try:
                on_commit = self._run_handler(builder, request)
            except SweepIncompleteError as incomplete:
                undecided[0] = request._replace(position=incomplete.position)
                self._submit(builder, partial(self._continue_sweep, undecided[0]))
                return
            undecided.popleft()
            self._submit(builder, on_commit)

    def _continue_sweep(self, request: _Request, chosen: bool) -> None:
        """Continue in a later turn. The outcome does not matter, because ``_follow`` fails the queued requests."""

        def resume() -> None:
            if self.leading and self._undecided and self._undecided[0] is request:
                self._decide_queued()
                self._arm()

        self.env.call_soon(resume)

    def _run_handler(self, builder: ResultBuilder, request: _Request) -> Callable[[bool], None]:
        """Return the callback that responds when the builder's records are committed. Raises SweepIncompleteError."""
        decide, message, callback, _ = request
        response: Message | KafkaError
        try:
            response = decide(builder, message)
        except SweepIncompleteError:
            raise
        except KafkaError as error:
            response = error
            builder.records.clear()
        except Exception:
            # The image is still valid, so only this request fails, and the controller continues.
            log.exception("internal error in the controller; the request fails: %r", message)
            response = KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR)
            builder.records.clear()

        def on_commit(chosen: bool) -> None:
            self._pending -= 1
            callback(response if chosen else KafkaError(ErrorCode.NOT_CONTROLLER))

        return on_commit

    def _new_builder(self, position: int = 0) -> ResultBuilder:
        assert self._pending_image is not None
        return ResultBuilder(
            self._pending_image,
            self.env.random,
            self._settings.get,
            self._has_session,
            self._settings.ignores_case,
            position,
            self._settings.sweep_max,
            self.env.wall_ms(),
        )

    def _has_session(self, broker: int) -> bool:
        """Return whether a new process must wait for the old one. A voter never does, because it has only one."""
        return broker not in self.voters() and self._sessions.alive(self.env.now(), broker)

    def _submit(self, builder: ResultBuilder, on_commit: Callable[[bool], None]) -> None:
        """Propose the builder's records, together with the others of this turn of the event loop.

        ``on_commit(True)`` is called when they are committed, along with all the state that they were computed from.
        """
        if builder.records:
            packed = pack_entry(builder.records)
            records = unpack_entry(packed)
            assert self._pending_image is not None
            replay(self._pending_image, records, MetadataDelta())
            self._records += records
            self._packed.append(packed)
        if builder.records or self._records:
            self._callbacks.append(on_commit)
            if not self._scheduled:
                self._scheduled = True
                self.env.call_soon(self._propose)
        elif self._batches:
            self._batches[-1].callbacks.append(on_commit)
        else:
            # There is nothing to write, but another member may lead by now, so confirm the leadership.
            self.replica.read(_Read(on_commit))

    def _propose(self) -> None:
        self._scheduled = False
        records, packed, callbacks = self._records, self._packed, self._callbacks
        self._records, self._packed, self._callbacks = [], [], []
        if not records:
            return
        if not self.replica.leading:
            for on_commit in callbacks:
                on_commit(False)
            return
        payload = b"".join(packed)
        self._batches.append(_Batch(payload, records, callbacks))
        self.replica.propose(payload)

    # ---- brokers

    @property
    def position(self) -> MetadataPosition:
        return position_of(self.replica.history, self.image)

    def _find_missing(self, request: Message) -> MetadataPosition | None:
        """Return a position in a broker's request that is not in this controller's history, or None.

        The position of logs whose history is unknown, such as Apache Kafka's, is the default one. They belong to this
        history if it was imported, or if it knows one of their topics or one of the broker's directories.
        """
        image = self._pending_image
        assert image is not None
        topics = request.get("unverified_topics")
        if topics and not image.kraft_epoch and image.topic_ids.keys().isdisjoint(topics):
            known = image.brokers.get(request["broker_id"])
            if known is None or set(known.directories).isdisjoint(request["log_dirs"]):
                return MetadataPosition()
        positions = unpack_positions(request.get("metadata_positions", b""))
        return next((each for each in positions if not each.is_in(self.replica.history, image)), None)

    def _reject(self, broker: int, missing: MetadataPosition, callback: ResponseCallback, confirmed: bool) -> None:
        """Report a conflict if a quorum has confirmed this leader. A deposed one may simply be behind the broker."""
        own = self.position
        has_arrived = missing.entry > 0 and missing.is_in(self.replica.history, self.image)
        if not (confirmed and self.leading) or own.offset < 0 or has_arrived or missing.term == own.term:
            callback(KafkaError(ErrorCode.NOT_CONTROLLER))
        else:
            if broker in self.image.brokers:
                self.left_out[broker] = missing
            callback({"error_code": ErrorCode.INCONSISTENT_CLUSTER_ID, "conflict": missing.pack() + own.pack()})

    def _register(self, builder: ResultBuilder, request: Message) -> Message:
        known = builder.image.brokers.get(request["broker_id"])
        has_restarted = known is not None and not known.fenced and known.incarnation != request["incarnation_id"]
        if has_restarted and self._sessions.must_wait(request["broker_id"], builder.image):
            raise KafkaError(ErrorCode.OPERATION_NOT_ATTEMPTED, "The controller waits for the other brokers.")
        response = brokers.register(builder, request)
        if response["error_code"] == ErrorCode.NONE:
            self._sessions.touch(self.env.now(), request["broker_id"], new=True)
        return response

    def _heartbeat(self, builder: ResultBuilder, request: Message) -> Message:
        broker = builder.broker(request["broker_id"], request["broker_epoch"])
        self._sessions.touch(self.env.now(), broker.id, offset=request["current_metadata_offset"])
        self.left_out.pop(broker.id, None)
        caught_up = request["current_metadata_offset"] >= broker.epoch
        fenced, stop = broker.fenced, False
        if brokers.lose_directories(builder, broker, request["offline_log_dirs"]):
            # A builder changes a partition only once, so everything else waits for the next heartbeat, which follows
            # soon.
            caught_up = False
        elif request["want_shut_down"]:
            leads = any(True for _ in builder.partitions(lambda state: state.leader == broker.id))
            if broker.fenced:
                stop = True
            elif not broker.shutting_down and leads:
                brokers.begin_shutdown(builder, broker)
            elif not leads:
                brokers.fence(builder, broker)
                fenced = stop = True
        elif request["want_fence"]:
            if not broker.fenced:
                brokers.fence(builder, broker)
                fenced = True
        elif builder.position or (broker.fenced and caught_up):
            if broker.fenced:
                log.info("unfencing broker %d", broker.id)
            brokers.unfence(builder, broker)
            fenced = False
        response: Message = {
            "error_code": ErrorCode.NONE,
            "is_caught_up": caught_up,
            "is_fenced": fenced,
            "should_shut_down": stop,
            "metadata_offset": builder.image.offset,
        }
        if (wall_ms := request.get("wall_time_ms", -1)) >= 0:
            own = node_of(self.replica.leader)
            response["cluster_time_ms"] = self._clock.report(own, broker.id, wall_ms, builder.image.brokers)
        return response

    def broker_progress(self) -> dict[int, tuple[int, int]]:
        """Return ``BrokerHeartbeatManager.progress``. It is empty unless this member leads."""
        return self._sessions.progress(self.env.now())

    def dropped(self, broker: int, grace: int = 0) -> None:
        """Note that a broker's connection has closed. The broker is fenced unless it reconnects soon."""
        if self.leading and self._undecided:
            # Keep the order, because a queued heartbeat of the closed connection would renew the session.
            self._decide_own(lambda _: self._sessions.dropped(self.env.now(), broker, grace))
        elif self.leading:
            self._sessions.dropped(self.env.now(), broker, grace)
            self._arm()

    def _run_periodic_tasks(self) -> None:
        """Fence the brokers whose session has expired, and run the periodic leader elections."""
        self._timer = None
        if not self.leading or self._undecided:
            return  # The queue may hold heartbeats. The timer is set again when it is empty.
        now = self.env.now()
        assert self._pending_image is not None
        if now - self._timer_at >= _STALL_TIME and not self._deferred:
            # This process has stalled. Heartbeats may have arrived meanwhile, and not been read yet.
            self._deferred = True
            self._timer_at = now + 10 * MILLISECOND
            self._timer = self.env.call_at(self._timer_at, self._run_periodic_tasks)
            return
        self._deferred = False
        while not self._undecided and (stale := self._sessions.find_stale(now, self._pending_image)) is not None:
            log.warning("fencing broker %d: its session has expired", stale)
            self._sessions.fenced(stale)
            self._decide_own(partial(brokers.fence, broker=self._pending_image.brokers[stale]))
        if self._unclean_at != NEVER and now >= self._unclean_at:
            self._decide_own(leader_election.elect_unclean_leaders)
            self._unclean_at = now + self._unclean_interval
        if not self._undecided and self._balance_at != NEVER and now >= self._balance_at:
            builder = self._new_builder()
            more = self._settings.get("auto.leader.rebalance.enable") and leader_election.balance_leaders(builder)
            self._submit(builder, _ignore)
            self._balance_at = now + (SECOND if more else self._balance_interval)
        self._arm()

    @property
    def _balance_interval(self) -> int:
        return int(self._settings.get("leader.imbalance.check.interval.seconds")) * SECOND

    @property
    def _unclean_interval(self) -> int:
        return int(self._settings.get("unclean.leader.election.interval.ms")) * MILLISECOND

    def _arm(self) -> None:
        """Set the single timer for the earliest deadline."""
        assert self._pending_image is not None
        deadlines = (self._sessions.deadline(self._pending_image), self._balance_at, self._unclean_at)
        due = min((at for at in deadlines if at != NEVER), default=NEVER)
        if due == NEVER or self._undecided or (self._timer is not None and self._timer_at <= due):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = due
        self._timer = self.env.call_at(due, self._run_periodic_tasks)

    # ---- the StateMachine interface

    def check(self, payload: bytes) -> None:
        if not payload.startswith(_SNAPSHOT):
            records = unpack_entry(payload)
            if len(payload) >= _LARGE_ENTRY_BYTES:
                self._checked = payload, records
            return
        try:
            restore(payload[len(_SNAPSHOT) :], self.image.cluster_id)
        except CorruptionError as error:
            raise RemoteProtocolError(str(error)) from None

    def apply(self, index: int, payload: bytes) -> None:
        batches = self._batches
        batch = batches.popleft() if batches and batches[0].payload is payload else None
        if batch is not None:
            self._ready += [_bind_committed(on_commit) for on_commit in batch.callbacks]
        if payload.startswith(_SNAPSHOT):
            self._replace(restore(payload[len(_SNAPSHOT) :], self.image.cluster_id))
            return
        first = self.image.offset + 1
        if batch is not None:
            records = batch.records
        elif self._checked[0] is payload:
            records = self._checked[1]
            self._checked = _NO_ENTRY
        else:
            records = unpack_entry(payload)
        replay(self.image, records, self._delta)
        self.fetch_apis.applied(first, index, payload)

    def role_changed(self, leader: int, leading: bool) -> None:
        if leading:
            if self._pending_image is None:
                self._lead()
        else:
            self._follow()
        self.fetch_apis.leader_changed()
        self._role_changed()

    def _lead(self) -> None:
        log.info("this node is now the active controller")
        if self.image.offset < 0:
            self._initial_state(self._begin)
            return
        topics = self._take_over().topics.values()
        if any(state.leader < 0 for topic in topics for state in topic.partitions):
            self._decide_own(leader_election.elect_missing_leaders)

    def _take_over(self) -> MetadataImage:
        self._pending_image = ahead = self.image.copy()
        now = self.env.now()
        self._sessions.begin(now, ahead, self._missing)
        self._balance_at = now + self._balance_interval
        self._unclean_at = now + self._unclean_interval
        self._arm()
        return ahead

    def _begin(self, initial_state: bytes) -> None:
        """Initialize a new cluster from ``initial_state``: a snapshot of Kafka's log or of its format, or empty."""
        if not self.replica.leading or self.image.offset >= 0 or self._pending_image is not None:
            return
        ahead = self._take_over()
        found = restore(initial_state, ahead.cluster_id) if initial_state else MetadataImage(ahead.cluster_id)
        if found.offset >= 0:
            log.info("importing the metadata of Apache Kafka")
            ahead.replace_with(found)
            payload = _SNAPSHOT + initial_state
            self._batches.append(_Batch(payload, [], []))
            self.replica.propose(payload)
        else:
            builder = self._new_builder()
            first_records(builder, found)
            self._submit(builder, _ignore)
        self._role_changed()

    def _follow(self) -> None:
        self._pending_image = None
        self._sessions.end()
        self.left_out.clear()
        self._balance_at = self._unclean_at = NEVER
        batches, self._batches = self._batches, deque()
        undecided, self._undecided = self._undecided, deque()
        callbacks, self._callbacks, self._records, self._packed = self._callbacks, [], [], []
        for on_commit in (*(each for batch in batches for each in batch.callbacks), *callbacks):
            on_commit(False)
        for request in undecided:
            self._pending -= 1
            request.callback(KafkaError(ErrorCode.NOT_CONTROLLER))

    def read_ready(self, key: Hashable) -> None:
        assert isinstance(key, _Read)
        key.on_commit(True)

    def read_failed(self, key: Hashable) -> None:
        assert isinstance(key, _Read)
        key.on_commit(False)

    def flush(self) -> None:
        if self._delta:
            delta, self._delta = self._delta, MetadataDelta()
            for listener in self.listeners:
                listener.metadata_changed(self.image, delta)
        self.fetch_apis.flush()
        ready, self._ready = self._ready, []
        for callback in ready:
            callback()
        if self._pending_image is not None and self.leading:
            self._arm()

    def snapshot(self) -> Iterator[bytes]:
        return snapshot(self.image.copy())

    def restorer(self) -> SnapshotLoader:
        return SnapshotLoader(self.image.cluster_id)

    def adopt(self, restorer: AnyRestorer) -> None:
        assert isinstance(restorer, SnapshotLoader)
        self._replace(restorer.image)

    def _replace(self, image: MetadataImage) -> None:
        self.image.replace_with(image)
        self.fetch_apis.replaced()
        self._delta.is_snapshot = True

    # ---- listeners

    def listen(self, listener: MetadataListener) -> None:
        """Add a listener. It first gets the whole image, in a later turn, and then each change."""

        def begin() -> None:
            self.listeners.append(listener)
            everything = MetadataDelta()
            everything.is_snapshot = True
            listener.metadata_changed(self.image, everything)

        self.env.call_soon(begin)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self.fetch_apis.close()
        self._follow()


def replay_entry(image: MetadataImage, payload: bytes) -> None:
    """Apply one log entry to an image that has no listeners. Raises RemoteProtocolError, CorruptionError."""
    if payload.startswith(_SNAPSHOT):
        image.replace_with(restore(payload[len(_SNAPSHOT) :], image.cluster_id))
    else:
        replay(image, unpack_entry(payload), MetadataDelta())


class _Read:
    """The key of a linearizable read, which confirms that this member's state is current."""

    def __init__(self, on_commit: Callable[[bool], None]) -> None:
        self.on_commit = on_commit


def _bind_committed(callback: Callable[[bool], None]) -> Callable[[], None]:
    return lambda: callback(True)


def _ignore(chosen: bool) -> None:
    """Ignore the outcome of a change that the leader makes on its own."""
