"""A broker's registration, heartbeats and controlled shutdown (KIP-631). Mirrors Kafka's ``BrokerLifecycleManager``.

A heartbeat is sent when something has changed, and otherwise every ``broker.heartbeat.interval.ms``. So a broker serves
as soon as its image contains its own registration, and it stops as soon as other brokers have taken over its
leaderships.

Quorate adds tagged fields to Kafka's messages, from tag 100. ``kafka.protocol.schemas`` has their tags and types.

- ``metadata_positions`` are the broker's positions (``metadata.position``), in registrations, heartbeats and fetches of
  metadata. If one conflicts with the controller's, the response has INCONSISTENT_CLUSTER_ID, and both positions in
  ``conflict``.
- ``replaced_broker_epoch`` is the epoch of the registration that the broker expects to replace. If the current one has
  another epoch, the response has that epoch and STALE_BROKER_EPOCH.
- ``unverified_topics`` are the topic ids of a broker's logs, if it has logs but no position. One known id shows that
  they belong to this cluster.
- ``min_leader_epoch`` is the lowest leader epoch for the partitions of a rejoined broker.
- ``wall_time_ms`` and ``cluster_time_ms`` are the broker's and the cluster's time (``controller.cluster_clock``).
  ``metadata_offset`` is the controller's offset.
- In a partition's records, ``accepted_epoch`` is the leader epoch for which a loss was accepted, and ``possible_loss``
  says whether records may be lost. In a change, -1 means no change.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from logging import getLogger

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.servers.kafka.controller.bootstrap import SUPPORTED
from quorate.servers.kafka.controller.cluster_clock import UNKNOWN
from quorate.servers.kafka.metadata.image import Endpoint, MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.interfaces import MetadataSource
from quorate.servers.kafka.metadata.position import MetadataPosition, unpack_positions
from quorate.servers.kafka.metadata.replay import PROTOCOLS
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.timings import HEARTBEAT_DELAY_MAX, LIFECYCLE_BACKOFF_MAX, LIFECYCLE_BACKOFF_MIN

log = getLogger(__name__)

_SKEW_MAX = 1 * MINUTE
_SKEW_WARNING_DELAY = 30 * SECOND
"""The broker warns when its clock has differed from the cluster's by more than ``_SKEW_MAX`` for this long."""
_FATAL_ERRORS = frozenset(
    (ErrorCode.INCONSISTENT_CLUSTER_ID, ErrorCode.UNSUPPORTED_VERSION, ErrorCode.INVALID_REGISTRATION)
)
"""The registration errors that a retry cannot resolve."""


class _RequestState(Enum):
    """The state of the one request that may be in flight. A response leads back to IDLE, and STOPPED is final."""

    IDLE = auto()
    IN_FLIGHT = auto()
    OUTDATED = auto()
    """Something has changed since the request in flight was sent, so the next one follows its response at once."""
    STOPPED = auto()


@dataclass(slots=True)
class RegistrationData:
    """The data that a broker registers with.

    Attributes:
        previous_epoch: The broker epoch of the last clean shutdown, or -1 after a crash.
        directories: The ids (16 bytes) of its log directories.
        positions: ``StorageDirectories.positions``.
        topic_ids: The ids (16 bytes) of the topics that it has logs of.
        min_leader_epoch: 0, or if it has rejoined logs, the lowest leader epoch that their partitions may have.
        rejoin: The command with which it accepts another history, for messages.
    """

    broker: int
    cluster_id: str
    listeners: dict[str, Endpoint]
    rack: str | None
    directories: Sequence[bytes]
    previous_epoch: int
    positions: Mapping[str, MetadataPosition]
    topic_ids: Sequence[bytes]
    min_leader_epoch: int
    rejoin: str


class BrokerLifecycleManager:
    """Registers the broker with the controller, and sends its heartbeats.

    Args:
        interval: Nanoseconds between heartbeats.
        shutdown_timeout: Nanoseconds that a controlled shutdown may take.
        unfenced: Called when the broker may serve, and again each time it is unfenced.
        failed: Called with the reason when the broker must stop.
    """

    def __init__(
        self,
        env: Environment,
        metadata: MetadataSource,
        registration: RegistrationData,
        interval: int,
        shutdown_timeout: int,
        unfenced: Callable[[], None],
        failed: Callable[[str], None],
    ) -> None:
        self.epoch = -1
        """The broker epoch, -1 until registered. It goes into Fetch, AlterPartition and ``.kafka_cleanshutdown``."""
        self.want_fence = False
        """Whether the broker asks to stay fenced. A change takes effect with the next heartbeat."""
        self.changed: Callable[[], None] = lambda: None
        """Called when ``problem`` may have changed."""
        self._confirmed_until = 0
        """The time until which the controller's last response shows that this broker belongs to the cluster."""
        self._error = ErrorCode.NONE
        """The error of the last request."""
        self._env = env
        self._metadata = metadata
        self._registration = registration
        self._incarnation = env.random.randbytes(16)
        self._replaced_epoch = registration.previous_epoch
        """The epoch of the registration that this process expects to replace. See ``controller.brokers.register``."""
        self._interval = interval
        self._shutdown_timeout = shutdown_timeout
        self._unfenced = unfenced
        self._failed = failed
        self._serving = False
        self._state = _RequestState.IDLE
        self._offline_dirs: list[bytes] = []
        self._unconfirmed: list[Callable[[int], None]] = []
        """The callbacks of ``confirm`` that wait for a heartbeat response."""
        self._covered = 0
        """The number of these callbacks that existed when the last heartbeat was sent."""
        self._catching_up: list[tuple[int, Callable[[], None]]] = []
        """The callbacks of ``confirm`` that wait until the image reaches an offset."""
        self._cluster_time = (UNKNOWN, 0)
        """The cluster's time in the last heartbeat response, and the monotonic time at which that arrived."""
        self._warn_at: int | None = env.now() + _SKEW_WARNING_DELAY
        """The time from which a wrong clock is logged, or None if it has been."""
        self._backoff = LIFECYCLE_BACKOFF_MIN
        self._timer: Timer | None = None
        self._done: Callable[[], None] | None = None
        self._shutdown_timer: Timer | None = None

    def start(self) -> None:
        """Register the broker. Call this once its logs are recovered."""
        self._metadata.listen(self)
        self._metadata.controllers.moved = self._send_next
        self._send_next()

    @property
    def problem(self) -> str:
        """The reason why a quorum does not confirm this broker, with the remedy, or an empty string."""
        if self._error == ErrorCode.STALE_BROKER_EPOCH:
            return "it was unregistered, or another process has its node.id. Restart it, with a node.id of its own"
        if self._error == ErrorCode.DUPLICATE_BROKER_REGISTRATION:
            return "another process has registered its node.id. Stop that one, and wait until its session has expired"
        if self._env.now() >= self._confirmed_until:
            return "it reaches no active controller. Start the controllers, and check the network"
        if self.want_fence:
            return "it is fenced, because a disk is full. Free some space, or delete topics"
        if self._done is not None:
            return "it is shutting down. Start it again"
        return "" if self._serving else "it is fenced. Wait until it has caught up, or check the network"

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Take the broker's state from the metadata log and not from responses, as its partitions do."""
        own = image.brokers.get(self._registration.broker)
        if self.epoch < 0 or own is None or own.epoch != self.epoch:
            return
        if own.fenced:
            self._serving = False
            self._send_next()
        elif not self._serving:
            self._serving = True
            self._unfenced()
        self.changed()
        if self._done is not None and delta.topics:
            # The broker may have no leaderships left.
            self._send_next()
        self._release()

    def confirm(self, done: Callable[[int], None]) -> None:
        """Call ``done`` when the image has all metadata that was committed before this call (a read barrier).

        A heartbeat response has the controller's metadata offset. The controller responds only after a quorum has
        confirmed that it leads, and only to the process that is registered. So ``done`` is not called while there is no
        quorum, while this broker cannot reach it, or after this broker was unregistered.

        ``done`` gets the cluster's time (ms) at which that metadata was current, or UNKNOWN. A process that is paused
        afterwards must not apply the metadata to a later time.
        """
        self._unconfirmed.append(done)
        if len(self._unconfirmed) == 1 and self.epoch >= 0:
            self._send_next()

    def cluster_time(self) -> int:
        """Return the cluster's current time in milliseconds, or UNKNOWN. See ``controller.cluster_clock``."""
        time, received_at = self._cluster_time
        return UNKNOWN if time < 0 else time + (self._env.now() - received_at) // MILLISECOND

    def _set_cluster_time(self, time: int) -> None:
        now, skew = self._env.now(), self._env.wall_ms() - time
        self._cluster_time = time, now
        if time >= 0 and abs(skew) <= _SKEW_MAX // MILLISECOND:
            self._warn_at = now + _SKEW_WARNING_DELAY
        elif self._warn_at is not None and now >= self._warn_at:
            self._warn_at = None
            if time < 0:
                log.warning(
                    "no other node has reported its clock, so nothing expires by time: start another broker, or"
                    " unregister those that are gone"
                )
            else:
                log.warning(
                    "this broker's clock is %d s %s the cluster's time, by which data expires: check all nodes' clocks",
                    *(round(abs(skew) / 1000), "ahead of" if skew > 0 else "behind"),
                )

    def _release(self) -> None:
        while self._catching_up and self._catching_up[0][0] <= self._metadata.image.offset:
            # Call it in a later turn, because the image's listeners may not have seen the last entries yet.
            self._env.call_soon(self._catching_up.pop(0)[1])

    def directory_failed(self, directory: bytes) -> None:
        """Report a failed log directory, so that the controller moves the leaderships of its partitions."""
        self._offline_dirs.append(directory)
        self._send_next()

    def shut_down(self, done: Callable[[], None]) -> None:
        """Start a controlled shutdown. ``done`` is called when this broker leads no partition, or after the timeout."""
        self._done = done
        if self.epoch < 0 or self._state is _RequestState.STOPPED:
            self._finish_shutdown()
            return
        self._shutdown_timer = self._env.call_at(self._env.now() + self._shutdown_timeout, self._finish_shutdown)
        self._send_next()

    def _finish_shutdown(self) -> None:
        done, self._done = self._done, None
        self.stop()
        if done is not None:
            done()

    def stop(self) -> None:
        """Send no more requests. A later ``shut_down`` ends at once."""
        self._state = _RequestState.STOPPED
        for timer in (self._timer, self._shutdown_timer):
            if timer is not None:
                timer.cancel()

    # ---- requests, one at a time

    def _send_next(self) -> None:
        if self._state is _RequestState.IN_FLIGHT:
            self._state = _RequestState.OUTDATED
        if self._state is not _RequestState.IDLE:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._state = _RequestState.IN_FLIGHT
        if self.epoch < 0:
            self._send(Api.BROKER_REGISTRATION, self._register())
        else:
            self._covered = len(self._unconfirmed)
            self._send(Api.BROKER_HEARTBEAT, self._heartbeat())

    def _send(self, api: Api, message: Message) -> None:
        sent_at = self._env.now()

        def on_response(response: Message | KafkaError) -> None:
            if self._state is _RequestState.STOPPED:
                return
            outdated = self._state is _RequestState.OUTDATED
            self._state = _RequestState.IDLE
            code = response.code if isinstance(response, KafkaError) else ErrorCode(response["error_code"])
            self._error = code
            if code == ErrorCode.NONE and not isinstance(response, KafkaError):
                self._confirmed_until = sent_at + self._interval + HEARTBEAT_DELAY_MAX
                self._backoff = LIFECYCLE_BACKOFF_MIN
                if api == Api.BROKER_REGISTRATION:
                    self._registered(response)
                else:
                    self._on_heartbeat(response, outdated)
            elif isinstance(response, dict) and len(conflict := unpack_positions(response["conflict"])) == 2:
                self._on_conflict(*conflict)
            elif isinstance(response, dict) and response.get("broker_epoch", -1) >= 0:
                # The registration did not name the epoch that it replaces.
                self._replaced_epoch = response["broker_epoch"]
                self._send_next()
            else:
                self._on_error(api, code, str(response) if isinstance(response, KafkaError) else code.name)
            self.changed()

        self._metadata.controllers.request(api, message, on_response, self._interval)

    def _on_conflict(self, ours: MetadataPosition, theirs: MetadataPosition) -> None:
        self.stop()
        where = ", ".join(path for path, position in self._registration.positions.items() if position == ours)
        name = ours if ours.entry else "that of Apache Kafka or of another cluster"
        self._failed(
            f"the metadata has two histories: {name} in {where or 'this broker'}, and {theirs} on the controllers,"
            " which may be restored from an older backup, or lack their volumes. Mount the right volumes. If those are"
            " lost, give one controller the newest metadata of all nodes, with `quorate restore kafka-controller`. Only"
            f" to give up this node's history, and the topics that only it has, run `{self._registration.rejoin}`."
            " Follow the runbook: a broker that has not rejoined wins its partitions, however far it lags"
        )

    def _on_error(self, api: Api, code: ErrorCode, reason: str) -> None:
        if api == Api.BROKER_REGISTRATION and code in _FATAL_ERRORS:
            self._failed(f"the controllers refuse to register this broker: {reason}")
            return
        if code == ErrorCode.STALE_BROKER_EPOCH:
            # The cause is UnregisterBroker, or another process with this node id. As in Kafka, only a restart registers
            # the broker again.
            log.warning("this broker is no longer part of the cluster: %s", reason)
        else:
            log.info("%s: %s", api.name, reason)
        self._wait(self._backoff)
        self._backoff = min(self._backoff * 2, LIFECYCLE_BACKOFF_MAX)

    def _wait(self, delay: int) -> None:
        self._timer = self._env.call_at(self._env.now() + delay, self._send_next)

    def _positions(self) -> bytes:
        return b"".join(each.pack() for each in (*self._registration.positions.values(), self._metadata.position))

    def _register(self) -> Message:
        own = self._registration
        lacks_position = bool(own.positions) and not any(each.entry for each in own.positions.values())
        return {
            "broker_id": own.broker,
            "cluster_id": own.cluster_id,
            "incarnation_id": self._incarnation,
            "listeners": [
                {
                    "name": name,
                    "host": endpoint.host,
                    "port": endpoint.port,
                    "security_protocol": PROTOCOLS.index(endpoint.protocol),
                }
                for name, endpoint in own.listeners.items()
            ],
            "features": [
                {"name": name, "min_supported_version": min_level, "max_supported_version": max_level}
                for name, (min_level, max_level) in SUPPORTED.items()
            ],
            "rack": own.rack,
            "log_dirs": [directory for directory in own.directories if directory not in self._offline_dirs],
            "previous_broker_epoch": own.previous_epoch,
            "metadata_positions": self._positions(),
            "unverified_topics": list(own.topic_ids) if lacks_position else [],
            "min_leader_epoch": own.min_leader_epoch,
            "replaced_broker_epoch": self._replaced_epoch,
        }

    def _registered(self, response: Message) -> None:
        self.epoch = response["broker_epoch"]
        log.info("registered with broker epoch %d", self.epoch)
        self._send_next()

    def _heartbeat(self) -> Message:
        return {
            "broker_id": self._registration.broker,
            "broker_epoch": self.epoch,
            "current_metadata_offset": self._metadata.image.offset,
            "want_fence": self.want_fence,
            "want_shut_down": self._done is not None,
            "offline_log_dirs": self._offline_dirs,
            "metadata_positions": self._positions(),
            "wall_time_ms": max(self._env.wall_ms(), 0),
        }

    def _on_heartbeat(self, response: Message, outdated: bool) -> None:
        offset, time = response["metadata_offset"], response["cluster_time_ms"]
        self._set_cluster_time(time)
        self._catching_up += [(offset, partial(done, time)) for done in self._unconfirmed[: self._covered]]
        del self._unconfirmed[: self._covered]
        self._release()
        if response["should_shut_down"] and self._done is not None:
            self._finish_shutdown()
        elif outdated or self._unconfirmed:
            self._wait(0)
        else:
            settled = response["is_caught_up"] and self._done is None and not self._catching_up
            self._wait(self._interval if settled else LIFECYCLE_BACKOFF_MIN)
