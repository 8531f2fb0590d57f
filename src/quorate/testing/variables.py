"""The environment variables with a cluster's addresses, for ``quorate run``, ``quorate explore`` and the fixtures."""

import re
from collections.abc import Collection, Iterator, Mapping

from quorate.cluster.messages import MemberStatus
from quorate.testing.service_set import ServiceSet
from quorate.testing.urls import SCHEMES, server_url


def cluster_variables(service_set: ServiceSet, services: Collection[str]) -> dict[str, str]:
    """Return the variables of these services, and those of each of their containers."""
    variables: dict[str, str] = {}
    for service in service_set.all():
        if service.name in services:
            variables |= service.env()
    for member in service_set.control.members():
        if member.container and member.address and member.service in services:
            prefix = _prefix(member)
            variables[f"{prefix}_HOST"], _, variables[f"{prefix}_PORT"] = member.address.rpartition(":")
            if member.service in SCHEMES:
                login = service_set.credentials.get(member.address, {})
                variables[f"{prefix}_URL"] = server_url(member.service, member.address, login)
    return variables


def rerouted(variables: Mapping[str, str], routes: Mapping[str, str]) -> dict[str, str]:
    """Replace each ``host:port`` that is in ``routes``, also where the host and the port have separate variables."""
    found = {
        name: re.sub(r"[\w.-]+:\d+\b", lambda address: routes.get(address[0], address[0]), value)
        for name, value in variables.items()
    }
    for host in (name for name in variables if name.endswith("HOST")):
        for port in (host.removesuffix("HOST") + suffix for suffix in ("PORT", "TCP_PORT")):
            if route := routes.get(f"{variables[host]}:{variables.get(port)}"):
                found[host], _, found[port] = route.rpartition(":")
    return found


def unresolved_names(members: Collection[MemberStatus], resolved: Collection[str]) -> Iterator[str]:
    """Yield a line for each container whose name does not resolve, with the variables to use in its place."""
    for member in members:
        if member.address and member.names and member.names[0] not in resolved:
            prefix = _prefix(member)
            yield (
                f"the name {member.names[0]} does not resolve on this system; "
                f"for the server at {member.address}, use {prefix}_HOST and {prefix}_PORT"
            )


def _prefix(member: MemberStatus) -> str:
    return "QUORATE_" + re.sub(r"[^A-Z0-9]", "_", member.container.upper())
