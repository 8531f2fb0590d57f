"""The typed contents of sentinel.conf: the settings and the saved state.

``file`` reads and rewrites the file. The monitor updates these values at run time, and then has them saved. Strings
hold non-UTF-8 bytes as surrogates, and ``encode("utf-8", "surrogateescape")`` restores them. Times are in milliseconds.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.agreement_state import AgreementState
from quorate.servers.sentinel.timings import DOWN_AFTER, FAILOVER_TIMEOUT

PORT = 26379
PARALLEL_SYNCS = 1
STRICT_USER = "quorate-sentinel"
"""The auth-user of a strict master. A new leader closes this user's connections, so all sentinels must share it."""


class Address(NamedTuple):
    """A host and a port. The host is an IP address (IPv6 without brackets), or a name with ``resolve_hostnames``."""

    host: str
    port: int


class KnownSentinel(NamedTuple):
    """Another sentinel of the same master."""

    host: str
    port: int
    run_id: str
    """The id, as ``identifiers.is_run_id`` defines it."""


@dataclass(slots=True)
class MasterConfig:
    """One ``sentinel monitor`` line, and all directives for that master."""

    name: str
    host: str
    port: int
    quorum: int

    down_after_ms: int = DOWN_AFTER // MILLISECOND
    failover_timeout_ms: int = FAILOVER_TIMEOUT // MILLISECOND
    parallel_syncs: int = PARALLEL_SYNCS
    auth_user: str | None = None
    auth_pass: str | None = None
    notification_script: str | None = None
    client_reconfig_script: str | None = None
    renamed_commands: dict[str, str] = field(default_factory=dict)
    """The name that the servers use for a command, by its standard name in lower case."""
    reboot_down_after_ms: int = 0
    """The master-reboot-down-after-period. With 0, a rebooted master keeps its role."""

    strict: bool = False
    """True in strict mode (``sentinel consistency strict NAME``), which loses no confirmed write."""
    protect_data: bool = False
    """True if the sentinel waits for the operator rather than recover in a way that may destroy all data."""
    forget_replicas_after_ms: int = 0
    """The downtime after which a replica is removed, unless the master lists it. 0 means never, as in Redis."""
    forget_sentinels_after_ms: int = 0
    """The time after which a silent sentinel is removed. 0 means never, as in Redis."""

    config_epoch: int = 0
    leader_epoch: int = 0
    """The last epoch in which this sentinel voted.

    The candidate is not saved, because the sentinel never votes again in that epoch.
    """
    replicas: list[Address] = field(default_factory=list)
    sentinels: list[KnownSentinel] = field(default_factory=list)
    agreement: AgreementState | None = None
    """This sentinel's state as a voter of a strict master."""

    def check_strict(self) -> None:
        """Raise ValueError unless these settings allow strict mode."""
        if self.auth_user != STRICT_USER or not self.auth_pass:
            raise ValueError(
                f"strict mode needs 'auth-user {STRICT_USER}' and an auth-pass for {self.name}, and servers that are "
                "set up for it (see 'Strict mode' in the Sentinel guide)"
            )


@dataclass(slots=True)
class TlsConfig:
    """The tls-* directives. Paths are as written in the file, relative to ``SentinelConfig.directory``."""

    port: int = 0
    """The TLS port, or 0 for none."""
    replication: bool = False
    """True if links to Redis servers and other sentinels use TLS (tls-replication)."""
    cert_file: str = ""
    key_file: str = ""
    key_file_pass: str = ""
    client_cert_file: str = ""
    client_key_file: str = ""
    client_key_file_pass: str = ""
    ca_cert_file: str = ""
    ca_cert_dir: str = ""
    auth_clients: str = "yes"
    """Whether clients must present a certificate: yes, no or optional."""
    protocols: str = ""
    ciphers: str = ""
    prefer_server_ciphers: bool = False


@dataclass(slots=True)
class SentinelConfig:
    """The configuration of one sentinel: the general Redis directives, then the global ``sentinel`` directives."""

    port: int = PORT
    """The plaintext port, or 0 for none."""
    bind: tuple[str, ...] = ("*", "-::*")
    """The addresses to listen on. One that starts with ``-`` is optional: the machine need not have it."""
    protected_mode: bool = False
    """Protected mode is off by default, as in Redis Sentinel."""
    directory: str = ""
    """The working directory (``dir``). If it is empty, the process stays where it was started."""
    logfile: str = ""
    """The log file. If it is empty, the log goes to standard output."""
    loglevel: str = "notice"
    """One of debug, verbose, notice, warning and nothing."""
    syslog: bool = False
    syslog_ident: str = "redis"
    syslog_facility: str = "local0"
    daemonize: bool = False
    pidfile: str = ""
    requirepass: str = ""
    users: dict[str, list[str]] = field(default_factory=dict)
    """The ``user`` lines: the rules of each user, as ACL SETUSER takes them."""
    aclfile: str = ""
    """The ACL file, which is used instead of ``users``."""
    acllog_max_len: int = 128
    acl_pubsub_default: str = "resetchannels"
    timeout_s: int = 0
    """The seconds after which an idle client is closed. 0 means never."""
    tcp_backlog: int = 511
    max_clients: int = 10_000
    tls: TlsConfig = field(default_factory=TlsConfig)

    my_id: str = ""
    """The sentinel's id (40 characters). If the file has none, the process generates one before the monitor starts."""
    current_epoch: int = 0
    announce_ip: str = ""
    announce_port: int = 0
    resolve_hostnames: bool = False
    announce_hostnames: bool = False
    sentinel_user: str = ""
    """The user name for authenticating to other sentinels."""
    sentinel_pass: str = ""
    deny_scripts_reconfig: bool = True
    state_config_file: str = ""
    """The file that holds the state instead of sentinel.conf."""
    metrics_port: int = 0
    """The port that serves ``/metrics`` to Prometheus, or 0 for none."""
    safeguards: bool = True
    """Enables the safeguards against lost writes (tests/servers/compat/safeguards.md).

    Without them, a failover loses the same writes as with Redis Sentinel.
    """

    masters: dict[str, MasterConfig] = field(default_factory=dict)
    """The masters by name, in the order of the file."""
    warnings: list[str] = field(default_factory=list)
    """The warnings about the file. They do not prevent the sentinel from starting."""

    def guards(self, master: MasterConfig) -> bool:
        """Return whether the safeguards apply to a master. Strict mode and ``protect-data`` depend on them."""
        return self.safeguards or master.strict or master.protect_data
