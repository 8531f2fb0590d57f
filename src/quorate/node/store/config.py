"""The schema of ``node.toml``, the configuration file of ``quorate serve``.

A node is a member of the key-value store. Paths are relative to the file::

    [node]
    id = 1
    data_dir = "data/1"
    hosts = ["store.example"]       # host names that HTTP clients use, besides those in [[kv.members]]

    [kv]
    cluster = "orders"              # members of a cluster with another name are rejected
    cluster_key = "cluster.key"     # authenticates members to each other (``quorate member key``)

    [[kv.members]]                  # the members of the cluster, including this one
    id = 1
    peer = "10.0.0.1:7001"          # for the other members
    client = "10.0.0.1:7002"        # for clients of the store
    http = "10.0.0.1:7003"          # for the status and metrics

    [kv.listen]                     # bind addresses, if they differ from the advertised ones
    client = "0.0.0.0:7002"

    [tls]                           # applies to the peer, client and HTTP ports; without it they use plain text
    certificate = "node1.pem"       # PEM; lists the names and addresses by which this node is reached
    key = "node1.key"
    authority = "ca.pem"            # the CA that signed the certificates of members and clients
    client_certificates = "none"    # or "optional", "required"

New TLS files are reloaded without a restart.
"""

import os
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from quorate.common import toml
from quorate.common.address import split_host_port
from quorate.common.time_units import MILLISECOND
from quorate.common.toml import Table
from quorate.errors import ConfigError
from quorate.servers.consensus.paxos.members import Members, PaxosMember
from quorate.servers.consensus.paxos.settings import ELECTION_TIMEOUT, default_heartbeat
from quorate.servers.kv.protocol.wire import ADDRESS_NAMES
from quorate.servers.kv.server.retention import HISTORY_BYTES

CLIENT_CERTIFICATES: Final = ("none", "optional", "required")


class TlsConfig(NamedTuple):
    """The ``[tls]`` table. The first three fields are paths of PEM files."""

    certificate: str
    key: str
    authority: str
    client_certificates: str
    """One of ``CLIENT_CERTIFICATES``."""


class KvConfig(NamedTuple):
    """The settings of a member of the key-value store."""

    file: str
    sid: int
    data_dir: str
    members: Members
    cluster: str = "quorate"
    cluster_key: str = ""
    """The path of the key file, or empty if the cluster has no key."""
    allow_unauthenticated_peers: bool = False
    """Whether the peer port may be off loopback with neither a key nor TLS."""
    accept_quorum: int = 0
    heartbeat_ms: int = 0
    """The interval between heartbeats, or 0 to derive it from the election timeout."""
    election_timeout_ms: int = ELECTION_TIMEOUT // MILLISECOND
    lease_ms: int = 0
    clock_error_ppm: int = 1000
    snapshot_mib: int = 64
    journal_segment_mib: int = 64
    history: int = 10_000
    """The number of revisions that are kept for historical reads and watches."""
    history_mib: int = HISTORY_BYTES >> 20
    """The size limit for the replaced and deleted values of those revisions. Above it, half of them are discarded."""
    listen: Mapping[str, str] = {}
    tls: TlsConfig | None = None
    hosts: Sequence[str] = ()
    """The host names by which clients reach the node over HTTP, besides those in ``members``."""
    directory: str = ""
    """The id of the data directory. This field and the following ones do not come from the file."""
    joining: bool = False
    """Whether the member may only join an existing cluster, and never begin a new one."""
    moved: bool = False
    """Whether the addresses in ``members`` have priority over those in the log."""
    rejoin: str = ""
    """The command that sets the member's history aside, for messages."""
    add: str = ""
    """The sentence that tells how to add the member."""
    recover: str = ""
    """The sentence that tells what to do if most members have lost their data."""

    @property
    def myself(self) -> PaxosMember:
        """This node's entry in ``members``."""
        return next(member for member in self.members if member.sid == self.sid)

    def address(self, name: str) -> tuple[str, int]:
        """Return the bind address of the port ``name``: "peer", "client" or "http"."""
        return split_host_port(self.listen.get(name) or self.myself.addresses[name])


def load(file: str) -> KvConfig:
    """Read and validate a ``node.toml``.

    Raises:
        ConfigError: The file is unreadable or invalid. The message names the file and the key.
    """
    top = toml.read(file)
    node = top.table("node")
    hosts = node.texts("hosts", [])
    kv_table = top.table("kv")
    tls = _tls(top.table("tls")) if top.has("tls") else None
    top.reject_unknown_keys()

    sid = node.number("id", 1, 0xFFFF)
    data_dir = _path(node, "data_dir")
    node.reject_unknown_keys()

    return _kv(kv_table, sid, data_dir, tls)._replace(hosts=hosts)


def _path(table: Table, key: str) -> str:
    """Return the path in ``key``, resolved against the directory of the configuration file."""
    return os.path.join(os.path.dirname(os.path.abspath(table.file)), table.text(key))


def _tls(table: Table) -> TlsConfig:
    config = TlsConfig(
        _path(table, "certificate"),
        _path(table, "key"),
        _path(table, "authority"),
        table.one_of("client_certificates", CLIENT_CERTIFICATES, "none"),
    )
    table.reject_unknown_keys()
    return config


def _kv(table: Table, sid: int, data_dir: str, tls: TlsConfig | None) -> KvConfig:
    members = tuple(sorted(map(_member, table.tables("members")), key=lambda member: member.sid))
    sids = [member.sid for member in members]
    if len(set(sids)) != len(sids):
        raise ConfigError(f"kv.members: two members have the same id (ids: {sids})", table.file)
    if sid not in sids:
        raise ConfigError(f"node.id: {sid} is not listed in kv.members ({sids})", table.file)
    default = KvConfig(table.file, sid, data_dir, members)
    accept_quorum = table.number("accept_quorum", 0, len(sids), 0)
    election = table.number("election_timeout_ms", 10, 600_000, default.election_timeout_ms)
    lease = table.number("lease_ms", 0, election, 0)
    usual = default_heartbeat(election * MILLISECOND, lease * MILLISECOND) // MILLISECOND
    heartbeat = table.number("heartbeat_ms", 1, 60_000, usual)
    if election < 3 * heartbeat:
        raise ConfigError(
            f"kv.election_timeout_ms: {election} is too short for a heartbeat every {heartbeat} ms, "
            "expected at least 3 times that",
            table.file,
        )
    config = KvConfig(
        table.file,
        sid,
        data_dir,
        members,
        cluster=table.text("cluster", default.cluster),
        cluster_key=_path(table, "cluster_key") if table.has("cluster_key") else "",
        allow_unauthenticated_peers=table.boolean("allow_unauthenticated_peers", False),
        accept_quorum=accept_quorum,
        heartbeat_ms=heartbeat,
        election_timeout_ms=election,
        lease_ms=lease,
        clock_error_ppm=table.number("clock_error_ppm", 0, 500_000, default.clock_error_ppm),
        snapshot_mib=table.number("snapshot_mib", 1, 1 << 16, default.snapshot_mib),
        journal_segment_mib=table.number("journal_segment_mib", 1, 1024, default.journal_segment_mib),
        history=table.number("history", 0, 1 << 40, default.history),
        history_mib=table.number("history_mib", 1, 1 << 20, default.history_mib),
        listen=_listen(table.table("listen")) if table.has("listen") else {},
        tls=tls,
    )
    table.reject_unknown_keys()
    return config


def _member(table: Table) -> PaxosMember:
    sid = table.number("id", 1, 0xFFFF)
    addresses = {name: table.address(name) for name in ADDRESS_NAMES}
    table.reject_unknown_keys()
    return PaxosMember(sid, addresses)


def _listen(table: Table) -> dict[str, str]:
    addresses = {name: table.address(name) for name in ADDRESS_NAMES if table.has(name)}
    table.reject_unknown_keys()
    return addresses
