"""The types with which ``admin.member_status`` reports a member's state.

Times are in milliseconds: ``elapsed`` times on the environment's clock, and ``wall`` times since the Unix epoch.
"""

from enum import StrEnum
from typing import NamedTuple

from quorate import __version__, builds
from quorate.servers.zookeeper.server.stats import ConnectionStats

# Clients parse this string. kazoo reads the digits. go-zookeeper reads the whole line, and expects the date format of
# 3.4 to 3.6.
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
