"""The ``[registry]`` table of node.toml, with and without a key-value store."""

import re
from pathlib import Path

import pytest

from quorate.errors import ConfigError
from quorate.node.config import load

REGISTRY_ONLY = """
[node]
id = 2

[registry]
ensemble = "10.0.0.1:2181, [::1]:2181"
http = "10.0.0.1:8500"
"""
WITH_STORE = """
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


def test_node_with_registry_only(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(REGISTRY_ONLY)
    config = load(str(path))
    assert config.kv is None
    assert config.registry is not None
    assert config.registry.ensemble == [("10.0.0.1", 2181), ("::1", 2181)]
    assert (config.registry.member, config.registry.address, config.registry.listen, config.registry.curator) == (
        "node-2",
        "10.0.0.1:8500",
        "10.0.0.1:8500",
        "/services",
    )


def test_registry_shares_the_http_address_of_the_store(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(WITH_STORE)
    config = load(str(path))
    assert config.kv is not None
    assert config.registry is not None
    assert (config.registry.address, config.registry.curator) == ("10.0.0.1:8500", "")


@pytest.mark.parametrize(
    ("text", "old", "new", "message"),
    [
        (REGISTRY_ONLY, "10.0.0.1:2181,", "10.0.0.1,", 'registry.ensemble: expected "host:port,host:port"'),
        (REGISTRY_ONLY, 'http = "10.0.0.1:8500"', "", "registry.http: expected|registry.http is missing"),
        (
            REGISTRY_ONLY,
            "id = 2",
            'id = 2\ndata_dir = "x"',
            "node.data_dir: the registry keeps everything on its ensemble",
        ),
        (REGISTRY_ONLY, "[registry]", "[registri]", "is missing"),
        (WITH_STORE, '"off"', '"services"', 'registry.curator: expected "off" or a path'),
        (
            WITH_STORE,
            "curator =",
            'credentials = "secret"\ncurator =',
            'registry.credentials: expected "name:password"$',
        ),
        (WITH_STORE, "curator =", 'http = "10.0.0.1:1"\ncurator =', "registry.http is not known"),
    ],
)
def test_invalid_registry_setting_is_reported(text: str, old: str, new: str, message: str, tmp_path: Path) -> None:
    assert old in text
    path = tmp_path / "node.toml"
    path.write_text(text.replace(old, new))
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
    file.write_text(f"{REGISTRY_ONLY}\n{acl}\n")
    with pytest.raises(ConfigError, match=re.escape(message)):
        load(str(file))
