"""The schema of ``node.toml``, the configuration file of ``quorate serve``.

A node runs the key-value store (``[kv]``), and with ``[registry]`` also the service registry, whose state is in the
store's log. Paths are relative to the file::

    [node]
    id = 1
    data_dir = "data/1"
    hosts = ["store.example"]       # host names that HTTP clients use, besides those in [[kv.members]]
    datacenter = "dc1"              # the name in Consul's API and in DNS; the same on all nodes

    [kv]
    cluster = "orders"              # members of a cluster with another name are rejected
    cluster_key = "cluster.key"     # authenticates members to each other (``quorate member key``)
    join = false                    # true for a member that will be added to a running cluster
    override_addresses = false      # true if the addresses in [[kv.members]] replace the stored ones

    [[kv.members]]                  # the initial members of the cluster, including this one
    id = 1
    peer = "10.0.0.1:7001"          # for the other members
    client = "10.0.0.1:7002"        # for clients of the store
    http = "10.0.0.1:8500"          # for Consul's API and cluster administration

    [kv.listen]                     # bind addresses, if they differ from the advertised ones
    client = "0.0.0.0:7002"

    [kv.consul]                     # settings of Consul's API (``quorate.consul.kv.settings``)
    session_ttl_min = "10s"

    [registry]
    ensemble = "10.0.0.1:2181,10.0.0.2:2181"    # turns on the bridge to Curator's clients on these ZooKeeper servers
    credentials = "registry:secret" # digest credentials for the ensemble, or "sasl:name:password"
    curator = "/services"           # the base path for Curator and Spring clients; "off" disables the bridge
    spring = false                  # true publishes metadata in a form that only Spring Cloud clients can read
    enable_script_checks = false    # true lets any client that may register a service run programs on the nodes
    trusted_proxies = []            # addresses or networks whose X-Forwarded-For names the client
    dns = "0.0.0.0:8600"            # serves DNS over UDP and TCP
    domain = "consul"               # with alt_domain, recursors and dns_config: see ``quorate.consul.dns.settings``

    [registry.eureka]               # see ``quorate.eureka.settings``

    [page]                          # the addresses of the servers that the console shows, by service

    [acl]                           # see ``quorate.consul.acl.resolver``

    [tls]                           # applies to the peer, client and HTTP ports; without it they use plain text
    certificate = "node1.pem"       # PEM; lists the names and addresses by which this node is reached
    key = "node1.key"
    authority = "ca.pem"            # the CA that signed the certificates of members and clients
    client_certificates = "none"    # or "optional", "required"

New TLS files are reloaded without a restart.
"""

import os
import re
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final, NamedTuple

from quorate.cluster.services import SERVICES
from quorate.common import toml
from quorate.common.address import is_host_port, split_host_port
from quorate.common.time_units import MILLISECOND
from quorate.common.toml import Table
from quorate.consensus.paxos.members import Members, PaxosMember
from quorate.consensus.paxos.settings import ELECTION_TIMEOUT, default_heartbeat
from quorate.consul.acl.resolver import ACLS_DISABLED, AclResolver
from quorate.consul.acl.resolver import load as load_access
from quorate.consul.dns.settings import DnsSettings
from quorate.consul.dns.settings import load as load_dns
from quorate.consul.http.responses import DEFAULT_DATACENTER
from quorate.consul.kv.settings import ConsulSettings
from quorate.consul.kv.settings import load as load_consul
from quorate.errors import ConfigError
from quorate.eureka.settings import EurekaSettings
from quorate.eureka.settings import load as load_eureka
from quorate.kv.protocol.wire import ADDRESS_NAMES

CLIENT_CERTIFICATES: Final = ("none", "optional", "required")
OFF: Final = "off"
CURATOR_PATH: Final = "/services"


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
    join: bool = False
    override_addresses: bool = False
    accept_quorum: int = 0
    heartbeat_ms: int = 0
    """0 derives it from the election timeout."""
    election_timeout_ms: int = ELECTION_TIMEOUT // MILLISECOND
    lease_ms: int = 0
    clock_error_ppm: int = 1000
    snapshot_mib: int = 64
    journal_segment_mib: int = 64
    history: int = 10_000
    """The number of revisions that are kept for historical reads and watches."""
    listen: Mapping[str, str] = {}
    consul: ConsulSettings = ConsulSettings()
    tls: TlsConfig | None = None
    datacenter: str = DEFAULT_DATACENTER
    rejoin: str = "quorate rejoin kv FILE.toml"
    """The command that sets a member's history aside, for messages."""

    @property
    def myself(self) -> PaxosMember:
        """This node's entry in ``members``."""
        return next(member for member in self.members if member.sid == self.sid)

    def address(self, name: str) -> tuple[str, int]:
        """Return the bind address of the port ``name``: "peer", "client" or "http"."""
        return split_host_port(self.listen.get(name) or self.myself.addresses[name])


class RegistryConfig(NamedTuple):
    """The settings of a member of the service registry."""

    member: str
    """This member's name, which must be unique in the registry."""
    address: str
    """The "host:port" of its HTTP API."""
    ensemble: Sequence[tuple[str, int]] = ()
    """The ZooKeeper servers of Curator's clients, or none if there is no bridge."""
    curator: str = CURATOR_PATH
    """The base path for Curator clients, or empty if the bridge is disabled."""
    dns: str = ""
    """The DNS bind address, or empty if disabled."""
    eureka: EurekaSettings = EurekaSettings()
    page: Mapping[str, Sequence[tuple[str, int]]] = {}
    """The servers that the console shows, by service (the ``[page]`` table)."""
    credentials: str = ""
    """The "name:password" for the ensemble, or empty."""
    spring: bool = False
    """True if the Curator clients are Spring Cloud clients."""
    script_checks: bool = False
    """True if members may run programs as health checks."""
    dns_settings: DnsSettings = DnsSettings()
    trusted_proxies: Sequence[IPv4Network | IPv6Network] = ()
    """The proxies whose ``X-Forwarded-For`` names the client."""


class NodeConfig(NamedTuple):
    """The contents of ``node.toml``."""

    sid: int
    kv: KvConfig
    registry: RegistryConfig | None
    tls: TlsConfig | None
    access: AclResolver
    hosts: Sequence[str]
    """The host names by which clients reach the node over HTTP."""


def load(file: str) -> NodeConfig:
    """Read and validate a ``node.toml``.

    Raises:
        ConfigError: The file is unreadable or invalid. The message names the file and the key.
    """
    top = toml.read(file)
    page = _page(top.table("page")) if top.has("page") else {}
    node = top.table("node")
    hosts = node.texts("hosts", [])
    access = load_access(top.table("acl")) if top.has("acl") else ACLS_DISABLED
    registry_table = top.table("registry") if top.has("registry") else None
    kv_table = top.table("kv")
    tls = _tls(top.table("tls")) if top.has("tls") else None
    top.reject_unknown_keys()

    sid = node.number("id", 1, 0xFFFF)
    data_dir = _path(node, "data_dir")
    datacenter = _datacenter(node)
    node.reject_unknown_keys()

    kv = _kv(kv_table, sid, data_dir, tls, datacenter)
    registry = None if registry_table is None else _registry(registry_table, kv, page)
    return NodeConfig(sid, kv, registry, tls, access, hosts)


def _path(table: Table, key: str) -> str:
    """Return the path in ``key``, resolved against the directory of the configuration file."""
    return os.path.join(os.path.dirname(os.path.abspath(table.file)), table.text(key))


def _datacenter(table: Table) -> str:
    """Return the datacenter's name in lower case, as Consul does."""
    name = table.text("datacenter", DEFAULT_DATACENTER)
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,63}", name):
        raise ConfigError(
            f'{table.key("datacenter")}: expected up to 63 letters, digits, "-" and "_", found {name!r}', table.file
        )
    return name.lower()


def _tls(table: Table) -> TlsConfig:
    config = TlsConfig(
        _path(table, "certificate"),
        _path(table, "key"),
        _path(table, "authority"),
        table.one_of("client_certificates", CLIENT_CERTIFICATES, "none"),
    )
    table.reject_unknown_keys()
    return config


def _kv(table: Table, sid: int, data_dir: str, tls: TlsConfig | None, datacenter: str) -> KvConfig:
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
        join=table.boolean("join", False),
        override_addresses=table.boolean("override_addresses", False),
        accept_quorum=accept_quorum,
        heartbeat_ms=heartbeat,
        election_timeout_ms=election,
        lease_ms=lease,
        clock_error_ppm=table.number("clock_error_ppm", 0, 500_000, default.clock_error_ppm),
        snapshot_mib=table.number("snapshot_mib", 1, 1 << 16, default.snapshot_mib),
        journal_segment_mib=table.number("journal_segment_mib", 1, 1024, default.journal_segment_mib),
        history=table.number("history", 0, 1 << 40, default.history),
        listen=_listen(table.table("listen")) if table.has("listen") else {},
        consul=load_consul(table.table("consul")) if table.has("consul") else ConsulSettings(),
        tls=tls,
        datacenter=datacenter,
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


def _registry(table: Table, kv: KvConfig, page: Mapping[str, Sequence[tuple[str, int]]]) -> RegistryConfig:
    ensemble = _address_list(table, "ensemble") if table.has("ensemble") else ()
    for key in () if ensemble else filter(table.has, ("credentials", "spring", "curator")):
        raise ConfigError(f"{table.key(key)}: it is for the Curator bridge, expected registry.ensemble too", table.file)
    curator = table.text("curator", CURATOR_PATH)
    if curator != OFF and (not curator.startswith("/") or curator.endswith("/")):
        raise ConfigError(
            f'{table.key("curator")}: expected "{OFF}" or a path like "/services", found {curator!r}', table.file
        )
    credentials = table.text("credentials") if table.has("credentials") else ""
    if credentials and not all(credentials.partition(":")):
        # The message omits the value, because it is a secret.
        raise ConfigError(f'{table.key("credentials")}: expected "name:password"', table.file)
    dns = table.address("dns") if table.has("dns") else ""
    config = RegistryConfig(
        f"node-{kv.sid}",
        kv.myself.addresses["http"],
        ensemble,
        curator="" if curator == OFF else curator,
        dns=dns,
        eureka=load_eureka(table.table("eureka")) if table.has("eureka") else EurekaSettings(),
        page=page,
        credentials=credentials,
        spring=table.boolean("spring", False),
        script_checks=table.boolean("enable_script_checks", False),
        dns_settings=load_dns(table),
        trusted_proxies=_networks(table, "trusted_proxies"),
    )
    table.reject_unknown_keys()
    return config


def _networks(table: Table, key: str) -> Sequence[IPv4Network | IPv6Network]:
    try:
        return [ip_network(text) for text in table.texts(key, [])]
    except ValueError as error:
        raise ConfigError(f'{table.key(key)}: {error}, expected "10.0.0.9" or "10.0.0.0/24"', table.file) from None


def _page(table: Table) -> Mapping[str, Sequence[tuple[str, int]]]:
    addresses = {name: _address_list(table, name) for name in SERVICES if table.has(name)}
    table.reject_unknown_keys()
    return addresses


def _address_list(table: Table, key: str) -> Sequence[tuple[str, int]]:
    """Parse a comma-separated list of "host:port"."""
    text = table.text(key)
    addresses = [address.strip() for address in text.split(",")]
    if not all(is_host_port(address) for address in addresses):
        raise ConfigError(f'{table.key(key)}: expected "host:port,host:port", found {text!r}', table.file)
    return [split_host_port(address) for address in addresses]
