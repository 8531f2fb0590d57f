"""An agent's data directory: its lock, the node's ID and the journal."""

import os
from collections.abc import Callable

from quorate.common.uuid_text import format_uuid
from quorate.consul.config.model import AgentConfig
from quorate.consul.local.journal import FOLDER, Journal
from quorate.consul.local.takeover import read_consul_data
from quorate.errors import CorruptionError, StorageError, UsageError
from quorate.runtime.disk import atomic_write
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

_NODE_ID = "node-id"
"""The file has Consul's name and format, so a node keeps its ID when the program is replaced."""


class DataDir:
    """The locked data directory. Without ``data_dir``, or with ``-dev``, nothing is kept.

    Raises:
        UsageError: The directory is in use, or cannot be written.
        StorageError: A file is damaged.
    """

    def __init__(self, env: AsyncioEnvironment, config: AgentConfig, failed: Callable[[str], None]) -> None:
        """Open the directory. ``failed`` receives the reason if the journal cannot be written later."""
        self._disk = disk = FileDisk(config.data_dir, env.loop) if config.data_dir and not config.dev else None
        self.node_id = config.node_id or format_uuid(env.secret(16))
        try:
            if disk is not None:
                disk.lock()
                disk.make_folder(FOLDER)
                # The journal contains ACL tokens.
                os.chmod(f"{disk.root}/{FOLDER}", 0o700)
                if not config.node_id:
                    self.node_id = _keep_node_id(disk, self.node_id)
            self.journal = Journal(env, disk, failed)
            if disk is not None and self.journal.is_new:
                self.journal.seed(read_consul_data(disk))
        except BaseException as error:
            self.close()
            if isinstance(error, OSError):
                raise UsageError(f"data_dir: {error.filename}: {(error.strerror or '').lower()}") from None
            if isinstance(error, CorruptionError):
                raise StorageError(f"{config.data_dir}/{error}") from None
            raise

    def close(self) -> None:
        """Release the lock."""
        if self._disk is not None:
            self._disk.close()


def _keep_node_id(disk: FileDisk, new: str) -> str:
    """Return the stored ID, after storing ``new`` if there is none. Raises CorruptionError or OSError."""
    if not disk.exists(_NODE_ID):
        atomic_write.replace(f"{disk.root}/{_NODE_ID}", new.encode())
    try:
        return format_uuid(bytes.fromhex(disk.read(_NODE_ID).decode().replace("-", "")))
    except ValueError:
        raise CorruptionError(_NODE_ID, 0, "expected the node's ID, a UUID") from None
