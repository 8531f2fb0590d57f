"""The TLS contexts of health checks."""

import ssl
from collections.abc import Mapping
from functools import lru_cache
from typing import Any


class ServerNameContext(ssl.SSLContext):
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
    context = ServerNameContext(ssl.PROTOCOL_TLS_CLIENT)
    context.name = name
    context.load_default_certs()
    if alpn:
        context.set_alpn_protocols([alpn])
    if skip_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
