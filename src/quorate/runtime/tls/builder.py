"""Builds the SSL contexts of all servers from :class:`~quorate.security.tls_settings.TlsSettings`."""

import ssl
from collections.abc import Callable, Sequence

from quorate.errors import UsageError
from quorate.runtime.tls.context import PemSource, Source, Tls, accepting, connecting
from quorate.security.tls_settings import SUITES_1_3, TLS_1_2, TLS_1_3, PemFiles, TlsSettings, openssl_suite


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


def restricted(context: ssl.SSLContext, protocols: Sequence[str], suites: Sequence[str]) -> ssl.SSLContext:
    """Restrict ``context`` to ``protocols`` and ``suites`` (Java names; empty for OpenSSL's defaults), and return it.

    Raises UsageError if no suite is left.
    """
    allowed = list(protocols)
    if suites:
        others = [openssl_suite(suite) for suite in suites if suite not in SUITES_1_3]
        # Python cannot select individual TLS 1.3 suites, so TLS 1.3 is offered only if all of them are listed.
        if not SUITES_1_3.issubset(suites) and TLS_1_3 in allowed:
            allowed.remove(TLS_1_3)
        try:
            context.set_ciphers(":".join(others) or "!ALL")
        except ssl.SSLError:
            if TLS_1_2 in allowed:
                allowed.remove(TLS_1_2)
    if not allowed:
        raise UsageError(
            f"the cipher suites (ssl.ciphersuites) leave none for {' and '.join(protocols)}; TLS 1.3 needs all of "
            f"{', '.join(sorted(SUITES_1_3))}"
        )
    context.minimum_version = ssl.TLSVersion.TLSv1_2 if TLS_1_2 in allowed else ssl.TLSVersion.TLSv1_3
    context.maximum_version = ssl.TLSVersion.TLSv1_3 if TLS_1_3 in allowed else ssl.TLSVersion.TLSv1_2
    return context
