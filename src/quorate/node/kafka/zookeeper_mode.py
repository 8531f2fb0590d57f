"""A Kafka node with ZooKeeper-mode settings: it runs alone in KRaft mode, and registers in ZooKeeper."""

import logging
import os
import secrets
from collections.abc import Callable
from pathlib import Path

from quorate.common.delegating_environment import DelegatingEnvironment
from quorate.common.environment import Handler, Listener
from quorate.errors import StorageError, UsageError
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.config.zookeeper_mode import ZooKeeperSettings
from quorate.kafka.log.file_names import parse_folder
from quorate.kafka.log.meta_properties import PROPERTIES, id_text
from quorate.node.kafka.process import KafkaProcess, lock, serve
from quorate.node.kafka.registration import Registration
from quorate.runtime.disk.secret_files import describe_access_error
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

log = logging.getLogger(__name__)

MARKER = "quorate-zookeeper-mode."
"""With the broker's id, the name of an empty file in the metadata directory. It is created before any data.

It tells this broker's data from that of a node in KRaft mode, which may be one of several.
"""


def stored_id(config: ServerConfig) -> int | None:
    """Return the id that the directories belong to, or None if they are empty. Raises UsageError for any other data."""
    for path in Path(config.metadata_dir).glob(f"{MARKER}*"):
        if (number := path.name.removeprefix(MARKER)).isdecimal():
            return int(number)
    for folder in dict.fromkeys((config.metadata_dir, *config.log_dirs)):
        _require_empty(folder)
    return None


def run(settings: ZooKeeperSettings, config: ServerConfig, *, is_empty: bool) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit status.

    Args:
        settings: The broker's settings.
        config: The configuration from ``settings.kraft_settings``.
        is_empty: Whether ``stored_id`` is None.

    Raises:
        UsageError: ZooKeeper has another broker, or the directories belong to one.
        StorageError: The directories cannot be used.
    """
    # Kafka's tools would take a leading hyphen for an option.
    config.new_cluster_id = id_text(bytes([secrets.randbelow(0xF8)]) + secrets.token_bytes(15))
    config.cluster_id = ""
    errors: list[Exception] = []
    status = serve(lambda env: _Process(env, settings, config, is_empty, errors.append).stop)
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
        is_empty: bool,
        failed: Callable[[Exception], None],
    ) -> None:
        self._env = env
        self._config = config
        self._failed = failed
        self._registration = Registration(settings, config)
        self._kafka: KafkaProcess | None = None
        self._task = env.loop.create_task(self._run(is_empty))

    async def _run(self, is_empty: bool) -> None:
        try:
            if is_empty:
                await self._claim()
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
        # The lock also shows that the directory is writable, before ZooKeeper names this broker.
        held = lock(self._config.metadata_dir)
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
    """The environment of the controller listener, which stays closed.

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
    """Create the ``MARKER``. It is synced with the directory when that is formatted. Raises StorageError."""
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
