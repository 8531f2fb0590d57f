"""Lookups of the host names in ``server.N`` lines. They never block the member."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from ipaddress import ip_address

from quorate.common.address import is_address
from quorate.common.names import Resolve
from quorate.servers.consensus.zab.configuration import Address

Resolved = dict[str, list[str]]
"""The IP addresses of each host."""


def resolve_all(resolve: Resolve, addresses: Iterable[Address], done: Callable[[Resolved], None]) -> None:
    """Look up the hosts, and call ``done``. If none is a name, that happens before this function returns."""
    hosts = dict.fromkeys([address.host for address in addresses])
    found: Resolved = {}

    def responded(host: str, ips: list[str]) -> None:
        found[host] = ips
        if len(found) == len(hosts):
            done(found)

    if not hosts:
        done(found)
    for host in hosts:
        if is_address(host):
            responded(host, [str(ip_address(host))])
        elif host:
            resolve(host, partial(responded, host))
        else:
            responded(host, [host])  # all interfaces


def same_sockets(old: Sequence[Address], new: Sequence[Address], found: Resolved) -> bool:
    """Return whether two lists of addresses differ only in spelling.

    Apache compares the first IP address of each name. Its order is not the system's, so any shared one counts here.
    """

    def is_among(address: Address, others: Sequence[Address]) -> bool:
        ips = set(found[address.host])
        return any(
            other.port == address.port and (other.host.lower() == address.host.lower() or ips & set(found[other.host]))
            for other in others
        )

    return all(is_among(address, new) for address in old) and all(is_among(address, old) for address in new)
