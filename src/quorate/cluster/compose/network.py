"""Gives each container of a compose file its loopback address, its names and its published ports.

All containers share one network, whatever ``networks`` says. Those that are not started have an address too, so that
their names never reach this machine's resolver.

By default, macOS has only one loopback address, ``127.0.0.1``. All members share it, so the containers' internal ports
must be free on the machine too. Additional loopback addresses are needed if two containers use the same port, or if the
file has several Kafka, ZooKeeper, Redis or Consul servers.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.cluster.compose.document import Definition
from quorate.runtime.net.container import MACHINE, ContainerNetwork

DOCKER_HOST: Final = "host.docker.internal"
_ADDRESS: Final = r"|\d+\.\d+\.\d+\.\d+|\[?[\da-fA-F]*:[\da-fA-F]*:[\da-fA-F:.]*\]?"
_PORTS: Final = re.compile(rf"(?:(?:(?:{_ADDRESS}):)?(\d*)(?:-(\d+))?:)?(\d+)(?:-(\d+))?(?:/(?i:(tcp|udp|sctp)))?")
_HOST_NAME: Final = re.compile(r"(?!localhost$|[\d.]+$)[\w.-]+", re.ASCII | re.IGNORECASE)
_LAST_PORT: Final = 65535


class ServiceReplica(NamedTuple):
    """One of the ``total`` containers of a service. ``number`` starts at 1."""

    definition: Definition
    number: int
    total: int

    @property
    def name(self) -> str:
        return str(self.definition.name) if self.total == 1 else f"{self.definition.name}-{self.number}"


class Network:
    """The network of one project."""

    def __init__(self, project: str, replicas: Sequence[ServiceReplica], addresses: Sequence[str]) -> None:
        self._project = project
        self._replicas = {each.name: each for each in replicas}
        self._addresses = dict(zip(self._replicas, addresses, strict=True))
        self._hosts = {DOCKER_HOST: MACHINE}
        self.names: dict[str, list[str]] = {name: [] for name in self._replicas}
        """The host names of each container."""

    def add_names(self, replica: ServiceReplica) -> None:
        """Register a container's host names. A name that several replicas share resolves to the first replica."""
        service, keys = replica.definition.name, replica.definition.keys
        names = [replica.name, service, keys.get("hostname"), keys.get("container_name")]
        names += [separator.join((self._project, service, str(replica.number))) for separator in "-_"]
        if keys.get("domainname"):
            names.append(f"{keys.get('hostname')}.{keys['domainname']}")
        for network, options in (keys.get("networks") or {}).items():
            names.append(f"{service}.{network}")
            if options:
                names += [options.get("ipv4_address"), *(options.get("aliases") or ())]
        for name in filter(None, names):
            if name.lower() not in self._hosts and _HOST_NAME.fullmatch(name):
                self.names[replica.name].append(name.lower())
            self._hosts.setdefault(name.lower(), self._address(replica))

    def view(self, replica: ServiceReplica) -> ContainerNetwork:
        """Return the network as a container sees it.

        Call ``add_names`` for all containers first. Raises ConfigError.
        """
        keys, hosts = replica.definition.keys, dict(self._hosts)
        for link in keys.get("links") or ():
            service, _, alias = link.lower().partition(":")
            if alias and service in hosts:
                hosts[alias] = hosts[service]
        extra = keys.get("extra_hosts") or {}
        pairs = extra.items() if isinstance(extra, dict) else [re.split("[:=]", each, maxsplit=1) for each in extra]
        for name, target in pairs:
            hosts[name.lower()] = hosts.get(target, MACHINE)
        address = self._address(replica)
        owner = self._owner(replica)
        published = {} if owner.definition.keys.get("network_mode") == "host" else _published(owner)
        return ContainerNetwork(address, str(keys.get("hostname") or replica.name), hosts, published)

    def _owner(self, replica: ServiceReplica) -> ServiceReplica:
        """Return the container whose network this one uses, which is usually itself."""
        mode = replica.definition.keys.get("network_mode") or ""
        return self._replicas.get(mode.partition(":")[2], replica)

    def _address(self, replica: ServiceReplica) -> str:
        owner = self._owner(replica)
        return MACHINE if owner.definition.keys.get("network_mode") == "host" else self._addresses[owner.name]


def _published(replica: ServiceReplica) -> dict[int, int]:
    """Return the published ports, as a mapping from this machine's port to the container's port."""
    found: dict[int, int] = {}
    for entry in replica.definition.keys.get("ports") or ():
        origin = entry["target"].origin if isinstance(entry, Mapping) else entry.origin
        match = _PORTS.fullmatch(_short_syntax(entry))
        if not match or any(int(number or 0) > _LAST_PORT for number in match.group(1, 2, 3, 4)):
            raise origin.error(f"invalid port {entry!r}, expected a form such as 6379:6379")
        first_outside, last_outside, first, last, _ = match.groups()
        if not int(first_outside or 0):
            continue  # Docker would choose a port. Clients get the container's own address instead.
        outside = range(int(first_outside), int(last_outside or first_outside) + 1)
        inside = range(int(first), int(last or first) + 1)
        if len(inside) == 1:
            outside = outside[replica.number - 1 : replica.number]  # A range gives one port to each replica.
        if not outside or len(inside) != len(outside):
            raise origin.error(f"invalid port {entry!r}, expected one port of this machine for each port and replica")
        found |= zip(outside, inside, strict=True)
    return found


def _short_syntax(entry: Any) -> str:
    return f"{entry.get('published') or ''}:{entry['target']}" if isinstance(entry, Mapping) else str(entry)
