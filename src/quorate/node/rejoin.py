"""Sets a stopped node's history aside, so that it takes the others' at its next start (``quorate rejoin``)."""

import asyncio
import os
from collections.abc import Iterable
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path

from quorate.consensus import watermark
from quorate.consensus.paxos import journal
from quorate.consensus.paxos.host import REJOINED
from quorate.errors import StorageError, UsageError
from quorate.node import config as nodeconfig
from quorate.node.backup import sync
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import describe_access_error, switch_to_owner
from quorate.zookeeper.config import environment as zoocfg
from quorate.zookeeper.persistence.txn_log import FOLDER


def kv(file: str) -> str:
    """Set aside the logs of a member of the store, and return a one-line summary. Raises UsageError or StorageError."""
    config = nodeconfig.load(file).kv
    if config is None:
        raise UsageError(f"{file}: there is no table kv, so there is no history to set aside")
    if len(config.members) == 1:
        raise UsageError(
            f"{file}: kv.members has no other member to take a history from; list them, and set join = true"
        )
    switch_to_owner(config.data_dir)
    with closing(asyncio.new_event_loop()) as loop, closing(FileDisk(config.data_dir, loop)) as disk:
        disk.lock()
        # The watermark comes last: until then, it keeps the member from starting on a part of its files.
        return _set_aside(config.data_dir, (journal.FOLDER, "groups", watermark.FILE), REJOINED)


def zookeeper(file: str) -> str:
    """Set aside the data of a ZooKeeper member, and return a one-line summary. Raises UsageError or StorageError.

    The watermark stays, so the member abstains from elections. Two such members would otherwise begin an empty history.
    """
    config = zoocfg.load(file)
    if config.standalone:
        raise UsageError(f"{file}: a standalone server has no other members whose history it could take")
    switch_to_owner(config.data_dir)
    # The log goes first: a snapshot without its log can start, but a log without its snapshot cannot.
    folders = list({os.path.realpath(folder): folder for folder in (config.data_log_dir, config.data_dir)}.values())
    with closing(asyncio.new_event_loop()) as loop, ExitStack() as disks:
        for folder in folders:
            disks.enter_context(closing(FileDisk(folder, loop))).lock()
        present = [folder for folder in folders if os.path.lexists(f"{folder}/{FOLDER}")] or [config.data_dir]
        return "; ".join([_set_aside(folder, (FOLDER,)) for folder in present])


def _set_aside(folder: str, names: Iterable[str], marker: str = "") -> str:
    """Create the file ``marker``, and move these entries of ``folder`` into a new subdirectory, in order.

    Raises UsageError or StorageError.
    """
    present = [name for name in names if os.path.lexists(f"{folder}/{name}")]
    if not present:
        raise UsageError(f"{folder}: there is no history to set aside")
    target = next(path for number in count(1) if not os.path.lexists(path := f"{folder}/set-aside-{number}"))
    try:
        if marker:
            Path(folder, marker).touch()
        os.mkdir(target)
        for name in present:
            os.rename(f"{folder}/{name}", f"{target}/{name}")
            sync(target)
            sync(folder)
    except OSError as error:
        raise StorageError(f"{target}: {describe_access_error(target, error)}") from None
    return f"the history is now in {target}; the next start takes the history of the other nodes"
