"""What a sentinel is told, and what it must remember: everything that its sentinel.conf says, as typed values.

``file`` reads the file and writes it again. The monitor changes these values while it runs and then has them saved. Texts hold bytes that are no UTF-8 as
``surrogateescape`` does; ``encode("utf-8", "surrogateescape")`` gives them back. Times are milliseconds.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

PORT = 26379
DOWN_AFTER_MS = 30_000
FAILOVER_TIMEOUT_MS = 180_000
PARALLEL_SYNCS = 1


class Address(NamedTuple):
    """A host (address, or a name where ``resolve_hostnames`` allows it; IPv6 without brackets) and a port."""

    host: str
    port: int


class KnownSentinel(NamedTuple):
    """Another sentinel of the same master."""

    host: str
    port: int
    run_id: str
    """40 hexadecimal digits."""


@dataclass(slots=True)
class MasterConfig:
    """One ``sentinel monitor`` line and all that belongs to it."""

    name: str
    host: str
    port: int
    quorum: int

    down_after_ms: int = DOWN_AFTER_MS
    failover_timeout_ms: int = FAILOVER_TIMEOUT_MS
    parallel_syncs: int = PARALLEL_SYNCS
    auth_user: str | None = None
    auth_pass: str | None = None
    notification_script: str | None = None
    client_reconfig_script: str | None = None
    renamed_commands: dict[str, str] = field(default_factory=dict)
    """Name that the servers have for a command, by its usual name in lower case."""
    reboot_down_after_ms: int = 0
    """master-reboot-down-after-period; 0 = a rebooted master keeps its role."""

    strict: bool = False
    """``sentinel consistency strict NAME``: a failover loses nothing that WAIT acknowledged, or does not take place."""
    forget_replicas_after_ms: int = 0
    """A replica that was down so long, and that the master does not list, is forgotten; 0 = never, as in the original."""
    forget_sentinels_after_ms: int = 0
    """A sentinel that was silent so long is forgotten; 0 = never, as in the original."""

    config_epoch: int = 0
    leader_epoch: int = 0
    """The last epoch in which this sentinel voted. For whom is not kept: there is no second vote in that epoch."""
    replicas: list[Address] = field(default_factory=list)
    sentinels: list[KnownSentinel] = field(default_factory=list)


@dataclass(slots=True)
class TlsConfig:
    """The tls-* directives. Paths are as the file has them, relative to ``SentinelConfig.directory``."""

    port: int = 0
    """0 = no port with TLS."""
    replication: bool = False
    """Whether links to Redis and to other sentinels have TLS (tls-replication)."""
    cert_file: str = ""
    key_file: str = ""
    key_file_pass: str = ""
    client_cert_file: str = ""
    client_key_file: str = ""
    client_key_file_pass: str = ""
    ca_cert_file: str = ""
    ca_cert_dir: str = ""
    auth_clients: str = "yes"
    """Whether clients must show a certificate: yes, no or optional."""
    protocols: str = ""
    ciphers: str = ""
    prefer_server_ciphers: bool = False


@dataclass(slots=True)
class SentinelConfig:
    """Everything one sentinel is told. The first part is that of any Redis server, the second one the ``sentinel`` directives without a master's name."""

    port: int = PORT
    """0 = no port without TLS."""
    bind: tuple[str, ...] = ("*", "-::*")
    """Addresses to listen on. One that begins with ``-`` may be missing from this machine."""
    protected_mode: bool = False
    """Off by default in a sentinel, as in the original."""
    directory: str = ""
    """``dir``: the folder that the process works in; empty = where it was started."""
    logfile: str = ""
    """Empty = standard output."""
    loglevel: str = "notice"
    """debug, verbose, notice, warning or nothing."""
    syslog: bool = False
    syslog_ident: str = "redis"
    syslog_facility: str = "local0"
    daemonize: bool = False
    pidfile: str = ""
    requirepass: str = ""
    users: dict[str, list[str]] = field(default_factory=dict)
    """The ``user`` lines: rules by the user's name, as ACL SETUSER takes them."""
    aclfile: str = ""
    """Instead of ``users``."""
    acllog_max_len: int = 128
    acl_pubsub_default: str = "resetchannels"
    timeout_s: int = 0
    """Seconds after which an idle client is closed; 0 = never."""
    tcp_backlog: int = 511
    max_clients: int = 10_000
    tls: TlsConfig = field(default_factory=TlsConfig)

    my_id: str = ""
    """40 hexadecimal digits; made by the process before the monitor starts."""
    current_epoch: int = 0
    announce_ip: str = ""
    announce_port: int = 0
    resolve_hostnames: bool = False
    announce_hostnames: bool = False
    sentinel_user: str = ""
    """As whom this sentinel authenticates at other sentinels."""
    sentinel_pass: str = ""
    deny_scripts_reconfig: bool = True
    state_config_file: str = ""
    """Where state is kept instead of in sentinel.conf."""
    metrics_port: int = 0
    """Where Prometheus may scrape ``/metrics``; 0 = nowhere."""

    masters: dict[str, MasterConfig] = field(default_factory=dict)
    """By name, in the order of the file."""
    warnings: list[str] = field(default_factory=list)
    """What the user should know of the file; the sentinel starts nevertheless."""
