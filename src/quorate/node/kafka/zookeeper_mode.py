"""A Kafka node with ZooKeeper-mode settings: it runs alone in KRaft mode, and registers in ZooKeeper."""

import logging
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from quorate.common.delegating_environment import DelegatingEnvironment
from quorate.common.environment import Handler, Listener
from quorate.errors import StorageError, UsageError
from quorate.node.kafka import directories
from quorate.node.kafka.process import KafkaProcess, serve
from quorate.node.kafka.registration import Registration
from quorate.runtime.disk.secret_files import describe_access_error
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.kafka.config.server import ScramUser, ServerConfig
from quorate.servers.kafka.config.zookeeper_mode import ZooKeeperSettings
from quorate.servers.kafka.log.file_names import parse_folder
from quorate.servers.kafka.log.meta_properties import PROPERTIES

log = logging.getLogger(__name__)

MARKER = "quorate-zookeeper-mode."
"""The name prefix of an empty file in the metadata directory. The broker's id follows the prefix.

The file is created before any data. It distinguishes this broker's data from that of a node in KRaft mode, which may
belong to a cluster of several nodes.
"""


def stored_id(config: ServerConfig) -> int | None:
    """Return the id that the directories belong to, or None if they are empty. Raises UsageError for any other data."""
    for path in Path(config.metadata_dir).glob(f"{MARKER}*"):
        if (number := path.name.removeprefix(MARKER)).isdecimal():
            return int(number)
    for folder in config.directories:
        _require_empty(folder)
    return None


def run(settings: ZooKeeperSettings, config: ServerConfig, users: Sequence[ScramUser]) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit status.

    As Apache Kafka does in ZooKeeper mode, this formats empty directories with the cluster id from ZooKeeper.

    Args:
        settings: The broker's settings.
        config: The configuration from ``settings.kraft_settings``.
        users: The users that a new cluster begins with.

    Raises:
        UsageError: Another broker or cluster is registered in ZooKeeper, or owns the directories.
        StorageError: The directories cannot be used.
    """
    errors: list[Exception] = []
    status = serve(lambda env: _Process(env, settings, config, users, errors.append).stop)
    if errors:
        raise errors[0]
    return status


class _Process:
    """Starts the node, and keeps its znodes. ``failed`` gets the error that ends the process."""

    def __init__(
        self,
        env: AsyncioEnvironment,
        settings: ZooKeeperSettings,
        config: ServerConfig,
        users: Sequence[ScramUser],
        failed: Callable[[Exception], None],
    ) -> None:
        self._env = env
        self._config = config
        self._failed = failed
        stored = directories.survey(config).cluster_id
        self._registration = Registration(settings, config, stored or directories.new_cluster_id())
        self._kafka: KafkaProcess | None = None
        self._task = env.loop.create_task(self._run(users, is_empty=not stored))

    async def _run(self, users: Sequence[ScramUser], *, is_empty: bool) -> None:
        try:
            if is_empty:
                await self._claim()
            directories.format_as_image(self._config, self._registration.cluster_id, users)
            log.warning(
                "there is no ZooKeeper mode, so broker %d runs in KRaft mode, as a cluster of its own",
                self._config.node_id,
            )
            self._kafka = KafkaProcess(self._env, self._config, _WithoutPort, self._ready)
            await self._registration.keep()
        except Exception as error:
            self._failed(error)
            self._env.end(1)

    async def _claim(self) -> None:
        # Lock the directory first. This also proves that it is writable before the broker is registered in ZooKeeper.
        directories.execute(self._config.metadata_dir, ())
        held = directories.lock(self._config.metadata_dir)
        try:
            await self._registration.claim()
            _mark(self._config)
        finally:
            os.close(held)

    def _ready(self) -> None:
        self._registration.announce(self._env.wall_ms())

    def stop(self, stopped: Callable[[], None]) -> None:
        def leave() -> None:
            self._task = self._env.loop.create_task(self._registration.close())
            self._task.add_done_callback(lambda _: stopped())

        self._task.cancel()
        if self._kafka is None:
            leave()
        else:
            self._kafka.stop(leave)


class _WithoutPort(DelegatingEnvironment):
    """The environment of the controller listener. It opens no port.

    The broker calls its own controller directly, and an open port would bypass the security of the other listeners.
    """

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        return _ClosedPort((host, port))


class _ClosedPort:
    def __init__(self, address: tuple[str, int]) -> None:
        self.address = address

    def close(self) -> None:
        pass


def _mark(config: ServerConfig) -> None:
    """Create the ``MARKER`` file. It becomes durable when the directory is formatted. Raises StorageError."""
    path = Path(config.metadata_dir, f"{MARKER}{config.node_id}")
    try:
        path.touch()
    except OSError as error:
        raise StorageError(f"{path}: {describe_access_error(str(path), error)}") from None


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
