"""Every key of Consul's configuration, with its type and what Quorate does with it.

Each key has one of three policies: it is supported, it causes a warning because it has no effect, or it is refused
because ignoring it would be unsafe. Any other key is an error, as in Consul. The tables in docs/reference/settings.md
are generated from this module.

Source: Consul's documentation ("Agent configuration"), for version 1.8.7 and the common keys of later versions.
"""

from typing import Final, NamedTuple

STRING: Final = "a string"
BOOL: Final = "true or false"
INT: Final = "an integer"
FLOAT: Final = "a number"
DURATION: Final = 'a duration such as "30s"'
STRINGS: Final = "a list of strings"
MAP: Final = "a block of strings"
BLOCK: Final = "one block"
"""A block whose keys are not in this table."""
BLOCKS: Final = "a list of blocks"


class Key(NamedTuple):
    """The type and the policy of one key.

    Attributes:
        reason: Why the key is not supported, or empty if it is.
        refused: Whether the key is an error instead of a warning.
        in_effect: The value that describes what Quorate does anyway. It causes no warning and no error. If it is None,
            the empty values (false, 0, "", []) cause no warning or error.
    """

    kind: str
    reason: str = ""
    refused: bool = False
    in_effect: object = None


def _keys(kinds: dict[str, str], reason: str = "", refused: bool = False, in_effect: object = None) -> dict[str, Key]:
    """Return keys with one policy. ``kinds`` maps a type to names that are separated by spaces."""
    return {name: Key(kind, reason, refused, in_effect) for kind, names in kinds.items() for name in names.split()}


def _each(blocks: str, names: str) -> str:
    return " ".join(f"{block}.{name}" for block in blocks.split() for name in names.split())


_TLS: Final = "tls.defaults tls.https tls.internal_rpc"
_GOSSIP: Final = "gossip_lan gossip_wan"
NO_MESH: Final = "Quorate has no service mesh"
ONE_DATACENTER: Final = "Quorate does not federate datacenters"
ENTERPRISE: Final = "it belongs to Consul Enterprise"
ONLY_TLS: Final = (
    "only TLS encrypts the traffic between agents; set verify_incoming, verify_outgoing and verify_server_hostname"
)
_CONSOLE: Final = "the agent always serves Quorate's console at /ui/"
_NO_VALUE: Final = object()
"""The ``in_effect`` of a key that causes a warning with any value."""

_CARRIED_OUT: Final = _keys({
    STRING: f"""
        node_name node_id datacenter primary_datacenter domain alt_domain data_dir pid_file log_level encrypt
        log_file syslog_facility bind_addr serf_lan client_addr {_each("addresses", "dns http https")}
        {_each("unix_sockets", "user group mode")}
        advertise_addr advertise_addr_ipv4 advertise_addr_ipv6
        advertise_addr_wan advertise_addr_wan_ipv4 advertise_addr_wan_ipv6
        acl_datacenter acl_default_policy acl_down_policy acl_master_token acl_agent_token acl_agent_master_token
        acl_token acl.default_policy acl.down_policy
        {_each("acl.tokens", "initial_management master agent default agent_recovery agent_master")}
        acl.tokens.config_file_service_registration acl.tokens.dns
        ca_file ca_path cert_file key_file tls_min_version
        {_each(_TLS, "ca_file ca_path cert_file key_file tls_min_version")}
        {_each("zookeeper", "ensemble credentials curator_path")} eureka.listen""",
    BOOL: f"""
        server bootstrap leave_on_terminate skip_leave_on_interrupt acl.enabled acl.enable_token_persistence
        allow_unauthenticated_peers
        enable_script_checks enable_local_script_checks discard_check_output enable_agent_tls_for_checks
        verify_incoming verify_incoming_https verify_incoming_rpc verify_outgoing verify_server_hostname
        {_each(_TLS, "verify_incoming verify_outgoing")}
        {_each("tls.defaults tls.internal_rpc", "verify_server_hostname")}
        disable_keyring_file autopilot.cleanup_dead_servers zookeeper.spring eureka.self_preservation eureka.safeguards
        log_json enable_syslog {_each("dns_config", "only_passing enable_truncate enable_additional_node_meta_txt")}""",
    INT: f"""
        bootstrap_expect retry_max check_output_max_size {_each("ports", "dns http https serf_lan server")}
        log_rotate_bytes log_rotate_max_files dns_config.udp_answer_limit dns_config.a_record_limit autopilot.min_quorum
        {_each("dns_config.soa", "refresh retry expire min_ttl")} performance.raft_multiplier
        {_each("limits", "http_max_conns_per_client kv_max_value_size txn_max_req_len")}""",
    DURATION: """
        retry_interval check_update_interval session_ttl_min acl_ttl acl.token_ttl performance.rpc_hold_timeout
        reconnect_timeout log_rotate_duration dns_config.node_ttl dns_config.recursor_timeout
        eureka.eviction_interval""",
    STRINGS: """
        start_join retry_join recursors http_config.block_endpoints http_config.allow_write_http_from eureka.peers""",
    MAP: "node_meta tagged_addresses dns_config.service_ttl http_config.response_headers",
    BLOCK: "service check",
    BLOCKS: "services checks watches",
})  # fmt: skip

_WARNED: Final = {
    **_keys({
        STRING: "serf_wan",
        INT: f"protocol {_each(_GOSSIP, 'gossip_nodes suspicion_mult retransmit_mult')}",
        DURATION: f"""
            reconnect_timeout_wan advertise_reconnect_timeout
            {_each(_GOSSIP, "gossip_interval probe_interval probe_timeout")}""",
    }, "agents do not gossip"),
    **_keys({BOOL: "encrypt_verify_incoming encrypt_verify_outgoing"}, ONLY_TLS, in_effect=_NO_VALUE),
    **_keys({BOOL: "rejoin_after_leave"}, "an agent joins the servers that its configuration names"),
    **_keys({
        STRING: "autopilot.redundancy_zone_tag autopilot.upgrade_version_tag",
        BOOL: "autopilot.disable_upgrade_migration",
        INT: "raft_protocol raft_snapshot_threshold raft_trailing_logs autopilot.max_trailing_logs",
        DURATION: """
            raft_snapshot_interval autopilot.last_contact_threshold autopilot.server_stabilization_time
            performance.leave_drain_time server_rejoin_age_max""",
        BLOCK: "raft_boltdb raft_logstore",
    }, "servers do not run Consul's Raft, and have their own criteria for health"),
    **_keys({
        STRING: "addresses.grpc addresses.grpc_tls connect.ca_provider connect.test_ca_leaf_root_change_spread",
        BOOL: "connect.enabled enable_central_service_config auto_encrypt.allow_tls peering.enabled",
        INT: _each("ports", """
            grpc grpc_tls proxy_min_port proxy_max_port sidecar_min_port sidecar_max_port expose_min_port
            expose_max_port"""),
        STRINGS: "auto_encrypt.dns_san auto_encrypt.ip_san",
        BLOCK: "connect.ca_config tls.grpc xds",
        BLOCKS: "config_entries.bootstrap",
    }, NO_MESH),
    **_keys({
        STRING: "acl_replication_token acl.tokens.replication",
        BOOL: "translate_wan_addrs enable_acl_replication acl.enable_token_replication",
        INT: "retry_max_wan ports.serf_wan",
        DURATION: "retry_interval_wan primary_gateways_interval",
        STRINGS: "serf_wan_allowed_cidrs",
    }, ONE_DATACENTER),
    **_keys({
        STRING: _each("telemetry", """
            circonus_api_app circonus_api_token circonus_api_url circonus_broker_id circonus_broker_select_tag
            circonus_check_display_name circonus_check_force_metric_activation circonus_check_id
            circonus_check_instance_id circonus_check_search_tag circonus_check_tags circonus_submission_interval
            circonus_submission_url dogstatsd_addr metrics_prefix statsd_address statsite_address"""),
        BOOL: _each("telemetry", """
            disable_hostname filter_default disable_compat_1.9 enable_host_metrics retry_failed_connection"""),
        DURATION: "telemetry.prometheus_retention_time",
        STRINGS: "telemetry.dogstatsd_tags telemetry.prefix_filter",
    }, "the agent serves its metrics only at /v1/agent/metrics, in both formats"),
    **_keys({BOOL: "ui"}, _CONSOLE, in_effect=True),
    **_keys({STRING: "ui_dir ui_content_path", BLOCK: "ui_config"}, _CONSOLE),
    **_keys({
        BOOL: "dns_config.use_cache http_config.use_cache use_streaming_backend rpc.enable_streaming",
        INT: "cache.entry_fetch_max_burst",
        FLOAT: "cache.entry_fetch_rate",
        DURATION: "dns_config.cache_max_age dns_config.max_stale discovery_max_stale",
    }, "servers respond from memory, and an agent's cache has no settings"),
    **_keys({BOOL: "dns_config.allow_stale"}, "any server responds to DNS queries", in_effect=True),
    **_keys({
        STRING: "dns_config.recursor_strategy",
        BOOL: "dns_config.disable_compression",
    }, "this part of a DNS response is fixed"),
    **_keys({
        INT: "limits.rpc_max_burst limits.rpc_max_conns_per_client http_config.max_header_bytes",
        FLOAT: "limits.rpc_rate",
        DURATION: f"""
            default_query_time max_query_time
            {_each("limits", "https_handshake_timeout rpc_handshake_timeout rpc_client_timeout")}""",
        BLOCK: "limits.request_limits",
    }, "Quorate has its own limits and timeouts"),
    **_keys({
        STRING: f"server_name tls_cipher_suites {_each(_TLS, 'tls_cipher_suites')}",
        BOOL: "tls_prefer_server_cipher_suites",
    }, "the agent uses Python's cipher suites, and the standard name of servers"),
    **_keys({
        DURATION: "acl.policy_ttl acl.role_ttl acl.disabled_ttl acl_disabled_ttl",
    }, "the agent uses only acl.token_ttl"),
    **_keys({
        BOOL: """
            disable_update_check disable_anonymous_signature disable_coordinates disable_host_node_id
            disable_remote_exec""",
    }, "this feature is always off", in_effect=True),
    **_keys({
        BOOL: "enable_debug disable_http_unprintable_char_filter auto_reload_config",
        BLOCK: "locality",
    }, "Quorate does not have this feature"),
    **_keys({
        STRING: "license_path",
        BOOL: "dns_config.prefer_namespace acl.msp_disable_bootstrap",
        BLOCK: "snapshot_agent reporting",
        BLOCKS: "audit.sink acl.tokens.managed_service_provider",
    }, ENTERPRISE),
    **_keys({
        STRING: "revision version version_prerelease",
        BOOL: "acl_enforce_version_8",
        INT: "segment_limit segment_name_limit",
        FLOAT: "sync_coordinate_rate_target",
        DURATION: "ae_interval check_deregister_interval_min check_reap_interval sync_coordinate_interval_min",
        BLOCK: "consul",
    }, "Consul ignores it too"),
}  # fmt: skip

_REFUSED: Final = {
    **_keys(
        {BOOL: "auto_encrypt.tls", BLOCK: "auto_config"},
        "servers issue no certificates or settings; give the agent its own cert_file, key_file and tokens",
        refused=True,
    ),
    **_keys(
        {STRINGS: "start_join_wan retry_join_wan primary_gateways", BOOL: "connect.enable_mesh_gateway_wan_federation"},
        ONE_DATACENTER,
        refused=True,
    ),
    **_keys(
        {BOOL: "acl_enable_key_list_policy acl.enable_key_list_policy"},
        "every token that may read keys could also list them",
        refused=True,
    ),
    **_keys({STRINGS: "serf_lan_allowed_cidrs"}, "restrict the agent port with a firewall or TLS", refused=True),
    **_keys(
        {STRING: "segment partition", BOOL: "audit.enabled non_voting_server read_replica", BLOCKS: "segments"},
        ENTERPRISE,
        refused=True,
    ),
    **_keys({BLOCK: "cloud"}, "Quorate does not connect to HashiCorp's cloud", refused=True),
}

KEYS: Final = {**_CARRIED_OUT, **_WARNED, **_REFUSED}
"""By dotted path, such as ``ports.http``."""

# The keys that let the agent use files, run programs or contact other hosts. ``compose`` restricts these keys.
FILES: Final = frozenset(key for key in _CARRIED_OUT if key.endswith(("ca_file", "ca_path", "cert_file", "key_file")))
OUTPUTS: Final = ("data_dir", "pid_file", "log_file", "enable_syslog")
PROGRAM_SWITCHES: Final = ("enable_script_checks", "enable_local_script_checks")
DEFINITIONS: Final = ("services", "checks", "watches")
ADDRESSES: Final = ("recursors", "eureka.peers", "zookeeper.ensemble")
ADDRESS_FIELDS: Final = ("http", "tcp", "udp", "grpc", "h2ping", "path")
"""The fields of ``DEFINITIONS`` that name an address to contact. ``path`` is the URL of a watch's handler."""
PROGRAM_FIELDS: Final = ("args", "scriptargs", "script", "handler")
"""The fields of ``DEFINITIONS`` that name a program, in lower case and without underscores."""
