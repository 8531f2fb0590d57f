"""A Kafka node with ZooKeeper-mode settings: it finds its cluster through ZooKeeper, and then runs in KRaft mode."""

import json
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from quorate.common.address import join_host_port, names_this_machine
from quorate.common.delegating_environment import DelegatingEnvironment
from quorate.common.environment import Environment, Handler, Listener
from quorate.errors import StorageError, UsageError
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.config.zookeeper_mode import ZooKeeperSettings, placeholder
from quorate.kafka.log.file_names import TEMPORARY, parse_folder
from quorate.kafka.log.meta_properties import PROPERTIES
from quorate.kafka.quorum.member import ControllerMember
from quorate.node.kafka.process import KafkaProcess, lock, serve
from quorate.node.kafka.rendezvous import Identity, Rendezvous
from quorate.runtime.disk.secret_files import describe_access_error
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process import syscalls

log = logging.getLogger(__name__)

IDENTITY = "quorate-zookeeper-mode.json"
"""The file with the broker's ``Identity``, in the metadata directory. It is durable before anything else is written."""

Configure = Callable[[int, Sequence[int]], ServerConfig]
"""Returns the configuration for the arguments of ``ZooKeeperSettings.kraft_settings``."""


def run(settings: ZooKeeperSettings, draft: ServerConfig, configure: Configure) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit status.

    Args:
        settings: The broker's settings.
        draft: Its configuration with any id, for the directories and the listeners.
        configure: Called when the broker's id and cluster are known.

    Raises:
        UsageError: The directories or ZooKeeper have another cluster.
        StorageError: The directories cannot be used.
    """
    identity = _stored_identity(settings, draft)
    errors: list[Exception] = []
    status = serve(lambda env: _Process(env, settings, draft, configure, identity, errors.append).stop)
    if errors:
        raise errors[0]
    return status


class _Process:
    """Finds the cluster, starts the node, and keeps its znodes. ``failed`` gets the error that ends the process."""

    def __init__(
        self,
        env: AsyncioEnvironment,
        settings: ZooKeeperSettings,
        draft: ServerConfig,
        configure: Configure,
        identity: Identity | None,
        failed: Callable[[Exception], None],
    ) -> None:
        self._env = env
        self._failed = failed
        self._rendezvous = Rendezvous(settings, ",".join(_endpoints(draft)))
        self._kafka: KafkaProcess | None = None
        self._serves = False
        self._task = env.loop.create_task(self._run(settings, draft.metadata_dir, configure, identity))

    async def _run(
        self, settings: ZooKeeperSettings, folder: str, configure: Configure, identity: Identity | None
    ) -> None:
        try:
            cluster = "the cluster {}"
            if identity is None:
                identity = await self._enter(folder)
                cluster = "the cluster {}, which it joins" if identity.peers else "a cluster of its own, {}"
            config = configure(identity.node_id, identity.peers)
            config.cluster_id = identity.cluster_id
            log.warning(
                "there is no ZooKeeper mode, so broker %d runs in KRaft mode, in %s. Brokers use ZooKeeper at %s only"
                " to find each other",
                *(identity.node_id, cluster.format(identity.cluster_id), settings.connect.value),
            )
            controllers = partial(_QuorumEnvironment, config, self._rendezvous.addresses)
            self._kafka = KafkaProcess(self._env, config, controllers, self._ready)
            await self._rendezvous.keep_published(identity, partial(self._describe, self._kafka, config))
        except Exception as error:
            self._failed(error)
            self._env.end(1)

    async def _enter(self, folder: str) -> Identity:
        # The lock also shows that the directory is writable, before ZooKeeper lists this broker.
        held = lock(folder)
        try:
            identity = await self._rendezvous.find_cluster()
            _store(folder, identity)
        finally:
            os.close(held)
        return identity

    def _ready(self) -> None:
        self._serves = True
        self._rendezvous.changed.set()

    def _describe(
        self, process: KafkaProcess, config: ServerConfig, local_host: str
    ) -> tuple[str, list[int], Mapping[str, Any] | None]:
        """See ``describe`` of ``Rendezvous.keep_published``."""
        member, listener = process.node.metadata, config.controller_listeners[0]
        assert isinstance(member, ControllerMember)
        brokers = next(each for each in config.listeners if each.name == config.inter_broker_listener)
        assert brokers.advertised is not None
        if listener.protocol.endswith("SSL"):
            host = brokers.advertised[0]  # The certificate has this name.
        elif listener.host in ("", "0.0.0.0", "::"):
            # The advertised host may be that of a published port, and this port is not published.
            host = local_host or brokers.advertised[0]
            host = "127.0.0.1" if names_this_machine(host) else host
        else:
            host = listener.host
        voters = [node_id for node_id in member.voters() if node_id >= 0]
        registration = _registration(config, self._env.wall_ms()) if self._serves else None
        return join_host_port(host, listener.port), voters, registration

    def stop(self, stopped: Callable[[], None]) -> None:
        def leave() -> None:
            self._task = self._env.loop.create_task(self._rendezvous.close())
            self._task.add_done_callback(lambda _: stopped())

        self._task.cancel()
        if self._kafka is None:
            leave()
        else:
            self._kafka.stop(leave)


class _QuorumEnvironment(DelegatingEnvironment):
    """The environment of the controller listener. It notes the bound port, and resolves the placeholder addresses."""

    def __init__(self, config: ServerConfig, addresses: Mapping[int, tuple[str, int]], inner: Environment) -> None:
        super().__init__(inner)
        self._listener = config.controller_listeners[0]
        self._addresses = addresses

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        bound = super().listen(host, port, accept, backlog, members=members)
        self._listener.port = bound.address[1]
        return bound

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        for node_id, address in self._addresses.items():
            if host == placeholder(node_id):
                super().connect(*address, handler, timeout)
                return
        self.call_soon(lambda: handler.closed("ZooKeeper does not have the address of this broker"))


def _endpoints(config: ServerConfig) -> list[str]:
    return [f"{each.name}://{join_host_port(*each.advertised or (each.host, each.port))}" for each in config.listeners]


def _registration(config: ServerConfig, now_ms: int) -> dict[str, Any]:
    """Return the content of ``/brokers/ids/ID``, in version 5 of Apache Kafka's format."""
    plain = [each.advertised for each in config.listeners if each.protocol == "PLAINTEXT" and each.advertised]
    host, port = plain[0] if plain else (None, -1)
    return {
        "listener_security_protocol_map": {each.name: each.protocol for each in config.listeners},
        "endpoints": _endpoints(config),
        **({"rack": config.rack} if config.rack else {}),
        "jmx_port": -1,
        "features": {},
        "host": host,
        "timestamp": str(now_ms),
        "port": port,
        "version": 5,
    }


def _stored_identity(settings: ZooKeeperSettings, config: ServerConfig) -> Identity | None:
    """Return the broker's identity, or None if its directories are empty. Raises UsageError for any other data."""
    path = Path(config.metadata_dir, IDENTITY)
    try:
        identity = Identity(**json.loads(path.read_bytes()))
    except FileNotFoundError:
        for folder in dict.fromkeys((config.metadata_dir, *config.log_dirs)):
            _require_empty(folder)
        return None
    except OSError as error:
        raise UsageError(f"{path}: {describe_access_error(str(path), error)}") from None
    except (ValueError, TypeError):
        raise UsageError(f"{path} is damaged: restore it from a backup") from None
    if settings.broker_id not in (None, identity.node_id):
        raise UsageError(f"{path.parent}: it belongs to broker {identity.node_id}, not to {settings.broker_id}")
    return identity


def _require_empty(folder: str) -> None:
    try:
        names = os.listdir(folder) if os.path.isdir(folder) else []
        is_kraft = PROPERTIES in names and b"version=1" in Path(folder, PROPERTIES).read_bytes().split()
    except OSError as error:
        raise UsageError(f"{folder}: {describe_access_error(folder, error)}") from None
    if is_kraft:
        raise UsageError(f"{folder} has the data of a node in KRaft mode, but process.roles is not set")
    if PROPERTIES in names or any(parse_folder(name) is not None for name in names):
        raise UsageError(
            f"{folder} has the data of a broker in ZooKeeper mode, which Quorate cannot read: migrate the cluster to"
            " KRaft with Apache Kafka 3.9 first, or use an empty directory"
        )


def _store(folder: str, identity: Identity) -> None:
    """Write the identity durably. Raises StorageError."""
    path = Path(folder, IDENTITY)
    temporary = Path(f"{path}{TEMPORARY}")
    try:
        with temporary.open("w") as file:
            file.write(json.dumps(identity._asdict()) + "\n")
            file.flush()
            syscalls.fsync(file.fileno())
        temporary.replace(path)
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            syscalls.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise StorageError(f"{path}: {describe_access_error(str(path), error)}") from None
