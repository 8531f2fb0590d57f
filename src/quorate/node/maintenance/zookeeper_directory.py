"""Prepares the directories of a ZooKeeper server that must not create them itself (``zkServer-initialize.sh``)."""

import asyncio
import os
from contextlib import ExitStack, closing
from pathlib import Path

from quorate.errors import StorageError, UsageError
from quorate.node.maintenance.backup import sync
from quorate.node.maintenance.rejoin import set_zookeeper_aside
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import describe_access_error, restrict_umask, switch_to_owner
from quorate.servers.zookeeper.config import environment, parser
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence.recovery import INITIALIZE
from quorate.servers.zookeeper.persistence.txn_log import FOLDER


def _load(file: str | None, my_id: int | None) -> MemberConfig:
    """Return the configuration as it will be once ``myid`` has ``my_id``."""

    def is_new(path: str) -> bool:
        return my_id is not None and os.path.basename(path) == "myid"

    def read(path: str) -> bytes:
        return str(my_id).encode() if is_new(path) else parser.read_file(path)

    def exists(path: str) -> bool:
        return is_new(path) or os.path.exists(path)

    if file is None:
        return environment.parse(os.environ, read, exists)
    return environment.parse_file(file, os.environ, read, exists)


def initialize(file: str | None, my_id: int | None, force: bool) -> str:
    """Create ``version-2``, ``myid`` and the file ``initialize``, and return a summary.

    With ``force``, existing data is set aside, whereas Apache's script deletes it.

    Raises:
        UsageError: A directory has ``version-2`` already, or the server is running.
        StorageError: A file cannot be written.
    """
    config = _load(file, my_id)
    folders = list({os.path.realpath(folder): folder for folder in (config.data_log_dir, config.data_dir)}.values())
    used = [folder for folder in folders if os.path.lexists(f"{folder}/{FOLDER}")]
    if used and not force:
        raise UsageError(f"{used[0]}/{FOLDER} exists already; --force sets it aside")
    restrict_umask()
    switch_to_owner(config.data_dir)
    with closing(asyncio.new_event_loop()) as loop, ExitStack() as disks:
        for folder in folders:
            disks.enter_context(closing(FileDisk(folder, loop))).lock()
        for folder in used:
            set_zookeeper_aside(folder)
        try:
            if my_id is not None:
                Path(config.data_dir, "myid").write_text(f"{my_id}\n")
                sync(os.path.join(config.data_dir, "myid"))
            for folder in folders:
                os.mkdir(f"{folder}/{FOLDER}")
                Path(folder, INITIALIZE).touch()  # Apache's server looks for it in dataLogDir.
                sync(folder)
        except OSError as error:
            raise StorageError(f"{error.filename}: {describe_access_error(config.data_dir, error)}") from None
    kept = f"; the former data is in set-aside-N of {' and '.join(used)}" if used else ""
    return f"{config.data_dir}: the next start begins with an empty database{kept}"
