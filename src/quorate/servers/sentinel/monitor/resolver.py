"""Addresses and non-blocking host name resolution. Host names require ``resolve-hostnames yes``.

The last address of each name is cached, so that addresses in INFO and hellos can be compared without a lookup. A link
resolves its name again on every reconnection, because a server may come back with another address
(``links.Link.open``).
"""

from collections.abc import Callable
from logging import getLogger
from typing import Protocol

from quorate.common.address import is_address
from quorate.servers.sentinel.config.identifiers import canonical_ip, is_host, is_name
from quorate.servers.sentinel.config.model import SentinelConfig

log = getLogger(__name__)

NAMES_MAX = 10_000
"""The size of the cache. The oldest name is evicted first."""
_WARNINGS_MAX = 100


class Endpoint:
    """The address of an instance (``sentinelAddr`` in Redis).

    ``host`` is the name or address as given. ``ip`` is the result of resolving it, or the canonical spelling of an
    address.
    """

    def __init__(self, host: str, port: int, ip: str = "") -> None:
        self.host = host
        self.ip = canonical_ip(ip or host)
        self.port = port

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Endpoint) and self.port == other.port and self.ip == other.ip

    def __hash__(self) -> int:
        return hash((self.ip, self.port))

    def __repr__(self) -> str:
        return f"{self.host}:{self.port}"

    def announced_host(self, config: SentinelConfig) -> str:
        """Return the host for events, replies and commands: the name with ``announce-hostnames yes``, else the IP."""
        return self.host if config.announce_hostnames else self.ip


class Lookup(Protocol):
    """The callback that finds the IP addresses of a host name."""

    def __call__(self, host: str, done: Callable[[list[str] | None], None]) -> None:
        """Start a lookup without blocking. ``host`` is always a name, never an address.

        ``done`` receives the addresses, an empty list if the name does not exist, or None if the lookup failed.
        """


class HostResolver:
    """Resolves host names and caches their last addresses."""

    def __init__(self, config: SentinelConfig, lookup: Lookup) -> None:
        self._config = config
        self._lookup = lookup
        self._known: dict[str, str] = {}
        self._warned: set[str] = set()

    def find(self, host: str, port: int, done: Callable[[Endpoint | None], None]) -> None:
        """Pass ``done`` an endpoint for ``host``, or None if it is neither an address nor a resolvable name."""
        if is_address(host):
            done(Endpoint(host, port) if is_host(host) else None)
        else:
            self.resolve(host, lambda found: done(Endpoint(host, port, found[0]) if found else None))

    def resolve(self, host: str, done: Callable[[list[str] | None], None]) -> None:
        """Look up a name. ``done`` receives the result as ``Lookup`` describes it."""
        if not is_name(host) or not self.allows(host):
            done([])
            return

        def resolved(found: list[str] | None) -> None:
            if found and self._known.get(host.lower()) not in found:
                self.remember(host, found[0])
            done(found)

        self._lookup(host, resolved)

    def allows(self, host: str) -> bool:
        """Return whether ``host`` is an address or host names are enabled. If not, log a warning, once per name."""
        if self._config.resolve_hostnames or is_address(host):
            return True
        if host not in self._warned and len(self._warned) < _WARNINGS_MAX:
            self._warned.add(host)
            log.warning("Failed to resolve hostname '%s': a name needs `sentinel resolve-hostnames yes`", host)
        return False

    def known(self, host: str, port: int) -> Endpoint:
        """Return an endpoint from the cache. The ``ip`` of a name that was never resolved is the name itself."""
        return Endpoint(host, port, self._known.get(host.lower(), host))

    def same(self, address: Endpoint, host: str, port: int) -> bool:
        """Return whether ``host`` and ``port``, as a server or another sentinel reported them, denote ``address``."""
        if port != address.port or not host:
            return False
        name = host.lower()
        return name == address.host.lower() or canonical_ip(self._known.get(name, host)) == address.ip

    def remember(self, host: str, ip: str) -> None:
        self._known.pop(host.lower(), None)
        self._known[host.lower()] = ip
        if len(self._known) > NAMES_MAX:
            del self._known[next(iter(self._known))]
