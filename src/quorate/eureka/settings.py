"""The settings of Eureka's API, from the ``eureka`` block of a server's configuration."""

from base64 import b64encode
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

CACHE_PATH = "/eureka/quorate/cache"
"""A DELETE of this path empties the response cache, so that a test does not see the lists of an earlier one."""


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
    """The peers, and whether no lease is evicted while more than 15 % are overdue."""

    peers: Sequence[Peer] = ()
    self_preservation: bool = False
    safeguards: bool = True
    """False if lists are cached and leases last twice their duration, as in Eureka (docs/internals/safeguards.md)."""


def peer_of(text: str) -> Peer:
    """Return the peer at a URL that ``consul.config`` has validated."""
    url = urlsplit(text)
    known = f"{unquote(url.username or '')}:{unquote(url.password or '')}"
    authorization = f"Basic {b64encode(known.encode()).decode()}" if url.username else ""
    return Peer(url.hostname or "", url.port or 80, url.path.rstrip("/") + "/", authorization)
