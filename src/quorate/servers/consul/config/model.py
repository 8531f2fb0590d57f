"""The resolved settings of an agent, with Consul's names and defaults. All durations are in seconds.

Every field must have an effect. A setting that has no effect gets no field here, and loading it causes a warning or an
error.

Source: Consul's documentation ("Agent configuration") and the ``DebugConfig`` of Consul 1.8.7.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from quorate.common.time_units import SECOND
from quorate.servers.consul.dns.settings import DnsSettings
from quorate.servers.consul.timings import RECONNECT_TIMEOUT

Address = tuple[str, int]
"""An IP address without brackets, and a port."""
_EMPTY: Final[Mapping[str, Any]] = MappingProxyType({})


class Definition(NamedTuple):
    """A service or a check from a configuration file."""

    body: Mapping[str, Any]
    """The JSON of ``PUT /v1/agent/service/register`` or ``PUT /v1/agent/check/register``."""
    token: str = ""
    """The token that registers it in the catalog. If it is empty, one of the agent's tokens is used."""
    source: str = ""
    """Its file and line, such as ``web.hcl:3``, for error messages."""


class HttpHandler(NamedTuple):
    """A watch's ``http_handler_config``."""

    url: str
    method: str
    header: Mapping[str, list[str]]
    tls_skip_verify: bool
    timeout: float = 10.0


class WatchConfig(NamedTuple):
    """An entry of ``watches``, with the path and the query of the request that it repeats."""

    type: str
    path: str
    query: tuple[tuple[str, str], ...]
    token: str
    """If it is empty, the agent's default token is used."""
    handler: tuple[str, ...] | HttpHandler
    """A program with its arguments, or a request."""
    source: str
    """Its file and line, for the log."""


class AclConfig(NamedTuple):
    """The ``acl`` block, or the legacy ``acl_*`` keys. A token that is not set is empty."""

    enabled: bool = False
    default_policy: str = "allow"
    """``allow`` or ``deny``."""
    down_policy: str = "extend-cache"
    """The policy used if no server can resolve a token: ``allow``, ``deny``, ``extend-cache`` or ``async-cache``."""
    token_ttl: float = 30.0
    """The time for which a client caches a resolved token."""
    initial_management_token: str = ""
    agent_token: str = ""
    """The token for the agent's own node and liveness. If it is empty, ``default_token`` is used."""
    default_token: str = ""
    """The token of requests that carry none."""
    agent_recovery_token: str = ""
    """A token that the agent accepts without a server: ``agent:write`` on itself, and ``node:read`` on all nodes."""
    enable_token_persistence: bool = False
    """Whether tokens that are set over HTTP are kept in ``data_dir``, and replace the configured ones."""
    config_file_service_registration_token: str = ""
    """The default token for services and checks in configuration files. If it is empty, ``default_token`` is used."""
    dns_token: str = ""
    """The token of DNS queries. If it is empty, ``default_token`` is used."""


class TlsConfig(NamedTuple):
    """The TLS settings of one protocol. A file that is not set is empty. ``cert_file`` comes with ``key_file``."""

    ca_file: str = ""
    ca_path: str = ""
    """A directory of PEM files, which is used if ``ca_file`` is empty."""
    cert_file: str = ""
    key_file: str = ""
    verify_incoming: bool = False
    """Whether incoming connections must use TLS with a client certificate."""
    verify_outgoing: bool = False
    """Whether connections to servers use TLS. Only for ``internal_rpc``; ``verify_server_hostname`` implies it."""
    verify_server_hostname: bool = False
    """Whether a server's certificate must name ``server.<datacenter>.<domain>``. Otherwise no name is checked."""
    min_version: str = "TLSv1_2"
    """A member of ``ssl.TLSVersion``: ``TLSv1_2`` or ``TLSv1_3``."""


class HttpConfig(NamedTuple):
    """The ``http_config`` block."""

    response_headers: Mapping[str, str] = _EMPTY
    block_endpoints: tuple[str, ...] = ()
    """Path prefixes that get status 403."""
    allow_write_http_from: tuple[str, ...] = ()
    """Networks in CIDR notation. If there are any, other clients may only use GET, HEAD and OPTIONS."""


class UnixSockets(NamedTuple):
    """The ``unix://`` paths in ``addresses.http`` and ``addresses.https``, and the ``unix_sockets`` block."""

    http: tuple[str, ...] = ()
    https: tuple[str, ...] = ()
    user: str = ""
    """A name or a number, like ``group``. If it is empty, the socket belongs to the process's user."""
    group: str = ""
    mode: int = 0o600


class Limits(NamedTuple):
    """The ``limits`` block. Sizes are in bytes."""

    http_max_conns_per_client: int = 200
    """0 means no limit."""
    kv_max_value_size: int = 512 << 10
    txn_max_req_len: int = 512 << 10


class LogConfig(NamedTuple):
    """The format and the additional destinations of the log. The log always goes to standard error too."""

    json: bool = False
    file: str = ""
    """A path, whose name gets a timestamp. A path that ends in ``/`` stands for ``consul.log`` in that directory."""
    rotate_duration: float = 86_400.0
    rotate_bytes: int = 0
    """0 means no limit."""
    rotate_max_files: int = 0
    """The number of older files to keep. 0 keeps all, and -1 none."""
    syslog_facility: str = ""
    """A name such as ``LOCAL0``, or empty without ``enable_syslog``."""


class ZooKeeperConfig(NamedTuple):
    """The ``zookeeper`` block, which Consul does not have. Only servers use it."""

    ensemble: str = ""
    """The connection string of the ensemble of Curator's clients. It turns the bridge on."""
    credentials: str = ""
    """The login for the ensemble: ``name:password``, ``sasl:name:password``, or empty."""
    curator_path: str = ""
    """The path under which Curator's clients find services. Empty selects the default; ``off`` disables the bridge."""
    spring: bool = False
    """Whether the bridge publishes metadata, in a form that only Spring Cloud's clients can read."""


class EurekaConfig(NamedTuple):
    """The ``eureka`` block, which Consul does not have."""

    listen: Address | None = None
    """A further address of the HTTP API, such as ``0.0.0.0:8761``, so that Eureka's clients can keep their port.

    It works on a server or a client agent, and uses TLS if the agent serves HTTPS.
    """
    peers: tuple[str, ...] = ()
    """Further Eureka servers, as in ``["http://10.0.0.9:8761/eureka/"]``. Each must list every Consul server."""
    self_preservation: bool = True
    """Whether a server stops evicting leases while too many heartbeats are missing."""
    eviction_interval: float = 60.0
    """The time between two rounds of eviction."""
    safeguards: bool = True
    """``false`` [imitates Eureka's stale lists](docs/servers/compatibility.md#safeguards)."""


class AgentConfig(NamedTuple):
    """All settings of one agent."""

    node_name: str
    node_id: str = ""
    """A UUID in lower case. If it is empty, the agent generates one and keeps it in ``data_dir``."""
    node_meta: Mapping[str, str] = _EMPTY
    datacenter: str = "dc1"
    data_dir: str = ""
    """Empty only with ``dev``, which keeps nothing."""

    dev: bool = False
    server: bool = False
    bootstrap_expect: int = 0
    """The number of servers that form a new cluster.

    It is 1 with ``-bootstrap`` or ``-dev``. With 0, the server only joins a cluster that other servers form.
    """
    cleanup_dead_servers: bool = True
    min_quorum: int = 0
    """This and ``cleanup_dead_servers`` form the ``autopilot`` block. They apply until the API changes them."""

    bind_addr: str = "127.0.0.1"
    """The IP address on which this agent listens for other agents. It may be ``0.0.0.0`` or ``::``."""
    advertise_addr: str = "127.0.0.1"
    """The node's IP address in the catalog, at which other agents reach it. It is never a wildcard."""
    tagged_addresses: Mapping[str, str] = _EMPTY
    """The node's ``TaggedAddresses``, with ``lan``, ``wan`` and their ``_ipv4`` or ``_ipv6`` forms."""
    serf_lan_port: int = 8301
    """The agent port, which ``retry_join`` names."""
    server_port: int = 8300
    """The port for all traffic between servers."""
    http_addresses: tuple[Address, ...] = (("127.0.0.1", 8500),)
    """The listen addresses for HTTP. This field and the next two are empty if their port is -1."""
    https_addresses: tuple[Address, ...] = ()
    dns_addresses: tuple[Address, ...] = (("127.0.0.1", 8600),)
    unix_sockets: UnixSockets = UnixSockets()

    start_join: tuple[Address, ...] = ()
    """Hosts (names or IP addresses) and agent ports. The agent fails to start unless it reaches one of them."""
    retry_join: tuple[Address, ...] = ()
    """Hosts and agent ports that the agent tries until one responds."""
    retry_interval: float = 30.0
    retry_max: int = 0
    """The number of retries after which the agent exits with status 1. 0 means no limit."""
    reconnect_timeout: float = RECONNECT_TIMEOUT / SECOND
    """The time for which the servers keep the node of a failed agent."""
    encrypt: bytes = b""
    """The gossip key (16, 24 or 32 bytes), or empty. In Consul, only agents that know it can join."""
    disable_keyring_file: bool = False
    allow_unauthenticated_peers: bool = False
    """Whether a server with ACLs may listen off loopback with neither ``encrypt`` nor ``verify_incoming``."""
    leave_on_terminate: bool = True
    """Whether SIGTERM makes the agent leave the cluster before it exits. The default is False on a server."""
    skip_leave_on_interrupt: bool = False
    """Whether SIGINT makes the agent exit without leaving. The default is True on a server."""

    services: tuple[Definition, ...] = ()
    checks: tuple[Definition, ...] = ()
    watches: tuple[WatchConfig, ...] = ()
    enable_local_script_checks: bool = False
    """Whether checks from configuration files may run programs. ``enable_script_checks`` implies it."""
    enable_script_checks: bool = False
    """Whether checks from the HTTP API may run programs."""
    check_update_interval: float = 300.0
    """The average delay before the agent sends a check whose output alone has changed. 0 sends it at once."""
    check_output_max_size: int = 4096
    discard_check_output: bool = False
    enable_agent_tls_for_checks: bool = False
    """Whether checks use the agent's certificate authority and its TLS certificate."""

    session_ttl_min: float = 10.0
    raft_multiplier: int = 1
    """The factor for a server's election timeout, from 1 to 10. Consul's default is 5."""
    rpc_hold_timeout: float = 7.0
    """The time for which a forwarded request is retried while there is no server or no leader."""
    acl: AclConfig = AclConfig()
    https_tls: TlsConfig = TlsConfig()
    internal_tls: TlsConfig = TlsConfig()
    """For connections between agents and servers (Consul's ``internal_rpc``)."""
    dns: DnsSettings = DnsSettings()
    http: HttpConfig = HttpConfig()
    limits: Limits = Limits()
    zookeeper: ZooKeeperConfig = ZooKeeperConfig()
    eureka: EurekaConfig = EurekaConfig()

    log_level: str = "info"
    """One of ``debug``, ``info``, ``warning`` and ``error``."""
    log: LogConfig = LogConfig()
    pid_file: str = ""
    warnings: tuple[str, ...] = ()
    """A sentence for each setting that has no effect."""
    argv: tuple[str, ...] = ()
    """The flags that this was loaded from. ``load(config.argv)`` reads the files again, for a reload."""

    @property
    def has_https(self) -> bool:
        """Whether the agent serves HTTPS, on a port or on a unix socket."""
        return bool(self.https_addresses or self.unix_sockets.https)
