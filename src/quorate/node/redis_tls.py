"""TLS as the tls-* directives of Redis describe it: for a sentinel's port, and for its links to Redis and to other sentinels."""

import os
import ssl
from collections.abc import Sequence

from quorate.errors import ConfigError, UsageError
from quorate.runtime.tls.context import NONE, OPTIONAL, REQUIRED, Tls, accepting, connecting, mistake
from quorate.sentinel.config.model import SentinelConfig, TlsConfig

_CLIENTS = {"yes": REQUIRED, "no": NONE, "optional": OPTIONAL}
_VERSIONS = {"tlsv1.2": ssl.TLSVersion.TLSv1_2, "tlsv1.3": ssl.TLSVersion.TLSv1_3}


class RedisFiles:
    """The certificates of a TlsConfig: those for ports, or those that this process shows when it connects."""

    def __init__(self, config: TlsConfig, folder: str, calling: bool) -> None:
        own = (config.client_cert_file, config.client_key_file, config.client_key_file_pass)
        if not calling or not own[0]:
            own = (config.cert_file, config.key_file, config.key_file_pass)
        self._certificate, self._key, self._password = own
        self._folder = folder
        self._authority, self._authorities = config.ca_cert_file, config.ca_cert_dir
        self.paths: Sequence[str] = [
            self._path(path) for path in (self._certificate, self._key, self._authority) if path
        ]

    def _path(self, path: str) -> str:
        return os.path.join(self._folder, path)

    def load(self, context: ssl.SSLContext) -> None:
        path = self._authority or self._authorities
        try:
            if path:
                context.load_verify_locations(
                    self._path(self._authority) if self._authority else None,
                    self._path(self._authorities) if self._authorities else None,
                )
            path = self._certificate
            if path:
                context.load_cert_chain(self._path(path), self._path(self._key), lambda: self._password)
        except OSError as error:
            raise mistake(error, path) from None


class RedisTls:
    """Contexts for the ports and the links. Both follow their files when these change."""

    def __init__(self, config: SentinelConfig, file: str) -> None:
        """Raises UsageError."""
        tls = config.tls
        if not tls.ca_cert_file and not tls.ca_cert_dir and (tls.replication or tls.auth_clients != "no"):
            raise ConfigError("TLS needs tls-ca-cert-file or tls-ca-cert-dir, unless nobody shows a certificate", file)
        if tls.port and not (tls.cert_file and tls.key_file):
            raise ConfigError("tls-port needs tls-cert-file and tls-key-file", file)
        ports = Tls(RedisFiles(tls, config.directory, calling=False))
        links = Tls(RedisFiles(tls, config.directory, calling=True))
        self.followed = (ports, links)
        self.accepting = ports.context(lambda: _restricted(accepting(_CLIENTS[tls.auth_clients]), tls, file))
        self.connecting = (
            links.context(lambda: _restricted(_unnamed(connecting()), tls, file)) if tls.replication else None
        )


def _unnamed(context: ssl.SSLContext) -> ssl.SSLContext:
    """Redis checks who signed a certificate, and not for which host: members are known by their addresses."""
    context.check_hostname = False
    return context


def _restricted(context: ssl.SSLContext, tls: TlsConfig, file: str) -> ssl.SSLContext:
    wanted = tls.protocols.lower().split()
    if wanted:
        versions = sorted(_VERSIONS[name] for name in wanted if name in _VERSIONS)
        if not versions:
            raise ConfigError(f"tls-protocols: expected TLSv1.2 or TLSv1.3, found {tls.protocols!r}", file)
        context.minimum_version, context.maximum_version = versions[0], versions[-1]
    try:
        if tls.ciphers:
            context.set_ciphers(tls.ciphers)
    except ssl.SSLError:
        raise UsageError(f"{file}: tls-ciphers: OpenSSL knows none of {tls.ciphers!r}") from None
    if tls.prefer_server_ciphers:
        context.options |= ssl.OP_CIPHER_SERVER_PREFERENCE
    return context
