"""The agent's flags and files. tests/servers/compat/consul/test_config.py compares the same corpus with Consul."""

import logging
import re
from ipaddress import ip_interface
from pathlib import Path

import pytest
from scripts import settings_reference
from tests.support import consul_configs

from quorate.cli.main import main
from quorate.errors import ConfigError
from quorate.node.consul.log_output import RotatingFile
from quorate.servers.consul import hcl
from quorate.servers.consul.config import AgentConfig, load
from quorate.servers.consul.config.keys import KEYS
from quorate.servers.consul.config.model import TlsConfig
from quorate.servers.consul.config.sockaddr import Interface
from quorate.servers.kv.protocol.commands import COMMAND_MAX, VALUE_MAX

pytestmark = pytest.mark.slow

LOOPBACK = Interface("lo", ip_interface("127.0.0.1/8"))
DOCKER = Interface("docker0", ip_interface("172.17.0.1/16"))
PRIVATE = Interface("eth0", ip_interface("10.1.2.3/24"), default=True)
PUBLIC = Interface("eth1", ip_interface("203.0.113.9/24"))
LINK_LOCAL = Interface("eth0", ip_interface("fe80::1/64"), default=True)
HOST = [LOOPBACK, DOCKER, LINK_LOCAL, PRIVATE, PUBLIC]


def from_hcl(text: str) -> AgentConfig:
    return load(["-dev", "-hcl", text], lambda: HOST)


@pytest.mark.parametrize(("text", "message"), [*consul_configs.INVALID.items(), *consul_configs.REFUSED.items()])
def test_error_names_its_place_and_no_secret(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(message)) as raised:
        load(["-config-dir", str(consul_configs.write(tmp_path, {"a.hcl": text}))], lambda: HOST)
    assert re.search(r"a\.hcl:\d+: ", str(raised.value))
    assert "s3cret" not in str(raised.value)


def test_last_of_repeated_json_keys_wins_even_if_it_is_null() -> None:
    config = from_hcl('{"node_name": "a", "node_name": "b", "datacenter": "a", "datacenter": null}')
    assert (config.node_name, config.datacenter) == ("b", "dc1")


def test_null_does_not_remove_a_key_with_another_spelling() -> None:
    assert from_hcl('{"datacenter": "a", "Datacenter": null}').datacenter == "a"


def test_flags_override_files_and_lists_are_appended(tmp_path: Path) -> None:
    files = {
        "b.hcl": 'node_name = "b" domain = "b" datacenter = "b" retry_join = ["b"] node_meta { x = "b" y = "b" }',
        "a.json": '{"node_name": "a", "domain": "a", "pid_file": "a", "retry_join": ["a:1"]}',
    }
    directory = consul_configs.write(tmp_path, files)
    flags = "--node flag -datacenter=flag -retry-join flag -node-meta y:flag:1 -server -serf-lan-port 9 --server=false"
    config = load(["-hcl", 'datacenter = "hcl" retry_join = ["::1"]', *flags.split(), f"-config-file={directory}"])
    assert (config.pid_file, config.dns.domain, config.node_name, config.datacenter) == ("a", "b", "flag", "hcl")
    assert config.retry_join == (("flag", 9), ("a", 1), ("b", 9), ("::1", 9))
    assert (config.node_meta, config.server) == ({"x": "b", "y": "flag:1"}, False)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("-dev -retry-jion=a", "unknown flag -retry-jion; did you mean -retry-join?"),
        ("-dev -server true", "unexpected argument after -server"),
        ("-dev=yes", "-dev: expected true or false"),
        ("-dev -node", "-node: expected a value"),
        ("-dev -http-port=x", "-http-port: ports.http: expected an integer"),
        ("-dev -bootstrap-expect=3", "cannot be used with -dev"),
        ("-dev -config-file=missing.hcl", "missing.hcl: cannot be read: no such file"),
        ("-bind=127.0.0.1", "data_dir is not set"),
    ],
)
def test_invalid_flag(flags: str, message: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(message)):
        load(flags.split())


def test_wildcard_bind_advertises_the_only_private_address() -> None:
    flags = ["-data-dir=data"]
    assert load(flags, lambda: [LOOPBACK, DOCKER._replace(up=False), PRIVATE, PUBLIC]).advertise_addr == "10.1.2.3"
    assert load(flags, lambda: [LOOPBACK]).advertise_addr == "127.0.0.1"
    with pytest.raises(ConfigError, match=r"found 172\.17\.0\.1, 10\.1\.2\.3; choose one with -bind"):
        load(flags, lambda: HOST)


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("{{ GetPrivateIP }}", "10.1.2.3"),
        ("{{GetPrivateIPs}} 127.0.0.1", "10.1.2.3 172.17.0.1 127.0.0.1"),
        (" {{- GetPublicIP -}} ", "203.0.113.9"),
        ('{{ GetInterfaceIP "eth0" }}', "10.1.2.3"),
        ("{{ GetInterfaceIPs `^eth\\d` }}", "10.1.2.3 203.0.113.9"),
        ('{{ GetPrivateInterfaces | include "network" "172.16.0.0/12" | attr "address" }}', "172.17.0.1"),
        ('{{ GetAllInterfaces | include "rfc" "1918" | sort "default,-size" | attr "address" }}', "10.1.2.3"),
        ('{{ GetDefaultInterfaces | exclude "type" "IPv6" | limit 1 | attr "address" }}', "10.1.2.3"),
        ('{{ GetAllInterfaces | include "flags" "forwardable|up" | join "address" " " }}',
         "172.17.0.1 10.1.2.3 203.0.113.9"),
    ],
)  # fmt: skip
def test_template(template: str, expected: str) -> None:
    config = load(["-dev", "-client", template], lambda: HOST)
    assert [host for host, _ in config.http_addresses] == expected.split()


def test_newer_tls_blocks_override_the_flat_keys() -> None:
    config = from_hcl("""
        ca_file = "old.pem"
        tls {
          defaults { ca_file = "ca.pem" cert_file = "a.pem" key_file = "a.key" verify_incoming = true }
          https { verify_incoming = false tls_min_version = "TLSv1_3" }
          internal_rpc { verify_server_hostname = true }
        }""")
    assert config.https_tls == TlsConfig("ca.pem", "", "a.pem", "a.key", min_version="TLSv1_3")
    assert config.internal_tls == TlsConfig("ca.pem", "", "a.pem", "a.key", True, True, True)


def test_tokens_in_all_spellings() -> None:
    config = from_hcl("""
        acl_master_token = "old" acl_token = "default" acl_agent_token = "agent"
        acl { tokens { initial_management = "new" agent_recovery = "recovery" config_file_service_registration = "a" } }
        services = [{ name = "a" }, { name = "b" token = "b" }]""")
    assert config.acl[4:8] == ("new", "agent", "default", "recovery")
    assert config.acl.config_file_service_registration_token == "a"
    assert [(service.body["Name"], service.token) for service in config.services] == [("a", ""), ("b", "b")]


def test_a_service_has_named_ports() -> None:
    ports = '[{ name = "http" port = 80 default = true }, { name = "admin" port = 81 }]'
    (service,) = from_hcl(f'service {{ name = "a" ports = {ports} }}').services
    assert service.body["Ports"] == [{"Name": "http", "Port": 80, "Default": True}, {"Name": "admin", "Port": 81}]


@pytest.mark.parametrize("key", ["encrypt_verify_incoming", "encrypt_verify_outgoing"])
@pytest.mark.parametrize("value", ["true", "false"])
def test_gossip_encryption_settings_point_to_tls(key: str, value: str) -> None:
    (warning,) = from_hcl(f"{key} = {value}").warnings
    assert warning.startswith(f"-hcl:1: {key}: no effect: only TLS encrypts")


def test_a_gossip_key_without_tls_warns() -> None:
    key = f'encrypt = "{"A" * 43}="'
    (warning,) = from_hcl(key).warnings
    assert warning.startswith("-hcl:1: encrypt: the key only authenticates: only TLS encrypts")
    assert from_hcl(f'{key} verify_outgoing = true ca_file = "ca.pem"').warnings == ()


def test_only_a_value_that_differs_from_our_behavior_warns() -> None:
    assert from_hcl("disable_update_check = true connect { enabled = false } ports { grpc = -1 }").warnings == ()
    assert from_hcl("\nconnect { enabled = true }").warnings == (
        "-hcl:2: connect.enabled: no effect: Quorate has no service mesh",
    )


def test_secret_in_a_file_that_all_users_may_read_warns(tmp_path: Path) -> None:
    file = tmp_path / "a.hcl"
    file.write_text('acl { tokens { agent = "s3cret" } }')
    for mode, warnings in ((0o644, 1), (0o640, 0)):
        file.chmod(mode)
        assert len(load(["-dev", f"-config-file={file}"]).warnings) == warnings


def test_log_file_rotates_by_size_and_age(tmp_path: Path) -> None:
    config = load(["-dev", f"-log-file={tmp_path}/", "-log-rotate-bytes=4", "-log-rotate-max-files=2"])
    (tmp_path / "consul-other.log").write_text("kept")
    handler = RotatingFile(config.log)
    for message, created in (("removed", 0), ("a", 0), ("b", 1), ("c", 2), ("d", 2 + 24 * 3600)):
        handler.emit(logging.makeLogRecord({"msg": message, "created": created}))
    assert [file.read_text() for file in sorted(tmp_path.iterdir())] == ["a\nb\n", "c\n", "d\n", "kept"]


def test_size_limits_go_up_to_those_of_the_store() -> None:
    limits = from_hcl(f"limits {{ kv_max_value_size = {VALUE_MAX} txn_max_req_len = {COMMAND_MAX} }}").limits
    assert limits[1:] == (VALUE_MAX, COMMAND_MAX)
    for text in (f"kv_max_value_size = {VALUE_MAX + 1}", f"txn_max_req_len = {COMMAND_MAX + 1}"):
        with pytest.raises(ConfigError, match="expected at most"):
            from_hcl(f"limits {{ {text} }}")


def test_hcl_limits_nesting() -> None:
    for text in ("a = " + "[" * 100, "a {" * 100, "a " * 100):
        with pytest.raises(hcl.ParseError, match="nested too deeply"):
            hcl.parse(text)


def test_documentation_lists_every_key_under_its_policy() -> None:
    page = settings_reference.PAGE.read_text(encoding="utf-8")
    supported, warned, refused = (
        page.partition(f"### {title}\n")[2].partition("\n#")[0]
        for title in ("Supported Consul settings", "Consul settings without effect", "Refused Consul settings")
    )
    for name, key in KEYS.items():
        if key.reason:
            assert f"`{name}`" in (refused if key.refused else warned)
        else:
            block, _, last = name.rpartition(".")
            (row,) = re.findall(rf"^\| {f'`{block}`' if block else 'the top level'} \|.*", supported, re.MULTILINE)
            assert f"`{last}`" in row, name


def test_command(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    directory = str(consul_configs.write(tmp_path, {"a.hcl": "protocol = 3"}))
    assert main(["consul", "validate", directory]) == 0
    out, err = capsys.readouterr()
    assert out == "Configuration is valid!\n"
    assert "a.hcl:1: protocol: no effect" in err
    assert main(["consul", "validate", "-config-format=json", directory]) == 1
    assert main(["consul", "members"]) == 2
    assert "use Consul's own CLI" in capsys.readouterr().err
    assert main(["consul", "--version"]) == 0
    assert capsys.readouterr().out.startswith("Consul v1.8.7\n")
