"""The commands that change the identity of a stopped store member: ``quorate format kv`` and ``member move``."""

import asyncio
from collections.abc import Iterator
from contextlib import closing, contextmanager

from quorate.node.store import config as nodeconfig
from quorate.node.store import directory
from quorate.node.store.config import KvConfig
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import restrict_umask, switch_to_owner


@contextmanager
def locked(config: KvConfig) -> Iterator[None]:
    """Lock the data directory, as its owner. Raises UsageError if the member runs."""
    restrict_umask()
    switch_to_owner(config.data_dir)
    with closing(asyncio.new_event_loop()) as loop, closing(FileDisk(config.data_dir, loop)) as disk:
        disk.lock()
        yield


def format_member(file: str, joins: bool) -> str:
    """Format the data directory for a new or an existing cluster, and return a one-line summary. Raises UsageError."""
    config = nodeconfig.load(file)
    restrict_umask()
    switch_to_owner(config.data_dir)
    directory.create(config, joins=joins)
    return f"{config.data_dir}: member {config.sid} will {'join' if joins else 'found'} the cluster {config.cluster}"


def move(file: str) -> str:
    """Accept the addresses in the file, and return a one-line summary. Raises UsageError or CorruptionError."""
    config = nodeconfig.load(file)
    directory.check_owner(config)  # Check first, because locking would create a missing directory.
    with locked(config):
        directory.move(config)
    return f"{config.data_dir}: the next start uses the addresses in {file}"
