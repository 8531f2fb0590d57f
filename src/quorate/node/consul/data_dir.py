"""An agent's data directory: its lock, the node's ID, the gossip key and the journal."""

import os
from pathlib import Path
from uuid import UUID

from quorate import formats
from quorate.errors import CorruptionError, StorageError, UsageError
from quorate.node.consul import keyring
from quorate.runtime.disk import atomic_write
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.consul.agent.journal import FOLDER, PATH, Journal
from quorate.servers.consul.agent.takeover import read_consul_data
from quorate.servers.consul.config.model import AgentConfig

_NODE_ID = "node-id"
"""The file has Consul's name and format, so a node keeps its ID when Quorate replaces Consul."""


class DataDir:
    """The locked data directory. Without ``data_dir``, or with ``-dev``, nothing is kept.

    Raises:
        UsageError: The directory is in use, cannot be written, or has a newer format.
        StorageError: A file is damaged.
    """

    def __init__(self, env: AsyncioEnvironment, config: AgentConfig) -> None:
        self._loop, self._root = env.loop, config.data_dir
        self._closed = False
        self._reopened: FileDisk | None = None
        """The disk on which the journal is reopened after a failed write. The original disk keeps the lock."""
        self._disk = disk = FileDisk(config.data_dir, env.loop) if config.data_dir and not config.dev else None
        self.node_id = config.node_id or str(UUID(bytes=env.secret(16)))
        try:
            if disk is not None:
                formats.check_files([Path(disk.root, PATH)])
                disk.lock()
                disk.make_folder(FOLDER)
                # Make the directory private, because the journal contains ACL tokens.
                os.chmod(f"{disk.root}/{FOLDER}", 0o700)
                keyring.save(disk, config)
                if not config.node_id:
                    self.node_id = _keep_node_id(disk, self.node_id)
            self.journal = Journal(env, disk, reopen=self._reopen)
            if disk is not None and self.journal.is_new:
                self.journal.seed(read_consul_data(disk))
        except BaseException as error:
            self.close()
            if isinstance(error, OSError):
                raise UsageError(f"data_dir: {error.filename}: {(error.strerror or '').lower()}") from None
            if isinstance(error, CorruptionError):
                raise StorageError(f"{config.data_dir}/{error}") from None
            raise

    def _reopen(self) -> FileDisk:
        assert self._disk is not None
        if self._closed:
            return self._disk
        if self._reopened is not None:
            self._reopened.close()
        self._reopened = FileDisk(self._root, self._loop)
        return self._reopened

    def close(self) -> None:
        """Release the lock. Nothing is written after this."""
        self._closed = True
        for disk in (self._reopened, self._disk):
            if disk is not None:
                disk.close()


def _keep_node_id(disk: FileDisk, new: str) -> str:
    """Return the stored ID, after storing ``new`` if there is none. Raises CorruptionError or OSError."""
    if not disk.exists(_NODE_ID):
        atomic_write.replace(f"{disk.root}/{_NODE_ID}", new.encode())
    try:
        return str(UUID(disk.read(_NODE_ID).decode().strip()))
    except ValueError:
        raise CorruptionError(_NODE_ID, 0, "expected the node's ID, a UUID") from None
