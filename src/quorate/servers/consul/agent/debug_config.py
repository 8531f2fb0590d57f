"""The ``DebugConfig`` of ``/v1/agent/self``: an agent's settings under the names of Consul 1.8.7, without secrets."""

from collections.abc import Iterable
from typing import Any, Final

from quorate.common.address import join_host_port
from quorate.common.go_duration import format_duration
from quorate.servers.consul.config.model import Address, AgentConfig
from quorate.servers.consul.http.responses import VERSION

_SECRETS: Final = ("ACLAgentMasterToken", "ACLAgentToken", "ACLMasterToken", "ACLToken", "EncryptKey", "KeyFile")


def debug_config(config: AgentConfig) -> dict[str, Any]:
    """Return the supported settings, plus those of unsupported features that clients such as Nomad read."""
    http, https, dns, tls = config.http_addresses, config.https_addresses, config.dns_addresses, config.internal_tls
    return dict.fromkeys(_SECRETS, "hidden") | {
        "ACLDefaultPolicy": config.acl.default_policy,
        "ACLDownPolicy": config.acl.down_policy,
        "ACLTokenTTL": _duration(config.acl.token_ttl),
        "ACLsEnabled": config.acl.enabled,
        "AdvertiseAddrLAN": config.advertise_addr,
        "AdvertiseAddrWAN": config.tagged_addresses.get("wan", config.advertise_addr),
        "BindAddr": config.bind_addr,
        "BootstrapExpect": config.bootstrap_expect,
        "CAFile": tls.ca_file,
        "CAPath": tls.ca_path,
        "CertFile": tls.cert_file,
        "CheckOutputMaxSize": config.check_output_max_size,
        "CheckUpdateInterval": _duration(config.check_update_interval),
        "ClientAddrs": list(dict.fromkeys(host for host, _ in (*http, *https, *dns))),
        "ConnectEnabled": False,
        "DNSAddrs": [*_urls("tcp", dns), *_urls("udp", dns)],
        "DNSDomain": f"{config.dns.domain}.",
        "DNSPort": _port(dns),
        "DataDir": config.data_dir,
        "Datacenter": config.datacenter,
        "DevMode": config.dev,
        "DiscardCheckOutput": config.discard_check_output,
        "EnableAgentTLSForChecks": config.enable_agent_tls_for_checks,
        "EnableLocalScriptChecks": config.enable_local_script_checks,
        "EnableRemoteScriptChecks": config.enable_script_checks,
        "GRPCAddrs": [],
        "GRPCPort": -1,
        "HTTPAddrs": [*_urls("tcp", http), *(f"unix://{path}" for path in config.unix_sockets.http)],
        "HTTPBlockEndpoints": config.http.block_endpoints,
        "HTTPMaxConnsPerClient": config.limits.http_max_conns_per_client,
        "HTTPPort": _port(http),
        "HTTPSAddrs": [*_urls("tcp", https), *(f"unix://{path}" for path in config.unix_sockets.https)],
        "HTTPSPort": _port(https),
        "KVMaxValueSize": config.limits.kv_max_value_size,
        "LeaveOnTerm": config.leave_on_terminate,
        "Logging": {"LogLevel": config.log_level.upper()},
        "NodeID": config.node_id,
        "NodeMeta": dict(config.node_meta),
        "NodeName": config.node_name,
        "PidFile": config.pid_file,
        "PrimaryDatacenter": config.datacenter,
        "RPCAdvertiseAddr": f"tcp://{join_host_port(config.advertise_addr, config.server_port)}",
        "RPCBindAddr": f"tcp://{join_host_port(config.bind_addr, config.server_port)}",
        "RPCHoldTimeout": _duration(config.rpc_hold_timeout),
        "RetryJoinLAN": [join_host_port(*address) for address in config.retry_join],
        "SegmentName": "",
        "SerfAdvertiseAddrLAN": f"tcp://{join_host_port(config.advertise_addr, config.serf_lan_port)}",
        "SerfBindAddrLAN": f"tcp://{join_host_port(config.bind_addr, config.serf_lan_port)}",
        "SerfPortLAN": config.serf_lan_port,
        "SerfPortWAN": -1,
        "ServerMode": config.server,
        "ServerPort": config.server_port,
        "SessionTTLMin": _duration(config.session_ttl_min),
        "SkipLeaveOnInt": config.skip_leave_on_interrupt,
        "TaggedAddresses": dict(config.tagged_addresses),
        "TxnMaxReqLen": config.limits.txn_max_req_len,
        "VerifyIncomingHTTPS": config.https_tls.verify_incoming,
        "VerifyIncomingRPC": tls.verify_incoming,
        "VerifyOutgoing": tls.verify_outgoing,
        "VerifyServerHostname": tls.verify_server_hostname,
        "Version": VERSION,
    }


def _duration(seconds: float) -> str:
    return format_duration(round(seconds * 1e9))


def _port(addresses: tuple[Address, ...]) -> int:
    return addresses[0][1] if addresses else -1


def _urls(scheme: str, addresses: Iterable[Address]) -> list[str]:
    return [f"{scheme}://{join_host_port(*address)}" for address in addresses]
