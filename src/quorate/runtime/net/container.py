"""Emulates a container's network for a server from a compose file, which runs as an ordinary process.

Each member of a compose file has its own loopback address, so that its configuration works unchanged:

* It listens on its own address, whichever address is configured. It therefore never listens beyond loopback.
* A published port also listens on 127.0.0.1.
* The names of the other containers resolve to their addresses, and ``localhost`` is the member itself.
* Its connections come from its own address, which some protocols announce to their peers.
* Unless the user allows more, it reaches only the ports of the other members, and looks up no name. This is checked
  where connections are made, so it holds for every setting, redirect and request that names an address.

Network namespaces would do the same, but need privileges. The supervisor passes the network in an environment
variable. Source: Docker's documentation of user-defined bridge networks.
"""

import errno
import json
import os
import socket
import zlib
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Final, NamedTuple

from quorate.errors import UsageError

VARIABLE: Final = "QUORATE_CONTAINER"
MACHINE: Final = "127.0.0.1"
"""The address of the published ports."""
CONTAINERS_MAX: Final = 253
_ITSELF: Final = frozenset(("", "*", "0.0.0.0", "::", "localhost", "127.0.0.1", "::1"))
_SUBNETS: Final = range(1 << 8, 255 << 8)
"""The middle bytes of the subnets 127.1.0.0/24 to 127.254.255.0/24. The system uses addresses in 127.0.0.0/16."""
_LOCK_PORT: Final = 9_977
"""A process reserves a subnet by binding this UDP port on the subnet's first address.

Unlike a lock file, the port is the same for all users.
"""
_TRIES: Final = 1000


class ContainerNetwork(NamedTuple):
    """The network as one container sees it."""

    address: str
    """Its own loopback address."""
    hostname: str
    hosts: Mapping[str, str]
    """The loopback address for each name, and for each static IP address, of the compose file."""
    published: Mapping[int, int]
    """For each published port of this machine, the container's port."""
    reachable: Sequence[tuple[str, int]] | None = None
    """The only addresses and ports that it may contact, or None for all."""

    def environment(self) -> dict[str, str]:
        """Return the variables that put one of Quorate's servers into this network."""
        hosts = {name.lower(): address for name, address in self.hosts.items()}
        fields = [self.address, self.hostname, hosts, list(self.published.items()), self.reachable]
        return {VARIABLE: json.dumps(fields)}

    def address_of(self, host: str) -> str:
        """Return the address that ``host`` has in the container, or ``host`` if it is outside the network."""
        name = host.lower().removesuffix(".")
        if name in _ITSELF or name == self.hostname.lower():
            return self.address
        return self.hosts.get(name, host)

    def contains(self, address: str) -> bool:
        """Return whether ``address`` is that of a container in this network."""
        return address.rpartition(".")[0] == self.address.rpartition(".")[0]

    def listening(self, port: int) -> list[tuple[str, int]]:
        """Return the addresses and ports on which the container's ``port`` listens, its own first."""
        published = [(MACHINE, outside) for outside, inside in self.published.items() if inside == port]
        return list(dict.fromkeys([(self.address, port), *published]))


def current() -> ContainerNetwork | None:
    """Return the emulated network of this process, or None if the process does not replace a container."""
    text = os.environ.get(VARIABLE)
    return _parse(text) if text else None


@cache
def _parse(text: str) -> ContainerNetwork:
    address, name, hosts, published, reachable = json.loads(text)
    return ContainerNetwork(address, name, hosts, dict(published), reachable and list(map(tuple, reachable)))


def hostname() -> str:
    """Return the host name of this process's container, or else that of the machine."""
    network = current()
    return socket.gethostname() if network is None else network.hostname


def address_of(host: str) -> str:
    """Return the address of ``host`` if this process's container network has it, or else ``host``."""
    network = current()
    return host if network is None else network.address_of(host)


class OutsideError(OSError):
    """A confined server was about to contact something other than a member of its compose file."""

    def __init__(self, target: str) -> None:
        super().__init__(f"{target} is no member of the compose file; if you trust it, pass --compose-allow network")


def is_confined() -> bool:
    """Return whether this process may contact only the members of its compose file."""
    network = current()
    return network is not None and network.reachable is not None


def require_reachable(address: str, port: int) -> None:
    """Raise OutsideError unless this process may contact ``address``, which must come from ``address_of``.

    The port is checked too, because any local program that listens on all addresses can also be reached at the members'
    addresses.
    """
    network = current()
    if network is not None and network.reachable is not None and (address, port) not in network.reachable:
        raise OutsideError(f"{address}:{port}")


def source_for(address: str) -> tuple[str, int] | None:
    """Return the local address for a connection to ``address``, or None if the system chooses it."""
    network = current()
    return (network.address, 0) if network is not None and network.contains(address) else None


def allocate_addresses(count: int, seed: str, required_subnet: str = "") -> list[str]:
    """Reserve ``count`` loopback addresses of one subnet until this process exits.

    The same ``seed`` gives the same addresses, unless another cluster has them. ``required_subnet``, such as
    ``127.5.6``, is the one that a data folder has used before.

    Raises:
        UsageError: There are too many containers, or the system lacks the addresses, as macOS does by default.
    """
    if count > CONTAINERS_MAX:
        raise UsageError(f"expected at most {CONTAINERS_MAX} containers, found {count}")
    preferred = zlib.crc32(os.fsencode(seed))
    numbers = [_SUBNETS[(preferred + attempt) % len(_SUBNETS)] for attempt in range(_TRIES)]
    # Always try ``_SUBNETS[0]`` too, because the error message asks the user to create that subnet.
    subnets = [f"127.{number >> 8}.{number & 255}" for number in [*numbers, _SUBNETS[0]]]
    for subnet in [required_subnet] if required_subnet else subnets:
        gateway, *addresses = [f"{subnet}.{number}" for number in range(1, count + 2)]
        if _reserve(gateway):
            return addresses
    if required_subnet:
        raise UsageError(
            f"the data folder cannot be started: another cluster has its addresses {required_subnet}.*, or this machine"
            " lacks them; stop any copy of the folder, or name another folder with --data-dir"
        )
    raise UsageError(
        "each container needs a loopback address, and none is free; on macOS, add them with: "
        f"for n in $(seq {count + 1}); do sudo ifconfig lo0 alias 127.1.0.$n up; done"
    )


def has_addresses() -> bool:
    """Return whether the system has loopback addresses for containers. By default, macOS has only 127.0.0.1."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        try:
            probe.bind(("127.1.0.1", 0))
        except OSError:
            return False
    return True


def _reserve(gateway: str) -> bool:
    with socket.socket(type=socket.SOCK_DGRAM) as lock:
        try:
            lock.bind((gateway, _LOCK_PORT))
        except OSError as error:
            if error.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL):
                return False
            raise
        # A socket that is connected to itself receives nothing from others.
        lock.connect((gateway, _LOCK_PORT))
        lock.detach()
    return True
