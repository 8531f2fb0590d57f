"""The metadata of a node that is only a broker. It fetches from one controller, and switches when that one fails."""

from collections.abc import Callable, Iterable
from functools import partial
from logging import getLogger
from typing import TYPE_CHECKING

from quorate.common import internal_errors
from quorate.common.environment import Environment, Timer
from quorate.common.health import LEADER, Health, history_view
from quorate.common.time_units import MILLISECOND
from quorate.errors import CorruptionError, RemoteProtocolError
from quorate.servers.consensus.terms import Terms
from quorate.servers.kafka import timings
from quorate.servers.kafka.client.network_client import NodeConnection
from quorate.servers.kafka.controller.metadata_fetch import TOPIC, TOPIC_ID
from quorate.servers.kafka.controller.versions import VERSIONS
from quorate.servers.kafka.metadata.image import NO_LEADER, MetadataDelta, MetadataImage, MetadataListener
from quorate.servers.kafka.metadata.position import MetadataPosition
from quorate.servers.kafka.metadata.snapshot import SnapshotLoader
from quorate.servers.kafka.metadata.update import MetadataUpdate
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.quorum.channel import ControllerChannel
from quorate.servers.kafka.quorum.metadata_copy import MetadataCopy

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)

_BEYOND_THE_END = (1 << 63) - 1


class MetadataObserver:
    """The ``MetadataSource`` of a broker-only node. It follows the metadata log with Fetch and FetchSnapshot.

    ``stored`` are the positions in the node's directories. The image gets nothing from a history that lacks one.

    From the broker's registration on, each change is written to ``copy`` before it is applied, so the logs depend on
    nothing that the copy lacks. Until then the controllers may still refuse the broker, and the old copy stays.
    ``broker_epoch()`` returns the offset of that registration, or -1.
    """

    def __init__(
        self,
        env: Environment,
        config: ServerConfig,
        cluster_id: str,
        stored: Iterable[MetadataPosition],
        copy: MetadataCopy,
        broker_epoch: Callable[[], int],
    ) -> None:
        self.image = MetadataImage(cluster_id)
        self.position = MetadataPosition()
        self._stored = b"".join(position.pack() for position in stored)
        self._terms: Terms = ()
        self._snapshot_head = MetadataUpdate(self.position, ())
        self._copy = copy
        self._broker_epoch = broker_epoch
        self._storing = False
        """Whether a fetched change waits for the copy. Nothing else is fetched meanwhile."""
        self.controllers = ControllerChannel(
            env, config.node_id, config.voters, lambda: self.leader, None, self._catch_up
        )
        self.leader = NO_LEADER
        self._env = env
        self._node = config.node_id
        self._next_server = config.node_id
        """Selects the controller. Different brokers start with different ones."""
        self._link: NodeConnection | None = None
        self._listeners: list[MetadataListener] = []
        self._restorer: SnapshotLoader | None = None
        self._timer: Timer | None = None
        self._leader_seen_at = 0
        """The last time at which the current controller knew a leader."""
        self._catching_up: dict[Callable[[], None], int] = {}
        """The callbacks of ``_catch_up``, each with the offset that the image must reach."""
        self._stopped = False
        self._denied = False

    @property
    def problem(self) -> str | None:
        if self._link is None or self.leader == NO_LEADER:
            return "it knows no active controller. Start the controllers, and check the network"
        return None

    def health(self) -> Health:
        # The position's term may be an older one, because a term without records does not reach this node.
        view = {LEADER: f"controller {self.leader}", **history_view(self.position.origin, 0)}
        problems = [self._copy.problem] if self._copy.problem else []
        return Health(cluster_problems=problems, view=view, internal_errors=internal_errors.repeated())

    def suspects(self, broker: int) -> bool:
        """Return False. This node is connected to only one controller, so it cannot observe other brokers."""
        return False

    def listen(self, listener: MetadataListener) -> None:
        def begin() -> None:
            self._listeners.append(listener)
            everything = MetadataDelta()
            everything.is_snapshot = True
            listener.metadata_changed(self.image, everything)

        self._env.call_soon(begin)

    def start(self) -> None:
        self._connect()

    def stop(self) -> None:
        self._stopped = True
        self._copy.stop()
        if self._timer is not None:
            self._timer.cancel()
        if self._link is not None:
            self._link.abort()
        self.controllers.stop()

    def _catch_up(self, link: NodeConnection, then: Callable[[], None]) -> None:
        """Ask the controller on ``link`` where its log ends, and call ``then`` when the image is there."""

        def finish() -> None:
            if self._catching_up.pop(then, None) is not None:
                then()

        def on_response(response: Message | None) -> None:
            if response is None or response["error_code"]:
                finish()
            elif then in self._catching_up:
                self._catching_up[then] = response["responses"][0]["partitions"][0]["high_watermark"] - 1
                self._release()

        self._catching_up[then] = _BEYOND_THE_END
        self._env.call_at(self._env.now() + timings.CATCH_UP_MAX, finish)
        link.send_request(Api.FETCH, VERSIONS[Api.FETCH], _fetch_request(_BEYOND_THE_END, 0), on_response)

    def _release(self) -> None:
        for then in [then for then, offset in self._catching_up.items() if offset <= self.image.offset]:
            del self._catching_up[then]
            then()

    # ---- one controller at a time

    def _connect(self) -> None:
        self._timer = None
        self._next_server += 1
        servers = self.controllers.addresses()
        server = servers[self._next_server % len(servers)]
        self._link = NodeConnection(
            self._env, server, f"node-{self._node}", self._connection_closed, timings.METADATA_FETCH_TIMEOUT
        )
        self._leader_seen_at = self._env.now()
        self._fetch()

    def _connection_closed(self, link: NodeConnection) -> None:
        if link is self._link and not self._stopped:
            log.info("lost the connection to the controller at %s:%d", *link.address)
            self._link = None
            self._restorer = None
            self._timer = self._env.call_at(self._env.now() + timings.METADATA_FETCH_BACKOFF, self._connect)

    def _positions(self) -> Message:
        return {"metadata_positions": self._stored + self.position.pack()}

    def _fetch(self) -> None:
        if self._link is None or self._storing:
            return
        request = _fetch_request(self.image.offset + 1, timings.METADATA_FETCH_WAIT // MILLISECOND) | self._positions()
        self._link.send_request(Api.FETCH, VERSIONS[Api.FETCH], request, self._on_fetch)

    def _is_denied(self, response: Message) -> bool:
        """Return whether the controller has denied a fetch. If so, disconnect, which tries the next after a pause."""
        was_denied, self._denied = self._denied, int(response["error_code"]) == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        if self._denied and self._link is not None:
            if not was_denied:
                log.warning(
                    "the controller at %s:%d does not authorize this broker: add its principal to super.users there, "
                    "or allow it CLUSTER_ACTION",
                    *self._link.address,
                )
            self._link.abort()
        return self._denied

    def _on_fetch(self, response: Message | None) -> None:
        if response is None or self._stopped or self._is_denied(response):
            return
        partition = response["responses"][0]["partitions"][0]
        controllers = {row["node_id"]: (row["host"], row["port"]) for row in response["node_endpoints"]}
        if controllers:
            self.controllers.update_voters(controllers)
        leader = partition["current_leader"]["leader_id"]
        now = self._env.now()
        if leader != NO_LEADER:
            self._leader_seen_at = now
        elif now - self._leader_seen_at >= timings.LEADERLESS_MAX and len(self.controllers.addresses()) > 1:
            assert self._link is not None
            self._link.abort()
            return
        if leader != self.leader:
            self.leader = leader
            self.controllers.send_pending()
        end = partition["snapshot_id"]["end_offset"]
        if end >= 0:
            self._restorer = SnapshotLoader(self.image.cluster_id)
            self._fetch_snapshot(end, 0)
        elif partition["records"]:
            self._store(MetadataUpdate.unpack(partition["records"]))
        else:
            self._fetch()

    def _has_registration(self, update: MetadataUpdate) -> bool:
        return 0 <= self._broker_epoch() <= update.position.offset

    def _store(self, update: MetadataUpdate) -> None:
        self._storing = True
        apply = partial(self._apply, update)
        if not self._has_registration(update):
            apply()
        elif self._copy.needs_snapshot:
            self._copy.replace(self.image, [MetadataUpdate(self.position, self._terms), update], apply)
        else:
            self._copy.append(update, apply)

    def _apply(self, update: MetadataUpdate) -> None:
        delta = MetadataDelta()
        try:
            update.apply(self.image, delta)
        except RemoteProtocolError as error:
            log.warning("a controller has sent invalid metadata: %s", error)
            self._copy.invalidate()
            self._storing = False
            if self._link is not None:
                self._link.abort()
        else:
            self._publish(update, delta)

    def _publish(self, update: MetadataUpdate, delta: MetadataDelta) -> None:
        self.position, self._terms, self._storing = update.position, update.terms or self._terms, False
        if delta:
            for listener in self._listeners:
                listener.metadata_changed(self.image, delta)
        self._release()
        self._fetch()

    # ---- snapshots

    def _fetch_snapshot(self, end: int, position: int) -> None:
        assert self._link is not None
        partition = {"partition": 0, "snapshot_id": {"end_offset": end, "epoch": 0}, "position": position}
        request = {"replica_id": self._node, "topics": [{"name": TOPIC, "partitions": [partition]}]} | self._positions()
        self._link.send_request(Api.FETCH_SNAPSHOT, VERSIONS[Api.FETCH_SNAPSHOT], request, self._on_snapshot)

    def _on_snapshot(self, response: Message | None) -> None:
        restorer = self._restorer
        if response is None or restorer is None or self._stopped or self._is_denied(response):
            return
        partition = response["topics"][0]["partitions"][0]
        if partition["error_code"] != ErrorCode.NONE:
            # The controller has a newer snapshot by now.
            self._restorer = None
            self._fetch()
            return
        data = partition["unaligned_records"]
        position = partition["position"] + len(data)
        if not partition["position"]:
            first = MetadataUpdate.unpack(data)
            self._snapshot_head, data = first._replace(body=b""), first.body
        try:
            restorer.feed(data)
            if position < partition["size"]:
                self._fetch_snapshot(partition["snapshot_id"]["end_offset"], position)
                return
            restorer.finish()
        except CorruptionError as error:
            raise RemoteProtocolError(str(error)) from None
        self._restorer, self._storing = None, True
        if self._has_registration(self._snapshot_head):
            self._copy.replace(restorer.image, [self._snapshot_head], partial(self._adopt, restorer.image))
        else:
            self._adopt(restorer.image)

    def _adopt(self, image: MetadataImage) -> None:
        self.image.replace_with(image)
        delta = MetadataDelta()
        delta.is_snapshot = True
        self._publish(self._snapshot_head, delta)


def _fetch_request(offset: int, wait_ms: int) -> Message:
    partition = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    return {"max_wait_ms": wait_ms, "min_bytes": 1, "topics": [{"topic_id": TOPIC_ID, "partitions": [partition]}]}
