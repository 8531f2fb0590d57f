"""Verifies the host name in a client's certificate, even if the client is not among the configured hosts.

An example of such a client is a new server that joins an ensemble.

Apache's ZKTrustManager also compares a certificate with the connection's address, but it uses reverse lookups.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Any, Final

from quorate.common.address import is_address
from quorate.runtime.net import resolver
from quorate.runtime.tls.context import Tls, hosts_of, names_any

_LOOKUPS_MAX: Final = 32
"""The number of a certificate's names that are resolved for one connection."""


async def check_client_host(
    port: Tls, listed: Callable[[], Collection[str]], certificate: dict[str, Any], address: str
) -> None:
    """Check that a client's certificate names a listed host, or the host from which the client connects.

    Args:
        port: Gets the report of a refusal.
        listed: Returns the hosts whose certificates are accepted from any address.
        certificate: The verified certificate, as ``getpeercert`` returns it.
        address: The client's IP address. The certificate may have it, or a name that resolves to it.

    Raises:
        ssl.SSLError: The certificate is for another host.
    """
    hosts, names = listed(), hosts_of(certificate)
    if not names_any(names, [*hosts, address]) and not await _any_resolves_to(names, address):
        raise port.wrong_host(names, hosts, f", or a name of its own address {address}")


async def _any_resolves_to(names: list[str], address: str) -> bool:
    """Return whether one of a certificate's DNS names has ``address``. A slow lookup does not delay a match."""
    resolvable = [name for name in names if "*" not in name and not is_address(name)]
    pending = {asyncio.create_task(resolver.resolve(name)) for name in resolvable[:_LOOKUPS_MAX]}
    try:
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            if any(names_any(lookup.result().addresses, [address]) for lookup in done):
                return True
        return False
    finally:
        for lookup in pending:
            lookup.cancel()
