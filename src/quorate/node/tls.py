"""TLS for the ports of a node, from the ``[tls]`` table of node.toml, and for health checks."""

import ssl
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from quorate.node.config import TlsConfig
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.tls.builder import ContextBuilder
from quorate.security.tls_settings import (
    REQUIRED,
    PemFiles,
    TlsSettings,
)


class NodeTls:
    """The environments for ``clients`` and for other ``members``. Without a ``[tls]`` table, both use plain TCP."""

    def __init__(self, env: AsyncioEnvironment, config: TlsConfig | None) -> None:
        self._tls: ContextBuilder | None = None
        self.clients = self.members = env
        if config is not None:
            files = PemFiles(config.certificate, config.key, config.authority)
            settings = TlsSettings(files, client_certificates=config.client_certificates, server_names=True)
            tls = self._tls = ContextBuilder(settings)
            self.clients = env.secured(tls.server(), None)
            self.members = env.secured(tls.server(REQUIRED), tls.client())
            tls.watch(env)

    def close(self) -> None:
        if self._tls is not None:
            self._tls.close()


class _ServerNameContext(ssl.SSLContext):
    """A context that verifies the certificate against ``name``, whatever host it connects to."""

    name = ""

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        return super().wrap_bio(incoming, outgoing, server_side, self.name or server_hostname, session)


def health_check_context(definition: Mapping[str, Any], alpn: str) -> ssl.SSLContext:
    """Return the TLS context for a health check with this ``definition``. It trusts the system's CAs.

    ``alpn`` is the application protocol to offer in the handshake, or empty for none.
    """
    return _check_context(bool(definition.get("skip_verify")), str(definition.get("server_name") or ""), alpn)


@lru_cache(64)
def _check_context(skip_verify: bool, name: str, alpn: str) -> ssl.SSLContext:
    context = _ServerNameContext(ssl.PROTOCOL_TLS_CLIENT)
    context.name = name
    context.load_default_certs()
    if alpn:
        context.set_alpn_protocols([alpn])
    if skip_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
