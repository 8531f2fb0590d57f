"""The ``eureka`` block of an agent's configuration."""

import pytest

from quorate.errors import ConfigError
from quorate.servers.consul.config import load
from quorate.servers.eureka.settings import Peer, peer_of

pytestmark = pytest.mark.slow

AGENT = ["-dev", "-bind=127.0.0.1"]


def test_peer_urls_are_parsed() -> None:
    block = 'eureka { peers = ["http://10.0.0.9:8761/eureka/", "http://me:a%40b@[::1]/eureka"] }'
    peers = [peer_of(url) for url in load([*AGENT, f"-hcl={block}"]).eureka.peers]
    assert peers == [Peer("10.0.0.9", 8761, "/eureka/"), Peer("::1", 80, "/eureka/", "Basic bWU6YUBi")]


@pytest.mark.parametrize("text", ["10.0.0.9:8761", "https://10.0.0.9/eureka/", "http:///eureka/", "http://h:x/", ""])
def test_invalid_peer_url_is_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match=r"eureka\.peers: expected .http://host:port/eureka/."):
        load([*AGENT, f'-hcl=eureka {{ peers = ["{text}"] }}'])


@pytest.mark.parametrize(
    ("block", "expected"),
    [("", (True, 60)), ('self_preservation = false, eviction_interval = "500ms"', (False, 0.5))],
)
def test_eviction_has_the_defaults_of_eureka(block: str, expected: tuple[bool, float]) -> None:
    config = load([*AGENT, f"-hcl=eureka {{ {block} }}"]).eureka
    assert (config.self_preservation, config.eviction_interval) == expected


def test_invalid_listen_address_is_rejected() -> None:
    with pytest.raises(ConfigError, match=r"eureka\.listen: expected .host:port."):
        load([*AGENT, '-hcl=eureka { listen = "8761" }'])
