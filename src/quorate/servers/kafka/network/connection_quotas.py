"""The limits on a node's open connections. Mirrors Kafka's ``ConnectionQuotas``.

At ``max.connections``, Kafka leaves new connections in the accept queue. Quorate closes them, so that a client tries
another broker at once.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from logging import getLogger
from typing import Any

from quorate.common.address import is_address
from quorate.servers.kafka.config.definitions import OVERRIDES, parse_overrides
from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)


class ConnectionQuotas:
    """Counts the connections in total, by listener and by IP address, and decides whether another one may open."""

    def __init__(self, config: ServerConfig) -> None:
        self._config = config
        self.protected = config.inter_broker_listener if len(config.listeners) > 1 else None
        """The listener that is exempt from the limit on the total, so that clients cannot lock other brokers out."""
        self.by_listener = Counter[str]()
        self._by_ip = Counter[str]()
        self._overrides: dict[str, int] = {}
        """The limits by IP address or host name."""
        self._names: dict[str, str] = {}
        """The host name in ``_overrides`` that each resolved address belongs to."""
        self.configure(config.get)

    def configure(self, get: Callable[[str], Any]) -> None:
        """Take the limits from ``get``, which is like ``ServerConfig.get``. Open connections are not affected."""
        self._get = get
        self._overrides = parse_overrides(get(OVERRIDES))
        self._names = {address: host for address, host in self._names.items() if host in self._overrides}
        for host in self._overrides:
            if not is_address(host):
                self._config.resolve(host, partial(self._resolved, host))

    def _resolved(self, host: str, addresses: Sequence[str]) -> None:
        if not addresses:
            log.warning("%s: cannot resolve %s, so its limit has no effect", OVERRIDES, host)
        if host in self._overrides:
            self._names.update(dict.fromkeys(addresses, host))

    @property
    def exceeded(self) -> bool:
        """Whether there are more connections than ``max.connections``."""
        return bool(self.by_listener.total() > self._get("max.connections"))

    def add(self, listener: str, address: str) -> str | None:
        """Count a new connection and return None, or return the limit that forbids it."""
        total = self._get("max.connections")
        if listener != self.protected and self.by_listener.total() >= total:
            return f"max.connections is {total}"
        name = f"listener.name.{listener.lower()}.max.connections"
        if (limit := self._get(name)) is None:
            name, limit = "max.connections", total
        if self.by_listener[listener] >= limit:
            return f"{name} is {limit}"
        name, limit = OVERRIDES, self._overrides.get(address, self._overrides.get(self._names.get(address, "")))
        if limit is None:
            name, limit = "max.connections.per.ip", self._get("max.connections.per.ip")
        if self._by_ip[address] >= limit:
            return f"{name} is {limit}"
        self.by_listener[listener] += 1
        self._by_ip[address] += 1
        return None

    def remove(self, listener: str, address: str) -> None:
        """Stop counting a connection that ``add`` has accepted."""
        self.by_listener[listener] -= 1
        self._by_ip[address] -= 1
        if not self._by_ip[address]:
            del self._by_ip[address]
