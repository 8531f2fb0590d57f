"""One Kafka node: a controller, a broker, or both. Mirrors Kafka's ``KafkaRaftServer`` and ``BrokerServer``.

It does no I/O of its own. ``node.kafka`` gives it real disks and connections, and the simulation gives it virtual ones.
"""

from collections.abc import Callable, Mapping
from functools import partial
from logging import getLogger
from typing import TYPE_CHECKING

from quorate.common.environment import Environment, Listener
from quorate.common.health import CLUSTER, Health
from quorate.common.time_units import MILLISECOND
from quorate.errors import QuorateError, StorageError, UsageError
from quorate.servers.kafka.apis.admin.acls import AclApis
from quorate.servers.kafka.apis.admin.alter_configs import AlterConfigsApis
from quorate.servers.kafka.apis.admin.describe_configs import DescribeConfigsApis
from quorate.servers.kafka.apis.admin.log_dirs import LogDirApis
from quorate.servers.kafka.apis.admin.quotas_and_credentials import QuotaAndCredentialApis
from quorate.servers.kafka.apis.auto_topic_creation import AutoTopicCreationManager
from quorate.servers.kafka.apis.busy_thresholds import DEFAULT_THRESHOLDS, BusyThresholds
from quorate.servers.kafka.apis.describe_producers import DescribeProducersApi
from quorate.servers.kafka.apis.fetch import FetchApi
from quorate.servers.kafka.apis.forwarding import ForwardingManager
from quorate.servers.kafka.apis.initial_topics import InitialTopicCreator
from quorate.servers.kafka.apis.list_offsets import ListOffsetsApis
from quorate.servers.kafka.apis.metadata import MetadataApis
from quorate.servers.kafka.apis.produce import ProduceApi
from quorate.servers.kafka.config.dynamic import DynamicBrokerConfig
from quorate.servers.kafka.config.server import SAFEGUARDS
from quorate.servers.kafka.config.server import Listener as ListenerConfig
from quorate.servers.kafka.config.topic_configs import TopicConfigs
from quorate.servers.kafka.controller.bootstrap import SUPPORTED
from quorate.servers.kafka.controller.cluster_clock import UNKNOWN
from quorate.servers.kafka.controller.result_builder import MIN_ISR, SWEEP_MAX
from quorate.servers.kafka.coordinator.service import CoordinatorService
from quorate.servers.kafka.log.directory import LogDirectory
from quorate.servers.kafka.log.schedule import schedule_of
from quorate.servers.kafka.log_dir_checks import Disks, StorageDirectories, StorageDirectory
from quorate.servers.kafka.metadata.image import BROKER, Endpoint, MetadataDelta
from quorate.servers.kafka.network.dispatch import Dispatcher
from quorate.servers.kafka.network.quotas import ClientQuotaManager
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.network.sasl_server import SaslServerAuthenticator
from quorate.servers.kafka.network.socket_server import SocketServer
from quorate.servers.kafka.network.transports import Transports
from quorate.servers.kafka.partition_health import log_problems, partition_problems, restoring_problem
from quorate.servers.kafka.quorum import kraft_import
from quorate.servers.kafka.quorum.broker_lifecycle import BrokerLifecycleManager, RegistrationData
from quorate.servers.kafka.quorum.member import ControllerMember
from quorate.servers.kafka.quorum.metadata_copy import MetadataCopy
from quorate.servers.kafka.quorum.observer import MetadataObserver
from quorate.servers.kafka.replication.replica_fetcher import ReplicaFetcherManager
from quorate.servers.kafka.replication.replica_manager import ReplicaManager
from quorate.servers.kafka.timings import SHUTDOWN_TIME

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)


class KafkaNode:
    """A Kafka node. The constructor recovers the metadata. ``start`` recovers the logs, and then the node serves.

    Args:
        env: The clock, the timers and the network.
        disks: Returns a disk on a directory.
        config: The node's configuration.
        failed: Called with the reason when the node must stop.
        ready: Called when the broker may serve, and again each time it is unfenced or the active controller changes. On
            a controller-only node, it is called when there is an active controller.
        transports: The transports of the listeners. By default, all use ``env``.
        unusable: Log directories that the process could not lock, with the reasons. They start offline.
        thresholds: The load at which the broker starts to delay appends and fetches.
        sweep_max: The number of partitions per metadata entry when a broker leaves or returns.

    Raises:
        UsageError: The configuration is invalid, or does not match the directories.
        StorageError: The directories cannot be read.
        CorruptionError: The metadata is damaged.
    """

    def __init__(
        self,
        env: Environment,
        disks: Disks,
        config: ServerConfig,
        failed: Callable[[str], None],
        ready: Callable[[], None] = lambda: None,
        transports: Transports | None = None,
        unusable: Mapping[str, str] | None = None,
        thresholds: BusyThresholds = DEFAULT_THRESHOLDS,
        sweep_max: int = SWEEP_MAX,
    ) -> None:
        self.env = env
        self.transports = transports or Transports(env)
        self.transports.configure(config)
        self.config = config
        self._failed = failed
        self._ready = ready
        self.changed: Callable[[], None] = lambda: None
        """Called when ``quorum_problem`` or the active controller may have changed."""
        self.folders = StorageDirectories(env, disks, config, unusable or {})
        cluster_id = self.folders.cluster_id
        self.dynamic = DynamicBrokerConfig(config)
        self.broker: Broker | None = None
        self.metadata: ControllerMember | MetadataObserver
        if self.folders.metadata is not None:
            self.metadata = ControllerMember(
                self.transports.controllers,
                disks,
                config,
                cluster_id,
                self.folders.metadata.identity.directory_id,
                self._metadata_failed,
                self._role_changed,
                sweep_max,
                has_partitions=self.folders.has_partitions,
            )
            self.metadata.dispatcher.health = lambda request: self.health() if request.has_rights else None
            self.dynamic.on_change(partial(self.metadata.configure_connections, self.dynamic.get))
        else:
            copy = MetadataCopy(disks, f"{config.metadata_dir}/{kraft_import.FOLDER}", config.node_id)
            self.folders.positions |= copy.positions
            self.metadata = MetadataObserver(
                self.transports.controllers,
                config,
                cluster_id,
                self.folders.positions.values(),
                copy,
                lambda: -1 if self.broker is None else self.broker.epoch(),
            )
        self.metadata.listen(self.dynamic)
        if config.broker:
            self.broker = Broker(self, thresholds)

    @property
    def problem(self) -> str:
        """The reason why this node is not ready, with the remedy, or an empty string."""
        return self.quorum_problem or ("" if self.broker is None else restoring_problem(self.broker.replicas))

    @property
    def quorum_problem(self) -> str:
        """The reason why a quorum does not confirm this node, with the remedy, or an empty string."""
        if self.metadata.problem or self.broker is None:
            return self.metadata.problem or ""
        lifecycle = self.broker.lifecycle
        return "it is recovering its logs. Wait for that" if lifecycle is None else lifecycle.problem

    def readiness(self) -> Health:
        """Return the part of ``health`` that a readiness check needs. A client needs no permission to see it."""
        image, quorum = self.metadata.image, self.metadata.health()
        brokers = [str(broker) for broker in sorted(image.brokers) if not image.brokers[broker].fenced]
        view = {CLUSTER: image.cluster_id, **quorum.view, "brokers": ", ".join(brokers)}
        return quorum._replace(problem=self.problem, view=view)

    def health(self) -> Health:
        """Return the health report for ``quorate status``. It takes time proportional to the number of partitions."""
        image, readiness = self.metadata.image, self.readiness()
        partitions = partition_problems(image, TopicConfigs(self.config, image))
        if self.broker is not None:
            partitions += log_problems(self.config, self.broker.replicas, self.broker.coordinators)
        return readiness._replace(cluster_problems=[*readiness.cluster_problems, *partitions])

    def _metadata_failed(self, reason: str) -> None:
        """Stop at once, because a controlled shutdown would keep the broker serving with outdated metadata."""
        if self.broker is not None and self.broker.lifecycle is not None:
            self.broker.lifecycle.stop()
        self._failed(reason)

    def _role_changed(self) -> None:
        """Call ``ready`` if there is an active controller after the change, and this node serves."""
        serves = not self.config.broker or (self.broker is not None and self.broker.connections.serving)
        if serves and self.metadata.leader >= 0:
            self._ready()
        self.changed()

    def start(self) -> None:
        """Start the node. Raises UsageError if a port is unavailable, StorageError or CorruptionError."""
        self.metadata.start()
        if self.broker is not None:
            self.broker.start()

    def stop(self, stopped: Callable[[], None]) -> None:
        """Shut down cleanly. ``stopped`` is called when the leaderships have moved and the logs are closed."""

        def end() -> None:
            self.metadata.stop()
            stopped()

        if self.broker is None:
            end()
        else:
            self.broker.stop(end)


class Broker:
    """The broker of a node. It builds the logs, replicas, coordinators and handlers, and starts and stops them."""

    def __init__(self, node: KafkaNode, thresholds: BusyThresholds) -> None:
        env, config, metadata = node.env, node.config, node.metadata
        self.env = env
        self.config = config
        self._node = node
        self._listeners: list[Listener] = []
        self._full = False
        self._unconfirmed: list[Callable[[int], None]] = []
        """The callbacks of ``_confirm`` from directories that opened before the others."""
        topics = TopicConfigs(config, metadata.image)
        self.directories = [
            LogDirectory(
                env,
                folder.disk,
                folder.identity,
                topics.log,
                partial(self._directory_failed, folder),
                confirm=self._confirm,
                schedule=schedule_of(config.get, len(node.folders.logs)),
                clean=config.get("log.cleaner.enable"),
                salvage=config.salvage,
            )
            for folder in node.folders.logs
        ]
        self.replicas = ReplicaManager(
            env,
            config.node_id,
            metadata,
            self.directories,
            topics.of,
            config.get("replica.lag.time.max.ms") * MILLISECOND,
            config.get(SAFEGUARDS),
        )
        self.fetchers = ReplicaFetcherManager(node.transports.brokers, config, self.replicas)
        creator = AutoTopicCreationManager(config, metadata.controllers)
        self.coordinators = CoordinatorService(
            node.transports.brokers,
            config,
            node.dynamic,
            metadata,
            self.replicas,
            self.epoch,
            self._cluster_time,
            creator,
        )
        self._initial_topics = InitialTopicCreator(
            env, metadata.controllers, config.initial_topics, lambda: self._confirm(self._initial_topics_arrived)
        )
        self.awaits_initial_topics = bool(config.initial_topics)
        """True until the initial topics, which this broker creates at start-up, appear in its metadata."""
        self.lifecycle: BrokerLifecycleManager | None = None
        quotas = ClientQuotaManager(env, config, metadata.image)
        clients = MetadataApis(config, metadata, creator)
        forwarding = ForwardingManager(metadata.controllers)
        authorizing = bool(config.get("authorizer.class.name"))
        self.dispatcher = Dispatcher(config.node_id, metadata.image, SUPPORTED)
        produce = ProduceApi(self.replicas, self.coordinators.verifier, quotas, config.trust_batch_headers, thresholds)
        for handlers in (
            produce.handlers(),
            FetchApi(env, config, self.replicas, quotas, thresholds).handlers(),
            ListOffsetsApis(self.replicas).handlers(),
            DescribeProducersApi(self.replicas).handlers(),
            clients.handlers(),
            forwarding.handlers(),
            AclApis(metadata.image, forwarding, authorizing).handlers(),
            self.coordinators.handlers(),
            DescribeConfigsApis(config, metadata.image).handlers(),
            AlterConfigsApis(config, metadata.image, metadata.controllers).handlers(),
            LogDirApis(self.replicas, config.log_dirs, [folder.disk for folder in node.folders.logs]).handlers(),
            QuotaAndCredentialApis(metadata.image).handlers(),
        ):
            self.dispatcher.add(handlers)
        sasl = SaslServerAuthenticator(env, config, config.listeners, metadata.image)
        self.dispatcher.add(sasl.handlers())
        if sasl.max_bytes:  # ``max_bytes`` is empty unless there is a SASL listener.
            self.dispatcher.check = sasl.check

        def health(request: Request) -> Health | None:
            if request.listener in sasl.max_bytes and not sasl.is_authenticated(request.connection):
                return None
            return node.health() if request.has_rights else node.readiness()

        self.dispatcher.health = health
        self.connections = SocketServer(env, config, self.dispatcher.run)
        self.connections.serving = False
        self.connections.login_max_bytes = sasl.max_bytes
        if authorizing:
            # Imported here, so that the many nodes without an authorizer start faster.
            from quorate.servers.kafka.apis.authorization.rules import guard
            from quorate.servers.kafka.security.authorizer import Authorizer

            self.connections.authorizer = Authorizer(metadata.image, *config.security.authorizer_settings())
            metadata.listen(self.connections.authorizer)
            self.dispatcher.guard = guard(metadata.image)
        self.replicas.broker_epoch = self.epoch
        for listener in (topics, self.replicas, self.coordinators, quotas):
            metadata.listen(listener)
        node.dynamic.on_change(self._reconfigure)

    def _reconfigure(self) -> None:
        """Apply the dynamic broker settings, except for the topic defaults, which ``TopicConfigs`` follows."""
        get = self._node.dynamic.get
        self.connections.quotas.configure(get)
        self.coordinators.verifier.verify = get("transaction.partition.verification.enable")
        for directory in self.directories:
            directory.reconfigure(schedule_of(get, len(self.directories)))

    def epoch(self) -> int:
        """Return the broker epoch of this process's registration, or -1 before it has registered."""
        return -1 if self.lifecycle is None else self.lifecycle.epoch

    def set_full(self, full: bool) -> None:
        """Begin or end the wait for disk space. The wait can only begin before ``start`` is called.

        Meanwhile the broker stays fenced, so the cluster treats it as stopped. It still deletes records and topics.
        """
        self._full = full
        for directory in self.directories:
            directory.set_full(full)
        if self.lifecycle is not None:
            self.lifecycle.want_fence = full

    def _cluster_time(self) -> int:
        return UNKNOWN if self.lifecycle is None else self.lifecycle.cluster_time()

    # ---- start-up and shutdown

    def start(self) -> None:
        """Open the log directories. Then register with the controller, and listen once it unfences the broker."""
        left = len(self.directories)

        def opened(directory: LogDirectory, error: StorageError | None) -> None:
            nonlocal left
            if error is not None:
                directory.fail(error)
            left -= 1
            if not left and self.replicas.log_dirs.online():
                try:
                    self.replicas.log_dirs.check_duplicates(self.config.log_dirs)
                    self._register()
                except QuorateError as problem:
                    self._node._failed(str(problem))

        for directory, folder in zip(self.directories, self._node.folders.logs, strict=True):
            if folder.failure:
                opened(directory, StorageError(folder.failure))
            else:
                directory.open(partial(opened, directory))

    def _register(self) -> None:
        """Register the broker. Raises UsageError if a listener has port 0, and no port is available."""
        config = self.config
        endpoints: dict[str, Endpoint] = {}
        for listener in config.listeners:
            # As in Kafka, only port 0 is bound already, because the registration needs the real port.
            own_port = listener.port or self._listen(listener).address[1]
            host, port = listener.advertised or (listener.host, listener.port)
            endpoints[listener.name] = Endpoint(host, port or own_port, listener.protocol)
        online = self.replicas.log_dirs.online()
        registration = RegistrationData(
            config.node_id,
            self._node.metadata.image.cluster_id,
            endpoints,
            config.rack,
            [directory.identity.directory_id for directory in online],
            min(directory.broker_epoch for directory in online),
            self._node.folders.positions,
            sorted(self.replicas.log_dirs.topic_ids()),
            self.replicas.log_dirs.min_leader_epoch(),
            config.command("rejoin kafka-broker"),
        )
        self.lifecycle = BrokerLifecycleManager(
            self.env,
            self._node.metadata,
            registration,
            config.get("broker.heartbeat.interval.ms") * MILLISECOND,
            SHUTDOWN_TIME,
            self._unfenced,
            self._node._failed,
        )
        self.lifecycle.want_fence = self._full
        self.lifecycle.changed = lambda: self._node.changed()
        log.info("this broker refuses connections until the active controller has registered and unfenced it")
        self.lifecycle.start()
        while self._unconfirmed:
            self._confirm(self._unconfirmed.pop())

    def _listen(self, listener: ListenerConfig) -> Listener:
        transport = self._node.transports.listener(listener)
        self._listeners.append(transport.listen(listener.host, listener.port, self.connections.accept(listener.name)))
        return self._listeners[-1]

    def _unfenced(self) -> None:
        """Begin to serve. Until now, connections were refused, so that clients have turned to other brokers."""
        if not self.connections.serving:
            try:
                for listener in self.config.listeners:
                    if listener.port:
                        self._listen(listener)
            except UsageError as error:
                self._node._failed(str(error))
                return
        own, shared = self.config.values.get(MIN_ISR), self._node.metadata.image.config(BROKER, "").get(MIN_ISR)
        if own is not None and shared is not None and own != int(shared):
            log.warning(
                "%s=%s in this broker's file has no effect: the cluster's default is %s. Change that with"
                " kafka-configs --alter --entity-type brokers --entity-default",
                *(MIN_ISR, own, shared),
            )
        self._initial_topics.start()
        self.connections.serve()
        self._node._ready()

    def _initial_topics_arrived(self, _: int) -> None:
        self.awaits_initial_topics = False
        self._node.changed()

    def _confirm(self, done: Callable[[int], None]) -> None:
        """Call ``done`` as ``BrokerLifecycleManager.confirm`` does, once all logs have the confirmed settings."""
        if self.lifecycle is None:
            self._unconfirmed.append(done)
        else:
            self.lifecycle.confirm(partial(self._confirmed, done))

    def _confirmed(self, done: Callable[[int], None], time: int) -> None:
        if self._full:
            # The replicas start with the first metadata change after the registration, which is usually the unfencing.
            # A broker with a full disk stays fenced, so start them with an empty change.
            self.replicas.metadata_changed(self._node.metadata.image, MetadataDelta())
        self.replicas.when_settled(partial(done, time))

    def _directory_failed(self, folder: StorageDirectory, reason: str) -> None:
        log.error("the log directory %s is offline: %s", folder.path, reason)
        if not self.replicas.log_dirs.online():
            self._node._failed(reason)
        elif self.lifecycle is not None:
            self.lifecycle.directory_failed(folder.identity.directory_id)
            # Drop the directory's replicas in a later turn, because the failure may be found in the middle of a
            # replica's work.
            self.env.call_soon(self.replicas.drop_offline)

    def stop(self, stopped: Callable[[], None]) -> None:
        """Run a controlled shutdown unless it is disabled, close the logs, and then call ``stopped``."""
        if self.lifecycle is None or not self.config.get("controlled.shutdown.enable"):
            self._close(stopped)
        else:
            self.lifecycle.shut_down(lambda: self._close(stopped))

    def _close(self, stopped: Callable[[], None]) -> None:
        log.info("this broker has stopped serving, and is closing its logs")
        epoch = self.epoch()
        for listener in self._listeners:
            listener.close()
        if self.lifecycle is not None:
            self.lifecycle.stop()
        self._initial_topics.stop()
        self.replicas.log_dirs.end_moves()
        self.coordinators.stop()
        self.fetchers.stop()
        self.replicas.stop()
        self.connections.close()
        left = len(self.directories)

        def closed(error: StorageError | None) -> None:
            nonlocal left
            if error is not None:
                log.error("a log directory was not closed cleanly: %s", error)
            left -= 1
            if not left:
                log.info("the logs are closed")
                stopped()

        for directory in self.directories:
            directory.close(epoch, closed)
