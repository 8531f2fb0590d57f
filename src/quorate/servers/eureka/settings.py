"""The settings of a Eureka server, whether it runs by itself or in a Consul server."""

from base64 import b64encode
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from quorate.servers.eureka.timings import EVICTION_INTERVAL, RENEWAL_INTERVAL


class Peer(NamedTuple):
    """The address of a peer Eureka server."""

    host: str
    port: int
    path: str
    """The base path, with a trailing slash."""
    authorization: str = ""
    """The value of the Authorization header, or empty."""
    secure: bool = False

    def __str__(self) -> str:
        return f"{'https' if self.secure else 'http'}://{self.host}:{self.port}{self.path}"


class EurekaSettings(NamedTuple):
    """The settings of one server."""

    cache_interval: int = 0
    """The nanoseconds for which a list is cached, or 0."""
    eviction_interval: int = EVICTION_INTERVAL
    """The nanoseconds between two rounds of eviction."""
    self_preservation: bool = True
    renewal_threshold: float = 0.85
    """The share of the expected heartbeats that self-preservation requires, and of the leases that a round leaves."""
    expected_renewal_interval: int = RENEWAL_INTERVAL
    """The nanoseconds between two heartbeats of an instance that self-preservation expects."""
    fetches_registry: bool = True
    """Spring Cloud's ``fetch-registry``, without which self-preservation always expects one instance too many."""


def basic_authorization(user: str, password: str) -> str:
    """Return the value of the Authorization header (RFC 7617)."""
    return "Basic " + b64encode(f"{user}:{password}".encode()).decode()


def peer_of(text: str) -> Peer:
    """Return the peer at a URL. Raises ValueError."""
    url = urlsplit(text)
    is_plain = text.isascii() and text.isprintable() and " " not in text
    if url.scheme not in ("http", "https") or not url.hostname or not is_plain:
        raise ValueError("expected an HTTP URL")
    authorization = basic_authorization(unquote(url.username), unquote(url.password or "")) if url.username else ""
    secure = url.scheme == "https"
    return Peer(url.hostname, url.port or (443 if secure else 80), url.path.rstrip("/") + "/", authorization, secure)
