"""The ``[kv]`` table of a node's configuration file. Every error names the file and the key."""

from pathlib import Path

import pytest

from quorate.errors import ConfigError
from quorate.node.store import config as node_config
from quorate.node.store.config import KvConfig

GOOD = """
[node]
id = 2
data_dir = "data"

[kv]

[[kv.members]]
id = 1
peer = "10.0.0.1:7001"
client = "10.0.0.1:7002"
http = "10.0.0.1:8500"

[[kv.members]]
id = 2
peer = "10.0.0.2:7001"
client = "10.0.0.2:7002"
http = "10.0.0.2:8500"
"""


def load(file: str) -> KvConfig:
    config = node_config.load(file).kv
    assert config is not None
    return config


def test_valid_file_is_parsed(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(GOOD)
    config = load(str(path))
    assert (config.sid, config.data_dir) == (2, str(tmp_path / "data"))
    assert config.address("client") == ("10.0.0.2", 7002)


@pytest.mark.parametrize(
    ("line", "expected"),
    [("", 125), ("lease_ms = 100", 50), ("election_timeout_ms = 499", 50), ("heartbeat_ms = 7", 7)],
)
def test_heartbeats_are_rare_only_if_the_timeouts_allow_it(tmp_path: Path, line: str, expected: int) -> None:
    path = tmp_path / "node.toml"
    path.write_text(GOOD.replace("[kv]", f"[kv]\n{line}"))
    assert load(str(path)).heartbeat_ms == expected


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("id = 2\ndata", "id = 3\ndata", "node.id: 3 is not listed in kv.members"),
        ("id = 2\ndata", "ids = 2\ndata", "node.id is missing"),
        ("id = 2\npeer", "id = 1\npeer", "two members have the same id"),
        ("[kv]", '[kv]\nshards = ["", "m"]', "kv.shards is not known; the keys here are"),
        ("[kv]", "[kv]\nhistroy = 3", "kv.histroy is not known; the keys here are"),
        ("[kv]", "[kv]\nelection_timeout_ms = 100", "is too short for a heartbeat every 50 ms"),
        ('"10.0.0.2:8500"', '"10.0.0.2"', 'kv.members[1].http: expected "host:port"'),
        (
            "[kv]",
            '[kv]\nconsul.session_ttl_min = "10"',
            'kv.consul.session_ttl_min: expected a duration up to 24 hours, for example "10s"',
        ),
        (
            "[kv]",
            "[kv]\nconsul.kv_max_value_size = 2000000",
            "kv.consul.kv_max_value_size: expected a number from 1 to 1048576",
        ),
        ("[kv]", "[kv]\nconsul.txn_max = 1", "kv.consul.txn_max is not known; the keys here are"),
        ("[node]", "[node", "invalid TOML"),
    ],
)
def test_invalid_setting_names_file_and_key(old: str, new: str, message: str, tmp_path: Path) -> None:
    assert old in GOOD
    path = tmp_path / "node.toml"
    path.write_text(GOOD.replace(old, new, 1))
    with pytest.raises(ConfigError) as raised:
        load(str(path))
    assert str(raised.value).startswith(f"{path}: ")
    assert message in str(raised.value)


def test_consul_settings_use_consul_names_and_defaults(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(GOOD)
    consul = load(str(path)).consul
    assert (consul.session_ttl_min, consul.kv_max_value_size, consul.txn_max_req_len) == (10 * 10**9, 524288, 524288)
    path.write_text(GOOD.replace("[kv]", '[kv]\nconsul = {session_ttl_min = "1m30s", kv_max_value_size = 1000000}'))
    consul = load(str(path)).consul
    assert (consul.session_ttl_min, consul.kv_max_value_size, consul.txn_max_req_len) == (90 * 10**9, 10**6, 10**6)
