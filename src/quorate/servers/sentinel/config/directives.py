"""The general Redis directives in sentinel.conf: those that a sentinel applies, and those that it only accepts.

A directive that only matters to a data server (``maxmemory``, ``save``) is accepted with any value, so that one file
can serve both a data server and a sentinel. A name that no version of Redis or Valkey knows is an error.
"""

from collections.abc import Callable, Sequence
from typing import Any

from quorate.common.settings import did_you_mean
from quorate.servers.sentinel.config.model import SentinelConfig

LOG_LEVELS = {"debug": 10, "verbose": 15, "notice": 20, "warning": 30, "nothing": 100}
"""The ``logging`` level of each Redis log level."""
_SYSLOG_FACILITIES = ("user", *(f"local{number}" for number in range(8)))
_NUMBER_MAX = (1 << 31) - 1
_BIND_MAX = 16


def parse_bool(text: str) -> bool:
    """Parse ``yes`` or ``no``. Raise ValueError for anything else."""
    if text.lower() not in ("yes", "no"):
        raise ValueError(f"expected yes or no, found {text!r}")
    return text.lower() == "yes"


def number(text: str, minimum: int = 0, maximum: int = _NUMBER_MAX) -> int:
    """Parse a decimal number within the given range. Raise ValueError for anything else."""
    if not text.isascii() or not text.isdigit() or len(text) > 20 or not minimum <= int(text) <= maximum:
        raise ValueError(f"expected a number from {minimum} to {maximum}, found {text!r}")
    return int(text)


def port(text: str) -> int:
    return number(text, 0, 65535)


def one_of(*known: str) -> Callable[[str], str]:
    def chosen(text: str) -> str:
        if text.lower() not in known:
            raise ValueError(f"expected one of {', '.join(known)}, found {text!r}")
        return text.lower()

    return chosen


_SUPPORTED: dict[str, tuple[str, Callable[[str], Any]]] = {
    "port": ("port", port),
    "protected-mode": ("protected_mode", parse_bool),
    "logfile": ("logfile", str),
    "loglevel": ("loglevel", one_of(*LOG_LEVELS)),
    "daemonize": ("daemonize", parse_bool),
    "pidfile": ("pidfile", str),
    "syslog-enabled": ("syslog", parse_bool),
    "syslog-ident": ("syslog_ident", str),
    "syslog-facility": ("syslog_facility", one_of(*_SYSLOG_FACILITIES)),
    "requirepass": ("requirepass", str),
    "aclfile": ("aclfile", str),
    "acllog-max-len": ("acllog_max_len", lambda text: number(text, 0, (1 << 63) - 1)),
    "acl-pubsub-default": ("acl_pubsub_default", one_of("allchannels", "resetchannels")),
    "timeout": ("timeout_s", number),
    "tcp-backlog": ("tcp_backlog", number),
    "maxclients": ("max_clients", lambda text: number(text, 1, (1 << 32) - 1)),
}
"""The SentinelConfig field and the value parser of each directive."""
_SUPPORTED_TLS: dict[str, tuple[str, Callable[[str], Any]]] = {
    "tls-port": ("port", port),
    "tls-replication": ("replication", parse_bool),
    "tls-cert-file": ("cert_file", str),
    "tls-key-file": ("key_file", str),
    "tls-key-file-pass": ("key_file_pass", str),
    "tls-client-cert-file": ("client_cert_file", str),
    "tls-client-key-file": ("client_key_file", str),
    "tls-client-key-file-pass": ("client_key_file_pass", str),
    "tls-ca-cert-file": ("ca_cert_file", str),
    "tls-ca-cert-dir": ("ca_cert_dir", str),
    "tls-auth-clients": ("auth_clients", one_of("yes", "no", "optional")),
    "tls-protocols": ("protocols", str),
    "tls-ciphers": ("ciphers", str),
    "tls-prefer-server-ciphers": ("prefer_server_ciphers", parse_bool),
}
"""The TlsConfig field and the value parser of each directive."""

_DATA_SERVER_DIRECTIVES = """
active-defrag-cycle-max active-defrag-cycle-min active-defrag-cycle-us active-defrag-ignore-bytes
active-defrag-max-scan-fields active-defrag-threshold-lower active-defrag-threshold-upper active-expire-effort
activedefrag activerehashing always-show-logo aof-disable-auto-gc aof-load-corrupt-tail-max-size aof-load-truncated
aof-rewrite-cpulist aof-rewrite-incremental-fsync aof-timestamp-enabled aof-use-rdb-preamble aof_rewrite_cpulist
appenddirname appendfilename appendfsync appendonly array-slice-size array-sparse-kmax array-sparse-kmin
auto-aof-rewrite-min-size auto-aof-rewrite-percentage availability-zone bgsave-cpulist bgsave_cpulist bind-source-addr
bio-cpulist bio_cpulist busy-reply-threshold client-default-resp client-output-buffer-limit client-query-buffer-limit
cluster-allow-pubsubshard-when-down cluster-allow-reads-when-down cluster-allow-replica-migration
cluster-announce-bus-port cluster-announce-client-ipv4 cluster-announce-client-ipv6 cluster-announce-client-port
cluster-announce-client-tls-port cluster-announce-hostname cluster-announce-human-nodename cluster-announce-ip
cluster-announce-port cluster-announce-tls-port cluster-blacklist-ttl cluster-compatibility-sample-ratio
cluster-config-file cluster-config-save-behavior cluster-databases cluster-enabled cluster-link-sendbuf-limit
cluster-manual-failover-timeout cluster-message-gossip-perc cluster-migration-barrier cluster-node-timeout
cluster-ping-interval cluster-port cluster-preferred-endpoint-type cluster-replica-no-failover
cluster-replica-validity-factor cluster-require-full-coverage cluster-slave-no-failover cluster-slave-validity-factor
cluster-slot-migration-handoff-max-lag-bytes cluster-slot-migration-log-max-len
cluster-slot-migration-max-archived-tasks cluster-slot-migration-sync-buffer-drain-timeout
cluster-slot-migration-write-pause-timeout cluster-slot-stats-enabled commandlog-execution-slower-than
commandlog-large-reply-max-len commandlog-large-request-max-len commandlog-reply-larger-than
commandlog-request-larger-than commandlog-slow-execution-max-len crash-log-enabled crash-memcheck-enabled databases
dbfilename debug-context disable-thp dual-channel-replication-enabled dynamic-hz enable-debug-assert
enable-debug-command enable-module-command enable-protected-configs events-per-io-thread extended-redis-compatibility
hash-max-listpack-entries hash-max-listpack-value hash-max-ziplist-entries hash-max-ziplist-value hash-seed
hide-user-data-from-log hll-sparse-max-bytes hz ignore-warnings import-mode io-threads io-threads-always-active
io-threads-do-reads jemalloc-bg-thread key-load-delay key-memory-histograms latency-monitor-threshold latency-tracking
latency-tracking-info-percentiles lazyexpire-nested-arbitrary-keys lazyfree-lazy-eviction lazyfree-lazy-expire
lazyfree-lazy-server-del lazyfree-lazy-user-del lazyfree-lazy-user-flush lfu-decay-time lfu-log-factor
list-compress-depth list-max-listpack-size list-max-ziplist-entries list-max-ziplist-size list-max-ziplist-value
loading-process-events-interval-bytes loadmodule locale-collate log-format log-timestamp-format lookahead
lua-enable-deprecated-api lua-enable-insecure-api lua-replicate-commands lua-time-limit masterauth masteruser
max-new-connections-per-cycle max-new-tls-connections-per-cycle maxmemory maxmemory-clients maxmemory-eviction-tenacity
maxmemory-policy maxmemory-samples min-io-threads-avoid-copy-reply min-replicas-max-lag min-replicas-to-write
min-slaves-max-lag min-slaves-to-write min-string-size-avoid-copy-reply min-string-size-avoid-copy-reply-threaded mptcp
no-appendfsync-on-rewrite notify-keyspace-events oom-score-adj oom-score-adj-values prefetch-batch-max-size primaryauth
primaryuser proc-title-template propagation-error-behavior proto-max-bulk-len rdb-del-sync-files rdb-key-save-delay
rdb-save-incremental-fsync rdb-version-check rdbchecksum rdbcompression rdma-bind rdma-completion-vector rdma-port
rdma-rx-size repl-backlog-size repl-backlog-ttl repl-disable-tcp-nodelay repl-diskless-load repl-diskless-sync
repl-diskless-sync-delay repl-diskless-sync-max-replicas repl-mptcp repl-ping-replica-period repl-ping-slave-period
repl-rdb-channel repl-timeout replica-announce-ip replica-announce-port replica-announced replica-full-sync-buffer-limit
replica-ignore-disk-write-errors replica-ignore-maxmemory replica-lazy-flush replica-priority replica-read-only
replica-serve-stale-data replicaof req-res-logfile sanitize-dump-payload save server-cpulist server_cpulist
set-max-intset-entries set-max-listpack-entries set-max-listpack-value set-proc-title shutdown-on-sigint
shutdown-on-sigterm shutdown-timeout slave-announce-ip slave-announce-port slave-ignore-maxmemory slave-lazy-flush
slave-priority slave-read-only slave-serve-stale-data slaveof slot-migration-max-failover-repl-bytes
slowlog-entry-max-argc slowlog-entry-max-string-len slowlog-log-slower-than slowlog-max-len socket-mark-id
stop-writes-on-bgsave-error stream-idmp-duration stream-idmp-maxsize stream-node-max-bytes stream-node-max-entries
supervised tcp-keepalive tls-auth-clients-user tls-auto-reload-interval tls-ciphersuites tls-cluster tls-dh-params-file
tls-session-cache-size tls-session-cache-timeout tls-session-caching tracking-table-max-keys unixsocket unixsocketgroup
unixsocketperm use-exit-on-panic vset-force-single-threaded-execution watchdog-period zset-max-listpack-entries
zset-max-listpack-value zset-max-ziplist-entries zset-max-ziplist-value
"""
_ACCEPTED = frozenset(_DATA_SERVER_DIRECTIVES.split())
KNOWN = frozenset(("bind", "dir", "include", "sentinel", "user", *_SUPPORTED, *_SUPPORTED_TLS, *_ACCEPTED))
"""The directives of Redis up to 8.8 and Valkey up to 9.1."""
FILES = frozenset(name for name in KNOWN if name.startswith("tls-") and name.endswith(("-file", "-dir"))) | {"aclfile"}
"""The directives that name a file or folder to read, besides ``include``."""
OUTPUTS = frozenset((
    "dir", "dbfilename", "appendfilename", "appenddirname", "logfile", "pidfile", "req-res-logfile", "unixsocket",
    "cluster-config-file", "syslog-enabled", "sentinel state-config-file",
))  # fmt: skip
"""The directives that name a place to write."""
PROGRAMS = frozenset(("loadmodule", "sentinel notification-script", "sentinel client-reconfig-script"))
"""The directives that name code to run."""
PROGRAM_SWITCHES = {
    "enable-debug-command": "no",
    "enable-module-command": "no",
    "enable-protected-configs": "no",
    "lua-enable-deprecated-api": "no",
    "lua-enable-insecure-api": "no",
    "sentinel deny-scripts-reconfig": "yes",
}
"""The directives that can let clients run code or write files, each with its safe value.

``quorate.cluster.compose`` passes on the other ``KNOWN`` directives unchanged. So when you add a directive, check
whether it belongs here, or in ``FILES``, ``OUTPUTS`` or ``PROGRAMS``.
"""
NO_EFFECT = {
    "unixsocket": "only TCP ports are served",
    "bind-source-addr": "the operating system chooses the source address",
    "log-format": "the log always has redis-sentinel's format",
    "log-timestamp-format": "the log always has redis-sentinel's format",
    "tls-auth-clients-user": "a certificate does not authenticate a client; it is the default user until AUTH",
    "tls-ciphersuites": "all TLS 1.3 cipher suites are offered",
    "tls-dh-params-file": "OpenSSL chooses the parameters",
}
"""The directives that are accepted with a warning, and the reason for it."""


def apply(config: SentinelConfig, name: str, values: Sequence[str]) -> None:
    """Apply one directive, whose ``name`` is in lower case. Raise ValueError if it is invalid."""
    if name == "bind":
        if len(values) == 1:
            values = values[0].split()
        if len(values) > _BIND_MAX:
            raise ValueError(f"expected at most {_BIND_MAX} addresses, found {len(values)}")
        config.bind = tuple(values)
        return
    if name == "user":
        if not values:
            raise ValueError("the user's name is missing")
        if values[0] in config.users:
            raise ValueError(f"user {values[0]!r} is defined twice")
        config.users[values[0]] = list(values[1:])
        return
    if name in _ACCEPTED or "." in name:
        return
    if name == "rename-command":
        raise ValueError(
            "is not supported in a Quorate sentinel; restrict the users' ACLs instead, by ending their rules with "
            f"-{' '.join(values[:1])}"
        )
    target: SentinelConfig | Any = config
    found = _SUPPORTED.get(name)
    if found is None:
        target = config.tls
        found = _SUPPORTED_TLS.get(name)
    if found is None:
        raise ValueError(f"unknown directive in all versions of Redis and Valkey{did_you_mean(name, KNOWN)}")
    if len(values) != 1:
        raise ValueError(f"expected one value, found {len(values)}")
    field, read = found
    setattr(target, field, read(values[0]))
