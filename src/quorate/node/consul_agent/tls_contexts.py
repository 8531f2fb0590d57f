"""Builds an agent's TLS contexts from its settings. The functions raise UsageError if a file cannot be loaded."""

import os
import ssl

from quorate.consul.config.model import AgentConfig, TlsConfig
from quorate.errors import UsageError
from quorate.runtime.tls.context import PemSource, Tls, accepting
from quorate.runtime.tls.health_checks import ServerNameContext
from quorate.security.tls_settings import NONE, REQUIRED, PemFiles


class _Files(PemSource):
    """Also trusts each file in ``ca_path``. OpenSSL would only find those that are named by their hash."""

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


def for_server_port(config: AgentConfig) -> ssl.SSLContext:
    tls = config.internal_tls
    return _server(tls, frozenset([_server_name(config)] if tls.verify_server_hostname else []))


def to_servers(config: AgentConfig) -> ssl.SSLContext:
    context = _client(config.internal_tls, _server_name(config))
    context.check_hostname = config.internal_tls.verify_server_hostname
    return context


def for_https_port(config: AgentConfig) -> ssl.SSLContext:
    return _server(config.https_tls)


def for_agent_port(config: AgentConfig) -> ssl.SSLContext:
    return _server(config.internal_tls)


def for_check(config: AgentConfig, skip_verify: bool, name: str, alpn: str) -> ssl.SSLContext:
    """Return the context of a check with ``enable_agent_tls_for_checks``."""
    context = _client(config.https_tls, name)
    context.set_alpn_protocols([alpn] if alpn else [])
    if skip_verify:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context
