"""Consul 1.8.7 and Quorate accept the same configurations, and resolve them to the same values."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from tests.support import consul, consul_configs
from tests.support.consul_agents import CONSUL, CONSUL_IN_SOAK, QUORATE, Agent, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.recordings import Recording

from quorate.common.go_duration import parse_duration
from quorate.servers.consul.config import AgentConfig, load

OTHER_KEYS = (
    *("DNSDomain", "Bootstrap", "BootstrapExpect", "SessionTTLMin", "RetryJoinLAN", "DNSRecursors", "DNSServiceTTL"),
    *("Services", "Checks"),
)
"""The keys of Consul's ``DebugConfig`` that have another form in Quorate."""


def is_valid_in_consul(directory: Path) -> bool:
    result = subprocess.run([consul.program(), "validate", directory], capture_output=True, timeout=TIMEOUT_S)
    assert result.returncode in (0, 1), result.stderr
    return result.returncode == 0


@pytest.mark.parametrize("text", consul_configs.VALID)
def test_both_accept(tmp_path: Path, recording: Recording, text: str) -> None:
    directory = consul_configs.write(tmp_path, {"a.hcl": text})
    assert recording.responses(lambda: is_valid_in_consul(directory))
    load([f"-config-dir={directory}"])


@pytest.mark.parametrize("text", [*consul_configs.INVALID, *consul_configs.REFUSED])
def test_consul_agrees_about_what_is_invalid(tmp_path: Path, recording: Recording, text: str) -> None:
    directory = consul_configs.write(tmp_path, {"a.hcl": text})
    assert recording.responses(lambda: is_valid_in_consul(directory)) == (text in consul_configs.REFUSED)


def as_debug_config(config: AgentConfig) -> dict[str, Any]:
    """Return the settings under the names of Consul's ``DebugConfig``. Durations are floats."""
    return {
        "NodeName": config.node_name,
        "NodeMeta": config.node_meta,
        "Datacenter": config.datacenter,
        "DataDir": config.data_dir,
        "DevMode": config.dev,
        "ServerMode": config.server,
        "BindAddr": config.bind_addr,
        "AdvertiseAddrLAN": config.advertise_addr,
        "TaggedAddresses": config.tagged_addresses,
        "SerfPortLAN": config.serf_lan_port,
        "ServerPort": config.server_port,
        "HTTPAddrs": [f"tcp://{host}:{port}" for host, port in config.http_addresses],
        "HTTPSAddrs": list(config.https_addresses),
        "DNSAddrs": [f"{kind}://{host}:{port}" for kind in ("tcp", "udp") for host, port in config.dns_addresses],
        "RetryJoinIntervalLAN": config.retry_interval,
        "RetryJoinMaxAttemptsLAN": config.retry_max,
        "LeaveOnTerm": config.leave_on_terminate,
        "SkipLeaveOnInt": config.skip_leave_on_interrupt,
        "EnableLocalScriptChecks": config.enable_local_script_checks,
        "EnableRemoteScriptChecks": config.enable_script_checks,
        "CheckUpdateInterval": config.check_update_interval,
        "CheckOutputMaxSize": config.check_output_max_size,
        "RPCHoldTimeout": config.rpc_hold_timeout,
        "ACLsEnabled": config.acl.enabled,
        "ACLDefaultPolicy": config.acl.default_policy,
        "ACLDownPolicy": config.acl.down_policy,
        "ACLTokenTTL": config.acl.token_ttl,
        "DNSAltDomain": config.dns.alt_domain,
        "DNSRecursorTimeout": config.dns.recursor_timeout / 1e9,
        "DNSNodeTTL": float(config.dns.node_ttl),
        "DNSOnlyPassing": config.dns.only_passing,
        "DNSEnableTruncate": config.dns.enable_truncate,
        "DNSUDPAnswerLimit": config.dns.udp_answer_limit,
        "DNSARecordLimit": config.dns.a_record_limit,
        "HTTPResponseHeaders": config.http.response_headers,
        "HTTPBlockEndpoints": list(config.http.block_endpoints),
        "HTTPMaxConnsPerClient": config.limits.http_max_conns_per_client,
        "KVMaxValueSize": config.limits.kv_max_value_size,
        "TxnMaxReqLen": config.limits.txn_max_req_len,
    }


def seconds(text: str) -> float:
    return parse_duration(text) / 1e9


def with_ports(hosts: list[str], default: int) -> list[tuple[str, int]]:
    parts = [host.rpartition(":") if ":" in host else (host, "", default) for host in hosts]
    return [(host.strip("[]"), int(port)) for host, _, port in parts]


def assert_same_definition(ours: Any, theirs: dict[str, Any]) -> None:
    for name, value in ours.items():
        found = theirs[{"Args": "ScriptArgs"}.get(name, name)]
        if name == "Checks":
            for our_check, their_check in zip(value, found, strict=True):
                assert_same_definition(our_check, their_check)
        elif name in ("TTL", "Interval", "DeregisterCriticalServiceAfter"):
            assert seconds(value) == seconds(found)
        else:
            assert value == (found or theirs["ID"] if name == "Name" else found), name


def create(agents: Agents, folder: Path, name: str) -> tuple[Agent, list[str]]:
    """Return an agent with the deployment ``name``, which is not started yet, and its flags."""
    flags = (
        ["-dev"] if name == "dev" else [f"-config-dir={consul_configs.write(folder, consul_configs.DEPLOYMENTS[name])}"]
    )
    flags += [] if name == "dev" else [f"-data-dir={folder / 'data'}"]
    agent = agents.create("a", *flags, token=consul_configs.RECOVERY_TOKEN)
    return agent, [f"-config-dir={agent.config_dir}", *flags]


@pytest.mark.parametrize("name", ["dev", *consul_configs.DEPLOYMENTS])
def test_resolved_values_equal_consuls(tmp_path: Path, recording: Recording, name: str) -> None:
    with Agents(tmp_path, CONSUL) as agents:
        agent, flags = create(agents, tmp_path, name)
        config = load(flags)
        ours = as_debug_config(config)
        varying = {"folder": str(tmp_path)} | {use: str(port) for use, port in agent.ports.items() if port > 0}

        def from_consul() -> dict[str, str]:
            """Return the JSON of each setting, with placeholders for what differs between runs."""
            agent.start()
            found = agent.wait_for_http().get("/v1/agent/self")["DebugConfig"]
            texts = {key: json.dumps(found[key]) for key in (*ours, *OTHER_KEYS)}
            for placeholder, value in varying.items():
                pattern = re.compile(rf"(?<!\d){re.escape(value)}(?!\d)")
                texts = {key: pattern.sub(f"<{placeholder}>", text) for key, text in texts.items()}
            # Without the setting, the ID is random.
            return texts | {"NodeID": json.dumps(config.node_id and found["NodeID"])}

        theirs = {
            key: json.loads(re.sub(r"<(\w+)>", lambda match: varying[match[1]], text))
            for key, text in recording.responses(from_consul).items()
        }
    assert ours == {key: seconds(theirs[key]) if type(ours[key]) is float else theirs[key] for key in ours}
    assert config.node_id == theirs["NodeID"]
    assert config.dns.domain == theirs["DNSDomain"].lower().strip(".")
    assert config.bootstrap_expect == (1 if theirs["Bootstrap"] or theirs["DevMode"] else theirs["BootstrapExpect"])
    assert config.session_ttl_min == (seconds(theirs["SessionTTLMin"]) or 10)
    assert list(config.retry_join) == with_ports(theirs["RetryJoinLAN"], config.serf_lan_port)
    assert list(config.dns.recursors) == with_ports(theirs["DNSRecursors"], 53)
    assert config.dns.service_ttl == {name: int(seconds(ttl)) for name, ttl in theirs["DNSServiceTTL"].items()}
    for definition, found in zip(config.services + config.checks, theirs["Services"] + theirs["Checks"], strict=True):
        assert_same_definition(definition.body, found)


@pytest.mark.parametrize("name", consul_configs.DEPLOYMENTS)
def test_our_agent_starts_with_the_deployment(tmp_path: Path, name: str) -> None:
    with Agents(tmp_path, QUORATE) as agents:
        agent, flags = create(agents, tmp_path, name)
        agent.start()
        agent.wait_for_http()
        config = load(flags)
        ids = {service.body.get("ID") or service.body["Name"] for service in config.services}
        assert agent.get("/v1/agent/self")["Config"]["Datacenter"] == config.datacenter
        assert set(agent.get("/v1/agent/services")) == ids


@pytest.mark.parametrize("kind", CONSUL_IN_SOAK)
def test_pid_file_and_json_log_file(tmp_path: Path, kind: str) -> None:
    pid_file = tmp_path / "consul.pid"
    with Agents(tmp_path, kind) as agents:
        agent = agents.start("a", f"-pid-file={pid_file}", "-log-json", f"-log-file={tmp_path}/agent.log")
        wait_until(lambda: pid_file.exists() and pid_file.read_text() == str(agent.pid), TIMEOUT_S, "the PID file")
        program = [consul.program()] if kind == CONSUL else [sys.executable, "-m", "quorate", "consul"]
        second = [*program, "agent", f"-config-dir={agent.config_dir}", f"-pid-file={pid_file}"]
        assert subprocess.run(second, capture_output=True, timeout=TIMEOUT_S).returncode != 0
        assert pid_file.read_text() == str(agent.pid)
        agent.put("/v1/agent/reload")
        agent.stop()
    assert not pid_file.exists()
    (log,) = tmp_path.glob("agent-*.log")
    lines = [json.loads(line) for line in log.read_text().splitlines()]
    assert lines
    assert all({"@level", "@message", "@timestamp"} <= line.keys() for line in lines)


def test_wrapper_script_runs_the_command(tmp_path: Path) -> None:
    wrapper = tmp_path / "consul"
    wrapper.write_text('#!/bin/sh\nexec quorate consul "$@"\n')
    wrapper.chmod(0o755)
    path = os.pathsep.join([str(tmp_path), os.path.dirname(sys.executable), os.defpath])
    command = ["consul", "agent", "-dev", "-hcl", "retry_joins = []"]
    result = subprocess.run(
        command, env={**os.environ, "PATH": path}, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    assert (result.returncode, result.stderr) == (
        1,
        "quorate: -hcl:1: retry_joins: unknown key; did you mean retry_join?\n",
    )
