"""One Kafka node: a controller, a broker, or both, composed of their parts.

It does no I/O of its own: ``node.kafka`` gives it real disks and connections, ``simulation.kafka`` virtual ones.
"""

from collections.abc import Callable, Mapping
from functools import partial
from logging import getLogger
from typing import TYPE_CHECKING

from quorate.common.environment import MILLISECOND, Environment, Listener
from quorate.errors import QuorateError, StorageError
from quorate.kafka.apis.admin.acls import AclApis
from quorate.kafka.apis.admin.alter_configs import AlterConfigsApis
from quorate.kafka.apis.admin.describe_configs import DescribeConfigsApis
from quorate.kafka.apis.admin.log_dirs import LogDirApis
from quorate.kafka.apis.admin.quotas_and_credentials import QuotaAndCredentialApis
from quorate.kafka.apis.auto_topic_creation import AutoTopicCreationManager
from quorate.kafka.apis.describe_producers import DescribeProducersApi
from quorate.kafka.apis.fetch import FetchApi
from quorate.kafka.apis.forwarding import ForwardingManager
from quorate.kafka.apis.list_offsets import ListOffsetsApis
from quorate.kafka.apis.metadata import MetadataApis
from quorate.kafka.apis.produce import ProduceApi
from quorate.kafka.config.topic_configs import TopicConfigs
from quorate.kafka.controller.bootstrap import SUPPORTED
from quorate.kafka.controller.result_builder import MIN_ISR
from quorate.kafka.coordinator.service import CoordinatorService
from quorate.kafka.log import LogDirectory
from quorate.kafka.log.schedule import schedule_of
from quorate.kafka.log_dir_checks import Disks, StorageDirectories, StorageDirectory
from quorate.kafka.metadata.image import BROKER, Endpoint
from quorate.kafka.network.dispatch import Dispatcher
from quorate.kafka.network.quotas import ClientQuotaManager
from quorate.kafka.network.sasl_server import SaslServerAuthenticator
from quorate.kafka.network.socket_server import SocketServer
from quorate.kafka.network.transports import Transports
from quorate.kafka.quorum.broker_lifecycle import BrokerLifecycleManager, RegistrationData
from quorate.kafka.quorum.member import ControllerMember
from quorate.kafka.quorum.observer import MetadataObserver
from quorate.kafka.replication.replica_fetcher import ReplicaFetcherManager
from quorate.kafka.replication.replica_manager import ReplicaManager

if TYPE_CHECKING:
    from quorate.kafka.config.server import ServerConfig

log = getLogger(__name__)

_SHUTDOWN_TIME = 5_000 * MILLISECOND
"""For so long a broker that stops waits until others lead what it led. Nobody may be left to lead when a whole cluster stops."""


class KafkaNode:
    """Construction recovers the metadata; ``start`` the logs, and then it serves.

    ``failed(reason)`` is called when the node must stop. ``ready()`` is called when the broker may serve, and again after each time that it was fenced and when another
    controller leads; for a node that is a controller only, when a controller leads. Raises UsageError, StorageError, CorruptionError.

    ``unusable``: log directories that the process could not create or lock, with the reasons. They start offline.
    """

    def __init__(
        self,
        env: Environment,
        disks: Disks,
        config: "ServerConfig",
        failed: Callable[[str], None],
        ready: Callable[[], None] = lambda: None,
        worlds: Transports | None = None,
        unusable: Mapping[str, str] | None = None,
    ) -> None:
        self.env = env
        self.worlds = worlds or Transports(env)
        self.worlds.enable_sasl(config)
        self.config = config
        self._failed = failed
        self._ready = ready
        self.folders = StorageDirectories(env, disks, config, unusable or {})
        cluster_id = self.folders.cluster_id
        self.broker: Broker | None = None
        self.metadata: ControllerMember | MetadataObserver
        if self.folders.metadata is not None:
            self.metadata = ControllerMember(
                self.worlds.controllers,
                disks,
                config,
                cluster_id,
                self.folders.metadata.identity.directory_id,
                failed,
                self._role_changed,
            )
        else:
            self.metadata = MetadataObserver(self.worlds.controllers, config, cluster_id)
        if config.broker:
            self.broker = Broker(self)

    def _role_changed(self) -> None:
        """Another controller leads, or none."""
        serves = not self.config.broker or (self.broker is not None and self.broker.connections.serving)
        if serves and self.metadata.leader >= 0:
            self._ready()

    def start(self) -> None:
        """Raises UsageError if a port is unavailable; StorageError, CorruptionError."""
        self.folders.format_metadata_folder(self._failed)
        self.metadata.start()
        if self.broker is not None:
            self.broker.start()

    def stop(self, stopped: Callable[[], None]) -> None:
        """A controlled shutdown: others lead what this broker led, and its logs are closed, before ``stopped`` is called."""

        def end() -> None:
            self.metadata.stop()
            stopped()

        if self.broker is None:
            end()
        else:
            self.broker.stop(end)


class Broker:
    """The broker of a node."""

    def __init__(self, node: KafkaNode) -> None:
        env, config, metadata = node.env, node.config, node.metadata
        self.env = env
        self.config = config
        self._node = node
        self._listeners: list[Listener] = []
        self._unconfirmed: list[Callable[[], None]] = []
        """Callbacks of ``_confirm`` from directories that opened before the others."""
        topics = TopicConfigs(config, metadata.image)
        self.directories = [
            LogDirectory(
                env,
                folder.disk,
                folder.identity,
                topics.log,
                partial(self._directory_failed, folder),
                confirm=self._confirm,
                schedule=schedule_of(config.get),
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
        )
        self.fetchers = ReplicaFetcherManager(node.worlds.brokers, config, self.replicas)
        creator = AutoTopicCreationManager(metadata, self.replicas.deadlines)
        self.coordinators = CoordinatorService(
            node.worlds.brokers, config, metadata, self.replicas, self.epoch, creator
        )
        self.lifecycle: BrokerLifecycleManager | None = None
        quotas = ClientQuotaManager(env, config, metadata.image)
        clients = MetadataApis(config, metadata, creator)
        forwarding = ForwardingManager(metadata.controllers)
        authorizing = bool(config.get("authorizer.class.name"))
        self.dispatcher = Dispatcher(config.node_id, metadata.image, SUPPORTED)
        for handlers in (
            ProduceApi(self.replicas, self.coordinators.verifier, quotas, config.trust_batch_headers).handlers(),
            FetchApi(env, config, self.replicas, quotas).handlers(),
            ListOffsetsApis(self.replicas).handlers(),
            DescribeProducersApi(self.replicas).handlers(),
            clients.handlers(),
            forwarding.handlers(),
            AclApis(metadata.image, forwarding, authorizing).handlers(),
            self.coordinators.handlers(),
            DescribeConfigsApis(config, metadata.image).handlers(),
            AlterConfigsApis(config.node_id, metadata.image, metadata.controllers).handlers(),
            LogDirApis(
                self.replicas, config.log_dirs, lambda number: node.folders.logs[number].disk.free_bytes()
            ).handlers(),
            QuotaAndCredentialApis(metadata.image).handlers(),
        ):
            self.dispatcher.add(handlers)
        sasl = SaslServerAuthenticator(env, config, config.listeners, metadata.image)
        self.dispatcher.add(sasl.handlers())
        self.dispatcher.check = sasl.check
        self.connections = SocketServer(env, config, self.dispatcher.run)
        self.connections.serving = False
        self.connections.login_max_bytes = sasl.max_bytes
        self.connections.principals = config.security.principals()
        if authorizing:
            # most nodes do without, and start sooner then
            from quorate.kafka.apis.authorization.rules import guard
            from quorate.kafka.security.authorizer import Authorizer

            self.connections.authorizer = Authorizer(metadata.image, *config.security.authorizer_settings())
            metadata.listen(self.connections.authorizer)
            self.dispatcher.guard = guard(metadata.image)
        self.replicas.broker_epoch = self.epoch
        for listener in (topics, self.replicas, self.coordinators, quotas, creator):
            metadata.listen(listener)

    def epoch(self) -> int:
        """Of this process's registration; -1 before."""
        return -1 if self.lifecycle is None else self.lifecycle.epoch

    # ---- life

    def start(self) -> None:
        left = len(self.directories)

        def opened(directory: LogDirectory, error: StorageError | None) -> None:
            nonlocal left
            if error is not None:
                directory.fail(error)
            left -= 1
            if not left and self.replicas.log_dirs.online():
                try:
                    self._serve()
                except QuorateError as problem:
                    self._node._failed(str(problem))

        for directory, folder in zip(self.directories, self._node.folders.logs, strict=True):
            if folder.failure:
                opened(directory, StorageError(folder.failure))
            else:
                directory.open(partial(opened, directory))

    def _serve(self) -> None:
        """Raises UsageError if a port is unavailable."""
        config = self.config
        endpoints: dict[str, Endpoint] = {}
        for listener in config.listeners:
            world = self._node.worlds.listener(listener)
            bound = world.listen(listener.host, listener.port, self.connections.accept(listener.name))
            self._listeners.append(bound)
            host, port = listener.advertised or (listener.host, listener.port)
            endpoints[listener.name] = Endpoint(host, port or bound.address[1], listener.protocol)
        online = self.replicas.log_dirs.online()
        registration = RegistrationData(
            config.node_id,
            self._node.metadata.image.cluster_id,
            endpoints,
            config.rack,
            [directory.identity.directory_id for directory in online],
            min(directory.broker_epoch for directory in online),
            max(directory.metadata_offset for directory in online),
        )
        self.lifecycle = BrokerLifecycleManager(
            self.env,
            self._node.metadata,
            registration,
            config.get("broker.heartbeat.interval.ms") * MILLISECOND,
            _SHUTDOWN_TIME,
            self._unfenced,
            self._node._failed,
        )
        self.lifecycle.start()
        while self._unconfirmed:
            self._confirm(self._unconfirmed.pop())

    def _unfenced(self) -> None:
        own, shared = self.config.values.get(MIN_ISR), self._node.metadata.image.config(BROKER, "").get(MIN_ISR)
        if own is not None and shared is not None and own != int(shared):
            log.warning(
                "%s=%s in this broker's file has no effect: the cluster's default is %s. Change that with"
                " kafka-configs --alter --entity-type brokers --entity-default",
                *(MIN_ISR, own, shared),
            )
        self.connections.serve()
        self._node._ready()

    def _confirm(self, done: Callable[[], None]) -> None:
        """Call ``done`` when all logs have the settings that were committed before this call. Needs a quorum."""
        if self.lifecycle is None:
            self._unconfirmed.append(done)
        else:
            self.lifecycle.confirm(partial(self.replicas.when_settled, done))

    def _directory_failed(self, folder: StorageDirectory, reason: str) -> None:
        log.error("the log directory %s cannot be used any more: %s", folder.path, reason)
        if not self.replicas.log_dirs.online():
            self._node._failed(reason)
        elif self.lifecycle is not None:
            self.lifecycle.directory_failed(folder.identity.directory_id)
            # later, because the failure may be found in the middle of a replica's work
            self.env.call_soon(self.replicas.drop_offline)

    def stop(self, stopped: Callable[[], None]) -> None:
        if self.lifecycle is None:
            self._close(stopped)
        else:
            self.lifecycle.shut_down(lambda: self._close(stopped))

    def _close(self, stopped: Callable[[], None]) -> None:
        log.info("this broker serves no more; its logs are being closed")
        epoch = self.epoch()
        for listener in self._listeners:
            listener.close()
        if self.lifecycle is not None:
            self.lifecycle.stop()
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
