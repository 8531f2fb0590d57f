"""TLS for the ports of a node, from the ``[tls]`` table of node.toml."""

from quorate.common.security.tls_settings import (
    REQUIRED,
    PemFiles,
    TlsSettings,
)
from quorate.node.store.config import TlsConfig
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.tls.builder import ContextBuilder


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
