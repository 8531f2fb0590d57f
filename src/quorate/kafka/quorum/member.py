"""A node that is a controller: a member of the Paxos group that replicates the metadata.

The first controller listener serves both the other members and Kafka requests. The first bytes of a connection show
which kind it is.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from quorate.common.disk import Disk
from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.consensus.paxos.group import Limits
from quorate.consensus.paxos.host import REJOINED, Host, HostSettings
from quorate.consensus.paxos.members import PEER, PaxosMember
from quorate.consensus.state_machine import LogReplica
from quorate.errors import UsageError
from quorate.kafka.controller.node_ids import node_of, sid_of
from quorate.kafka.controller.result_builder import SWEEP_MAX
from quorate.kafka.controller.service import ControllerSettings, QuorumController
from quorate.kafka.metadata.image import MetadataListener
from quorate.kafka.metadata.position import MetadataPosition
from quorate.kafka.protocol import Message
from quorate.kafka.quorum import kraft_import
from quorate.kafka.quorum.authentication import AuthenticatingEnvironment, restricts_access
from quorate.kafka.quorum.auto_join import AutoJoiner
from quorate.kafka.quorum.channel import ControllerChannel
from quorate.kafka.quorum.initial_state import ImportCheck, InitialState, is_imported
from quorate.kafka.quorum.listener import ControllerApis
from quorate.kafka.quorum.voters import GROUP, QuorumApis, addresses
from quorate.kafka.timings import BROKER_SILENCE_MAX, SUSPICION_TIME

if TYPE_CHECKING:
    from quorate.kafka.config.server import ServerConfig

FOLDER = f"{kraft_import.FOLDER}/quorate"
"""The directory of the metadata log, below ``metadata.log.dir``. Apache Kafka ignores it."""
_SEGMENT_BYTES = 8 << 20
_PREALLOCATE = 1 << 20
_SNAPSHOT_BYTES = 8 << 20
_SNAPSHOT_ENTRIES = 50_000


class ControllerMember:
    """The ``MetadataSource`` of a controller node. It connects the Paxos host, the controller and its listener."""

    def __init__(
        self,
        env: Environment,
        disks: Callable[[str], Disk],
        config: "ServerConfig",
        cluster_id: str,
        directory: bytes,
        failed: Callable[[str], None],
        role_changed: Callable[[], None] = lambda: None,
        sweep_max: int = SWEEP_MAX,
        *,
        has_partitions: bool = False,
    ) -> None:
        """Recover the metadata log.

        Args:
            env: The environment of the controller listener.
            disks: Returns a disk on a directory, which is created if it is missing.
            config: The node's configuration.
            cluster_id: The cluster's id.
            directory: The id of the metadata directory.
            failed: Called with the reason when this node must stop.
            role_changed: Called when the leader changes or is lost.
            sweep_max: See ``ControllerSettings``.
            has_partitions: Whether this node's directories hold partitions, which shows that the cluster is not new.

        Raises:
            CorruptionError: The metadata is damaged.
            StorageError: The metadata cannot be read.
            UsageError: The configuration is incomplete or inconsistent.
        """
        self._config = config
        self._controller_settings = ControllerSettings(
            cluster_id, config.get, config.scram_users, config.ignores_case, sweep_max
        )
        self._silence: int = (config.changed("broker.session.timeout.ms") or 0) * MILLISECOND or BROKER_SILENCE_MAX
        """Nanoseconds after which the broker of a silent voter is fenced. A configured session timeout has priority."""
        self._on_role_change = role_changed
        self._services: list[QuorumController] = []
        self._lost: dict[int, int] = {}
        """The other controllers whose connection has closed, each with the time in nanoseconds."""
        folder = f"{config.metadata_dir}/{FOLDER}"
        # Two disks, so that snapshots do not delay the log.
        journal, snapshots = disks(folder), disks(folder)
        own = None
        kraft = disks(f"{config.metadata_dir}/{kraft_import.FOLDER}")
        quorum_epoch = kraft_import.quorum_epoch(kraft)
        if not is_imported(journal, quorum_epoch) or config.node_id not in config.voters:
            own = kraft_import.read(kraft, cluster_id, disks(config.metadata_dir))
            if own is not None and own.voters and not config.values.get("controller.quorum.voters"):
                # After a rejoin, a controller that was formatted with --standalone must not begin another cluster.
                standalone = not own.end and list(own.voters) == [config.node_id]
                if not (standalone and journal.exists(REJOINED)):
                    config.voters = own.voters
        joins = config.node_id not in config.voters
        if joins and not journal.list("") and not config.get("controller.quorum.auto.join.enable"):
            raise UsageError(
                f"{config.file}: the node ids of the controllers are not known: set controller.quorum.voters, or "
                f"format {config.metadata_dir} with Kafka's tool;"
                " a node that is to join a running cluster has controller.quorum.auto.join.enable=true"
            )
        epoch = max(quorum_epoch, 0 if own is None else own.epoch, int(has_partitions))
        self._initial_state = InitialState(env, config.node_id, config.voters, own, epoch, self._is_connected)
        self._guard = AuthenticatingEnvironment(env, config) if restricts_access(config) else None
        self._host = _Host(
            self._guard or env,
            journal,
            snapshots,
            _host_settings(config, cluster_id),
            self._service,
            failed,
            link_up=self._link_up,
            link_lost=self._link_lost,
        )
        (self.service,) = self._services
        self.service.fetch_apis.kraft_snapshot = (*self._initial_state.log_end, self._initial_state.data)
        self.service.fetch_apis.kraft_epoch = epoch
        if own is not None:
            # It has its own disk, because a failure to write its file must not stop the node.
            stop = partial(self._conflict, failed)
            self.listen(ImportCheck(own, quorum_epoch, config.metadata_dir, disks(folder), stop))
        self.image = self.service.image
        self.quorum = QuorumApis(
            self._host, self.image, config.controller_listeners[0].name, self.service.broker_progress
        )
        self.service.leader_handlers = self.quorum.handlers()
        self.controllers = ControllerChannel(
            env,
            config.node_id,
            config.voters,
            lambda: self.leader,
            self.service,
            lambda _, then: self.service.catch_up(then),
        )
        self.port = ControllerApis(env, config, self.service, self.controllers)
        self._joiner = AutoJoiner(
            env, self.controllers, _add_voter_request(config, cluster_id, directory), self._is_member
        )
        self._host.links.fallback = self.port.accept
        if self._guard is not None:
            self._guard.watch(self.image)
            self.listen(self._guard.authorizer)

    def _service(self, env: Environment, replica: LogReplica) -> QuorumController:
        service = QuorumController(
            env,
            replica,
            self._controller_settings,
            self._missing,
            self.voters,
            self._initial_state.find,
            self._role_changed,
        )
        self._services.append(service)
        return service

    def _conflict(self, failed: Callable[[str], None], reason: str) -> None:
        """Stop before the broker sees the other history, for which it would set its partitions aside."""
        self.service.listeners.clear()
        failed(reason)

    def voters(self) -> dict[int, tuple[str, int]]:
        """Return the controllers' addresses by node id."""
        return addresses(self._host) or self._config.voters

    def _is_connected(self, node: int) -> bool:
        return node == self._config.node_id or self._host.linked(sid_of(node))

    def _missing(self, broker: int) -> int | None:
        """Return the grace period of a broker on a disconnected voter. See ``missing`` of ``QuorumController``."""
        if broker not in self.voters() or self._is_connected(broker):
            return None
        return self._silence if self._host.links.timed_out(sid_of(broker)) else 0

    def suspects(self, broker: int) -> bool:
        """Return whether the link to this broker has just closed. The suspicion is brief, because it may be alive."""
        lost_at = self._lost.get(broker)
        return lost_at is not None and self._host.env.now() - lost_at < SUSPICION_TIME

    def _link_up(self, sid: int) -> None:
        self._lost.pop(node_of(sid), None)

    def _link_lost(self, sid: int) -> None:
        self._lost[node_of(sid)] = self._host.env.now()
        self.service.dropped(node_of(sid), self._silence)

    def _role_changed(self) -> None:
        self.controllers.update_voters(addresses(self._host))
        self.controllers.send_pending()
        self._on_role_change()

    @property
    def leader(self) -> int:
        return node_of(self.service.replica.leader)

    @property
    def position(self) -> MetadataPosition:
        return self.service.position

    def listen(self, listener: MetadataListener) -> None:
        self.service.listen(listener)

    def configure_connections(self, get: Callable[[str], Any]) -> None:
        """Apply new connection limits to the controller listener. See ``ConnectionQuotas.configure``."""
        self.port.quotas.configure(get)
        if self._guard is not None:
            self._guard.quotas.configure(get)

    def start(self) -> None:
        self._host.start()
        if self._config.get("controller.quorum.auto.join.enable"):
            self._joiner.start()

    def _is_member(self) -> bool:
        return self._config.node_id in addresses(self._host)

    def stop(self) -> None:
        self._joiner.stop()
        self._initial_state.stop()
        self.controllers.stop()
        self.port.close()
        if self._guard is not None:
            self._guard.close()
        self._host.stop()
        self.service.stop()


class _Host(Host):
    """A Paxos host that also reports when the link to a member opens or closes."""

    def __init__(self, *arguments: object, link_up: Callable[[int], None], link_lost: Callable[[int], None]) -> None:
        super().__init__(*arguments)  # type: ignore[arg-type]
        self._link_up = link_up
        self._link_lost = link_lost

    def name_of(self, sid: int) -> str:
        return f"controller {node_of(sid)}"

    def link_up(self, sid: int) -> None:
        super().link_up(sid)
        self._link_up(sid)

    def link_down(self, sid: int) -> None:
        super().link_down(sid)
        self._link_lost(sid)


def _host_settings(config: "ServerConfig", cluster_id: str) -> HostSettings:
    voters = config.voters if config.node_id in config.voters else {}
    members = [PaxosMember(sid_of(node), {PEER: f"{host}:{port}"}) for node, (host, port) in voters.items()]
    listener = config.controller_listeners[0]
    get = config.values.get
    segment = get("internal.metadata.log.segment.bytes") or get("metadata.log.segment.bytes", _SEGMENT_BYTES)
    snapshot_bytes = get("metadata.log.max.record.bytes.between.snapshots", _SNAPSHOT_BYTES)
    return HostSettings(
        sid_of(config.node_id),
        members,
        (listener.host, listener.port),
        cluster=cluster_id,
        groups=(GROUP,),
        election_timeout=config.election_timeout_ms * MILLISECOND,
        eager=True,
        limits=Limits(snapshot_bytes=snapshot_bytes, snapshot_entries=_SNAPSHOT_ENTRIES),
        segment=segment,
        preallocate=min(segment, _PREALLOCATE),
        folder=f"{config.metadata_dir}/{FOLDER}",
        rejoin="quorate rejoin kafka-controller FILE",
        # As in Kafka, a static quorum's addresses come from the configuration.
        override_addresses=bool(get("controller.quorum.voters")),
    )


def _add_voter_request(config: "ServerConfig", cluster_id: str, directory: bytes) -> Message:
    """Return this node's AddRaftVoter request."""
    listener = config.controller_listeners[0]
    host, port = listener.advertised or (listener.host, listener.port)
    return {
        "cluster_id": cluster_id,
        "timeout_ms": 10_000,
        "voter_id": config.node_id,
        "voter_directory_id": directory,
        "listeners": [{"name": listener.name, "host": host, "port": port}],
    }
