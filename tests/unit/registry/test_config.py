"""The ``[registry]`` table of node.toml."""

import re
from pathlib import Path

import pytest

from quorate.errors import ConfigError
from quorate.node.store.config import load

NODE = """
[node]
id = 1
data_dir = "data"

[[kv.members]]
id = 1
peer = "10.0.0.1:7001"
client = "10.0.0.1:7002"
http = "10.0.0.1:8500"

[registry]
ensemble = "10.0.0.1:2181"
curator = "off"
"""


def test_the_bridge_is_off_without_an_ensemble(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(NODE.partition("ensemble")[0])
    registry = load(str(path)).registry
    assert registry is not None
    assert (registry.member, registry.ensemble) == ("node-1", ())


def test_registry_shares_the_http_address_of_the_store(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(NODE)
    config = load(str(path))
    assert config.registry is not None
    assert (config.registry.address, config.registry.curator) == ("10.0.0.1:8500", "")


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("10.0.0.1:2181", "10.0.0.1,", 'registry.ensemble: expected "host:port,host:port"'),
        ('ensemble = "10.0.0.1:2181"', "", "registry.curator: it is for the Curator bridge"),
        ("[[kv.members]]", "[[members]]", "kv is missing"),
        ('"off"', '"services"', 'registry.curator: expected "off" or a path'),
        (
            "curator =",
            'credentials = "secret"\ncurator =',
            'registry.credentials: expected "name:password"$',
        ),
        ("curator =", 'http = "10.0.0.1:1"\ncurator =', "registry.http is not known"),
    ],
)
def test_invalid_registry_setting_is_reported(old: str, new: str, message: str, tmp_path: Path) -> None:
    assert old in NODE
    path = tmp_path / "node.toml"
    path.write_text(NODE.replace(old, new))
    with pytest.raises(ConfigError, match=message):
        load(str(path))


@pytest.mark.parametrize(
    ("acl", "message"),
    [
        ("[acl]", "acl.tokens is missing, expected a table"),
        ("[acl.tokens]", "acl.tokens.initial_management is missing, expected a non-empty string"),
        (
            '[acl.tokens]\ninitial_management = "a "',
            "acl.tokens.initial_management: expected a string of printable ASCII",
        ),
        ('[acl]\ndefault_policy = "none"', "acl.default_policy: expected one of allow, deny, found 'none'"),
        (
            '[acl.tokens]\ninitial_management = "a"\ndefault = "b"',
            "acl.tokens.default: expected the secret of another token",
        ),
        (
            '[acl.tokens]\ninitial_management = "a"\nweb = {secret = "a", rules = ""}',
            "acl.tokens.web.secret: initial_management has the same secret",
        ),
        (
            '[acl.tokens]\ninitial_management = "a"\nweb = {secret = "b", rules = "x"}',
            "acl.tokens.web.rules: line 1: expected",
        ),
    ],
)
def test_invalid_acl_setting_is_reported(acl: str, message: str, tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text(f"{NODE}\n{acl}\n")
    with pytest.raises(ConfigError, match=re.escape(message)):
        load(str(file))
