"""The ``[registry.eureka]`` table of node.toml.

For example::

    [registry.eureka]
    peers = ["http://10.0.0.9:8761/eureka/"]    # Netflix Eureka servers that treat the members as their peers
    listen = "0.0.0.0:8761"                     # a second bind address for the HTTP port
    self_preservation = true                    # no lease is evicted while more than 15 % are overdue
"""

from base64 import b64encode
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from quorate.common.toml import Table
from quorate.errors import ConfigError


class Peer(NamedTuple):
    """The address of a peer Eureka server."""

    host: str
    port: int
    path: str
    """The base path, with a trailing slash."""
    authorization: str = ""
    """The value of the Authorization header, or empty."""

    def __str__(self) -> str:
        return f"http://{self.host}:{self.port}{self.path}"


class EurekaSettings(NamedTuple):
    """The parsed table."""

    peers: Sequence[Peer] = ()
    self_preservation: bool = False
    listen: str = ""
    """A second "host:port" for the node's HTTP server, so that Eureka's clients can keep their port; or empty."""


def load(table: Table) -> EurekaSettings:
    """Parse the table. Raises ConfigError."""
    peers = []
    for text in table.texts("peers", []):
        peer = _peer(text)
        if peer is None:
            raise ConfigError(f'{table.key("peers")}: expected "http://host:port/eureka/", found {text!r}', table.file)
        peers.append(peer)
    listen = table.address("listen") if table.has("listen") else ""
    settings = EurekaSettings(peers, table.boolean("self_preservation", False), listen)
    table.reject_unknown_keys()
    return settings


def _peer(text: str) -> Peer | None:
    try:
        url = urlsplit(text)
        port = url.port or 80
    except ValueError:
        return None
    if url.scheme != "http" or not url.hostname or url.query or url.fragment:
        return None
    known = f"{unquote(url.username or '')}:{unquote(url.password or '')}"
    authorization = f"Basic {b64encode(known.encode()).decode()}" if url.username else ""
    return Peer(url.hostname, port, url.path.rstrip("/") + "/", authorization)
