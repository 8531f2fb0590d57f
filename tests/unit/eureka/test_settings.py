"""The ``[registry.eureka]`` table of node.toml."""

import pytest

from quorate.common.toml import Table
from quorate.errors import ConfigError
from quorate.eureka.settings import Peer, load


def test_peer_urls_are_parsed() -> None:
    texts = ["http://10.0.0.9:8761/eureka/", "http://me:a%40b@[::1]/eureka"]
    settings = load(Table({"peers": texts, "self_preservation": True}, "registry.eureka", "node.toml"))
    assert settings == (
        [Peer("10.0.0.9", 8761, "/eureka/"), Peer("::1", 80, "/eureka/", "Basic bWU6YUBi")],
        True,
        "",
    )
    assert load(Table({}, "registry.eureka", "node.toml")) == ([], False, "")


@pytest.mark.parametrize("text", ["10.0.0.9:8761", "https://10.0.0.9/eureka/", "http:///eureka/", "http://h:x/", ""])
def test_invalid_peer_url_is_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match=r"registry\.eureka\.peers: expected .http://host:port/eureka/., found"):
        load(Table({"peers": [text]}, "registry.eureka", "node.toml"))
