"""The addresses of a join. As in Consul's memberlist, a host name stands for all of its IP addresses."""

from collections.abc import Callable
from typing import Final

from quorate.common.address import is_address, join_host_port, split_host_port
from quorate.common.names import Resolve

NO_ADDRESS: Final = "the name cannot be resolved"

_Done = Callable[[str | None], None]


def expand(resolve: Resolve, address: str, done: Callable[[list[str]], None]) -> None:
    """Call ``done`` with each "ip:port" of a "host:port". For an IP address, that happens at once."""
    host, port = split_host_port(address)
    if is_address(host):
        done([address])
    else:
        resolve(host, lambda found: done([join_host_port(ip, port) for ip in found]))


def join_all(addresses: list[str], join: Callable[[str, _Done], None], done: _Done) -> None:
    """Join all addresses, and wait for all. ``done`` receives None if any join has succeeded, or else the errors."""
    outcomes: list[str | None] = []

    def joined(error: str | None) -> None:
        outcomes.append(error)
        if len(outcomes) == len(addresses):
            done(None if None in outcomes else "; ".join(dict.fromkeys(filter(None, outcomes))))

    if not addresses:
        done(NO_ADDRESS)
    for address in addresses:
        join(address, joined)
