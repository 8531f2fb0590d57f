"""Host names and IP addresses. Names are allowed only with ``resolve-hostnames yes``; looking one up never blocks.

What a name resolved to last is kept, so that an address in INFO or in a hello can be compared at once. A link looks its name up again
whenever it reconnects, because a server may come back with another address (``links.Link.open``).
"""

from collections.abc import Callable
from typing import Protocol

from quorate.common.address import is_address
from quorate.sentinel.config.model import SentinelConfig

NAMES_MAX = 10_000
"""Names kept; the oldest is forgotten first."""


class Endpoint:
    """Where an instance is. ``host`` is the name it was given with, ``ip`` what that resolved to (the same for a plain address)."""

    __slots__ = ("host", "ip", "port")

    def __init__(self, host: str, port: int, ip: str = "") -> None:
        self.host = host
        self.ip = ip or host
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
    """Finds the IP addresses of a host name."""

    def __call__(self, host: str, done: Callable[[list[str] | None], None]) -> None:
        """Never blocks. Called only for names, never for addresses.

        ``done`` gets the addresses, an empty list if the name does not exist, or None if the look-up failed.
        """


class HostResolver:
    def __init__(self, config: SentinelConfig, lookup: Lookup) -> None:
        self._config = config
        self._lookup = lookup
        self._known: dict[str, str] = {}

    def find(self, host: str, port: int, done: Callable[[Endpoint | None], None]) -> None:
        """An endpoint for ``host``; None if it is neither an address nor a name that can be resolved."""
        if is_address(host):
            done(Endpoint(host, port))
        else:
            self.resolve(host, lambda found: done(Endpoint(host, port, found[0]) if found else None))

    def resolve(self, host: str, done: Callable[[list[str] | None], None]) -> None:
        """Look up a name. ``done`` gets the result as ``monitor.Resolver`` describes it."""
        if not self._config.resolve_hostnames or not is_name(host):
            done([])
            return

        def resolved(found: list[str] | None) -> None:
            if found and self._known.get(host.lower()) not in found:
                self.remember(host, found[0])
            done(found)

        self._lookup(host, resolved)

    def known(self, host: str, port: int) -> Endpoint:
        """An endpoint made of what is known now; for a name that was never resolved its IP address is the name itself."""
        return Endpoint(host, port, self._known.get(host.lower(), host))

    def same(self, address: Endpoint, host: str, port: int) -> bool:
        """Whether ``host`` and ``port``, as a server or another sentinel gave them, are ``address``."""
        if port != address.port or not host:
            return False
        return host.lower() == address.host.lower() or self._known.get(host.lower(), host) == address.ip

    def remember(self, host: str, ip: str) -> None:
        self._known.pop(host.lower(), None)
        self._known[host.lower()] = ip
        if len(self._known) > NAMES_MAX:
            del self._known[next(iter(self._known))]


def is_name(host: str) -> bool:
    """Whether it can be a host name; what comes from the network also goes into the configuration file."""
    return 0 < len(host) <= 253 and host.isascii() and all(char.isalnum() or char in "-._" for char in host)
