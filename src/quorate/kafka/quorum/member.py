"""A node that is a controller: a member of the Paxos group that replicates the metadata.

``ControllerMember`` has no rules of the protocol. It builds these parts, and passes events between them:

* ``Host`` runs Paxos, and ``QuorumController`` is its state machine, which has the metadata image.
* ``InitialState`` finds the metadata that a new quorum begins with, and ``ImportCheck`` compares it with this node's
  copy of Apache Kafka's metadata.
* ``ControllerApis`` serves the requests of brokers and tools, and ``QuorumApis`` those about the voters.
* ``ControllerChannel`` sends this node's requests to the active controller, among them those of ``AutoJoiner``.

The first controller listener serves both the other members and Kafka requests. The first bytes of a connection show
which kind it is.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from quorate.common.disk import Disk
from quorate.common.environment import Environment
from quorate.common.health import Health
from quorate.common.time_units import MILLISECOND
from quorate.consensus.paxos.group import Limits
from quorate.consensus.paxos.health import health_of
from quorate.consensus.paxos.host import JOINING, Host, HostSettings
from quorate.consensus.paxos.members import PEER, PaxosMember
from quorate.consensus.state_machine import LogReplica, ServiceFactory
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
from quorate.kafka.quorum.voters import QuorumApis, addresses
from quorate.kafka.timings import BROKER_SILENCE_MAX, SUSPICION_TIME

if TYPE_CHECKING:
    from quorate.kafka.config.server import ServerConfig

FOLDER = f"{kraft_import.FOLDER}/quorate"
"""The directory of the metadata log, below ``metadata.log.dir``. Apache Kafka ignores it."""
_SEGMENT_BYTES = 8 << 20
_PREALLOCATE = 1 << 20
_SNAPSHOT_BYTES = 8 << 20
_SNAPSHOT_ENTRIES = 50_000
_AUTO_JOIN = "controller.quorum.auto.join.enable"


class _KraftFiles(NamedTuple):
    """The findings in the files that Apache Kafka or its format tool has left in the metadata directory."""

    quorum_epoch: int
    """The epoch in ``quorum-state``, or 0."""
    copy: kraft_import.KraftMetadata | None
    """This node's copy of the metadata. It is None if there is none, or if it is no longer needed."""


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
        self._failed = failed
        self._on_role_change = role_changed
        self._controller_settings = ControllerSettings(cluster_id, config.get, config.ignores_case, sweep_max)
        session_timeout_ms: int = config.changed("broker.session.timeout.ms") or 0
        self._silence_max = session_timeout_ms * MILLISECOND or BROKER_SILENCE_MAX
        """Nanoseconds after which the broker of a silent voter is fenced. A configured session timeout has priority."""

        # The files show the initial voters, and whether the cluster has run before.
        folder = f"{config.metadata_dir}/{FOLDER}"
        journal, snapshots = disks(folder), disks(folder)  # Two disks, so that snapshots do not delay the log.
        kraft = _read_kraft_files(disks, config, cluster_id, journal)
        config.voters = _initial_voters(config, kraft.copy, journal)
        _check_can_find_quorum(config, journal)
        epoch = max(kraft.quorum_epoch, 0 if kraft.copy is None else kraft.copy.epoch, int(has_partitions))
        self._initial_state = InitialState(env, config.node_id, config.voters, kraft.copy, epoch, self._is_connected)

        # Recover the log. The host calls ``_create_controller``, and restores the newest snapshot into the result.
        self.service: QuorumController
        self._authentication = AuthenticatingEnvironment(env, config) if restricts_access(config) else None
        self._host = _ControllerHost(
            self._authentication or env,
            journal,
            snapshots,
            _host_settings(config, cluster_id),
            self._create_controller,
            failed,
            self._voter_disconnected,
        )
        self.image = self.service.image
        if kraft.copy is not None:
            # It has its own disk, because a failure to write its file must not stop the node.
            check = ImportCheck(kraft.copy, kraft.quorum_epoch, config.metadata_dir, disks(folder), self._import_failed)
            self.listen(check)

        # Connect the controller to the requests that this node receives and sends.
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
        self._apis = ControllerApis(env, config, self.service, self.controllers)
        self.dispatcher = self._apis.dispatcher
        self._host.links.fallback = self._apis.accept
        self._joiner = AutoJoiner(
            env, self.controllers, _add_voter_request(config, cluster_id, directory), self._is_voter
        )
        if self._authentication is not None:
            self._authentication.watch(self.image)
            self.listen(self._authentication.authorizer)

    def _create_controller(self, env: Environment, replica: LogReplica) -> QuorumController:
        self.service = QuorumController(
            env,
            replica,
            self._controller_settings,
            self._grace_period,
            self.voters,
            self._initial_state.find,
            self._role_changed,
        )
        # The other controllers fetch these when they search for the initial state.
        self.service.fetch_apis.kraft_snapshot = (*self._initial_state.log_end, self._initial_state.data)
        self.service.fetch_apis.kraft_epoch = self._initial_state.epoch
        return self.service

    # ---- the interface to the node

    def start(self) -> None:
        self._host.start()
        if self._config.get(_AUTO_JOIN):
            self._joiner.start()

    def stop(self) -> None:
        self._joiner.stop()
        self._initial_state.stop()
        self.controllers.stop()
        self._apis.close()
        if self._authentication is not None:
            self._authentication.close()
        self._host.stop()
        self.service.stop()

    @property
    def leader(self) -> int:
        return node_of(self.service.replica.leader)

    @property
    def position(self) -> MetadataPosition:
        return self.service.position

    @property
    def problem(self) -> str | None:
        return self._host.problem

    def health(self) -> Health:
        return health_of(self._host)

    def listen(self, listener: MetadataListener) -> None:
        self.service.listen(listener)

    def voters(self) -> dict[int, tuple[str, int]]:
        """Return the controllers' addresses by node id."""
        return addresses(self._host) or self._config.voters

    def suspects(self, broker: int) -> bool:
        """Return whether the link to this broker has just closed. The suspicion is brief, because it may be alive."""
        closed_at = self._host.closed_at.get(broker)
        return closed_at is not None and self._host.env.now() - closed_at < SUSPICION_TIME

    def configure_connections(self, get: Callable[[str], Any]) -> None:
        """Apply new connection limits to the controller listener. See ``ConnectionQuotas.configure``."""
        self._apis.quotas.configure(get)
        if self._authentication is not None:
            self._authentication.quotas.configure(get)

    # ---- callbacks of the parts

    def _is_voter(self) -> bool:
        return self._config.node_id in addresses(self._host)

    def _is_connected(self, node: int) -> bool:
        return node == self._config.node_id or self._host.linked(sid_of(node))

    def _grace_period(self, broker: int) -> int | None:
        """Return the grace period of a broker on a disconnected voter. See ``missing`` of ``QuorumController``."""
        if broker not in self.voters() or self._is_connected(broker):
            return None
        return self._silence_max if self._host.links.timed_out(sid_of(broker)) else 0

    def _voter_disconnected(self, node: int) -> None:
        self.service.dropped(node, self._silence_max)

    def _role_changed(self) -> None:
        self.controllers.update_voters(addresses(self._host))
        self.controllers.send_pending()
        self._on_role_change()

    def _import_failed(self, reason: str) -> None:
        """Stop before the broker sees the other history, for which it would set its partitions aside."""
        self.service.listeners.clear()
        self._failed(reason)


class _ControllerHost(Host):
    """A Paxos host that also tracks closed links. It calls ``disconnected`` with the node id when one closes."""

    def __init__(
        self,
        env: Environment,
        journal_disk: Disk,
        snapshot_disk: Disk,
        settings: HostSettings,
        factory: ServiceFactory,
        failed: Callable[[str], None],
        disconnected: Callable[[int], None],
    ) -> None:
        super().__init__(env, journal_disk, snapshot_disk, settings, factory, failed)
        self._disconnected = disconnected
        self.closed_at: dict[int, int] = {}
        """The node ids of the controllers whose link has closed, each with the time in nanoseconds."""

    def name_of(self, sid: int) -> str:
        return f"controller {node_of(sid)}"

    def link_up(self, sid: int) -> None:
        super().link_up(sid)
        self.closed_at.pop(node_of(sid), None)

    def link_down(self, sid: int) -> None:
        super().link_down(sid)
        self.closed_at[node_of(sid)] = self.env.now()
        self._disconnected(node_of(sid))


def _read_kraft_files(
    disks: Callable[[str], Disk], config: "ServerConfig", cluster_id: str, journal: Disk
) -> _KraftFiles:
    """Read Apache Kafka's files. After the import, its metadata is read only to find voters that are not configured."""
    disk = disks(f"{config.metadata_dir}/{kraft_import.FOLDER}")
    quorum_epoch = kraft_import.quorum_epoch(disk)
    if is_imported(journal, quorum_epoch) and config.node_id in config.voters:
        return _KraftFiles(quorum_epoch, None)
    return _KraftFiles(quorum_epoch, kraft_import.read(disk, cluster_id, disks(config.metadata_dir)))


def _initial_voters(
    config: "ServerConfig", copy: kraft_import.KraftMetadata | None, journal: Disk
) -> dict[int, tuple[str, int]]:
    """Return the voters of a dynamic quorum from Apache Kafka's metadata (KIP-853), or else the configured ones."""
    if copy is None or not copy.voters or config.values.get("controller.quorum.voters"):
        return config.voters
    # After a rejoin, a controller that was formatted with --standalone must not begin another cluster.
    standalone = not copy.end and list(copy.voters) == [config.node_id]
    return config.voters if standalone and journal.exists(JOINING) else copy.voters


def _check_can_find_quorum(config: "ServerConfig", journal: Disk) -> None:
    """Raise UsageError unless this node is an initial voter, has run before, or may join a running cluster."""
    if config.node_id not in config.voters and not journal.list("") and not config.get(_AUTO_JOIN):
        raise UsageError(
            f"{config.file}: the node ids of the controllers are not known: set controller.quorum.voters, or "
            f"format {config.metadata_dir} with Kafka's tool;"
            f" a node that is to join a running cluster has {_AUTO_JOIN}=true"
        )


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
