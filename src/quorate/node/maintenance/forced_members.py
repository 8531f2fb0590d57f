"""Lets a stopped ZooKeeper member start with a smaller member list than the stored one (``quorate member force``)."""

import asyncio
import os
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial

from quorate.common.disk import Done
from quorate.errors import StorageError, UsageError
from quorate.node.maintenance.restore import first_running
from quorate.node.zookeeper.process import open_dynamic_files
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import restrict_umask, switch_to_owner
from quorate.servers.consensus.zab.configuration import Configuration
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence.member_list_file import MemberListFile, ServedList
from quorate.servers.zookeeper.persistence.recovery import Recovery
from quorate.servers.zookeeper.persistence.txn_log import FOLDER
from quorate.servers.zookeeper.server.membership import MembershipGuard, published_list, used_lists


def force(config: MemberConfig) -> str:
    """Accept the configured list, and return a one-line summary. An interrupted run can be repeated.

    Raises:
        UsageError: The member has no data, or it or a removed voter is running.
        QuorateError: The data cannot be read or written.
    """
    if not os.path.isdir(os.path.join(config.data_dir, FOLDER)):
        raise UsageError(f"{config.data_dir} has no folder {FOLDER}, expected the data of a member")
    restrict_umask()
    switch_to_owner(config.data_dir)
    with closing(asyncio.new_event_loop()) as loop, ExitStack() as stack:
        folders = (config.data_log_dir, config.data_dir)
        log_disk, data_disk = [stack.enter_context(closing(FileDisk(folder, loop))) for folder in folders]
        data_disk.lock()
        log_prefix, data_prefix = [os.path.join(folder, "") for folder in folders]
        found = Recovery(log_disk, data_disk, log_prefix, data_prefix, config.trust_empty_snapshot)
        file = MemberListFile(data_disk, data_prefix)
        # The log may contain an unfinished reconfig, which the next leader commits. Use the version of that reconfig,
        # so that the forced list replaces its member list.
        forced = config.ensemble.with_version((config.pending or config.ensemble).version)
        if config.standalone:
            forced = Configuration()
        else:
            guard = MembershipGuard(replace(config, ensemble=forced, pending=None))
            guard.check_data_folder(config.data_dir, published_list(found.tree), found.tail)
        before = [*used_lists(file.read(), found)[-1:], *filter(None, [config.pending])]
        _require_stopped(before, {config.my_id, *forced.voters})
        if config.pending is not None:
            assert config.myself is not None
            files, disk = open_dynamic_files(config, data_disk, loop)
            if disk is not None:
                stack.callback(disk.close)
            loop.run_until_complete(_written(partial(files.store, forced, None, config.myself)))
        loop.run_until_complete(_written(partial(file.store, ServedList(forced, found.current_epoch))))
    role = "as a standalone server" if config.standalone else f"with {forced}"
    return (
        f"{config.data_dir}: the member starts {role}, after zxid {found.last_zxid:#x};"
        " the removed members must never start with their data again"
    )


def _require_stopped(lists: list[Configuration], kept: set[int]) -> None:
    """Raise UsageError if a voter of these lists runs, other than those in ``kept``."""
    removed = {server for listed in lists for server in listed.participants if server.id not in kept}
    for server in sorted(removed, key=lambda server: server.id):
        if address := first_running(server.election_addresses):
            raise UsageError(
                f"member {server.id} runs at {address}, and could form a second ensemble;"
                " restore its server.N line, or stop it for good"
            )


async def _written(write: Callable[[Done], None]) -> None:
    result: asyncio.Future[StorageError | None] = asyncio.get_running_loop().create_future()
    write(result.set_result)
    if error := await result:
        raise error
