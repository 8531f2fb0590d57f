"""The TLS of an agent: for its HTTPS port, between agents and servers, and for checks."""

import os
import ssl
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from quorate.common.security.tls_settings import NONE, REQUIRED, PemFiles
from quorate.errors import UsageError
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.tls.context import PemSource, ReloadableContext, Tls, accepting
from quorate.runtime.tls.health_checks import ServerNameContext, health_check_context
from quorate.servers.consul.config.model import AgentConfig, TlsConfig


class AgentTls:
    """The environments in which an agent listens and connects with TLS. Raises UsageError if a file cannot be loaded.

    ``https`` is for the HTTPS port. ``internal`` is for the agent port and the connections to it. ``servers`` is for
    the server port; with ``verify_server_hostname``, it accepts only the certificates of servers.
    """

    def __init__(self, env: AsyncioEnvironment, config: AgentConfig) -> None:
        self._env = env.with_ordered_addresses()
        self._config = config
        self._contexts: list[tuple[ReloadableContext, Callable[[AgentConfig], ssl.SSLContext]]] = []
        self._checks: dict[tuple[bool, str, str], ssl.SSLContext] = {}
        internal = config.internal_tls
        serves = config.server and internal.cert_file
        https = self._reloadable(_for_https_port) if config.has_https else None
        incoming = self._reloadable(_for_agent_port) if serves else None
        outgoing = self._reloadable(_to_servers) if internal.verify_outgoing else None
        from_servers = self._reloadable(_for_server_port) if serves else None
        self.https = env.secured(https, None)
        self.internal = env.secured(incoming, outgoing, allow_plaintext=not internal.verify_incoming)
        self.servers = env.secured(from_servers, outgoing, allow_plaintext=not internal.verify_incoming)

    def _reloadable(self, make: Callable[[AgentConfig], ssl.SSLContext]) -> ReloadableContext:
        self._contexts.append((ReloadableContext(partial(make, self._config)), make))
        return self._contexts[-1][0]

    def prepare_reload(self, config: AgentConfig) -> Callable[[], None]:
        """Load the files of ``config``, and return a function that uses them for new connections. Raises UsageError."""
        renewed = [(context, make(config)) for context, make in self._contexts]

        def apply() -> None:
            self._config = config
            self._checks.clear()
            for context, current in renewed:
                context.current = current

        return apply

    def for_check(self, definition: Mapping[str, Any], alpn: str) -> AsyncioEnvironment:
        """Return the environment for a check that uses TLS. Raises ValueError."""
        if not self._config.enable_agent_tls_for_checks:
            return self._env.secured(None, health_check_context(definition, alpn))
        key = bool(definition.get("skip_verify")), definition.get("server_name", ""), alpn
        if key not in self._checks:
            self._checks[key] = _for_check(self._config, *key)
        return self._env.secured(None, self._checks[key])


class _Files(PemSource):
    """A ``PemSource`` that also trusts each file in ``ca_path``.

    The files are loaded one by one, because OpenSSL would find only those that are named by their hash.
    """

    def __init__(self, config: TlsConfig) -> None:
        super().__init__(PemFiles(config.cert_file, config.key_file, config.ca_file))
        self._folder = "" if config.ca_file else config.ca_path

    def load(self, context: ssl.SSLContext) -> None:
        super().load(context)
        if not self._folder:
            return
        paths = [os.path.join(folder, name) for folder, _, names in os.walk(self._folder) for name in names]
        if not paths:
            raise UsageError(f"ca_path: {self._folder}: expected a directory with certificates")
        for path in paths:
            PemSource(PemFiles("", "", path)).load(context)


def _server_name(config: AgentConfig) -> str:
    return f"server.{config.datacenter}.{config.dns.domain}"


def _server(config: TlsConfig, clients: frozenset[str] = frozenset()) -> ssl.SSLContext:
    def make() -> ssl.SSLContext:
        context = accepting(REQUIRED if config.verify_incoming else NONE)
        context.minimum_version = ssl.TLSVersion[config.min_version]
        return context

    return Tls(_Files(config)).context(make, clients)


def _client(config: TlsConfig, name: str) -> ssl.SSLContext:
    context = ServerNameContext(ssl.PROTOCOL_TLS_CLIENT)
    context.name = name
    context.minimum_version = ssl.TLSVersion[config.min_version]
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    _Files(config).load(context)
    if not (config.ca_file or config.ca_path):
        context.load_default_certs()
    return context


def _for_server_port(config: AgentConfig) -> ssl.SSLContext:
    tls = config.internal_tls
    return _server(tls, frozenset([_server_name(config)] if tls.verify_server_hostname else []))


def _to_servers(config: AgentConfig) -> ssl.SSLContext:
    context = _client(config.internal_tls, _server_name(config))
    context.check_hostname = config.internal_tls.verify_server_hostname
    return context


def _for_https_port(config: AgentConfig) -> ssl.SSLContext:
    return _server(config.https_tls)


def _for_agent_port(config: AgentConfig) -> ssl.SSLContext:
    return _server(config.internal_tls)


def _for_check(config: AgentConfig, skip_verify: bool, name: str, alpn: str) -> ssl.SSLContext:
    """Return the context of a check with ``enable_agent_tls_for_checks``."""
    context = _client(config.https_tls, name)
    context.set_alpn_protocols([alpn] if alpn else [])
    if skip_verify:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context
