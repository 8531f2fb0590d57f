"""Agent configurations as deployment guides, Ansible roles and compose files write them.

Each is a directory, given as file names and texts. All hosts that an agent would contact are on loopback.
"""

import json
from pathlib import Path

GOSSIP_KEY = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="
RECOVERY_TOKEN = "recovery-token"
BASE = 'data_dir = "/opt/consul"\nbind_addr = "127.0.0.1"\n'
"""The least that a valid configuration needs on a host with several addresses."""

DEPLOYMENTS: dict[str, dict[str, str]] = {
    "defaults": {},
    "guide-server": {
        "consul.hcl": f"""
            # Shared by all agents.
            datacenter = "EU-1"
            encrypt = "{GOSSIP_KEY}"
            retry_join = ["127.0.0.11", "127.0.0.12:9301",]
            acl = {{
              enabled = true
              default_policy = "deny"
              enable_token_persistence = true
              tokens {{ agent_master = "{RECOVERY_TOKEN}" }}
            }}
            performance {{ raft_multiplier = 1 }}
        """,
        "server.hcl": """
            server = true  // three of them
            bootstrap_expect = 3
            /* The UI needs
               all interfaces. */
            ui = true
            connect { enabled = true }
            autopilot { cleanup_dead_servers = true, last_contact_threshold = "200ms" }
            telemetry { prometheus_retention_time = "24h" disable_hostname = true }
            limits { http_max_conns_per_client = 0x100 kv_max_value_size = 262144 }
            retry_join = ["127.0.0.13"]
            session_ttl_min = "1m30s"
        """,
        "consul.env": "CONSUL_FLAGS=",
    },
    "ansible-client": {
        "config.json": json.dumps(
            {
                "addresses": {"dns": "127.0.0.1", "grpc": "127.0.0.1", "http": "127.0.0.1", "https": "127.0.0.1"},
                "advertise_addr": "127.0.0.7",
                "advertise_addr_wan": "127.0.0.8",
                "auto_encrypt": {"tls": False},
                "bootstrap": False,
                "datacenter": "dc1",
                "disable_update_check": False,
                "domain": "Example.Internal.",
                "alt_domain": "consul",
                "enable_local_script_checks": True,
                "enable_script_checks": False,
                "enable_syslog": False,
                "encrypt": "",
                "encrypt_verify_incoming": True,
                "leave_on_terminate": False,
                "log_level": "WARN",
                "log_rotate_duration": "24h",
                "node_meta": {"rack": "r1", "Role": "db"},
                "node_id": "ADF4238A-882B-9DDC-4A9D-5B6758E4159E",
                "performance": {"leave_drain_time": "5s", "raft_multiplier": 1, "rpc_hold_timeout": "3s"},
                "raft_protocol": 3,
                "recursors": ["127.0.0.53", "127.0.0.54:5353", "127.0.0.53"],
                "rejoin_after_leave": True,
                "retry_interval": "5s",
                "retry_join": ["127.0.0.11", "[::1]:9301"],
                "retry_join_wan": [],
                "retry_max": 0,
                "server": False,
                "translate_wan_addrs": False,
                "ui": None,
                "dns_config": {
                    "allow_stale": True,
                    "node_ttl": "10s",
                    "service_ttl": {"*": "5s", "db*": "500ms"},
                    "enable_truncate": True,
                    "only_passing": True,
                    "a_record_limit": 8,
                },
            },
            indent=2,
        ),
        "meta.hcl": 'node_meta { rack = "r2", "zone" = "b" }\ntagged_addresses { virtual = "127.0.0.9" }',
    },
    "legacy-acl": {
        "acl.json": json.dumps(
            {
                "acl_datacenter": "dc1",
                "acl_default_policy": "deny",
                "acl_down_policy": "allow",
                "acl_ttl": "1m",
                "acl_agent_master_token": RECOVERY_TOKEN,
                "acl_enforce_version_8": False,
                "acl": {"down_policy": "deny"},
                "Skip_Leave_On_Interrupt": True,
                "http_config": [{"response_headers": {"Access-Control-Allow-Origin": "*"}}],
            }
        ),
        "http.hcl": """
            http_config {
              block_endpoints = ["/v1/kv/secret"]
              allow_write_http_from = ["127.0.0.1/8"]
            }""",
    },
    "services": {
        "agent.hcl": 'enable_script_checks = true\ncheck_update_interval = "0s"\ncheck_output_max_size = 512',
        "empty.json": "",
        "db.json": json.dumps(
            {
                "service": {
                    "ID": "db-1",
                    "Name": "db",
                    "Port": 5432,
                    "Tags": ["primary"],
                    "enable_tag_override": True,
                    "check": {"ttl": "10s", "DeregisterCriticalServiceAfter": "90m"},
                    "checks": [{"id": "db-tcp", "name": "TCP", "tcp": "127.0.0.1:1", "interval": "1m"}],
                },
                "checks": [{"id": "disk", "ScriptArgs": ["true"], "interval": "1m", "ServiceID": "db-1"}],
            }
        ),
        "web.hcl": """
            services {
              name = "web"
              port = 80
              meta = { version = "1.2" }
              weights { passing = 10 }
              tagged_addresses { wan { address = "127.0.0.8" port = 8080 } }
              checks = [
                {
                  http = "http://127.0.0.1:1/health"
                  method = "POST"
                  header { X-Probe = ["a", "b"] }
                  body = "{\\"deep\\": true}"
                  tls_skip_verify = true
                  interval = "1m"
                  notes = <<-EOT
                    Two
                      lines
                    EOT
                },
              ]
            }
            services { name = "cache" address = "127.0.0.6" }
            check = { name = "cron", ttl = "1h", status = "passing", notes = "${HOME} \\u00e9\\t${f("x")}" }
        """,
    },
    "sdk-harness": {
        "config.json": json.dumps(
            {
                "performance": {"raft_multiplier": 1},
                "bootstrap": True,
                "server": True,
                "segments": None,
                "disable_update_check": True,
                "log_level": "debug",
                "addresses": {},
                "acl": {"tokens": {}},
                "connect": {"enabled": True, "ca_config": {"cluster_id": "11111111-2222-3333-4444-555555555555"}},
            }
        )
    },
}

VALID = [
    'ca_file = "ca.pem" cert_file = "a.pem" key_file = "a.key" verify_incoming_rpc = true',
    'ca_path = "/etc/ssl" verify_server_hostname = true ports { https = 8501, http = -1 }',
    'client_addr = "127.0.0.1 {{ GetAllInterfaces | include \\"network\\" \\"::1/128\\" | attr \\"address\\" }}"',
    'datacenter = ["a"]',
    "server = true bootstrap_expect = 1 bootstrap = true",
    'primary_datacenter = "other"',
    'client_addr = "[::]", client_addr = "0.0.0.0", addresses = { http = "unix:///run/consul.sock" },',
    'service { name = "web" connect { sidecar_service {} } }',
    'dns_config "service_ttl" { "*" = "5s" }',
    "watches = [] auto_config { enabled = false }",
]
"""Texts that Consul and Quorate accept beside ``BASE``."""

INVALID = {
    "\nretry_joins = []": "a.hcl:2: retry_joins: unknown key; did you mean retry_join?",
    "ports {\n htpp = 1 }": "a.hcl:2: ports.htpp: unknown key; did you mean http?",
    'zookeeper { ensemble = "zk1,zk2" }': 'zookeeper.ensemble: expected "host:port,host:port"',
    'zookeeper { credentials = "s3cret" }': 'zookeeper.credentials: expected "name:password"',
    'zookeeper { curator_path = "services/" }': 'zookeeper.curator_path: expected "off" or a path',
    "ports.http = 1": "a.hcl:1: ports.http: unknown key",
    'ports { http = "8500" }': "ports.http: expected an integer, found a string",
    "ports { http = 65536 }": "ports.http: expected a port from 1 to 65535",
    "ports { http = 8600 }": "ports.http: 127.0.0.1 port 8600 is also the address of dns",
    "ports { http = 1 } ports { dns = 2 }": "ports: expected one block, found a list",
    'server = "true"': "server: expected true or false, found a string",
    'retry_join = "a"': "retry_join: expected a list of strings, found a string",
    "retry_interval = 30": 'retry_interval: expected a duration such as "30s", found a number',
    'gossip_lan { probe_interval = "1" }': "gossip_lan.probe_interval: expected a duration",
    'datacenter = "a.b"': "datacenter: expected only letters",
    "bootstrap = true": "bootstrap: requires server = true",
    "bootstrap_expect = 3": "bootstrap_expect: requires server = true",
    "server = true bootstrap = true bootstrap_expect = 3": "bootstrap_expect: cannot be used with bootstrap",
    'advertise_addr = "0.0.0.0"': "advertise_addr: expected an address that other hosts can reach",
    'client_addr = "localhost"': "client_addr: expected an IP address, found 'localhost'",
    'advertise_addr_ipv6 = "10.0.0.1"': "advertise_addr_ipv6: expected an IPv6 address",
    'bind_addr = "{{ GetPrivateAddress }}"': "bind_addr: the template uses 'GetPrivateAddress'",
    'bind_addr = "{{ GetInterfaceIP \\"missing0\\" }}"': "finds no address on this host",
    'recursors = ["0.0.0.0"]': "recursors: expected the address of a DNS server",
    'alt_domain = "node.example"': "alt_domain: must not start with",
    'encrypt = "s3cret!"': "encrypt: expected 16, 24 or 32 bytes in Base64",
    "\n\nencrypt = s3cret": "a.hcl:3: expected a quoted string or another value, found a word without quotes",
    'acl { tokens { agent = "s3cret }}': "a.hcl:1: a string has no closing quote",
    'acl { tokens { agent = ["s3cret", "b"] }}': "acl.tokens.agent: expected a string, found a list",
    'node_meta { "consul-x" = "y" }': "node_meta.consul-x: expected a key",
    "node_meta { rack = 1 }": "node_meta.rack: expected a string, found a number",
    "check_output_max_size = 0": "check_output_max_size: expected at least 1",
    'http_config { allow_write_http_from = ["10.0.0.1"] }': "expected a network such as",
    'service { name = "a" } service { name = "b" }': "write services for several",
    'service {\n name = "a"\n check { script = "true" } }': "a.hcl:3: service.check.script: unknown key",
    'service { name = "a" weights { passing = 0 } }': "Invalid Weights",
    'service { name = "a" enableTagOverride = true }': "did you mean enable_tag_override?",
    '{"server": true,\n"ui" true}': "a.hcl:2: invalid JSON",
    '{"node_meta": {"a": "b:"},\n"acl": {\n"enable": true}}': "a.hcl:3: acl.enable: unknown key; did you mean enabled?",
}
"""Texts that both refuse beside ``BASE``, each with a part of Quorate's error."""

REFUSED = {
    "auto_encrypt { tls = true }": "auto_encrypt.tls: not supported",
    'retry_join = ["provider=aws secret_access_key=s3cret"]': "cloud auto-join is not supported",
    'retry_join_wan = ["127.0.0.2"]': "retry_join_wan: not supported",
    'primary_datacenter = "other" acl { enabled = true }': "primary_datacenter: expected dc1",
    'acl_datacenter = "other"': "acl_datacenter: expected dc1",
    "acl { enable_key_list_policy = true }": "acl.enable_key_list_policy: not supported",
    'serf_lan_allowed_cidrs = ["10.0.0.0/8"]': "serf_lan_allowed_cidrs: not supported",
    'watches = [{ type = "key" key = "a" args = ["true"] datacenter = "other" }]': "watches.datacenter: expected dc1",
    'service { name = "a" kind = "mesh-gateway" port = 1 }': "kind is not supported",
    '\nservice { name = "a" check { http = "http://a" } }': "a.hcl:2: service: Invalid check: Interval must be > 0",
    "limits { kv_max_value_size = 2000000 }": "limits.kv_max_value_size: expected at most 1048576",
    'session_ttl_min = "25h"': "session_ttl_min: expected at most 86400 seconds, found 25h",
    "verify_incoming = true": "verify_incoming: TLS requires",
    "verify_server_hostname = true": "verify_server_hostname: TLS requires",
    'acl { default_policy = "denied" }': "acl.default_policy: expected one of allow, deny",
}
"""Texts that ``consul validate`` accepts beside ``BASE``, and Quorate refuses."""


def write(folder: Path, files: dict[str, str]) -> Path:
    """Write ``BASE`` and then ``files`` to a new configuration directory in ``folder``, and return it."""
    directory = folder / "consul.d"
    directory.mkdir()
    for name, text in {"00-base.hcl": BASE, **files}.items():
        (directory / name).write_text(text)
    return directory
