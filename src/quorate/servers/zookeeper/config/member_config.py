"""The typed configuration of one member, which ``parser`` reads from Apache ZooKeeper's zoo.cfg.

Times are in milliseconds unless the name says ticks, and sizes are in bytes. The defaults are those of Apache ZooKeeper
3.10 (QuorumPeerConfig.java and the server's system properties).
"""

from dataclasses import dataclass, field

from quorate.common.security.tls_settings import REQUIRED, TlsSettings
from quorate.servers.consensus.zab.configuration import WILDCARD, Address, Configuration, ServerSpec
from quorate.servers.zookeeper.config.request_settings import RequestSettings
from quorate.servers.zookeeper.persistence.compression import PLAIN

_DEFAULT_ADMIN_ADDRESS = Address(WILDCARD, 8080)


@dataclass(slots=True)
class MemberConfig(RequestSettings):
    """The whole configuration of one member."""

    file: str
    data_dir: str = ""
    data_log_dir: str = ""
    """The directory of the transaction log, by default ``data_dir``."""
    create_folders: bool = True
    """datadir.autocreate: whether a start creates a missing ``version-2``."""
    create_database: bool = True
    """db.autocreate: whether a member with an empty database may vote even if the file ``initialize`` is missing."""
    my_id: int = 1
    """The id in ``dataDir/myid``. A standalone server without that file uses the only listed server's id, or 1."""

    tick_time: int = 3000
    init_limit_ticks: int = 0
    sync_limit_ticks: int = 0
    connect_to_leader_limit_ticks: int = 0
    """connectToLearnerMasterLimit. As in Apache, 0 means ``init_limit_ticks``."""
    ensemble: Configuration = field(default_factory=Configuration)
    """The active configuration at the start. A standalone server ignores it."""
    ensemble_file: str = ""
    """The dynamic file that holds ``ensemble``, or empty if ``file`` does."""
    overridden: Configuration | None = None
    """The configured member list, if ``ensemble`` is a newer list from ``data_dir`` instead."""
    pending: Configuration | None = None
    """The configuration of a reconfig that was not finished when the member stopped."""
    unlisted: ServerSpec | None = None
    """This member's own ``server.N`` line, if ``ensemble`` lacks it."""
    reconfig_enabled: bool = False
    multi_address: bool = False
    """Whether a member may have several quorum and election addresses."""
    standalone_enabled: bool = True
    quorum_listen_on_all_ips: bool = False
    election_port_bind_retries: int = 3
    """The number of retries to bind the election port before a starting member exits; 0 means no limit."""

    client_address: Address | None = None
    secure_address: Address | None = None
    """The TLS client port. ``secure`` has its settings."""
    secure: TlsSettings | None = None
    port_unification: bool = False
    """Whether ``client_address`` also accepts TLS clients."""
    ssl_quorum: bool = False
    """Whether members connect to each other with TLS. ``members_tls`` has the settings."""
    quorum_port_unification: bool = False
    """Whether the member ports accept connections both with and without TLS."""
    members_tls: TlsSettings | None = None
    client_port_listen_backlog: int = -1
    """The listen backlog; -1 means the environment's default."""
    max_client_connections: int = 60
    """The limit per client address; 0 or less means no limit."""
    min_session_timeout: int = -1
    max_session_timeout: int = -1
    read_only_mode_enabled: bool = False
    """As in Apache, a standalone server ignores this and ``local_sessions``."""
    global_outstanding_limit: int = 1000
    leader_serves: bool = True
    four_letter_words: frozenset[str] = frozenset(("srvr",))

    snap_count: int = 100_000
    snap_size_limit: int | None = None
    """The bytes of log after which a snapshot is taken. With 0 or less, only ``snap_count`` applies.

    With None, the limit depends on the size of the tree.
    """
    trust_empty_snapshot: bool = False
    """Whether a log without a snapshot is replayed. An upgrade from 3.4 needs this."""
    snapshot_compression: str = PLAIN
    """The compression of new snapshots, as a constant of ``zookeeper.persistence.compression``."""
    preallocate: int = 65_536 * 1024
    """The bytes by which a log file grows."""
    purge_snapshots_kept: int = 3
    purge_interval: int = 0
    """The interval of autopurge; 0 disables it."""
    commit_log_count: int = 500
    force_sync: bool = True
    fsync_warning_threshold: int = 1000

    container_check_interval: int = 60_000

    admin_enabled: bool = False
    admin_snapshot: bool = True
    admin_restore: bool = True
    admin_rate_limit: int | None = None
    """The minimum interval between two snapshot commands or two restore commands. None means their defaults."""
    admin_address: Address = _DEFAULT_ADMIN_ADDRESS
    admin_https: bool = False
    """Whether the admin server accepts only HTTPS, using ``members_tls``."""
    admin_port_unification: bool = False
    """Whether the admin server accepts both HTTP and HTTPS."""
    admin_client_auth: bool = False
    """Whether HTTPS clients of the admin server need a certificate."""
    admin_command_url: str = "/commands"
    admin_idle_timeout: int = 30_000
    """The idle timeout of admin connections; 0 or less means no limit."""
    metrics_address: Address | None = None
    """The address of the Prometheus endpoint, or None unless metricsProvider.className enables it."""

    warnings: list[str] = field(default_factory=list)

    @property
    def standalone(self) -> bool:
        """Whether the member runs alone, without elections (the opposite of QuorumPeerConfig.isDistributed).

        If a reconfig has left only one voter, that voter is not standalone, because its ensemble may have grown again.
        """
        count = len(self.ensemble.participants)
        alone = self.standalone_enabled and not (self.reconfig_enabled and self.ensemble.version)
        return count == 0 or (count == 1 and alone)

    @property
    def voter(self) -> bool:
        """Whether a quorum of the active or the pending configuration may rely on this member."""
        voters = self.ensemble.voters + (() if self.pending is None else self.pending.voters)
        return not self.standalone and self.my_id in voters

    @property
    def clients_authenticate(self) -> bool:
        """Whether every client must log in, or show a certificate."""
        certified = self.secure is not None and self.secure.client_certificates == REQUIRED
        return bool(self.logins.required - {"ip"}) or (certified and self.client_address is None)

    @property
    def myself(self) -> ServerSpec | None:
        """This member's ``server.N`` line at the start, or None for a standalone server without one."""
        return self.ensemble.server(self.my_id) or self.unlisted
