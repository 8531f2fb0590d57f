"""The TLS options of client commands."""

import argparse
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

from quorate.errors import UsageError

if TYPE_CHECKING:
    import ssl

_AUTHORITY, _CERTIFICATE, _KEY = "QUORATE_CACERT", "QUORATE_CERT", "QUORATE_CERT_KEY"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("TLS", "for servers that use TLS")
    for name, variable, what in (
        ("--cacert", _AUTHORITY, "use TLS, and trust the CAs in this file"),
        ("--cert", _CERTIFICATE, "the client certificate, if the members require one"),
        ("--cert-key", _KEY, "the key of --cert, if it is in a separate file"),
    ):
        group.add_argument(
            name, metavar="FILE.pem", default=os.environ.get(variable, ""), help=f"{what} (default: ${variable})"
        )


def context(arguments: argparse.Namespace, credentials: Mapping[str, str] | None = None) -> ssl.SSLContext | None:
    """Return the client's SSL context, or None without TLS. Raises UsageError.

    A file that the options do not name is taken from the ``credentials`` of a discovered cluster.
    """
    found = credentials or {}
    authority = arguments.cacert or found.get("ca")
    if not authority:
        if arguments.cert:
            raise UsageError("--cert requires --cacert, the CA file for the members' certificates")
        return None
    from quorate.runtime.tls.context import client_context

    if arguments.cert:
        return client_context(authority, arguments.cert, arguments.cert_key)
    return client_context(authority, found.get("certificate", ""), found.get("key", ""))
