"""An agent's DNS ports. They pass the queries for the domain to a server, and the others to the recursors."""

from collections.abc import Callable
from contextlib import ExitStack

from quorate.consul.config.model import AgentConfig
from quorate.consul.dns.frontend import RemoteCatalog
from quorate.consul.dns.settings import SECOND, TTL_MAX, DnsSettings
from quorate.net.http.message import Router
from quorate.node.dns_listener import DnsListener
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment


class DnsPorts:
    """Listens on ``dns_addresses`` until ``ports`` is closed. ``config`` returns the current settings.

    Raises UsageError if a port is unavailable.
    """

    def __init__(
        self, env: AsyncioEnvironment, config: Callable[[], AgentConfig], upstream: Router, ports: ExitStack
    ) -> None:
        self._config = config
        self._converted = config(), _convert(config())
        catalog = RemoteCatalog(env, upstream)
        for address in config().dns_addresses:
            ports.callback(DnsListener(env, self._settings, catalog, *address).close)

    def _settings(self) -> DnsSettings:
        config = self._config()
        if config is not self._converted[0]:
            self._converted = config, _convert(config)
        return self._converted[1]


def _convert(config: AgentConfig) -> DnsSettings:
    dns, default = config.dns, DnsSettings()
    return DnsSettings(
        config.domain.lower(),
        dns.alt_domain,
        dns.recursors,
        int(dns.recursor_timeout * SECOND) or default.recursor_timeout,
        _bounded(dns.node_ttl),
        {name: _bounded(ttl) for name, ttl in dns.service_ttl.items()},
        dns.only_passing,
        dns.enable_truncate,
        _bounded(dns.a_record_limit),
        _bounded(dns.udp_answer_limit) or default.udp_answer_limit,
    )


def _bounded(value: float) -> int:
    return min(max(int(value), 0), TTL_MAX)
