"""Makes a stopped Kafka controller the only voter of its quorum (``quorate member force``).

It writes a snapshot of everything that the controller has accepted. The snapshot ends with a new leader term, so any
controller that has committed more entries has a conflicting history (``consensus.terms``).
"""

import asyncio
import os
import time
from contextlib import closing

from quorate.errors import StorageError, UsageError
from quorate.node.kafka.directories import survey
from quorate.node.kafka.export_state import require_no_export
from quorate.node.maintenance.rejoin import stopped_kafka
from quorate.node.maintenance.restore import first_running
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.consensus import superblock
from quorate.servers.consensus.paxos import offline, snapshots
from quorate.servers.consensus.paxos.journal import Journal
from quorate.servers.consensus.paxos.members import PEER, PaxosMember
from quorate.servers.consensus.terms import Term, appended
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.controller.node_ids import node_of, sid_of
from quorate.servers.kafka.controller.service import replay_entry
from quorate.servers.kafka.log.meta_properties import MetaProperties
from quorate.servers.kafka.metadata.snapshot import SnapshotLoader, snapshot
from quorate.servers.kafka.quorum.host import address_of, host_settings
from quorate.servers.kafka.quorum.member import FOLDER


def force_controller(file: str | None) -> str:
    """Make the controller the only voter, and return a one-line summary. An interrupted run can be repeated.

    Raises:
        UsageError: The controller has no metadata, or it or another voter is running.
        QuorateError: The metadata cannot be read or written.
    """
    with stopped_kafka(file, "controller") as config:
        require_no_export(config.metadata_dir)
        if not os.path.isdir(f"{config.metadata_dir}/{FOLDER}"):
            raise _no_metadata(config)
        return asyncio.run(_force(config, survey(config).identities[config.metadata_dir]))


async def _force(config: ServerConfig, identity: MetaProperties) -> str:
    loop, folder, sid = asyncio.get_running_loop(), f"{config.metadata_dir}/{FOLDER}", sid_of(config.node_id)
    with closing(AsyncioEnvironment(loop)) as env, closing(FileDisk(folder, loop)) as disk:
        found = Journal(disk, folder=f"{folder}/").recover(superblock.read(disk, sid, f"{folder}/"))[0]
        loader = SnapshotLoader(identity.cluster_id)
        history, voters, commands = offline.read(disk, found, loader, f"{folder}/")
        for command in commands:
            replay_entry(loader.image, command)
        if loader.image.offset < 0:
            raise _no_metadata(config)
        own = host_settings(config, identity.cluster_id, folder, identity.directory_id).announcement(found.id)
        _require_stopped(own, voters)
        index = history.end + 1
        terms = appended(history.terms, Term(index, int.from_bytes(env.secret(8)), 0, time.time_ns() // 10**6, (sid,)))
        written: asyncio.Future[StorageError | None] = loop.create_future()
        snapshots.Writer(env, disk, index, (own,), snapshot(loader.image), tuple, written.set_result, terms=terms)
        if error := await written:
            raise error
    return (
        f"{folder}: controller {config.node_id} starts as the only voter, after offset {loader.image.offset};"
        " the lost controllers must never start with their metadata again"
    )


def _no_metadata(config: ServerConfig) -> UsageError:
    return UsageError(f"{config.metadata_dir}: this controller has no metadata; run the command on one that has")


def _require_stopped(own: PaxosMember, voters: tuple[PaxosMember, ...]) -> None:
    """Raise UsageError if another voter is running.

    The check is skipped if this controller's address differs from the stored one. Its data is then a copy, and the
    other voters belong to the cluster from which it was copied.
    """
    if any(voter.sid == own.sid and voter.addresses[PEER] != own.addresses[PEER] for voter in voters):
        return
    for voter in voters:
        if voter.sid != own.sid and (address := first_running([address_of(voter)])):
            raise UsageError(
                f"controller {node_of(voter.sid)} runs at {address}, and could join a second quorum: stop it first"
            )
