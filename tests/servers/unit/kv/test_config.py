"""The ``[kv]`` table of a node's configuration file. Every error names the file and the key."""

from pathlib import Path

import pytest

from quorate.errors import ConfigError
from quorate.node.store import config as node_config
from quorate.node.store.config import KvConfig

pytestmark = pytest.mark.slow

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
    config = node_config.load(file)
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
        ("[kv]", "[kv]\nconsul.txn_max = 1", "kv.consul is not known; the keys here are"),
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
