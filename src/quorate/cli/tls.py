"""The TLS options of client commands."""

import argparse
import os
from typing import TYPE_CHECKING

from quorate.errors import UsageError

if TYPE_CHECKING:
    import ssl

_AUTHORITY, _CERTIFICATE, _KEY = "QUORATE_CACERT", "QUORATE_CERT", "QUORATE_CERT_KEY"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("TLS", "for members whose configuration has a [tls] table")
    for name, variable, what in (
        ("--cacert", _AUTHORITY, "use TLS, and trust the CAs in this file"),
        ("--cert", _CERTIFICATE, "the client certificate, if the members require one"),
        ("--cert-key", _KEY, "the key of --cert, if it is in a separate file"),
    ):
        group.add_argument(
            name, metavar="FILE.pem", default=os.environ.get(variable, ""), help=f"{what} (default: ${variable})"
        )


def context(arguments: argparse.Namespace) -> "ssl.SSLContext | None":
    """Return the client's SSL context, or None without TLS. Raises UsageError."""
    if not arguments.cacert:
        if arguments.cert:
            raise UsageError("--cert requires --cacert, the CA file for the members' certificates")
        return None
    from quorate.runtime.tls.context import client_context

    return client_context(arguments.cacert, arguments.cert, arguments.cert_key)
