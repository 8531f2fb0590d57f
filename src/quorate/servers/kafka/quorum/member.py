"""A node that is a controller: a member of the Paxos group that replicates the metadata.

``ControllerMember`` has no rules of the protocol. It builds these parts, and passes events between them:

* ``ControllerHost`` runs Paxos, and ``QuorumController`` is its state machine, which has the metadata image.
* ``InitialState`` finds the metadata that a new quorum begins with, and ``ImportCheck`` compares it with this node's
  copy of Apache Kafka's metadata.
* ``ControllerApis`` serves the requests of brokers and tools, and ``QuorumApis`` those about the voters.
* ``VoterChanges`` makes the changes of the voters that the controllers' files ask for.
* ``ControllerChannel`` sends this node's requests to the active controller.

The first controller listener serves both the other members and Kafka requests. The first bytes of a connection show
which kind it is.
"""

from collections.abc import Callable
from logging import getLogger
from typing import TYPE_CHECKING, Any

from quorate.common.disk import Disk
from quorate.common.environment import Environment, Timer
from quorate.common.health import Health
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.paxos.health import health_of
from quorate.servers.consensus.state_machine import LogReplica
from quorate.servers.kafka.controller.node_ids import node_of, sid_of
from quorate.servers.kafka.controller.result_builder import SWEEP_MAX
from quorate.servers.kafka.controller.service import ControllerSettings, QuorumController
from quorate.servers.kafka.metadata.image import NO_LEADER, MetadataListener
from quorate.servers.kafka.metadata.position import MetadataPosition
from quorate.servers.kafka.quorum import kraft_import
from quorate.servers.kafka.quorum.authentication import AuthenticatingEnvironment, restricts_access
from quorate.servers.kafka.quorum.channel import ControllerChannel
from quorate.servers.kafka.quorum.host import ControllerHost, host_settings
from quorate.servers.kafka.quorum.initial_state import ImportCheck, InitialState, is_imported
from quorate.servers.kafka.quorum.listener import ControllerApis
from quorate.servers.kafka.quorum.metadata_copy import COPY
from quorate.servers.kafka.quorum.voter_changes import VoterChanges
from quorate.servers.kafka.quorum.voters import QuorumApis
from quorate.servers.kafka.timings import BROKER_SILENCE_MAX, SUSPICION_TIME, VOTERS_INTERVAL

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)

FOLDER = f"{kraft_import.FOLDER}/quorate"
"""The directory of the metadata log, below ``metadata.log.dir``. Apache Kafka ignores it."""
_PENDING_REVIEWS = 4
"""The number of reviews after which a pending change of the voters is logged."""


class ControllerMember:
    """The ``MetadataSource`` of a controller node. It connects the Paxos host, the controller and its listener."""

    def __init__(
        self,
        env: Environment,
        disks: Callable[[str], Disk],
        config: ServerConfig,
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
            UsageError: The metadata log belongs to another node or cluster.
        """
        self._config = config
        self._failed = failed
        self._on_role_change = role_changed
        self._controller_settings = ControllerSettings(cluster_id, config.get, config.ignores_case, sweep_max)
        session_timeout_ms: int = config.changed("broker.session.timeout.ms") or 0
        self._silence_max = session_timeout_ms * MILLISECOND or BROKER_SILENCE_MAX
        """Nanoseconds after which the broker of a silent voter is fenced. A configured session timeout has priority."""

        self._timer: Timer | None = None
        self._pending: tuple[str | None, int] = (None, 0)
        """``VoterChanges.pending``, and the number of reviews that have found it."""
        self._has_caught_up = False

        # Read the files of Apache Kafka or of the format. They are the only source of a dynamic quorum's founders.
        folder = f"{config.metadata_dir}/{FOLDER}"
        journal, snapshots = disks(folder), disks(folder)  # Two disks, so that snapshots do not delay the log.
        kraft = disks(f"{config.metadata_dir}/{kraft_import.FOLDER}")
        quorum_epoch, copy = kraft_import.quorum_epoch(kraft), None
        if not is_imported(journal, quorum_epoch):
            copy = kraft_import.read(kraft, cluster_id, disks(config.metadata_dir))
        # Those files mark a founder, until the node has been part of a cluster in either role.
        has_belonged = kraft.exists(kraft_import.GUARD) or kraft.exists(COPY)
        founders = None if copy is None or has_belonged else copy.voters
        epoch = max(quorum_epoch, 0 if copy is None else copy.epoch, int(has_partitions))
        self._initial_state = InitialState(
            env, config.node_id, self._founders, copy, epoch, self._is_connected, self._hand_over
        )

        # Recover the log. The host calls ``_create_controller``, and restores the newest snapshot into the result.
        self.service: QuorumController
        self._authentication = AuthenticatingEnvironment(env, config) if restricts_access(config) else None
        self._host = ControllerHost(
            self._authentication or env,
            journal,
            snapshots,
            config,
            cluster_id,
            host_settings(config, cluster_id, folder, directory, founders),
            self._create_controller,
            failed,
            role_changed=self._role_changed,
            disconnected=self._voter_disconnected,
        )
        self.image = self.service.image
        if copy is not None:
            # It has its own disk, because a failure to write its file must not stop the node.
            check = ImportCheck(copy, quorum_epoch, config, disks(folder), self._import_failed)
            self.listen(check)

        # Connect the controller to the requests that this node receives and sends.
        self._changes = VoterChanges(self._host, config.command("member force"))
        self.quorum = QuorumApis(
            self._host, self._changes, self.image, config.controller_listeners[0].name, self.service.broker_progress
        )
        self.service.leader_handlers = self.quorum.handlers()
        self.controllers = ControllerChannel(
            env,
            config.node_id,
            config.voters,
            lambda: self.leader if self._has_caught_up else NO_LEADER,
            self.service,
            lambda _, then: self.service.catch_up(then),
        )
        self._apis = ControllerApis(env, config, self.service, self.controllers)
        self.dispatcher = self._apis.dispatcher
        self._host.links.fallback = self._apis.accept
        if self._authentication is not None:
            self._authentication.watch(self.image, self._apis.accept)
            if (authorizer := self._authentication.authorizer) is not None:
                self.listen(authorizer)
                self._apis.enforce(authorizer)

    def _create_controller(self, env: Environment, replica: LogReplica) -> QuorumController:
        self.service = QuorumController(
            env,
            replica,
            self._controller_settings,
            self._grace_period,
            self.voters,
            self._initial_state.find,
            lambda: self.controllers.send_pending(),
        )
        # The other controllers fetch these when they search for the initial state.
        self.service.fetch_apis.kraft_snapshot = (*self._initial_state.log_end, self._initial_state.data)
        self.service.fetch_apis.kraft_epoch = self._initial_state.epoch
        return self.service

    # ---- the interface to the node

    def start(self) -> None:
        self._host.start()
        self._review()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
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
        health, pending = health_of(self._host), self._changes.pending
        left_out = [
            f"broker {broker} is left out, because the metadata has two histories. It has"
            f" {position if position.entry else 'topics'}, which the controllers lack. Its files are intact, and its"
            " log has the remedy"
            for broker, position in self.service.left_out.items()
            if broker in self.service.image.brokers
        ]
        return health._replace(cluster_problems=[*health.cluster_problems, *left_out, *filter(None, [pending])])

    def listen(self, listener: MetadataListener) -> None:
        self.service.listen(listener)

    def voters(self) -> dict[int, tuple[str, int]]:
        """Return the voters' addresses by node id."""
        return self._host.addresses()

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

    def _review(self) -> None:
        """Look for the other controllers, change the voters as the files ask, and log a change that has to wait."""
        env = self._host.env
        self._timer = env.call_at(env.next_period(VOTERS_INTERVAL), self._review)
        self._host.search()
        self._changes.advance()
        pending, (before, reviews) = self._changes.pending, self._pending
        self._pending = pending, reviews + 1 if pending == before else 1
        if pending is not None and self._pending[1] == _PENDING_REVIEWS:
            log.warning("%s", pending)

    def _hand_over(self, node: int) -> None:
        if self.service.replica.leading:
            self._host.hand_over(sid_of(node), lambda _: None)  # The search asks again if this fails.

    def _founders(self) -> dict[int, tuple[str, int]]:
        dialled = self._host.dialled()
        return {node: dialled.get(sid_of(node), address) for node, address in self.voters().items()}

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
        self._has_caught_up = self._has_caught_up or self._host.ready
        self.controllers.update_voters(self.voters())
        self.controllers.send_pending()
        self._on_role_change()

    def _import_failed(self, reason: str) -> None:
        """Stop before the broker sees the other history, for which it would set its partitions aside."""
        self.service.listeners.clear()
        self._failed(reason)
