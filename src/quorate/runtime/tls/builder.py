"""Builds the SSL contexts of all servers from :class:`~quorate.common.security.tls_settings.TlsSettings`."""

import ssl
from collections.abc import Callable, Sequence

from quorate.common.security.tls_settings import SUITES_1_3, TLS_1_2, TLS_1_3, PemFiles, TlsSettings, openssl_suite
from quorate.errors import UsageError
from quorate.runtime.tls.context import PemSource, Source, Tls, accepting, connecting

_PREFERRED_1_3 = "TLS_AES_256_GCM_SHA384"
"""The TLS 1.3 cipher suite that OpenSSL prefers."""


class ContextBuilder(Tls):
    """Builds contexts that share one set of certificates and reload them together.

    ``server`` and ``client`` raise UsageError for unusable files or suites, and ssl.SSLError for unusable ``ciphers``.
    """

    def __init__(self, settings: TlsSettings, refused: Callable[[], None] = lambda: None) -> None:
        super().__init__(_source(settings), refused)
        self._settings = settings

    def server(self, client_certificates: str = "", hosts: frozenset[str] = frozenset()) -> ssl.SSLContext:
        """Return a context for accepting connections.

        Args:
            client_certificates: Overrides the setting of the same name.
            hosts: If not empty, a client's certificate must name one of these hosts.
        """
        mode = client_certificates or self._settings.client_certificates
        return self.context(lambda: self._configure(accepting(mode)), hosts)

    def client(self) -> ssl.SSLContext:
        """Return a context for connecting to other members."""

        def make() -> ssl.SSLContext:
            context = self._configure(connecting())
            context.check_hostname = self._settings.server_names
            return context

        return self.context(make)

    def _configure(self, context: ssl.SSLContext) -> ssl.SSLContext:
        settings = self._settings
        restricted(context, settings.protocols, settings.suites)
        if settings.system_authorities:
            context.set_default_verify_paths()
        if settings.ciphers:
            context.set_ciphers(settings.ciphers)
        if settings.prefer_server_ciphers:
            context.options |= ssl.OP_CIPHER_SERVER_PREFERENCE
        return context


def _source(settings: TlsSettings) -> Source:
    if isinstance(settings.keys, PemFiles):
        return PemSource(settings.keys)
    # Imported on demand, to keep start-up fast for servers without Java key stores.
    from quorate.runtime.tls.keystore import KeyStoreSource

    return KeyStoreSource(settings.keys, settings.trusted)


class _Restricted(ssl.SSLObject):
    """A TLS connection whose handshake fails if it negotiates a TLS 1.3 suite that is not one of ``suites``."""

    suites: frozenset[str]

    def do_handshake(self) -> None:
        super().do_handshake()
        cipher = self.cipher()
        if cipher is not None and cipher[0] in SUITES_1_3 - self.suites:
            rejection = ssl.SSLError(f"the cipher suite {cipher[0]} is not enabled")
            rejection.reason = rejection.args[0]
            raise rejection


def restricted(context: ssl.SSLContext, protocols: Sequence[str], suites: Sequence[str]) -> ssl.SSLContext:
    """Restrict ``context`` to ``protocols`` and ``suites`` (Java names; empty for OpenSSL's defaults), and return it.

    Raises UsageError if no suite is left.
    """
    allowed = list(protocols)
    if suites:
        others = [openssl_suite(suite) for suite in suites if suite not in SUITES_1_3]
        # Python cannot select TLS 1.3 suites. If OpenSSL's preferred suite is allowed, make a server pick it, and check
        # the negotiated suite after the handshake. Otherwise disable TLS 1.3.
        if _PREFERRED_1_3 in suites:
            context.options |= ssl.OP_CIPHER_SERVER_PREFERENCE
            context.sslobject_class = type("_Restricted", (_Restricted,), {"suites": frozenset(suites)})
        elif TLS_1_3 in allowed:
            allowed.remove(TLS_1_3)
        try:
            context.set_ciphers(":".join(others) or "!ALL")
        except ssl.SSLError:
            if TLS_1_2 in allowed:
                allowed.remove(TLS_1_2)
    if not allowed:
        raise UsageError(
            f"the configured cipher suites leave none for {' and '.join(protocols)}; TLS 1.3 needs {_PREFERRED_1_3}"
        )
    context.minimum_version = ssl.TLSVersion.TLSv1_2 if TLS_1_2 in allowed else ssl.TLSVersion.TLSv1_3
    context.maximum_version = ssl.TLSVersion.TLSv1_3 if TLS_1_3 in allowed else ssl.TLSVersion.TLSv1_2
    return context
