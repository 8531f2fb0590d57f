"""The interface through which the four-letter words, the admin server and the metrics read a member's state.

``admin.member_status`` implements :class:`MemberView`. Values are computed on demand, so a method may take time
proportional to the size of its result. While a member is not ``serving``, callers may use only the first group of
methods.

Times are in milliseconds: ``elapsed`` times on the environment's clock, and ``wall`` times since the Unix epoch.
"""

from collections.abc import Collection, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple, Protocol

from quorate import __version__, builds
from quorate.common.process_usage import ProcessUsage
from quorate.zookeeper.server.stats import ConnectionStats, ServerStats

# Clients parse this: kazoo reads the digits, and go-zookeeper the whole line, in the date format of 3.4 to 3.6.
VERSION = f"3.10.0-quorate-{__version__}-{builds.running()}, built on 11/23/2026 00:00 UTC"
"""The reported version: the ZooKeeper release that we are compatible with, followed by our own version and build."""


class Role(StrEnum):
    """A member's role, spelled as in the Mode line."""

    LEADER = "leader"
    FOLLOWER = "follower"
    OBSERVER = "observer"
    STANDALONE = "standalone"
    READ_ONLY = "read-only"
    LOOKING = "looking"


class Phase(StrEnum):
    """A member's phase in Zab (QuorumPeer.ZabState)."""

    ELECTION = "election"
    DISCOVERY = "discovery"
    SYNCHRONIZATION = "synchronization"
    BROADCAST = "broadcast"


class ConnectionInfo(NamedTuple):
    """One client connection."""

    address: tuple[str, int]
    session: int
    """The session id. It is 0 before the handshake, and for a four-letter word."""
    timeout: int
    """The session timeout."""
    established: int
    """The wall time at which the connection was established."""
    expires: int
    """The elapsed time at which the connection expires without further activity."""
    queued: int
    """The number of requests that have no reply yet."""
    reading: bool
    """False while reading is paused."""
    stats: ConnectionStats
    secure: bool = False
    """True for a connection to the TLS port."""


class LearnerInfo(NamedTuple):
    """One learner of a leader."""

    sid: int
    address: tuple[str, int]
    observer: bool
    synced: bool
    """True once it has acknowledged NEWLEADER."""
    established: int
    """The wall time at which the connection was established."""
    queued_packets: int
    queued_bytes: int
    packets_received: int
    packets_sent: int
    requests: int
    """The number of requests that it has forwarded."""
    last_zxid: int


class EnsembleMember(NamedTuple):
    """One configured server. Addresses are (host, port), and ``client`` is None if none is configured."""

    sid: int
    quorum: Sequence[tuple[str, int]]
    """More than one only with multiAddress.enabled, like ``election``."""
    election: Sequence[tuple[str, int]]
    client: tuple[str, int] | None
    observer: bool


class ConfigSummary(NamedTuple):
    """The effective settings, as conf prints them. An absent port is -1, times are in ms, and limits in ticks."""

    server_id: int
    client_port: int
    secure_client_port: int
    data_dir: str
    """The directory of the snapshots: dataDir/version-2."""
    data_log_dir: str
    tick_time: int
    max_client_cnxns: int
    min_session_timeout: int
    max_session_timeout: int
    client_port_listen_backlog: int
    init_limit: int
    sync_limit: int
    observer: bool
    initial: str
    """The text of the configuration file."""


class WatchSummary(NamedTuple):
    """The numbers that wchs prints."""

    connections: int
    paths: int
    watches: int


class ZxidDigest(NamedTuple):
    """The tree's digest after the transaction ``zxid``."""

    zxid: int
    version: int
    digest: int


class MemberView(Protocol):
    """A view of one member. It is read-only, except for the resets and the trace mask."""

    # ---- available while not serving

    @property
    def serving(self) -> bool:
        """Whether clients are being served. It is False during an election, except in read-only mode."""

    @property
    def role(self) -> Role: ...

    @property
    def phase(self) -> Phase | None:
        """The phase in Zab, or None for a standalone server."""

    @property
    def config(self) -> ConfigSummary: ...

    @property
    def stats(self) -> ServerStats: ...

    trace_mask: int
    """The value for gtmk and stmk, initially 306 as in Apache. It has no effect."""

    def elapsed_ms(self) -> int: ...

    def wall_ms(self) -> int: ...

    def uptime_ms(self) -> int:
        """Return the time since the member started."""

    def environment(self) -> Sequence[tuple[str, str]]:
        """Return the names and values for envi, without zookeeper.version."""

    def system_properties(self) -> Mapping[str, str]:
        """Return the settings of the configuration file as Java properties: zookeeper.<key>."""

    def process(self) -> ProcessUsage: ...

    # ---- the tree

    def last_zxid(self) -> int:
        """Return the zxid of the last applied transaction."""

    def node_count(self) -> int: ...

    def ephemerals_count(self) -> int: ...

    def data_size(self) -> int:
        """Return the approximate bytes of all paths and data."""

    def ephemerals(self) -> Mapping[int, Collection[str]]:
        """Return the ephemeral nodes of each session that has any."""

    def digests(self) -> Sequence[ZxidDigest]:
        """Return the digest log, oldest first."""

    def last_snapshot(self) -> tuple[int, int] | None:
        """Return the last snapshot's zxid and its time in seconds since the epoch, or None."""

    def data_dir_size(self) -> int:
        """Return the bytes of all snapshots."""

    def log_dir_size(self) -> int:
        """Return the bytes of all transaction logs."""

    # ---- watches

    def watch_count(self) -> int:
        """Return the number of watches of all kinds."""

    def watch_summary(self) -> WatchSummary:
        """Return the summary of the data watches (getData, exists and persistent ones), as Apache does."""

    def watches_by_session(self) -> Mapping[int, Collection[str]]:
        """Return the paths with data watches, by session."""

    def watches_by_path(self) -> Mapping[str, Collection[int]]:
        """Return the sessions with data watches, by path."""

    # ---- sessions and connections

    def sessions(self) -> Mapping[int, int]:
        """Return the timeout of every global session in the ensemble, by id."""

    def local_session_expiries(self) -> Mapping[int, Collection[int]] | None:
        """Return this member's local sessions by their elapsed expiry time, or None if they are not enabled."""

    def local_session_count(self) -> int: ...

    def session_expiries(self) -> Mapping[int, Collection[int]] | None:
        """Return the global sessions by their elapsed expiry time, or None on a learner, which does not track it."""

    def connections(self) -> Sequence[ConnectionInfo]: ...

    def connection_count(self) -> int: ...

    def outstanding_requests(self) -> int: ...

    def reset_connection_stats(self) -> None: ...

    # ---- the ensemble

    def ensemble(self) -> Sequence[EnsembleMember]:
        """Return the configured servers, sorted by sid. It is empty for a standalone server."""

    def myself(self) -> EnsembleMember | None:
        """Return this server, also while the configuration lacks it. It is None for a standalone server."""

    def membership(self) -> str:
        """Return the member list as servers exchange it: server.N lines and version=<hex>, without a final newline."""

    def leader(self) -> tuple[int, str] | None:
        """Return the leader's sid and host, or None if there is no leader or the server is standalone."""

    # ---- leader only

    def learners(self) -> Sequence[LearnerInfo]:
        """Return the connected learners, sorted by sid."""

    def leader_uptime_ms(self) -> int: ...

    def pending_syncs(self) -> int: ...

    def reset_observer_stats(self) -> None: ...
