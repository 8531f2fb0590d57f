"""The nodes that stand for the addresses of Eureka's and Curator's instances.

Every instance in the catalog belongs to a node, but Eureka and Curator have no nodes. So each address gets a node.

Such a node is named after its address, so all members derive the same node without a write. It is in the catalog while
it has an instance or a check, and it has a record only for its checks.
"""

import re
from functools import lru_cache
from hashlib import blake2b
from ipaddress import IPv6Address, ip_address
from typing import Final
from uuid import UUID

from quorate.common.address import names_this_machine
from quorate.servers.registry.state.records import Node

LOCALHOST: Final = "127.0.0.1"
_PREFIX: Final = "addr-"
"""The name prefix of a node that stands for an address.

"ip-" or "host-" could collide with an agent's node: cloud providers use them in host names, and an agent's node is
named after its host by default.
"""
_IPV4: Final = re.compile(r"\d{1,3}(-\d{1,3}){3}")
_IPV6: Final = re.compile(r"[0-9a-f]{1,4}(-[0-9a-f]{1,4}){7}")
_CACHE_SIZE: Final = 4096


@lru_cache(_CACHE_SIZE)
def canonical_host(host: str) -> str:
    """Return the canonical spelling of an IP address or host name. IPv4 and IPv6 localhost are the same host."""
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return LOCALHOST if names_this_machine(host) else host.lower()
    if isinstance(address, IPv6Address):
        address = address.ipv4_mapped or address
    return LOCALHOST if address.is_unspecified or str(address) == "::1" else str(address)


@lru_cache(_CACHE_SIZE)
def node_name(host: str) -> str:
    """Return the name of a host's node: "addr-10-0-0-5", "addr-2001-db8-0-0-0-0-0-1" or "addr-<host name>"."""
    host = canonical_host(host)
    try:
        address = ip_address(host)
    except ValueError:
        return _PREFIX + host
    parts = host.split(".") if address.version == 4 else [f"{int(part, 16):x}" for part in address.exploded.split(":")]
    return _PREFIX + "-".join(parts)


@lru_cache(_CACHE_SIZE)
def host_of_node(name: str) -> str:
    """Reverse ``node_name``. Return an empty string for any other name."""
    if not name.startswith(_PREFIX):
        return ""
    rest = name.removeprefix(_PREFIX)
    separator = "." if _IPV4.fullmatch(rest) else ":" if _IPV6.fullmatch(rest) else "-"
    return canonical_host(rest.replace("-", separator))


def canonical_node(name: str) -> str:
    """Return the spelling in which to store a node's name.

    An "addr-" name is always in lower case, because its node may have no record to store another spelling.
    """
    return name.lower() if name.lower().startswith(_PREFIX) else name


def implied_node(name: str) -> Node:
    """Return the node to show for a name without a record. It is empty unless the name comes from ``node_name``."""
    host = host_of_node(name)
    return derived_node(name, host) if host else Node(name)


@lru_cache(_CACHE_SIZE)
def derived_node(name: str, host: str) -> Node:
    """Return a node with the tagged addresses and metadata of a Consul agent, and an ID that its name determines."""
    try:
        family = f"ipv{ip_address(host).version}"
        kinds: tuple[str, ...] = ("lan", f"lan_{family}", "wan", f"wan_{family}")
    except ValueError:
        kinds = ("lan", "wan")
    id_ = str(UUID(bytes=blake2b(name.encode(errors="replace"), digest_size=16).digest(), version=4))
    return Node(name, id_, host, dict.fromkeys(kinds, host), {"consul-network-segment": ""})


def unless_implied(node: Node | None) -> Node | None:
    """Return the record to store for a node: None if it adds nothing to the node that its name implies."""
    if node is None or node.checks or node.agent or not host_of_node(node.name):
        return node
    size = Node._fields.index("checks")
    return None if node[:size] == implied_node(node.name)[:size] else node
