"""A Kafka node as a process: it locks the log directories and runs a ``KafkaNode`` on them."""

import asyncio
import logging
import os
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from quorate import builds
from quorate.common.environment import Environment, Listener
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import ConfigError, UnavailableError, UsageError
from quorate.node.kafka import directories, export_state
from quorate.node.kafka.reserve import DiskReserve
from quorate.node.ports import open_ports as exposure
from quorate.node.ports.open_ports import OpenPort
from quorate.runtime import loop
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import describe_access_error
from quorate.runtime.net import resolver
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment, SocketOptions, check_address
from quorate.runtime.process import allocator, syscalls
from quorate.runtime.process.sd_notify import ELECTING
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.log.meta_properties import MetaProperties
from quorate.servers.kafka.network.transports import Transports
from quorate.servers.kafka.node import KafkaNode
from quorate.servers.kafka.security.oauthbearer import KeySource
from quorate.servers.kafka.security.principals import ANONYMOUS
from quorate.servers.kafka.storage_format import write_identity

log = logging.getLogger(__name__)

_STOP_TIMEOUT = 80 * SECOND
"""The time limit for shutdown.

It is long because thousands of logs may need a sync, but below the 90 seconds that service managers wait by default.
"""
_ALLOCATOR_RETAINED_BYTES = 32 << 20
"""The freed memory to keep for reuse. A follower's fetch returns up to 10 MiB by default, in pieces that are joined."""
_METRICS_CONNECTIONS_MAX = 32
"""The connection limit of the metrics port."""
_SPACE_POLL_INTERVAL = 500 * MILLISECOND


def run(config: ServerConfig) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit status. Raises UsageError or StorageError."""
    return serve(lambda env: KafkaProcess(env, config).stop)


def serve(main: Callable[[AsyncioEnvironment], loop.Stopper]) -> int:
    """Run the main loop of a process that has a ``KafkaProcess``. See ``loop.run``."""
    allocator.keep_freed(_ALLOCATOR_RETAINED_BYTES)
    return loop.run(main, _STOP_TIMEOUT / SECOND)


class KafkaProcess:
    """The resources of a Kafka process. The constructor starts it.

    ``controllers`` wraps the environment of the controller listener. See ``KafkaNode`` for when ``ready`` is called.
    """

    def __init__(
        self,
        env: AsyncioEnvironment,
        config: ServerConfig,
        controllers: Callable[[Environment], Environment] = lambda env: env,
        ready: Callable[[], None] = lambda: None,
    ) -> None:
        self._env = env
        self._on_ready = ready
        self._role = ""
        self._config = config
        self._disks: list[FileDisk] = []
        self._unusable: dict[str, str] = {}
        """Log directories that cannot be locked, with the reasons."""
        env.socket_options = _socket_options(config)
        # The certificates are loaded first, so that a bad one leaves the disk unchanged.
        self._transports = _transports(env, config)
        self._transports.controllers = controllers(self._transports.controllers)
        self._locks: list[int] = []
        self._serves = False
        self._metrics: Listener | None = None
        config.security.key_source = self._keys
        config.resolve = self._resolve
        self._lookups: set[asyncio.Task[resolver.Resolved]] = set()
        try:
            found = directories.survey(config)
            found.require_startable()
            directories.check_formats(config)
            self._lock_folders()
            self._check_addresses()
            if config.controller:
                export_state.require_no_export(config.metadata_dir)
            for path, identity in found.identities.items():
                if not identity.directory_id and path not in self._unusable:
                    # The directory was formatted before Kafka 3.7, so give it an id.
                    new = MetaProperties(config.node_id, found.cluster_id, directories.new_id())
                    write_identity(path, new, directories.execute, env.wall_ms())
            self._reserves = [
                DiskReserve(each) for each in config.log_dirs if config.broker and each not in self._unusable
            ]
            full = self._release_reserves()
            self.node = KafkaNode(env, self._disk, config, self._fail, self._ready, self._transports, self._unusable)
            self.node.changed = self._report_role
            if config.controller:
                self.node.metadata.listen(export_state.Guard(config.metadata_dir))
            if env.interception is not None:
                from quorate.faults.injector import Injector
                from quorate.faults.protocols.kafka import KafkaAdapter
                from quorate.node.kafka.leader_reporter import LeaderReporter

                adapter = partial(KafkaAdapter, {}, self.node.metadata.image.topic_name)
                Injector(env.interception).intercept((listener.port for listener in config.listeners), adapter)
                self.node.metadata.listen(LeaderReporter(config.node_id, self._report_election))
            if config.metrics is not None:
                self._serve_metrics(*config.metrics)
            self._wait_for_space(full)
            self.node.start()
            self._report_role()
            exposure.warn(open_ports(config))
            env.advanced.append(self._age)
        except BaseException:
            self._close()
            raise

    def _check_addresses(self) -> None:
        """Raise UsageError if a port is unavailable. The broker opens its ports only after it has written to disk."""
        config = self._config
        for listener in (*config.listeners, *config.controller_listeners[:1]):
            try:
                check_address(listener.host, listener.port)
            except UsageError as error:
                # Keep the type of the exception, because it decides the exit status.
                raise type(error)(str(config.locate(ConfigError(f"listeners: {error}", config.file)))) from None
        if config.metrics is not None:
            check_address(*config.metrics)

    def _release_reserves(self) -> list[DiskReserve]:
        """Release and return the reserves of the full directories, if the node cannot run without those directories.

        If the node can run without them, nothing is released: a full directory fails at its next write, and the others
        keep serving.
        """
        config = self._config
        full = [each for each in self._reserves if each.is_disk_full()]
        needed = config.controller and any(each.folder == config.metadata_dir for each in full)
        if not needed and full != self._reserves:
            return []
        for each in full:
            each.release()
            log.error(
                "%s: the disk is full, so this broker only deletes records, and serves no clients:"
                " lower the retention, or add space",
                each.folder,
            )
        return full

    def _wait_for_space(self, full: list[DiskReserve]) -> None:
        """Keep the broker from serving until these directories have space, and then create the reserves."""
        waits = any(each.is_disk_full() for each in full)
        if waits:
            self._env.call_at(self._env.now() + _SPACE_POLL_INTERVAL, partial(self._wait_for_space, full))
        else:
            if full:
                log.info("the disk has free space again")
            for each in self._reserves:
                each.hold()
        if self.node.broker is not None:
            self.node.broker.set_full(waits)

    def _lock_folders(self) -> None:
        """Lock all directories. Raises UsageError if one is in use, or is required but unusable."""
        config = self._config
        for folder in config.directories:
            try:
                self._locks.append(directories.lock(folder))
                config.ignores_case |= syscalls.ignores_case(f"{folder}/{directories.LOCK}")
            except UsageError as error:
                self._unusable[folder] = str(error)
                needed = config.controller and folder == config.metadata_dir
                if needed or isinstance(error, UnavailableError) or self._unusable.keys() >= set(config.log_dirs):
                    raise

    def _disk(self, folder: str) -> FileDisk:
        try:
            if folder not in self._config.directories:
                os.makedirs(folder, exist_ok=True)
        except OSError as error:
            raise UsageError(f"{folder}: {describe_access_error(folder, error)}") from None
        disk = FileDisk(folder, self._env.loop)
        self._disks.append(disk)
        return disk

    def _keys(self, url: str, refresh_ms: int) -> KeySource:
        """Return the signing keys of an OAuth token issuer. Raises UsageError."""
        # Imported on demand, to keep start-up fast.
        from quorate.runtime.net.url_cache import UrlCache

        return UrlCache(self._env, url, refresh_ms)

    def _resolve(self, host: str, done: Callable[[Sequence[str]], None]) -> None:
        def finished(lookup: asyncio.Task[resolver.Resolved]) -> None:
            self._lookups.remove(lookup)
            if not lookup.cancelled():
                done(lookup.result().addresses)

        lookup = self._env.loop.create_task(resolver.resolve(host))
        self._lookups.add(lookup)
        lookup.add_done_callback(finished)

    def _serve_metrics(self, host: str, port: int) -> None:
        """Open the metrics port. Raises UsageError if it is unavailable."""
        # Imported on demand, to keep start-up fast.
        from quorate.common.net.http.origin_check import OriginCheck
        from quorate.common.net.http.server import HttpServer
        from quorate.runtime.process.usage import usage
        from quorate.servers.kafka.metrics.endpoint import MetricsEndpoint

        router = OriginCheck([host], only_browsers=True).protect(MetricsEndpoint(self.node, usage, time.thread_time))
        server = HttpServer(self._env, router, max_connections=_METRICS_CONNECTIONS_MAX)
        self._metrics = self._env.listen(host, port, server.accept)

    def _age(self, _: int) -> None:
        """Apply retention now instead of at the next interval, because a test has advanced the wall clock."""
        for directory in self.node.broker.directories if self.node.broker is not None else ():
            self._env.ending.add(token := object())
            directory.delete_old(partial(self._env.ending.discard, token))

    def _ready(self) -> None:
        if not self._serves:
            self._serves = True
            if builds.running() == "interpreted":
                # Log this here, because pip hides the installation's warning about a missing compiler.
                log.info("the record loops run interpreted; an installation with a C compiler makes them faster")
            log.info("ready")
        self._on_ready()

    def _report_role(self) -> None:
        node = self.node
        serving = "controller" if node.metadata.leader == self._config.node_id else "broker"
        # Report ELECTING until the initial topics exist. The supervisor starts the clients once this node has a role,
        # and they would create the topics with other settings.
        awaits_topics = node.broker is not None and node.broker.awaits_initial_topics
        role = ELECTING if node.quorum_problem or awaits_topics else serving
        if role != self._role:
            self._role = role
            self._env.report_role(role)

    def _report_election(self, text: str) -> None:
        # Report nothing during start-up, when the node replays past elections.
        if self._serves and self._env.manager is not None:
            self._env.manager.election(text)

    def _fail(self, reason: str) -> None:
        log.error("%s", reason)
        self.node.changed = lambda: None
        self._env.report_role(ELECTING)
        self._env.end(1)

    def stop(self, stopped: Callable[[], None]) -> None:
        def end() -> None:
            self._close()
            stopped()

        self.node.changed = lambda: None
        self.node.stop(end)

    def _close(self) -> None:
        for lookup in self._lookups:
            lookup.cancel()
        if self._metrics is not None:
            self._metrics.close()
        self._transports.close()
        for disk in self._disks:
            disk.close()
        for lock in self._locks:
            os.close(lock)


def open_ports(config: ServerConfig) -> Iterator[OpenPort]:
    """Yield the ports that do not require authentication.

    A port is omitted if an authorizer denies anonymous clients by default. ACLs that grant those clients access are
    assumed to be deliberate.
    """
    super_users, everyone = config.security.authorizer_settings()
    unrestricted = not config.get("authorizer.class.name") or ANONYMOUS in super_users
    brokers, controllers = config.listeners, config.controller_listeners
    for listener, may in (
        *((listener, "read and write all topics") for listener in brokers),
        *((listener, "change all metadata") for listener in controllers),
    ):
        certified = config.security.get(listener.name, "ssl.client.auth").lower() == "required"
        if listener.protocol == "PLAINTEXT" or (listener.protocol == "SSL" and not certified):
            closed_by = f"{listener.name}:SASL_SSL in listener.security.protocol.map"
            if unrestricted:
                yield OpenPort(listener.host, listener.port, may, closed_by)
            elif everyone:
                yield OpenPort(listener.host, listener.port, f"{may} that no ACL protects", closed_by)
        elif listener.protocol.startswith("SASL") and config.security.unsecured(listener.name):
            yield OpenPort(listener.host, listener.port, may, "signed tokens: sasl.oauthbearer.jwks.endpoint.url")
    if config.metrics is not None:
        yield OpenPort(*config.metrics, "read metrics", "quorate.metrics.address on 127.0.0.1")


def _socket_options(config: ServerConfig) -> SocketOptions:
    """Return the socket buffer and backlog sizes that differ from Kafka's defaults.

    A value that equals the default is ignored, because Kafka's sample file sets the defaults explicitly, and they are
    smaller than the buffers that the kernel would choose.
    """

    def size(name: str) -> int:
        return max(config.changed(name) or 0, 0)

    return SocketOptions(
        size("socket.listen.backlog.size"),
        size("socket.send.buffer.bytes"),
        size("socket.receive.buffer.bytes"),
        size("replica.socket.receive.buffer.bytes"),
    )


def _transports(env: AsyncioEnvironment, config: ServerConfig) -> Transports:
    protocols = {config.controller_protocol, *(listener.protocol for listener in config.listeners)}
    if protocols.isdisjoint(("SSL", "SASL_SSL")):
        return Transports(env)
    # Imported on demand, to keep start-up fast.
    from quorate.node.kafka.tls import TlsTransports

    return TlsTransports(env, config)
