"""Recovers a cluster that has lost its quorum, from Consul's ``raft/peers.json``.

The listed servers wait for one another before they start their stores. The server with the most up-to-date log writes
that log as the snapshot of a new cluster, and ``server_membership`` makes the others join that cluster. The old files
are not modified, so after a crash these steps are simply repeated. A server removes ``peers.json`` after it has stored
its new state, and before its store starts. So if a server has the new state but has never served with it, any
``peers.json`` is left over from a completed recovery.

A recovery can lose writes, including one that gave a lock to another holder. It therefore ends all sessions, and
advances the revisions and lock indexes. Client agents cannot tell an old cluster from the new one, so the new one
records its ancestors. A voter of an ancestor that was left out of the recovery stops when it sees the new cluster.
"""

import json
import logging
import os
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from typing import Final

from quorate.common.address import is_host_port, join_host_port
from quorate.common.disk import Disk, Remove, Sync, Write
from quorate.common.environment import Environment
from quorate.errors import StorageError, UsageError
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.memory_disk import MemoryDisk, OpenDisk
from quorate.servers.consensus import superblock
from quorate.servers.consensus.paxos import offline, snapshots
from quorate.servers.consensus.paxos.journal import GroupLog, Journal
from quorate.servers.consensus.terms import Term
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.server.server_membership import ServerMembership
from quorate.servers.consul.server.state import STORE, State, Status, Voter
from quorate.servers.kv.store.backup import renew
from quorate.servers.kv.store.snapshot import Restorer, snapshot

log = logging.getLogger(__name__)

RAFT: Final = "raft"
"""The directory in ``data_dir``."""
PEERS: Final = "peers.json"
_OVERRIDE: Final = "or stop them and restart this server"
_INFO: Final = "peers.info"
_INFO_TEXT: Final = b"""\
If half of the servers or more are lost for good, stop the others, and give each the same file peers.json in this
directory. It lists them with the ID in their file node-id and the address of their server port:

    [{"id": "adf4238a-882b-9ddc-4a9d-5b6758e4159e", "address": "10.1.0.1:8300"}]

Then start them. They continue with the best of their logs, and remove peers.json. Writes that only the lost servers
had are gone, and all sessions end.
"""


class Recovery:
    """Carries out the ``peers.json`` that a server finds when it starts. Raises UsageError or StorageError.

    Args:
        env: The clock.
        config: The agent's settings.
        open_disk: Opens a directory.
        disk: The server's directory.
        folder: The path of ``disk``.
        stored: The server's state, or None.
        failed: Called with the reason if a disk fails.

    Attributes:
        pending: True while the file exists. The store must not start until then.
    """

    def __init__(
        self,
        env: Environment,
        config: AgentConfig,
        open_disk: OpenDisk,
        disk: Disk,
        folder: str,
        stored: State | None,
        failed: Callable[[str], None],
    ) -> None:
        self._env, self._open_disk, self._disk, self._folder, self._failed = env, open_disk, disk, folder, failed
        self._raft = os.path.join(config.data_dir, RAFT)
        self._stored = stored = stored or State("")
        self._rank: tuple[int, ...] = ()
        self._writing: FileDisk | MemoryDisk | None = None
        self._founding = False
        self._seen: dict[str, Status] = {}
        """The last status from each address. It is kept when a server goes silent, which may be due to a partition."""
        with closing(open_disk(self._raft)) as raft:
            if not raft.exists(_INFO):
                raft.make_folder("")
                raft.submit([Write(_INFO, 0, [_INFO_TEXT])], lambda error: None)
            self.pending = raft.exists(PEERS)
            if not self.pending:
                return
            self._others = _other_addresses(raft.read(PEERS), f"{self._raft}/{PEERS}", config)
        is_left_over = stored.ancestors and not stored.served
        if stored.id and not is_left_over and disk.exists(f"{stored.id}/{STORE}"):
            found, end, _, _ = self._read()
            self._rank = (len(stored.ancestors), found.accepted, end) if end else ()
        if not self._rank:
            log.warning("ignoring %s/%s: this server has no data to recover", self._raft, PEERS)

    def rank(self, state: State) -> tuple[int, ...]:
        """Return the rank of this server's log, for ``Status.recovering``. The best log has the highest rank."""
        return self._rank if state.id == self._stored.id else ()

    def step(self, membership: ServerMembership) -> None:
        """Take the next step, if it is due. Call this regularly. Raises StorageError."""
        if not self.pending or self._writing is not None:
            return
        if not self.rank(membership.state):
            self._writing = self._open_disk(self._raft)
            self._writing.submit([Remove(PEERS), Sync("")], partial(self._written, self._removed))
            return
        own, discovery = membership.status(), membership.discovery
        statuses = {status.contact.address: status for status in discovery.statuses()}
        origin, is_best = (*own.state.ancestors, own.state.cluster)[0], not self._founding
        for address in self._others:
            discovery.add(address)
            other = statuses.get(address)
            if other is not None and other.recovering and origin in (*other.state.ancestors, other.state.cluster):
                is_best &= (own.recovering, own.contact.id) > (other.recovering, other.contact.id)
            elif other is None or other.recovering or other.state.served or own.state.cluster in other.state.ancestors:
                discovery.warn(f"{PEERS}: waiting for the server at {address} to start with that file and its data")
                is_best = False
        self._seen |= {status.contact.address: status for status in membership.statuses().values()}
        if names := _quorum_among(membership.statuses().values()):
            discovery.warn(f"{PEERS}: not recovering, because {names} still form a quorum; remove it, {_OVERRIDE}")
        elif is_best and (names := _ahead_of(self._rank[-1], self._seen.values())):
            discovery.warn(f"{PEERS}: not recovering, because {names} have later writes; list them, {_OVERRIDE}")
        elif is_best and discovery.tried:
            self._found(membership)

    def stop(self) -> None:
        """Close the directory that is being written."""
        if self._writing is not None:
            self._writing.close()
            self._writing = None

    def _read(self) -> tuple[GroupLog, int, Restorer, list[bytes]]:
        """Return the server's journal, its last index, its snapshot, and the commands after that."""
        path, restorer = os.path.join(self._folder, self._stored.id, STORE, ""), Restorer()
        with closing(self._open_disk(path[:-1])) as disk:
            found, _ = Journal(disk, folder=path).recover(superblock.read(disk, self._stored.store_id, path))
            history, _, commands = offline.read(disk, found, restorer, path)
        return found, history.end, restorer, commands

    def _found(self, membership: ServerMembership) -> None:
        env, self._founding = self._env, True
        _, end, restorer, commands = self._read()
        log.warning("%s: recovering the cluster from this server's log, which ends at entry %d", PEERS, end)
        for command in commands:
            restorer.machine.apply(command)
        renew(restorer.machine, env.wall_ms())
        founder = Voter(env.secret(8).hex(), 1)
        terms = (Term(1, int.from_bytes(env.secret(8)), 0, 0, (founder.store_id,)),)
        self._disk.make_folder(f"{founder.id}/{STORE}")
        disk = self._writing = self._open_disk(os.path.join(self._folder, founder.id, STORE))
        disk.make_folder(snapshots.FOLDER)
        done = partial(self._written, partial(membership.found_successor, founder))
        members, pieces = (founder.store_member(),), snapshot(restorer.machine)
        snapshots.Writer(env, disk, end, members, pieces, tuple, done, terms=terms)

    def _written(self, then: Callable[[], None], error: StorageError | None) -> None:
        self.stop()
        if error is None:
            then()
        else:
            self._failed(str(error))

    def _removed(self) -> None:
        self.pending = False


def _quorum_among(statuses: Iterable[Status]) -> str | None:
    """Return the names of the servers that form a quorum without a recovery, or None."""
    running = {one.state.id: one for one in statuses if not one.recovering and not one.state.removed}
    for state in [one.state for one in running.values()]:
        names = sorted(running[voter.id].contact.name for voter in state.voters if voter.id in running)
        if len(names) > len(state.voters) // 2:
            return ", ".join(names)
    return None


def _ahead_of(end: int, statuses: Iterable[Status]) -> str | None:
    """Return the names of the servers that have applied entries after ``end``, or None."""
    return ", ".join(sorted(one.contact.name for one in statuses if one.state.served and one.applied > end)) or None


def _other_addresses(data: bytes, path: str, config: AgentConfig) -> list[str]:
    """Return the addresses in the file, without this server's. Raises UsageError."""
    own = join_host_port(config.advertise_addr, config.server_port)
    try:
        # Raft protocol 2 lists only addresses.
        entries = [{"address": one} if isinstance(one, str) else one for one in json.loads(data)]
        if not all(is_host_port(one["address"]) for one in entries):
            raise ValueError("an address is not host:port")
        others = [one["address"] for one in entries if one["address"] != own and one.get("id") != config.node_id]
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise UsageError(f'{path}: {error}; expected [{{"id": "NODE-ID", "address": "IP:PORT"}}, …]') from None
    if len(others) == len(entries):
        raise UsageError(f"{path}: this server is not listed; expected the id {config.node_id} or the address {own}")
    return others
