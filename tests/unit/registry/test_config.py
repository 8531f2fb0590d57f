"""The registry's table in a node's file, with a store beside it and without."""

import re
from pathlib import Path

import pytest

from quorate.errors import ConfigError
from quorate.node.config import load

ALONE = """
[node]
id = 2

[registry]
ensemble = "10.0.0.1:2181, [::1]:2181"
http = "10.0.0.1:8500"
"""
BESIDE = """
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


def test_a_node_with_a_registry_alone(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(ALONE)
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


def test_with_a_store_the_address_is_the_same(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(BESIDE)
    config = load(str(path))
    assert config.kv is not None
    assert config.registry is not None
    assert (config.registry.address, config.registry.curator) == ("10.0.0.1:8500", "")


@pytest.mark.parametrize(
    ("text", "old", "new", "message"),
    [
        (ALONE, "10.0.0.1:2181,", "10.0.0.1,", 'registry.ensemble: expected "host:port,host:port"'),
        (ALONE, 'http = "10.0.0.1:8500"', "", "registry.http: expected|registry.http is missing"),
        (ALONE, "id = 2", 'id = 2\ndata_dir = "x"', "node.data_dir: the registry keeps everything on its ensemble"),
        (ALONE, "[registry]", "[registri]", "is missing"),
        (BESIDE, '"off"', '"services"', 'registry.curator: expected "off" or a path'),
        (BESIDE, "curator =", 'credentials = "secret"\ncurator =', 'registry.credentials: expected "name:password"$'),
        (BESIDE, "curator =", 'http = "10.0.0.1:1"\ncurator =', "registry.http is not known"),
    ],
)
def test_mistakes(text: str, old: str, new: str, message: str, tmp_path: Path) -> None:
    assert old in text
    path = tmp_path / "node.toml"
    path.write_text(text.replace(old, new))
    with pytest.raises(ConfigError, match=message):
        load(str(path))


@pytest.mark.parametrize(
    ("acl", "wrong"),
    [
        ("[acl]", "acl.tokens is missing, expected a table"),
        ("[acl.tokens]", "acl.tokens.initial_management is missing, expected a non-empty string"),
        ('[acl.tokens]\ninitial_management = "a "', "acl.tokens.initial_management: expected a string of printable ASCII"),
        ('[acl]\ndefault_policy = "none"', "acl.default_policy: expected one of allow, deny, found 'none'"),
        ('[acl.tokens]\ninitial_management = "a"\ndefault = "b"', "acl.tokens.default: expected the secret of another token"),
        ('[acl.tokens]\ninitial_management = "a"\nweb = {secret = "a", rules = ""}', "acl.tokens.web.secret: initial_management has the same secret"),
        ('[acl.tokens]\ninitial_management = "a"\nweb = {secret = "b", rules = "x"}', "acl.tokens.web.rules: line 1: expected"),
    ],
)  # fmt: skip
def test_a_mistake_in_the_tokens_is_told(acl: str, wrong: str, tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text(f"{ALONE}\n{acl}\n")
    with pytest.raises(ConfigError, match=re.escape(wrong)):
        load(str(file))
