"""The settings of Eureka's API, from the ``eureka`` block of a server's configuration."""

from base64 import b64encode
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import unquote, urlsplit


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
    """The settings of one server."""

    peers: Sequence[Peer] = ()
    safeguards: bool = True
    """False if lists are cached and leases last twice their duration, as in Eureka (docs/internals/safeguards.md)."""


def peer_of(text: str) -> Peer:
    """Return the peer at a URL that ``consul.config`` has validated."""
    url = urlsplit(text)
    known = f"{unquote(url.username or '')}:{unquote(url.password or '')}"
    authorization = f"Basic {b64encode(known.encode()).decode()}" if url.username else ""
    return Peer(url.hostname or "", url.port or 80, url.path.rstrip("/") + "/", authorization)
