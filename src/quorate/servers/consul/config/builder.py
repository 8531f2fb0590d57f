"""Resolves merged settings into an ``AgentConfig``, with Consul's defaults and validation."""

import binascii
import math
import os
import re
from collections.abc import Collection, Sequence
from ipaddress import ip_network
from typing import Any, Final
from urllib.parse import urlsplit

from quorate.common.address import is_host_port, split_host_port
from quorate.common.time_units import SECOND
from quorate.errors import ConfigError
from quorate.servers.consul import hcl
from quorate.servers.consul.config import sockaddr
from quorate.servers.consul.config.addresses import Addresses
from quorate.servers.consul.config.keys import DURATION, KEYS, ONE_DATACENTER, ONLY_TLS
from quorate.servers.consul.config.model import (
    AclConfig,
    AgentConfig,
    Definition,
    EurekaConfig,
    HttpConfig,
    Limits,
    LogConfig,
    TlsConfig,
    UnixSockets,
    WatchConfig,
    ZooKeeperConfig,
)
from quorate.servers.consul.config.sources import Settings, from_arguments
from quorate.servers.consul.dns.settings import DOMAIN, TTL_MAX, DnsSettings, Soa

_DEFAULT: Final = AgentConfig("")
_LOG_LEVELS: Final = {
    "trace": "debug",
    "debug": "debug",
    "info": "info",
    "warn": "warning",
    "err": "error",
    "error": "error",
}
_TLS_VERSIONS: Final = {
    **dict.fromkeys(("tls10", "tls11", "tls12", "tlsv1_0", "tlsv1_1", "tlsv1_2", "tls_auto"), "TLSv1_2"),
    **dict.fromkeys(("tls13", "tlsv1_3"), "TLSv1_3"),
}
"""Versions before 1.2 are never offered (RFC 8996)."""
_FACILITIES: Final = ("user", "daemon", "auth", "syslog", *(f"local{number}" for number in range(8)))
_SECRET_KEY: Final = re.compile(r"encrypt|acl\.tokens\.\w+|acl_\w*token|zookeeper\.credentials")
_UUID: Final = r"([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})?"
_KV_VALUE_MAX, _TXN_MAX = 1 << 20, 4 << 20
"""The limits of ``kv.protocol.commands``, repeated here because a client agent does not import that module."""
_META_MAX, _META_VALUE_MAX = 64, 512


def load(argv: Sequence[str], interfaces: sockaddr.Interfaces = sockaddr.host_interfaces) -> AgentConfig:
    """Return the configuration for the flags of ``consul agent``. It reads their files, and writes nothing.

    Args:
        argv: The arguments after ``agent``.
        interfaces: Returns the host's addresses. It is called only for a template or a wildcard ``bind_addr``.

    Raises:
        ConfigError: A setting is unknown, invalid or refused. The message names its flag, or its file and line.
    """
    return build(from_arguments(argv), argv, interfaces)


def build(settings: Settings, argv: Sequence[str], interfaces: sockaddr.Interfaces) -> AgentConfig:
    """Like ``load``, for settings that have been read."""
    apply_policies(settings)
    _warn_of_readable_secrets(settings)
    addresses = Addresses(settings, interfaces)
    get = settings.get
    server = get("server", default=settings.dev)
    datacenter = _matching(settings, "datacenter", r"[a-z0-9_-]+", "only letters, digits, - and _") or "dc1"
    scripts = get("enable_script_checks", default=False)
    agent_port = addresses.ports["serf_lan"]
    services, checks = _definitions(settings)
    config = AgentConfig(
        node_name=_node_name(settings),
        node_id=_matching(settings, "node_id", _UUID, "a UUID"),
        node_meta=_node_meta(settings),
        datacenter=datacenter,
        data_dir=_data_dir(settings),
        dev=settings.dev,
        server=server,
        bootstrap_expect=_bootstrap_expect(settings, server),
        cleanup_dead_servers=get("autopilot.cleanup_dead_servers", default=True),
        min_quorum=_in_range(settings, "autopilot.min_quorum", 0, 0),
        bind_addr=addresses.bind,
        advertise_addr=addresses.advertise,
        tagged_addresses=addresses.tagged(),
        serf_lan_port=agent_port,
        server_port=addresses.ports["server"],
        dns_addresses=addresses.listeners("dns"),
        http_addresses=addresses.listeners("http"),
        https_addresses=addresses.listeners("https"),
        unix_sockets=UnixSockets(
            addresses.sockets("http"),
            addresses.sockets("https"),
            get("unix_sockets.user"),
            get("unix_sockets.group"),
            int(_matching(settings, "unix_sockets.mode", r"(0?[0-7]{3})?", "an octal mode such as 0660") or "600", 8),
        ),
        start_join=addresses.remote("start_join", agent_port),
        retry_join=addresses.remote("retry_join", agent_port),
        retry_interval=_in_range(settings, "retry_interval", 0, _DEFAULT.retry_interval),
        reconnect_timeout=_in_range(settings, "reconnect_timeout", 0, 0.0) or _DEFAULT.reconnect_timeout,
        retry_max=_in_range(settings, "retry_max", 0, 0),
        encrypt=_gossip_key(settings),
        allow_unauthenticated_peers=get("allow_unauthenticated_peers", default=False),
        disable_keyring_file=get("disable_keyring_file", default=False),
        leave_on_terminate=get("leave_on_terminate", default=not server),
        skip_leave_on_interrupt=get("skip_leave_on_interrupt", default=server),
        services=services,
        checks=checks,
        watches=_watches(settings, datacenter),
        enable_script_checks=scripts,
        enable_local_script_checks=get("enable_local_script_checks", default=scripts),
        check_update_interval=_in_range(settings, "check_update_interval", 0, _DEFAULT.check_update_interval),
        check_output_max_size=_in_range(settings, "check_output_max_size", 1, _DEFAULT.check_output_max_size),
        discard_check_output=get("discard_check_output", default=False),
        enable_agent_tls_for_checks=get("enable_agent_tls_for_checks", default=False),
        session_ttl_min=_in_range(settings, "session_ttl_min", 0, 0, maximum=24 * 3600) or _DEFAULT.session_ttl_min,
        raft_multiplier=_in_range(settings, "performance.raft_multiplier", 1, _DEFAULT.raft_multiplier, maximum=10),
        rpc_hold_timeout=_in_range(settings, "performance.rpc_hold_timeout", 0, _DEFAULT.rpc_hold_timeout),
        acl=_acl(settings, datacenter),
        https_tls=_tls(settings, "https"),
        internal_tls=_tls(settings, "internal_rpc"),
        dns=_dns(settings, addresses, datacenter),
        http=_http(settings),
        limits=_limits(settings),
        zookeeper=_zookeeper(settings, server),
        eureka=_eureka(settings, server),
        log_level=_LOG_LEVELS[_choice(settings, ["log_level"], _LOG_LEVELS, "debug" if settings.dev else "info")],
        log=_log(settings),
        pid_file=get("pid_file"),
        argv=tuple(argv),
    )
    if config.encrypt and not config.internal_tls.verify_outgoing and (key := settings.find("encrypt")):
        settings.warn(key, f"the key only authenticates: {ONLY_TLS}")
    return config._replace(warnings=tuple(settings.warnings))


def apply_policies(settings: Settings) -> None:
    """Warn about each key that has no effect, and raise ConfigError for one that is refused."""
    for name, value in settings.values.items():
        key = KEYS[name]
        configured = value.value
        if isinstance(configured, hcl.Block):
            # ``enabled = false`` turns a whole block off.
            configured = configured.entries and not any(entry[:2] == ("enabled", False) for entry in configured.entries)
        elif name.startswith("ports."):
            configured = configured > 0
        if not key.reason or (not configured if key.in_effect is None else configured == key.in_effect):
            continue
        if key.refused:
            raise value.error(f"not supported: {key.reason}")
        settings.warn(value, f"no effect: {key.reason}")


def _warn_of_readable_secrets(settings: Settings) -> None:
    files = {value.source for name, value in settings.values.items() if _SECRET_KEY.fullmatch(name) and value.value}
    for file in sorted(files & settings.public_files):
        settings.warnings.append(f"{file} contains secrets, and all users may read it: chmod o-r {file}")


def _in_range(settings: Settings, key: str, minimum: int, default: float, maximum: float = math.inf) -> Any:
    value = settings.get(key, default=default)
    if not minimum <= value <= maximum:
        limit = f"at least {minimum}" if value < minimum else f"at most {maximum}"
        unit = " seconds" if KEYS[key].kind == DURATION else ""
        raise settings.values[key].error(f"expected {limit}{unit}, found {settings.values[key].value}")
    return value


def _matching(settings: Settings, key: str, pattern: str, expected: str) -> str:
    """Return a string in lower case, or an empty string if it is not set."""
    value = settings.find(key)
    if value is not None and not re.fullmatch(pattern, value.value.lower()):
        raise value.error(f"expected {expected}, found {value.value!r}")
    return str(settings.get(key)).lower()


def _choice(settings: Settings, keys: Sequence[str], choices: Collection[str], default: str) -> str:
    value = settings.find(*keys)
    if value is None or not value.value:
        return default
    if value.value.lower() not in choices:
        raise value.error(f"expected one of {', '.join(choices)}, found {value.value!r}")
    return str(value.value).lower()


def _node_name(settings: Settings) -> str:
    name = str(settings.get("node_name") or sockaddr.host_name()).strip()
    if not name:
        raise ConfigError("node_name: expected a name, found only spaces")
    if not re.fullmatch(r"[A-Za-z0-9.-]{1,63}", name):
        settings.warnings.append(f"node_name: DNS cannot find {name!r}, expected up to 63 letters, digits and dashes")
    return name


def _node_meta(settings: Settings) -> dict[str, str]:
    meta = settings.get("node_meta", default={})
    for number, (key, item) in enumerate(meta.items()):
        if not re.fullmatch(r"(?!consul-)[A-Za-z0-9_-]{1,128}", key):
            raise item.error("expected a key of up to 128 letters, digits, - and _ that does not start with consul-")
        if number >= _META_MAX or len(item.value.encode(errors="replace")) > _META_VALUE_MAX:
            raise item.error(f"expected at most {_META_MAX} values of at most {_META_VALUE_MAX} bytes")
    return {key: item.value for key, item in meta.items()}


def _data_dir(settings: Settings) -> str:
    path = str(settings.get("data_dir"))
    if not path and not settings.dev:
        raise ConfigError("data_dir is not set, expected -data-dir, the key data_dir, or -dev")
    if os.path.exists(path) and not os.path.isdir(path):
        raise settings.values["data_dir"].error(f"{path} is not a directory")
    return path


def _bootstrap_expect(settings: Settings, server: bool) -> int:
    expect: int = _in_range(settings, "bootstrap_expect", 0, 0)
    bootstrap = settings.get("bootstrap", default=False)
    if (expect or bootstrap) and not server:
        raise settings.values["bootstrap_expect" if expect else "bootstrap"].error("requires server = true")
    if expect > 1 and (bootstrap or settings.dev):
        raise settings.values["bootstrap_expect"].error(f"cannot be used with {'bootstrap' if bootstrap else '-dev'}")
    if expect and expect % 2 == 0:
        settings.warn(
            settings.values["bootstrap_expect"], f"{expect} servers survive no more failures than {expect - 1}"
        )
    return 1 if bootstrap or (settings.dev and server) else expect


def _gossip_key(settings: Settings) -> bytes:
    value = settings.find("encrypt")
    if value is None or not value.value:
        return b""
    try:
        return decode_key(value.value)
    except ValueError:
        raise value.error("expected 16, 24 or 32 bytes in Base64, as `consul keygen` prints them") from None


def decode_key(text: str) -> bytes:
    """Return the gossip key that ``text`` has in Base64. Raises ValueError."""
    key = binascii.a2b_base64(text.strip(), strict_mode=True)
    if len(key) not in (16, 24, 32):
        raise ValueError("invalid key length")
    return key


def _limits(settings: Settings) -> Limits:
    default = _DEFAULT.limits
    return Limits(
        _in_range(settings, "limits.http_max_conns_per_client", 0, default.http_max_conns_per_client),
        _in_range(settings, "limits.kv_max_value_size", 1, default.kv_max_value_size, maximum=_KV_VALUE_MAX),
        _in_range(settings, "limits.txn_max_req_len", 1, default.txn_max_req_len, maximum=_TXN_MAX),
    )


def _zookeeper(settings: Settings, server: bool) -> ZooKeeperConfig:
    defaults = _DEFAULT.zookeeper._asdict().items()
    config = ZooKeeperConfig(*(settings.get(f"zookeeper.{name}", default=default) for name, default in defaults))
    for name, is_valid, expected in (
        ("ensemble", all(is_host_port(part.strip()) for part in config.ensemble.split(",")), '"host:port,host:port"'),
        ("credentials", all(config.credentials.partition(":")), '"name:password"'),
        ("curator_path", re.fullmatch(r"off|(/[^/]+)+", config.curator_path), '"off" or a path such as "/services"'),
        ("spring", True, ""),
    ):
        value = settings.find(f"zookeeper.{name}")
        if value is None or not value.value:
            continue
        if not is_valid:
            raise value.error(f"expected {expected}")
        if not (server and config.ensemble):
            settings.warn(value, "no effect: only a server with zookeeper.ensemble uses it")
    return config


def _eureka(settings: Settings, server: bool) -> EurekaConfig:
    listen, peers = settings.get("eureka.listen"), settings.get("eureka.peers", default=())
    if listen and not is_host_port(listen):
        raise settings.values["eureka.listen"].error(f'expected "host:port", found {listen!r}')
    for peer in peers:
        if not _is_http_url(peer.value):
            # The message omits the value, which may have a password.
            raise peer.error('expected "http://host:port/eureka/"')
    for key in ("eureka.peers", "eureka.self_preservation", "eureka.eviction_interval"):
        if settings.get(key) and not server:
            settings.warn(settings.values[key], "no effect: only a server uses it")
    return EurekaConfig(
        split_host_port(listen) if listen else None,
        tuple(peer.value for peer in peers),
        settings.get("eureka.self_preservation", default=True),
        _in_range(settings, "eureka.eviction_interval", 0, 0, maximum=24 * 3600) or _DEFAULT.eureka.eviction_interval,
        settings.get("eureka.safeguards", default=True),
    )


def _is_http_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        return url.scheme == "http" and bool(url.hostname) and url.port != 0 and not (url.query or url.fragment)
    except ValueError:
        return False


def _log(settings: Settings) -> LogConfig:
    syslog = settings.get("enable_syslog", default=False)
    return LogConfig(
        settings.get("log_json", default=False),
        settings.get("log_file"),
        _in_range(settings, "log_rotate_duration", 0, 0) or _DEFAULT.log.rotate_duration,
        _in_range(settings, "log_rotate_bytes", 0, 0),
        _in_range(settings, "log_rotate_max_files", -1, 0),
        _choice(settings, ["syslog_facility"], _FACILITIES, "local0").upper() if syslog else "",
    )


def _definitions(settings: Settings) -> tuple[tuple[Definition, ...], tuple[Definition, ...]]:
    # Imported late, because `quorate consul version` does not need the catalog's records.
    from quorate.servers.consul.config import definitions

    return (
        tuple(definitions.service(block, settings) for block in settings.get("services", default=())),
        tuple(definitions.check(block) for block in settings.get("checks", default=())),
    )


def _watches(settings: Settings, datacenter: str) -> tuple[WatchConfig, ...]:
    if not settings.get("watches"):
        return ()
    from quorate.servers.consul.config.watches import watch

    return tuple(watch(block, datacenter) for block in settings.get("watches"))


def _acl(settings: Settings, datacenter: str) -> AclConfig:
    get = settings.get
    enabled = get("acl.enabled", default=settings.find("acl_datacenter") is not None)
    key = "primary_datacenter" if get("primary_datacenter") else "acl_datacenter"
    if _matching(settings, key, r"[a-z0-9_-]*", "only letters, digits, - and _") not in ("", datacenter):
        if enabled:
            raise settings.values[key].error(f"expected {datacenter}, which keeps its own ACLs: {ONE_DATACENTER}")
        settings.warn(settings.values[key], f"no effect: {ONE_DATACENTER}")
    down_policies = ("allow", "deny", "extend-cache", "async-cache")
    return AclConfig(
        enabled,
        _choice(settings, ["acl.default_policy", "acl_default_policy"], ("allow", "deny"), "allow"),
        _choice(settings, ["acl.down_policy", "acl_down_policy"], down_policies, "extend-cache"),
        get("acl.token_ttl", "acl_ttl", default=_DEFAULT.acl.token_ttl),
        get("acl.tokens.initial_management", "acl.tokens.master", "acl_master_token"),
        get("acl.tokens.agent", "acl_agent_token"),
        get("acl.tokens.default", "acl_token"),
        get("acl.tokens.agent_recovery", "acl.tokens.agent_master", "acl_agent_master_token"),
        get("acl.enable_token_persistence", default=False),
        get("acl.tokens.config_file_service_registration"),
        get("acl.tokens.dns"),
    )


def _tls(settings: Settings, protocol: str) -> TlsConfig:
    """Return the settings of ``https`` or ``internal_rpc``. ``tls.defaults`` overrides the flat keys of Consul 1.8."""

    def keys(name: str) -> list[str]:
        return [f"tls.{protocol}.{name}", f"tls.defaults.{name}", name]

    internal = protocol == "internal_rpc"
    incoming = keys("verify_incoming")
    if settings.get(flat := "verify_incoming_rpc" if internal else "verify_incoming_https"):
        incoming.insert(1, flat)
    hostname = internal and settings.get(*keys("verify_server_hostname"), default=False)
    tls = TlsConfig(
        **{name: settings.get(*keys(name)) for name in ("ca_file", "ca_path", "cert_file", "key_file")},
        verify_incoming=settings.get(*incoming, default=False),
        verify_outgoing=hostname or (internal and settings.get(*keys("verify_outgoing"), default=False)),
        verify_server_hostname=hostname,
        min_version=_TLS_VERSIONS[_choice(settings, keys("tls_min_version"), _TLS_VERSIONS, "tls12")],
    )
    authority, identity = tls.ca_file or tls.ca_path, tls.cert_file and tls.key_file
    for enabled, names, present, missing in (
        (tls.cert_file or tls.key_file, keys("cert_file") + keys("key_file"), identity, "both cert_file and key_file"),
        (tls.verify_incoming, incoming, authority and identity, "ca_file or ca_path, and cert_file and key_file"),
        (
            tls.verify_outgoing,
            keys("verify_outgoing") + keys("verify_server_hostname"),
            authority,
            "ca_file or ca_path",
        ),
    ):
        if enabled and not present and (value := settings.find(*names)):
            raise value.error(f"TLS requires {missing}")
    return tls


def _domain(settings: Settings, key: str) -> str:
    """Return a domain in lower case and without dots at its ends, or an empty string if it is not set."""
    domain = str(settings.get(key)).lower().strip(".")
    if (domain or (key == "domain" and settings.find(key))) and not DOMAIN.fullmatch(domain):
        raise settings.values[key].error(f"expected a DNS name, found {settings.get(key)!r}")
    return domain


def _dns(settings: Settings, addresses: Addresses, datacenter: str) -> DnsSettings:
    def number(key: str, default: int = 0) -> int:
        return int(_in_range(settings, f"dns_config.{key}", 0, default, TTL_MAX))

    alt_domain, default = _domain(settings, "alt_domain"), _DEFAULT.dns
    if (
        alt_domain.partition(".")[0] in ("service", "connect", "node", "query", "addr", datacenter)
        and "." in alt_domain
    ):
        raise settings.values["alt_domain"].error(
            f"must not start with service, connect, node, query, addr or {datacenter}"
        )
    recursors = addresses.remote("recursors", 53)
    if any(host in ("0.0.0.0", "::") for host, _ in recursors):
        raise settings.values["recursors"].error("expected the address of a DNS server, found a wildcard")
    ttls = settings.get("dns_config.service_ttl", default={})
    return DnsSettings(
        _domain(settings, "domain") or default.domain,
        alt_domain,
        recursors,
        int(_in_range(settings, "dns_config.recursor_timeout", 0, 0) * SECOND) or default.recursor_timeout,
        number("node_ttl"),
        {name: min(max(int(item.seconds()), 0), TTL_MAX) for name, item in ttls.items()},
        settings.get("dns_config.only_passing", default=False),
        settings.get("dns_config.enable_truncate", default=False),
        number("a_record_limit"),
        number("udp_answer_limit") or default.udp_answer_limit,
        settings.get("dns_config.enable_additional_node_meta_txt", default=True),
        Soa(*(number(f"soa.{name}", value) for name, value in default.soa._asdict().items())),
    )


def _http(settings: Settings) -> HttpConfig:
    headers = settings.get("http_config.response_headers", default={})
    for name, item in headers.items():
        if not re.fullmatch(r"[!#-'*+.0-9A-Z^-z|~-]+", name) or not re.fullmatch(r"[\t -~]*", item.value):
            raise item.error("expected an HTTP header with one line of ASCII text")
    networks = []
    for item in settings.get("http_config.allow_write_http_from", default=()):
        try:
            networks.append(str(ip_network(item.value.strip() if "/" in item.value else "", strict=False)))
        except ValueError:
            raise item.error(f"expected a network such as 10.0.0.0/8, found {item.value!r}") from None
    return HttpConfig(
        {name: item.value for name, item in headers.items()},
        tuple(item.value for item in settings.get("http_config.block_endpoints", default=())),
        tuple(networks),
    )
