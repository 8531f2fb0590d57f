"""Reads the records of earlier versions, which put the instances and checks of all hosts on ``LEGACY_NODE``.

An instance has its host in ``extra``. If two hosts used one ID, the second record has the ID "<ID>@<host>" and the
original one in ``extra``. A node check always has such an ID, and its host and original ID in ``definition``.
"""

from quorate.registry.catalog.hosts import canonical_host, derived_node
from quorate.registry.catalog.records import LEGACY_NODE, Instance, Node


def legacy_host(instance: Instance) -> str:
    """Return the host of an instance on ``LEGACY_NODE``."""
    fields = instance.extra.get("consul")
    host = fields.get("host") if isinstance(fields, dict) else None
    host = host if isinstance(host, str) else instance.address
    return host and canonical_host(host)


def legacy_id(id_: str, host: str) -> str:
    """Return the stored ID of a host's node check, or of its instance whose ID another host had taken."""
    return f"{id_}@{host}"


def legacy_hosts(node: Node | None) -> list[str]:
    """Return the hosts that have checks in the record of ``LEGACY_NODE``."""
    return [] if node is None else list(dict.fromkeys(check.id.rpartition("@")[2] for check in node.checks))


def legacy_node(node: Node, host: str) -> Node:
    """Return the part of ``LEGACY_NODE`` that is about one host: its address, and its checks with the given IDs."""
    suffix = legacy_id("", host)
    checks = tuple(
        check._replace(id=check.id.removesuffix(suffix)) for check in node.checks if check.id.endswith(suffix)
    )
    return derived_node(LEGACY_NODE, host)._replace(checks=checks, created=node.created, modified=node.modified)
