"""TLS from Redis's tls-* directives, for a sentinel's port and for its links to Redis and other sentinels."""

import ssl

from quorate.common.security.tls_settings import NONE, OPTIONAL, PROTOCOLS, REQUIRED, PemFiles, TlsSettings
from quorate.errors import ConfigError, UsageError
from quorate.runtime.tls.builder import ContextBuilder
from quorate.servers.sentinel.config.model import SentinelConfig

_CLIENTS = {"yes": REQUIRED, "no": NONE, "optional": OPTIONAL}


class RedisTls:
    """The contexts for the ports and the links. Both are reloaded when their files change."""

    def __init__(self, config: SentinelConfig, file: str) -> None:
        """Build the contexts. Raises UsageError."""
        tls = config.tls
        if not tls.ca_cert_file and not tls.ca_cert_dir and (tls.replication or tls.auth_clients != "no"):
            raise ConfigError(
                "TLS needs tls-ca-cert-file or tls-ca-cert-dir, unless no peer certificate is verified", file
            )
        if tls.port and not (tls.cert_file and tls.key_file):
            raise ConfigError("tls-port needs tls-cert-file and tls-key-file", file)
        ports = ContextBuilder(_settings(config, file, outgoing=False))
        links = ContextBuilder(_settings(config, file, outgoing=True))
        self.watched = (ports, links)
        try:
            self.accepting = ports.server()
            self.connecting = links.client() if tls.replication else None
        except ssl.SSLError:
            raise UsageError(f"{file}: tls-ciphers: OpenSSL supports none of {tls.ciphers!r}") from None


def _settings(config: SentinelConfig, file: str, *, outgoing: bool) -> TlsSettings:
    """Translate the tls-* directives for the ports, or for ``outgoing`` links.

    Like Redis, a sentinel verifies the issuer of a certificate but not its host name: peers are known by address.
    """
    tls = config.tls
    certificate, key, password = tls.cert_file, tls.key_file, tls.key_file_pass
    if outgoing and tls.client_cert_file:
        certificate, key, password = tls.client_cert_file, tls.client_key_file, tls.client_key_file_pass
    enabled_protocols = tls.protocols.lower().split()
    protocols = tuple(name for name in PROTOCOLS if not enabled_protocols or name.lower() in enabled_protocols)
    if not protocols:
        raise ConfigError(f"tls-protocols: expected TLSv1.2 or TLSv1.3, found {tls.protocols!r}", file)
    return TlsSettings(
        PemFiles(certificate, key, tls.ca_cert_file, tls.ca_cert_dir, password, config.directory),
        client_certificates=_CLIENTS[tls.auth_clients],
        protocols=protocols,
        ciphers=tls.ciphers,
        prefer_server_ciphers=tls.prefer_server_ciphers,
    )
